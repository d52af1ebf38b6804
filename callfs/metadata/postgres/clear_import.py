"""Deletes an unfinished import from the PostgreSQL store, from the leaves up. Nothing else uses such a store."""

from __future__ import annotations

from callfs.metadata.commands import ClearImport, Purged
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.effects import DROP_CONTENTS, REMOVE_INODES, UNLINK, detach_blobs
from callfs.metadata.postgres.export import LOCKED_IMPORT
from callfs.metadata.postgres.statements import Statement, execute_statements
from callfs.metadata.sql import statements as sql
from callfs.model import ROOT_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants

_FIRST_ENTRY = """SELECT c.id, c.parent_id, c.is_directory FROM callfs_tree c
    WHERE c.parent_id = {folder} AND c.name > '' ORDER BY c.parent_id, c.name LIMIT 1"""
_EMPTY = "NOT EXISTS (SELECT 1 FROM callfs_tree c WHERE c.parent_id = i.id)"
_MAX_DEPTH = 16
# Descend from the directory to its first entry, then to that entry's first entry, and so on. The last entry reached
# can be removed, unless the descent stopped at the depth limit. Its following siblings are removed with it, except
# for non-empty directories.
LEAVES = f"""WITH RECURSIVE way AS (
    SELECT f.*, 0 AS depth FROM ({_FIRST_ENTRY.format(folder="%s")}) f
    UNION ALL SELECT f.*, way.depth + 1 FROM way CROSS JOIN LATERAL ({_FIRST_ENTRY.format(folder="way.id")}) f
    WHERE way.is_directory AND way.depth < {_MAX_DEPTH})
    SELECT i.id, NOT i.is_directory OR {_EMPTY} FROM (SELECT * FROM callfs_tree c
    WHERE c.parent_id = (SELECT parent_id FROM way ORDER BY depth DESC LIMIT 1) AND c.name > ''
    ORDER BY c.parent_id, c.name LIMIT %s) i"""
MOVE_TO_TOP = f"""UPDATE callfs_tree SET parent_id = '{ROOT_INODE_ID}', name = replace(id::text, '-', '')
    WHERE id = ANY(%s::uuid[])"""
_CLEAR_QUEUES = tuple(map(adapt_sql, (sql.CLEAR_GARBAGE, sql.CLEAR_CONDEMNED)))


def clear_import(connection: Connection, command: ClearImport) -> Purged:
    """Apply :class:`callfs.metadata.commands.ClearImport`."""
    row = connection.execute(LOCKED_IMPORT).fetchone()
    if row is None or row[0] != command.import_id:
        return Purged(0)
    count = _remove_leaves(connection, command.limit)
    count += sum(connection.execute(text, (command.limit,)).rowcount for text in _CLEAR_QUEUES)
    return Purged(count + connection.execute(adapt_sql(sql.CLEAR_INSTANCES)).rowcount)


def _remove_leaves(connection: Connection, limit: int) -> int:
    """
    Remove inodes, children before their parents. Deeply nested directories are first moved up to the root.

    :return: the number of inodes removed, which is less than ``limit`` if nothing is left. If moving directories
        used up the whole step, the result is ``limit``.
    """
    count = moved = 0
    while count < limit and (entries := connection.execute(LEAVES, (ROOT_INODE_ID, limit - count)).fetchall()):
        if ids := [inode_id for inode_id, is_leaf in entries if is_leaf]:
            removal = (Statement(UNLINK, (ids,)), Statement(REMOVE_INODES, (ids,)))
            execute_statements(connection, [Statement(DROP_CONTENTS, (ids,)), *detach_blobs(ids), *removal])
            count += len(ids)
        elif moved > limit:
            return limit
        else:
            moved += connection.execute(MOVE_TO_TOP, ([inode_id for inode_id, _ in entries],)).rowcount
    return count
