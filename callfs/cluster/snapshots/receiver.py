"""Receives snapshots from the leader, chunk by chunk, and installs them."""

import contextlib
import errno
import hashlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from callfs.cluster.interfaces import SnapshotMeta
from callfs.cluster.rpc_messages import CHUNK_BYTES, Chunk, Install, Offer, SnapshotPosition
from callfs.cluster.snapshots.sender import SnapshotObserver, chunk_checksum
from callfs.cluster.transport.connection import RequestDeclined
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.disk_space import is_disk_full_error
from callfs.runtime.file_status import exists

INCOMING_DIRECTORY = "incoming"
"""The subdirectory of ``raft.data_dir`` for partially received snapshots."""

_SHA256_BYTES = 32
_READ_BYTES = 1024 * 1024


class InThread(Protocol):
    """A callable that runs a blocking function in a thread."""

    def __call__(self, function: Callable[..., Any], *args: Any) -> Deferred[Any]: ...


class SnapshotReceiver:
    """
    A receiver of one snapshot at a time. Received chunks stay on disk, so an interrupted transfer can resume.

    :param directory: ``raft.data_dir``.
    :param in_thread: runs file operations in a thread.
    :param wants: returns whether a snapshot would advance this node.
    :param install: installs the snapshot in a file. It returns ``False`` if the snapshot is no longer needed, and
        fails with ``RequestDeclined`` if it cannot be installed.
    :param on_blocked: called with the snapshot and the cause if the disk is full or read-only.
    """

    _log = Logger()

    def __init__(
        self,
        directory: Path,
        *,
        in_thread: InThread,
        wants: Callable[[SnapshotMeta], bool],
        install: Callable[[Path, SnapshotMeta], Deferred[bool]],
        on_blocked: Callable[[SnapshotMeta, str], None],
        observer: SnapshotObserver,
    ) -> None:
        self._directory = directory / INCOMING_DIRECTORY
        self._in_thread = in_thread
        self._wants = wants
        self._install = install
        self._on_blocked = on_blocked
        self._observer = observer
        self._lock = DeferredLock()
        self._offer: Offer | None = None
        self._offset = 0

    def handle_offer(self, offer: Offer) -> Deferred[SnapshotPosition]:
        """Respond to the offer of a snapshot."""
        return self._lock.run(self._handle_offer, offer)

    def handle_chunk(self, chunk: Chunk) -> Deferred[SnapshotPosition]:
        """Store a chunk."""
        return self._lock.run(self._handle_chunk, chunk)

    def handle_install(self, request: Install) -> Deferred[SnapshotPosition]:
        """Verify the snapshot, and install it."""
        return self._lock.run(self._handle_install, request)

    def wait_idle(self) -> Deferred[None]:
        """Return a Deferred that fires when no request is in progress."""
        return self._lock.run(lambda: None)

    @returns_deferred
    async def _handle_offer(self, offer: Offer) -> SnapshotPosition:
        if len(offer.sha256) != _SHA256_BYTES:
            raise RequestDeclined("malformed")
        if not self._wants(offer.meta):
            return SnapshotPosition(0, True)
        self._offer = offer
        try:
            self._offset = await self._in_thread(self._prepare, offer)
        except OSError as error:
            raise self._abandon(offer, error) from error
        return SnapshotPosition(self._offset, False)

    @returns_deferred
    async def _handle_chunk(self, chunk: Chunk) -> SnapshotPosition:
        offer = self._current_offer(chunk.sha256)
        if len(chunk.data) > CHUNK_BYTES or self._offset + len(chunk.data) > offer.size or not chunk.data:
            raise RequestDeclined("malformed")
        if chunk.offset == self._offset and chunk.checksum == chunk_checksum(chunk.data):
            try:
                await self._in_thread(self._write, offer, chunk)
            except OSError as error:
                declined = self._abandon(offer, error)
                if is_disk_full_error(error):
                    await self._in_thread(_remove, self._path(offer))  # the log needs the space
                raise declined from error
            self._offset += len(chunk.data)
        return SnapshotPosition(self._offset, False)

    @returns_deferred
    async def _handle_install(self, request: Install) -> SnapshotPosition:
        offer = self._current_offer(request.sha256)
        if self._offset != offer.size:
            return SnapshotPosition(self._offset, False)
        path = self._path(offer)
        try:
            intact = await self._in_thread(_sync_and_verify, path, offer)
        except OSError as error:
            # Discard the file: after a failed fsync its content is unknown, and the next fsync may falsely succeed.
            declined = self._abandon(offer, error)
            await self._in_thread(_remove, path)
            raise declined from error
        if not intact:
            self._log.error(
                "a received snapshot is damaged and will be transferred again", event="raft_snapshot_damaged"
            )
            self._offset = 0
            await self._in_thread(_remove, path)
            return SnapshotPosition(0, False)
        self._offer = None
        try:
            installed = self._wants(offer.meta) and await self._install(path, offer.meta)
        finally:
            await self._in_thread(_remove, path)
        if installed:
            self._observer.raft_snapshot("installed")
            self._log.info(
                "installed a snapshot up to index {index}", event="raft_snapshot_installed", index=offer.meta.index
            )
        return SnapshotPosition(offer.size, True)

    def _abandon(self, offer: Offer, error: OSError) -> RequestDeclined:
        """End the transfer after a disk error, and return the response for the sender."""
        self._log.error("can't store an incoming snapshot: {error}", error=str(error))
        self._offer = None
        if is_disk_full_error(error) or error.errno == errno.EROFS:
            self._on_blocked(offer.meta, f"a snapshot can't be stored in {self._directory}: {error.strerror}")
        return RequestDeclined("disk")

    def _current_offer(self, sha256: bytes) -> Offer:
        if self._offer is None or self._offer.sha256 != sha256:
            raise RequestDeclined("unknown")
        return self._offer

    def _path(self, offer: Offer) -> Path:
        return self._directory / offer.sha256.hex()

    # The methods below run in a thread.

    def _prepare(self, offer: Offer) -> int:
        """Remove all other files, and return how many bytes of this snapshot were already received."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        path = self._path(offer)
        for other in self._directory.iterdir():
            if other != path:
                other.unlink()
        size = path.stat().st_size if exists(path) else 0
        if size > offer.size:
            path.unlink()
            return 0
        return size

    def _write(self, offer: Offer, chunk: Chunk) -> None:
        descriptor = os.open(self._path(offer), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with open(descriptor, "wb") as file:
            file.seek(chunk.offset)
            file.write(chunk.data)


def _sync_and_verify(path: Path, offer: Offer) -> bool:
    """Make the file durable, and return whether its digest matches the offer."""
    if offer.size == 0 or not exists(path):
        return False
    digest = hashlib.sha256()
    with path.open("rb+") as file:
        os.fsync(file.fileno())
        while data := file.read(_READ_BYTES):
            digest.update(data)
    return digest.digest() == offer.sha256


def _remove(path: Path) -> None:
    with contextlib.suppress(FileNotFoundError):
        path.unlink()
