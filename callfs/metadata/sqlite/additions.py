"""
Additions to schema 4, which older versions ignore.

A database with these additions still has schema 4 until format 3 is activated. Until then, Raft nodes of both
versions can exchange snapshots.
"""

import sqlite3

from callfs.metadata.sql.indexes import definitions
from callfs.metadata.sqlite.statements import SELECTIONS
from callfs.metadata.upgrade_progress import log_missing_index

_LINK_TERMS = "ALTER TABLE links ADD COLUMN terms TEXT"
"""``terms`` is a JSON object that describes what a link allows beyond a single file download."""
_RECORDS = "CREATE TABLE {}records (key TEXT NOT NULL PRIMARY KEY, value BLOB NOT NULL) STRICT, WITHOUT ROWID"

ADDITIONS_SQL = f"{_LINK_TERMS};\n{_RECORDS.format('')};\n"
"""The statements to run after the schema in a new database."""
EMPTY_RECORDS_SQL = _RECORDS.format("temp.")
"""The statement that lets a read-only connection query a database without the record table."""


def lacks_link_terms(connection: sqlite3.Connection) -> bool:
    """Return whether the database lacks the column for link terms."""
    return not connection.execute("SELECT 1 FROM pragma_table_info('links') WHERE name = 'terms'").fetchall()


def lacks_records(connection: sqlite3.Connection) -> bool:
    """Return whether the database lacks the record table."""
    return not connection.execute("SELECT 1 FROM main.sqlite_schema WHERE name = 'records'").fetchall()


def has_index(connection: sqlite3.Connection, name: str) -> bool:
    """Return whether the database has an index."""
    return bool(connection.execute("SELECT 1 FROM main.sqlite_schema WHERE name = ?", (name,)).fetchall())


def add_missing(connection: sqlite3.Connection) -> None:
    """Make the additions that the database lacks."""
    if lacks_link_terms(connection):
        connection.execute(_LINK_TERMS)
    if lacks_records(connection):
        connection.execute(_RECORDS.format(""))


def add_indexes(connection: sqlite3.Connection) -> None:
    """Create the missing indexes with one commit. A node must start without them, such as on a full disk."""
    missing = {name: text for name, text in definitions(SELECTIONS).items() if not has_index(connection, name)}
    if not missing:
        return
    statements = "".join(f"CREATE INDEX {name} {text};" for name, text in missing.items())
    try:
        connection.executescript(f"BEGIN IMMEDIATE; {statements} COMMIT")
    except sqlite3.DatabaseError as error:
        connection.rollback()
        log_missing_index(", ".join(missing), str(error))
