"""
The single writer thread, which commits all waiting commands in one transaction.

Commands queue up while the previous transaction is being written, and then share one fsync (group commit). The
batch keeps growing, up to a limit, while each reactor iteration adds more commands, because clients that get their
responses together send their next requests together. A rejected command writes nothing and does not affect the
others. After any other failure, the batch is rerun with one savepoint per command. No result is delivered before
the COMMIT has succeeded.

A command is in one of three states, and one lock guards the transitions:

- *waiting*: it can be withdrawn after a timeout or cancellation, and is then guaranteed never to be applied.
- *taken*: the writer has it, and its outcome is pending.
- *completed*: its outcome has been delivered.

The transaction begins before commands are taken, so they remain waiting while another process holds the database
lock.
"""

from __future__ import annotations

import sqlite3
import threading
from collections import deque
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorFromThreads, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import MetadataUnavailable, OutcomeUnknown
from callfs.metadata.commands import Command
from callfs.metadata.sqlite.activity import WriterActivity
from callfs.metadata.sqlite.disk import DatabaseDisk
from callfs.metadata.sqlite.errors import is_damaged
from callfs.metadata.sqlite.group_commit import GroupCommit, Outcome
from callfs.runtime.batching import Batcher
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.threads import start_thread
from callfs.telemetry.metrics import Metrics

MAX_BATCH = 512
"""The maximum number of commands per transaction, which bounds the latency of the first command in a long queue."""


class _QueuedCommand:
    """A queued command."""

    __slots__ = ("command", "deferred", "expires_at", "taken")

    def __init__(self, command: Command[Any], deferred: Deferred[Any], expires_at: float) -> None:
        self.command = command
        self.deferred = deferred
        self.taken = False
        self.expires_at = expires_at


class CommandWriter:
    """
    A queue of commands and the thread that commits them. Call all methods on the reactor thread.

    :param connection: the write connection. After :meth:`start`, the writer thread owns it and eventually closes
        it.
    :param disk: the database's disk.
    :param reactor: delivers results to the reactor thread.
    :param clock: the clock used for timeouts.
    :param op_timeout_seconds: how long a command may wait in the queue.
    :param failpoint: called on the writer thread at the named steps of a commit.
    :param activity: the activity counter to update around each commit.
    """

    _log = Logger()

    def __init__(
        self,
        connection: sqlite3.Connection,
        disk: DatabaseDisk,
        *,
        reactor: IReactorFromThreads,
        clock: IReactorTime,
        op_timeout_seconds: float,
        observer: Metrics,
        failpoint: Failpoint,
        activity: WriterActivity | None = None,
    ) -> None:
        self._connection = connection
        self._disk = disk
        self._activity = activity or WriterActivity()
        self._reactor = reactor
        self._clock = clock
        self._op_timeout_seconds = op_timeout_seconds
        self._observer = observer
        self._queue: deque[_QueuedCommand] = deque()
        self._changed = threading.Condition()
        self._stopping = False
        self._batcher = Batcher(reactor, self._queue, self._wake)
        self._batch_ready = False
        self._expiry: IDelayedCall | None = None
        self._failed = False
        self._batch: list[_QueuedCommand] = []
        self._stopped: Deferred[None] = Deferred()
        self._rejection: MetadataUnavailable | None = None
        self._commits = GroupCommit(
            connection, disk, report=self._report, log_failure=self._log_failure, failpoint=failpoint
        )

    def start(self) -> None:
        """Start the writer thread."""
        start_thread("callfs-metadata-writer", self._run)

    def submit(self, command: Command[Any]) -> Deferred[Any]:
        """
        Queue a command.

        :return: a Deferred that fires with the result once it is durable. Canceling it withdraws a waiting command.
        """
        deferred: Deferred[Any] = Deferred(lambda _: self._on_cancel(waiting))
        waiting = _QueuedCommand(command, deferred, self._clock.seconds() + self._op_timeout_seconds)
        with self._changed:
            if self._stopping:
                deferred.errback(MetadataUnavailable("the metadata store is closed"))
                return deferred
            self._queue.append(waiting)
        # Do not wake the thread in the middle of a reactor iteration, where it would contend for the GIL.
        self._batcher.schedule()
        if self._expiry is None:
            self._expiry = self._clock.callLater(self._op_timeout_seconds, self._expire)
        return deferred

    def _wake(self) -> None:
        with self._changed:
            self._batch_ready = bool(self._queue)
            self._changed.notify()

    def stop_changes(self) -> None:
        """Reject all further changes because the database is corrupt. Safe to call from any thread."""
        self._rejection = MetadataUnavailable("the metadata store is damaged; contact the operator", 60)

    def check(self) -> None:
        """
        Check that the writer accepts changes.

        :raises callfs.errors.MetadataUnavailable: the database is corrupt, or the thread hit a fatal error.
        """
        if self._rejection is not None:
            raise self._rejection
        if self._failed:
            raise MetadataUnavailable("the metadata store isn't accepting changes; restart the daemon", 60)

    def stop(self) -> Deferred[None]:
        """Stop accepting commands, finish the queued ones, and close the connection."""
        with self._changed:
            self._stopping = True
            self._changed.notify()
        return self._stopped

    def _on_cancel(self, waiting: _QueuedCommand) -> None:
        self._withdraw(waiting)

    def _withdraw(self, waiting: _QueuedCommand) -> bool:
        """Withdraw a command. Return false if the writer has already taken it."""
        with self._changed:
            if waiting.taken:
                return False
            self._queue.remove(waiting)
        return True

    def _expire(self) -> None:
        """Withdraw the commands that have timed out. One timer is enough, because the queue is in arrival order."""
        self._expiry = None
        now = self._clock.seconds()
        with self._changed:
            waiting = list(self._queue)
        expired = [each for each in waiting if each.expires_at <= now]
        if len(expired) < len(waiting):
            self._expiry = self._clock.callLater(waiting[len(expired)].expires_at - now, self._expire)
        for each in expired:
            if self._withdraw(each):
                self._observer.error("metadata", "timeout")
                each.deferred.errback(
                    MetadataUnavailable("the change timed out waiting for the metadata store; nothing was changed")
                )

    def _cancel_expiry(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None

    def _on_stopped(self) -> None:
        self._cancel_expiry()
        self._stopped.callback(None)

    def _deliver(self, batch: list[_QueuedCommand], outcomes: list[Outcome], committed: bool) -> None:
        """Deliver the outcomes of a batch. Called on the reactor thread."""
        if not self._queue:
            self._cancel_expiry()
        if committed:
            self._observer.metadata_group_commit()
        for waiting, outcome in zip(batch, outcomes, strict=True):
            if not waiting.deferred.called:
                waiting.deferred.callback(outcome)

    # The methods below run on the writer thread.

    def _run(self) -> None:
        try:
            while self._wait():
                self._commit_waiting()
        except BaseException:
            self._log_failure("the metadata writer failed; changes are rejected until the daemon is restarted")
            self._fail_all()
        finally:
            self._disk.close(self._connection)
            self._reactor.callFromThread(self._on_stopped)

    def _fail_all(self) -> None:
        """Fail all taken and waiting commands, because the thread is exiting."""
        with self._changed:
            self._stopping = self._failed = True
        taken, waiting = self._batch, []
        while batch := self._take():
            waiting += batch
        lost = Failure(OutcomeUnknown("the metadata store failed while saving this change"))
        rejected = Failure(MetadataUnavailable("the metadata store isn't accepting changes", 60))
        self._reactor.callFromThread(self._deliver, taken, [lost for _ in taken], False)
        self._reactor.callFromThread(self._deliver, waiting, [rejected for _ in waiting], False)

    def _log_failure(self, message: str, **fields: str) -> None:
        self._reactor.callFromThread(self._log.failure, message, Failure(), **fields)

    def _wait(self) -> bool:
        """Block until a batch is ready. Return false if the writer is stopping and the queue is empty."""
        with self._changed:
            while not (self._batch_ready and self._queue) and not self._stopping:
                self._changed.wait()
            return bool(self._queue)

    def _take(self) -> list[_QueuedCommand]:
        with self._changed:
            batch = [self._queue.popleft() for _ in range(min(MAX_BATCH, len(self._queue)))]
            for waiting in batch:
                waiting.taken = True
            self._batch_ready = bool(self._queue)
        self._batch = batch
        return batch

    def _commit_waiting(self) -> None:
        if self._rejection is not None:
            batch = self._take()
            self._reactor.callFromThread(self._deliver, batch, [Failure(self._rejection) for _ in batch], False)
            return
        try:
            if not self._commits.begin():
                return
        except sqlite3.Error as error:
            self._report(error)
            batch, client_error = self._take(), self._disk.to_client_error(error)
            self._reactor.callFromThread(self._deliver, batch, [Failure(client_error) for _ in batch], False)
            return
        batch = self._take()
        was_full = self._commits.is_full
        with self._activity:
            outcomes, committed = self._commits.execute([waiting.command for waiting in batch])
        self._reactor.callFromThread(self._deliver, batch, outcomes, committed)
        if was_full and not self._commits.is_full:
            self._reactor.callFromThread(
                self._log.info,
                "the disk of the metadata database has free space again",
                event="metadata_disk_has_room",
            )
        self._commits.checkpoint_if_due()

    def _report(self, cause: sqlite3.Error) -> None:
        if is_damaged(cause):
            self.stop_changes()
        self._reactor.callFromThread(
            report_fault, self._log, self._observer, cause, self._disk.describe_problem(cause)
        )


def report_fault(log: Logger, observer: Metrics, cause: sqlite3.Error, explanation: str | None = None) -> None:
    """
    Log and count a database error. Must be called on the reactor thread.

    :param explanation: a description of the disk problem, if the disk caused the error.
    """
    name = getattr(cause, "sqlite_errorname", type(cause).__name__)
    observer.error("metadata", name)
    if is_damaged(cause):
        log.critical(
            "the metadata database is DAMAGED ({error}) and no longer accepts changes. Stop the daemon, keep a "
            "copy, and restore a backup",
            error=str(cause),
            code=name,
            event="metadata_damaged",
        )
    elif explanation is not None:
        log.error(
            "the metadata database can't be written: {explanation}",
            explanation=explanation,
            code=name,
            event="metadata_disk_fault",
        )
    else:
        log.error("the metadata database failed: {error}", error=str(cause), code=name)
