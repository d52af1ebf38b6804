"""Executes the log's commands on a node's copy of the replicated state."""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol

from callfs.cluster.interfaces import Outcome, Step
from callfs.errors import CallFSError, InternalError
from callfs.metadata.commands import Command
from callfs.metadata.raft.codec import (
    UnknownCommand,
    decode_command,
    encode_error,
    encode_result,
)
from callfs.metadata.raft.sessions import NEW_CLIENT, Sessions
from callfs.metadata.sqlite.errors import primary_code
from callfs.metadata.sqlite.transaction import Transaction

METADATA = b"m"
"""The first byte of a metadata command. Each other part of the state has its own prefix byte."""

_DETERMINISTIC_CODES = frozenset(
    [
        sqlite3.SQLITE_CONSTRAINT,
        sqlite3.SQLITE_ERROR,
        sqlite3.SQLITE_MISMATCH,
        sqlite3.SQLITE_RANGE,
        sqlite3.SQLITE_TOOBIG,
    ]
)
"""The SQLite result codes that depend only on the statement and the data, and so are the same on every node."""


class Halted(Exception):
    """Raised when the state machine cannot continue. The node stops."""


class StatePart(Protocol):
    """
    A part of the replicated state other than the metadata.

    :ivar schema: idempotent SQL that creates the part's tables.
    :ivar unknown_command_error: the exception that :meth:`apply` raises for data that is not one of its commands.
    """

    schema: str
    unknown_command_error: type[Exception]

    def transaction_started(self) -> None:
        """
        Discard changes that were applied but not reported as committed. Called on a thread as a transaction begins.
        """

    def apply(self, connection: sqlite3.Connection, index: int, command: bytes) -> bytes:
        """
        Apply a command in the open transaction. Called on a thread. Must not use clocks or randomness.

        :param index: the log index of the command's entry.
        :return: the encoded result.
        :raises sqlite3.Error: the database failed.
        :raises Exception: an instance of :attr:`unknown_command_error` if the data is not one of this part's
            commands.
        """

    def committed(self) -> None:
        """Handle the commit of everything applied since the last call. Called on the reactor thread."""

    def replaced(self, connection: sqlite3.Connection) -> None:
        """Reload after the state was opened or replaced. Called on a thread, and followed by :meth:`committed`."""


class Execution:
    """
    The execution of steps in one transaction.

    :param connection: a connection with an open transaction. The caller must roll back after any exception.
    :param parts: the other parts of the replicated state, keyed by the first byte of their commands.
    :param on_failure: called from an ``except`` clause, on any thread, to report a programming error.
    :param use_savepoints: whether each command gets a savepoint. Execution is faster without them, but then any
        failure other than a rejection aborts the transaction.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        parts: Mapping[bytes, StatePart],
        on_failure: Callable[[], None],
        use_savepoints: bool,
    ) -> None:
        self._connection = connection
        self._parts = parts
        self._on_failure = on_failure
        self._use_savepoints = use_savepoints
        self._transaction = Transaction(connection)
        self._decoded: dict[bytes, Command[Any]] = {}

    def prefetch(self, steps: Sequence[Step]) -> None:
        """Load the data that the upcoming steps will need, in batches."""
        if self._use_savepoints or len(steps) == 1:
            return
        requests = [
            step.request for step in steps if step.request is not None and step.request.client != NEW_CLIENT
        ]
        for request in requests:
            data = request.command
            if data[:1] == METADATA:
                # The command may never be executed, so a decoding error is not fatal yet.
                with suppress(UnknownCommand):
                    self._decoded[data] = decode_command(data[1:])
        if self._decoded:
            self._transaction.prefetch(self._decoded.values())

    def execute_step(self, sessions: Sessions, step: Step) -> Outcome:
        """
        Execute the next step.

        :raises Halted: this version of CallFS does not know the command.
        :raises sqlite3.Error: the disk failed or is full.
        :raises Exception: any unexpected error from the command, if savepoints are disabled.
        """
        request = step.request
        if request is None:
            return None
        return sessions.execute_once(step.index, request, self._execute_command)

    def flush(self) -> None:
        """Execute the deferred writes. Call this before committing the transaction."""
        self._transaction.flush()

    def _execute_command(self, index: int, data: bytes) -> bytes:
        try:
            return (
                self._with_savepoint(index, data) if self._use_savepoints else self._without_savepoint(index, data)
            )
        except UnknownCommand as error:
            raise Halted(
                f"log entry {index} has a command that this CallFS doesn't know ({error}); install the version "
                "that the other nodes run"
            ) from error

    def _without_savepoint(self, index: int, data: bytes) -> bytes:
        """Execute a command. A rejection writes nothing and is returned as the result."""
        if data[:1] != METADATA:
            return self._apply_to_part(index, data)
        command = self._decoded.get(data) or decode_command(data[1:])
        try:
            result = self._transaction.apply(command)
        except CallFSError as rejection:
            return encode_error(rejection)
        return encode_result(result)

    def _with_savepoint(self, index: int, data: bytes) -> bytes:
        """Execute a command under its own savepoint. A deterministic programming error also becomes a result."""
        self._connection.execute("SAVEPOINT command")
        try:
            if data[:1] == METADATA:
                transaction = Transaction(self._connection)
                result = encode_result(transaction.apply(decode_command(data[1:])))
                transaction.flush()
            else:
                result = self._apply_to_part(index, data)
        except CallFSError as rejection:
            result = encode_error(rejection)
        except Exception as error:
            if isinstance(error, UnknownCommand) or not is_deterministic(error):
                raise
            self._on_failure()
            result = encode_error(
                InternalError("the metadata store couldn't apply this change; nothing was changed")
            )
        else:
            self._connection.execute("RELEASE command")
            return result
        self._connection.execute("ROLLBACK TO command")
        self._connection.execute("RELEASE command")
        return result

    def _apply_to_part(self, index: int, data: bytes) -> bytes:
        part = self._parts.get(data[:1])
        if part is None:
            raise UnknownCommand(f"kind {data[:1]!r}")
        try:
            return part.apply(self._connection, index, data[1:])
        except part.unknown_command_error as error:
            raise UnknownCommand(str(error)) from None


def is_deterministic(error: Exception) -> bool:
    """Return whether every node gets the same error, making it the command's result. Otherwise this node halts."""
    if isinstance(error, sqlite3.Error):
        return primary_code(error) in _DETERMINISTIC_CODES
    return not isinstance(error, (MemoryError, OSError, RecursionError, Halted))
