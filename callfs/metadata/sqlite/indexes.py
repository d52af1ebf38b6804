"""Creates the indexes of :mod:`callfs.metadata.sql.indexes`."""

import sqlite3

from callfs.metadata.sql.indexes import definitions
from callfs.metadata.sqlite.statements import SELECTIONS
from callfs.metadata.upgrade_progress import log_missing_index


def has_index(connection: sqlite3.Connection, name: str) -> bool:
    """Return whether the database has an index."""
    return bool(connection.execute("SELECT 1 FROM main.sqlite_schema WHERE name = ?", (name,)).fetchall())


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
