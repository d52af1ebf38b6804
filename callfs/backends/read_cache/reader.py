"""Reads an object from the cache, and chooses the ranges to request for the blocks that it lacks."""

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from zope.interface import implementer

from callfs.backends.interfaces import BlobDamaged, BlobMissing, ICachedReader, IRangeReader, ISuspendableReader
from callfs.backends.read_cache.fetches import SHORT_FETCH_BLOCKS, Fetch, Fetches, OpenRange
from callfs.backends.read_cache.files import BLOCK_BYTES, Block, block_count
from callfs.backends.read_cache.interfaces import blob_id_of
from callfs.backends.read_cache.store import BlockStore
from callfs.errors import PeerUnavailable, RetryableError
from callfs.model import ByteRange
from callfs.runtime.deferreds import Signal, returns_deferred
from callfs.runtime.downloads import Suspension

FIRST_REQUEST_BLOCKS = 4
"""How far sequential reads get before all the rest is requested, as without the cache."""

_SEEK_BLOCKS = (4, 4, 8, 16, SHORT_FETCH_BLOCKS, SHORT_FETCH_BLOCKS)
"""
The sizes of the first fetches after a seek. Players ask for all the rest and leave early, and an aborted request
wastes all that is under way.
"""


@implementer(ICachedReader, IRangeReader, ISuspendableReader)
class CacheReader:
    """
    A reader for one object. It holds the block that was read last, and at most one fetch.

    Unlike a reader of the bucket, it may fail once the object has been deleted from there.
    """

    def __init__(self, name: str, open_range: OpenRange, store: BlockStore, fetches: Fetches) -> None:
        self.size = 0
        self._name = name
        self._open_range = open_range
        self._store = store
        self._fetches = fetches
        self._fetch: Fetch | None = None
        self._own_fetch: Fetch | None = None
        """The last fetch that this reader has started."""
        self._waiter: Deferred[Block] | None = None
        self._is_reading = False
        self._read_ended = Signal()
        self._index, self._data = -1, b""
        self._announced = range(0)  # block indexes, like the following
        self._run_start = 0  # where the sequential reads have begun
        self._last_hit: int | None = None
        self._fetch_count = 0
        self._closed = False

    async def open(self, span: ByteRange, is_range: bool) -> None:
        """
        Read the first block of ``span``, which also reveals the size. Call this first.

        :param is_range: whether ``span`` is all that will be read, instead of the start of an unknown amount.
        :raises BlobMissing: the block is not cached, and the object does not exist.
        """
        if is_range:
            self.announce(span)
        self._run_start = index = span.start // BLOCK_BYTES
        block = await self._get(index, block_count(span.end))
        self.size, self._index, self._data = block.object_size, index, block.data

    def announce(self, span: ByteRange) -> None:
        self._announced = range(span.start // BLOCK_BYTES, block_count(span.end))
        self._fetch_count = 0

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        if self._closed:
            return fail(ValueError("the reader is closed"))
        end = min(offset + length, self.size)
        return self._read(offset, end) if offset < end else succeed(b"")

    def read_cached(self, offset: int, length: int) -> bytes:
        """See :meth:`ICachedReader.read_cached`."""
        end, parts = min(offset + length, self.size), []
        while offset < end and not self._closed and not self._is_reading and self._load_now(offset // BLOCK_BYTES):
            parts.append(self._slice(offset, end))
            offset += len(parts[-1])
        return b"".join(parts)

    @returns_deferred
    async def _read(self, offset: int, end: int) -> bytes:
        while self._is_reading:
            await self._read_ended.wait()
        self._is_reading, parts = True, []
        try:
            while offset < end:
                if not self._load_now(offset // BLOCK_BYTES):
                    await self._load(offset // BLOCK_BYTES, block_count(end))
                parts.append(self._slice(offset, end))
                offset += len(parts[-1])
        finally:
            self._is_reading = False
            self._read_ended.fire()
        return b"".join(parts)

    def _slice(self, offset: int, end: int) -> bytes:
        start = self._index * BLOCK_BYTES
        return self._data[offset - start : end - start]

    def _load_now(self, index: int) -> bool:
        """Make a block the current one if it is in memory, and return whether it is."""
        if index == self._index and self._data:
            return True
        if self._fetch is not None and self._fetch.is_near(index):
            return False
        if (block := self._store.get_now(self._name, index)) is None or block.object_size != self.size:
            return False
        self._count_hit(index, block)
        self._move_to(index)
        self._data = block.data
        return True

    async def _load(self, index: int, read_end: int) -> None:
        self._move_to(index)
        try:
            block = await self._get(index, self._request_end(index, read_end))
        except BlobMissing:
            # It may have been deleted in the meantime. If it is lost instead, the next reader finds that out.
            self._store.discard([blob_id_of(self._name)])
            raise PeerUnavailable("The content is temporarily unreadable.") from None
        if block.object_size != self.size:
            raise BlobDamaged
        self._data = block.data

    def _move_to(self, index: int) -> None:
        if index not in (self._index, self._index + 1):
            self._run_start = index
        self._index, self._data = index, b""

    def _request_end(self, index: int, read_end: int) -> int:
        """Return where a new request should end. An unknown range counts as short until it proves long."""
        if index in self._announced:
            end = self._announced.stop
        elif index == self._run_start:
            end = read_end
        elif index < self._run_start + FIRST_REQUEST_BLOCKS:
            end = self._run_start + FIRST_REQUEST_BLOCKS
        else:
            end = block_count(self.size)
        return min(max(end, read_end), block_count(self.size))

    async def _get(self, index: int, end: int, is_retry: bool = False) -> Block:
        """Return a block from the cache, from a running fetch, or from a new one that ends by ``end``."""
        if (fetch := self._fetches.find(self._name, index)) is None:
            if end - index > SHORT_FETCH_BLOCKS and self._may_leave_early and self._store.is_filling:
                end = index + _SEEK_BLOCKS[self._fetch_count]
            found = self._store.get_now(self._name, index) or await self._store.get(self._name, index, end)
            if isinstance(found, Block):
                self._count_hit(index, found)
                return found
            fetch, end = self._fetches.find(self._name, index), found
        if self._closed:
            raise PeerUnavailable("The read was aborted.")
        if fetch is None:
            self._fetch_count += 1
            fetch = self._own_fetch = self._fetches.start(self._name, index, end, self._open_range)
        is_last_try = is_retry or fetch is self._own_fetch
        try:
            return await self._receive(fetch, index, is_last_try)
        except RetryableError:
            if is_last_try or self._closed:
                raise
        return await self._get(index, end, is_retry=True)

    @property
    def _may_leave_early(self) -> bool:
        """Whether this looks like a player: its range may be open-ended, or the object is partly cached."""
        is_open_ended = (
            self._announced.stop >= block_count(self.size) if self._announced else self._last_hit is not None
        )
        return is_open_ended and self._fetch_count < len(_SEEK_BLOCKS)

    async def _receive(self, fetch: Fetch, index: int, is_patient: bool) -> Block:
        if fetch is not self._fetch:
            fetch.readers += 1
            self._leave_fetch(may_complete=True)
            self._fetch = fetch
        is_shared, self._waiter = fetch.is_awaited(index), fetch.get(index, is_patient)
        try:
            block = await self._waiter
        except CancelledError:
            if self._closed:
                raise PeerUnavailable("The read was aborted.") from None
            raise
        finally:
            self._waiter = None
        if is_shared:
            self._count_hit(index, block)
        return block

    def _count_hit(self, index: int, block: Block) -> None:
        is_reread = self._last_hit == index - 1 or block.object_size <= BLOCK_BYTES
        self._store.count_hit(self._name, index, is_reread)
        self._last_hit = index

    def _leave_fetch(self, may_complete: bool) -> None:
        fetch, self._fetch = self._fetch, None
        if fetch is not None:
            self._fetches.leave(fetch, may_complete)

    def suspend(self) -> Suspension:
        was_fetching = self._fetch is not None and self._fetch.is_near(self._fetch.position)
        self._leave_fetch(may_complete=False)
        self._data = b""
        return Suspension.CLOSED if was_fetching else Suspension.KEPT_OPEN

    def fileno(self) -> int | None:
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`. A read that waits for the bucket fails."""
        self._closed, self._data = True, b""
        if self._waiter is not None:
            self._waiter.cancel()
        self._leave_fetch(may_complete=True)
