"""
Linearizable reads without a log entry (ReadIndex, thesis 6.4).

The leader records its commit index as the read index, then confirms its leadership with one round of heartbeats
acknowledged by a quorum. A follower requests a read index from the leader. A read is safe once the local node has
applied the read index.

At most one round, and one request per follower, is in flight. Reads that arrive in the meantime share the next one.

If the leader and the requesting follower are a quorum, the request replaces the round. The follower sent it after
its reads began, and the leader received it later still. Neither had voted in a later term by then, because a vote
is durable before it counts. No later leader can therefore have acknowledged a write before those reads began.

A request can be delayed, so it proves nothing about any other read. Reads are never added to a request that was
sent, and a request never counts toward a round.
"""

from typing import NamedTuple

import msgspec

from callfs.raft.election import is_voter
from callfs.raft.messages import ReadIndexRequest, ReadIndexResponse, Sender
from callfs.raft.quorum import majority
from callfs.raft.replication import Replication
from callfs.raft.state import RaftState
from callfs.raft.types import Role, SafeRead

MAX_CONTEXT = 2**61


class PendingRead(NamedTuple):
    """A local read that is waiting for its read index."""

    token: int
    tick: int


class _Round(msgspec.Struct):
    """A heartbeat round. Once a quorum has responded, its reads are safe at ``index``."""

    number: int
    index: int
    local_reads: list[PendingRead]
    requesters: dict[str, int]


class _Query(msgspec.Struct):
    """A follower's request for a read index."""

    context: int
    local_reads: list[PendingRead]
    sent_tick: int


class Reads:
    """
    The component that determines the read index for local reads and, on the leader, for followers' reads.

    :param state: the state shared by all components of the core.
    :param replication: the component that sends heartbeat rounds and tracks the responses.
    """

    def __init__(self, state: RaftState, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self._now = 0
        self._waiting: list[PendingRead] = []
        self._requesters: dict[str, int] = {}
        self._rounds = 1
        self._round: _Round | None = None
        self._query: _Query | None = None
        self._context = state.random.randrange(0, MAX_CONTEXT)
        self._safe: list[tuple[int, list[PendingRead]]] = []
        self._failed: list[int] = []

    @property
    def newest_round(self) -> int:
        """
        The number of the latest round. It starts at 1 before any read, so that every heartbeat gets a response.
        """
        return self._rounds

    @property
    def has_pending(self) -> bool:
        """Whether any read is unfinished."""
        return bool(self._waiting or self._requesters or self._round or self._query or self._safe)

    def request(self, token: int) -> None:
        """Queue a local read."""
        self._waiting.append(PendingRead(token, self._now))

    def handle_request(self, sender: Sender, request: ReadIndexRequest) -> None:
        """
        Answer a follower's request, or keep it for the next round in place of that follower's previous one.

        :param request: a request of the current term. The dispatcher passes no others.
        """
        state = self._state
        if self.knows_commit_index() and self.is_quorum_with(sender):
            state.send(sender.node_id, ReadIndexResponse(state.term, request.context, state.commit))
        else:
            self._requesters[sender.node_id] = request.context

    def knows_commit_index(self) -> bool:
        """Return whether this leader's commit index covers everything that earlier leaders committed."""
        return self._state.committed_in_current_term

    def is_quorum_with(self, follower: Sender) -> bool:
        """Return whether no other leader can be elected without the vote of this node or of ``follower``."""
        state, membership = self._state, self._state.membership
        return (
            state.history.index <= state.commit
            and majority(len(membership.voters)) <= 2
            and is_voter(membership, state.node_id, state.disk_id)
            and is_voter(membership, follower.node_id, follower.disk_id)
        )

    def handle_response(self, response: ReadIndexResponse) -> None:
        """Process the leader's response to this node's request."""
        query = self._query
        if query is not None and query.context == response.context:
            self._query = None
            self._safe.append((response.index, query.local_reads))

    def confirm(self) -> None:
        """Release the reads of the current round if a quorum has responded."""
        round_ = self._round
        if round_ is not None and self._replication.confirmed_round(self._rounds) >= round_.number:
            self._round = None
            self._release(round_)

    def leadership_lost(self) -> None:
        """Fail the local reads, because this node lost leadership. Followers retry their own requests."""
        local_reads = self._round.local_reads if self._round is not None else []
        self._failed.extend(read.token for read in [*local_reads, *self._waiting])
        self._round, self._requesters, self._waiting = None, {}, []

    def leader_changed(self) -> None:
        """Requeue the reads that were requested from the previous leader."""
        if self._query is not None:
            self._waiting[:0] = self._query.local_reads
            self._query = None

    def tick(self) -> None:
        """Advance by one tick, and fail reads that have been pending for two election timeouts."""
        self._now += 1
        if self._state.role is Role.LEADER:
            self.confirm()  # After a member is removed, a quorum may exist without any further response.
        oldest = self._now - 2 * self._state.settings.election_ticks
        for reads in self._all_reads():
            expired = sum(read.tick < oldest for read in reads) if reads and reads[0].tick < oldest else 0
            self._failed.extend(read.token for read in reads[:expired])
            del reads[:expired]
        if self._query is not None and not self._query.local_reads:
            self._query = None

    def flush(self) -> None:
        """Start the next round or send the next request, if one is due."""
        state = self._state
        if state.role is Role.LEADER:
            self._begin_round()
        elif state.leader is not None:
            self._query_leader(state.leader)

    def take(self, applied: int) -> tuple[tuple[SafeRead, ...], tuple[int, ...]]:
        """Return the reads that are safe at the given applied index, and the tokens of the reads that failed."""
        if not self._safe and not self._failed:
            return (), ()
        safe = [SafeRead(read.token, index) for index, reads in self._safe if index <= applied for read in reads]
        self._safe = [(index, reads) for index, reads in self._safe if index > applied]
        failed, self._failed = self._failed, []
        return tuple(safe), tuple(failed)

    def _begin_round(self) -> None:
        """
        Send a round of heartbeats, provided an entry of the current term is committed.

        Until then, a new leader does not know the true commit index.
        """
        state = self._state
        if (
            self._round is not None
            or not (self._waiting or self._requesters)
            or not state.committed_in_current_term
        ):
            return
        self._rounds += 1
        self._round = _Round(self._rounds, state.commit, self._waiting, self._requesters)
        self._waiting, self._requesters = [], {}
        self._replication.heartbeat_quorum(self._rounds)
        self.confirm()

    def _query_leader(self, leader: str) -> None:
        """Send a request to the leader, or resend one that got no response within a heartbeat interval."""
        query = self._query
        if query is None:
            if not self._waiting:
                return
            self._context += 1
            query = self._query = _Query(self._context, self._waiting, self._now)
            self._waiting = []
        elif self._now < query.sent_tick + self._state.settings.heartbeat_ticks:
            return
        query.sent_tick = self._now
        self._state.send(leader, ReadIndexRequest(self._state.term, query.context))

    def _release(self, round_: _Round) -> None:
        self._safe.append((round_.index, round_.local_reads))
        for peer, context in round_.requesters.items():
            self._state.send(peer, ReadIndexResponse(self._state.term, context, round_.index))

    def _all_reads(self) -> list[list[PendingRead]]:
        reads = [self._waiting, *(reads for _, reads in self._safe)]
        if self._round is not None:
            reads.append(self._round.local_reads)
        if self._query is not None:
            reads.append(self._query.local_reads)
        return reads
