"""A node's wall clock, which follows the system clock as far as :mod:`callfs.jobs.clock` trusts it."""

import mmap
import time
from collections.abc import Callable

TOLERANCE = 60_000_000
"""The difference, in microseconds, up to which two clocks agree."""
SHARED_BYTES = 24


def system_clock() -> int:
    """Return the operating system's time in microseconds since the Unix epoch."""
    return time.time_ns() // 1000


def _uptime() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


class NodeClock:
    """
    A clock that ignores steps of the system clock until :meth:`set` accepts them.

    An *offset* is the difference between a time and the uptime. Without any, this is the system clock.

    :param uptime: a clock that cannot be set, and that includes the time in which the machine was suspended.
    """

    def __init__(self, system: Callable[[], int] = system_clock, uptime: Callable[[], int] = _uptime) -> None:
        self.system = system
        self.uptime = uptime
        self._offsets = memoryview(bytearray(SHARED_BYTES)).cast("q")

    def share(self, descriptor: int) -> None:
        """Keep the offsets in :data:`SHARED_BYTES` of memory that the node's processes share."""
        self._offsets = memoryview(mmap.mmap(descriptor, 0)).cast("q")

    def set(self, earliest: int, latest: int, proven: int = 0) -> None:
        """
        Set the offsets between which the true time lies.

        :param proven: the offset that the node's earlier runs have reached, if any.
        """
        self._offsets[0], self._offsets[1], self._offsets[2] = earliest, latest, proven

    @property
    def is_in_doubt(self) -> bool:
        """Whether the earliest and the latest possible time differ."""
        return self._offsets[0] != self._offsets[1]

    def now(self) -> int:
        """Return the time for timestamps. In doubt it is the latest possible, so that no period starts early."""
        return self._read(self._offsets[1])

    def earliest(self) -> int:
        """Return a time that has certainly been reached. Only this may decide that data has expired."""
        return self._read(self._offsets[0])

    def likeliest(self) -> int:
        """Return the time for signatures, which other machines compare with their own clocks."""
        return self.system() if self.is_in_doubt else self.now()

    def for_credentials(self) -> int:
        """
        Return the time by which links, keys, sessions and one-time codes are valid.

        It follows a corrected clock at once. A clock that falls behind the last run revives nothing while in doubt.
        """
        if (offset := self._offsets[1]) == self._offsets[0]:
            return self._read(offset)
        return min(self.now(), max(self.system(), self._read(self._offsets[2])))

    def _read(self, offset: int) -> int:
        system, steady = self.system(), self.uptime() + offset
        return steady if offset and abs(system - steady) > TOLERANCE else system
