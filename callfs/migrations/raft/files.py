"""
The durable steps of a takeover in ``raft.data_dir``. Everything in this module blocks.

A copy lies next to the old state, and the node's status is a row of the old log. Neither the old state nor an old
entry changes until a copy is chosen. After a crash, every step can be repeated.
"""

import hashlib
import os
import shutil
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from callfs.cluster.interfaces import StateUnusable
from callfs.cluster.log.file import LogFile, StoredLog
from callfs.cluster.snapshots.receiver import INCOMING_DIRECTORY
from callfs.encryption.keys import Keyring
from callfs.ids import TokenBytes
from callfs.metadata.raft.execute import StatePart
from callfs.metadata.raft.snapshots import SNAPSHOT_DIRECTORY, copy_database, verify_inline_content
from callfs.metadata.raft.state_files import STATE_DIRECTORY, StateDirectory, current_state, read_meta, write_meta
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.migrations.raft.election import Copy, Status
from callfs.migrations.raft.tail import apply_tail
from callfs.raft.membership import NO_MEMBERSHIP
from callfs.raft.state import check_persisted_state, load_membership_history
from callfs.raft.types import HardState, PersistedState, SnapshotMeta, Write, reconcile_with_state
from callfs.runtime.durable_files import make_directories, sync_path
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.file_status import is_file, matching

_BUSY_SECONDS = 10.0
_NO_STATE = SnapshotMeta(0, 0, NO_MEMBERSHIP)


def stored_status(stored: StoredLog) -> Status | None:
    """Return the status in a log. A recovery from a lost majority voids it, by giving the log another disk ID."""
    status = msgspec.msgpack.decode(stored.takeover, type=Status) if stored.takeover else None
    return status if status is not None and status.disk_id == stored.identity.disk_id else None


class TakeoverFiles:
    """
    The files of one node during a takeover.

    :param log: the open log, which has entries of an older format. Its lock keeps other processes out.
    :param stored: the content of that log.
    :param new_parts: returns unused instances of the other parts of the replicated state.
    :param keys: the keys with which to verify inline content.
    :param failpoint: called with the name of each durable step.
    """

    def __init__(
        self,
        log: LogFile,
        stored: StoredLog,
        *,
        new_parts: Callable[[], Mapping[bytes, StatePart]],
        keys: Keyring,
        token_bytes: TokenBytes,
        failpoint: Failpoint,
    ) -> None:
        self._log = log
        self._stored = stored
        self._new_parts = new_parts
        self._keys = keys
        self._token_bytes = token_bytes
        self._failpoint = failpoint
        self._data_dir = log.path.parent
        schemas = tuple(part.schema for part in new_parts().values())
        self._states = StateDirectory(self._data_dir / STATE_DIRECTORY, token_bytes, _BUSY_SECONDS, schemas)

    def load_status(self) -> Status:
        """
        Return this node's status, without writing anything.

        :raises StateUnusable: the state or the copy is damaged, or the state does not match the log.
        """
        if (status := stored_status(self._stored)) is None:
            return first_status(self._stored.identity.node_id, self._stored.identity.disk_id, self._old_log())
        if status.copy is not None:
            self._verify(status.copy)
        return status

    def store_status(self, status: Status) -> None:
        """Store this node's status. From then on, older versions refuse the log."""
        self._log.store_takeover(msgspec.msgpack.encode(status))
        self._failpoint("takeover.stored")

    def prepare(self) -> Copy:
        """Make a durable copy of the state, with the current format and with all entries of the old log."""
        copy_id = self._token_bytes(8).hex()
        path, saved = self._path(copy_id), self._old_log()
        if (old := self._old_state()) is not None:
            copy_database(old, path)
        self._failpoint("takeover.copied")
        tail = [entry for entry in saved.entries if entry.index > saved.applied]
        meta = apply_tail(self._states.prepare_database(path), tail, self._new_parts(), self._token_bytes)
        self._failpoint("takeover.applied")
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            # This file replaces all other replicas, so it must be sound, and must need no write-ahead log.
            connection.execute("PRAGMA journal_mode = DELETE").fetchall()
            if (finding := connection.execute("PRAGMA integrity_check(1)").fetchall()[0][0]) != "ok":
                raise StateUnusable(f"the metadata of this node is damaged ({finding})")
        return self._seal(Copy(copy_id, meta, 0, b""))

    def read(self, copy: Copy, offset: int, size: int) -> bytes:
        """Read a part of this node's copy."""
        with self._path(copy.id).open("rb") as file:
            return os.pread(file.fileno(), size, offset)

    def append(self, copy: Copy, data: bytes) -> None:
        """Store the next part of a peer's copy."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        with open(os.open(self._path(copy.id), flags, 0o600), "ab") as file:
            file.write(data)

    def complete(self, copy: Copy) -> Copy:
        """
        Verify a downloaded copy, repair its inline content from the old state, and make it durable.

        :raises StateUnusable: the file differs from the peer's.
        """
        path = self._path(copy.id)
        self._verify(copy)
        self._failpoint("takeover.downloaded")
        if (old := self._old_state()) is not None:
            received = DatabaseFile(path, read_only=False, busy_seconds=_BUSY_SECONDS)
            verify_inline_content(received, old, _BUSY_SECONDS, self._keys)
        return self._seal(copy)

    def discard_copies(self, kept: Copy | None) -> None:
        """Remove all copies but one, including unfinished ones. Call this before making another."""
        make_directories(self._states.directory)
        keep = [current_state(self._data_dir), None if kept is None else self._path(kept.id)]
        names = tuple(path.name for path in keep if path is not None)
        for path in matching(self._states.directory, "state-*.sqlite3*"):
            if not path.name.startswith(names):
                path.unlink()

    def finish(self, status: Status) -> StoredLog:
        """Replace the old log and state, once the stored status names the chosen copy. Return the new log."""
        if status.copy is None:
            point = _NO_STATE
            self._forget_position()
        else:
            point = status.copy.meta
            self._verify(status.copy)
            self._states.switch_to(self._path(status.copy.id).name)
        self._failpoint("takeover.switched")
        for name in (SNAPSHOT_DIRECTORY, INCOMING_DIRECTORY):
            with suppress(FileNotFoundError):
                shutil.rmtree(self._data_dir / name)
        stored = self._log.restart(first_write(self._stored.saved.hard_state, point))
        self._failpoint("takeover.finished")
        return stored

    def _forget_position(self) -> None:
        """
        Mark the state as having no entries, so that this node needs a snapshot before it can lead or serve.

        The rows stay until then, because they may include the only intact copy of some inline content.
        """
        with closing(self._states), closing(self._states.open().writer(_BUSY_SECONDS)) as connection:
            write_meta(connection, _NO_STATE, 0)

    def _verify(self, copy: Copy) -> None:
        if not is_file(path := self._path(copy.id)) or _digest(path) != copy.sha256:
            raise StateUnusable(f"the upgraded metadata in {path} is missing, or does not match its checksum")

    def _seal(self, copy: Copy) -> Copy:
        path = self._path(copy.id)
        sync_path(path)
        sync_path(path.parent)
        return replace(copy, size=path.stat().st_size, sha256=_digest(path))

    def _path(self, copy_id: str) -> Path:
        return self._states.directory / f"state-{copy_id}.sqlite3"

    def _old_state(self) -> DatabaseFile | None:
        path = current_state(self._data_dir)
        return None if path is None else DatabaseFile(path, read_only=True, busy_seconds=_BUSY_SECONDS)

    def _old_log(self) -> PersistedState:
        """Return the log that the old version would start from."""
        try:
            meta = _NO_STATE
            if (old := self._old_state()) is not None:
                with closing(old.reader(may_wait=True)) as connection:
                    meta = read_meta(connection)
            saved = reconcile_with_state(self._stored.saved, meta)
            check_persisted_state(saved)
        except (sqlite3.Error, ValueError) as error:
            raise StateUnusable(
                f"the metadata in {self._data_dir} can't be used ({error}): remove the node from the cluster, "
                "empty its raft.data_dir, and join it again"
            ) from error
        return saved


def first_status(node_id: str, disk_id: str, saved: PersistedState) -> Status:
    """Return the status of a node that has only its old log."""
    ends = [(saved.point.term, saved.point.index), *((each.term, each.index) for each in saved.entries)]
    committed = ends[max(saved.hard_state.commit, saved.applied) - saved.point.index]
    return Status(node_id, disk_id, ends[-1], load_membership_history(saved).current, committed)


def first_write(old: HardState, point: SnapshotMeta) -> Write:
    """Return the write that replaces the old log with an empty one that starts after ``point``."""
    term, vote = (old.term, old.vote) if old.term >= point.term else (point.term, None)
    return Write(number=0, discard_log=True, point=point, hard_state=HardState(term, vote, point.index))


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
