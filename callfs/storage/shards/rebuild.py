"""Rebuilding of missing shards from any k shards with intact chunks."""

from collections.abc import Mapping, Sequence
from functools import partial

from callfs.errors import PeerUnavailable
from callfs.model import BlobPlacement, Shard
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.storage.erasure.codec import encode
from callfs.storage.erasure.reader import CodedContent, ShardAccess, StripeReader
from callfs.storage.erasure.stripes import ChunkChecksums
from callfs.storage.shards.staged_shards import StagedShards


class ChecksumsDamaged(PeerUnavailable):
    """A chunk that was computed from verified ones does not match its checksum in the metadata store."""


async def rebuild(
    access: ShardAccess, content: CodedContent, targets: Mapping[int, BlobPlacement], staged: StagedShards
) -> tuple[Shard, ...]:
    """
    Rebuild shards.

    :param content: the content, with its existing shards.
    :param targets: the location for each index to rebuild.
    :param staged: unused staged shards, which afterwards tell the locations that failed.
    :return: the new shards, durable but unpublished. Those of a failed location are absent. An error leaves no new
        shards behind.
    :raises callfs.errors.ContentLost: too many shards are lost.
    :raises callfs.errors.InsufficientShards: too few shards are currently readable, or too few locations accept a
        new one.
    :raises callfs.errors.InsufficientStorage: too few locations have enough free space.
    """
    reader = StripeReader(access, content)
    try:
        await staged.stage_at(targets, reader.stripes.shard_size)
        for stripe in range(reader.stripes.count):
            data = await reader.read_chunks(stripe, range(content.placement.data_shards))
            await staged.write(await access.jobs.run(_rebuild_chunks, content, stripe, data, list(targets)))
        return await shielded(staged.commit(), on_late_result=partial(_delete, access))
    finally:
        reader.close()
        await staged.abort()


@returns_deferred
async def _delete(access: ShardAccess, shards: Sequence[Shard]) -> None:
    for shard in shards:
        await access.storage.delete(shard)


def _rebuild_chunks(
    content: CodedContent, stripe: int, data: Mapping[int, bytes], indexes: Sequence[int]
) -> Mapping[int, bytes]:
    """Compute and verify the requested chunks of a stripe. This runs in a thread."""
    total = content.placement.total_shards
    chunks = encode([data[index] for index in range(content.placement.data_shards)], total, indexes)
    checksums = ChunkChecksums(content.checksums, total)
    if not all(checksums.is_intact(chunk, stripe, index) for index, chunk in zip(indexes, chunks, strict=True)):
        raise ChecksumsDamaged("the data reconstructed from the file's shards does not match its checksums")
    return dict(zip(indexes, chunks, strict=True))
