"""Rebuilding of missing shards from any k shards with intact chunks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from callfs.errors import CallFSError, InsufficientShards, InsufficientStorage, PeerUnavailable
from callfs.fs.erasure.codec import encode
from callfs.fs.erasure.reader import CodedContent, ShardAccess, StripeReader
from callfs.fs.erasure.staged_shards import StagedShards
from callfs.fs.erasure.stripes import ChunkChecksums
from callfs.model import BlobPlacement, Shard


async def rebuild(
    access: ShardAccess, content: CodedContent, indexes: Sequence[int], placements: Sequence[BlobPlacement]
) -> tuple[Shard, ...]:
    """
    Rebuild shards. If a location fails, its shards go to the remaining locations.

    :param content: the content, with its existing shards.
    :param indexes: the indexes of the shards to rebuild.
    :param placements: the candidate locations, in order of preference. Each shard goes to the location with the
        fewest shards of this content.
    :return: the new shards, durable but unpublished. Some requested shards may be absent. A failure leaves no new
        shards behind.
    :raises callfs.errors.ContentLost: too many shards are lost.
    :raises callfs.errors.InsufficientShards: too few shards are currently readable, or no location accepts a new
        one.
    :raises callfs.errors.InsufficientStorage: no location has enough free space.
    """
    rebuilt: list[Shard] = []
    usable = list(placements)
    try:
        while missing := [index for index in indexes if index not in {shard.index for shard in rebuilt}]:
            taken = [shard.placement for shard in (*content.shards, *rebuilt) if shard.index not in missing]
            staged = StagedShards(access.storage, needed=1)
            failure: CallFSError | None = None
            try:
                rebuilt += await _attempt(access, content, missing, usable, taken, staged)
            except (InsufficientShards, InsufficientStorage) as error:
                failure = error
            usable = [placement for placement in usable if placement not in staged.failed_placements]
            if not staged.failed_placements or not usable:
                if failure is not None and not rebuilt:
                    raise failure
                break
    except BaseException:
        for shard in rebuilt:
            await access.storage.delete(shard)
        raise
    return tuple(sorted(rebuilt, key=lambda shard: shard.index))


async def _attempt(
    access: ShardAccess,
    content: CodedContent,
    indexes: Sequence[int],
    placements: Sequence[BlobPlacement],
    taken: Sequence[BlobPlacement],
    staged: StagedShards,
) -> tuple[Shard, ...]:
    reader = StripeReader(access, content)
    try:
        await staged.stage(indexes, placements, taken, reader.stripes.shard_size)
        for stripe in range(reader.stripes.count):
            data = await reader.read_chunks(stripe, range(content.placement.data_shards))
            await staged.write(await access.jobs.run(_rebuild_chunks, content, stripe, data, indexes))
        return await staged.commit()
    finally:
        reader.close()
        await staged.abort()


def _rebuild_chunks(
    content: CodedContent, stripe: int, data: Mapping[int, bytes], indexes: Sequence[int]
) -> Mapping[int, bytes]:
    """Compute and verify the requested chunks of a stripe. This runs in a thread."""
    total = content.placement.total_shards
    chunks = encode([data[index] for index in range(content.placement.data_shards)], total, indexes)
    checksums = ChunkChecksums(content.checksums, total)
    if not all(checksums.is_intact(chunk, stripe, index) for index, chunk in zip(indexes, chunks, strict=True)):
        raise PeerUnavailable("the data reconstructed from the file's shards does not match its checksums")
    return dict(zip(indexes, chunks, strict=True))
