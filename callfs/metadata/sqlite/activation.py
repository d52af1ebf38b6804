"""The switch of a database from format 2 to format 3."""

import sqlite3

from callfs.metadata.commands import Activate
from callfs.metadata.sqlite.transaction import Transaction

FORMAT_2 = 4
"""The ``user_version`` of a format 2 database, and of a new one before its activation."""
FORMAT_3 = 5
"""The ``user_version`` of an activated database. Older versions refuse to open it."""


def is_activated(connection: sqlite3.Connection) -> bool:
    """Return whether the database has format 3."""
    return bool(connection.execute("PRAGMA user_version").fetchall()[0][0] >= FORMAT_3)


def activate(connection: sqlite3.Connection) -> None:
    """Switch to format 3 in the open transaction."""
    transaction = Transaction(connection)
    transaction.apply(Activate(at=0))
    transaction.flush()
    connection.execute(f"PRAGMA user_version = {FORMAT_3}")
