"""The file operations of a staged blob. Everything in this module blocks."""

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence

from callfs.backends.interfaces import CommittedBlob, Hasher, Reservation
from callfs.backends.localfs.disk import FreeSpace
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.labels import current_file, write_label
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.sidecar_files import write_sidecar
from callfs.backends.localfs.slots import SharedFile, take_slot
from callfs.backends.localfs.system_calls import Allocator, copy_file_range
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.backends.sidecars import BlobHasher, Checksums
from callfs.encryption.keys import Keyring
from callfs.errors import BadRequest, BlobTaken, InsufficientStorage
from callfs.ids import key_number, slot_of
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.file_status import lexists

_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
_MIN_PREALLOCATE_BYTES = 1024 * 1024  # smaller files are written right away, which allocates their space
_RESERVE_STEP_BYTES = 8 * 1024 * 1024
_WRITEBACK_STEP_BYTES = 8 * 1024 * 1024
_SMALL_BYTES = 16 * 1024
_MAX_VECTORS = 512  # IOV_MAX is 1024


class Disk:
    """
    The state shared by all staged files in one data directory.

    :param failpoint: called at each step of a write, in the thread that performs it.
    :param keys: the keys for the labels of encrypted blobs.
    """

    def __init__(
        self,
        layout: BlobLayout,
        directory_sync: DirectoryFsync,
        space: FreeSpace,
        allocator: Allocator,
        failpoint: Failpoint,
        now: Callable[[], int],
        keys: Keyring | None = None,
    ) -> None:
        self.keys = keys or Keyring()
        self.now = now
        self.layout = layout
        self.directory_sync = directory_sync
        self.space = space
        self.failpoint = failpoint
        self.allocator = allocator


class StagedFile:
    """
    The file of a staged blob. Its methods block. Only :meth:`write` and :meth:`hash` may run at the same time.

    :param declared_size: the expected size in bytes, or ``None`` if unknown.
    :param hashers: hash objects to update with the content, in addition to SHA-256.
    :ivar hasher: the hash of the content so far. Ciphertext is not hashed, and has an empty digest.
    :ivar known: the digest and the checksums of the whole content, if they are known without hashing.
    """

    def __init__(
        self,
        disk: Disk,
        blob_id: str,
        declared_size: int | None,
        hashers: Sequence[Hasher],
        sha256: SharedDigest | None = None,
    ) -> None:
        self._disk = disk
        self._blob_id = blob_id
        self._is_ciphertext = bool(key_number(blob_id))
        self._declared_size = declared_size or 0
        self.hasher = BlobHasher(new_sha256(sha256))
        self.known: tuple[bytes, Checksums] | None = None
        self.hashers = hashers
        self._digest = b""
        self.path = disk.layout.staged_path(blob_id)
        self._fd: int | None = None
        self._slot = slot_of(blob_id)
        self._shared: SharedFile | None = None
        self._start = 0  # the offset of the content in the file
        self._inherited_bytes = 0  # content whose space other blobs have taken
        self._size = 0
        self._allowed_bytes = 0
        self._reserved_bytes = 0
        self._writeback_offset = 0
        # Capture this now, because worker threads do not have the request's context.
        self._label_info = current_file()

    @property
    def is_created(self) -> bool:
        """Whether the file has been created."""
        return self._fd is not None

    @property
    def fd(self) -> int:
        """The file descriptor. The file must have been created."""
        assert self._fd is not None
        return self._fd

    @property
    def space(self) -> FreeSpace:
        """The free space accounting for the file's disk."""
        return self._disk.space

    @property
    def directory(self) -> str:
        """The directory that will contain the committed blob."""
        return self._disk.layout.shard_path(self._blob_id)

    @property
    def declared_size(self) -> int:
        """The size to reserve in advance."""
        return self._declared_size

    @property
    def size(self) -> int:
        """The number of bytes written."""
        return self._size

    def prepare(self, reservation: Reservation) -> None:
        """Create the file before its content arrives. See :meth:`FreeSpace.admit`."""
        if self._declared_size:
            self._disk.layout.create()
            self._declared_size = self.space.reserve_declared(self._declared_size, reservation)
            self.add_reservation(self._declared_size)
        if not self.is_created:
            self.create()

    def create(self) -> None:
        """
        Create the file, and reserve disk space if the size was declared.

        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        :raises OSError: the disk failed.
        """
        self._disk.layout.create()
        if self._declared_size > self._allowed_bytes:
            self._reserve(self._declared_size - self._allowed_bytes)
        is_allocated = self._open()
        if os.fstat(self.fd).st_mode & 0o777 != 0o600:
            os.fchmod(self.fd, 0o600)
        if is_allocated:
            self._release(self._reserved_bytes)
        self._disk.failpoint("blob.staged")

    def _open(self) -> bool:
        """Take the blob's slot or create its own file, and return whether the declared size is allocated."""
        disk, slot = self._disk, self._slot
        # Taking a slot allocates it, which a size that is only reserved in steps must not do.
        may_share = slot is not None and slot.size == self._declared_size
        if slot and may_share and (shared := take_slot(disk.layout, disk.allocator, self._blob_id, slot)):
            self._shared, self._fd, self._start = shared, shared.fd, slot.offset
            os.lseek(shared.fd, slot.offset, os.SEEK_SET)
            return shared.is_allocated
        self._fd = os.open(self.path, _CREATE_FLAGS, 0o600)
        large = self._declared_size >= _MIN_PREALLOCATE_BYTES
        return large and disk.allocator.reserve(self._fd, self._declared_size)

    def resume(self, fd: int, size: int) -> None:
        """Take over a file that has the staged name, and whose first ``size`` bytes are the durable start."""
        self._fd, self._declared_size = fd, self._declared_size - size
        self._size = self._allowed_bytes = self._inherited_bytes = self._writeback_offset = size
        os.ftruncate(fd, size)  # later slots have been freed
        os.lseek(fd, size, os.SEEK_SET)

    def append(self, chunks: Sequence[bytes]) -> None:
        """Write ``chunks``, and hash them if that succeeds."""
        self.write(chunks)
        for chunk in chunks:
            self.hash(chunk)

    def write(self, chunks: Sequence[bytes]) -> None:
        """
        Write ``chunks`` without hashing them, creating the file if necessary.

        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        :raises OSError: the disk failed. The amount of data written is unknown.
        """
        length = sum(map(len, chunks))
        assert self.known is None or not length
        self._make_room(length)
        self._write(chunks, length)
        self._grow(length)

    def hash(self, chunk: bytes) -> None:
        """Add a chunk to the hashes of the content."""
        if not self._is_ciphertext:
            self.hasher.update(chunk)
            for hasher in self.hashers:
                hasher.update(chunk)

    def append_range(self, source: int, start: int, end: int, may_share: bool) -> bool:
        """
        Append a range of another file without hashing it, and return whether that file is long enough.

        :param may_share: whether the file system may let both files use the same extents.
        """
        self._make_room(end - start)
        while start < end:
            if may_share:
                count = copy_file_range(source, self.fd, end - start, start)
            else:
                count = os.sendfile(self.fd, source, start, end - start)
            if not count:
                return False
            self._grow(count)
            start += count
        return True

    def truncate(self, size: int) -> None:
        """Undo :meth:`append_range`. This frees preallocated space too, so the rest must be reserved again."""
        if self._shared is None:  # a slot keeps its space
            self._refund(size)
            self._release(self._reserved_bytes)
            self._allowed_bytes = size
        if self._fd is not None:
            if self._shared is None:
                os.ftruncate(self._fd, size)
            os.lseek(self._fd, self._start + size, os.SEEK_SET)
        self._size, self._writeback_offset = size, min(size, self._writeback_offset)

    def _make_room(self, length: int) -> None:
        if self._slot is not None and self._size + length > self._slot.size:  # another part may follow it
            raise BadRequest(f"the body is longer than the {self._slot.size} bytes that were declared")
        if self._fd is None:
            self.create()
        missing = self._size + length - self._allowed_bytes
        if missing > 0:
            self._reserve_more(missing)

    def _grow(self, length: int) -> None:
        self._size += length
        self._release(min(self._reserved_bytes, length))
        self._start_writeback()

    # The steps of a commit, in order. See callfs.backends.localfs.commits.

    def complete(self, chunks: Sequence[bytes]) -> None:
        """Write the final chunks and the label."""
        self.append(chunks)
        if self._slot is not None and self._size != self._slot.size:
            raise BadRequest(f"the body has {self._size} bytes, but {self._slot.size} were declared")
        if not self._is_ciphertext:
            self._digest = self.hasher.digest() if self.known is None else self.known[0]
        self._disk.failpoint("blob.written")
        if self._declared_size > self._size:
            os.ftruncate(self.fd, self._size)  # frees the unused preallocated space
        if self._label_info is not None:
            is_small = self._size <= _SMALL_BYTES
            write_label(self.fd, self._blob_id, self._disk.keys, self._label_info, self._digest, is_small)

    def write_back(self) -> None:
        """Send the content to the disk, so that the next journal commit makes it durable."""
        if not self._disk.allocator.finish_writeback(self.fd, self._start, self._size):
            self.sync()

    def sync(self) -> None:
        """
        Make the content durable.

        A failed fsync is never retried, because the kernel may have dropped the dirty pages and would report
        success.
        """
        os.fsync(self.fd)

    def publish(self) -> None:
        """Rename the file to its final name."""
        self._disk.failpoint("blob.fsynced")
        layout = self._disk.layout
        if lexists(layout.blob_path(self._blob_id)):
            raise FileExistsError(17, "a blob with this ID already exists", self._blob_id)
        self.path = layout.publish(self.path, self._blob_id)
        self._disk.failpoint("blob.renamed")

    def sync_name(self) -> None:
        """
        Make the final name durable.

        The staging directory needs no fsync. If a crash brings the old name back alongside the new one, the next
        startup removes the old name without affecting the blob.
        """
        self._disk.directory_sync.sync(self.directory)

    def finish(self) -> CommittedBlob:
        """Close the file, which is now on stable storage, write its sidecar, and return the committed blob."""
        fd, self._fd = self.fd, None
        self._refund(self._size)
        self._release(self._reserved_bytes)
        if self._shared is not None:
            self._shared.unlock()
        with contextlib.suppress(OSError):
            os.close(fd)
        sidecar = self.hasher.sidecar() if self.known is None else self.known[1].sidecar(self._digest)
        write_sidecar(self._disk.layout, self._blob_id, sidecar)
        self._disk.failpoint("blob.committed")
        return CommittedBlob(size=self._size, sha256=self._digest)

    def discard(self) -> None:
        """
        Close and unlink the file.

        :raises OSError: the file cannot be unlinked. The next startup removes it.
        """
        inherited_bytes, self._inherited_bytes = self._inherited_bytes, 0
        self._refund(inherited_bytes)
        self._release(self._reserved_bytes)
        if self._fd is None:
            return
        fd, self._fd = self._fd, None
        try:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.path)
            if self._shared is not None and self._slot is not None:
                self._shared.free_slot(self._blob_id, self._slot)
            elif inherited_bytes:
                os.ftruncate(fd, inherited_bytes)  # the parts keep the file
        finally:
            if self._shared is None:
                os.close(fd)
            else:
                self._shared.close()

    def _write(self, chunks: Sequence[bytes], length: int) -> None:
        """Append all chunks to the file, continuing after short writes."""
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
        """Reserve space for ``wanted_bytes`` more bytes."""
        self._disk.space.reserve(wanted_bytes)
        self.add_reservation(wanted_bytes)

    def add_reservation(self, reserved_bytes: int) -> None:
        """Take over space that has already been reserved for this file."""
        self._reserved_bytes += reserved_bytes
        self._allowed_bytes += reserved_bytes

    def _reserve_more(self, missing: int) -> None:
        """Reserve space beyond the declared size. Reserve a whole step if possible, to need fewer system calls."""
        if self._size and missing < _RESERVE_STEP_BYTES:
            with contextlib.suppress(InsufficientStorage):
                return self._reserve(_RESERVE_STEP_BYTES)
        return self._reserve(missing)

    def _refund(self, occupied_bytes: int) -> None:
        self.space.refund(self._allowed_bytes - occupied_bytes)
        self._allowed_bytes = 0

    def _release(self, reserved_bytes: int) -> None:
        """Release reserved bytes that have been written or are no longer needed."""
        if reserved_bytes:
            self._disk.space.release(reserved_bytes)
            self._reserved_bytes -= reserved_bytes

    def translate_error(self, error: OSError, operation: str) -> Exception:
        """Log a disk error, and return the error to raise to the caller."""
        if isinstance(error, FileExistsError):
            # The conflicting blob is not one that this process is staging, because the backend checks for those.
            return BlobTaken("a blob with this ID already exists or is being stored")
        return self._disk.space.translate_write_error(error, operation, self.path)

    def _start_writeback(self) -> None:
        """Start writeback of the accumulated data, so that the final fsync is fast."""
        dirty_bytes = self._size - self._writeback_offset
        if dirty_bytes >= _WRITEBACK_STEP_BYTES and self._fd is not None:
            self._disk.allocator.start_writeback(self._fd, self._start + self._writeback_offset, dirty_bytes)
            self._writeback_offset = self._size


def reserve_batch(files: Mapping[StagedFile, Sequence[bytes]]) -> None:
    """
    Reserve space for several files with one system call. If that fails, each file later reserves its own.

    :param files: files on the same disk, each with the chunks that will be written to it.
    """
    sizes = {file: sum(map(len, chunks)) for file, chunks in files.items()}
    space = next(iter(files)).space
    with contextlib.suppress(OSError, InsufficientStorage):
        space.reserve(sum(sizes.values()))
        for file, size in sizes.items():
            file.add_reservation(size)
