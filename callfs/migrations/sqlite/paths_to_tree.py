"""
Converts a format 1 database, which stored each inode's path, to the current format.

The new database is written next to the old one and renamed over it at the end. An interrupted upgrade therefore
restarts from the intact old database.
"""

import os
import sqlite3
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from callfs.metadata.sqlite.foreign_entries import count_foreign_entries
from callfs.metadata.sqlite.rows import REMOVED, pack_id
from callfs.metadata.sqlite.statements import ADD_TOP
from callfs.metadata.upgrade_progress import UpgradeProgress
from callfs.runtime.durable_files import sync_path

_PROGRESS_INTERVAL_ROWS = 10_000

_COPY_STATEMENTS = (
    "INSERT INTO main.store (id, settled, import_id) SELECT id, settled, import_id FROM old.store",
    """INSERT INTO main.inodes (parent_id, name, id, is_directory, mode, owner, mtime, ctime, created_at,
    generation, content_type, content_id)
    SELECT packed(parent_id), name, converted(id), type = 'directory', mode, owner, mtime, ctime, created_at,
    generation, content_type, packed(content_id) FROM old.inodes ORDER BY parent_id, name""",
    """INSERT INTO main.places (kind, instance_id) SELECT DISTINCT kind, instance_id FROM old.blobs
    WHERE kind = 'localfs' ORDER BY instance_id""",
    """INSERT INTO main.blobs (inode_id, role, blob_id, place, size, sha256) SELECT packed(b.inode_id), b.role,
    b.blob_id, p.number, b.size, b.sha256 FROM old.blobs b JOIN main.places p ON p.kind = b.kind
    AND p.instance_id IS b.instance_id ORDER BY b.inode_id, b.role""",
    """INSERT INTO main.links (token_hash, inode_id, created_by, created_at, expires_at, used_at)
    SELECT token_hash, packed(inode_id), created_by, created_at, expires_at, used_at FROM old.links""",
    "INSERT INTO main.garbage SELECT * FROM old.garbage",
    # Preserve the highest garbage ID ever assigned, even if its row has been deleted.
    "DELETE FROM main.sqlite_sequence WHERE name = 'garbage'",
    "INSERT INTO main.sqlite_sequence (name, seq) SELECT name, seq FROM old.sqlite_sequence",
    "INSERT INTO main.condemned SELECT * FROM old.condemned",
    "INSERT INTO main.instances SELECT * FROM old.instances",
)
_VERIFIED_TABLES = ("inodes", "blobs", "links", "garbage", "condemned", "instances")
_EXTRA_TABLES = """SELECT type, name, sql FROM old.sqlite_schema
    WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite_%' AND tbl_name NOT IN (SELECT name FROM main.sqlite_schema)
    ORDER BY type DESC, rowid"""
"""Selects the replication queue and the extra tables of a Raft state. Tables precede their indexes."""


def copy(old: Path, new: Path, schema: str, finish: Callable[[sqlite3.Connection], None]) -> None:
    """
    Durably copy the contents of a format 1 database into a new database.

    :param old: the source, which must have no write-ahead log. It is not modified.
    :param new: the destination. A file left there by an interrupted upgrade is removed.
    :param schema: the SQL that creates all tables and marks the database.
    :param finish: called with the new database before the commit.
    :raises sqlite3.Error: the disk failed or is full. The new file has been removed.
    :raises OSError: likewise.
    """
    new.unlink(missing_ok=True)
    try:
        _create_like(old, new)
        connection = sqlite3.connect(new, isolation_level=None)
        try:
            _write(connection, old, schema)
            finish(connection)
            connection.execute("COMMIT")
        finally:
            connection.close()
        sync_path(new)
    except BaseException:
        new.unlink(missing_ok=True)
        raise


def _create_like(old: Path, new: Path) -> None:
    """Create an empty file with the same ownership and permissions as ``old``."""
    old_stat = old.stat()
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        for user, group in ((-1, old_stat.st_gid), (old_stat.st_uid, -1)):
            # Only root can transfer ownership.
            with suppress(PermissionError):
                os.fchown(descriptor, user, group)
        os.fchmod(descriptor, stat.S_IMODE(old_stat.st_mode))
    finally:
        os.close(descriptor)


def _write(connection: sqlite3.Connection, old: Path, schema: str) -> None:
    # No journal is needed, because the file is used only after it is complete and fsynced.
    connection.execute("PRAGMA journal_mode = OFF")
    connection.execute("PRAGMA synchronous = OFF")
    connection.execute("PRAGMA cache_size = -65536")
    connection.execute("ATTACH ? AS old", (str(old.absolute()),))
    connection.create_function(
        "packed", 1, lambda text: None if text is None else pack_id(text), deterministic=True
    )
    total = connection.execute("SELECT count(*) FROM old.inodes").fetchall()[0][0]
    connection.create_function("converted", 1, _pack_with_progress(total))
    connection.executescript(f"BEGIN;\n{schema}")
    for statement in _COPY_STATEMENTS:
        connection.execute(statement)
    connection.execute(ADD_TOP, (REMOVED,))
    count_foreign_entries(connection)
    _copy_extra_tables(connection)
    for table in _VERIFIED_TABLES:
        before, after = (
            connection.execute(f"SELECT count(*) FROM {database}.{table}").fetchall()[0][0]  # noqa: S608 -- constants
            for database in ("old", "main")
        )
        if after - (table == "inodes") != before:
            raise sqlite3.DatabaseError(
                f"copying {before} rows of {table} produced {after} rows; the database is damaged"
            )


def _pack_with_progress(total: int) -> Callable[[str], bytes | str]:
    """Return a wrapper for :func:`pack_id` that also reports the upgrade's progress."""
    done, progress = 0, UpgradeProgress()

    def converted(text: str) -> bytes | str:
        nonlocal done
        done += 1
        if done % _PROGRESS_INTERVAL_ROWS == 0:
            progress.report(done, total)
        return pack_id(text)

    return converted


def _copy_extra_tables(connection: sqlite3.Connection) -> None:
    for kind, name, statement in connection.execute(_EXTRA_TABLES).fetchall():
        connection.execute(statement)
        if kind == "table":
            connection.execute(f'INSERT INTO main."{name}" SELECT * FROM old."{name}"')  # noqa: S608 -- a table's name
