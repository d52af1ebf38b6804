"""
Converts the state of a two-way sync. Releases 0.6.0 and 0.7.0 both wrote version 1, and refuse any later one.

A table exists only once it has had a row.
"""
# ruff: noqa: S608 - the names of tables and columns are constants

import sqlite3

from callfs.cli.two_way.planning.values import ABSENT, LocalEntry, is_file, weak_identity

VERSION = 2
"""The ``user_version`` of the database."""

_ADDED_COLUMNS = {"base": ("identity", "ctime"), "local": ("identity",), "pending": ("identity",)}
"""The columns that 0.6.0 lacked. Where it has replaced a row of 0.7.0, they are null."""


def version_of(database: sqlite3.Connection) -> int:
    """Return the version of a state, or 0 if the database is new."""
    return int(database.execute("PRAGMA user_version").fetchone()[0])


def convert(database: sqlite3.Connection) -> None:
    """Bring a state to :data:`VERSION` in one transaction. The caller must be its only writer."""
    if version_of(database) >= VERSION:
        return
    with database:
        database.execute("BEGIN IMMEDIATE")
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master")}
        _update_columns(database, tables)
        if {"base", "local"} <= tables:
            _identify_files(database)
        if "settings" in tables:
            _rename_birth(database)
        if {"settings", "destroyed"} <= tables:
            _recall_sent(database, tables)
        database.execute(f"PRAGMA user_version = {VERSION}")


def _update_columns(database: sqlite3.Connection, tables: set[str]) -> None:
    for table in tables & _ADDED_COLUMNS.keys():
        present = {row[1] for row in database.execute(f"PRAGMA table_info({table})")}
        for column in _ADDED_COLUMNS[table]:
            if column not in present:
                database.execute(f"ALTER TABLE {table} ADD COLUMN {column}")
            database.execute(f"UPDATE {table} SET {column} = 0 WHERE {column} IS NULL")


def _identify_files(database: sqlite3.Connection) -> None:
    """Identify the files that 0.6.0 has scanned, so that a rename since then needs no transfer."""
    rows = database.execute(
        "SELECT key, digest, local.inode, mtime FROM local JOIN base USING (key, digest, identity) "
        "WHERE identity = 0"
    ).fetchall()
    for path, digest, inode, mtime in rows:
        if is_file(digest):
            identity = weak_identity(LocalEntry(digest, inode, mtime=mtime))
            database.execute("UPDATE base SET identity = ? WHERE key = ?", (identity, path))


def _rename_birth(database: sqlite3.Connection) -> None:
    """Keep the birth of the database's own inode. 0.7.0 stored one for each inode, because 0.6.0 updated none."""
    own = "'birth of ' || (SELECT value FROM settings WHERE key = 'identity')"
    database.execute(f"UPDATE settings SET key = 'birth' WHERE key = {own}")
    database.execute("DELETE FROM settings WHERE key LIKE 'birth of %'")


def _recall_sent(database: sqlite3.Connection, tables: set[str]) -> None:
    """List the deletions and overwrites on the server that 0.6.0 has only counted, so that they can be undone."""
    database.execute("CREATE TABLE IF NOT EXISTS sent (key TEXT PRIMARY KEY, digest, at) WITHOUT ROWID")
    if database.execute("SELECT 1 FROM settings WHERE key = 'established' UNION SELECT 1 FROM sent").fetchall():
        return
    digests = dict(database.execute("SELECT key, digest FROM remote")) if "remote" in tables else {}
    for key, at in database.execute("SELECT key, value FROM destroyed").fetchall():
        side, _, path = key.partition(":")
        if side == "remote":
            database.execute("INSERT INTO sent VALUES (?, ?, ?)", (path, digests.get(path, ABSENT), at))
