"""Corrects the labels of copies that were written for a path and then not published there."""

from contextlib import suppress

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import BlobMissing
from callfs.backends.labels import ILabelingBackend
from callfs.errors import CallFSError, PeerUnavailable
from callfs.model import BlobRef, LocalPlacement
from callfs.runtime.deferreds import with_timeout
from callfs.storage.context import StorageContext


async def relabel_copies(context: StorageContext, blob: BlobRef, path: str) -> None:
    """
    Give the reachable copies of some content another path. Shards are labeled only after their command.

    ``callfs fsck --rebuild-metadata`` would otherwise take them for the newest version of the intended file.
    """
    for copy in () if blob.shards else blob.stored_blobs():
        if not isinstance(copy.placement, LocalPlacement):
            continue
        with suppress(BlobMissing, CallFSError):
            await with_timeout(
                Deferred.fromCoroutine(_relabel(context, copy, path)),
                context.settings.file_op_timeout_seconds,
                context.clock,
                lambda: PeerUnavailable("the storage for a copy is not responding"),
            )


async def _relabel(context: StorageContext, copy: BlobRef, path: str) -> None:
    if (backend := ILabelingBackend(await context.backend_at(copy.placement), None)) is not None:
        await backend.relabel(copy.id, path)
