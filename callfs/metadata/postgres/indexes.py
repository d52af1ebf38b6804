"""Creates and queries the indexes of :mod:`callfs.metadata.sql.indexes`."""

from collections.abc import Sequence

import psycopg

from callfs.metadata.postgres import lookup
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.selections import Selection
from callfs.metadata.sql.indexes import conditions, definitions, index_of
from callfs.metadata.sql.rows import inode_from_row
from callfs.metadata.upgrade_progress import log_missing_index
from callfs.model import Inode

# ruff: noqa: S608 -- statements are built only from constants

_PREFIX = "callfs_"
_CONDITIONS = conditions("'{}'".format, "strpos")
DEFINITIONS = {_PREFIX + name: adapt_sql(text) for name, text in definitions(_CONDITIONS).items()}
_USABLE = """SELECT relname FROM pg_class c JOIN pg_index i ON i.indexrelid = c.oid
    WHERE relname = ANY(%s::name[]) AND indisvalid AND pg_table_is_visible(c.oid)"""
_LOCK = "(x'43414C49'::integer, quote_ident(current_schema())::regnamespace::oid::integer)"


def _usable(connection: Connection, names: list[str]) -> set[str]:
    return {row[0] for row in connection.execute(_USABLE, (names,)).fetchall()}


def add_missing(connection: Connection, is_in_use: bool) -> None:
    """
    Create the missing indexes, unless another node is doing so. A refusal by the server is only logged.

    :param is_in_use: whether other nodes may be writing. The build then does not block them.
    """
    if len(_usable(connection, list(DEFINITIONS))) == len(DEFINITIONS):
        return
    if not connection.execute(f"SELECT pg_try_advisory_lock{_LOCK}").fetchall()[0][0]:
        return
    (timeout,) = connection.execute("SHOW statement_timeout").fetchall()[0]
    connection.execute("SET statement_timeout = 0")  # lock_timeout still limits each wait for other transactions
    manner = "CONCURRENTLY" if is_in_use else ""
    for name in sorted(DEFINITIONS.keys() - _usable(connection, list(DEFINITIONS))):
        try:
            connection.execute(
                f"DROP INDEX {manner} IF EXISTS {name}"
            )  # an interrupted build leaves an invalid one
            connection.execute(f"CREATE INDEX {manner} {name} {DEFINITIONS[name]}")
        except psycopg.Error as error:
            if connection.broken:
                raise
            log_missing_index(name, error.diag.message_primary or str(error))
            break
    connection.execute(f"SELECT set_config('statement_timeout', %s, false), pg_advisory_unlock{_LOCK}", (timeout,))


def query_of(selection: Selection, has_owner: bool) -> str:
    """Return the query for a selection. Its parameters are the owner, if it has one, and the limit."""
    of_owner = "AND owner = %s" if has_owner else ""
    return f"""SELECT {lookup.COLUMNS} FROM (SELECT * FROM callfs_fs_tree WHERE {_CONDITIONS[selection]} {of_owner}
    ORDER BY owner LIMIT %s) i {lookup.BLOB}"""


def select(connection: Connection, selection: Selection, owner: str | None, limit: int) -> Sequence[Inode] | None:
    """Return the inodes of a selection, or ``None`` if they exceed the limit or have no index. Needs a snapshot."""
    if not _usable(connection, [_PREFIX + index_of(selection)]):
        return None
    parameters = (limit + 1,) if owner is None else (owner, limit + 1)
    rows = connection.execute(query_of(selection, owner is not None), parameters).fetchall()
    if len(rows) > limit:
        return None
    path_by_id = lookup.paths_of(connection, [row[0] for row in rows])
    return [inode_from_row(row, path_by_id[row[0]]) for row in rows if row[0] in path_by_id]
