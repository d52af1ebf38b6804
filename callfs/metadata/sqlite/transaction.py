"""Applies commands inside an SQLite transaction: gathers facts, runs the decision, and applies its effects."""

from __future__ import annotations

import json
import sqlite3
from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate, takewhile
from types import MappingProxyType
from typing import Any

from callfs import paths
from callfs.metadata.commands import (
    Command,
    Condemn,
    Condemned,
    CreateDirectory,
    CreateFile,
    DropGarbage,
    ForgetCondemned,
    IssueLink,
    Move,
    PostponeReplication,
    Purged,
    PurgeLinks,
    PutFile,
    Remove,
    TakeApart,
)
from callfs.metadata.decisions.effects import Retention
from callfs.metadata.decisions.imports import ClearImport
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import LOCAL_KIND, unpacked
from callfs.metadata.sqlite import queries, statements
from callfs.metadata.sqlite.effects import EFFECTS
from callfs.metadata.sqlite.facts import SqliteFacts
from callfs.metadata.sqlite.rows import REMOVED, ROOT
from callfs.metadata.sqlite.transaction_cache import MOST_KNOWN, TransactionCache

# ruff: noqa: S608 -- statements are built only from constants and "?" placeholders


PURGE_LINKS = f"DELETE FROM links WHERE token_hash IN ({sql.OLD_LINKS})"

_MOST_EXPECTED = 4096
_CLEAR_INODE = (
    sql.unlink(sql.OF_INODE),
    sql.unqueue(sql.OF_INODE),
    statements.drop_contents(sql.OF_INODE),
    sql.unname_blobs(sql.OF_INODE),
    sql.REMOVE_INODE,
)


RULES = 2
"""The latest rules version; see :class:`callfs.metadata.decisions.facts.Facts`."""


class Transaction:
    """
    The executor for commands in one transaction or savepoint.

    A rejected command writes nothing, so a batch does not need a savepoint per command. After any other failure,
    the caller must roll back and discard this object. It can then rerun each command with its own savepoint and
    :class:`Transaction`, so that only the failing command has no effect.

    :param connection: a connection with an open transaction.
    :param rules: the rules version; see :class:`callfs.metadata.decisions.facts.Facts`.
    """

    def __init__(self, connection: sqlite3.Connection, rules: int) -> None:
        self._view = TransactionCache(connection)
        self._facts = SqliteFacts(self._view, rules)

    def expect(self, commands: Iterable[Command[Any]]) -> None:
        """Load the paths that upcoming commands will need, in batches. The commands do not have to be applied."""
        asked = [getattr(command, name) for command in commands for name in _PATHS.get(type(command), ())]
        # The limit counts path segments, because each path also loads its ancestors.
        self._view.look_up(asked[: bisect_right([*accumulate(map(paths.depth, asked))], _MOST_EXPECTED)])

    def apply(self, command: Command[Any]) -> Any:
        """
        Apply a command.

        :return: the command's result.
        :raises callfs.errors.CallFSError: the command was rejected and wrote nothing.
        :raises sqlite3.Error: the database failed. The caller must roll back.
        """
        if len(self._view.known) > MOST_KNOWN:
            self._view.invalidate()
        kind = type(command)
        sweep = _SWEEPS.get(kind)
        if sweep is not None:
            return sweep(self._view, command)
        decision = DECISIONS[kind](command, self._facts)
        for effect in decision.effects:
            EFFECTS[type(effect)](self._view, effect)
        return decision.result

    def flush(self) -> None:
        """Execute the deferred writes. Call this before committing the transaction or releasing the savepoint."""
        self._view.flush()


_MOST_LEVELS = 64
_MOST_LIFTED = 4


def take_apart(
    connection: sqlite3.Connection,
    top: bytes | str,
    limit: int,
    remove: Callable[[Sequence[tuple[bytes | str]]], None],
) -> int:
    """
    Delete inodes below the directory ``top``, children before their parents.

    Deeply nested directories are first moved directly below ``top``, which bounds the depth of the descent.

    :param limit: the maximum number of inodes to delete.
    :param remove: deletes the inodes with the given IDs.
    :return: the number of inodes deleted, which is less than ``limit`` if nothing is left. If moving deep
        directories used up the step's budget, the result is ``limit``.
    """
    way, count, lifted = [top], 0, 0
    while count < limit:
        if lifted > _MOST_LIFTED * limit:
            return limit
        rows = connection.execute(statements.ENTRIES, (way[-1], limit - count)).fetchall()
        files = [(row[0],) for row in takewhile(lambda row: not row[1], rows)]
        if files:
            remove(files)
            count += len(files)
        elif rows and len(way) > _MOST_LEVELS:
            connection.execute(statements.DETACH, (top, unpacked(rows[0][0]), rows[0][0]))
            lifted += 1
        elif rows:
            way.append(rows[0][0])
        elif len(way) > 1:
            remove([(way.pop(),)])
            count += 1
        else:
            break
    return count


def _take_apart(view: TransactionCache, command: TakeApart) -> Purged:
    retention = Retention(command.at, command.garbage_not_before_at)
    statement = statements.bury(sql.OF_INODE)

    def remove(ids: Sequence[tuple[bytes | str]]) -> None:
        times = (LOCAL_KIND, retention.local_at, retention.elsewhere_at)
        view.connection.executemany(statement, [(*times, *id_) for id_ in ids])
        for clearing in _CLEAR_INODE:
            view.connection.executemany(clearing, ids)

    return Purged(take_apart(view.connection, REMOVED, command.limit, remove))


def _purge_links(view: TransactionCache, command: PurgeLinks) -> Purged:
    cursor = view.connection.execute(
        PURGE_LINKS,
        (command.expired_before_at, command.used_before_at, command.expired_before_at, command.limit),
    )
    return Purged(cursor.rowcount)


def _drop_garbage(view: TransactionCache, command: DropGarbage) -> Purged:
    cursor = view.connection.execute(
        "DELETE FROM garbage WHERE id IN (SELECT value FROM json_each(?))", (json.dumps(command.ids),)
    )
    return Purged(cursor.rowcount)


def _condemn(view: TransactionCache, command: Condemn) -> Condemned:
    named = queries.named_blobs(view.connection, command.blob_ids)
    doomed = tuple(blob_id for blob_id in dict.fromkeys(command.blob_ids) if blob_id not in named)
    view.connection.executemany(
        sql.ADD_CONDEMNED,
        [(blob_id, command.at) for blob_id in doomed],
    )
    view.filled.condemned = True
    return Condemned(doomed)


def _forget_condemned(view: TransactionCache, command: ForgetCondemned) -> Purged:
    cursor = view.connection.execute(sql.FORGET_CONDEMNED, (command.before_at,))
    return Purged(cursor.rowcount)


def _postpone(view: TransactionCache, command: PostponeReplication) -> Purged:
    values = (command.due_at, command.by, command.blob_id)
    return Purged(view.connection.execute(sql.POSTPONE, values).rowcount)


def _clear_import(view: TransactionCache, command: ClearImport) -> Purged:
    if queries.unfinished_import(view.connection) != command.import_id:
        return Purged(0)
    view.invalidate()

    def clear(ids: Sequence[tuple[bytes | str]]) -> None:
        for statement in _CLEAR_INODE:
            view.connection.executemany(statement, ids)

    count = take_apart(view.connection, ROOT, command.limit, clear)
    count += view.connection.execute(sql.CLEAR_INSTANCES).rowcount
    for statement in (sql.CLEAR_GARBAGE, sql.CLEAR_CONDEMNED):
        count += view.connection.execute(statement, (command.limit,)).rowcount
    return Purged(count)


_PATHS: Mapping[type[Command[Any]], tuple[str, ...]] = MappingProxyType(
    {
        CreateFile: ("path",),
        PutFile: ("path",),
        CreateDirectory: ("path",),
        Remove: ("path",),
        IssueLink: ("path",),
        Move: ("source", "destination"),
    }
)
"""The fields of each command that hold the paths it looks up."""

_SWEEPS: Mapping[type[Command[Any]], Callable[[TransactionCache, Any], Any]] = MappingProxyType(
    {
        PurgeLinks: _purge_links,
        TakeApart: _take_apart,
        DropGarbage: _drop_garbage,
        Condemn: _condemn,
        ForgetCondemned: _forget_condemned,
        PostponeReplication: _postpone,
        ClearImport: _clear_import,
    }
)
