"""The leader's side of log replication: sending entries and committing them (thesis 3.5, 3.6, 10.2)."""

from collections.abc import Collection

from callfs.raft.messages import Append, AppendRejection, AppendResponse, Heartbeat, HeartbeatResponse
from callfs.raft.progress import Phase, Progress
from callfs.raft.quorum import majority, quorum_index
from callfs.raft.state import RaftState
from callfs.raft.types import PeerStatus


class Replication:
    """
    The component that sends the log to the followers and tracks their progress.

    :param state: the state shared by all components of the core.
    """

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self.peers: dict[str, Progress] = {}
        self._shared_appends: dict[int, Append] = {}
        self._responders: list[str] = []
        """The peers that have responded since the last periodic heartbeat, fastest first."""
        self._previous_responders: list[str] = []
        """The same for the heartbeat before, to use while the responses to the last one are on their way."""

    def start(self) -> None:
        """Start replicating as the new leader, with no knowledge of the followers' logs."""
        self.peers = {}
        self._responders, self._previous_responders = [], []
        self.sync_membership()

    def stop(self) -> None:
        """Stop replicating, because this node is no longer the leader."""
        self.peers = {}
        self._shared_appends.clear()

    def sync_membership(self) -> None:
        """Track the members of the current membership. New members are probed backward from the end of the log."""
        state = self._state
        self.peers = {
            member.node_id: self.peers.get(member.node_id) or Progress(state.log.last_index + 1)
            for member in state.membership.members
            if member.node_id != state.node_id
        }

    # -- quorum checks

    def own_match(self) -> int:
        """Return the leader's own match index. Only durable entries count toward a quorum (thesis 10.2.1)."""
        return self._state.durability.index

    def may_commit(self, index: int) -> bool:
        """Return whether counting replicas may commit an entry. It must be of the current term (thesis 3.6.2)."""
        return self._state.log.term_at(index) == self._state.term

    def advance_commit(self) -> bool:
        """Commit the entries stored on a quorum of voters, and return whether the commit index advanced."""
        state = self._state
        index = quorum_index(
            [
                self.own_match() if voter == state.node_id else self.peers[voter].match
                for voter in state.membership.voters
            ]
        )
        if index <= state.commit or not self.may_commit(index):
            return False
        state.commit = index
        return True

    def confirmed_round(self, own_round: int) -> int:
        """Return the latest heartbeat round that a quorum of voters has acknowledged."""
        state = self._state
        return quorum_index(
            [own_round if voter == state.node_id else self.peers[voter].round for voter in state.membership.voters]
        )

    def quorum_active(self) -> bool:
        """Return whether a quorum was active within the election timeout (CheckQuorum, thesis 6.2)."""
        return self.has_active_majority(self._state.membership.voters)

    def has_active_majority(self, voters: Collection[str]) -> bool:
        """Return whether a majority of the given voters was active within the election timeout."""
        active = sum(voter == self._state.node_id or self.is_active(voter) for voter in voters)
        return active >= majority(len(voters))

    def is_active(self, peer: str) -> bool:
        """Return whether the peer sent a message within the election timeout."""
        return self.peers[peer].silent_ticks < self._state.settings.election_ticks

    def are_peers_idle(self, max_silent_ticks: int) -> bool:
        """Return whether every peer has the whole log, and has responded within ``max_silent_ticks``."""
        last_index = self._state.log.last_index
        return all(
            each.match == last_index and each.silent_ticks <= max_silent_ticks for each in self.peers.values()
        )

    def tick(self) -> None:
        """Advance the clock by one tick."""
        for progress in self.peers.values():
            progress.silent_ticks += 1

    # -- responses from followers

    def matched(self, peer: str, response: AppendResponse) -> None:
        """
        Update a follower's match index. An index beyond the end of the leader's log is invalid and is ignored.
        """
        if response.match <= self._state.log.last_index:
            progress = self.peers[peer]
            if progress.phase is Phase.SNAPSHOT and response.match >= self._state.log.compacted_index:
                progress.snapshot_ended(response.match)
            progress.matched(response.match)

    def rejected(self, peer: str, rejection: AppendRejection) -> None:
        """
        Move a follower's next index back to before the conflict (thesis 3.3).

        If the leader's log also contains the conflicting term, the logs may match up to the leader's last entry of
        that term. Otherwise the whole term is skipped in one round trip.
        """
        common = self._state.log.last_index_of(rejection.conflict_term) if rejection.conflict_term else None
        retry = rejection.conflict_index if common is None else common + 1
        last = None if rejection.conflict_term else rejection.conflict_index - 1
        self.peers[peer].rejected(rejection.previous_index, retry, last)

    def heartbeat_acknowledged(self, peer: str, response: HeartbeatResponse) -> None:
        """Process a heartbeat response, and probe the follower if appends appear to be lost."""
        progress = self.peers[peer]
        if peer not in self._responders:
            self._responders.append(peer)
        self._confirm_match(peer, progress, response.quorum_index)
        if not progress.heartbeat_acknowledged(response.round):
            return
        if progress.next_index <= self._state.log.compacted_index:
            progress.appends_lost()
        else:
            self._send_append(peer, progress, self._new_append(progress, progress.next_index - 1))

    def _confirm_match(self, peer: str, progress: Progress, follower_match: int | None) -> None:
        """
        Resend the match index to a restarted follower, which has the entries but does not know that they match.
        """
        state, match = self._state, progress.match
        if (
            follower_match is None
            or progress.phase is not Phase.REPLICATE
            or follower_match >= min(match, state.commit)
        ):
            return
        term = state.log.term_at(match)
        if term is not None:
            state.send(peer, Append(state.term, match, term, state.commit, ()))

    # -- messages to followers

    def heartbeat(self, round_number: int) -> None:
        """Send the periodic heartbeat to all peers."""
        self._responders, self._previous_responders = [], self._responders
        for peer, progress in self.peers.items():
            self._heartbeat(peer, progress, round_number)

    def heartbeat_quorum(self, round_number: int) -> None:
        """
        Send a heartbeat to the fastest voters that complete a quorum, or to all voters if too few have responded.

        If one of them has failed, the next periodic heartbeat carries the round to the others.
        """
        voters = self._state.membership.voters
        needed = majority(len(voters)) - (self._state.node_id in voters)
        responders = dict.fromkeys(self._responders + self._previous_responders)
        chosen = [peer for peer in responders if peer in voters][:needed]
        if len(chosen) < needed:
            chosen = [peer for peer in self.peers if peer in voters]
        for peer in chosen:
            self._heartbeat(peer, self.peers[peer], round_number)

    def send_appends(self, *, send_commit: bool) -> tuple[str, ...]:
        """
        Send each follower the entries it lacks, as far as its in-flight window allows.

        :param send_commit: whether to also send the commit index to followers that do not receive it with an
            append.
        :returns: the followers that have just started to need a snapshot.
        """
        self._shared_appends.clear()
        need_snapshot = tuple(peer for peer, progress in self.peers.items() if self._send_missing(peer, progress))
        for peer, progress in self.peers.items():
            behind = progress.phase is Phase.REPLICATE and progress.sent_commit < self._state.commit
            if behind and send_commit:
                self._heartbeat(peer, progress, 0)
        return need_snapshot

    def status(self) -> tuple[PeerStatus, ...]:
        """Return each follower's progress."""
        members = self._state.membership
        return tuple(
            PeerStatus(
                node_id=member.node_id,
                voter=member.voter,
                state=progress.phase.value,
                match=progress.match,
                next_index=progress.next_index,
                inflight=progress.inflight,
                silent_ticks=progress.silent_ticks,
                other_disk=progress.disk_mismatch or progress.has_lost_entries,
            )
            for member in members.members
            if (progress := self.peers.get(member.node_id)) is not None
        )

    def _send_missing(self, peer: str, progress: Progress) -> bool:
        state, settings = self._state, self._state.settings
        while progress.may_send(settings.max_inflight, settings.max_inflight_bytes):
            if progress.next_index <= state.log.compacted_index:
                if not self.is_active(peer):
                    return False
                if progress.needs_log_check:
                    self._check_log(peer, progress)
                    return False
                progress.become_snapshot()
                return True
            if progress.phase is Phase.REPLICATE and progress.next_index > state.log.last_index:
                return False
            self._send_append(peer, progress, self._next_append(progress))
        return False

    def _next_append(self, progress: Progress) -> Append:
        """
        Return the next append for a follower.

        Followers with the same next index share one object, so that it is encoded only once.
        """
        append = self._shared_appends.get(progress.next_index)
        if append is None:
            append = self._shared_appends[progress.next_index] = self._new_append(
                progress, self._state.log.last_index
            )
        return append

    def _new_append(self, progress: Progress, limit: int) -> Append:
        state = self._state
        log, previous = state.log, progress.next_index - 1
        previous_term = log.term_at(previous)
        assert previous_term is not None, "the next entry must not have been compacted"
        entries = log.slice(progress.next_index, limit, state.settings.max_batch_bytes)
        return Append(state.term, previous, previous_term, state.commit, entries)

    def _send_append(self, peer: str, progress: Progress, append: Append) -> None:
        self._state.send(peer, append)
        previous = append.previous_index
        last = previous + len(append.entries)
        progress.sent(last, self._state.log.bytes_between(previous, last), append.commit)

    def _check_log(self, peer: str, progress: Progress) -> None:
        """Ask a follower where its log ends, because a snapshot would hide any entries it has lost."""
        state, log = self._state, self._state.log
        term = log.term_at(log.compacted_index)
        assert term is not None, "the term of the compaction point must be known"
        state.send(peer, Append(state.term, log.compacted_index, term, state.commit, ()))
        progress.log_check_sent(log.compacted_index, state.commit)

    def _heartbeat(self, peer: str, progress: Progress, round_number: int) -> None:
        state = self._state
        state.send(peer, Heartbeat(state.term, state.commit, round_number))
        progress.sent_commit = state.commit
