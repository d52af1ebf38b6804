"""
The files of a resumable upload: the data in ``uploads/<id>`` and its log in ``uploads/<id>.log``.

The first line of the log holds the declared length (``-`` if unknown) and the owner's note. Each further line
records the size of the data at a checkpoint. After a crash, the last complete line is authoritative, and any data
beyond that size is ignored. Everything in this module blocks and must run in a thread.

The length of an encrypted upload is only an estimate, because its overhead depends on the number of checkpoints.
"""

import contextlib
import os
import stat
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from callfs.backends.interfaces import CommittedBlob, Hasher, Reservation
from callfs.backends.localfs.disk import ReservationRefused
from callfs.backends.localfs.labels import write_label
from callfs.backends.localfs.sidecar_files import write_sidecar
from callfs.backends.localfs.staged_file import Disk
from callfs.backends.sidecars import BlobHasher
from callfs.errors import InternalError
from callfs.ids import key_number
from callfs.runtime.clock import TOLERANCE
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.written_file import WrittenFile

_CREATE_FLAGS = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
_OPEN_FLAGS = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_HASH_STEP_BYTES = 4 * 1024 * 1024
_CHUNK_BYTES = 1024 * 1024
_UNKNOWN_LENGTH = b"-"
_RESERVE_STEP_BYTES = 16 * 1024 * 1024
"""Space reserved at a time if the full length is not reserved. No chunk is longer than this."""


class PartialFile:
    """
    The data file and log of one upload. Only one method may run at a time, except for :meth:`hash_some`.

    :param directory: the directory that contains the files.
    :ivar changed_at: the timestamp of the last change to the log.
    :ivar reserves_in_steps: whether space is reserved as data arrives, rather than for the full length.
    """

    def __init__(self, disk: Disk, directory: str, content_id: str) -> None:
        self._directory = directory
        self.path = f"{directory}/{content_id}"
        self.log_path = f"{self.path}.log"
        self.note = b""
        self.durable_bytes = 0
        self.changed_at = 0
        self.reserves_in_steps = False
        self.space = disk.space
        self._disk = disk
        self._is_encrypted = bool(key_number(content_id))
        self._length: int | None = 0
        self._written = 0
        self._reserved_bytes = 0
        self._hash_lock = threading.Lock()
        self._hasher = BlobHasher()
        self._hashed = 0
        self._durable_hasher = self._hasher.copy()

    def create(self, note: bytes, length: int | None, reservation: Reservation) -> None:
        """
        Create the data file and the log, and reserve space for the data. See :meth:`FreeSpace.admit`.

        :param length: the declared length, or ``None`` if it is not known yet.
        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        :raises OSError: the disk failed. No files are left behind.
        """
        self.note, self._length = note, length
        self.reserves_in_steps = length is None or reservation is Reservation.IN_STEPS
        self._reserved_bytes = reserved = self.space.reserve_declared(length or 0, reservation)
        try:
            with _opened(self.path, _CREATE_FLAGS) as fd:
                if reserved and self._disk.allocator.reserve(fd, reserved):
                    self._release(reserved)
            with _opened(self.log_path, _CREATE_FLAGS) as fd:
                self.changed_at = _write_line(fd, self._first_line(), self._disk.now())
            self._disk.directory_sync.sync(self._directory)
        except BaseException:
            with contextlib.suppress(OSError):
                self.remove()
            raise

    def load(self) -> bool:
        """Restore the state from the log, and return whether the log is valid."""
        with open(self.log_path, "rb") as log:
            lines = log.read().split(b"\n")
        if len(lines) < 2:
            return False
        length, _, self.note = lines[0].partition(b" ")
        self._length = None if length == _UNKNOWN_LENGTH else int(length)
        self.durable_bytes = self._written = int(lines[-2]) if len(lines) > 2 else 0
        size = os.stat(self.path).st_size
        self._outgrow_estimate(self.durable_bytes)
        if self.durable_bytes > (size if self._length is None else min(self._length, size)):
            return False
        with _opened(self.log_path, _OPEN_FLAGS) as fd:
            status = os.fstat(fd)
            self.changed_at = status.st_mtime_ns // 1000
            if lines[-1]:
                os.ftruncate(fd, status.st_size - len(lines[-1]))
        self.release_space()
        return True

    def _outgrow_estimate(self, size: int) -> None:
        """Treat the length of an encrypted upload as unknown once its data exceeds it."""
        if self._is_encrypted and self._length is not None and size > self._length:
            self._length, self.reserves_in_steps = None, True

    def adopt(self) -> bool:
        """Take a complete file without a log as the data, and return whether it can become a blob."""
        try:
            status = os.lstat(self.path)
        except FileNotFoundError:
            return False
        self._length = self._written = self.durable_bytes = status.st_size  # link() makes it durable
        # Another program could change a blob through a second name.
        return stat.S_ISREG(status.st_mode) and status.st_nlink == 1

    def set_note(self, note: bytes) -> None:
        """Rewrite the log with a new note."""
        before, self.note = self.note, note
        try:
            replace_durably(Path(self.log_path), b"%b\n%d\n" % (self._first_line(), self.durable_bytes))
        except BaseException:
            self.note = before
            raise

    def _first_line(self) -> bytes:
        return b"%b %b" % (_UNKNOWN_LENGTH if self._length is None else b"%d" % self._length, self.note)

    def release_space(self) -> None:
        """Release the space that is reserved or preallocated beyond the data."""
        self.reserves_in_steps = True
        self._release_unused()
        if self._length is not None and self._written < self._length:
            with contextlib.suppress(FileNotFoundError), _opened(self.path, _OPEN_FLAGS) as fd:
                status = os.fstat(fd)
                self.space.refund(max(0, status.st_blocks * 512 - status.st_size))
                os.ftruncate(fd, status.st_size)  # frees the blocks beyond the end

    def reserve_ahead(self, wanted_bytes: int = _RESERVE_STEP_BYTES // 2) -> bool:
        """Reserve a step for the next writes, unless the full length is reserved. Return whether they fit."""
        if self.reserves_in_steps and self._reserved_bytes < wanted_bytes:
            step = max(wanted_bytes, _RESERVE_STEP_BYTES)
            if self._length is not None:
                step = min(step, self._length - self._written - self._reserved_bytes)
            try:
                if step > 0:
                    self._reserve(step)
            except ReservationRefused:
                return False
        return True

    def _release_unused(self) -> None:
        """Release the rest of the current step, because more data may not arrive for a long time."""
        if self.reserves_in_steps:
            self.space.refund(self._reserved_bytes)
            self._release(self._reserved_bytes)

    def append(self, data: bytes, hashers: Sequence[Hasher]) -> None:
        """Append ``data`` to the data written so far."""
        self._outgrow_estimate(self._written + len(data))
        if self._length is not None and self._written + len(data) > self._length:
            raise InternalError("the data exceeds the declared length of the upload")
        if not self.reserve_ahead(len(data)):
            self._reserve(len(data) - self._reserved_bytes)  # space is reclaimed only for data that has arrived
        with _opened(self.path, _OPEN_FLAGS) as fd:
            rest, offset = memoryview(data), self._written
            while rest:
                count = os.pwrite(fd, rest, offset)
                rest, offset = rest[count:], offset + count
            self._disk.allocator.start_writeback(fd, self._written, len(data))
        self._release(min(self._reserved_bytes, len(data)))
        for hasher in hashers:
            hasher.update(data)
        with self._hash_lock:
            if self._hashed == self._written and not self._is_encrypted:
                self._hasher.update(data)
                self._hashed += len(data)
            self._written += len(data)

    @property
    def written_bytes(self) -> int:
        """The number of bytes written, which is also the offset of the next chunk."""
        return self._written

    def record_append(self, count: int) -> None:
        """Record that another process has appended ``count`` bytes."""
        with _opened(self.path, _OPEN_FLAGS) as fd:
            self._disk.allocator.start_writeback(fd, self._written, count)
        self._release(min(self._reserved_bytes, count))
        with self._hash_lock:
            self._written += count

    @property
    def is_at_checkpoint(self) -> bool:
        """Whether :meth:`checkpoint` has nothing to do."""
        return self._written == self.durable_bytes and not (self.reserves_in_steps and self._reserved_bytes)

    def checkpoint(self) -> int:
        """
        Make the written data durable, then record its size in the log.

        If the sync fails, the data is rolled back and must be sent again. The kernel may have dropped the dirty
        pages, in which case a second sync would falsely report success.
        """
        if self._written != self.durable_bytes:
            try:
                with _opened(self.path, _OPEN_FLAGS) as fd:
                    os.fdatasync(fd)
            except OSError:
                self.rollback()
                raise
            self._disk.failpoint("upload.synced")
            with _opened(self.log_path, _OPEN_FLAGS | os.O_APPEND) as fd:
                self.changed_at = _write_line(fd, b"%d" % self._written, self._disk.now())
            with self._hash_lock:
                self.durable_bytes = self._written
                if self._hashed == self.durable_bytes:
                    self._durable_hasher = self._hasher.copy()
        self._release_unused()
        return self.durable_bytes

    def rollback(self) -> None:
        """Return to the last checkpoint. Later writes overwrite the data beyond it."""
        self._release_unused()
        with self._hash_lock:
            self._written = self.durable_bytes
            if self._hashed > self.durable_bytes:
                self._hasher, self._hashed = self._durable_hasher.copy(), self.durable_bytes

    def read(self, offset: int, length: int) -> bytes:
        """Read durable data."""
        with _opened(self.path, _OPEN_FLAGS) as fd:
            return os.pread(fd, max(min(length, self.durable_bytes - offset), 0), offset)

    def hash_some(self) -> bool:
        """Read and hash part of the unhashed data, and return whether more may remain."""
        with _opened(self.path, _OPEN_FLAGS) as fd:
            for _ in range(_HASH_STEP_BYTES // _CHUNK_BYTES):
                with self._hash_lock:
                    # Stop at the checkpoint and save the hash state there, because later data may be rolled back.
                    end = self.durable_bytes if self._hashed < self.durable_bytes else self._written
                    chunk = os.pread(fd, min(_CHUNK_BYTES, end - self._hashed), self._hashed)
                    if not chunk:
                        return False
                    self._hasher.update(chunk)
                    self._hashed += len(chunk)
                    if self._hashed == self.durable_bytes:
                        self._durable_hasher = self._hasher.copy()
        return True

    def sha256(self) -> bytes:
        """Return the digest of the durable data. :meth:`hash_some` must have finished first."""
        return self._durable_hasher.digest()

    def link(self, blob_id: str, label: WrittenFile | None) -> CommittedBlob | None:
        """
        Hard-link the data as a committed blob. Return ``None`` if the file system does not support hard links.
        """
        digest = self.sha256()
        with _opened(self.path, _OPEN_FLAGS) as fd:
            if os.fstat(fd).st_size != self.durable_bytes:
                os.ftruncate(fd, self.durable_bytes)
            if label is not None:
                write_label(fd, blob_id, self._disk.keys, label, digest)
            os.utime(fd)  # the orphan sweep judges a blob by its age
            os.fsync(fd)
        try:
            self._disk.layout.link(self.path, blob_id)
        except OSError:
            return None
        self._disk.directory_sync.sync(self._disk.layout.shard_path(blob_id))
        write_sidecar(self._disk.layout, blob_id, self._durable_hasher.sidecar())
        return CommittedBlob(self.durable_bytes, digest)

    def remove(self) -> None:
        """
        Remove the data and the log. The log is removed last, so that an interrupted removal is detected later.
        """
        with contextlib.suppress(FileNotFoundError):
            status = os.stat(self.path)  # a second link means that it has become a blob
            self.space.refund(self._reserved_bytes + (status.st_blocks * 512 if status.st_nlink == 1 else 0))
        self._release(self._reserved_bytes)
        for path in (self.path, self.log_path):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)

    def translate_error(self, error: OSError, operation: str) -> Exception:
        """Log a disk error, and return the error to raise to the caller."""
        return self.space.translate_write_error(error, operation, self.path)

    def _reserve(self, wanted_bytes: int) -> None:
        self.space.reserve(wanted_bytes)
        self._reserved_bytes += wanted_bytes

    def _release(self, reserved_bytes: int) -> None:
        self.space.release(reserved_bytes)
        self._reserved_bytes -= reserved_bytes


@contextlib.contextmanager
def _opened(path: str, flags: int) -> Iterator[int]:
    fd = os.open(path, flags, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)


def _write_line(fd: int, line: bytes, now: int) -> int:
    """
    Append a line to a log durably, and return the log's new modification timestamp.

    A partial write is undone, because the next number would otherwise be appended to the fragment.
    """
    end, rest = os.fstat(fd).st_size, line + b"\n"
    try:
        while rest:
            rest = rest[os.write(fd, rest) :]
    except OSError:
        os.ftruncate(fd, end)
        raise
    if os.fstat(fd).st_mtime_ns // 1000 < now - TOLERANCE:  # a slow system clock would make the upload expire early
        os.utime(fd, ns=(now * 1000, now * 1000))
    os.fdatasync(fd)
    return os.fstat(fd).st_mtime_ns // 1000
