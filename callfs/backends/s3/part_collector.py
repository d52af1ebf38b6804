"""Collects the content of an upload's next part, within the memory that the process has for parts."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred

from callfs.backends.s3.part_memory import PartMemory
from callfs.backends.s3.parts import MIB, MIN_PART_BYTES, PartBuffer
from callfs.backends.s3.request import Chunks
from callfs.backends.s3.spills import S3Spills, Spill
from callfs.ids import upload_prefix
from callfs.runtime import requesters
from callfs.runtime.deferreds import Signal, gather_all, returns_deferred

FREE_BYTES = 256 * 1024
"""The content that needs no lease unless more is declared, so that a small file never waits."""
SLOW_BYTES_PER_SECOND = 2 * MIB
PATIENCE_SECONDS = 0.3
"""A sender is slow once it is this far behind that rate. Sending faster earns no more than this."""

_SMALL_LEASE_BYTES = MIB
"""The lease of a sender that is slow, or has yet to show its speed."""
_SLACK_BYTES = 32 * 1024
"""The content that may exceed any lease, so that a very slow sender seldom has to ask for memory."""
_MIN_LEASE_SECONDS = 0.1
"""The time for reading what a slow sender has sent while it was waiting."""
_CONCURRENT_REQUESTS = 4


class Part(NamedTuple):
    """
    A complete part.

    :param release: call this once, when the content is no longer needed.
    """

    chunks: Chunks
    release: Callable[[], None]


class PartCollector:
    """
    The content of one part at a time, which consists of the spills in order, followed by the buffer.

    :ivar size: the size of that content.
    :ivar leased_bytes: the memory that the buffer has leased.
    :ivar failure: the error of a spill. Once it is set, the upload cannot succeed.
    """

    def __init__(self, blob_id: str, declared_size: int | None, memory: PartMemory, spills: S3Spills) -> None:
        self.size = self.leased_bytes = 0
        self.failure: BaseException | None = None
        self.upload = upload_prefix(blob_id)
        self._blob_id = blob_id
        self._free_bytes = FREE_BYTES if (declared_size or 0) <= FREE_BYTES else 0
        self._memory = memory
        self._store = spills
        self._buffer = PartBuffer()
        self._spills: dict[str, Spill | None] = {}
        """The spills by key, in order. The value is ``None`` until the spill is stored."""
        self._spill_count = 0
        self._running = 0
        self._is_discarded = False
        self._finished = Signal()
        self._leasing: Deferred[None] | None = None
        self._total_bytes = 0
        self._due_seconds = memory.clock.seconds() + PATIENCE_SECONDS
        """The time at which the sender becomes slow unless it sends more."""

    @property
    def room(self) -> int:
        """The number of bytes that :meth:`add` accepts now."""
        return max(self.leased_bytes + _SLACK_BYTES, self._free_bytes) - self._buffer.size

    @property
    def is_slow(self) -> bool:
        """See :class:`callfs.backends.s3.part_memory.Holder`."""
        return self._memory.clock.seconds() > self._due_seconds

    def add(self, data: bytes | memoryview) -> None:
        """Add content that fits into :attr:`room`."""
        self._buffer.add(data)
        self.size += len(data)
        self._total_bytes += len(data)
        now = self._memory.clock.seconds()
        due = max(self._due_seconds, now - PATIENCE_SECONDS) + len(data) / SLOW_BYTES_PER_SECOND
        self._due_seconds = min(due, now + PATIENCE_SECONDS)

    @contextmanager
    def excused(self) -> Iterator[None]:
        """Do not count a wait for this node against the sender afterwards. The buffer can be spilled meanwhile."""
        started = self._memory.clock.seconds()
        yield
        self._due_seconds += self._memory.clock.seconds() - started

    async def make_room(self, missing_bytes: int) -> None:
        """
        Wait until :attr:`room` is positive.

        A fast sender leases the rest of its part at once, because many unfinished parts could block each other.

        :param missing_bytes: the most that the part can still receive.
        """
        while self.room <= 0:
            is_fast = self._total_bytes >= _SMALL_LEASE_BYTES and not self.is_slow
            step = max(MIN_PART_BYTES, 3 * self._total_bytes) if is_fast else _SMALL_LEASE_BYTES
            await self._lease(self._buffer.size - self.leased_bytes + min(step, missing_bytes))
            self._due_seconds = max(self._due_seconds, self._memory.clock.seconds() + _MIN_LEASE_SECONDS)

    async def _lease(self, size: int) -> None:
        self._leasing = self._memory.lease(self, size)
        try:
            with self.excused():
                await requesters.queued(self._leasing, requesters.current())
        finally:
            self._leasing = None

    def shrink(self) -> None:
        """See :class:`callfs.backends.s3.part_memory.Holder`."""
        if (unused := self.leased_bytes - self._buffer.size) > 0:
            self.leased_bytes -= unused
            self._memory.release(unused)

    def spill(self) -> None:
        """See :class:`callfs.backends.s3.part_memory.Holder`."""
        if self.leased_bytes and self._buffer.size:
            self._spill_count += 1
            key = self._store.key(self._blob_id, self._spill_count)
            self._spills[key] = None
            Deferred.fromCoroutine(self._spill(key, self._buffer.take(), self._take_lease()))

    async def _spill(self, key: str, chunks: Chunks, leased_bytes: int) -> None:
        self._running += 1
        self._memory.spilling_bytes += leased_bytes
        try:
            self._spills[key] = await self._store.store(key, chunks)
        except Exception as error:
            self.failure = self.failure or error
        del chunks
        self._running -= 1
        self._memory.spilling_bytes -= leased_bytes
        self._memory.release(leased_bytes)
        self._finished.fire()

    def _take_lease(self) -> int:
        """Make the caller responsible for the leased memory, which can then no longer be reclaimed."""
        leased_bytes, self.leased_bytes = self.leased_bytes, 0
        self._memory.holders.discard(self)
        return leased_bytes

    async def take(self) -> Part:
        """
        Return the content, and start the next part. Call :meth:`discard` after an error.

        :raises Exception: :attr:`failure`, or the error of reading a spill.
        """
        memory = self._memory
        if not self._spills:
            chunks, leased_bytes, self.size = self._buffer.take(), self._take_lease(), 0
            memory.start_sending(leased_bytes, was_fast=not self.is_slow)
            return Part(chunks, partial(memory.finish_sending, leased_bytes))
        await self._lease(self.size)  # the whole size, because the buffer can still be spilled in the meantime
        tail, leased_bytes, self.size = self._buffer.take(), self._take_lease(), 0
        try:
            with self.excused():
                head = await self._load()
        except BaseException as error:
            self.failure = self.failure or error
            memory.release(leased_bytes)
            raise
        return Part((*head, *tail), partial(memory.release, leased_bytes))

    async def _load(self) -> list[bytes | memoryview]:
        await self._wait_for_spills()
        if self.failure is not None:
            raise self.failure
        spills = [spill for spill in self._spills.values() if spill is not None]
        loaded: dict[str, Chunks] = {}

        @returns_deferred
        async def load(share: list[Spill]) -> None:
            for spill in share:
                loaded[spill.key] = await self._store.load(spill)
                await self._store.delete(spill.key)

        await gather_all([load(spills[first::_CONCURRENT_REQUESTS]) for first in range(_CONCURRENT_REQUESTS)])
        if self._is_discarded:
            raise CancelledError
        chunks = [chunk for key in self._spills for chunk in loaded[key]]
        self._spills.clear()
        return chunks

    async def _wait_for_spills(self) -> None:
        while self._running:
            await self._finished.wait()

    @returns_deferred
    async def discard(self) -> None:
        """Discard the content, and cancel a wait for memory. This never fails."""
        self._is_discarded = True
        if self._leasing is not None:
            self._leasing.cancel()
        self._buffer = PartBuffer()
        self._memory.release(self._take_lease())
        await self._wait_for_spills()
        await gather_all([self._store.delete(key) for key in self._spills])
