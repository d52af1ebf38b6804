"""The leader's side of membership changes (thesis 4.1, 4.2.1, 4.2.2)."""

from callfs.raft.errors import Refusal
from callfs.raft.membership import Disown, MembershipChange, Promote, RemoveMember, apply_change, encode_membership
from callfs.raft.messages import EntryKind, Removed
from callfs.raft.progress import Phase
from callfs.raft.replication import Replication
from callfs.raft.state import RaftState
from callfs.raft.types import Position


class MembershipChanges:
    """
    The component that makes single-server membership changes. A change must commit before the next one starts.

    :param state: the state shared by all components of the core.
    :param replication: the component that replicates the log to the members.
    """

    def __init__(self, state: RaftState, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self._removed_peers: set[str] = set()

    def propose(self, change: MembershipChange) -> Position | Refusal:
        """
        Append the new membership to the log, where it takes effect immediately.

        The change is rejected until the leader has committed an entry in its current term (Ongaro's 2015 correction
        to thesis 4.1). Otherwise two leaders could each change the same membership by one node, producing two
        memberships whose majorities do not overlap.

        A removal is also rejected unless a majority of the remaining voters is active. The change takes effect
        before it is committed, so without that majority neither it nor any later entry could commit.
        """
        state = self._state
        if not state.committed_in_current_term:
            return Refusal.NOT_YET
        if self.is_pending():
            return Refusal.CHANGE_PENDING
        outcome = apply_change(state.membership, change)
        if isinstance(outcome, Refusal):
            return outcome
        if isinstance(change, RemoveMember) and not self._replication.has_active_majority(outcome.voters):
            return Refusal.WITHOUT_MAJORITY
        position = state.append_as_leader(EntryKind.MEMBERSHIP, encode_membership(outcome))
        self._replication.sync_membership()
        if isinstance(change, RemoveMember):
            self._removed_peers.add(change.node_id)
        return position

    def is_pending(self) -> bool:
        """Return whether the current membership is uncommitted."""
        return self._state.history.index > self._state.commit

    def stop(self) -> None:
        """Discard the state of pending changes. The next leader completes them."""
        self._removed_peers.clear()

    def promote_if_caught_up(self, peer: str) -> None:
        """Promote a learner to voter if it has nearly caught up."""
        state, progress = self._state, self._replication.peers[peer]
        member = state.membership.get(peer)
        lag = state.commit - progress.match
        caught_up = progress.phase is Phase.REPLICATE and lag <= state.settings.promotion_lag
        if member is not None and not member.voter and caught_up and state.writable:
            self.propose(Promote(peer))

    def disown_if_data_lost(self, peer: str) -> None:
        """
        Invalidate a follower's disk if the disk was rolled back.

        The follower has lost its votes as well as its entries. The next leader would not know what the follower had
        acknowledged and would simply resend the entries, so the loss must be recorded in the membership.
        """
        if self._replication.peers[peer].has_lost_entries and self._state.writable:
            self.propose(Disown(peer))

    def on_commit(self) -> bool:
        """
        Handle an advance of the commit index by notifying the members whose removal is now committed.

        :returns: whether this leader was itself removed and must step down (thesis 4.2.2).
        """
        if self.is_pending():
            return False
        for peer in sorted(self._removed_peers):
            self.notify_removed(peer)
        self._removed_peers.clear()
        member = self._state.membership.get(self._state.node_id)
        return member is None or not member.voter

    def notify_removed(self, peer: str) -> None:
        """Notify a node that it is not a member, provided the current membership is committed."""
        state = self._state
        if not self.is_pending() and peer != state.node_id:
            state.send(peer, Removed(state.term, state.history.index))
