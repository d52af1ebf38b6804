"""Applies commands inside an SQLite transaction: gathers facts, runs the decision, and applies its effects."""

import json
import sqlite3
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, takewhile
from typing import Any

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.metadata.commands import (
    ClearImport,
    Command,
    Condemn,
    Condemned,
    DropGarbage,
    ForgetCondemned,
    Purged,
    PurgeLinks,
)
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.table import DECISIONS
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import unpack_id
from callfs.metadata.sqlite import queries, statements
from callfs.metadata.sqlite.effects import EFFECTS
from callfs.metadata.sqlite.facts import SqliteFacts
from callfs.metadata.sqlite.rows import ROOT
from callfs.metadata.sqlite.transaction_cache import MAX_CACHED_PATHS, TransactionCache

# ruff: noqa: S608 -- statements are built only from constants and "?" placeholders


PURGE_LINKS = f"DELETE FROM links WHERE token_hash IN ({sql.OLD_LINKS})"

_MAX_PREFETCH_SEGMENTS = 4096
_MAX_DEPTH = paths.MAX_PATH_BYTES // 2
_MAX_KEPT_ENTRIES = 512
_CLEAR_INODE = (
    sql.delete_links(sql.OF_INODE),
    statements.drop_contents(sql.OF_INODE),
    sql.delete_blobs(sql.OF_INODE),
    sql.REMOVE_INODE,
)


class Transaction:
    """
    The executor for commands in one transaction or savepoint.

    A rejected command writes nothing, so a batch does not need a savepoint per command. After any other failure,
    the caller must roll back and discard this object. It can then rerun each command with its own savepoint and
    :class:`Transaction`, so that only the failing command has no effect.

    After a commit, the object can serve the next transaction, provided that nothing else has changed the database.

    :param connection: a connection with an open transaction.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._cache = TransactionCache(connection)
        self.facts = SqliteFacts(self._cache)
        self._applied = 0

    @property
    def is_small(self) -> bool:
        """Whether the caches are small enough to keep for another transaction."""
        # The ancestors of the deepest path must fit, or each commit in a deep tree would load them again.
        return self._applied < _MAX_KEPT_ENTRIES and len(self._cache.inodes) < _MAX_KEPT_ENTRIES + _MAX_DEPTH

    def prefetch(self, commands: Iterable[Command[Any]]) -> None:
        """Load the paths that upcoming commands will need, in batches. The commands do not have to be applied."""
        needed_paths = [lock for command in commands for lock in command.locks() if lock.startswith(paths.ROOT)]
        # The limit counts path segments, because each path also loads its ancestors.
        self._cache.look_up(
            needed_paths[: bisect_right([*accumulate(map(paths.depth, needed_paths))], _MAX_PREFETCH_SEGMENTS)]
        )

    def apply(self, command: Command[Any]) -> Any:
        """
        Apply a command.

        :return: the command's result.
        :raises callfs.errors.CallFSError: the command was rejected and wrote nothing.
        :raises sqlite3.Error: the database failed. The caller must roll back.
        """
        if len(self._cache.inodes) > MAX_CACHED_PATHS:
            self._cache.invalidate()
        self._applied += 1
        kind = type(command)
        handler = _MAINTENANCE_HANDLERS.get(kind)
        if handler is not None:
            return handler(self._cache, command)
        decision = DECISIONS[kind](command, self.facts)
        self.write(decision.effects)
        return decision.result

    def write(self, effects: Iterable[Effect]) -> None:
        """Apply effects that were decided on :attr:`facts`."""
        for effect in effects:
            EFFECTS[type(effect)](self._cache, effect)

    def permission_error(self, command: Command[Any]) -> PermissionDenied | None:
        """
        Decide a command without applying it, and return the error if its user may not make it.

        A full store reports that error first, because a lack of space starts a purge of the history.
        """
        try:
            if type(command) not in _MAINTENANCE_HANDLERS:
                DECISIONS[type(command)](command, self.facts)
        except Exception as error:
            return error if isinstance(error, PermissionDenied) else None
        return None

    def flush(self) -> None:
        """Execute the deferred writes. Call this before committing the transaction or releasing the savepoint."""
        self._cache.flush()


_MAX_PURGE_DEPTH = 64
_MAX_HOISTS_PER_INODE = 4


def purge_tree(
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
    stack, count, hoisted = [top], 0, 0
    while count < limit:
        if hoisted > _MAX_HOISTS_PER_INODE * limit:
            return limit
        rows = connection.execute(statements.ENTRIES, (stack[-1], limit - count)).fetchall()
        files = [(row[0],) for row in takewhile(lambda row: not row[1], rows)]
        if files:
            remove(files)
            count += len(files)
        elif rows and len(stack) > _MAX_PURGE_DEPTH:
            connection.execute(statements.DETACH, (top, unpack_id(rows[0][0]), rows[0][0]))
            hoisted += 1
        elif rows:
            stack.append(rows[0][0])
        elif len(stack) > 1:
            remove([(stack.pop(),)])
            count += 1
        else:
            break
    return count


def _purge_links(cache: TransactionCache, command: PurgeLinks) -> Purged:
    cursor = cache.connection.execute(
        PURGE_LINKS,
        (command.expired_before_at, command.used_before_at, command.expired_before_at, command.limit),
    )
    return Purged(cursor.rowcount)


def _drop_garbage(cache: TransactionCache, command: DropGarbage) -> Purged:
    cursor = cache.connection.execute(
        "DELETE FROM garbage WHERE id IN (SELECT value FROM json_each(?))", (json.dumps(command.ids),)
    )
    return Purged(cursor.rowcount)


def _condemn(cache: TransactionCache, command: Condemn) -> Condemned:
    referenced = queries.named_blobs(cache.connection, command.blob_ids)
    orphans = tuple(blob_id for blob_id in dict.fromkeys(command.blob_ids) if blob_id not in referenced)
    cache.connection.executemany(
        sql.ADD_CONDEMNED,
        [(blob_id, command.at) for blob_id in orphans],
    )
    cache.non_empty.condemned = True
    return Condemned(orphans)


def _forget_condemned(cache: TransactionCache, command: ForgetCondemned) -> Purged:
    cursor = cache.connection.execute(sql.FORGET_CONDEMNED, (command.before_at,))
    return Purged(cursor.rowcount)


def _clear_import(cache: TransactionCache, command: ClearImport) -> Purged:
    if queries.unfinished_import(cache.connection) != command.import_id:
        return Purged(0)
    cache.invalidate()

    def clear(ids: Sequence[tuple[bytes | str]]) -> None:
        for statement in _CLEAR_INODE:
            cache.connection.executemany(statement, ids)

    count = purge_tree(cache.connection, ROOT, command.limit, clear)
    count += cache.connection.execute(sql.CLEAR_INSTANCES).rowcount
    for statement in (sql.CLEAR_GARBAGE, sql.CLEAR_CONDEMNED):
        count += cache.connection.execute(statement, (command.limit,)).rowcount
    return Purged(count)


_MAINTENANCE_HANDLERS = frozendict[type[Command[Any]], Callable[[TransactionCache, Any], Any]](
    {
        PurgeLinks: _purge_links,
        DropGarbage: _drop_garbage,
        Condemn: _condemn,
        ForgetCondemned: _forget_condemned,
        ClearImport: _clear_import,
    }
)
