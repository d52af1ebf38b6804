"""Idle timeouts, which run only while the server is waiting for the peer."""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall, IReactorTime

MIN_READ_RATE = 16 * 1024
"""A client that reads faster than this many bytes per second never times out, however much its OS buffers."""

MAX_EARNED_SECONDS = 600.0
"""The maximum extra time a client can earn. At :data:`MIN_READ_RATE` it covers about 10 MiB of buffers."""

_CHECKS_PER_TIMEOUT = 4


class IdleTimer:
    """
    A timer that calls ``expired`` after a period without client activity.

    The timer is started and stopped several times per request, so both operations are cheap. The underlying delayed
    call stays scheduled and checks the current state when it fires.

    :param expired: called once for each start that times out.
    """

    def __init__(self, clock: IReactorTime, expired: Callable[[], Any]) -> None:
        self._clock = clock
        self._expired = expired
        self._running = False
        self._since = 0.0
        self._timeout = 0.0
        self._call: IDelayedCall | None = None
        self._due = 0.0
        self._closed = False

    def start(self, timeout_seconds: float) -> None:
        """Start or restart the timer with the given timeout. Do nothing if the timer is closed."""
        if self._closed:
            return
        self._running = True
        self._timeout = timeout_seconds
        self._since = self._clock.seconds()
        due = self._since + self._interval()
        if self._call is not None and self._due > due:
            self._call.cancel()
            self._call = None
        if self._call is None:
            self._schedule(due)

    def stop(self) -> None:
        """Stop the timer."""
        self._running = False

    def close(self) -> None:
        """Stop the timer permanently and cancel its delayed call."""
        self._running = False
        self._closed = True
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _interval(self) -> float:
        """Return the time between checks."""
        return self._timeout

    def _last_activity(self, now: float) -> float:
        """Return the time from which the timeout is measured."""
        return self._since

    def _schedule(self, due: float) -> None:
        self._due = due
        self._call = self._clock.callLater(max(0.0, due - self._clock.seconds()), self._check)

    def _check(self) -> None:
        self._call = None
        if not self._running:
            return
        now = self._clock.seconds()
        end = self._last_activity(now) + self._timeout
        if now >= end:
            self._running = False
            self._expired()
        else:
            self._schedule(min(end, now + self._interval()))


class SlowReaderTimer(IdleTimer):
    """
    A write timer that extends the timeout by the time a slow client needs to read what it has buffered.

    A client's OS or a proxy accepts several MiB at once, then nothing until the application has read much of it. At
    40 KB/s that takes a minute or more. Acknowledged bytes therefore earn the client extra time, calculated at the
    minimum supported read rate.

    :param acked_bytes: returns the number of bytes the client has accepted so far. It is polled four times per
        timeout period.
    :param min_read_rate: the minimum supported read rate, in bytes per second.
    """

    def __init__(
        self,
        clock: IReactorTime,
        expired: Callable[[], Any],
        acked_bytes: Callable[[], int],
        min_read_rate: int = MIN_READ_RATE,
    ) -> None:
        super().__init__(clock, expired)
        self._acked_bytes = acked_bytes
        self._min_read_rate = min_read_rate
        self._last_acked = 0
        self._earned_until = 0.0

    def start(self, timeout_seconds: float) -> None:
        """Start the timer like :meth:`IdleTimer.start`, keeping any time already earned."""
        if not self._closed:
            self._earn(self._clock.seconds())
        super().start(timeout_seconds)

    def _interval(self) -> float:
        return self._timeout / _CHECKS_PER_TIMEOUT

    def _last_activity(self, now: float) -> float:
        if self._earn(now):
            self._since = now
        return max(self._since, self._earned_until)

    def _earn(self, now: float) -> bool:
        """Credit the bytes accepted since the last check, and return whether there were any."""
        acked_bytes = self._acked_bytes()
        new, self._last_acked = acked_bytes - self._last_acked, acked_bytes
        if new > 0:
            earned = max(self._earned_until, now) + new / self._min_read_rate
            self._earned_until = min(earned, now + MAX_EARNED_SECONDS)
        return new > 0
