"""Linearizable reads, which wait until the local state contains everything acknowledged before they began."""

import math
from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred

from callfs.errors import MetadataUnavailable
from callfs.raft.types import SafeRead

STALLED_TIMEOUT_SECONDS = 2.0
"""The read timeout on a node that cannot replicate. A write to a full disk is retried every second."""

_NOT_CONFIRMED = "no majority of the metadata cluster confirmed this read in time"
_LEADER_SILENT = (
    "the metadata cluster has a leader, but it did not confirm this node's read in time; 'callfs cluster status' "
    "shows whether it rejects this node"
)


class _Batch:
    """The reads of one reactor iteration, which share one ReadIndex request."""

    __slots__ = ("started_at", "waiting")

    def __init__(self, started_at: float) -> None:
        self.started_at = started_at
        self.waiting: list[Deferred[int]] = []


class PendingReads:
    """
    A queue of reads that makes one ReadIndex request per reactor iteration.

    :param monotonic: a monotonic clock, in seconds.
    :param timeout_seconds: how long a caller waits.
    :param wake: called when :meth:`take` has tokens to return.
    :param stall_reason: returns the reason this node currently cannot replicate, or ``None``. If there is one,
        reads time out early.
    :param hears_leader: returns whether another node is leading, which shows that a majority exists.
    """

    def __init__(
        self,
        *,
        monotonic: Callable[[], float],
        timeout_seconds: float,
        wake: Callable[[], None],
        stall_reason: Callable[[], str | None] = lambda: None,
        hears_leader: Callable[[], bool] = lambda: False,
    ) -> None:
        self._hears_leader = hears_leader
        self._monotonic = monotonic
        self._stall_reason = stall_reason
        self._timeout_seconds = timeout_seconds
        self._wake = wake
        self._current_batch: _Batch | None = None
        self._due: list[_Batch] = []
        self._failed: list[_Batch] = []
        self._in_flight: dict[int, _Batch] = {}
        self._token = 0
        self.confirmed_seconds = -math.inf
        """The time at which the last confirmed read began."""
        self._closed: str | None = None

    def add(self) -> Deferred[int]:
        """Queue a read; see :meth:`callfs.cluster.interfaces.IReplicator.read_barrier`."""
        read: Deferred[int] = Deferred()
        if self._closed is not None:
            read.errback(MetadataUnavailable(self._closed))
            return read
        if self._current_batch is None:
            self._current_batch = _Batch(self._monotonic())
            self._due.append(self._current_batch)
            self._wake()
        self._current_batch.waiting.append(read)
        return read

    @property
    def has_due(self) -> bool:
        """Whether :meth:`take` has tokens to return."""
        return bool(self._due)

    @property
    def has_in_flight(self) -> bool:
        """Whether any request to the core is outstanding."""
        return bool(self._in_flight)

    @property
    def has_pending(self) -> bool:
        """Whether any read is unfinished."""
        return bool(self._due or self._in_flight or self._failed)

    def take(self) -> Sequence[int]:
        """Return the tokens to request from the core."""
        due, self._due, self._current_batch = self._due, [], None
        tokens = []
        for batch in due:
            self._token += 1
            self._in_flight[self._token] = batch
            tokens.append(self._token)
        return tokens

    def complete(self, reads: Sequence[SafeRead]) -> None:
        """Complete the reads that the core reported as safe."""
        for read in reads:
            batch = self._in_flight.pop(read.token, None)
            if batch is None:
                continue
            self.confirmed_seconds = batch.started_at
            for waiting in batch.waiting:
                if not waiting.called:
                    waiting.callback(read.index)

    def failed(self, tokens: Sequence[int]) -> None:
        """Record that the core could not confirm these reads. They will be retried."""
        self._failed += [self._in_flight.pop(token) for token in tokens if token in self._in_flight]

    def retry(self) -> None:
        """Requeue the failed reads."""
        if self._failed:
            self._due += self._failed
            self._failed = []
            self._wake()

    def expire(self) -> None:
        """Fail the reads that have timed out."""
        reason, limit_seconds = self._stall_reason(), self._timeout_seconds
        if reason is not None:
            limit_seconds = min(limit_seconds, STALLED_TIMEOUT_SECONDS)
        reason = reason or (_LEADER_SILENT if self._hears_leader() else _NOT_CONFIRMED)
        oldest = self._monotonic() - limit_seconds
        if self._current_batch is not None and self._current_batch.started_at <= oldest:
            self._current_batch = None
        for batches in (self._due, self._failed):
            for batch in [each for each in batches if each.started_at <= oldest]:
                batches.remove(batch)
                _fail(batch, reason)
        for token, batch in list(self._in_flight.items()):
            if batch.started_at <= oldest:
                del self._in_flight[token]
                _fail(batch, reason)

    def close(self, reason: str) -> None:
        """Fail all pending reads, and reject future ones."""
        self._closed = reason
        for batch in [*self._due, *self._failed, *self._in_flight.values()]:
            _fail(batch, reason)
        self._due, self._failed, self._in_flight, self._current_batch = [], [], {}, None


def _fail(batch: _Batch, reason: str) -> None:
    for waiting in batch.waiting:
        if not waiting.called:
            waiting.errback(MetadataUnavailable(reason))
