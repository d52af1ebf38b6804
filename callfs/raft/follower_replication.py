"""The follower's side of log replication (thesis 3.5, figure 3.1 "Receiver implementation")."""

import msgspec

from callfs.raft.membership import decode_membership
from callfs.raft.messages import (
    Append,
    AppendRejection,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
)
from callfs.raft.state import RaftState


class Follower:
    """
    The component that accepts entries and the commit index from the leader.

    The follower advances its commit index only as far as its log is known to match the leader's in the current
    term. The leader can therefore send its commit index to every follower, regardless of that follower's progress.

    :param state: the state shared by all components of the core.
    """

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self._match = 0

    def new_term(self) -> None:
        """Reset the match index, because a new term has a new leader."""
        self._match = 0

    def append(self, leader: str, append: Append) -> None:
        """Append the leader's entries and acknowledge them once durable, or reject them if the logs conflict."""
        state = self._state
        if not is_well_formed(append):
            return
        if append.previous_index <= state.commit and self._conflicts_with_committed(append):
            state.refused_conflicts += 1
        elif append.previous_index < state.commit:
            # Entries committed here are in every later leader's log (thesis 3.6.3), even if they were compacted.
            self._acknowledge_match(leader, state.commit, append.commit)
        elif state.log.term_at(append.previous_index) != append.previous_term:
            state.send(leader, self._rejection(append))
        elif append.entries and append.previous_index <= self._match and not self.has_capacity():
            # Do not respond. The leader then retries after the next heartbeat, whereas a response would make it
            # retry immediately, in an endless loop.
            self._commit(append.commit)
        else:
            entries = append.entries if self.has_capacity() else ()
            self._append_new(entries)
            self._acknowledge_match(leader, append.previous_index + len(entries), append.commit)

    def heartbeat(self, leader: str, heartbeat: Heartbeat) -> None:
        """Advance the commit index from a heartbeat, and respond if the heartbeat belongs to a round."""
        self._commit(heartbeat.commit)
        if heartbeat.round:
            self._state.send(leader, HeartbeatResponse(self._state.term, heartbeat.round, self._match))

    def snapshot_installed(self, index: int) -> None:
        """Record that a snapshot was installed. Its entries are committed, so they match any leader's log."""
        self._match = max(self._match, index)

    def has_capacity(self) -> bool:
        """Return whether the in-memory log may grow. If not, it must be compacted first."""
        return self._state.log.size_bytes <= 2 * self._state.settings.max_log_bytes

    def _conflicts_with_committed(self, append: Append) -> bool:
        """Return whether an append conflicts with committed entries, which means a node has lost or forged data."""
        log, commit = self._state.log, self._state.commit
        if log.term_at(append.previous_index) not in (None, append.previous_term):
            return True
        common = append.entries[: commit - append.previous_index]
        return any(log.term_at(entry.index) not in (None, entry.term) for entry in common)

    def _append_new(self, entries: tuple[Entry, ...]) -> None:
        """Append the new entries. Matching entries are kept, so a delayed append never truncates the log."""
        log = self._state.log
        existing = 0
        while existing < len(entries) and log.term_at(entries[existing].index) == entries[existing].term:
            existing += 1
        new = entries[existing:]
        if new and new[0].index <= log.last_index:
            self._state.truncate(new[0].index)
        self._state.append(new)

    def _acknowledge_match(self, leader: str, index: int, commit: int) -> None:
        self._match = max(self._match, index)
        self._commit(commit)
        self._state.durability.acknowledge(leader, AppendResponse(self._state.term, index))

    def _commit(self, index: int) -> None:
        self._state.commit = max(self._state.commit, min(index, self._match))

    def _rejection(self, append: Append) -> AppendRejection:
        """
        Build a rejection with a backtracking hint (thesis 3.3).

        The hint is the conflicting term and its first index in this log, or the end of this log if it is too short.
        """
        log, term, index = self._state.log, self._state.term, append.previous_index
        conflict = log.term_at(index)
        if conflict is None:
            return AppendRejection(term, index, 0, log.last_index + 1)
        return AppendRejection(term, index, conflict, log.first_index_of(conflict))


def is_well_formed(append: Append) -> bool:
    """Return whether an append has consecutive indexes, non-decreasing terms, and only decodable memberships."""
    entries, first = append.entries, append.previous_index + 1
    terms = [append.previous_term, *[entry.term for entry in entries], append.term]
    return (
        terms == sorted(terms)
        and [entry.index for entry in entries] == list(range(first, first + len(entries)))
        and all(_is_membership(entry.data) for entry in entries if entry.kind is EntryKind.MEMBERSHIP)
    )


def _is_membership(data: bytes) -> bool:
    try:
        decode_membership(data)
    except msgspec.DecodeError:
        return False
    return True
