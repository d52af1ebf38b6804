"""
Works on several entries at once, so that their round trips and disk syncs overlap.

The results arrive in the order of the entries, and so does the first error. A loop therefore reports the same as if
it had waited for each entry.
"""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import compress

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from callfs.runtime.deferreds import Signal, Task

type Work[E, R] = Callable[[E], Awaitable[R]]

IN_FLIGHT = 16
"""The number of entries that a request works on at once."""

_MAX_BACKLOG = 1000
"""The number of results that may wait for a slow entry before them."""


async def in_order[E, R](
    entries: Iterable[E] | AsyncIterable[E],
    work: Work[E, R],
    limit: int = IN_FLIGHT,
    *,
    share: Callable[[E], float] = lambda _: 0,
    release: Callable[[R], None] | None = None,
) -> AsyncGenerator[R]:
    """
    Start ``work`` on each entry in turn, at most ``limit`` at a time, and yield the results in that order.

    No entry starts after a failure. The error is raised once the earlier results have been yielded and the other
    entries have ended. Cancelling or closing the generator cancels them, and also waits for their end. The caller
    must close it, with :func:`contextlib.aclosing`.

    :param share: returns the fraction of a budget, such as one of bytes, that an entry needs. An entry that needs
        more than is left waits, and one that needs more than all of it runs alone.
    :param release: makes this a read-ahead, whose results hold resources. A result counts against both limits until
        the caller asks for the next. At an early end, nothing is awaited, and the unused results are released.
    """
    window = _Window(limit, release)
    source = _iterate(entries)
    source_error: Exception | None = None
    try:
        while True:
            try:
                entry = await anext(source)
            except StopAsyncIteration:
                break
            except CancelledError:
                raise
            except Exception as error:
                source_error = error
                break
            needed = share(entry)
            while window.has_result or not window.has_room(needed):
                if window.has_result:
                    yield await window.take()
                else:
                    await window.wait()
            window.start(partial(work, entry), needed)
        while window.slots:
            if window.has_result:
                yield await window.take()
            else:
                await window.wait()
        if source_error is not None:
            raise source_error
    finally:
        await window.close()


async def map_in_order[E, R](
    entries: Iterable[E] | AsyncIterable[E], work: Work[E, R], limit: int = IN_FLIGHT
) -> list[R]:
    """Return all results of :func:`in_order`."""
    return [result async for result in in_order(entries, work, limit)]


async def filter_in_order[E](entries: Sequence[E], work: Work[E, bool], limit: int = IN_FLIGHT) -> list[E]:
    """Return the entries for which ``work`` returns true."""
    return list(compress(entries, await map_in_order(entries, work, limit)))


async def _iterate[E](entries: Iterable[E] | AsyncIterable[E]) -> AsyncGenerator[E]:
    if isinstance(entries, AsyncIterable):
        async for entry in entries:
            yield entry
    else:
        for entry in entries:
            yield entry


@dataclass(eq=False)
class _Slot[R]:
    """
    An entry that has started.

    :param outcome: its result or failure, once it has ended.
    """

    share: float
    task: Task[R] | None = None
    outcome: tuple[R | Failure] | None = None


class _Window[R]:
    """
    The entries in flight.

    :ivar slots: those whose results have not been taken, oldest first.
    """

    def __init__(self, limit: int, release: Callable[[R], None] | None) -> None:
        self._limit = limit
        self._release = release
        self._counted: list[_Slot[R]] = []
        """The slots that count against the limits."""
        self._has_failed = False
        self._is_closed = False
        self.slots: deque[_Slot[R]] = deque()
        self._ended = Signal()
        self._is_abandoned = False

    @property
    def has_result(self) -> bool:
        return bool(self.slots) and self.slots[0].outcome is not None

    def has_room(self, share: float) -> bool:
        if self._has_failed or len(self._counted) >= self._limit or len(self.slots) >= _MAX_BACKLOG:
            return False
        return not self._counted or share + sum(each.share for each in self._counted) <= 1

    def start(self, work: Callable[[], Awaitable[R]], share: float) -> None:
        async def run() -> R:
            return await work()

        slot: _Slot[R] = _Slot(share)
        self.slots.append(slot)
        self._counted.append(slot)
        slot.task = Task(run(), partial(self._on_done, slot))

    async def wait(self) -> None:
        """Wait until an entry ends."""
        try:
            await self._ended.wait()
        except GeneratorExit:
            self._is_abandoned = True  # the garbage collector is discarding the caller, and the entries with it
            raise

    async def take(self) -> R:
        """Return the oldest result, or raise its error."""
        slot = self.slots.popleft()
        assert slot.outcome is not None
        (outcome,) = slot.outcome
        if self._release is not None:
            self._counted.remove(slot)
        if isinstance(outcome, Failure):
            while self._release is None and self._counted:
                await self.wait()
            outcome.raiseException()
        return outcome

    async def close(self) -> None:
        """Cancel the running entries. A change is awaited, so that the caller's cleanup cannot overtake it."""
        if self._is_abandoned:
            return
        self._is_closed = True
        for slot in self.slots:
            self._release_result(slot)
        self._cancel()
        while self._release is None and self._counted:
            try:
                await self.wait()
            except CancelledError:
                self._cancel()

    def _cancel(self) -> None:
        for slot in reversed(self.slots):  # a later entry may be waiting for an earlier one, and must not resume
            assert slot.task is not None
            slot.task.cancel()

    def _on_done(self, slot: _Slot[R], outcome: R | Failure) -> None:
        slot.outcome = (outcome,)
        self._has_failed |= isinstance(outcome, Failure)
        if self._release is None:
            self._counted.remove(slot)
        elif self._is_closed:
            self._release_result(slot)
        self._ended.fire()

    def _release_result(self, slot: _Slot[R]) -> None:
        for outcome in slot.outcome or ():
            if self._release is not None and not isinstance(outcome, Failure):
                self._release(outcome)
