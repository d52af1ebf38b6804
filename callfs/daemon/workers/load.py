"""
The rules that decide when a node with ``server.workers: auto`` needs its workers. They use no I/O and no clock.

Passing a connection to a worker costs more than a short request, so the main process serves a light load itself.
"""

from dataclasses import dataclass

SAMPLE_SECONDS = 0.05
_QUIET_SAMPLE_SECONDS = 0.4
"""The interval while the clients do next to nothing, as in a long poll."""

_QUIET_CORES = 0.05
_BUSY_CORES = 0.85
"""A process that gets less has time to spare, or shares its core so that a worker would not find a free one."""
_BUSY_THREADED_CORES = 0.5
"""The threshold is lower for writes and for several transfers, whose threads compete for the interpreter's lock."""
_COMMITS_PER_SECOND = 30

_SUSTAINED_SECONDS = 0.2
"""How long a load must last to start workers. A page of the web UI needs less."""
_CALM_SECONDS = 0.3
"""How long connections still go to the workers after a load. Clients that were asked to reconnect need that."""
_CALM_AFTER_TRANSFERS_SECONDS = 60.0
"""The same after large transfers. A transfer cannot move once it has begun, so the next ones must start there."""

REST_SECONDS = 300
"""How long a worker stays without new connections and without noticeable work."""


@dataclass(frozen=True, kw_only=True)
class Sample:
    """
    The activity of a node during a short time.

    :param cpu_seconds: the CPU time of the main process and the workers together. That of the main process alone
        would fall as soon as the workers took over, and the clients would come back.
    :param commits: the number of transactions that the main process has committed.
    :param has_clients: whether any connection was open. Otherwise background jobs have caused the load.
    :param transfers: the number of large bodies that the main process is sending or receiving.
    :param is_congested: whether requests in the main process are about to wait for memory or threads.
    """

    seconds: float
    cpu_seconds: float
    commits: int = 0
    has_clients: bool = True
    transfers: int = 0
    is_congested: bool = False

    @property
    def is_busy(self) -> bool:
        """Whether one process is too little for this activity."""
        is_committing = self.commits >= _COMMITS_PER_SECOND * self.seconds
        cores = _BUSY_THREADED_CORES if is_committing or self.transfers > 1 else _BUSY_CORES
        return self.has_clients and (self.is_congested or self.cpu_seconds >= cores * self.seconds)


class Load:
    """
    The verdict on a series of samples.

    :ivar is_high: whether connections belong in the workers.
    :ivar has_had_transfers: whether the present high load has included large transfers.
    :ivar next_sample_seconds: the time after which the next sample is due.
    """

    def __init__(self) -> None:
        self.is_high = False
        self.next_sample_seconds = SAMPLE_SECONDS
        self._busy_seconds = self._calm_seconds = 0.0
        self.has_had_transfers = False

    def add(self, sample: Sample) -> None:
        """Update the verdict."""
        is_quiet = sample.cpu_seconds < _QUIET_CORES * sample.seconds
        self.next_sample_seconds = _QUIET_SAMPLE_SECONDS if is_quiet else SAMPLE_SECONDS
        if sample.is_busy:
            self._busy_seconds += sample.seconds
            if self.is_high or self._busy_seconds >= _SUSTAINED_SECONDS:
                self.is_high, self._calm_seconds = True, 0.0
                self.has_had_transfers |= sample.transfers > 0
            return
        # A gap does not start the count again, because one slow flush of the disk can fill a sample.
        self._busy_seconds = max(0.0, self._busy_seconds - sample.seconds)
        self._calm_seconds += sample.seconds
        limit_seconds = _CALM_AFTER_TRANSFERS_SECONDS if self.has_had_transfers else _CALM_SECONDS
        if self.is_high and self._calm_seconds >= limit_seconds:
            self.is_high = self.has_had_transfers = False
            self._busy_seconds = 0.0


class Rest:
    """
    The time for which one worker has not been needed.

    Connections that stay open and do little are no need, or one long poll would keep a worker forever.
    """

    def __init__(self) -> None:
        self._seconds = 0.0

    @property
    def is_long(self) -> bool:
        """Whether the worker should leave."""
        return self._seconds >= REST_SECONDS

    def add(self, seconds: float, cpu_seconds: float, new_connections: int) -> None:
        """Account for the worker's activity during some time."""
        is_needed = new_connections > 0 or cpu_seconds >= _QUIET_CORES * seconds
        self._seconds = 0.0 if is_needed else self._seconds + seconds
