"""
Applies a batch of commands in one transaction, and determines the outcome when the disk fails.

On a full disk, only commands that add nothing are applied, using space that is reserved for them. Commands that
free space, especially file removals, are therefore never rejected for lack of space.
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from twisted.python.failure import Failure

from callfs.errors import CallFSError, InternalError, OutcomeUnknown
from callfs.metadata.commands import (
    Command,
    LockPath,
    Move,
)
from callfs.metadata.sqlite.disk import DatabaseDisk, has_free_pages
from callfs.metadata.sqlite.errors import failed_before_commit_frame, is_contended, is_environmental
from callfs.metadata.sqlite.transaction import Transaction
from callfs.runtime.failpoints import Failpoint

_CHECKPOINT_AFTER_CHANGES = 2000
_CHECKPOINT_AFTER_COMMITS = 64
"""
A small commit writes about a dozen pages. Frequent checkpoints keep the log short, so that commits soon overwrite
it instead of extending it, which makes their fsync much faster.
"""
_RESTART_AFTER_FRAMES = 16_384
_OVERWRITE_ATTEMPTS = 3
_KEPT_RESERVE_BYTES = 2 << 20
"""The part of the reserve that only the commands which add nothing may use."""
_INCREMENT_COMMIT_COUNTER = "UPDATE store SET settled = settled + 1"
_DATA_VERSION = "PRAGMA data_version"
"""Returns a value that changes whenever another connection has committed."""
_FREEING_NOTHING = (Move, LockPath)
"""These are rejected while the disk is full, like the commands that need space, to preserve the reserve."""

Outcome = Any
"""A command's result, or a ``Failure``."""


class _NotCommitted(Exception):
    """
    Raised when a transaction fails.

    :param client_error: the error to report for the transaction's commands.
    :param was_full: whether lack of space was the only cause. Nothing was changed, and the transaction can be
        retried.
    """

    def __init__(self, client_error: CallFSError, cause: sqlite3.Error, was_full: bool = False) -> None:
        super().__init__(str(cause))
        self.client_error = client_error
        self.cause = cause
        self.was_full = was_full


class GroupCommit:
    """
    Commits batches of commands on one connection. Only one thread may use it at a time.

    :param connection: the only connection that writes and checkpoints.
    :param report: called with database errors.
    :param log_failure: called from an ``except`` clause for programming errors, with a log format and its fields.
    :param failpoint: called at the named steps of a commit.
    :ivar is_full: whether the disk was full at the last attempt.
    :ivar count: the number of commits that have changed the database, or have tried to.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        disk: DatabaseDisk,
        *,
        report: Callable[[sqlite3.Error], None],
        log_failure: Callable[..., None],
        failpoint: Failpoint,
    ) -> None:
        self._connection = connection
        self._disk = disk
        self._report = report
        self._log_failure = log_failure
        self._failpoint = failpoint
        self._changes_at_checkpoint = 0
        self._commits_since_checkpoint = 0
        self._current: Transaction | None = None
        # Only a successful commit sets this, so that no rolled back change stays in a cache.
        self._previous: Transaction | None = None
        self._data_version: object = None
        self.is_full = False
        self.count = 0

    def begin(self) -> bool:
        """
        Begin a transaction.

        :return: false if another process still holds the lock after the busy timeout.
        :raises sqlite3.Error: any other failure.
        """
        try:
            self._connection.execute("BEGIN IMMEDIATE")
        except sqlite3.Error as error:
            if is_contended(error):
                return False
            if not self._disk.is_full(error):
                raise
            # The disk is full. The first commit attempt fails the same way, and later attempts have more space.
        return True

    def execute(self, commands: Sequence[Command[Any]]) -> tuple[list[Outcome], bool]:
        """
        Apply commands in the open transaction and commit it.

        :return: the outcome of each command, and whether the transaction was committed.
        """
        outcomes: list[Outcome] = [None] * len(commands)
        indexes: list[int] = list(range(len(commands)))
        was_already_full = self.is_full
        if self.is_full:
            self.is_full = not (self._disk.has_free_space() or self._has_free_pages())
        results: list[Outcome] = []
        committed = False
        for _ in self._attempts():
            if self.is_full:
                indexes = self._reject_additions(commands, indexes, outcomes)
            if not indexes:
                self._roll_back()
                return outcomes, False
            try:
                results = self._commit([commands[index] for index in indexes])
            except _NotCommitted as failed:
                results = [Failure(failed.client_error) for _ in indexes]
                if not (failed.was_full and (self.is_full or was_already_full)):
                    self._report(failed.cause)
                if not failed.was_full:
                    break
                self.is_full = True
            else:
                committed = True
                break
        for index, outcome in zip(indexes, results, strict=True):
            outcomes[index] = outcome
        return outcomes, committed

    def _has_free_pages(self) -> bool:
        try:
            return has_free_pages(self._connection)
        except sqlite3.Error:
            return False

    def _attempts(self) -> Iterator[None]:
        """Yield once per commit attempt, freeing more disk space before each retry."""
        yield
        # After a checkpoint the log restarts and reuses its own space.
        self._checkpoint()
        yield
        while self._disk.reserve.release():
            self._checkpoint()
            yield

    def _reject_additions(
        self, commands: Sequence[Command[Any]], indexes: list[int], outcomes: list[Outcome]
    ) -> list[int]:
        """Reject the commands that would consume the reserve, and return the indexes of the others."""
        rejected = [
            index
            for index in indexes
            if commands[index].needs_space or isinstance(commands[index], _FREEING_NOTHING)
        ]
        if not rejected:
            return indexes
        error = self._disk.disk_full_error()
        for index in rejected:
            denied = Transaction(self._connection).permission_error(commands[index])
            outcomes[index] = Failure(denied or error)
        return [index for index in indexes if outcomes[index] is None]

    def _commit(self, commands: Sequence[Command[Any]]) -> list[Outcome]:
        """
        Apply the commands and commit.

        :raises _NotCommitted: the transaction failed.
        """
        try:
            if not self._connection.in_transaction:
                self._connection.execute("BEGIN IMMEDIATE")
            before = self._connection.total_changes
            outcomes = self._apply_all(commands)
            has_changed = self._connection.total_changes != before
            if has_changed:
                self._count_commit()
        except sqlite3.Error as error:
            self._roll_back()
            raise _NotCommitted(self._disk.to_client_error(error), error, self._disk.is_full(error)) from error
        self._failpoint("metadata.before_commit")
        try:
            self._connection.execute("COMMIT")
        except sqlite3.Error as error:
            self._roll_back()
            if failed_before_commit_frame(error) and self._disk.is_full(error):
                raise _NotCommitted(self._disk.disk_full_error(), error, was_full=True) from error
            if self._overwrite_failed_commit() or failed_before_commit_frame(error):
                raise _NotCommitted(self._disk.to_client_error(error), error) from error
            unknown = OutcomeUnknown("the metadata store failed while saving this change")
            raise _NotCommitted(unknown, error) from error
        if has_changed:  # other commits add nothing to the log
            self._commits_since_checkpoint += 1
        self._previous = self._current
        self._failpoint("metadata.after_commit")
        return outcomes

    def _count_commit(self) -> None:
        """Count this commit for :meth:`callfs.metadata.sqlite.database_file.DatabaseFile.check_log_belongs`."""
        self.count += 1
        self._connection.execute(_INCREMENT_COMMIT_COUNTER)
        if not self._commits_since_checkpoint:
            # Force the unchanged header page into the log.
            (version,) = self._connection.execute("PRAGMA user_version").fetchall()[0]
            self._connection.execute(f"PRAGMA user_version = {version}")

    def _apply_all(self, commands: Sequence[Command[Any]]) -> list[Outcome]:
        """
        Apply commands in the open transaction.

        :raises sqlite3.Error: the disk, memory or a lock failed. The caller must roll back the whole transaction.
        """
        try:
            return self._apply_batched(commands)
        except Exception as error:
            _raise_environmental(error)
            self._current = None
            # One command failed. Rerun each under a savepoint so that the others still take effect.
            self._connection.execute("ROLLBACK")
            self._connection.execute("BEGIN IMMEDIATE")
            return [self._apply_with_savepoint(command) for command in commands]

    def _apply_batched(self, commands: Sequence[Command[Any]]) -> list[Outcome]:
        transaction = self._current = self._resume() or Transaction(self._connection)
        transaction.prefetch(commands)
        outcomes: list[Outcome] = []
        for command in commands:
            try:
                outcomes.append(transaction.apply(command))
            except CallFSError:
                outcomes.append(Failure())
        transaction.flush()
        return outcomes

    def _resume(self) -> Transaction | None:
        """Return the executor of the previous commit, if its cache is small and still matches the database."""
        previous, self._previous = self._previous, None
        version, self._data_version = self._data_version, self._connection.execute(_DATA_VERSION).fetchall()
        return previous if previous and version == self._data_version and previous.is_small else None

    def _apply_with_savepoint(self, command: Command[Any]) -> Outcome:
        """Apply one command under its own savepoint."""
        self._connection.execute("SAVEPOINT command")
        transaction = Transaction(self._connection)
        try:
            result = transaction.apply(command)
            transaction.flush()
        except CallFSError:
            outcome: Outcome = Failure()
        except Exception as error:
            _raise_environmental(error)
            self._log_failure("metadata command {name} failed", name=type(command).__name__)
            outcome = Failure(InternalError("the metadata store couldn't apply this change; nothing was changed"))
        else:
            self._connection.execute("RELEASE command")
            return result
        self._connection.execute("ROLLBACK TO command")
        self._connection.execute("RELEASE command")
        return outcome

    def _roll_back(self) -> None:
        """Roll back, unless the error has already rolled back the transaction."""
        if self._connection.in_transaction:
            try:
                self._connection.execute("ROLLBACK")
            except sqlite3.Error:
                self._log_failure("rollback of a metadata transaction failed")

    def _overwrite_failed_commit(self) -> bool:
        """
        Ensure that a failed commit can never take effect, and return whether that succeeded.

        SQLite treats the commit as rolled back, but all of its frames may be in the write-ahead log, and crash
        recovery would then apply them. A new commit overwrites those frames.
        """
        for _ in range(_OVERWRITE_ATTEMPTS):
            try:
                self._connection.execute("BEGIN IMMEDIATE")
                self._connection.execute(_INCREMENT_COMMIT_COUNTER)
                self._connection.execute("COMMIT")
            except sqlite3.Error:
                self._roll_back()
            else:
                return True
        return False

    def checkpoint_if_due(self) -> None:
        """
        Checkpoint the write-ahead log if enough has changed or the disk is full. Readers never checkpoint.

        The writer calls this after responding, so that no client waits for it. If readers have long prevented the
        log from restarting, the checkpoint briefly waits for them.
        """
        changes = self._connection.total_changes - self._changes_at_checkpoint
        is_due = changes >= _CHECKPOINT_AFTER_CHANGES or self._commits_since_checkpoint >= _CHECKPOINT_AFTER_COMMITS
        if self.is_full or is_due:
            while self._checkpoint() and self._release_for_free_pages():
                pass

    def _release_for_free_pages(self) -> bool:
        """
        Release a step of the reserve if only a checkpoint keeps additions from using the free pages.

        The log can hold pages beyond the end of the database file. It cannot restart until the file has grown.
        """
        reserve = self._disk.reserve
        return (
            self.is_full
            and reserve.held_bytes > _KEPT_RESERVE_BYTES
            and self._has_free_pages()
            and reserve.release()
        )

    def _checkpoint(self) -> bool:
        """Checkpoint the log, and return whether that failed for lack of space."""
        self._changes_at_checkpoint = self._connection.total_changes
        self._commits_since_checkpoint = 0
        try:
            frames = self._connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()[0][1]
            # Do not truncate on a full disk, where the log's allocated space is needed for writing.
            if frames > _RESTART_AFTER_FRAMES and not self.is_full:
                self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        except sqlite3.Error as error:
            if not self.is_full:
                self._report(error)
            return self._disk.is_full(error)
        return False


def _raise_environmental(error: Exception) -> None:
    if isinstance(error, sqlite3.Error) and is_environmental(error):
        raise error
