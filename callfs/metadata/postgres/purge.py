"""
Purges removed trees and unfinished imports from the PostgreSQL store, from the leaves up.

Several nodes may purge concurrently. Commands that began before a tree was removed may also still move files into
or out of it. The entries that are still where they were seen are therefore locked first, and only then are their
blobs touched. A directory that gained an entry is not empty, and is purged in a later step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from callfs.metadata.commands import ClearImport, Purged, TakeApart
from callfs.metadata.decisions.effects import Retention
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.effects import DROP_CONTENTS, UNLINK, detach_blobs, queue_for_deletion
from callfs.metadata.postgres.export import LOCKED_IMPORT
from callfs.metadata.postgres.lookup import IN_DIRECTORY
from callfs.metadata.postgres.statements import Statement, execute_statements
from callfs.metadata.sql import statements as sql
from callfs.model import REMOVED_INODE_ID, ROOT_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants

_FIRST_ENTRY = """SELECT c.id, c.parent_id, c.is_directory FROM callfs_inodes c
    WHERE c.parent_id = {folder} AND c.name > '' ORDER BY c.parent_id, c.name LIMIT 1"""
_EMPTY = "NOT EXISTS (SELECT 1 FROM callfs_inodes c WHERE c.parent_id = i.id)"
_MAX_DEPTH = 16
# Descend from the directory to its first entry, then to that entry's first entry, and so on. The last entry reached
# can be removed, unless the descent stopped at the depth limit. Its following siblings are removed with it, except
# for non-empty directories.
LEAVES = f"""WITH RECURSIVE way AS (
    SELECT f.*, 0 AS depth FROM ({_FIRST_ENTRY.format(folder="%s")}) f
    UNION ALL SELECT f.*, way.depth + 1 FROM way CROSS JOIN LATERAL ({_FIRST_ENTRY.format(folder="way.id")}) f
    WHERE way.is_directory AND way.depth < {_MAX_DEPTH})
    SELECT i.id, i.parent_id, NOT i.is_directory OR {_EMPTY} FROM (SELECT * FROM callfs_inodes c
    WHERE c.parent_id = (SELECT parent_id FROM way ORDER BY depth DESC LIMIT 1) AND c.name > ''
    ORDER BY c.parent_id, c.name LIMIT %s) i"""
LOCK_ENTRIES = f"SELECT id FROM callfs_inodes WHERE id = ANY(%s::uuid[]) AND {IN_DIRECTORY} ORDER BY id FOR UPDATE"
REMOVE = f"DELETE FROM callfs_inodes i WHERE id = ANY(%s::uuid[]) AND (NOT is_directory OR {_EMPTY})"
MOVE_TO_TOP = """UPDATE callfs_inodes SET parent_id = %s, name = replace(id::text, '-', ''),
    generation = generation + 1
    WHERE id = ANY(%s::uuid[])"""
_CLEAR_QUEUES = tuple(map(adapt_sql, (sql.CLEAR_GARBAGE, sql.CLEAR_CONDEMNED)))

DetachBlobs = Callable[[list[str]], Iterator[Statement]]
"""A function that yields the statements to detach the blobs of the given inodes."""


def purge_removed(connection: Connection, command: TakeApart) -> Purged:
    """Apply :class:`callfs.metadata.commands.TakeApart`."""
    retention = Retention(command.at, command.garbage_not_before_at)
    return Purged(
        _remove_leaves(connection, REMOVED_INODE_ID, command.limit, lambda ids: queue_for_deletion(ids, retention))
    )


def clear_import(connection: Connection, command: ClearImport) -> Purged:
    """Apply :class:`callfs.metadata.commands.ClearImport`."""
    row = connection.execute(LOCKED_IMPORT).fetchone()
    if row is None or row[0] != command.import_id:
        return Purged(0)
    count = _remove_leaves(connection, ROOT_INODE_ID, command.limit, detach_blobs)
    count += sum(connection.execute(text, (command.limit,)).rowcount for text in _CLEAR_QUEUES)
    return Purged(count + connection.execute(adapt_sql(sql.CLEAR_INSTANCES)).rowcount)


def _remove_leaves(connection: Connection, top: str, limit: int, detach: DetachBlobs) -> int:
    """
    Remove inodes below the directory ``top``, children before their parents.

    Deeply nested directories are moved up to ``top`` before their contents are removed.

    :return: the number of inodes removed, which is less than ``limit`` if nothing is left. If moving directories
        used up the whole step, the result is ``limit``.
    """
    count = moved = 0
    while count < limit:
        entries = connection.execute(LEAVES, (top, limit - count)).fetchall()
        if not entries:
            break
        leaves = [entry for entry in entries if entry[2]]
        if leaves:
            count += _remove(connection, leaves, detach)
        elif moved > limit:
            return limit
        else:
            moved += _move_to_top(connection, entries, top)
    return count


def _move_to_top(connection: Connection, entries: Sequence[Sequence[Any]], top: str) -> int:
    """Move directories up to ``top``, named by their IDs. Return how many were still in place to be moved."""
    ids = [row[0] for row in connection.execute(LOCK_ENTRIES, _lock_parameters(entries)).fetchall()]
    return connection.execute(MOVE_TO_TOP, (top, ids)).rowcount if ids else 0


def _lock_parameters(entries: Sequence[Sequence[Any]]) -> tuple[list[str], str]:
    """Return the parameters of ``LOCK_ENTRIES``: the IDs of sibling entries, and the ID of their parent."""
    return [row[0] for row in entries], entries[0][1]


def _remove(connection: Connection, leaves: Sequence[Sequence[Any]], detach: DetachBlobs) -> int:
    """Remove those of the given sibling entries that are still in place, and return their number."""
    ids = [row[0] for row in connection.execute(LOCK_ENTRIES, _lock_parameters(leaves)).fetchall()]
    if ids:
        execute_statements(connection, [Statement(DROP_CONTENTS, (ids,)), *detach(ids), Statement(UNLINK, (ids,))])
    return connection.execute(REMOVE, (ids,)).rowcount if ids else 0
