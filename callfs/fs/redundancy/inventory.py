"""The inventory, which compares the blobs that files reference with a backend's listing and marks missing ones."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing
from callfs.errors import ServiceUnavailable
from callfs.fs.context import StorageContext
from callfs.fs.maintenance.blob_inventory import Inventory
from callfs.fs.maintenance.orphans import blob_pages
from callfs.fs.placement.rules import backend_of
from callfs.fs.redundancy.marks import mark
from callfs.model import BlobPlacement, LocalPlacement
from callfs.runtime.deferreds import gather_all, returns_deferred

PAGE_SIZE = 500
_LIST_PAGE_SIZE = 1000
_BATCH_SIZE = 16

_log = Logger()


async def take_inventory(context: StorageContext, placement: BlobPlacement, should_stop: Callable[[], bool]) -> int:
    """
    Mark the blobs that are missing from this node's disk or from the bucket, or that have the wrong size.

    :return: the number of new marks.
    :raises callfs.errors.ServiceUnavailable: the disk is not mounted, and would look empty.
    """
    node = placement.instance_id if isinstance(placement, LocalPlacement) else None
    with closing(Inventory()) as inventory:
        after = ""
        while not should_stop() and (page := await context.metadata.list_blobs(after, PAGE_SIZE, node)):
            await context.jobs.run(
                inventory.expect, [blob for blob, path in page if path and blob.placement == placement]
            )
            after = page[-1][0].id
        expected = len(inventory)
        if not expected:
            return 0
        async for listed in blob_pages(context.backends[backend_of(placement)], _LIST_PAGE_SIZE):
            if should_stop():
                return 0
            await context.jobs.run(inventory.mark_seen, listed)
        if node is None and len(inventory) > 1 and 2 * len(inventory) > expected:
            _report_wrong_bucket(context, len(inventory), expected)
            return 0
        after, count = "", 0
        while not should_stop() and (missing := inventory.missing(after, _BATCH_SIZE)):
            if node is not None and not await context.has_disk():
                raise ServiceUnavailable("the data directory is missing; check that its disk is mounted")
            count += sum(await gather_all([_mark_if_missing(context, placement, each) for each in missing]))
            after = missing[-1]
        return count


def _report_wrong_bucket(context: StorageContext, missing: int, expected: int) -> None:
    context.metrics.error("repair", "most_of_the_bucket_missing")
    _log.critical(
        "{count} of {all} blobs are missing from the bucket listing, so nothing will be rebuilt. Check that the "
        "correct bucket is configured",
        event="most_of_the_bucket_missing",
        count=missing,
        all=expected,
    )


@returns_deferred
async def _mark_if_missing(context: StorageContext, placement: BlobPlacement, blob_id: str) -> int:
    """Mark a blob if its file still references it and the backend confirms the finding."""
    inode = await context.metadata.get_by_blob(blob_id)
    pieces = () if inode is None or inode.blob is None else inode.blob.stored_blobs()
    size = next((piece.size for piece in pieces if piece.id == blob_id), None)
    if inode is None or size is None:
        return 0
    try:
        if (await context.backends[backend_of(placement)].stat(blob_id)).size == size:
            return 0
    except BlobMissing:
        pass
    return await mark(context, inode, [blob_id])
