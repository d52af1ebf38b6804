"""
Brings a database of any older format to format 8, in one transaction or by one rename.

The result depends only on the database, so equal Raft states stay equal. Tables that belong to the caller are kept.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from callfs import paths
from callfs.formats import FORMAT, check_format
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.sql.rows import unpack_id
from callfs.metadata.sqlite.transaction import Transaction
from callfs.metadata.upgrade_progress import log_upgraded
from callfs.migrations.sqlite import paths_to_tree
from callfs.migrations.stores.changes import changes
from callfs.runtime.durable_files import sync_path
from callfs.runtime.failpoints import Failpoint

_OFFSET = 2
"""A database's ``user_version`` exceeds its format by this much. The versions 1 and 2 were never released."""
USER_VERSION = FORMAT + _OFFSET
"""The mark of a current database. Every release refuses a higher one than its own."""

_LINK_TERMS = "ALTER TABLE links ADD COLUMN terms TEXT"
_RECORDS = """CREATE TABLE IF NOT EXISTS records (key TEXT NOT NULL PRIMARY KEY, value BLOB NOT NULL)
    STRICT, WITHOUT ROWID"""


def format_of(user_version: int) -> int:
    """Return the format of a database."""
    return user_version - _OFFSET


def check_version(path: Path, user_version: int, read_only: bool) -> None:
    """
    Check that a database is current, or can be upgraded. The version of an empty file is 0.

    :raises StoreUnusable: it is not.
    """
    if user_version and format_of(user_version) < 1:
        raise StoreUnusable(f"the database {path} has schema {user_version}, which no released CallFS version uses")
    check_format(format_of(user_version), f"the database {path}", StoreUnusable, may_upgrade=not read_only)


def upgrade(path: Path, connect: Callable[[], sqlite3.Connection], schema: str, failpoint: Failpoint) -> None:
    """
    Upgrade a database durably, unless it is current or empty. An interruption leaves it as it was.

    :param connect: opens a connection that may write.
    :param schema: the SQL that creates the tables of a new database.
    :param failpoint: called with ``metadata.upgrading`` just before the upgrade takes effect.
    :raises StoreUnusable: the file cannot be replaced.
    :raises sqlite3.Error: the database is damaged, or its disk failed or is full.
    """
    with closing(connect()) as connection:
        version = connection.execute("PRAGMA user_version").fetchall()[0][0]
        if version in (0, USER_VERSION):
            return
        if format_of(version) > 1:
            connection.execute("BEGIN IMMEDIATE")
            _convert(connection)
            failpoint("metadata.upgrading")
            connection.execute("COMMIT")
            log_upgraded()
            return
        # Remove the write-ahead log, which SQLite would otherwise apply to the upgraded file.
        if connection.execute("PRAGMA journal_mode = DELETE").fetchall()[0][0] != "delete":
            raise StoreUnusable(f"the database {path} is in use by another process: stop it and start again")
    _replace(path, schema, failpoint)
    log_upgraded()


def _replace(path: Path, schema: str, failpoint: Failpoint) -> None:
    new = path.with_name(path.name + "-upgrade")
    try:
        # A power failure must not resurrect the old log next to the new database.
        sync_path(path.parent)
        paths_to_tree.copy(path, new, schema, _convert)
        failpoint("metadata.upgrading")
        os.replace(new, path)
        sync_path(path.parent)
    except OSError as error:
        raise StoreUnusable(f"can't upgrade the database {path}: {error.strerror}") from error


def _convert(connection: sqlite3.Connection) -> None:
    """Upgrade a database that has at least the tables of format 2, in the open transaction."""
    if not connection.execute("SELECT 1 FROM pragma_table_info('links', 'main') WHERE name = 'terms'").fetchall():
        connection.execute(_LINK_TERMS)
    connection.execute(_RECORDS)
    rows = connection.execute("SELECT inode_id, kind FROM replications ORDER BY blob_id").fetchall()
    transaction = Transaction(connection)
    queue = [(unpack_id(id_), kind) for id_, kind in rows]
    is_raft_state = connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'raft_state'").fetchall()
    for change in changes(transaction.facts.chain(paths.ROOT)[0], queue, with_keys=not is_raft_state):
        transaction.write(change(transaction.facts))
    transaction.flush()
    connection.execute("DROP TABLE main.replications")
    connection.execute("UPDATE store SET settled = settled + 1")
    connection.execute(f"PRAGMA user_version = {USER_VERSION}")
