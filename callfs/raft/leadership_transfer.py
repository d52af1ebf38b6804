"""Leadership transfer (thesis 3.10)."""

from callfs.raft.errors import Refusal
from callfs.raft.messages import TimeoutNow
from callfs.raft.replication import Replication
from callfs.raft.state import RaftState


class LeadershipTransfer:
    """
    The state of a leadership transfer: stop proposals, bring the target up to date, then make it campaign.

    :param state: the state shared by all components of the core.
    :param replication: the source of each follower's progress.
    """

    def __init__(self, state: RaftState, replication: Replication) -> None:
        self._state = state
        self._replication = replication
        self._elapsed = 0
        self._failed_targets: set[str] = set()
        self.transferee: str | None = None

    def start(self, to: str | None) -> Refusal | None:
        """Start a transfer to the given voter, or to the most up-to-date voter if ``to`` is ``None``."""
        successor = self.best_candidate() if to is None else to
        if successor is None:
            return Refusal.UNREACHABLE
        refusal = self._check_target(successor)
        if refusal is None and successor not in (self.transferee, self._state.node_id):
            self.transferee, self._elapsed = successor, 0
            self.maybe_send_timeout_now(successor)
        return refusal

    def stop(self) -> None:
        """Clear the transfer state, because this node is no longer the leader."""
        self.transferee = None
        self._failed_targets.clear()

    def tick(self) -> None:
        """Advance by one tick, and abort the transfer after an election timeout."""
        self._elapsed += 1
        if self.transferee is not None and self._elapsed >= self._state.settings.election_ticks:
            self._failed_targets.add(self.transferee)
            self.transferee = None

    def maybe_send_timeout_now(self, peer: str) -> None:
        """
        Send ``TimeoutNow`` if the peer is the target and is fully caught up. This repeats on each of its responses.
        """
        if peer == self.transferee and self._replication.peers[peer].match == self._state.log.last_index:
            self._state.send(peer, TimeoutNow(self._state.term))

    def best_candidate(self) -> str | None:
        """Return the reachable voter with the longest log. Targets of earlier failed transfers are chosen last."""
        candidates = [
            (voter not in self._failed_targets, self._replication.peers[voter].match, voter)
            for voter in self._state.membership.voters
            if voter != self._state.node_id and self._check_target(voter) is None
        ]
        return max(candidates)[-1] if candidates else None

    def _check_target(self, to: str) -> Refusal | None:
        member = self._state.membership.get(to)
        if member is None:
            return Refusal.UNKNOWN_MEMBER
        if not member.voter:
            return Refusal.NOT_A_VOTER
        if to != self._state.node_id and (
            not self._replication.is_active(to) or self._replication.peers[to].disk_mismatch
        ):
            return Refusal.UNREACHABLE
        return None
