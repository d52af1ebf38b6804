"""Leader election: the election timer, and granting and counting votes (thesis 3.4, 3.6, 4.2.3, 6.2, 9.6)."""

from callfs.raft.membership import Membership
from callfs.raft.messages import Sender, VoteRequest, VoteResponse
from callfs.raft.quorum import Outcome, tally
from callfs.raft.state import RaftState
from callfs.raft.types import RandomSource, Role, Settings


class ElectionTimer:
    """
    A tick counter whose timeout is randomized for each election, which makes split votes rare (thesis 3.4).

    :param settings: the timeout is at least ``election_ticks`` and less than twice that.
    """

    def __init__(self, settings: Settings, random: RandomSource) -> None:
        self._min_timeout = settings.election_ticks
        self._random = random
        self.reset()

    def restart(self) -> None:
        """Restart the timer with the same timeout, after a message from the leader."""
        self._elapsed = 0

    def reset(self) -> None:
        """Restart the timer with a new random timeout."""
        self._elapsed = 0
        self._timeout = self._random.randrange(self._min_timeout, 2 * self._min_timeout)

    def tick(self) -> bool:
        """Advance by one tick and return whether the timeout expired. If it did, reset the timer."""
        self._elapsed += 1
        if self._elapsed < self._timeout:
            return False
        self.reset()
        return True


class Election:
    """
    The component that requests and counts votes, and decides how this node votes.

    :param state: the state shared by all components of the core.
    """

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self._votes: dict[str, bool] = {}
        self._forced = False

    def uses_pre_vote(self) -> bool:
        """
        Return whether to hold a PreVote round, so that a node that cannot win disrupts no leader (thesis 9.6).
        """
        return True

    def may_campaign(self) -> bool:
        """
        Return whether this node may campaign.

        The node must be a voter, run on the disk it joined with, and have free space for a leader's entries.

        A node whose own removal is in its log but not known to be committed still campaigns (thesis 4.2.2, figure
        4.6), because no other node can be elected if its log is the longest. It does not count its own vote in that
        case.
        """
        state, history = self._state, self._state.history
        memberships = (
            [history.current] if history.index <= state.commit else [history.current, state.committed_membership]
        )
        eligible = any(is_voter(membership, state.node_id, state.disk_id) for membership in memberships)
        return eligible and state.writable and not state.removed

    def request_pre_votes(self) -> Outcome:
        """Ask the voters whether they would vote for this node in the next term. No node changes its term."""
        self._votes = {self._state.node_id: True}
        for peer in self._other_voters():
            self._state.send(peer, self._request(self._state.term + 1, pre_vote=True))
        return self.outcome()

    def request_votes(self, *, forced: bool) -> None:
        """
        Request votes for the current term, in which this node has voted for itself.

        The requests are sent only once the term and that vote are durable. A candidate that lost them in a crash
        could campaign again in the same term with a shorter log, and count votes that were granted to the longer
        log.
        """
        self._votes = {}
        self._forced = forced
        for peer in self._other_voters():
            self._state.send_after_persist(peer, self._request(self._state.term, pre_vote=False))

    def count_own_vote(self) -> Outcome:
        """Count this node's own vote, which has become durable."""
        self._votes[self._state.node_id] = True
        return self.outcome()

    def record_vote(self, sender: Sender, response: VoteResponse) -> Outcome:
        """Count a vote. Ignore it if the voter is not running on the disk it joined with."""
        state = self._state
        in_pre_vote = state.role is Role.PRE_CANDIDATE
        expected_term = state.term + 1 if in_pre_vote and response.granted else state.term
        if (response.pre_vote, response.term) == (in_pre_vote, expected_term) and disk_matches(
            state.membership, sender
        ):
            self._votes.setdefault(sender.node_id, response.granted)
        return self.outcome()

    def outcome(self) -> Outcome:
        """Return the election's outcome under the current membership."""
        return tally(self._state.membership.voters, self._votes)

    def handle_request(self, sender: Sender, request: VoteRequest) -> bool:
        """
        Respond to a vote request, and return whether this node has now voted for the candidate.

        A granted vote is sent once it is durable. A PreVote is not binding and is sent immediately.
        """
        state = self._state
        granted = self.should_grant(sender, request)
        if request.pre_vote or not granted:
            term = request.term if granted else state.term
            state.send(sender.node_id, VoteResponse(term, granted, request.pre_vote))
            return False
        state.vote = sender.node_id
        state.send_after_persist(sender.node_id, VoteResponse(state.term, True, False))
        return True

    def should_grant(self, sender: Sender, request: VoteRequest) -> bool:
        """
        Return whether to grant a vote to a candidate whose term is current or newer (thesis 3.4, 3.6.1).

        A node that is not in any membership yet also votes (thesis 4.2.2), because the candidate may need it for a
        quorum. A member that is not running on the disk it joined with has lost its record of past votes, and never
        votes.
        """
        state = self._state
        member = state.membership.get(state.node_id)
        if member is not None and member.disk_id != state.disk_id:
            return False
        if (request.last_term, request.last_index) < (state.log.last_term, state.log.last_index):
            return False
        if request.pre_vote:
            return request.term > state.term
        return state.vote == sender.node_id or (state.vote is None and state.leader is None)

    def _other_voters(self) -> list[str]:
        return [voter for voter in self._state.membership.voters if voter != self._state.node_id]

    def _request(self, term: int, *, pre_vote: bool) -> VoteRequest:
        log = self._state.log
        return VoteRequest(term, log.last_index, log.last_term, pre_vote, self._forced and not pre_vote)


def disk_matches(membership: Membership, sender: Sender) -> bool:
    """Return whether the sender is a member running on the disk it joined with. Other senders do not count."""
    member = membership.get(sender.node_id)
    return member is not None and member.disk_id == sender.disk_id


def is_voter(membership: Membership, node_id: str, disk_id: str) -> bool:
    """Return whether the node is a voter that joined with the given disk."""
    member = membership.get(node_id)
    return member is not None and member.voter and member.disk_id == disk_id
