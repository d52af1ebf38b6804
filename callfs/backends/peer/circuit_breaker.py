"""
A circuit breaker that suspends calls to a failing peer for a while, then probes it with a single trial call.

pybreaker is not used, because it does not work with Deferreds.

=========  =========================  ===============  ============================  ===================
State      Is a call allowed?         On success       On failure                    On cancellation
=========  =========================  ===============  ============================  ===================
closed     Yes                        Reset the        Count it. At the threshold,   No change
                                      failure count    open for the initial delay
open       No. After the delay, the   Close            No change, because the call   No change
           next call is the trial                      started earlier
           (half-open)
half-open  No. If the trial takes     Close            Open for twice the previous   Open. The next call
           too long, another starts                    delay, up to the maximum      is a trial
=========  =========================  ===============  ============================  ===================

Jitter shortens each delay by up to half, so that many nodes do not retry a peer at the same moment. A heartbeat
from the peer ends the delay.
"""

import enum
from dataclasses import dataclass


class BreakerState(enum.Enum):
    """The state of a circuit breaker."""

    CLOSED = "closed"
    HALF_OPEN = "half_open"
    OPEN = "open"


@dataclass(frozen=True, kw_only=True)
class BreakerSettings:
    """
    The settings of a circuit breaker.

    :param threshold: the number of consecutive failures that opens the breaker.
    :param initial_delay_seconds: how long the breaker stays open the first time.
    :param max_delay_seconds: the maximum time that the breaker stays open.
    :param trial_seconds: how long to wait for the result of a trial call before allowing another.
    """

    threshold: int = 3
    initial_delay_seconds: float = 1.0
    max_delay_seconds: float = 30.0
    trial_seconds: float = 10.0


class CircuitBreaker:
    """
    The circuit breaker for one peer.

    The caller supplies the time, in seconds of a monotonic clock, and the jitter, as a random number from 0 to 1.
    """

    def __init__(self, settings: BreakerSettings) -> None:
        self._settings = settings
        self._failures = 0
        self._delay_seconds = 0.0
        self._until = 0.0
        self.state = BreakerState.CLOSED

    def is_rejecting(self, now: float) -> bool:
        """Return whether a call made now would be rejected. This does not change the state."""
        return self.state is not BreakerState.CLOSED and now < self._until

    def allow_call(self, now: float) -> bool:
        """
        Return whether a call may be made.

        If so, report its outcome with :meth:`succeeded`, :meth:`failed` or :meth:`cancelled`.
        """
        if self.is_rejecting(now):
            return False
        if self.state is not BreakerState.CLOSED:
            self.state = BreakerState.HALF_OPEN
            self._until = now + self._settings.trial_seconds
        return True

    def wait_seconds(self, now: float) -> float:
        """Return how much longer calls will be rejected, or 0 if they are allowed."""
        return self._until - now if self.is_rejecting(now) else 0.0

    def succeeded(self) -> None:
        """Record that the peer responded, with any status."""
        self._failures = 0
        self._delay_seconds = 0.0
        self.state = BreakerState.CLOSED

    def failed(self, now: float, jitter: float) -> None:
        """Record that the peer did not respond, or not in time."""
        settings = self._settings
        self._failures += 1
        if self.state is BreakerState.OPEN:
            return
        if self.state is BreakerState.HALF_OPEN:
            self._open(now, min(self._delay_seconds * 2, settings.max_delay_seconds), jitter)
        elif self._failures >= settings.threshold:
            self._open(now, settings.initial_delay_seconds, jitter)

    def cancelled(self, now: float) -> None:
        """Record that the call was cancelled before it had a result."""
        if self.state is BreakerState.HALF_OPEN:
            self.state = BreakerState.OPEN
            self._until = now

    def heartbeat_seen(self, now: float) -> None:
        """Record that the peer may have recovered, so that the next call is a trial."""
        self._until = now

    def _open(self, now: float, delay_seconds: float, jitter: float) -> None:
        self.state = BreakerState.OPEN
        self._delay_seconds = delay_seconds
        self._until = now + delay_seconds * (1 - jitter / 2)
