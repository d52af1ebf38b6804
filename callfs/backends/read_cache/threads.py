"""Threads for the cache's disk, whose callers stop waiting if it is slow."""

import errno
import math
from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorTime

from callfs.errors import StartupError
from callfs.runtime.deferreds import shielded, with_timeout
from callfs.runtime.threads import JobRunner


def too_slow() -> OSError:
    """Return the error for a disk that does not keep up."""
    return OSError(errno.ETIMEDOUT, "the disk is too slow")


class CacheThreads:
    """
    A group of threads. While a call is overdue, further ones fail at once, so nothing piles up behind a stuck disk.

    :param runners: one for each thread. They must not delay the exit of the process.
    """

    def __init__(self, runners: Sequence[JobRunner], clock: IReactorTime, timeout_seconds: float) -> None:
        self._runners = runners
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._deadlines: list[list[float]] = [[] for _ in runners]
        """Those of each thread's unfinished calls, oldest first."""

    @property
    def is_stuck(self) -> bool:
        """Whether a call is overdue."""
        earliest = min((each[0] for each in self._deadlines if each), default=math.inf)
        return earliest <= self._clock.seconds()

    async def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """
        Run a function in the thread that has the least to do. It continues after a timeout.

        :raises OSError: it has failed or taken too long, or an earlier call is overdue.
        """
        if self.is_stuck:
            raise too_slow()
        deadlines, runner = min(zip(self._deadlines, self._runners, strict=True), key=lambda each: len(each[0]))
        try:
            running = runner.run(function, *args, **kwargs)
        except StartupError as error:
            raise OSError(errno.EAGAIN, str(error)) from None
        deadlines.append(self._clock.seconds() + self._timeout_seconds)

        def on_done(outcome: T) -> T:
            deadlines.pop(0)
            return outcome

        return await with_timeout(shielded(running.addBoth(on_done)), self._timeout_seconds, self._clock, too_slow)
