"""
Columns that were added without changing the schema version.

Each column is nullable and older versions ignore it. A database with these columns therefore has the same format,
and nodes of both versions can exchange snapshots.
"""

from __future__ import annotations

import sqlite3

_COLUMNS = (("links", "terms", "TEXT"),)
"""``terms`` is a JSON object that describes what a link allows beyond a single file download."""


def _statement(table: str, name: str, kind: str) -> str:
    return f"ALTER TABLE {table} ADD COLUMN {name} {kind}"


ADD_COLUMNS_SQL = "".join(f"{_statement(*each)};\n" for each in _COLUMNS)
"""The statements to run after the schema in a new database."""


def missing_columns(connection: sqlite3.Connection) -> tuple[tuple[str, str, str], ...]:
    """Return the table, name and type of each column that the database lacks."""
    found = "SELECT 1 FROM pragma_table_info(?) WHERE name = ?"
    return tuple(each for each in _COLUMNS if not connection.execute(found, each[:2]).fetchall())


def add_columns(connection: sqlite3.Connection) -> None:
    """Add the missing columns."""
    for each in missing_columns(connection):
        connection.execute(_statement(*each))
