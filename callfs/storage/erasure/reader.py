"""The erasure-coded read path, which reads content from any k of its shards."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from callfs.backends.interfaces import ILazyReader, ISuspendableReader
from callfs.errors import CallFSError, ContentLost, InsufficientShards
from callfs.model import ErasurePlacement, Shard
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.runtime.threads import JobRunner
from callfs.storage.erasure.codec import decode
from callfs.storage.erasure.interfaces import ShardStorage
from callfs.storage.erasure.shard_source import ShardHealth, ShardSource
from callfs.storage.erasure.stripe_reader import StripeFetch, TooFewChunks
from callfs.storage.erasure.stripes import ChunkChecksums, Stripes

HEDGE_DELAY_SECONDS = 0.3
S3_HEDGE_DELAY_SECONDS = 2.0
"""Time to wait for a chunk before also reading parity to reconstruct it, if enough shards are available."""


@dataclass(frozen=True, kw_only=True)
class CodedContent:
    """
    A description of erasure-coded content.

    :param size: the size of the content in bytes.
    :param shards: the existing shards.
    :param checksums: the checksums of all chunks, in stripe order.
    """

    placement: ErasurePlacement
    size: int
    shards: Sequence[Shard]
    checksums: bytes


@dataclass(frozen=True, kw_only=True)
class ShardAccess:
    """
    The dependencies and callbacks for reading shards.

    :param on_damaged: called with the shards that are missing or damaged, once per shard.
    :param on_corrupt: called in addition if one of those shards has failed its checksum.
    :param on_lost: called when too many shards are permanently lost.
    :param look_up: a function that returns the content's current shards, or ``None`` if the file was removed or
        replaced. If omitted, only the initially known shards are used.
    """

    storage: ShardStorage
    jobs: JobRunner
    clock: IReactorTime
    on_damaged: Callable[[Collection[Shard]], None] = lambda shards: None
    on_corrupt: Callable[[], None] = lambda: None
    on_lost: Callable[[], None] = lambda: None
    look_up: Callable[[], Deferred[Sequence[Shard] | None]] | None = None
    hedge_delay_seconds: float = HEDGE_DELAY_SECONDS


class StripeReader:
    """A reader for the data chunks of one stripe at a time."""

    def __init__(self, access: ShardAccess, content: CodedContent) -> None:
        self.stripes = Stripes(content.placement, content.size)
        self._access = access
        self._placement = content.placement
        self._checksums = ChunkChecksums(content.checksums, content.placement.total_shards)
        self._sources = [self._source(shard) for shard in content.shards]
        self._reported: set[str] = set()

    async def read_chunks(self, stripe: int, wanted: Collection[int]) -> Mapping[int, bytes]:
        """
        Read data chunks of a stripe.

        :param wanted: the indexes of the chunks.
        :return: the requested chunks and possibly others, keyed by index.
        :raises callfs.errors.ContentLost: the backends report too many shards missing, or their chunks are damaged.
        :raises callfs.errors.InsufficientShards: too few shards are currently readable.
        """
        try:
            chunks = await self._fetch(stripe, wanted)
        except TooFewChunks:
            await self._refresh_sources()
            try:
                chunks = await self._fetch(stripe, wanted)
            except TooFewChunks:
                raise self._failure() from None
        if all(index in chunks for index in wanted):
            return chunks
        total = self._placement.total_shards
        decoded: list[bytes] = await self._access.jobs.run(decode, chunks, self._placement.data_shards, total)
        return dict(enumerate(decoded))

    def close(self) -> None:
        """Close all shards."""
        for source in self._sources:
            source.close()

    def suspend(self) -> None:
        """Close all shards until the next read, but remember their health."""
        self.close()
        closed, self._sources = self._sources, [self._source(each.shard) for each in self._sources]
        for source, previous in zip(self._sources, closed, strict=True):
            source.health = previous.health

    async def _fetch(self, stripe: int, wanted: Collection[int]) -> Mapping[int, bytes]:
        access, needed = self._access, self._placement.data_shards
        fetch = StripeFetch(self._sources, stripe, wanted, needed, access.clock, access.hedge_delay_seconds)
        try:
            return await fetch.chunks()
        finally:
            self._report_damage()

    def _report_damage(self) -> None:
        damaged = [
            source.shard
            for source in self._sources
            if source.health in (ShardHealth.DAMAGED, ShardHealth.MISSING) and source.shard.id not in self._reported
        ]
        if damaged:
            self._reported.update(shard.id for shard in damaged)
            self._access.on_damaged(damaged)
            if any(each.health is ShardHealth.DAMAGED and each.shard in damaged for each in self._sources):
                self._access.on_corrupt()

    async def _refresh_sources(self) -> None:
        """Switch to the content's current shards, which may have been repaired or relocated."""
        # Retry the known shards even without a lookup function, because a bad sector affects only one stripe.
        known = [source.shard for source in self._sources]
        shards = known if self._access.look_up is None else await self._access.look_up()
        if shards is None:
            raise InsufficientShards("the file was replaced or removed while it was being read")
        missing = {source.shard.id for source in self._sources if source.health is ShardHealth.MISSING}
        self.close()
        self._sources = [self._source(shard) for shard in shards if shard.id not in missing]

    def _source(self, shard: Shard) -> ShardSource:
        return ShardSource(self._access.storage, self._access.jobs, shard, self.stripes, self._checksums)

    def _failure(self) -> CallFSError:
        # The sources were just refreshed, so any damage is in the stripe that failed.
        lost = (ShardHealth.MISSING, ShardHealth.DAMAGED)
        if sum(source.health not in lost for source in self._sources) < self._placement.data_shards:
            self._access.on_lost()
            return ContentLost("the file's content is lost: too many shards are missing or damaged")
        causes = dict.fromkeys(f"; {each.archived.message}" for each in self._sources if each.archived)
        error = InsufficientShards(f"too few of the file's shards are currently readable{''.join(causes)}")
        archived = [each.archived for each in self._sources if each.archived and each.health not in lost]
        if sum(each.health not in lost for each in self._sources) - len(archived) < self._placement.data_shards:
            error.is_lasting, error.details = True, archived[0].details
        return error


@implementer(ILazyReader, ISuspendableReader)
class CodedReader:
    """
    A reader for erasure-coded content.

    A sequential read fetches whole stripes and prefetches the next one. Any other read fetches only the chunks that
    it needs.

    :param may_reopen: returns whether shards that are closed now can be opened again after a pause.
    """

    def __init__(self, access: ShardAccess, content: CodedContent, may_reopen: Callable[[], bool]) -> None:
        self.size = content.size
        self._may_reopen = may_reopen
        self._reader = StripeReader(access, content)
        self._stripes = self._reader.stripes
        self._lock = DeferredLock()
        self._stripe = -1
        self._chunks: Mapping[int, bytes] = {}
        self._prefetch: tuple[int, Deferred[Mapping[int, bytes]]] | None = None
        self._position = -1
        self._closed = False

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        """See :meth:`IBlobReader.read`. Raises the errors of :meth:`StripeReader.read_chunks`."""
        end = min(offset + length, self.size)
        parts: list[bytes] = []
        await self._lock.acquire()
        try:
            while offset < end:
                if self._closed:
                    raise ValueError("the reader is closed")
                stripe, start = divmod(offset, self._stripes.full_length)
                stop = min(start + end - offset, self._stripes.length(stripe))
                parts += await self._read_section(stripe, start, stop, offset == self._position)
                offset += stop - start
                self._position = offset
        finally:
            self._lock.release()
        return parts[0] if len(parts) == 1 else b"".join(parts)

    @returns_deferred
    async def prepare(self, offset: int, length: int) -> None:
        """Fetch the first stripe and cache it for later reads. See :meth:`ILazyReader.prepare`."""
        rest_of_stripe = self._stripes.full_length - offset % self._stripes.full_length
        await self.read(offset, min(length, rest_of_stripe))
        self._position = offset if length > rest_of_stripe else -1

    def suspend(self) -> Suspension:
        """See :meth:`ISuspendableReader.suspend`."""
        if not self._may_reopen():
            return Suspension.REFUSED
        self._cancel_prefetch()
        self._reader.suspend()
        self._chunks = {}
        return Suspension.CLOSED

    def fileno(self) -> int | None:
        """Return ``None``, because the content spans several files. See :meth:`IBlobReader.fileno`."""
        return None

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._cancel_prefetch()
            self._reader.close()
            self._chunks = {}

    async def _read_section(self, stripe: int, start: int, end: int, is_sequential: bool) -> list[bytes]:
        """Return bytes ``start`` to ``end`` of a stripe's content, as a list of slices."""
        indexes = self._stripes.chunks_of(stripe, start, end)
        if stripe != self._stripe:
            self._stripe, self._chunks = stripe, {}
        if any(index not in self._chunks for index in indexes):
            self._chunks = {**self._chunks, **await self._fetch_chunks(stripe, indexes, is_sequential)}
        if is_sequential:
            self._read_ahead(stripe + 1)
        length = self._stripes.chunk_length(stripe)
        return [
            self._chunks[index]
            if start <= index * length and (index + 1) * length <= end
            else self._chunks[index][max(start - index * length, 0) : end - index * length]
            for index in indexes
        ]

    async def _fetch_chunks(self, stripe: int, indexes: range, is_sequential: bool) -> Mapping[int, bytes]:
        if self._prefetch is not None:
            prefetched_stripe, reading = self._prefetch
            if prefetched_stripe == stripe:
                self._prefetch = None
                return await reading
            self._cancel_prefetch()
        wanted = range(indexes.start, self._stripes.placement.data_shards) if is_sequential else indexes
        return await self._reader.read_chunks(stripe, [index for index in wanted if index not in self._chunks])

    def _read_ahead(self, stripe: int) -> None:
        if self._prefetch is None and stripe < self._stripes.count:
            self._prefetch = stripe, Deferred.fromCoroutine(self._reader.read_chunks(stripe, self._data_indexes()))

    def _data_indexes(self) -> range:
        return range(self._stripes.placement.data_shards)

    def _cancel_prefetch(self) -> None:
        if self._prefetch is not None:
            _, reading = self._prefetch
            self._prefetch = None
            reading.addErrback(lambda failure: None)
            reading.cancel()
