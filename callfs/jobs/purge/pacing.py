"""Runs one early purge at a time, and makes background work give way to the writes that wait for space."""

from collections.abc import Awaitable, Callable

from twisted.internet.defer import DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

_MAX_PAUSE_SECONDS = 0.1


class Interrupted(Exception):
    """The node is stopping, a write is waiting for the background work, or a search needs more time."""


class Pacer:
    """
    The lock of the early purge, and the pace of its holder.

    :ivar is_background: whether the holder is background work, for which no write waits.
    """

    def __init__(self, clock: IReactorTime, should_stop: Callable[[], bool]) -> None:
        self.should_stop = should_stop
        self.is_background = False
        self._clock = clock
        self._lock = DeferredLock()
        self._queued_seconds = 0.0

    async def run[T](self, work: Callable[[], Awaitable[T]], is_background: bool = False) -> T:
        """Run work with the lock held."""
        queued_seconds = self._clock.seconds()
        await self._lock.acquire()
        self.is_background, self._queued_seconds = is_background, queued_seconds
        try:
            return await work()
        finally:
            self.is_background = False
            # Not directly, because a long queue of requests that never wait would overflow the stack.
            self._clock.callLater(0, self._lock.release)

    async def step[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Take a step. Background work then pauses for as long as the step took, unless a write is waiting."""
        self.check()
        began_seconds = self._clock.seconds()
        result = await step()
        is_idle = self.is_background and not self._lock.waiting
        await deferLater(self._clock, min(self._clock.seconds() - began_seconds, _MAX_PAUSE_SECONDS) * is_idle)
        return result

    def waited_seconds(self) -> float:
        """Return how long a write has waited for the holder, including its time in the queue."""
        return 0.0 if self.is_background else self._clock.seconds() - self._queued_seconds

    def is_interrupted(self) -> bool:
        """Return whether the holder must stop."""
        return self.should_stop() or (self.is_background and bool(self._lock.waiting))

    def check(self) -> None:
        """Raise :class:`Interrupted` if the holder must stop."""
        if self.is_interrupted():
            raise Interrupted
