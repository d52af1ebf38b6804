"""
The Raft log file: SQLite in WAL mode, with an fsync on every commit and a checksum in every row.

::

    facts     identity (node ID and disk ID), hard_state, point (the compaction point), cluster, format
              (that of the entries), and takeover-N (the node's part in the upgrade to format N)
    runs      the entries after the compaction point; each batch is one row with one checksum

SQLite recovers from a torn write at the end of its write-ahead log. Any other corruption makes the file unusable.
That includes a bad checksum, and a bad frame that SQLite would mistake for the end although later commits follow. A
node that continued with a damaged log could vote twice or lose acknowledged entries.
"""

import hashlib
import os
import sqlite3
import zlib
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from callfs.errors import CannotTakePart
from callfs.formats import FORMAT, check_format
from callfs.ids import TokenBytes, new_store_id
from callfs.raft.durability import UNLIMITED
from callfs.raft.membership import NO_MEMBERSHIP
from callfs.raft.messages import Entry
from callfs.raft.types import HardState, PersistedState, SnapshotMeta, Write
from callfs.runtime.copy_on_write import set_copy_on_write
from callfs.runtime.durable_files import make_directories, sync_path
from callfs.runtime.sqlite_space import checkpoint_if_possible
from callfs.runtime.sqlite_wal import first_lost_frame

FILE_NAME = "log.sqlite3"
APPLICATION_ID = 0x4341524C
"""The SQLite application ID of every CallFS Raft log (``CARL`` in ASCII)."""

_SCHEMA = f"""
BEGIN IMMEDIATE;
CREATE TABLE facts (name TEXT PRIMARY KEY, value BLOB NOT NULL, checksum BLOB NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE runs (
    last INTEGER PRIMARY KEY, first INTEGER NOT NULL, entries BLOB NOT NULL, checksum INTEGER NOT NULL
) STRICT;
PRAGMA application_id = {APPLICATION_ID};
PRAGMA user_version = {FORMAT};
COMMIT;
"""
_TAKEOVER = f"takeover-{FORMAT}"
"""The name of a fact. The next upgrade must not find the outcome of this one."""
_WAL_SIZE_LIMIT_BYTES = 64 * 1024 * 1024
_CHECKSUM_BYTES = 8
_PAGE_BYTES = 4096


_encode = msgspec.msgpack.Encoder().encode
_RUN: msgspec.msgpack.Decoder[tuple[Entry, ...]] = msgspec.msgpack.Decoder(tuple[Entry, ...])


class LogUnusable(CannotTakePart):
    """The log cannot be used. The message tells the operator what is wrong and what to do."""


class DiskIdentity(msgspec.Struct, frozen=True, array_like=True):
    """
    The node and the disk that a log belongs to.

    :param disk_id: a random ID, generated when the file is created.
    """

    node_id: str
    disk_id: str


class StoredLog(msgspec.Struct, frozen=True):
    """
    The content of the log file.

    :param cluster_id: the ID of the cluster that the node has accepted messages from, or an empty string.
    :param format: the format of the entries, or 0 if the log does not record it.
    :param takeover: the value of :meth:`LogFile.store_takeover`, which is opaque to this layer.
    """

    identity: DiskIdentity
    cluster_id: str
    saved: PersistedState
    format: int
    takeover: bytes


def _checksum(*parts: bytes) -> bytes:
    return hashlib.blake2b(b"".join(parts), digest_size=_CHECKSUM_BYTES).digest()


def _run_checksum(first: int, last: int, data: bytes) -> int:
    """Return the CRC-32 of a run. It is five times faster than a digest, and sufficient to detect bit rot."""
    return zlib.crc32(data, zlib.crc32(b"%d %d " % (first, last)))


class LogFile:
    """
    The log file and its single connection, for use by one thread at a time.

    The process holds an exclusive lock on the file from :meth:`open` on.

    :param directory: ``raft.data_dir``, which is created if it does not exist.
    :param node_id: this node's ID. A log that belongs to another node is rejected.
    """

    def __init__(self, directory: Path, node_id: str) -> None:
        self.path = directory / FILE_NAME
        self._node_id = node_id
        self._connection: sqlite3.Connection | None = None
        self.written_bytes = 0
        """The approximate total number of bytes written, allowing for whole pages."""
        # An upper bound on the stored indexes. It remains valid after a rollback.
        self._max_index = UNLIMITED

    @property
    def connection(self) -> sqlite3.Connection:
        """The open SQLite connection."""
        assert self._connection is not None
        return self._connection

    def open(self, token_bytes: TokenBytes) -> StoredLog:
        """
        Open or create the file. This blocks.

        :param token_bytes: generates the disk ID.
        :raises LogUnusable: the file is damaged, is in use, belongs to another node or program, or cannot be
            created.
        """
        try:
            self._prepare_directory()
            self._check_write_ahead_log()
            self._connection = self._connect()
            self._sync()
            self._check_or_create_schema(token_bytes)
            return self._load()
        except sqlite3.Error as error:
            self.close()
            raise self._translate_error(error) from error
        except OSError as error:
            self.close()
            raise LogUnusable(f"can't use the raft log {self.path}: {error.strerror}") from error
        except LogUnusable:
            self.close()
            raise

    def close(self) -> None:
        """Close the file."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def apply_write(self, write: Write) -> None:
        """
        Execute one write in the open transaction, in the order that :class:`callfs.raft.types.Write` specifies.

        :raises sqlite3.Error: the write failed, and the transaction must not be committed.
        """
        if write.discard_log:
            self.connection.execute("DELETE FROM runs")
        if write.point is not None:
            self.put_fact("point", write.point)
            self.connection.execute("DELETE FROM runs WHERE last <= ?", (write.point.index,))
        if write.entries:
            if write.entries[0].index <= self._max_index:
                self._truncate(write.entries[0].index)
            self._put_run(write.entries)
            self._max_index = max(self._max_index, write.entries[-1].index)
        if write.hard_state is not None:
            self.put_fact("hard_state", write.hard_state)

    def store_takeover(self, status: bytes) -> None:
        """Durably store this node's part in an upgrade, and mark the file so that earlier formats refuse it."""
        with self.connection:
            self.connection.execute("BEGIN IMMEDIATE")
            self.put_fact(_TAKEOVER, status)
            self.connection.execute(f"PRAGMA user_version = {FORMAT}")

    def restart(self, write: Write) -> StoredLog:
        """Durably execute a write that discards all entries, and give the log the current format."""
        with self.connection:
            self.connection.execute("BEGIN IMMEDIATE")
            self.apply_write(write)
            self._put_format()
        return self._load()

    def _put_format(self) -> None:
        self.put_fact("format", FORMAT)
        self.connection.execute(f"PRAGMA user_version = {FORMAT}")

    def _truncate(self, index: int) -> None:
        """
        Delete the stored entries from ``index`` on. A run that starts before ``index`` keeps its earlier entries.
        """
        overlapping = "SELECT first, last, entries, checksum FROM runs WHERE last >= ? ORDER BY last LIMIT 1"
        for row in self.connection.execute(overlapping, (index,)).fetchall():
            kept = tuple(entry for entry in self._decode_run(*row) if entry.index < index)
            self.connection.execute("DELETE FROM runs WHERE last >= ?", (index,))
            if kept:
                self._put_run(kept)

    def _put_run(self, entries: tuple[Entry, ...]) -> None:
        first, last, data = entries[0].index, entries[-1].index, _encode(entries)
        self.written_bytes += len(data) + _PAGE_BYTES
        self.connection.execute(
            "INSERT INTO runs (last, first, entries, checksum) VALUES (?, ?, ?, ?)",
            (last, first, data, _run_checksum(first, last, data)),
        )

    def put_fact(self, name: str, value: Any) -> None:
        """Store a named value in the ``facts`` table."""
        data = msgspec.msgpack.encode(value)
        self.written_bytes += _PAGE_BYTES
        self.connection.execute(
            "INSERT INTO facts (name, value, checksum) VALUES (?1, ?2, ?3) "
            "ON CONFLICT (name) DO UPDATE SET value = ?2, checksum = ?3",
            (name, data, _checksum(name.encode(), data)),
        )

    def _prepare_directory(self) -> None:
        directory = self.path.absolute().parent
        make_directories(directory)
        set_copy_on_write(directory, False)
        descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.close(descriptor)
        sync_path(directory)

    def _check_write_ahead_log(self) -> None:
        lost = first_lost_frame(self.path)
        if lost is not None:
            raise self._damaged(f"frame {lost} of its write-ahead log is corrupt, and durable commits follow it")

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(
            f"file:{quote(str(self.path.absolute()))}?mode=rw",
            uri=True,
            timeout=0,
            isolation_level=None,
            check_same_thread=False,
        )
        try:
            # With a single connection, the lock is acquired once and held, and no shared memory is needed.
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
            mode = connection.execute("PRAGMA journal_mode = WAL").fetchall()[0][0]
            connection.execute("PRAGMA synchronous = FULL")
            connection.execute("PRAGMA wal_autocheckpoint = 0")
            connection.execute(f"PRAGMA journal_size_limit = {_WAL_SIZE_LIMIT_BYTES}")
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("COMMIT")
        except sqlite3.Error:
            connection.close()
            raise
        if mode != "wal":
            connection.close()
            raise LogUnusable(
                f"the file system of {self.path} doesn't support SQLite's write-ahead log: use a local disk"
            )
        return connection

    def _sync(self) -> None:
        """
        Make the file's current content durable.

        A process that was killed during a commit may have left a complete commit that exists only in the page
        cache. This node is about to acknowledge the entries it finds, so they must survive a power failure.
        """
        # A checkpoint fsyncs the write-ahead log before copying it into the database.
        checkpoint_if_possible(self.connection, self.path.parent)

    def _check_or_create_schema(self, token_bytes: TokenBytes) -> None:
        version = self.connection.execute("PRAGMA user_version").fetchall()[0][0]
        application = self.connection.execute("PRAGMA application_id").fetchall()[0][0]
        tables = self.connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()[0][0]
        if application == 0 and version == 0 and tables == 0:
            self.connection.executescript(_SCHEMA)
        elif application != APPLICATION_ID:
            raise LogUnusable(f"{self.path} is the database of another program")
        check_format(version, f"the raft log {self.path}", LogUnusable, may_upgrade=True)
        found = self.connection.execute("PRAGMA quick_check(1)").fetchall()[0][0]
        if found != "ok":
            raise self._damaged(str(found))
        if not self.connection.execute("SELECT count(*) FROM facts WHERE name = 'identity'").fetchall()[0][0]:
            self._create_identity(token_bytes)

    def _create_identity(self, token_bytes: TokenBytes) -> None:
        # A crash may have occurred right after the schema was created, but no data is ever stored without an
        # identity.
        others = self.connection.execute(
            "SELECT (SELECT count(*) FROM facts) + (SELECT count(*) FROM runs)"
        ).fetchall()[0][0]
        if others:
            raise self._damaged("it has no identity")
        self.connection.execute("BEGIN IMMEDIATE")
        self.put_fact("identity", DiskIdentity(self._node_id, new_store_id(token_bytes)))
        self._put_format()
        self.connection.execute("COMMIT")

    def _load(self) -> StoredLog:
        identity = self._load_fact("identity", DiskIdentity, None)
        assert identity is not None
        if identity.node_id != self._node_id:
            raise LogUnusable(
                f"the raft log {self.path} belongs to node {identity.node_id!r}, but this node is "
                f"{self._node_id!r}: check raft.data_dir and raft.node_id"
            )
        point = self._load_fact("point", SnapshotMeta, SnapshotMeta(0, 0, NO_MEMBERSHIP))
        hard_state = self._load_fact("hard_state", HardState, HardState(0, None, 0))
        saved = PersistedState(
            hard_state=hard_state, point=point, entries=self._load_entries(point.index), applied=point.index
        )
        self._max_index = saved.entries[-1].index if saved.entries else point.index
        return StoredLog(
            identity,
            self._load_fact("cluster", str, ""),
            saved,
            self._load_fact("format", int, 0),
            self._load_fact(_TAKEOVER, bytes, b""),
        )

    def _load_fact[T](self, name: str, kind: type[T], default: Any) -> T:
        rows = self.connection.execute("SELECT value, checksum FROM facts WHERE name = ?", (name,)).fetchall()
        if not rows:
            value: T = default
            return value
        data, checksum = rows[0]
        if checksum != _checksum(name.encode(), data):
            raise self._damaged(f"bad checksum of {name}")
        try:
            return msgspec.msgpack.decode(data, type=kind)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise self._damaged(f"{name} can't be read") from error

    def _load_entries(self, compacted_index: int) -> tuple[Entry, ...]:
        entries: list[Entry] = []
        for row in self.connection.execute("SELECT first, last, entries, checksum FROM runs ORDER BY last"):
            # The first run may start before the compaction point.
            run = [entry for entry in self._decode_run(*row) if entry.index > compacted_index]
            expected = compacted_index + len(entries) + 1
            if run and run[0].index != expected:
                raise self._damaged(f"entry {expected} is missing")
            entries += run
        return tuple(entries)

    def _decode_run(self, first: int, last: int, data: bytes, checksum: int) -> tuple[Entry, ...]:
        if checksum != _run_checksum(first, last, data):
            raise self._damaged(f"bad checksum of entries {first} to {last}")
        try:
            run = _RUN.decode(data)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise self._damaged(f"entries {first} to {last} can't be read: {error}") from error
        if [entry.index for entry in run] != list(range(first, last + 1)):
            raise self._damaged(f"the row for entries {first} to {last} contains other entries")
        return run

    def _translate_error(self, error: sqlite3.Error) -> LogUnusable:
        code: int = getattr(error, "sqlite_errorcode", -1) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return LogUnusable(
                f"the raft log {self.path} is in use by another process: stop it, or give this node a "
                "raft.data_dir of its own"
            )
        if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
            return self._damaged(str(error))
        return LogUnusable(f"can't use the raft log {self.path}: {error}")

    def _damaged(self, problem: str) -> LogUnusable:
        return LogUnusable(
            f"the raft log {self.path} is damaged ({problem}), so this node can't participate in the cluster. "
            f"Remove the node from the cluster ('callfs cluster remove {self._node_id}', on another node), move "
            f"the directory {self.path.parent} aside, start the node with an empty one, and join it again "
            "('callfs cluster join')"
        )
