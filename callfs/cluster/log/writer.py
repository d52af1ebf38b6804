"""
The thread that writes a node's log to disk.

All writes that arrive while one transaction is being committed go into the next transaction and share one fsync
(group commit). Writes are reported as durable in order.

A failed commit is retried only if the disk is full. After a failed fsync the content of the disk is unknown, and
the next fsync may falsely report success.
"""

import sqlite3
from collections.abc import Callable
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads

from callfs.cluster.log.file import LogFile, LogUnusable, StoredLog
from callfs.ids import TokenBytes
from callfs.raft.types import Write
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.sqlite_space import checkpoint_if_possible, diagnose_sqlite_error, is_failed_write
from callfs.runtime.threads import start_thread

BLOCKED_RETRY_SECONDS = 1.0

_CHECKPOINT_AFTER_BYTES = 4 * 1024 * 1024
"""
The number of bytes written after which SQLite's write-ahead log is checkpointed.

The write-ahead log then restarts within its allocated space. A commit there changes no file metadata, and takes
half as long as one that extends the file.
"""


class LogEvents(Protocol):
    """Callbacks for the owner of the log, called on the reactor thread."""

    def log_persisted(self, number: int, seconds: float) -> None:
        """Report that all writes up to ``number`` are durable, and how long the last commit took."""

    def log_blocked(self, obstacle: str | None) -> None:
        """
        Report that writes are blocked, for example by a full disk, or that they have resumed.

        :param obstacle: the cause, for the operator, or ``None`` once the blocked writes have completed.
        """

    def log_failed(self, reason: str) -> None:
        """Report a disk failure. Nothing more is written, and in-flight writes may or may not be durable."""


class _Job:
    """One operation in a transaction."""

    __slots__ = ("cluster_id", "write")

    def __init__(self, write: Write | None, cluster_id: str | None) -> None:
        self.write = write
        self.cluster_id = cluster_id


class DiskLog:
    """
    The writer of a node's log. Call all methods except :meth:`open` and :meth:`bootstrap` on the reactor thread.

    :param directory: ``raft.data_dir``.
    :param node_id: this node's ID.
    :param reactor: the reactor that receives the thread's reports.
    :param token_bytes: generates the disk ID.
    :param monotonic: a thread-safe monotonic clock, in seconds.
    :param failpoint: called on the writer thread with the name of the step, before and after each commit.
    :ivar file: the log file. Only the writer thread may use it after :meth:`start`.
    """

    def __init__(
        self,
        directory: Path,
        node_id: str,
        *,
        reactor: IReactorFromThreads,
        token_bytes: TokenBytes,
        monotonic: Callable[[], float],
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self.directory = directory
        self.file = LogFile(directory, node_id)
        self._reactor = reactor
        self._token_bytes = token_bytes
        self._monotonic = monotonic
        self._failpoint = failpoint
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._stopping = False
        self._stopped: Deferred[None] = Deferred()
        self._started = False
        self._bytes_at_checkpoint = 0

    def open(self) -> StoredLog:
        """
        Open or create the file. This blocks, so call it in a thread.

        :raises callfs.cluster.log.file.LogUnusable: the log cannot be used.
        """
        return self.file.open(self._token_bytes)

    def bootstrap(self, cluster_id: str, write: Write) -> None:
        """
        Durably store the first write of a new cluster, before :meth:`start`. This blocks, so call it in a thread.

        :raises callfs.cluster.log.file.LogUnusable: the disk failed or is full.
        """
        try:
            self._commit([_Job(write, cluster_id)])
        except sqlite3.Error as error:
            raise LogUnusable(f"can't write to the raft log in {self.directory}: {error}") from error

    def start(self, events: LogEvents) -> None:
        """Start the writer thread."""
        start_thread("callfs-raft-log", self._run, events)
        self._started = True

    def write(self, write: Write) -> None:
        """Queue a write. Its number is reported once it is durable."""
        self._put(_Job(write, None))

    def adopt(self, cluster_id: str) -> None:
        """Store the ID of this node's cluster. It becomes durable no later than any subsequent write."""
        self._put(_Job(None, cluster_id))

    def close(self) -> Deferred[None]:
        """
        Finish the queued writes, unless the disk is full or has failed, and close the file.

        :return: a Deferred that fires when the file is closed.
        """
        self._stopping = True
        self._queue.put(None)
        if not self._started:
            self._started = True
            self.file.close()
            self._stopped.callback(None)
        return self._stopped

    def _put(self, job: _Job) -> None:
        self._queue.put(job)

    # The methods below run on the writer thread.

    def _run(self, events: LogEvents) -> None:
        try:
            self._write_all(events)
        except BaseException as error:
            self._reactor.callFromThread(events.log_failed, f"the disk of the raft log failed: {error}")
        finally:
            self.file.close()
            self._reactor.callFromThread(self._stopped.callback, None)

    def _write_all(self, events: LogEvents) -> None:
        pending: list[_Job] = []
        is_blocked = False
        while True:
            pending += self._take(wait_seconds=BLOCKED_RETRY_SECONDS if is_blocked else None)
            if not pending or (is_blocked and self._stopping):
                return
            started = self._monotonic()
            obstacle = self._store(pending)
            if obstacle is not None:
                if not is_blocked:
                    self._reactor.callFromThread(events.log_blocked, obstacle)
                is_blocked = True
                continue
            numbers = [job.write.number for job in pending if job.write is not None]
            if numbers:
                self._reactor.callFromThread(events.log_persisted, numbers[-1], self._monotonic() - started)
            if is_blocked:
                self._reactor.callFromThread(events.log_blocked, None)
            is_blocked = False
            pending = []
            self._checkpoint_if_due()

    def _take(self, wait_seconds: float | None) -> list[_Job]:
        """Return all queued jobs. The result is empty only if the log is closing or the wait timed out."""
        jobs: list[_Job] = []
        block = not self._stopping
        try:
            while True:
                job = self._queue.get(block, wait_seconds)
                block = False
                if job is not None:
                    jobs.append(job)
        except Empty:
            return jobs

    def _store(self, jobs: list[_Job]) -> str | None:
        """
        Commit the jobs, or return the reason the disk is currently unwritable.

        The commit is attempted twice. The checkpoint in between frees space in the write-ahead log, and a quota may
        have been raised since the first failure.
        """
        try:
            self._commit(jobs)
        except sqlite3.Error as error:
            if diagnose_sqlite_error(error, self.directory) is None and not is_failed_write(error):
                raise
        else:
            return None
        self._reclaim_space()
        try:
            self._commit(jobs)
        except sqlite3.Error as error:
            obstacle = diagnose_sqlite_error(error, self.directory)
            if obstacle is None:
                raise
            self._reclaim_space()
            return obstacle
        return None

    def _commit(self, jobs: list[_Job]) -> None:
        connection = self.file.connection
        connection.execute("BEGIN IMMEDIATE")
        for job in jobs:
            if job.cluster_id is not None:
                self.file.put_fact("cluster", job.cluster_id)
            if job.write is not None:
                self.file.apply_write(job.write)
        self._failpoint("raft.before_commit")
        connection.execute("COMMIT")
        self._failpoint("raft.after_commit")

    def _reclaim_space(self) -> None:
        if self.file.connection.in_transaction:
            self.file.connection.execute("ROLLBACK")
        self._checkpoint()

    def _checkpoint_if_due(self) -> None:
        """Checkpoint if enough was written. This runs after the writes are reported, so no caller waits for it."""
        if self.file.written_bytes - self._bytes_at_checkpoint >= _CHECKPOINT_AFTER_BYTES:
            self._checkpoint()

    def _checkpoint(self) -> None:
        """Checkpoint explicitly, because SQLite's automatic checkpoint hides a failed fsync and retries later."""
        self._bytes_at_checkpoint = self.file.written_bytes
        checkpoint_if_possible(self.file.connection, self.directory)
