"""
An emergency reserve of disk space, held in tables of filler rows. Everything in this module blocks.

A deletion writes rows too, so it fails on a full disk. Dropping a table returns its space at once. The tables are
not part of the schema, and nothing depends on their presence.
"""

from contextlib import suppress

from psycopg import errors

from callfs.metadata.postgres.connection import Connection

_TABLES = [f"callfs_reserve_{number}" for number in range(8)]
_FILLER = "SELECT repeat('x', 1000) AS filler FROM generate_series(1, 1800)"
"""About 2 MiB, in rows that are too short to be compressed."""
_PRESENT = "SELECT relname FROM pg_class WHERE relname = ANY(%s) AND pg_table_is_visible(oid)"


def _present(connection: Connection) -> set[str]:
    return {name for (name,) in connection.execute(_PRESENT, (_TABLES,)).fetchall()}


def refill(connection: Connection) -> None:
    """Create the missing tables, as far as the space and the role's privileges allow."""
    # Another node may be creating them too.
    with suppress(errors.DiskFull, errors.InsufficientPrivilege, errors.DuplicateTable, errors.UniqueViolation):
        for table in sorted(set(_TABLES) - _present(connection)):
            connection.execute(f"CREATE TABLE {table} AS {_FILLER}")


def release(connection: Connection) -> bool:
    """Drop one table, and return whether there was one."""
    if present := _present(connection):
        connection.execute(f"DROP TABLE IF EXISTS {max(present)}")
    return bool(present)
