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
lock. They time out then. Behind a commit that waits for the disk, they are given the time for it to spin up.

Commands come from the reactor thread, or from the node's other processes through a :class:`CommandSource`. The
writer thread reads from those sources and replies to them itself.
"""

import os
import select
import sqlite3
import threading
from collections import deque
from collections.abc import Iterable, Sequence, Sized
from contextlib import suppress
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorFromThreads, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError, MetadataUnavailable, OutcomeUnknown
from callfs.metadata.commands import Command
from callfs.metadata.sqlite.disk import DatabaseDisk
from callfs.metadata.sqlite.disk_waits import SPIN_UP_FACTOR
from callfs.metadata.sqlite.errors import damage_error, is_damaged
from callfs.metadata.sqlite.group_commit import GroupCommit, Outcome
from callfs.runtime.batching import Batcher
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.threads import start_thread
from callfs.telemetry.metrics import Metrics

MAX_BATCH = 512
"""The maximum number of commands per transaction, which bounds the latency of the first command in a long queue."""


class CommandSource(Protocol):
    """A connection on which another process sends numbered commands. No method blocks."""

    is_open: bool

    @property
    def backlog(self) -> Sized:
        """The replies that are waiting for the descriptor to become writable."""

    def fileno(self) -> int:
        """Return the descriptor to poll."""

    def receive(self) -> Iterable[tuple[int, float, Command[Any]]]:
        """Yield the number and submission time of each command that has arrived, and the command."""

    def reply(self, outcomes: Sequence[tuple[int, Outcome]]) -> None:
        """Send the backlog, followed by the outcomes of the commands with these numbers. This is thread-safe."""

    def close(self) -> None:
        """Close the connection."""


class _QueuedCommand:
    """
    A queued command.

    :param receiver: gets the outcome. A source also needs the command's ``number``.
    """

    __slots__ = ("command", "expires_at", "number", "receiver", "taken")

    def __init__(
        self, command: Command[Any], receiver: Deferred[Any] | CommandSource, expires_at: float, number: int = 0
    ) -> None:
        self.command = command
        self.receiver = receiver
        self.number = number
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
    :param op_timeout_seconds: how long a command may wait in the queue while another process has the lock.
    :param failpoint: called on the writer thread at the named steps of a commit.
    :ivar is_locked_out: whether another process had the lock at the last attempt to begin a transaction.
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
    ) -> None:
        self._connection = connection
        self._disk = disk
        self._reactor = reactor
        self._clock = clock
        self._op_timeout_seconds = op_timeout_seconds
        self._observer = observer
        self._queue: deque[_QueuedCommand] = deque()
        self._sources: list[CommandSource] = []
        self._lock = threading.Lock()
        self._wake_input = self._wake_output = -1
        self._stopping = False
        self.is_locked_out = False
        self._batcher = Batcher(reactor, self._queue, self._wake)
        self._batch_ready = self._should_release_cache = False
        self._expiry: IDelayedCall | None = None
        self._batch: list[_QueuedCommand] = []
        self._stopped: Deferred[None] = Deferred()
        self._rejection: MetadataUnavailable | None = None
        self._commits = GroupCommit(
            connection, disk, report=self._report, log_failure=self._log_failure, failpoint=failpoint
        )

    def start(self) -> None:
        """Start the writer thread."""
        self._wake_input, self._wake_output = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        start_thread("callfs-metadata-writer", self._run)

    def serve(self, source: CommandSource) -> None:
        """Apply the commands from a source until either end is closed."""
        with self._lock:
            if self._stopping:
                source.close()
                return
            self._sources = [*self._sources, source]
        self._wake()
        self._schedule_expiry(self._op_timeout_seconds)

    def submit(self, command: Command[Any]) -> Deferred[Any]:
        """
        Queue a command.

        :return: a Deferred that fires with the result once it is durable. Canceling it withdraws a waiting command.
        """
        deferred: Deferred[Any] = Deferred(lambda _: self._withdraw(waiting))
        waiting = _QueuedCommand(command, deferred, self._clock.seconds() + self._op_timeout_seconds)
        with self._lock:
            if self._stopping:
                deferred.errback(MetadataUnavailable("the metadata store is closed"))
                return deferred
            self._queue.append(waiting)
        # Do not wake the thread in the middle of a reactor iteration, where it would contend for the GIL.
        self._batcher.schedule()
        self._schedule_expiry(self._op_timeout_seconds)
        return deferred

    def _wake(self) -> None:
        with self._lock:
            self._batch_ready = bool(self._queue)
        if self._wake_output >= 0:
            with suppress(BlockingIOError):  # a full pipe wakes the thread too
                os.write(self._wake_output, b"x")

    def release_cache(self) -> None:
        """Make the thread free the pages that its connection has cached."""
        self._should_release_cache = True
        self._wake()

    @property
    def commit_count(self) -> int:
        """The number of commits that have changed the database, or have tried to."""
        return self._commits.count

    def stop_changes(self) -> None:
        """Reject all further changes because the database is corrupt. Safe to call from any thread."""
        self._rejection = damage_error()

    def check(self) -> None:
        """
        Check that the writer accepts changes.

        :raises callfs.errors.MetadataUnavailable: the database is corrupt, or the thread hit a fatal error.
        """
        if self._rejection is not None:
            raise self._rejection

    def stop(self) -> Deferred[None]:
        """Stop accepting commands, finish the queued ones, and close the connection."""
        with self._lock:
            self._stopping = True
        self._wake()
        return self._stopped

    def _withdraw(self, waiting: _QueuedCommand) -> None:
        """Withdraw a command, unless the writer has already taken it."""
        with self._lock:
            if not waiting.taken:
                waiting.taken = True
                self._queue.remove(waiting)

    def _schedule_expiry(self, seconds: float) -> None:
        if self._expiry is None:
            self._expiry = self._clock.callLater(seconds, self._expire)

    def _expire(self) -> None:
        """
        Withdraw the commands that have timed out.

        The writer thread may be stuck on the disk, so this also reads the sources. It does so at least once per
        timeout, and therefore sees each of their commands before it expires.
        """
        self._expiry = None
        self._receive(self._sources)
        now = self._clock.seconds()
        for_disk = (SPIN_UP_FACTOR - 1) * self._op_timeout_seconds
        extension = 0 if self.is_locked_out else for_disk
        with self._lock:
            expired = [each for each in self._queue if each.expires_at + extension <= now]
            for each in expired:
                each.taken = True
                self._queue.remove(each)
            if self._queue or self._sources:
                deadlines = [each.expires_at + more - now for each in self._queue for more in (0, for_disk)]
                self._schedule_expiry(min([self._op_timeout_seconds, *(each for each in deadlines if each > 0)]))
        for _ in expired:
            self._observer.error("metadata", "timeout")
        error = MetadataUnavailable("the change timed out waiting for the metadata store; nothing was changed")
        self._deliver(_reply(expired, [Failure(error) for _ in expired]))
        self._wake()

    def _receive(self, sources: Iterable[CommandSource]) -> None:
        """Queue the commands that have arrived from sources. Safe to call from any thread."""
        with self._lock:
            for source in sources:
                for number, submitted_at, command in source.receive():
                    expires_at = submitted_at + self._op_timeout_seconds
                    self._queue.append(_QueuedCommand(command, source, expires_at, number))
                    self._batch_ready = True

    def _cancel_expiry(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None

    def _on_stopped(self) -> None:
        self._cancel_expiry()
        os.close(self._wake_input)
        os.close(self._wake_output)
        self._wake_input = self._wake_output = -1
        self._stopped.callback(None)

    def _deliver(self, results: Sequence[tuple[Deferred[Any], Outcome]]) -> None:
        if not self._queue and not self._sources:
            self._cancel_expiry()
        for deferred, outcome in results:
            if not deferred.called:
                deferred.callback(outcome)

    # The methods below run on the writer thread.

    def _run(self) -> None:
        try:
            self._commit_until_stopped()
            while self._wait():
                self._commit_waiting()  # the writer has failed, so this only rejects them
        finally:
            with self._lock:
                self._stopping = True
                sources, self._sources = self._sources, []
                for source in sources:
                    source.close()
            self._reactor.callFromThread(self._on_stopped)

    def _commit_until_stopped(self) -> None:
        try:
            while self._wait():
                self._commit_waiting()
        except BaseException:
            self._log_failure("the metadata writer failed; changes are rejected until the daemon is restarted")
            self._rejection = MetadataUnavailable(
                "the metadata store isn't accepting changes; restart the daemon", 60
            )
            self._fail(self._batch, OutcomeUnknown("the metadata store failed while saving this change"))
        finally:
            self._disk.close(self._connection)

    def _complete(self, batch: Sequence[_QueuedCommand], outcomes: Sequence[Outcome]) -> None:
        if results := _reply(batch, outcomes):
            self._reactor.callFromThread(self._deliver, results)
        self._batch = []

    def _fail(self, batch: Sequence[_QueuedCommand], error: CallFSError) -> None:
        self._complete(batch, [Failure(error) for _ in batch])

    def _log_failure(self, message: str, **fields: str) -> None:
        self._reactor.callFromThread(self._log.failure, message, Failure(), **fields)

    def _wait(self) -> bool:
        """Block until a batch is ready. Return false if the writer is stopping and the queue is empty."""
        while True:
            self._poll(0 if self._batch_ready or self._stopping else None)
            if self._should_release_cache:
                self._should_release_cache = False
                with suppress(sqlite3.Error):  # a writer that has failed has closed its connection
                    self._connection.execute("PRAGMA shrink_memory")
            with self._lock:
                self._batch_ready = self._batch_ready and bool(self._queue)
                if self._batch_ready or self._stopping:
                    return bool(self._queue)

    def _poll(self, timeout: int | None) -> None:
        """Wait to be woken or for a source, and handle the sources that are ready."""
        poller, sources = select.poll(), {}
        poller.register(self._wake_input, select.POLLIN)
        for source in self._sources:
            sources[descriptor := source.fileno()] = source
            poller.register(descriptor, select.POLLIN | select.POLLOUT if source.backlog else select.POLLIN)
        for descriptor, events in poller.poll(timeout):
            if descriptor == self._wake_input:
                os.read(descriptor, select.PIPE_BUF)
                continue
            source = sources[descriptor]
            if events & select.POLLOUT:
                source.reply(())
            self._receive((source,))
            if not source.is_open:
                with self._lock:
                    self._sources = [each for each in self._sources if each is not source]
                    source.close()

    def _take(self) -> list[_QueuedCommand]:
        with self._lock:
            batch = [self._queue.popleft() for _ in range(min(MAX_BATCH, len(self._queue)))]
            for waiting in batch:
                waiting.taken = True
            self._batch_ready = bool(self._queue)
        self._batch = batch
        return batch

    def _commit_waiting(self) -> None:
        if self._rejection is not None:
            self._fail(self._take(), self._rejection)
            return
        try:
            self.is_locked_out = not self._commits.begin()
            if self.is_locked_out:
                return
        except sqlite3.Error as error:
            self._report(error)
            self._fail(self._take(), self._disk.to_client_error(error))
            return
        batch = self._take()
        was_full = self._commits.is_full
        outcomes, committed = self._commits.execute([waiting.command for waiting in batch])
        if committed:
            self._observer.metadata_group_commit()
        self._complete(batch, outcomes)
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


def _reply(batch: Sequence[_QueuedCommand], outcomes: Sequence[Outcome]) -> list[tuple[Deferred[Any], Outcome]]:
    """Send outcomes to their sources, and return those that must be delivered on the reactor thread."""
    local: list[tuple[Deferred[Any], Outcome]] = []
    remote: dict[CommandSource, list[tuple[int, Outcome]]] = {}
    for waiting, outcome in zip(batch, outcomes, strict=True):
        if isinstance(waiting.receiver, Deferred):
            local.append((waiting.receiver, outcome))
        else:
            remote.setdefault(waiting.receiver, []).append((waiting.number, outcome))
    for source, numbered in remote.items():
        source.reply(numbered)
    return local


def report_fault(log: Logger, observer: Metrics, cause: sqlite3.Error, explanation: str | None = None) -> None:
    """
    Log and count a database error. Must be called on the reactor thread.

    :param explanation: a description of the disk problem, if the disk caused the error.
    """
    name = getattr(cause, "sqlite_errorname", type(cause).__name__)
    observer.error("metadata", name)
    if is_damaged(cause):
        log.critical(
            "the metadata database is DAMAGED ({error}) and no longer accepts changes. Stop the daemon and run "
            "'callfs fsck --salvage', with --backup DIR if you have one",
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
