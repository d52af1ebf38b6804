"""Writes the file of a blob. Everything here blocks."""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Mapping, Sequence

from callfs.backends.interfaces import CommittedBlob, Hasher
from callfs.backends.localfs.disk import FreeSpace
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.labels import current_file, write_label
from callfs.backends.localfs.layout import BlobFolders
from callfs.backends.localfs.system_calls import Allocator
from callfs.errors import BlobTaken, InsufficientStorage
from callfs.runtime.failpoints import Failpoint

_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
_ALLOCATED_FROM_BYTES = 1024 * 1024  # less is written as soon as the file is there, which finds its room as well
_RESERVE_STEP_BYTES = 8 * 1024 * 1024
_WRITE_OUT_STEP_BYTES = 8 * 1024 * 1024
_SMALL_BYTES = 16 * 1024
_MAX_VECTORS = 512  # IOV_MAX is 1024


class Disk:
    """
    What the staged files of one root share.

    :param failpoint: called at each step of a write, in its thread.
    """

    def __init__(
        self,
        folders: BlobFolders,
        folder_sync: DirectoryFsync,
        space: FreeSpace,
        allocator: Allocator,
        failpoint: Failpoint,
    ) -> None:
        self.folders = folders
        self.folder_sync = folder_sync
        self.space = space
        self.failpoint = failpoint
        self.allocator = allocator


class StagedFile:
    """
    Writes the file of a blob under way. Its methods block, and only one runs at a time.

    :param declared_size: bytes that will come, or ``None``.
    :param hashers: fed with the content besides SHA-256.
    """

    def __init__(self, disk: Disk, blob_id: str, declared_size: int | None, hashers: Sequence[Hasher]) -> None:
        self._disk = disk
        self._blob_id = blob_id
        self._declared_size = declared_size or 0
        self._sha256 = hashlib.sha256()
        self._hashers: tuple[Hasher, ...] = (self._sha256, *hashers)
        self._digest = b""
        self.path = disk.folders.staged_path(blob_id)
        self._fd: int | None = None
        self._size = 0
        self._allowed_bytes = 0
        self._reserved_bytes = 0
        self._written_out = 0
        # Asked where the request runs: a thread doesn't know on whose behalf it works.
        self._file = current_file()

    @property
    def is_made(self) -> bool:
        """Whether there is a file yet."""
        return self._fd is not None

    @property
    def fd(self) -> int:
        """The descriptor of the file, which has been made."""
        assert self._fd is not None
        return self._fd

    @property
    def space(self) -> FreeSpace:
        """Of the disk that it is on."""
        return self._disk.space

    @property
    def folder(self) -> str:
        """Where its final name is."""
        return self._disk.folders.shard_path(self._blob_id)

    def create(self) -> None:
        """
        Make the file, and its room on the disk when the size is declared.

        :raises callfs.errors.InsufficientStorage: no room.
        :raises OSError: the disk fails.
        """
        self._disk.folders.make()
        if self._declared_size > self._allowed_bytes:
            self._reserve(self._declared_size - self._allowed_bytes)
        self._fd = os.open(self.path, _CREATE_FLAGS, 0o600)
        if os.fstat(self._fd).st_mode & 0o777 != 0o600:
            os.fchmod(self._fd, 0o600)
        large = self._declared_size >= _ALLOCATED_FROM_BYTES
        if large and self._disk.allocator.reserve(self._fd, self._declared_size):
            self._release(self._reserved_bytes)
        self._disk.failpoint("blob.staged")

    def append(self, chunks: Sequence[bytes]) -> None:
        """
        Write and hash; makes the file when it isn't there yet.

        :raises callfs.errors.InsufficientStorage: no room.
        :raises OSError: the disk fails; what was written then is unknown.
        """
        if self._fd is None:
            self.create()
        length = sum(map(len, chunks))
        missing = self._size + length - self._allowed_bytes
        if missing > 0:
            self._reserve_more(missing)
        self._write(chunks, length)
        self._size += length
        self._release(min(self._reserved_bytes, length))
        for chunk in chunks:
            for hasher in self._hashers:
                hasher.update(chunk)
        self._start_write_out()

    # The steps of a commit, in their order; see callfs.backends.localfs.commit.

    def complete(self, chunks: Sequence[bytes]) -> None:
        """Write the last bytes, and beside them which file they are for."""
        self.append(chunks)
        self._digest = self._sha256.digest()
        self._disk.failpoint("blob.written")
        if self._declared_size > self._size:
            os.ftruncate(self.fd, self._size)  # gives back what was allocated and not used
        if self._file is not None:
            write_label(self.fd, self._file, self._digest, self._size <= _SMALL_BYTES)

    def sync(self) -> None:
        """
        Make the bytes durable.

        An fsync that failed isn't tried again: the kernel may have dropped the pages and would report success.
        """
        os.fsync(self.fd)

    def publish(self) -> None:
        """Give the file its final name."""
        self._disk.failpoint("blob.fsynced")
        folders = self._disk.folders
        if os.path.lexists(folders.blob_path(self._blob_id)):
            raise FileExistsError(17, "a blob of this id exists", self._blob_id)
        self.path = folders.publish(self.path, self._blob_id)
        self._disk.failpoint("blob.renamed")

    def sync_name(self) -> None:
        """
        Make the name durable.

        The folder that it came from needs no fsync: should a crash bring the old name back beside the new one,
        removing it at the next start leaves the blob.
        """
        self._disk.folder_sync.sync(self.folder)

    def end(self) -> CommittedBlob:
        """Close the file: everything is on stable storage."""
        fd, self._fd = self.fd, None
        self._release(self._reserved_bytes)
        with contextlib.suppress(OSError):
            os.close(fd)
        self._disk.failpoint("blob.committed")
        return CommittedBlob(size=self._size, sha256=self._digest)

    def discard(self) -> None:
        """
        Close and unlink.

        :raises OSError: the file can't be unlinked; the next start removes it.
        """
        self._release(self._reserved_bytes)
        if self._fd is None:
            return
        fd, self._fd = self._fd, None
        try:
            os.close(fd)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.path)

    def _write(self, chunks: Sequence[bytes], length: int) -> None:
        """All of the chunks at the end of the file; a short write goes on where it stopped."""
        if len(chunks) == 1:
            written = os.write(self.fd, chunks[0])
            if written == length:
                return
            chunks = [chunks[0][written:]]
        rest: list[bytes | memoryview] = [chunk for chunk in chunks if chunk]
        while rest:
            written = os.writev(self.fd, rest[:_MAX_VECTORS])
            while rest and written >= len(rest[0]):
                written -= len(rest.pop(0))
            if written:
                rest[0] = memoryview(rest[0])[written:]

    def _reserve(self, wanted_bytes: int) -> None:
        """Be allowed to write so many bytes more."""
        self._disk.space.reserve(wanted_bytes)
        self.allow(wanted_bytes)

    def allow(self, reserved_bytes: int) -> None:
        """Take over room that has been reserved for it."""
        self._reserved_bytes += reserved_bytes
        self._allowed_bytes += reserved_bytes

    def _reserve_more(self, missing: int) -> None:
        """The same for a size that wasn't declared: a step ahead where there is so much, so as to ask seldom."""
        if self._size and missing < _RESERVE_STEP_BYTES:
            with contextlib.suppress(InsufficientStorage):
                return self._reserve(_RESERVE_STEP_BYTES)
        return self._reserve(missing)

    def _release(self, reserved_bytes: int) -> None:
        """So many reserved bytes are on the disk, or won't come."""
        if reserved_bytes:
            self._disk.space.release(reserved_bytes)
            self._reserved_bytes -= reserved_bytes

    def fault(self, error: OSError, operation: str) -> Exception:
        """Report an error of the disk, and make the caller's error."""
        if isinstance(error, FileExistsError):
            # The ids that this process writes it knows itself.
            return BlobTaken("a blob of this id exists, or is being stored just now")
        return self._disk.space.write_fault(error, operation, self.path)

    def _start_write_out(self) -> None:
        """Start the disk on what has gathered, so that the fsync at the end is short."""
        waiting = self._size - self._written_out
        if waiting >= _WRITE_OUT_STEP_BYTES and self._fd is not None:
            self._disk.allocator.start_write_out(self._fd, self._written_out, waiting)
            self._written_out = self._size


def reserve_together(files: Mapping[StagedFile, Sequence[bytes]]) -> None:
    """
    Reserve room for several files with one question. Where there isn't enough for all, each asks for itself.

    :param files: of one disk, and what will be written to each.
    """
    sizes = {file: sum(map(len, chunks)) for file, chunks in files.items()}
    space = next(iter(files)).space
    with contextlib.suppress(OSError, InsufficientStorage):
        space.reserve(sum(sizes.values()))
        for file, size in sizes.items():
            file.allow(size)
