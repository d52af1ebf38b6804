"""The inventory, which compares the blobs that files reference with a backend's listing and marks missing ones."""

from collections.abc import Callable
from contextlib import closing

from callfs.backends.interfaces import BlobMissing
from callfs.errors import ServiceUnavailable
from callfs.jobs.maintenance.blob_inventory import Inventory
from callfs.jobs.maintenance.orphans import blob_pages
from callfs.model import BlobPlacement, Inode, LocalPlacement
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.storage.context import StorageContext
from callfs.storage.marks import mark
from callfs.storage.placement.rules import backend_of

PAGE_SIZE = 500
_LIST_PAGE_SIZE = 1000
_BATCH_SIZE = 64


async def take_inventory(
    context: StorageContext, placement: LocalPlacement, should_stop: Callable[[], bool]
) -> int:
    """
    Mark the blobs that are missing from this node's disk, or that have the wrong size.

    :return: the number of new marks.
    :raises callfs.errors.ServiceUnavailable: the disk is not mounted, and would look empty.
    """
    node = placement.instance_id
    with closing(Inventory()) as inventory:
        after = ""
        while not should_stop() and (page := await context.metadata.list_blobs(after, PAGE_SIZE, node)):
            await context.jobs.run(
                inventory.expect, [blob for blob, path in page if path and blob.placement == placement]
            )
            after = page[-1][0].id
        await compare_with_listing(context, placement, inventory, should_stop)
        return await mark_missing(context, placement, inventory, should_stop)


async def compare_with_listing(
    context: StorageContext, placement: BlobPlacement, inventory: Inventory, should_stop: Callable[[], bool]
) -> None:
    """List a whole backend, unless no blob is expected there."""
    if len(inventory):
        async for listed in blob_pages(context.backends[backend_of(placement)], _LIST_PAGE_SIZE):
            if should_stop():
                return
            await context.jobs.run(inventory.mark_seen, listed)


async def mark_missing(
    context: StorageContext, placement: BlobPlacement, inventory: Inventory, should_stop: Callable[[], bool]
) -> int:
    """Mark the unseen blobs that the backend confirms as missing, and return the number of new marks."""
    after, count = "", 0
    while not should_stop() and (missing := inventory.missing(after, _BATCH_SIZE)):
        if isinstance(placement, LocalPlacement) and not await context.has_disk():
            raise ServiceUnavailable("the data directory is missing; check that its disk is mounted")
        count += sum(await gather_all([_mark_if_missing(context, placement, each) for each in missing]))
        after = missing[-1]
    return count


async def confirm_any(
    context: StorageContext, placement: BlobPlacement, inventory: Inventory, should_stop: Callable[[], bool]
) -> bool:
    """Return whether a blob is really missing. The files may have been deleted during the inventory."""
    after = ""
    while not should_stop() and (missing := inventory.missing(after, 1)):
        after = missing[0]
        if await _file_lacking(context, placement, after):
            return True
    return False


@returns_deferred
async def _mark_if_missing(context: StorageContext, placement: BlobPlacement, blob_id: str) -> int:
    inode = await _file_lacking(context, placement, blob_id)
    return 0 if inode is None else await mark(context, inode, [blob_id])


async def _file_lacking(context: StorageContext, placement: BlobPlacement, blob_id: str) -> Inode | None:
    """Return a blob's file if it still references the blob and the backend confirms the finding."""
    inode = await context.metadata.get_by_blob(blob_id)
    pieces = () if inode is None or inode.blob is None else inode.blob.stored_blobs()
    size = next((piece.size for piece in pieces if piece.id == blob_id), None)
    if inode is None or size is None:
        return None
    try:
        if (await context.backends[backend_of(placement)].stat(blob_id)).size == size:
            return None
    except BlobMissing:
        pass
    return inode
