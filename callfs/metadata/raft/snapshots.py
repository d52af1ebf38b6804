"""Snapshots of the replicated state, for nodes that are too far behind to catch up from the log."""

import hashlib
import os
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.cluster.interfaces import ISnapshot, SnapshotMeta
from callfs.encryption.inline import from_stored
from callfs.encryption.keys import Keyring
from callfs.errors import KeyUnavailable
from callfs.ids import TokenBytes
from callfs.metadata.raft.state_files import read_meta
from callfs.metadata.sqlite import statements
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.queries import get_content
from callfs.runtime.durable_files import make_directories, sync_path
from callfs.runtime.file_status import matching

InThread = Callable[[Callable[[], bytes]], Deferred[bytes]]
"""A function that runs a blocking callable in a thread."""

SNAPSHOT_DIRECTORY = "snapshots"
"""The subdirectory of ``raft.data_dir`` for the snapshots that this node has taken."""

_UNFINISHED = ".part"
_CHUNK_BYTES = 1 << 20


@implementer(ISnapshot)
class SnapshotFile:
    """
    An open snapshot file. It remains readable after it is unlinked.

    :param in_thread: runs blocking reads.
    """

    def __init__(self, path: Path, meta: SnapshotMeta, in_thread: InThread) -> None:
        self.meta = meta
        self._in_thread = in_thread
        self._reads_in_flight = 0
        self._closed = False
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self.size = os.fstat(self._descriptor).st_size
            self.sha256 = self._digest()
        except BaseException:
            os.close(self._descriptor)
            raise

    def _digest(self) -> bytes:
        digest = hashlib.sha256()
        for offset in range(0, self.size, _CHUNK_BYTES):
            digest.update(os.pread(self._descriptor, _CHUNK_BYTES, offset))
        return digest.digest()

    def read(self, offset: int, size: int) -> Deferred[bytes]:
        if self._closed:
            return fail(ValueError("the snapshot is closed"))
        self._reads_in_flight += 1
        return self._in_thread(lambda: os.pread(self._descriptor, size, offset)).addBoth(self._on_read_done)

    def _on_read_done(self, result: bytes | Failure) -> bytes | Failure:
        self._reads_in_flight -= 1
        self._close_if_idle()
        return result

    def close(self) -> Deferred[None]:
        """Close the file once no reads are in flight."""
        if not self._closed:
            self._closed = True
            self._close_if_idle()
        return succeed(None)

    def _close_if_idle(self) -> None:
        """
        Close the file unless a thread is reading it, because the descriptor number could be reused immediately.
        """
        if self._closed and not self._reads_in_flight:
            os.close(self._descriptor)


def verify_inline_content(
    received: DatabaseFile, current: DatabaseFile, busy_seconds: float, keys: Keyring
) -> list[str]:
    """
    Return the blob IDs of the inline content that is damaged in a received snapshot. This function blocks.

    The current state may have the only intact copy, which is then written into the snapshot.

    :param keys: the snapshot may hold their only fingerprints, so the loaded ones are tried. A wrong key matches
        nothing and so changes nothing, and the result is verified again before anything is marked.
    """
    trial = Keyring()
    trial.adopt(keys.loaded.values())

    def matches(blob_id: str, stored: object, sha256: bytes) -> bool:
        with suppress(KeyUnavailable):
            content = from_stored(trial, blob_id, stored if isinstance(stored, bytes) else None)
            return content is not None and hashlib.sha256(content).digest() == sha256
        return False

    with closing(received.writer(busy_seconds)) as new, closing(current.reader(may_wait=True)) as old:
        rows = new.execute(statements.INLINE_CONTENTS)
        damaged = {blob_id: sha256 for blob_id, sha256, content in rows if not matches(blob_id, content, sha256)}
        for blob_id, sha256 in damaged.items():
            own = None
            with suppress(sqlite3.DatabaseError):  # the current state may be damaged too
                own = get_content(old, blob_id)
            if matches(blob_id, own, sha256):
                new.execute(statements.DROP_CONTENT, (blob_id,))
                new.execute(statements.ADD_CONTENT, (blob_id, own))
    return list(damaged)


def copy_database(file: DatabaseFile, path: Path) -> SnapshotMeta:
    """Durably copy a state in a single backup API step, so that concurrent commits cannot restart the copy."""
    path.touch(0o600)
    source: Any = file.reader(may_wait=True)
    target = sqlite3.connect(path, isolation_level=None)
    try:
        # No journal is needed, because the copy is used only after it is complete and fsynced.
        target.execute("PRAGMA synchronous = OFF")
        target.execute("PRAGMA journal_mode = OFF").fetchall()
        source.backup(target, pages=-1)
        # Disable the write-ahead log, so that the copy is a single self-contained file.
        target.execute("PRAGMA journal_mode = DELETE").fetchall()
        meta = read_meta(target)
    finally:
        target.close()
        source.close()
    sync_path(path)
    return meta


class SnapshotDirectory:
    """
    The snapshot directory, which retains only the newest snapshots.

    :param retained: the number of snapshots to retain.
    """

    def __init__(self, directory: Path, token_bytes: TokenBytes, retained: int) -> None:
        self._directory = directory
        self._token_bytes = token_bytes
        self._retained = retained

    def clean(self) -> None:
        """Remove unfinished snapshots. Must not run while a snapshot is being created."""
        for path in matching(self._directory, f"*{_UNFINISHED}*"):
            path.unlink(missing_ok=True)

    def create(self, file: DatabaseFile, in_thread: InThread) -> ISnapshot:
        """
        Create a point-in-time copy of the database. This method blocks.

        :raises sqlite3.Error: the database could not be read, or the copy could not be written.
        :raises OSError: likewise.
        """
        make_directories(self._directory)
        unfinished = self._directory / f"{self._token_bytes(8).hex()}{_UNFINISHED}"
        try:
            meta = copy_database(file, unfinished)
            path = self._directory / f"{meta.index:020}-{meta.term}.sqlite3"
            os.replace(unfinished, path)
            sync_path(self._directory)
            snapshot = SnapshotFile(path, meta, in_thread)
        except BaseException:
            self.clean()
            raise
        self._remove_old()
        return snapshot

    def _remove_old(self) -> None:
        snapshots = matching(self._directory, "*.sqlite3")
        for path in snapshots[: max(0, len(snapshots) - self._retained)]:
            path.unlink(missing_ok=True)
