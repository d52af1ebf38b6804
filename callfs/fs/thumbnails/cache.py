"""
The cache of thumbnails: an SQLite database, whose size is limited by evicting the least recently used entries.

The cache is optional. An error makes it miss, and a damaged database is replaced. All methods block, and are
thread-safe.

While the disks are encrypted, each value is a message that is bound to its name. The database's ``user_version`` is
the key number, and a database with another number is replaced. The context of a value is
``callfs thumbnail <entity tag>``, and its row is named by an HMAC of that context.

Each entry notes its *source*, so that it can be deleted once its file is gone. An entry without one may belong to
any file. It also notes that file's *place*: a digest for each level of its path, so that the places in a tree have
a common prefix and reveal no name. An entry with an empty place is *unchecked*; see
:mod:`callfs.fs.thumbnails.outdated`.
"""

import hashlib
import hmac
import os
import shutil
import sqlite3
import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, suppress
from pathlib import Path

from twisted.logger import Logger

from callfs.encryption.keys import Key
from callfs.encryption.messages import MessageDamaged, context_of, decrypt, encrypt
from callfs.runtime.file_status import exists

FILE_NAME = "thumbnail-cache.sqlite3"
MAX_MEMORY_BYTES = 32 << 20
"""The size limit on a node without a data directory."""
_MARGIN_BYTES = 64 << 20
"""The distance kept from the minimum free space. It covers the entries being written and the write-ahead log."""

# The time of the last use is in a separate table, so that a hit does not rewrite the thumbnail.
_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA auto_vacuum = FULL;
PRAGMA journal_mode = WAL;
PRAGMA journal_size_limit = 0;
PRAGMA synchronous = NORMAL;
PRAGMA secure_delete = ON;
CREATE TABLE IF NOT EXISTS entries (key TEXT PRIMARY KEY, value BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS uses (position INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE);
CREATE TABLE IF NOT EXISTS sources (key TEXT PRIMARY KEY, source BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS places (key TEXT PRIMARY KEY, place BLOB NOT NULL) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_place ON places (place, key);
CREATE TABLE IF NOT EXISTS feed (id INTEGER PRIMARY KEY, cursor TEXT NOT NULL);
"""
_UNCHECKED = """SELECT key, source FROM places INDEXED BY by_place LEFT JOIN sources USING (key)
    WHERE place = x'' AND key > ? ORDER BY key LIMIT ?"""
_LEVEL_BYTES = 8
_TOUCH = "INSERT OR REPLACE INTO uses (key) VALUES (?)"
_OLDEST = "SELECT key FROM uses ORDER BY position LIMIT 1"
_USED_BYTES = """SELECT (page_count - freelist_count) * page_size
    FROM pragma_page_count, pragma_freelist_count, pragma_page_size"""
_log = Logger()


class Cache:
    """
    A mapping of keys to bytes. The database is opened on first use.

    :param directory: the data directory, or ``None`` to cache in memory.
    :param max_bytes: the size limit of the database. 0 disables the cache.
    :param min_free_bytes: returns, for the size of a volume, the free space that the cache must leave.
    :ivar encryption_key: the key for the disks, or ``None`` for plaintext. Set it before each use.
    """

    def __init__(self, directory: Path | None, max_bytes: int, min_free_bytes: Callable[[int], int]) -> None:
        self._path = None if directory is None else directory / FILE_NAME
        self._max_bytes = min(max_bytes, MAX_MEMORY_BYTES) if directory is None else max_bytes
        self._min_free_bytes = min_free_bytes
        self._lock = threading.Lock()
        self._connection: sqlite3.Connection | None = None
        self._is_failing = False
        self.encryption_key: Key | None = None
        self._key: Key | None = None  # the key of the open database

    def get(self, key: str) -> bytes | None:
        """Return the value of a key, or ``None`` if it is not cached."""

        def read(connection: sqlite3.Connection) -> bytes | None:
            name = self._name(key)
            row = connection.execute("SELECT value FROM entries WHERE key = ?", (name,)).fetchone()
            if row is None:
                return None
            if self._has_space():
                connection.execute(_TOUCH, (name,))
            return self._decrypted(context_of("thumbnail", key), row[0])

        return self._in_transaction(read)

    def put(self, key: str, value: bytes, source: bytes = b"") -> bool:
        """Store a value, unless the disk is short of space. Return whether it was stored."""

        def write(connection: sqlite3.Connection) -> bool:
            if has_space := self._has_space():
                name = self._name(key)
                stored = self._encrypted(context_of("thumbnail", key), value)
                connection.execute("INSERT OR REPLACE INTO entries VALUES (?, ?)", (name, stored))
                connection.execute(_TOUCH, (name,))
                stored = self._encrypted(context_of("thumbnail-source", name), source)
                connection.execute("INSERT OR REPLACE INTO sources VALUES (?, ?)", (name, stored))
                connection.execute("INSERT OR REPLACE INTO places VALUES (?, x'')", (name,))
            while connection.execute(_USED_BYTES).fetchone()[0] > self._max_bytes:
                if (oldest := connection.execute(_OLDEST).fetchone()) is None:
                    break
                _delete_entry(connection, oldest[0])
            self._is_failing = False
            return has_space

        return bool(self._in_transaction(write))

    def unchecked(self, after_name: str, limit: int) -> list[tuple[str, bytes | None]]:
        """
        Return a page of the unchecked entries' names, in order, each with its source if that is known.

        :raises OSError: the database can be neither read nor deleted.
        """

        def read(connection: sqlite3.Connection) -> list[tuple[str, bytes | None]]:
            return [
                (name, stored and self._decrypted(context_of("thumbnail-source", name), stored))
                for name, stored in connection.execute(_UNCHECKED, (after_name, limit))
            ]

        return self._work_or_delete(read) or []

    def count(self, limit: int) -> int:
        """Return the number of entries, or ``limit`` if there are more. Raises like :meth:`unchecked`."""
        query = "SELECT count(*) FROM (SELECT 1 FROM uses LIMIT ?)"
        return self._work_or_delete(lambda connection: int(connection.execute(query, (limit,)).fetchone()[0])) or 0

    def cursor(self) -> str | None:
        """Return the last cursor that :meth:`mark_changed` has stored. Raises like :meth:`unchecked`."""
        rows = self._work_or_delete(lambda connection: connection.execute("SELECT cursor FROM feed").fetchall())
        return str(rows[0][0]) if rows else None

    def mark_changed(self, changed_paths: Collection[str], cursor: str) -> None:
        """Make the entries at and below some paths unchecked, and store a cursor. Raises like :meth:`remove`."""

        def mark(connection: sqlite3.Connection) -> bool:
            for start in map(self._place, changed_paths):
                if start:
                    bounds = start, start + b"\xff" * (_LEVEL_BYTES + 1)
                    connection.execute("UPDATE places SET place = x'' WHERE place BETWEEN ? AND ?", bounds)
                else:  # the root, which also covers the entries that have no row yet
                    connection.execute("INSERT OR REPLACE INTO places SELECT key, x'' FROM uses")
            connection.execute("INSERT OR REPLACE INTO feed VALUES (0, ?)", (cursor,))
            return True

        self._work_or_delete(mark)

    def set_places(self, paths_by_name: Mapping[str, str]) -> None:
        """Note the paths of some entries' files. Raises like :meth:`remove`."""

        def write(connection: sqlite3.Connection) -> bool:
            rows = [(self._place(path), name) for name, path in paths_by_name.items()]
            connection.executemany("UPDATE places SET place = ? WHERE key = ?", rows)
            return True

        self._work_or_delete(write)

    def _place(self, path: str) -> bytes:
        key = b""
        if self._key is not None:
            key = hmac.digest(self._key.naming_key, context_of("thumbnail-place", ""), "sha256")
        digest, place = hashlib.blake2b(key=key, digest_size=_LEVEL_BYTES), bytearray()
        for name in filter(None, path.split("/")):
            digest.update(f"/{name}".encode())
            place += digest.digest()
        return bytes(place)

    def remove(self, names: Collection[str]) -> None:
        """
        Delete some entries, and leave no copy of them or of evicted ones in the files.

        :param names: names that :meth:`unchecked` has returned.
        :raises OSError: the database can be neither changed nor deleted.
        """

        def remove(connection: sqlite3.Connection) -> bool | None:
            for name in names:
                _delete_entry(connection, name)
            connection.commit()
            is_busy, _, _ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            return None if is_busy else True

        self._work_or_delete(remove)

    def _work_or_delete[T](self, work: Callable[[sqlite3.Connection], T | None]) -> T | None:
        """Return the result of some work. Without a result, delete the database, or fail if it remains."""
        if (self._path is None or exists(self._path)) and (result := self._in_transaction(work)) is not None:
            return result
        with self._lock:  # the cache is disabled, missing or failing
            self._disconnect()
            for suffix in ("-wal", "") if self._path else ():
                Path(f"{self._path}{suffix}").unlink(missing_ok=True)
        return None

    def _encrypted(self, context: bytes, value: bytes) -> bytes:
        return value if self._key is None else encrypt(self._key, context, value)

    def _decrypted(self, context: bytes, stored: bytes) -> bytes | None:
        try:
            return stored if self._key is None else decrypt(self._key, context, stored)
        except MessageDamaged:
            return None

    def discard_outdated(self) -> None:
        """Delete the database if it was written under another key, even if the cache is disabled."""
        with self._lock:
            self._disconnect()  # it stays closed, because workers are forked after the call at startup
            with suppress(sqlite3.Error, OSError):
                if self._stored_key_number() == _number(self.encryption_key):
                    return
            self._delete()

    def _stored_key_number(self) -> int | None:
        """Return the key number of the closed database, or ``None`` if it has no file."""
        if self._path is None or not exists(self._path):
            return None
        with closing(sqlite3.connect(self._path, timeout=0)) as connection:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
            return int(connection.execute("PRAGMA user_version").fetchone()[0])

    def _name(self, key: str) -> str:
        """Return the name of a key's row, which in an encrypted cache does not reveal the file."""
        if self._key is None:
            return key
        return hmac.digest(self._key.naming_key, context_of("thumbnail", key), "sha256")[:16].hex()

    def release_space(self, is_urgent: bool) -> None:
        """Delete the database if the disk is short of space, or if a write has already been refused."""
        with self._lock, suppress(OSError):
            if self._path is not None and exists(self._path) and (is_urgent or not self._has_space()):
                self._disconnect()
                self._delete()

    def close(self) -> None:
        """Close the database."""
        with self._lock:
            self._disconnect()

    def _has_space(self) -> bool:
        if self._path is None:
            return True
        usage = shutil.disk_usage(self._path.parent)
        return usage.free > self._min_free_bytes(usage.total) + _MARGIN_BYTES

    def _in_transaction[T](self, work: Callable[[sqlite3.Connection], T]) -> T | None:
        if not self._max_bytes:
            return None
        with self._lock:
            try:
                with self._connect() as connection:
                    return work(connection)
            except (sqlite3.Error, OSError) as error:
                if not self._is_failing:
                    _log.warn(
                        "the thumbnail cache failed: {reason}", event="thumbnail_cache_failed", reason=str(error)
                    )
                self._is_failing = True
                self._disconnect()
                if getattr(error, "sqlite_errorname", "").startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                    self._delete()
                return None

    def _connect(self) -> sqlite3.Connection:
        key = self.encryption_key  # another thread sets it
        # An operator may have deleted the file.
        if _number(key) != _number(self._key) or (self._path is not None and not exists(self._path)):
            self._disconnect()
        if self._connection is None:
            if self._path is not None and self._stored_key_number() != _number(key):
                self._delete()
                os.close(os.open(self._path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
            self._connection = sqlite3.connect(self._path or ":memory:", timeout=0, check_same_thread=False)
            self._connection.executescript(f"{_SCHEMA}PRAGMA user_version = {_number(key)};")
            self._key = key
        return self._connection

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _delete(self) -> None:
        for suffix in ("-wal", "") if self._path else ():
            with suppress(OSError):
                os.unlink(f"{self._path}{suffix}")


def _delete_entry(connection: sqlite3.Connection, name: str) -> None:
    connection.execute("DELETE FROM entries WHERE key = ?", (name,))
    connection.execute("DELETE FROM uses WHERE key = ?", (name,))
    connection.execute("DELETE FROM sources WHERE key = ?", (name,))
    connection.execute("DELETE FROM places WHERE key = ?", (name,))


def _number(key: Key | None) -> int:
    return 0 if key is None else key.number
