"""The Raft state shared by all components of the core."""

from collections.abc import Sequence

import msgspec

from callfs.raft.durability import Durability
from callfs.raft.log import Log
from callfs.raft.membership import Membership, MembershipHistory
from callfs.raft.messages import Entry, EntryKind, Message, Outgoing
from callfs.raft.types import HardState, PersistedState, Position, RandomSource, Role, Settings, SnapshotMeta


class RaftState:
    """
    The state described in thesis figure 3.1, plus the queue of outgoing messages.

    :param node_id: this node's ID.
    :param disk_id: the ID of this node's disk.
    :param saved: the state loaded from stable storage.
    :raises ValueError: ``saved`` is inconsistent.
    """

    def __init__(
        self, *, node_id: str, disk_id: str, saved: PersistedState, settings: Settings, random: RandomSource
    ) -> None:
        check_persisted_state(saved)
        self.history = load_membership_history(saved)
        self.node_id = node_id
        self.disk_id = disk_id
        self.settings = settings
        self.random = random
        self.log = Log(saved.point.index, saved.point.term)
        self.log.append(saved.entries)
        self.term = saved.hard_state.term
        self.vote = saved.hard_state.vote
        self.commit = max(saved.hard_state.commit, saved.applied)
        self.applied = saved.applied
        self.durability = Durability(self.log.last_index, (self.term, self.vote))
        if saved.log_is_stale:
            self.durability.restored(saved.point)
        self.role = Role.FOLLOWER
        self.leader: str | None = None
        self.removed = False
        self.writable = True
        self.refused_conflicts = 0
        self.outbox: list[Outgoing] = []

    @property
    def membership(self) -> Membership:
        """The current membership: the latest one in the log (thesis 4.1)."""
        return self.history.current

    @property
    def committed_membership(self) -> Membership:
        """The latest membership known to be committed."""
        return self.history.at(self.commit)

    @property
    def hard_state(self) -> HardState:
        """The term, vote and commit index to persist."""
        return HardState(self.term, self.vote, self.commit)

    @property
    def committed_in_current_term(self) -> bool:
        """
        Whether an entry of the current term is committed. Only then does a leader know the commit index (thesis
        6.4).
        """
        return self.log.term_at(self.commit) == self.term

    def send(self, to: str, message: Message) -> None:
        """Queue a message to be sent immediately."""
        self.outbox.append(Outgoing(to, message))

    def send_after_persist(self, to: str, message: Message) -> None:
        """Queue a message to be sent once the current in-memory state is durable."""
        self.durability.send_after_persist(to, message)

    def take_messages(self) -> tuple[Outgoing, ...]:
        """Return and clear the messages that are ready to send."""
        messages = tuple(self.outbox)
        self.outbox.clear()
        return messages

    def append(self, entries: tuple[Entry, ...]) -> None:
        """
        Append entries to the log.

        :raises msgspec.ValidationError, msgspec.DecodeError: a membership entry is malformed. Nothing was appended.
        """
        self.history.append(entries)
        self.log.append(entries)

    def append_as_leader(self, kind: EntryKind, data: bytes) -> Position:
        """Append one entry as the leader."""
        entry = Entry(self.log.last_index + 1, self.term, kind, data)
        self.append((entry,))
        return Position(entry.term, entry.index)

    def append_commands(self, commands: Sequence[bytes]) -> None:
        """Append commands as the leader."""
        term, kind = self.term, EntryKind.COMMAND
        self.log.append(
            [Entry(index, term, kind, data) for index, data in enumerate(commands, self.log.last_index + 1)]
        )

    def truncate(self, index: int) -> None:
        """Delete the entries from ``index`` on. None of them may be committed."""
        self.log.truncate(index)
        self.history.truncate(index)
        self.durability.truncated(index)

    def snapshot_meta_at(self, index: int) -> SnapshotMeta:
        """
        Return the metadata for a snapshot whose last included entry is ``index``.

        :raises ValueError: ``index`` is beyond the end of the log or before the compaction point.
        """
        term = self.log.term_at(index)
        if term is None:
            raise ValueError(f"entry {index} isn't in the log")
        return SnapshotMeta(index, term, self.history.at(index))

    def compact(self, index: int) -> None:
        """Discard the entries up to ``index``, which the state machine has durably applied."""
        point = self.snapshot_meta_at(index)
        self.log.compact(index)
        self.history.compact(index)
        self.durability.compacted(point)

    def restore(self, point: SnapshotMeta) -> None:
        """Discard the whole log, and continue from a snapshot."""
        self.log.reset(point.index, point.term)
        self.history = MembershipHistory(point.index, point.membership)
        self.durability.restored(point)


def load_membership_history(saved: PersistedState) -> MembershipHistory:
    """
    Build the membership history from the persisted state.

    :raises ValueError: a membership entry is malformed.
    """
    history = MembershipHistory(saved.point.index, saved.point.membership)
    try:
        history.append(saved.entries)
    except msgspec.DecodeError as error:
        raise ValueError(f"the log contains a malformed membership entry: {error}") from error
    return history


def check_persisted_state(saved: PersistedState) -> None:
    """
    Check that the persisted state is consistent.

    :raises ValueError: entries are missing, out of order, or newer than the persisted term, or the commit index or
        applied index is outside the log.
    """
    index, term = saved.point.index, saved.point.term
    for entry in saved.entries:
        if entry.index != index + 1 or entry.term < term:
            raise ValueError(
                f"the log is out of sequence: entry {index} (term {term}) is followed by entry {entry.index} "
                f"(term {entry.term})"
            )
        index, term = entry.index, entry.term
    if saved.hard_state.term < term:
        raise ValueError(f"the log ends in term {term}, but the persisted term is only {saved.hard_state.term}")
    if saved.hard_state.commit > index:
        raise ValueError(f"the log ends at index {index}, but the commit index is {saved.hard_state.commit}")
    if not saved.point.index <= saved.applied <= index:
        raise ValueError(f"the applied index is {saved.applied}, but the log covers {saved.point.index} to {index}")
