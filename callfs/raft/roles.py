"""A node's roles and the transitions between them (thesis 3.3, figure 3.3)."""

from callfs.raft.election import Election, ElectionTimer
from callfs.raft.follower_replication import Follower
from callfs.raft.leadership_transfer import LeadershipTransfer
from callfs.raft.membership_changes import MembershipChanges
from callfs.raft.messages import AppendResponse, EntryKind, TimeoutNow
from callfs.raft.quorum import Outcome
from callfs.raft.read_index import Reads
from callfs.raft.replication import Replication
from callfs.raft.state import RaftState
from callfs.raft.types import Role


class Roles:
    """
    The component that moves a node between the follower, pre-candidate, candidate and leader roles.

    The other parameters, and all public attributes except ``leader_silent_ticks``, are the core's other components.

    :param state: the state shared by all components of the core.
    :ivar leader_silent_ticks: the number of ticks since the last message from the leader.
    """

    def __init__(
        self,
        state: RaftState,
        *,
        election: Election,
        replication: Replication,
        reads: Reads,
    ) -> None:
        self._state = state
        self.election = election
        self.replication = replication
        self.reads = reads
        self.follower = Follower(state)
        self.changes = MembershipChanges(state, replication)
        self.transfer = LeadershipTransfer(state, replication)
        self._timer = ElectionTimer(state.settings, state.random)
        self._heartbeat_elapsed = 0
        self.leader_silent_ticks = 0

    # -- time

    def tick(self) -> None:
        """Advance the clock by one tick."""
        self.reads.tick()
        if self._state.role is Role.LEADER:
            self._tick_leader()
            return
        self.leader_silent_ticks += 1
        if self._timer.tick():
            self.campaign()

    def _tick_leader(self) -> None:
        self.replication.tick()
        if not self.replication.quorum_active():
            self.become_follower(self._state.term, None)
            return
        self.transfer.tick()
        if not self._state.writable and self.transfer.transferee is None:
            self.transfer.start(None)
        self._heartbeat_elapsed += 1
        settings = self._state.settings
        if self._heartbeat_elapsed >= settings.heartbeat_ticks and (
            self._heartbeat_elapsed >= settings.idle_heartbeat_ticks or not self._is_idle_leader()
        ):
            self._heartbeat_elapsed = 0
            self.replication.heartbeat(self.reads.newest_round)

    def ticks_until_due(self) -> int:
        """See :meth:`callfs.raft.core.Core.ticks_until_due`."""
        state, settings = self._state, self._state.settings
        if state.role is Role.LEADER:
            return max(1, settings.idle_heartbeat_ticks - self._heartbeat_elapsed) if self._is_idle_leader() else 1
        if state.leader is None or state.commit < state.log.last_index or self.reads.has_pending:
            return 1
        # The last quarter passes tick by tick. A process that was stalled then still reads its messages in time.
        return max(1, settings.election_ticks * 3 // 4 - self.leader_silent_ticks)

    def _is_idle_leader(self) -> bool:
        state = self._state
        return (
            state.commit == state.log.last_index
            and state.writable
            and self.transfer.transferee is None
            and not self.reads.has_pending
            # The response to the last heartbeat may still be on its way, but not that to the one before.
            and self.replication.are_peers_idle(self._heartbeat_elapsed + state.settings.idle_heartbeat_ticks)
        )

    # -- transitions

    def become_follower(self, term: int, leader: str | None) -> None:
        """Become a follower in ``term``. ``leader`` is ``None`` if the leader is unknown."""
        state = self._state
        self._reset(term, leader)
        state.role = Role.FOLLOWER

    def on_leader_contact(self, leader: str) -> None:
        """Follow the current term's leader, and restart the election timer."""
        state = self._state
        if state.role is not Role.FOLLOWER or state.leader != leader:
            self.become_follower(state.term, leader)
        self._timer.restart()
        self.leader_silent_ticks = 0
        state.removed = False

    def on_vote_granted(self) -> None:
        """Reset the election timer after granting a vote, to give the candidate time to win."""
        self._timer.reset()

    def campaign(self) -> None:
        """Start an election. A node that may not campaign only clears its unresponsive leader."""
        state = self._state
        if not self.election.may_campaign():
            self.become_follower(state.term, None)
            state.removed = state.removed or self._was_removed()
        elif self.election.uses_pre_vote():
            self._reset(state.term, None)
            state.role = Role.PRE_CANDIDATE
            self.handle_outcome(self.election.request_pre_votes())
        else:
            self.become_candidate(forced=False)

    def become_candidate(self, *, forced: bool) -> None:
        """
        Become a candidate in the next term.

        :param forced: whether the leader requested the election, in which case voters do not wait for it to time
            out.
        """
        state = self._state
        self._reset(state.term + 1, None)
        state.role, state.vote = Role.CANDIDATE, state.node_id
        self.election.request_votes(forced=forced)

    def handle_outcome(self, outcome: Outcome) -> None:
        """Change role if the election was won or lost. Do nothing while it is pending."""
        state = self._state
        if outcome is Outcome.LOST:
            self.become_follower(state.term, None)
        elif outcome is Outcome.WON and state.role is Role.PRE_CANDIDATE:
            self.become_candidate(forced=False)
        elif outcome is Outcome.WON:
            self._become_leader()

    def persisted(self) -> None:
        """Count this node's own vote or entries, which have become durable."""
        state = self._state
        if state.role is Role.CANDIDATE and state.durability.term_and_vote == (state.term, state.node_id):
            self.handle_outcome(self.election.count_own_vote())
        elif state.role is Role.LEADER:
            self.maybe_commit()

    def maybe_commit(self) -> None:
        """Advance the commit index, and step down if that commits this leader's own removal."""
        if self.replication.advance_commit() and self.changes.on_commit():
            self._step_down_removed()

    def snapshot_installed(self, index: int) -> None:
        """Notify the leader that its snapshot is installed."""
        self.follower.snapshot_installed(index)
        self.acknowledge()

    def acknowledge(self) -> None:
        """Report the local commit index to the leader, so that it knows where to resume replication."""
        state = self._state
        if state.role is Role.FOLLOWER and state.leader is not None:
            response = AppendResponse(state.term, state.commit)
            state.durability.acknowledge(state.leader, response)

    def _become_leader(self) -> None:
        state = self._state
        state.role, state.leader = Role.LEADER, state.node_id
        self.leader_silent_ticks = 0
        self._heartbeat_elapsed = 0
        self.replication.start()
        state.append_as_leader(EntryKind.NOOP, b"")

    def _reset(self, term: int, leader: str | None) -> None:
        """
        Clear the state of the current role and set the leader. A newer term clears the vote (etcd's ``reset``).
        """
        state = self._state
        if term > state.term:
            state.term, state.vote = term, None
            self.follower.new_term()
        if state.role is Role.LEADER:
            self.reads.leadership_lost()
            self.replication.stop()
            self.changes.stop()
            self.transfer.stop()
        elif state.leader != leader:
            self.reads.leader_changed()
        state.leader = leader
        self._timer.reset()

    def _step_down_removed(self) -> None:
        """Step down after this leader's removal: send the commit index, and tell the best successor to campaign."""
        successor = self.transfer.best_candidate()
        self.replication.send_appends(send_commit=True)
        if successor is not None:
            self._state.send(successor, TimeoutNow(self._state.term))
        self.become_follower(self._state.term, None)
        self._state.removed = True

    def _was_removed(self) -> bool:
        """Return whether the local log shows that this node was a member and has been removed."""
        state = self._state
        return (
            state.membership.get(state.node_id) is None
            and not self.changes.is_pending()
            and state.history.was_member(state.node_id, state.disk_id)
        )
