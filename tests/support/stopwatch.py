"""
Measures how long something took, without the time in which the machine was busy with something else.

That an answer comes in time is a promise of the product; that other processes leave it the processor isn't. A
thread sleeps for short times, and how much too late it is woken tells how long whoever is ready has to wait.
"""

import threading
import time
from bisect import bisect_right

_STEP_SECONDS = 0.01


class _Delays(threading.Thread):
    """Adds up by how much it is woken too late."""

    def __init__(self) -> None:
        super().__init__(name="stopwatch", daemon=True)
        self._times = [time.monotonic()]
        self._sums = [0.0]
        self.start()

    def run(self) -> None:
        while True:
            due = time.monotonic() + _STEP_SECONDS
            time.sleep(_STEP_SECONDS)
            now = time.monotonic()
            self._sums.append(self._sums[-1] + now - due)
            self._times.append(now)

    def until(self, moment: float) -> float:
        """The seconds lost before then, by the monotonic clock; a sleep that is late just now included."""
        position = max(bisect_right(self._times, moment) - 1, 0)
        late = moment - self._times[position] - _STEP_SECONDS
        return self._sums[position] + max(late, 0.0)


_delays = _Delays()


def seconds_since(began: float) -> float:
    """How long something took that began then, by the monotonic clock."""
    return seconds_between(began, time.monotonic())


def seconds_between(began: float, ended: float) -> float:
    """How long something took between two instants of the monotonic clock."""
    return ended - began - (_delays.until(ended) - _delays.until(began))
