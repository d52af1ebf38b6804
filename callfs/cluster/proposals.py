"""
Tracks the commands proposed on this node until their results are known.

::

    queued ──► appended here, or forwarded ──► in the leader's log ──► applied here: result
      ▲                     │                          │
      └─ rejected, not sent ┴─ no response: uncertain ─┴─ overwritten by another entry

Results come from the local state machine, which applies every entry, so a lost response loses nothing. If an entry
of a later term takes a proposal's index, the proposal is definitely lost. So are all proposals of earlier terms at
higher indexes, because terms never decrease along a log (thesis 3.5). A proposal with an unknown outcome is retried
with the same sequence number.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec
from twisted.internet.defer import Deferred

from callfs.cluster.command_envelope import NONCE_BYTES, Request, encode_request
from callfs.cluster.interfaces import Applied, Outcome, SessionExpired, Step
from callfs.cluster.rpc_messages import LogPosition, Refused
from callfs.errors import InsufficientStorage, MetadataUnavailable, OutcomeUnknown, PayloadTooLarge
from callfs.ids import TokenBytes

MAX_PENDING = 16_384
"""The maximum number of pending commands per node. Further commands are rejected."""

MAX_FORWARDED_BYTES = 1024 * 1024
"""
The maximum total size of the requests forwarded to the leader in one RPC. A single larger request is still sent.
"""

_PERMANENT_REFUSALS = frozenset(("MALFORMED", "TOO_LARGE"))
"""The refusals that a retry cannot resolve."""

_TOO_MANY_PENDING = "too many changes are pending; nothing was changed"
_DISK_FULL = "the disk of the metadata cluster is full; nothing was changed"
_NO_LEADER = "the metadata cluster has no leader, or it is too busy; nothing was changed"
_TOO_LARGE = "the change is too large for the metadata cluster; nothing was changed"
_UNKNOWN = "the metadata cluster didn't confirm this change in time: check whether it was applied before retrying"


class ProposalObserver(Protocol):
    """Callbacks for the results of proposals."""

    def raft_proposal(self, outcome: str, seconds: float) -> None:
        """Report a proposal that finished without a result. The outcome is ``unavailable`` or ``unknown``."""

    def raft_applied(self, seconds: Sequence[float]) -> None:
        """Report applied proposals, with the latency of each."""


class Proposal(msgspec.Struct, eq=False, gc=False):
    """
    A command whose caller is waiting for the result.

    :ivar sequence: its sequence number in the client session. It is renumbered in a new session.
    :ivar position: its position in the log, if known.
    :ivar sent: whether an attempt is in flight.
    :ivar uncertain: whether it may be in the log at an unknown position.
    :ivar skipped: whether it may have been executed without this node seeing the result.
    """

    command: bytes
    started_at: float
    sequence: int = 0
    position: LogPosition | None = None
    sent: bool = False
    uncertain: bool = False
    skipped: bool = False
    refusal: str = ""
    deferred: Deferred[Applied] = msgspec.field(default_factory=Deferred)

    @property
    def may_be_in_log(self) -> bool:
        """Whether the command is or may be in the log."""
        return self.sent or self.uncertain or self.position is not None


class Proposals:
    """
    A tracker that follows each command from proposal to result, and retries it when that is safe.

    :param monotonic: a monotonic clock, in seconds.
    :param wall_clock: returns the time in microseconds.
    :param token_bytes: generates the nonces by which the node recognizes its own client registrations.
    :param timeout_seconds: how long a caller waits for a result.
    :param wake: called when :meth:`take` has proposals to return.
    """

    def __init__(
        self,
        *,
        monotonic: Callable[[], float],
        wall_clock: Callable[[], int],
        token_bytes: TokenBytes,
        timeout_seconds: float,
        observer: ProposalObserver,
        wake: Callable[[], None],
    ) -> None:
        self._monotonic = monotonic
        self._wall_clock = wall_clock
        self._token_bytes = token_bytes
        self._timeout_seconds = timeout_seconds
        self._observer = observer
        self._wake = wake
        self._client = 0
        self._registering: Proposal | None = None
        self._next_sequence = 1
        # These dictionaries serve as ordered sets.
        self._due: dict[Proposal, None] = {}
        self._to_retry: dict[Proposal, None] = {}
        # Pending proposals by sequence number, and appended ones by log index, for constant-time lookups.
        self._pending: dict[int, Proposal] = {}
        self._by_index: dict[int, Proposal] = {}
        self._applied = LogPosition(0, 0)
        self._closed: str | None = None

    def propose(self, command: bytes) -> Deferred[Applied]:
        """Queue a command; see :meth:`callfs.cluster.interfaces.IReplicator.propose`."""
        sequence = self._next_sequence
        proposal = Proposal(command, self._monotonic(), sequence)
        if self._closed is not None or len(self._pending) >= MAX_PENDING:
            proposal.deferred.errback(MetadataUnavailable(self._closed or _TOO_MANY_PENDING))
            return proposal.deferred
        self._next_sequence = sequence + 1
        self._pending[sequence] = proposal
        if not self._due:
            self._wake()
        self._due[proposal] = None
        return proposal.deferred

    @property
    def has_pending(self) -> bool:
        """Whether a local caller is waiting for a command."""
        return bool(self._pending)

    def take(self) -> list[tuple[Proposal, bytes]]:
        """
        Return the encoded commands to propose now, in order.

        The caller must report each one to :meth:`appended`, :meth:`refused` or :meth:`unanswered`.
        """
        if not self._due:
            return []
        if not self._client:
            return self._register()
        due, self._due = self._due, {}
        for proposal in due:
            proposal.sent = True
        client, lowest, at = self._client, next(iter(self._pending)), self._wall_clock()
        return [(each, encode_request(Request(client, each.sequence, lowest, at, each.command))) for each in due]

    def record_outcomes(self, proposals: Sequence[Proposal], outcomes: Sequence[LogPosition | Refused]) -> None:
        """Record the outcome of proposing each of these proposals. Both sequences are in the same order."""
        for proposal, outcome in zip(proposals, outcomes, strict=True):
            if isinstance(outcome, LogPosition):
                self.appended(proposal, outcome)
            else:
                self.refused(proposal, outcome.reason)

    def appended(self, proposal: Proposal, position: LogPosition) -> None:
        """Record that a proposal was appended at ``position``. Another entry may still overwrite it."""
        proposal.sent = False
        if self._is_superseded(position):
            self._schedule_retry(proposal)
        elif self._is_pending(proposal):
            proposal.position = position
            earlier = self._by_index.get(position.index, proposal)
            self._by_index[position.index] = proposal
            if earlier is not proposal:
                # Either proposal may still commit at this index, because no leader's uncommitted entry is final.
                earlier.uncertain = True
                self._requeue_lost(earlier)

    def refused(self, proposal: Proposal, reason: str) -> None:
        """Record that this attempt definitely did not append the proposal."""
        proposal.sent = False
        proposal.refusal = reason
        if reason in _PERMANENT_REFUSALS and proposal is not self._registering:
            self._abort(proposal)
        else:
            self._schedule_retry(proposal)

    def unanswered(self, proposal: Proposal) -> None:
        """Record that this attempt may have appended the proposal."""
        proposal.sent = False
        proposal.uncertain = True
        self._schedule_retry(proposal)

    def applied(self, steps: Sequence[Step], outcomes: Sequence[Outcome]) -> None:
        """Process the outcomes of committed entries, which the state machine has applied or is about to apply."""
        term_before, self._applied = self._applied.term, LogPosition(steps[-1].term, steps[-1].index)
        if not self._pending and self._registering is None:
            self._by_index.clear()
            return
        results: list[tuple[Proposal, Applied]] = []
        for step, outcome in zip(steps, outcomes, strict=True):
            expected, proposal, request = self._by_index.pop(step.index, None), None, step.request
            if request is None:
                pass
            elif request.client == 0:
                proposal = self._maybe_registered(step.index, request)
            elif request.client == self._client and isinstance(outcome, bytes):
                proposal = self._pending.pop(request.sequence, None)
                if proposal is not None:
                    results.append((proposal, Applied(step.index, outcome)))
            elif request.client == self._client and isinstance(outcome, SessionExpired):
                proposal = self._pending.get(request.sequence)
                if proposal is not None:
                    self._restart_session(proposal)
            if expected is not None and expected is not proposal:
                self._requeue_lost(expected)
        if self._applied.term > term_before:
            self._drop_superseded()
        self._deliver_results(results)

    def snapshot_installed(self, index: int) -> None:
        """
        Record that a snapshot was installed, so the outcomes of the entries up to ``index`` were not observed.
        """
        for proposal in self._all():
            if (
                proposal.uncertain
                or proposal.sent
                or (proposal.position is not None and proposal.position.index <= index)
            ):
                proposal.uncertain = proposal.skipped = True
        self._applied = LogPosition(self._applied.term, max(index, self._applied.index))
        self._drop_superseded()
        self._wake()

    def retry(self) -> None:
        """Requeue the proposals that are waiting for a retry."""
        if self._to_retry:
            self._due.update(self._to_retry)
            self._to_retry = {}
            self._wake()

    def expire(self) -> None:
        """Fail the proposals that have timed out."""
        oldest = self._monotonic() - self._timeout_seconds
        for proposal in list(self._pending.values()):
            if proposal.started_at > oldest:
                break
            self._abort(proposal)

    def close(self, reason: str) -> None:
        """Fail all pending proposals, and reject future ones."""
        self._closed = reason
        for proposal in list(self._pending.values()):
            self._abort(proposal)

    def _all(self) -> list[Proposal]:
        waiting = list(self._pending.values())
        return waiting if self._registering is None else [self._registering, *waiting]

    def _is_pending(self, proposal: Proposal) -> bool:
        return proposal is self._registering or self._pending.get(proposal.sequence) is proposal

    def _is_superseded(self, position: LogPosition) -> bool:
        """Return whether the applied entries have passed this position without yielding the proposal's result."""
        return position.index <= self._applied.index or position.term < self._applied.term

    def _schedule_retry(self, proposal: Proposal) -> None:
        if self._is_pending(proposal):
            self._to_retry[proposal] = None

    def _requeue_lost(self, proposal: Proposal) -> None:
        """Requeue a proposal whose position was taken by another entry."""
        position, proposal.position = proposal.position, None
        if position is not None and self._by_index.get(position.index) is proposal:
            del self._by_index[position.index]
        if self._is_pending(proposal):
            self._due[proposal] = None
            self._wake()

    def _drop_superseded(self) -> None:
        """
        Discard all superseded positions, and requeue their proposals.

        This is rarely needed, because proposals are looked up by index as entries are applied.
        """
        for index, proposal in list(self._by_index.items()):
            if proposal.position is None or self._is_superseded(proposal.position):
                self._by_index.pop(index, None)
                self._requeue_lost(proposal)

    # Client sessions

    def _register(self) -> list[tuple[Proposal, bytes]]:
        """Return the request that registers this process as a client. It is sent first, with no other requests."""
        registering = self._registering
        if registering is None:
            registering = self._registering = Proposal(self._token_bytes(NONCE_BYTES), self._monotonic())
        elif registering in self._due:
            del self._due[registering]
        else:
            return []
        registering.sent = True
        return [(registering, encode_request(Request(0, 0, 0, self._wall_clock(), registering.command)))]

    def _maybe_registered(self, index: int, request: Request) -> Proposal | None:
        registering = self._registering
        if registering is None or request.command != registering.command:
            return None
        self._drop(registering)
        self._registering = None
        self._client = index
        self._wake()
        return registering

    def _restart_session(self, refused: Proposal) -> None:
        """
        Start a new client session, because the current one has expired.

        This node sees every entry, so a command without a result was not executed, and never will be in the old
        session. Such commands are retried. The exception is commands marked as skipped, which fail with an unknown
        outcome.
        """
        self._client = 0
        skipped = [proposal for proposal in self._pending.values() if proposal.skipped]
        waiting = [proposal for proposal in self._pending.values() if not proposal.skipped]
        self._pending = dict(enumerate(waiting, 1))
        self._next_sequence = len(waiting) + 1
        for sequence, proposal in self._pending.items():
            proposal.sequence = sequence
            proposal.uncertain = False
        self._requeue_lost(refused)
        for proposal in skipped:
            self._fail(proposal, OutcomeUnknown(_UNKNOWN), "unknown")
        self._wake()

    # Completion

    def _deliver_results(self, results: Sequence[tuple[Proposal, Applied]]) -> None:
        """
        Deliver the results in one batch. This must be the last step, because callers may propose more commands.
        """
        if not results:
            return
        for waiting in (self._due, self._to_retry):
            if waiting:
                for proposal, _ in results:
                    waiting.pop(proposal, None)
        now = self._monotonic()
        self._observer.raft_applied([now - proposal.started_at for proposal, _ in results])
        for proposal, applied in results:
            if not proposal.deferred.called:
                proposal.deferred.callback(applied)

    def _abort(self, proposal: Proposal) -> None:
        if proposal.may_be_in_log:
            self._fail(proposal, OutcomeUnknown(_UNKNOWN), "unknown")
        elif proposal.refusal == "UNWRITABLE":
            self._fail(proposal, InsufficientStorage(_DISK_FULL), "unavailable")
        elif proposal.refusal == "TOO_LARGE":
            self._fail(proposal, PayloadTooLarge(_TOO_LARGE), "unavailable")
        else:
            self._fail(proposal, MetadataUnavailable(self._closed or _NO_LEADER), "unavailable")

    def _fail(self, proposal: Proposal, error: Exception, outcome: str) -> None:
        self._drop(proposal)
        self._observer.raft_proposal(outcome, self._monotonic() - proposal.started_at)
        if not proposal.deferred.called:
            proposal.deferred.errback(error)

    def _drop(self, proposal: Proposal) -> None:
        if self._pending.get(proposal.sequence) is proposal:
            del self._pending[proposal.sequence]
        if self._due:
            self._due.pop(proposal, None)
        if self._to_retry:
            self._to_retry.pop(proposal, None)
