"""Disposal of blobs that were stored, or may have been, but will never be published."""

from collections.abc import Iterable

from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, IBlobBackend
from callfs.errors import CallFSError
from callfs.ids import page_around
from callfs.metadata.commands import AbandonBlobs
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobPlacement, BlobRef, LocalPlacement
from callfs.runtime.failure_log import log_failed
from callfs.runtime.in_flight import map_in_order
from callfs.storage.context import StorageContext

_END_OF_TIME = 2**53

_log = Logger()


async def discard(context: StorageContext, copy: BlobRef) -> None:
    """Delete a committed copy or shard. If its node does not respond, queue it as garbage. This never fails."""
    placement = copy.placement
    is_remote = isinstance(placement, LocalPlacement) and placement.instance_id != context.settings.instance_id
    if (
        isinstance(placement, LocalPlacement)
        and context.peers.is_suspected(placement.instance_id)
        and await _queue(context, copy)
    ):
        return
    try:
        await (await context.backend_at(placement)).delete(copy.id)
    except Exception as error:
        context.metrics.error("engine", "discard_failed")
        text = "unpublished blob {blob_id} could not be deleted"
        log_failed(_log, text, error, event="discard_failed", blob_id=copy.id)
        if is_remote:
            await _queue(context, copy)


async def discard_all(context: StorageContext, blobs: Iterable[BlobRef]) -> None:
    """Delete every stored blob of committed content. See :func:`discard`."""
    await map_in_order(
        [stored for blob in blobs for stored in blob.stored_blobs()], lambda each: discard(context, each)
    )


async def is_condemned(metadata: IMetadataStore, blob_id: str) -> bool:
    """Return whether the orphan sweep or an adoption has taken a blob from its writer."""
    return blob_id in await metadata.condemned_blobs(_END_OF_TIME, *page_around(blob_id))


async def is_fenced(metadata: IMetadataStore, started_at: int, disk: IBlobBackend, blob_id: str) -> bool:
    """
    Return whether a blob on this node's disk may have been adopted while its writer was running.

    An adoption locks the disk, so it cannot have taken a blob that was stored since the node started. Such a blob
    can be discarded during an outage of the store too.
    """
    if not metadata.may_rewind:
        return False
    try:
        stored_at = (await disk.stat(blob_id)).modified_at
    except BlobMissing:
        return False
    return stored_at <= started_at and await is_condemned(metadata, blob_id)


def abandon(context: StorageContext, blob_id: str, placement: BlobPlacement) -> None:
    """Queue a blob as garbage in the background, because a node that did not respond may still commit it."""
    context.background.run(_queue(context, BlobRef(blob_id, 0, bytes(32), placement)))


async def _queue(context: StorageContext, copy: BlobRef) -> bool:
    """Queue a blob as garbage, and return whether that succeeded. If not, the orphan sweep removes it."""
    at = context.now()
    try:
        await context.metadata.apply(
            AbandonBlobs(at=at, blobs=(copy,), not_before_at=context.garbage_not_before(at))
        )
    except CallFSError:
        return False
    return True
