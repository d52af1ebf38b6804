"""
The files of a node's copy of the replicated state, and their atomic replacement.

The state is one SQLite database in the ``state`` directory, and the pointer file ``current`` holds its name. A new
state never overwrites the old one. It is placed next to it, and the pointer is switched atomically once the new
state is complete and durable.
"""

import hashlib
import os
import sqlite3
from collections.abc import Callable
from importlib import resources
from pathlib import Path

import msgspec

from callfs.cluster.interfaces import SnapshotMeta, StateUnusable
from callfs.ids import TokenBytes
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.errors import is_damaged, is_environmental
from callfs.metadata.sqlite.file_lock import FileLock
from callfs.metadata.sqlite.indexes import add_indexes
from callfs.raft.membership import NO_MEMBERSHIP, Membership
from callfs.runtime.copy_on_write import set_copy_on_write
from callfs.runtime.durable_files import make_directories, sync_path
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.file_status import is_file, matching

STATE_DIRECTORY = "state"
_POINTER = "current"
_STATE = "SELECT applied_index, applied_term, membership FROM raft_state"
_FIRST_ROW = "INSERT INTO raft_state (one, applied_index, applied_term, membership, log_at) VALUES (1, 0, 0, ?, 0)"


def state_schema() -> str:
    """Return the SQL for the tables that a state has in addition to the metadata tables."""
    return (resources.files("callfs.metadata.raft") / "schema/state.sql").read_text("utf-8")


def store_id_of(cluster_id: str) -> str:
    """Return the store ID of a cluster, 32 hex digits."""
    return hashlib.sha256(b"callfs store of " + cluster_id.encode()).hexdigest()[:32]


def read_meta(connection: sqlite3.Connection) -> SnapshotMeta:
    """
    Read the applied index, term and membership of a state.

    :raises StateUnusable: the record is missing or invalid.
    """
    try:
        ((index, term, membership),) = connection.execute(_STATE).fetchall()
        return SnapshotMeta(index, term, msgspec.msgpack.decode(membership, type=Membership))
    except (ValueError, TypeError, msgspec.DecodeError) as error:
        raise StateUnusable(
            "the replicated metadata of this node has no valid applied index; remove the node from the cluster, "
            "empty its raft.data_dir, and join it again"
        ) from error


def write_meta(connection: sqlite3.Connection, meta: SnapshotMeta, log_at: int) -> None:
    """Write the applied index, term, membership and log time in the open transaction."""
    connection.execute(
        "UPDATE raft_state SET applied_index = ?, applied_term = ?, membership = ?, log_at = ?",
        (meta.index, meta.term, msgspec.msgpack.encode(meta.membership), log_at),
    )


def current_state(data_dir: Path) -> Path | None:
    """
    Return the path of the current state in ``raft.data_dir``, or ``None`` if there is none.

    A running daemon may replace the state at any time.
    """
    directory = data_dir / STATE_DIRECTORY
    try:
        return directory / (directory / _POINTER).read_text("ascii").strip()
    except FileNotFoundError:
        return None


class SwitchFailed(StateUnusable):
    """Raised when it is unknown whether the old or the new state will be current after a restart."""


class StateDirectory:
    """
    The state directory.

    :param directory: the ``state`` directory in ``raft.data_dir``, which is created if missing.
    :param token_bytes: the source of randomness for file names, and for the ID that a new database has until it
        joins a cluster.
    :param busy_seconds: the busy timeout of connections that are allowed to wait.
    :param schemas: idempotent SQL that creates additional tables.
    :param failpoint: called at the named steps of a replacement.
    """

    def __init__(
        self,
        directory: Path,
        token_bytes: TokenBytes,
        busy_seconds: float,
        schemas: tuple[str, ...] = (),
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self.directory = directory
        self._token_bytes = token_bytes
        self._busy_seconds = busy_seconds
        self._schemas = schemas
        self._failpoint = failpoint
        self._new_pointer = directory / f"{_POINTER}.new"
        self._lock = FileLock(directory / "state")

    def open(self) -> DatabaseFile:
        """
        Lock the directory, and create or open its database.

        :raises StateUnusable: the existing state cannot be used.
        :raises OSError: the disk failed or is full.
        """
        make_directories(self.directory)
        set_copy_on_write(self.directory, False)
        try:
            self._lock.acquire()
            name = self._current()
            if name is None:
                name = self._new_name()
                self.prepare_database(self.directory / name)
                self.switch_to(name)
            file = self.prepare_database(self.directory / name)
        except StoreUnusable as error:
            self.close()
            raise StateUnusable(str(error)) from error
        except BaseException:
            self.close()
            raise
        self._remove_others(name)
        return file

    def switch_to(self, name: str) -> None:
        """Durably make a database in this directory the current state. The next :meth:`open` removes the others."""
        self._prepare_pointer(name)
        self._switch_pointer()

    def lock(self) -> None:
        """
        Lock the directory, without opening or upgrading its database.

        :raises StateUnusable: another process is using it.
        """
        try:
            self._lock.acquire()
        except StoreUnusable as error:
            raise StateUnusable(str(error)) from error

    def close(self) -> None:
        """Unlock the directory."""
        self._lock.release()

    def replace(self, received: Path, meta: SnapshotMeta, verify: Callable[[DatabaseFile], None]) -> DatabaseFile:
        """
        Durably make a received database the current state. The old files stay until :meth:`discard` is called.

        :param verify: called with the valid database before the switch. It may repair it.
        :raises SwitchFailed: the disk failed, and either the old or the new state is current.
        :raises StateUnusable: the file is not a valid state or does not match ``meta``. Nothing has changed.
        :raises sqlite3.Error: the disk failed or is full. Nothing has changed.
        :raises OSError: likewise.
        """
        name = self._new_name()
        path = self.directory / name
        try:
            os.replace(received, path)
            self._failpoint("arrived")
            file = self._validate(path, meta)
            verify(file)
            sync_path(path)
            self._failpoint("recognised")
            self._prepare_pointer(name)
            self._failpoint("prepared")
        except BaseException:
            _remove(path)
            raise
        try:
            self._switch_pointer()
        except OSError as error:
            raise SwitchFailed(
                f"the disk of the replicated metadata failed while a snapshot was being installed: {error}"
            ) from error
        self._failpoint("switched")
        return file

    def _validate(self, path: Path, meta: SnapshotMeta) -> DatabaseFile:
        try:
            file = self.prepare_database(path)
            connection = file.reader(may_wait=True)
            try:
                found = read_meta(connection)
            finally:
                connection.close()
        except (StoreUnusable, StateUnusable, sqlite3.Error) as error:
            fault = error if isinstance(error, sqlite3.Error) else error.__cause__
            if isinstance(fault, sqlite3.Error) and is_environmental(fault) and not is_damaged(fault):
                raise fault from error
            raise StateUnusable(f"the snapshot that a peer sent isn't a valid CallFS state: {error}") from error
        if found != meta:
            raise StateUnusable(
                f"a peer sent a snapshot up to index {found.index}, but announced index {meta.index}"
            )
        return file

    def discard(self, file: DatabaseFile) -> None:
        """Remove the files of a previous state, which must have no open connections."""
        _remove(file.path)
        self._failpoint("forgotten")

    def prepare_database(self, path: Path) -> DatabaseFile:
        """Create or open a database, and add any missing tables."""
        file = DatabaseFile(path, read_only=False, busy_seconds=self._busy_seconds)
        file.prepare(self._token_bytes, with_indexes=False)
        connection = file.writer(self._busy_seconds)
        try:
            self._add_tables(connection)
            add_indexes(connection)
        finally:
            connection.close()
        return file

    def _add_tables(self, connection: sqlite3.Connection) -> None:
        is_state = connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'raft_state'").fetchall()
        schemas = self._schemas if is_state else (state_schema(), *self._schemas)
        connection.executescript("BEGIN IMMEDIATE;\n" + "\n".join(schemas))
        if not is_state:
            connection.execute(_FIRST_ROW, (msgspec.msgpack.encode(NO_MEMBERSHIP),))
        connection.execute("COMMIT")

    def _current(self) -> str | None:
        try:
            name = (self.directory / _POINTER).read_text("ascii").strip()
        except FileNotFoundError:
            return None
        if not is_file(self.directory / name):
            raise StateUnusable(
                f"the state {self.directory / name} is missing although {self.directory / _POINTER} points to it; "
                "restore it, or remove this node from the cluster, empty its raft.data_dir, and join it again"
            )
        return name

    def _prepare_pointer(self, name: str) -> None:
        self._new_pointer.write_text(name + "\n", "ascii")
        sync_path(self._new_pointer)

    def _switch_pointer(self) -> None:
        os.replace(self._new_pointer, self.directory / _POINTER)
        sync_path(self.directory)

    def _new_name(self) -> str:
        return f"state-{self._token_bytes(8).hex()}.sqlite3"

    def _remove_others(self, name: str) -> None:
        """Remove the files left by a crash during a replacement."""
        for path in matching(self.directory, "state-*.sqlite3*"):
            if not path.name.startswith(name):
                path.unlink(missing_ok=True)


def _remove(database: Path) -> None:
    for suffix in ("", "-wal", "-shm", "-journal"):
        database.with_name(database.name + suffix).unlink(missing_ok=True)
