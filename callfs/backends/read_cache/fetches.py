"""
The requests to the bucket, which the readers of a process share.

A *fetch* is one request for consecutive blocks. It advances whenever any reader waits for one of them, so a paused
download delays no other. If it stalls or fails, the readers that have joined it try another request.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from callfs.backends.interfaces import BlobDamaged, IBlobReader, IRangeReader
from callfs.backends.read_cache.files import BLOCK_BYTES, Block, block_count
from callfs.backends.read_cache.store import BlockStore
from callfs.errors import PeerUnavailable
from callfs.model import ByteRange
from callfs.runtime.deferreds import Task

SHORT_FETCH_BLOCKS = 32
"""
The number of remaining blocks up to which an abandoned fetch is completed. The bucket has already sent most of them
into the sockets' buffers, and charges for that.
"""

STALL_SECONDS = 1.0
"""The time without a new block after which the readers that have joined a fetch give up on it."""

_BASE_WAIT_SECONDS = 0.1
_WAIT_FRACTION = 0.05
"""The part of its time that a fetch may spend waiting for the cache's disk, beyond the base."""

OpenRange = Callable[[ByteRange], Awaitable[IBlobReader]]
"""A function that requests a range of an object from the bucket."""


class Fetch:
    """
    A request for consecutive blocks of an object, which are added to the cache as they arrive.

    :ivar position: the index of the next block.
    :ivar end: the index after the last block. It can decrease.
    :ivar readers: the number of readers that may still want blocks.
    :ivar is_stalled: whether a reader has given up on it since its last block. No further one joins it then.
    """

    def __init__(
        self,
        name: str,
        blocks: range,
        open_range: OpenRange,
        store: BlockStore,
        clock: IReactorTime,
        on_closed: Callable[[Fetch], None],
    ) -> None:
        self.name = name
        self.position, self.end = blocks.start, blocks.stop
        self.readers = 0
        self.is_stalled = False
        self._open_range = open_range
        self._store = store
        self._clock = clock
        self._on_closed = on_closed
        self._source: IBlobReader | None = None
        self._waiters: dict[Deferred[Block], int] = {}  # with the index of each
        self._is_running = self._is_closed = False
        self._is_completing = False
        self._began_seconds = clock.seconds()
        self._waited_seconds = 0.0

    def is_near(self, index: int) -> bool:
        """Return whether a block will arrive sooner through this fetch than through a new one."""
        return not self._is_closed and self.position <= index < min(self.end, self.position + SHORT_FETCH_BLOCKS)

    def is_awaited(self, index: int) -> bool:
        """Return whether another reader is waiting for a block."""
        return index in self._waiters.values()

    def get(self, index: int, is_patient: bool) -> Deferred[Block]:
        """
        Return a block for which :meth:`is_near` holds. Its content is empty if the object ends before it.

        :param is_patient: false to fail with ``PeerUnavailable`` if the fetch stalls.
        """
        waiter: Deferred[Block] = Deferred(lambda cancelled: self._forget(cancelled))
        self._waiters[waiter] = index
        self._wake()
        if not (is_patient or waiter.called):
            self._watch(waiter)
        return waiter

    def _watch(self, waiter: Deferred[Block]) -> None:
        timer = self._clock.callLater(STALL_SECONDS, self._check_progress, waiter, self.position)

        def stop[T](result: T) -> T:
            if timer.active():
                timer.cancel()
            return result

        waiter.addBoth(stop)

    def _check_progress(self, waiter: Deferred[Block], position: int) -> None:
        if self.position != position:
            self._watch(waiter)
            return
        self.is_stalled = True
        self._forget(waiter)
        waiter.errback(PeerUnavailable("The bucket does not answer."))

    def _forget(self, waiter: Deferred[Block]) -> None:
        self._waiters.pop(waiter, None)

    def complete(self) -> None:
        """Receive the remaining blocks, although no reader waits for them."""
        self._is_completing = True
        self._wake()

    def close(self) -> None:
        """Abort the request. Blocks that are being awaited fail."""
        if self._source is not None:
            self._source.close()
        if not self._is_closed:
            self._is_closed = True
            self._on_closed(self)

    def _wake(self) -> None:
        if not self._is_running:
            self._is_running = True
            Task(self._run(), lambda _: None)

    async def _run(self) -> None:
        try:
            while not self._is_closed and (self._waiters or self._is_completing):
                await self._advance()
        except Exception:
            failure = Failure()
            self.close()
            while self._waiters:
                self._waiters.popitem()[0].errback(failure)
        finally:
            self._is_running = False

    async def _advance(self) -> None:
        index, source = self.position, self._source or await self._open()
        block = Block(await source.read(index * BLOCK_BYTES, BLOCK_BYTES), source.size)
        if len(block.data) < min(BLOCK_BYTES, source.size - index * BLOCK_BYTES):
            raise BlobDamaged
        if block.data or not index:
            began_seconds = self._clock.seconds()
            allowed_seconds = _BASE_WAIT_SECONDS + _WAIT_FRACTION * (began_seconds - self._began_seconds)
            await self._store.put(self.name, index, block, allowed_seconds - self._waited_seconds)
            self._waited_seconds += self._clock.seconds() - began_seconds
        self.position, self.is_stalled = self.position + 1, False
        if self.position >= min(self.end, block_count(source.size)):
            self.close()
        for waiter, wanted in list(self._waiters.items()):
            if (wanted == index or self._is_closed) and self._waiters.pop(waiter, None) is not None:
                waiter.callback(block if wanted == index else Block(b"", source.size))

    async def _open(self) -> IBlobReader:
        span = ByteRange(self.position * BLOCK_BYTES, self.end * BLOCK_BYTES)
        source = self._source = await self._open_range(span)
        self.end = min(self.end, block_count(source.size))
        if IRangeReader.providedBy(source):
            source.announce(span)  # for the request that resumes an interrupted response
        if self._is_closed:
            source.close()
        return source


class Fetches:
    """
    The open fetches of a process.

    :param max_abandoned: the number of fetches that may continue without a reader.
    """

    def __init__(self, store: BlockStore, clock: IReactorTime, max_abandoned: int) -> None:
        self._new_fetch = partial(Fetch, store=store, clock=clock, on_closed=self._remove)
        self._store = store
        self._max_abandoned = max_abandoned
        self._open: dict[str, list[Fetch]] = {}  # by object name
        self._abandoned: set[Fetch] = set()

    def find(self, name: str, index: int) -> Fetch | None:
        """Return the fetch that is about to receive a block, if there is one."""
        fetches = self._open.get(name, ())
        return next((fetch for fetch in fetches if fetch.is_near(index) and not fetch.is_stalled), None)

    def start(self, name: str, start: int, end: int, open_range: OpenRange) -> Fetch:
        """Return a new fetch, for a block that :meth:`find` has none for."""
        others = self._open.setdefault(name, [])
        for other in others if self._store.is_filling else ():  # each block is then needed only once
            if other.is_stalled:
                continue
            if other.position > start:
                end = min(end, other.position)
            else:
                other.end = min(other.end, start)
        others.append(self._new_fetch(name, range(start, end), open_range))
        return others[-1]

    def leave(self, fetch: Fetch, may_complete: bool) -> None:
        """Remove a reader from a fetch. Without readers, it is completed if it is short, and otherwise aborted."""
        fetch.readers -= 1
        if fetch.readers or fetch in self._abandoned or fetch not in self._open.get(fetch.name, ()):
            return
        is_worthwhile = may_complete and self._store.is_filling and fetch.end - fetch.position <= SHORT_FETCH_BLOCKS
        if is_worthwhile and len(self._abandoned) < self._max_abandoned:
            self._abandoned.add(fetch)
            fetch.complete()
        else:
            fetch.close()

    def close(self) -> None:
        """Abort the fetches that have no reader."""
        for fetch in [each for each in self._abandoned if not each.readers]:
            fetch.close()

    def _remove(self, fetch: Fetch) -> None:
        self._abandoned.discard(fetch)
        self._open[fetch.name].remove(fetch)
        if not self._open[fetch.name]:
            del self._open[fetch.name]
        if not self._open:
            self._store.flush()
