"""
The lock table: the part of the replicated state that holds the cluster's locks.

A *claim* lists keys and joins the queue of each key when its entry is applied. It holds its keys once it is first
in all of those queues. Every queue is in log order, so claims cannot deadlock, and the position in the log serves
as the fencing token.

A claim belongs to a *session*, which corresponds to one run of a node and is renewed periodically. The leader ends
a session that has not been renewed for too long, which removes all of its claims.
"""

import sqlite3
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from callfs.locks.raft.commands import (
    MAX_BATCH_SIZE,
    EndSession,
    LockCommand,
    LockRequest,
    QueuePosition,
    Release,
    Renew,
    UnknownLockCommand,
    decode_commands,
    encode_results,
)

_SCHEMA = """
CREATE TABLE IF NOT EXISTS lock_sessions (
    session BLOB    NOT NULL PRIMARY KEY,
    heard   INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE IF NOT EXISTS lock_claims (
    place   INTEGER NOT NULL PRIMARY KEY,
    claim   BLOB    NOT NULL UNIQUE,
    session BLOB    NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS lock_claims_by_session ON lock_claims (session);

CREATE TABLE IF NOT EXISTS lock_lines (
    key   TEXT    NOT NULL,
    place INTEGER NOT NULL,
    PRIMARY KEY (key, place)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS lock_lines_by_place ON lock_lines (place);
"""

_HAS_EARLIER_CLAIM = """SELECT 1 FROM lock_lines mine WHERE mine.place = ? AND EXISTS (
    SELECT 1 FROM lock_lines earlier WHERE earlier.key = mine.key AND earlier.place < mine.place) LIMIT 1"""
_FIRST_IN_QUEUE = """SELECT c.place, c.claim FROM lock_lines l JOIN lock_claims c ON c.place = l.place
    WHERE l.key = ? ORDER BY l.place LIMIT 1"""
_ALL_HELD = """SELECT claim, place FROM lock_claims c WHERE NOT EXISTS (
    SELECT 1 FROM lock_lines mine JOIN lock_lines earlier
    ON earlier.key = mine.key AND earlier.place < mine.place WHERE mine.place = c.place)"""
_KEYS_OF_SESSION = """SELECT DISTINCT key FROM lock_lines
    WHERE place IN (SELECT place FROM lock_claims WHERE session = ?) ORDER BY key"""
_END_SESSION = (
    "DELETE FROM lock_lines WHERE place IN (SELECT place FROM lock_claims WHERE session = ?)",
    "DELETE FROM lock_claims WHERE session = ?",
    "DELETE FROM lock_sessions WHERE session = ?",
)


class LockChanges(msgspec.Struct, frozen=True):
    """
    The lock changes that the lock service must react to.

    :param held: the claims that have been granted, with their positions.
    :param renewed: the sessions that were renewed, with the index of the renewing entry.
    :param ended: the sessions that were ended.
    :param all_claims: all existing claims if the whole state was replaced, otherwise ``None``. After a replacement,
        ``held`` has all granted claims and ``renewed`` has all sessions.
    """

    held: dict[bytes, int] = msgspec.field(default_factory=dict)
    renewed: dict[bytes, int] = msgspec.field(default_factory=dict)
    ended: set[bytes] = msgspec.field(default_factory=set)
    all_claims: frozenset[bytes] | None = None


class LockTable:
    """
    The state machine that applies lock commands to the tables of the replicated state.

    :ivar changed: called on the reactor thread with each set of committed changes. The lock service sets it.
    """

    schema = _SCHEMA
    unknown_command_error: type[Exception] = UnknownLockCommand

    def __init__(self) -> None:
        self.changed: Callable[[LockChanges], None] = lambda changes: None
        self._changes = LockChanges()

    def transaction_started(self) -> None:
        """Discard the changes of an earlier transaction that was rolled back."""
        self._changes = LockChanges()

    def apply(self, connection: sqlite3.Connection, index: int, command: bytes) -> bytes:
        """
        Apply an entry's commands in the open transaction. Runs in a thread.

        :raises UnknownLockCommand: the entry does not hold known lock commands.
        """
        entry = _Entry(connection, index)
        results = [
            entry.execute(number, lock_command) for number, lock_command in enumerate(decode_commands(command))
        ]
        # Merge the changes only after all commands have succeeded, because a failed entry is rolled back.
        self._changes.held.update(entry.changes.held)
        self._changes.renewed.update(entry.changes.renewed)
        self._changes.ended.update(entry.changes.ended)
        return encode_results(results)

    def committed(self) -> None:
        """Report the committed changes. Runs on the reactor thread."""
        changes, self._changes = self._changes, LockChanges()
        if changes != LockChanges():
            self.changed(changes)

    def replaced(self, connection: sqlite3.Connection) -> None:
        """Reload all claims after the whole state was replaced."""
        held = dict(connection.execute(_ALL_HELD).fetchall())
        renewed = dict(connection.execute("SELECT session, heard FROM lock_sessions").fetchall())
        all_claims = frozenset(row[0] for row in connection.execute("SELECT claim FROM lock_claims").fetchall())
        self._changes = LockChanges(held, renewed, set(), all_claims)


class _Entry:
    """The application of one log entry."""

    def __init__(self, connection: sqlite3.Connection, index: int) -> None:
        self._connection = connection
        self._index = index
        self.changes = LockChanges()

    def execute(self, number: int, lock_command: LockCommand) -> QueuePosition | None:
        """Execute a command. ``number`` is its position in the entry."""
        match lock_command:
            case LockRequest():
                return self._claim(self._index * MAX_BATCH_SIZE + number, lock_command)
            case Release():
                self._release(lock_command)
            case Renew():
                self._renew(lock_command.session)
            case EndSession():
                self._end(lock_command)
        return None

    def _claim(self, position: int, lock_command: LockRequest) -> QueuePosition:
        self._renew(lock_command.session)
        self._connection.execute(
            "INSERT INTO lock_claims (place, claim, session) VALUES (?, ?, ?)",
            (position, lock_command.claim, lock_command.session),
        )
        self._connection.executemany(
            "INSERT OR IGNORE INTO lock_lines (key, place) VALUES (?, ?)",
            [(key, position) for key in lock_command.keys],
        )
        return QueuePosition(position, self._is_first(position))

    def _release(self, lock_command: Release) -> None:
        rows = self._rows("SELECT place FROM lock_claims WHERE claim = ?", lock_command.claim)
        if not rows:
            return
        position = rows[0][0]
        self._connection.executemany(
            "DELETE FROM lock_lines WHERE key = ? AND place = ?", [(key, position) for key in lock_command.keys]
        )
        if not self._rows("SELECT 1 FROM lock_lines WHERE place = ? LIMIT 1", position):
            self._connection.execute("DELETE FROM lock_claims WHERE place = ?", (position,))
            self.changes.held.pop(lock_command.claim, None)
        self._grant_next(lock_command.keys)

    def _end(self, lock_command: EndSession) -> None:
        rows = self._rows("SELECT heard FROM lock_sessions WHERE session = ?", lock_command.session)
        if not rows or (lock_command.heard is not None and rows[0][0] > lock_command.heard):
            return
        key_rows = self._rows(_KEYS_OF_SESSION, lock_command.session)
        for statement in _END_SESSION:
            self._connection.execute(statement, (lock_command.session,))
        self.changes.renewed.pop(lock_command.session, None)
        self.changes.ended.add(lock_command.session)
        self._grant_next(key for (key,) in key_rows)

    def _renew(self, session: bytes) -> None:
        self._connection.execute(
            "INSERT OR REPLACE INTO lock_sessions (session, heard) VALUES (?, ?)", (session, self._index)
        )
        self.changes.renewed[session] = self._index

    def _grant_next(self, keys: Iterable[str]) -> None:
        """Grant each claim that is now first in the queues of all of its keys."""
        for key in keys:
            rows = self._rows(_FIRST_IN_QUEUE, key)
            if rows and self._is_first(rows[0][0]):
                self.changes.held[rows[0][1]] = rows[0][0]

    def _is_first(self, position: int) -> bool:
        return not self._rows(_HAS_EARLIER_CLAIM, position)

    def _rows(self, statement: str, *values: object) -> list[Any]:
        return self._connection.execute(statement, values).fetchall()
