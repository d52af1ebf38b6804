"""
Batches lock commands into log entries.

Only one proposal is in flight at a time, and commands that arrive meanwhile form the next batch. This keeps the
number of entries low however many locks are taken. It also ensures that a node's commands are applied in submission
order, even if a proposal is retried or its outcome is unknown. The release of an abandoned claim therefore always
follows the claim.
"""

from collections import deque
from collections.abc import Callable

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError, InternalError, MetadataUnavailable, OutcomeUnknown
from callfs.locks.raft.commands import (
    MAX_BATCH_SIZE,
    LockCommand,
    QueuePosition,
    UnknownResult,
    decode_results,
    encode_command,
    encode_commands,
)

_MAX_BYTES = 1024 * 1024
"""The maximum size of the commands in one entry. A single command may exceed it."""

_UNAVAILABLE_MESSAGE = "the cluster currently cannot provide locks; nothing was changed"


class QueuedCommand:
    """
    A queued command and its result.

    :ivar result: fires when the command has been applied. It fails with ``MetadataUnavailable`` if the command was
        not applied, or may not have been.
    :ivar sent: whether the command has left the queue, and so may reach the log.
    :ivar lost: whether the command is definitely not in the log and never will be.
    """

    __slots__ = ("data", "lost", "result", "sent", "size")

    def __init__(self, command: LockCommand) -> None:
        encoded = encode_command(command)
        self.data = msgspec.Raw(encoded)
        self.size = len(encoded)
        self.result: Deferred[QueuePosition | None] = Deferred()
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
        proposing.addCallback(_decode_batch_results, len(batch)).addBoth(self._on_proposal_done, batch)

    def _take_batch(self) -> list[QueuedCommand]:
        batch: list[QueuedCommand] = []
        remaining_bytes = _MAX_BYTES
        while self._queue and len(batch) < MAX_BATCH_SIZE:
            remaining_bytes -= self._queue[0].size
            if remaining_bytes < 0 and batch:
                break
            queued = self._queue.popleft()
            queued.sent = True
            batch.append(queued)
        return batch

    def _on_proposal_done(
        self, result: tuple[QueuePosition | None, ...] | Failure, batch: list[QueuedCommand]
    ) -> None:
        if isinstance(result, Failure):
            error = self._to_caller_error(result)
            lost = isinstance(result.value, CallFSError) and not isinstance(result.value, OutcomeUnknown)
            backlog: deque[QueuedCommand] = deque()
            if isinstance(result.value, (MetadataUnavailable, OutcomeUnknown)):
                # The batch may have used up a whole timeout, so fail the queued commands too instead of making them
                # wait twice as long. Commands added from now on are still tried, because a notified caller may have
                # newer information.
                backlog, self._queue = self._queue, backlog
            for queued in batch:
                queued.lost = lost
            for queued in backlog:
                queued.sent = queued.lost = True
            for queued in (*batch, *backlog):
                queued.result.errback(Failure(error))
        else:
            for queued, position in zip(batch, result, strict=True):
                queued.result.callback(position)
        self._busy = False
        self._send_next()

    def _to_caller_error(self, failure: Failure) -> Exception:
        error = failure.value
        if isinstance(error, MetadataUnavailable):
            return error
        if not isinstance(error, CallFSError):
            self._log.failure("a lock proposal failed", failure, event="locks_failed")
            return InternalError("the locks couldn't be acquired; nothing was changed")
        # The interface reports every kind of unavailability with this one error.
        return MetadataUnavailable(_UNAVAILABLE_MESSAGE)


def _decode_batch_results(data: bytes, count: int) -> tuple[QueuePosition | None, ...]:
    results = decode_results(data)
    if len(results) != count:
        raise UnknownResult(f"got {len(results)} results for {count} commands")
    return results
