"""Tracks which log entries and hard state are durable, and holds dependent messages (etcd's ``unstable``)."""

from collections import deque

import msgspec

from callfs.raft.log import Log
from callfs.raft.messages import AppendResponse, Message, Outgoing
from callfs.raft.types import HardState, SnapshotMeta, Write

UNLIMITED = 2**62


class _PendingWrite(msgspec.Struct):
    """A write that has not been reported as durable yet. ``index`` decreases if its entries are overwritten."""

    number: int
    index: int
    term_and_vote: tuple[int, str | None]
    messages: list[Outgoing]


class Durability:
    """
    A tracker that issues writes and holds back messages until the state they report is durable.

    Writes become durable in order. An entry counts as durable only if it was written *and* is still in the
    in-memory log. An entry that is overwritten while its write is in flight therefore never counts, even after the
    write completes.

    :param index: the index of the last durable entry.
    :param term_and_vote: the durable term and vote.
    """

    def __init__(self, index: int, term_and_vote: tuple[int, str | None]) -> None:
        self.index = index
        self.term_and_vote = term_and_vote
        self._writing_index = index
        self._writing_vote = term_and_vote
        self._number = 0
        self._pending: deque[_PendingWrite] = deque()
        self._messages: list[Outgoing] = []
        self._append_response: Outgoing | None = None
        self._compaction_point: SnapshotMeta | None = None
        self._discard_log = False

    def send_after_persist(self, to: str, message: Message) -> None:
        """Queue a message to be sent once the current in-memory state is durable."""
        self._messages.append(Outgoing(to, message))

    def acknowledge(self, to: str, response: AppendResponse) -> None:
        """
        Queue an append response to be sent once the entries are durable.

        Of the responses queued in one batch, only the one with the highest match index is sent.
        """
        queued = self._append_response
        if queued is not None and queued.to == to and isinstance(queued.message, AppendResponse):
            queued_response = queued.message
            if queued_response.term == response.term and queued_response.match >= response.match:
                return
        self._append_response = Outgoing(to, response)

    def truncated(self, index: int) -> None:
        """Record that the entries from ``index`` on were overwritten, so earlier writes of them no longer count."""
        self.index = min(self.index, index - 1)
        self._writing_index = min(self._writing_index, index - 1)
        for pending in self._pending:
            pending.index = min(pending.index, index - 1)

    def compacted(self, point: SnapshotMeta) -> None:
        """Record that the log was compacted up to ``point``. The state machine is durable up to that index."""
        self._compaction_point = point
        self.index = max(self.index, point.index)
        self._writing_index = max(self._writing_index, point.index)

    def restored(self, point: SnapshotMeta) -> None:
        """Record that the log was discarded and now continues from the durable snapshot at ``point``."""
        self._compaction_point, self._discard_log = point, True
        self.truncated(point.index + 1)
        self.index = self._writing_index = point.index

    def take_write(self, log: Log, hard_state: HardState) -> Write | None:
        """Return the next write, if there is one. Messages queued so far are held until it is durable."""
        term_and_vote = (hard_state.term, hard_state.vote)
        entries = log.slice(self._writing_index + 1, log.last_index, UNLIMITED)
        if not entries and term_and_vote == self._writing_vote and self._compaction_point is None:
            return None
        self._number += 1
        write = Write(
            number=self._number,
            discard_log=self._discard_log,
            point=self._compaction_point,
            entries=entries,
            hard_state=hard_state,
        )
        self._writing_index, self._writing_vote = log.last_index, term_and_vote
        self._compaction_point, self._discard_log = None, False
        self._pending.append(_PendingWrite(self._number, log.last_index, term_and_vote, []))
        return write

    def take_persisted_messages(self) -> list[Outgoing]:
        """Return the queued messages if no write is pending. Otherwise attach them to the last pending write."""
        if self._append_response is not None:
            self._messages.append(self._append_response)
            self._append_response = None
        messages, self._messages = self._messages, []
        if not self._pending:
            return messages
        self._pending[-1].messages.extend(messages)
        return []

    def persisted(self, number: int) -> list[Outgoing]:
        """
        Record that all writes up to ``number`` are durable, and return the messages that can now be sent.

        A response that acknowledges entries which have since been overwritten is stale and is dropped.
        """
        messages: list[Outgoing] = []
        while self._pending and self._pending[0].number <= number:
            written = self._pending.popleft()
            self.index = max(self.index, written.index)
            self.term_and_vote = written.term_and_vote
            messages.extend(outgoing for outgoing in written.messages if self._is_still_valid(outgoing.message))
        return messages

    def _is_still_valid(self, message: Message) -> bool:
        return not isinstance(message, AppendResponse) or message.match <= self.index
