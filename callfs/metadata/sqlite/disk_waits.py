"""
Decides whether a short query may run on the reactor thread, where a wait for the disk would stop every request.

SQLite cannot tell in advance whether a query's pages are in memory, and a thread costs a small GET 40% more CPU
time. Queries therefore go to a thread in three cases:

- The disk rotates.
- A query has recently waited for the disk.
- There are few queries. The disk may have spun down then, and the threads cost little.

The short path for reads cannot use a thread. In the third case, it may still query a database that is known to be
wholly in memory.
"""

import math
import resource
import threading
import time
from collections.abc import Callable, Sequence

SPIN_UP_FACTOR = 6
"""How many times its timeout an operation may wait for the disk, which can take 20 seconds to spin up."""

_SLOW_SECONDS = 0.004
"""Less than a seek, and more than a query takes on a solid-state disk."""
_FURTHER_LOOKUP_SECONDS = 0.0005
"""The time that each further lookup of a batch may add. It covers a few reads from a solid-state disk."""
_STALLED_SECONDS = 0.5
"""A query this slow has waited for the disk, even if its file system does not count reads."""
_DISTRUST_FACTOR = 250
"""Queries go to a thread for this multiple of a wait: 2.5 s after a seek, and 1 s after a hiccup of a fast disk."""
_MAX_DISTRUST_SECONDS = 60.0
_RECOUNT_SECONDS = 0.02
_SPARE_PER_SECOND = 50
"""The rate at which queries go to a thread without a sign of a slow disk. They cost about 0.5% of a core."""
_MAX_SPARE_SECONDS = 10.0
"""The idle time for which that allowance accumulates."""
_MAX_BUSY_SECONDS = 0.1
"""The time for which queries stay on the reactor thread after many batches."""
_AWAKE_SECONDS = 30.0
"""How long the disk is certainly awake after the start of the node."""


class DiskWaits:
    """
    The decision for one database. Times are in seconds on a monotonic clock.

    :param is_rotating: whether the database is known to be on a hard disk.
    :param started: when the node started, which wakes the disk. A worker can start much later.
    :param seconds: that clock.
    """

    def __init__(self, is_rotating: bool, started: float, seconds: Callable[[], float] = time.monotonic) -> None:
        self._seconds = seconds
        self._slow_until = math.inf if is_rotating else -math.inf
        self._spare_from = started + _AWAKE_SECONDS

    def are_likely(self, now: float) -> bool:
        """Return whether the next query must go to a thread."""
        return now < self._slow_until or now >= self._spare_from

    def note_handoff(self, now: float) -> None:
        """Record that a query has gone to a thread."""
        if now >= self._spare_from:
            self._spare_from = max(self._spare_from, now - _MAX_SPARE_SECONDS) + 1 / _SPARE_PER_SECOND

    def admit_batch(self, now: float, count: int, is_resident: Callable[[], bool]) -> bool:
        """
        Return whether some lookups may run on the reactor thread.

        :param is_resident: returns whether the whole database is in memory.
        """
        is_quiet = now >= self._spare_from
        if now < self._slow_until or (is_quiet and not is_resident()):
            return False
        # A proof replaces a handoff. Lookups that arrive together show that there are many, which one does not.
        if (charged := count if is_quiet else count - 1) and self._spare_from < (latest := now + _MAX_BUSY_SECONDS):
            used = max(self._spare_from, now - _MAX_SPARE_SECONDS) + charged / _SPARE_PER_SECOND
            self._spare_from = min(used, latest)
        return True

    def run[T](
        self, now: float, query: Callable[..., T], connection: object, args: Sequence[object], count: int = 1
    ) -> T:
        """Run a query that makes ``count`` lookups on this thread, and note whether it has waited for the disk."""
        if now > _blocks_read.recount_at:
            # Exclude the thread's earlier reads, such as imports. That is too costly for every query.
            _blocks_read.recount_at = now + _RECOUNT_SECONDS
            _has_read_from_disk()
        result = query(connection, *args)
        seconds = self._seconds() - now
        limit_seconds = _SLOW_SECONDS + (count - 1) * _FURTHER_LOOKUP_SECONDS
        if seconds > limit_seconds and (_has_read_from_disk() or seconds > _STALLED_SECONDS):
            distrust_seconds = min(_DISTRUST_FACTOR * seconds, _MAX_DISTRUST_SECONDS)
            self._slow_until = max(self._slow_until, now + seconds + distrust_seconds)
        return result


class _BlocksRead(threading.local):
    """The blocks that a thread had read at its last count."""

    count = 0
    recount_at = -math.inf


_blocks_read = _BlocksRead()


def _has_read_from_disk() -> bool:
    """Return whether this thread has read from a disk since its last call. Otherwise it only lacked a core."""
    before = _blocks_read.count
    count = _blocks_read.count = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
    return count != before
