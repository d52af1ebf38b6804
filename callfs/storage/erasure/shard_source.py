"""The reader for a single shard, which also tracks the shard's health."""

import enum

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import BlobArchived, BlobDamaged, BlobMissing, IBlobReader
from callfs.errors import PeerUnavailable
from callfs.model import Shard
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.threads import JobRunner
from callfs.storage.erasure.interfaces import ShardStorage
from callfs.storage.erasure.stripes import ChunkChecksums, Stripes

_MAX_SYNC_VERIFY_BYTES = 256 * 1024
"""Maximum size of a chunk that is verified in the reactor thread, which is faster than waking another thread."""


class ShardHealth(enum.IntEnum):
    """The health of a shard, best first. ``UNREACHABLE`` and ``MISSING`` shards are not read."""

    GOOD = 0
    SLOW = 1
    DAMAGED = 2
    UNREACHABLE = 3
    MISSING = 4


class ChunkUnavailable(Exception):
    """A chunk cannot be read from its shard. The source's health gives the reason."""


class ShardSource:
    """
    A reader for the chunks of one shard, which it opens on the first read.

    :ivar health: the shard's health, as observed so far.
    """

    def __init__(
        self, storage: ShardStorage, jobs: JobRunner, shard: Shard, stripes: Stripes, checksums: ChunkChecksums
    ) -> None:
        self.shard = shard
        self.health = ShardHealth.GOOD
        self.archived: BlobArchived | None = None
        """The error of the last failed read, if the bucket has archived the shard."""
        self._storage = storage
        self._jobs = jobs
        self._stripes = stripes
        self._checksums = checksums
        self._reader: IBlobReader | None = None
        self._closed = False

    @returns_deferred
    async def read_chunk(self, stripe: int) -> bytes:
        """
        Read and verify this shard's chunk of a stripe. Calls must not overlap.

        :raises ChunkUnavailable: the chunk is unreadable or corrupt.
        """
        offset, length = self._stripes.chunk_offset(stripe), self._stripes.chunk_length(stripe)
        try:
            chunk = await (await self._ensure_open(offset)).read(offset, length)
        except BlobMissing:
            raise self._mark_failed(ShardHealth.MISSING) from None
        except BlobDamaged:
            raise self._mark_failed(ShardHealth.DAMAGED) from None
        except PeerUnavailable as error:
            self.archived = error if isinstance(error, BlobArchived) else None
            raise self._mark_failed(ShardHealth.UNREACHABLE) from None
        if len(chunk) == length and await self._is_intact(chunk, stripe):
            return chunk
        raise self._mark_failed(ShardHealth.DAMAGED)

    def close(self) -> None:
        """Close the shard."""
        self._closed = True
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.close()

    async def _ensure_open(self, offset: int) -> IBlobReader:
        if self._reader is None:
            reader = await self._storage.open(self.shard, offset)
            if reader.size != self.shard.size:
                reader.close()
                raise self._mark_failed(ShardHealth.MISSING)
            if self._closed:
                reader.close()
                raise self._mark_failed(ShardHealth.UNREACHABLE)
            self._reader = reader
        return self._reader

    async def _is_intact(self, chunk: bytes, stripe: int) -> bool:
        index = self.shard.index
        if len(chunk) <= _MAX_SYNC_VERIFY_BYTES:
            return self._checksums.is_intact(chunk, stripe, index)
        checking: Deferred[bool] = self._jobs.run(self._checksums.is_intact, chunk, stripe, index)
        return await checking

    def _mark_failed(self, health: ShardHealth) -> ChunkUnavailable:
        self.health = health
        return ChunkUnavailable(health.name)
