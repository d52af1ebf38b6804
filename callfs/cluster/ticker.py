"""
The timer that advances the core's clock.

Waking up costs more than a tick, so the timer sleeps through the ticks in which an idle core would do nothing. It
delivers them later: when the sleep ends, or before the next input. The core therefore sees the same sequence of
ticks and inputs as with a steady timer.
"""

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Ticker:
    """
    A timer for ticks. While the process is stalled, only the ticks of the current sleep are counted.

    :param advance: delivers a number of ticks.
    :param ticks_until_due: returns the number of the next tick that may have an effect, which is at least 1.
    :param on_due: called after the timer has fired.
    :ivar is_asleep: whether the timer is skipping ticks. Only then are :meth:`catch_up` and :meth:`replan` needed.
    """

    def __init__(
        self,
        clock: IReactorTime,
        tick_seconds: float,
        advance: Callable[[int], None],
        ticks_until_due: Callable[[], int],
        on_due: Callable[[], None],
    ) -> None:
        self.is_asleep = False
        self._clock = clock
        self._tick_seconds = tick_seconds
        self._advance = advance
        self._ticks_until_due = ticks_until_due
        self._on_due = on_due
        self._call: IDelayedCall | None = None
        self._ticked_seconds = 0.0
        """The time of the last tick that was delivered."""
        self._planned = 1
        """The number of ticks from then until the timer fires."""

    def start(self) -> None:
        """Start ticking."""
        self._ticked_seconds = self._clock.seconds()
        self._call = self._clock.callLater(self._tick_seconds, self._fire)

    def stop(self) -> None:
        """Stop ticking."""
        if self._call is not None and self._call.active():
            self._call.cancel()
        self._call, self.is_asleep = None, False

    def catch_up(self) -> None:
        """Deliver the ticks that have been skipped so far. Call this before an input."""
        elapsed = int((self._clock.seconds() - self._ticked_seconds) / self._tick_seconds)
        if count := min(elapsed, self._planned - 1):
            self._planned -= count
            self._deliver(count)

    def replan(self) -> None:
        """Shorten or extend the sleep. Call this after an input."""
        if self._call is not None and self._call.active():
            self._call.reset(self._plan())

    def _fire(self) -> None:
        self.is_asleep = False
        self._deliver(self._planned)
        if self._call is not None:
            self._call = self._clock.callLater(self._plan(), self._fire)
            self._on_due()

    def _deliver(self, count: int) -> None:
        self._ticked_seconds += count * self._tick_seconds
        if (now := self._clock.seconds()) - self._ticked_seconds >= self._tick_seconds:
            self._ticked_seconds = now
        self._advance(count)

    def _plan(self) -> float:
        """Decide when the timer fires next, and return the delay."""
        self._planned = self._ticks_until_due()
        self.is_asleep = self._planned > 1
        return max(0.0, self._ticked_seconds + self._planned * self._tick_seconds - self._clock.seconds())
