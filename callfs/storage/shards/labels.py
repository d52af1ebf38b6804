"""Labeling of published shards, so that ``callfs fsck --rebuild-metadata`` can reassemble their files."""

from collections.abc import Container
from contextlib import suppress

from twisted.internet.defer import Deferred, gatherResults

from callfs.backends.interfaces import BlobMissing
from callfs.backends.labels import ILabelingBackend, ShardLabel
from callfs.errors import CallFSError, PeerUnavailable
from callfs.metadata.storage.stored import written_at
from callfs.model import ErasurePlacement, Inode, LocalPlacement, Shard
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.storage.context import StorageContext
from callfs.storage.display import former_path


def label_of(inode: Inode, shard: Shard, path: str) -> ShardLabel:
    """Return the label for a shard of an erasure-coded file that has or, if it is retained, had ``path``."""
    blob = inode.blob
    assert blob is not None
    assert isinstance(blob.placement, ErasurePlacement)
    return ShardLabel(
        path=path,
        user=inode.owner,
        coding_id=blob.id,
        layout=blob.placement,
        size=blob.size,
        sha256=blob.sha256,
        written_at=written_at(inode),
        index=shard.index,
        shard_sha256=shard.sha256,
    )


def label_shards_soon(context: StorageContext, inode: Inode) -> None:
    """Label a file's shards in the background, if it has any. Call this after publishing new shards."""
    if inode.blob is not None and inode.blob.shards:
        context.background.shield(label_shards(context, inode))


@returns_deferred
async def label_shards(context: StorageContext, inode: Inode, only: Container[str] | None = None) -> None:
    """
    Bring the labels of a file's shards up to date. Shards that are missing or unreachable are skipped.

    :param only: the IDs of the shards to label, or ``None`` for all.
    """
    if inode.blob is None:
        return
    on_disks = [shard for shard in inode.blob.shards if isinstance(shard.placement, LocalPlacement)]
    await gatherResults(
        [_label(context, inode, shard) for shard in on_disks if only is None or shard.id in only],
        consumeErrors=True,
    )


@returns_deferred
async def _label(context: StorageContext, inode: Inode, shard: Shard) -> None:
    async def send() -> None:
        if (backend := ILabelingBackend(await context.backend_at(shard.placement), None)) is not None:
            path = await former_path(context.metadata, inode.path)
            await backend.label_shard(shard.id, label_of(inode, shard, path))

    # The holder's scrubber makes up for a failure.
    with suppress(BlobMissing, CallFSError):
        await with_timeout(
            Deferred.fromCoroutine(send()),
            context.settings.file_op_timeout_seconds,
            context.clock,
            lambda: PeerUnavailable("the storage for a shard is not responding"),
        )
