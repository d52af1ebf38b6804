"""
Batches lock commands into log entries.

Only one proposal is in flight at a time, and commands that arrive meanwhile form the next batch. This keeps the
number of entries low however many locks are taken. It also ensures that a node's commands are applied in submission
order, even if a proposal is retried or its outcome is unknown. The release of an abandoned claim therefore always
follows the claim.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError, InternalError, MetadataUnavailable, OutcomeUnknown
from callfs.locks.raft.commands import (
    MAX_TOGETHER,
    LockCommand,
    Place,
    UnknownAnswer,
    decode_answers,
    encode_command,
    encode_commands,
)

_MAX_BYTES = 1024 * 1024
"""The maximum size of the commands in one entry. A single command may exceed it."""

_REFUSED = "the cluster currently cannot provide locks; nothing was changed"


class QueuedCommand:
    """
    A queued command and its result.

    :ivar result: fires when the command has been applied. It fails with ``MetadataUnavailable`` if the command was
        not applied, or may not have been.
    :ivar sent: whether the command has left the queue, and so may reach the log.
    :ivar lost: whether the command is definitely not in the log and never will be.
    """

    __slots__ = ("answer", "data", "lost", "sent", "size")

    def __init__(self, command: LockCommand) -> None:
        encoded = encode_command(command)
        self.data = msgspec.Raw(encoded)
        self.size = len(encoded)
        self.answer: Deferred[Place | None] = Deferred()
        self.sent = False
        self.lost = False


class CommandBatcher:
    """
    A queue that proposes lock commands in batches, one batch at a time.

    :param propose: replicates and applies an entry, and returns its result.
    """

    _log = Logger()

    def __init__(self, propose: Callable[[bytes], Deferred[bytes]]) -> None:
        self._propose = propose
        self._queue: deque[QueuedCommand] = deque()
        self._busy = False

    def add(self, command: LockCommand) -> QueuedCommand:
        """Queue a command."""
        queued = QueuedCommand(command)
        self._queue.append(queued)
        self._send_next()
        return queued

    def withdraw(self, queued: QueuedCommand) -> bool:
        """Withdraw a command, which then gets no result. Return false if it is in the log or may still reach it."""
        if queued.sent:
            return queued.lost
        self._queue.remove(queued)
        return True

    def _send_next(self) -> None:
        if self._busy or not self._queue:
            return
        self._busy = True
        batch = self._take_batch()
        proposing = self._propose(encode_commands([queued.data for queued in batch]))
        proposing.addCallback(_answers, len(batch)).addBoth(self._ended, batch)

    def _take_batch(self) -> list[QueuedCommand]:
        batch: list[QueuedCommand] = []
        room = _MAX_BYTES
        while self._queue and len(batch) < MAX_TOGETHER:
            room -= self._queue[0].size
            if room < 0 and batch:
                break
            queued = self._queue.popleft()
            queued.sent = True
            batch.append(queued)
        return batch

    def _ended(self, result: tuple[Place | None, ...] | Failure, batch: list[QueuedCommand]) -> None:
        if isinstance(result, Failure):
            refusal = self._refusal(result)
            lost = isinstance(result.value, CallFSError) and not isinstance(result.value, OutcomeUnknown)
            behind: deque[QueuedCommand] = deque()
            if isinstance(result.value, (MetadataUnavailable, OutcomeUnknown)):
                # The batch may have used up a whole timeout, so fail the queued commands too instead of making them
                # wait twice as long. Commands added from now on are still tried, because a notified caller may have
                # newer information.
                behind, self._queue = self._queue, behind
            for queued in batch:
                queued.lost = lost
            for queued in behind:
                queued.sent = queued.lost = True
            for queued in (*batch, *behind):
                queued.answer.errback(Failure(refusal))
        else:
            for queued, answer in zip(batch, result, strict=True):
                queued.answer.callback(answer)
        self._busy = False
        self._send_next()

    def _refusal(self, failure: Failure) -> Exception:
        error = failure.value
        if isinstance(error, MetadataUnavailable):
            return error
        if not isinstance(error, CallFSError):
            self._log.failure("a lock proposal failed", failure, event="locks_failed")
            return InternalError("the locks couldn't be acquired; nothing was changed")
        # The interface reports every kind of unavailability with this one error.
        return MetadataUnavailable(_REFUSED)


def _answers(data: bytes, count: int) -> tuple[Place | None, ...]:
    answers = decode_answers(data)
    if len(answers) != count:
        raise UnknownAnswer(f"got {len(answers)} results for {count} commands")
    return answers
