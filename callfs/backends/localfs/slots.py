"""
Writes the parts of a multipart upload at their final offsets in one *shared file*, so that joining copies nothing.

Each such part is a blob, whose file is a hard link to the shared file. Its ID names its range, or *slot*; see
:class:`callfs.ids.Slot`. A part that cannot have its slot gets a file of its own. Everything in this module blocks.

A shared file has one more name in ``staging/`` until its last part is gone. A *claims* file beside it lists the
blob in each slot. Only an *open* file accepts parts, and its name shows that. It is closed for good when it
becomes a blob. Claims are not synced, so that name includes the node's *run*, and a restart closes all files.

The range of a deleted part is freed, because no quota covers it. That needs proof that no blob contains the range:
either the file is open, or all its links are those of known parts.

The threads and processes of a node coordinate through locks on the shared file, for which nobody waits:

===========================  ===============================================================
To read a slot               A read lock on its range
To write or free a slot      A write lock on its range, which also covers its claim
To close or tidy the file    A read lock on all slots, and a write lock on a byte after them
===========================  ===============================================================
"""

import errno
import fcntl
import os
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import batched

from callfs.backends.interfaces import Part
from callfs.backends.localfs.backup_hold import held_path
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.system_calls import Allocator, open_blob
from callfs.ids import BLOB_ID_LENGTH, Slot, slot_of

_FLAGS = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_SHARED_SUFFIX, _CLAIMS_SUFFIX = ".parts", ".claims"
_END_OF_SLOTS = 1 << 62
_BLOCK_BYTES = 512
_SETTLING_MICROSECONDS = 24 * 3600 * 1_000_000
"""How long a closed file keeps its ranges after a write. It may have been a blob that is still being read."""
_F_OFD_SETLK = 37  # the Python of the self-contained file lacks the name
_FLOCK = struct.Struct("hhqqi4x")
"""``struct flock``: type, whence, start, length and process ID."""


class SharedFile:
    """
    A descriptor of a shared file. Its methods raise ``OSError`` if a lock is taken, or the file has been closed.

    :param name: the file's name in ``staging/``, unless another process has closed or removed it since.
    :param path: the path to open, if it is not ``name``.
    :ivar is_allocated: whether the file system has reserved the space of the slot that was taken.
    """

    is_allocated = False

    def __init__(self, layout: BlobLayout, allocator: Allocator, name: str, path: str = "", flags: int = 0) -> None:
        self._layout = layout
        self._allocator = allocator
        self._name = name
        self.fd = os.open(path or name, _FLAGS | flags, 0o600)
        # The open name can pass to a new file. The number of the inode cannot, while this descriptor exists.
        stem = f"{layout.staging}/{os.fstat(self.fd).st_ino}"
        self._closed_name, self._claims = stem + _SHARED_SUFFIX, stem + _CLAIMS_SUFFIX

    def take_slot(self, blob_id: str, slot: Slot, path: str) -> None:
        """Lock, claim and allocate a free slot, and give the file the name ``path`` too."""
        self._check_claim(slot, "")  # the lock would turn away the readers of a part that has the slot
        self._lock_slot(slot)
        self._check_claim(slot, "")
        self._set_claim(slot, blob_id)
        try:
            self.is_allocated = self._allocator.extend(self.fd, slot.offset, slot.size)
            os.link(self._name, path, follow_symlinks=False)
        except OSError:
            self.free_slot(blob_id, slot)
            raise

    def free_slot(self, blob_id: str, slot: Slot) -> None:
        """Give back the space and the slot of an unlinked blob. If that fails, :meth:`tidy` does it later."""
        with suppress(OSError):
            self._check_claim(slot, blob_id)
            self._lock_slot(slot)
            self._check_claim(slot, blob_id)
            self._allocator.punch_hole(self.fd, slot.offset, slot.size)
            self._set_claim(slot, "")

    def take_whole(self, parts: Sequence[Part], path: str) -> int:
        """Close the file and name it ``path`` too, if it holds just some leading parts. Return their number."""
        self._lock_all()
        self._check_name()
        claims, status = self._read_claims(), os.fstat(self.fd)
        count, size = len(claims), parts[0].size
        expected = {number: part.id for number, part in enumerate(parts[:count]) if part.size == size}
        if claims != expected or status.st_nlink != count + 1 or status.st_size < count * size:
            return 0
        if not all(self._is_at(self._layout.blob_path(blob_id)) for blob_id in claims.values()):
            return 0
        os.rename(self._name, self._closed_name)
        os.link(self._closed_name, path, follow_symlinks=False)
        return count

    def tidy(self, before_at: int = 0) -> None:
        """
        Remove the file if it has no part. Otherwise free the ranges of no part, if no blob contains them.

        :param before_at: a closed file that was written since keeps its ranges.
        """
        self._lock_all()
        if not self._is_at(self._name):
            self._name = self._closed_name
            self._check_name()
        # The lock prevents new links. Count them first, or a part's deletion could hide the link of a whole blob.
        status = os.fstat(self.fd)
        is_settled = self._name != self._closed_name or status.st_mtime_ns // 1000 < before_at
        slots = [slot for each in self._read_claims().values() if self._has(each) and (slot := slot_of(each))]
        if not slots:
            os.unlink(self._name)
            os.unlink(self._claims)
        elif is_settled and status.st_nlink == len(slots) + 1:
            self._free_gaps(slots, status)

    def _free_gaps(self, slots: Sequence[Slot], status: os.stat_result) -> None:
        if status.st_blocks * _BLOCK_BYTES < (len(slots) + 0.5) * slots[0].size:
            return  # another punch would renew the file's time, by which an orphaned part is purged
        ends = [0, *(slot.offset + slot.size for slot in slots)]
        for start, end in zip(ends, [*(slot.offset for slot in slots), status.st_size], strict=True):
            if start < end:
                with suppress(BlockingIOError):  # a deleted part is still being read
                    _lock(self.fd, fcntl.F_WRLCK, start, end - start)
                    self._allocator.punch_hole(self.fd, start, end - start)

    def unlock(self) -> None:
        """Release all locks. Closing the descriptor would not, while a child process that is starting shares it."""
        with suppress(OSError):
            _lock(self.fd, fcntl.F_UNLCK, 0, 0)

    def close(self) -> None:
        """Close the descriptor, and remove the file if it has lost its last part."""
        self.unlock()
        with suppress(OSError):
            # An open file then has only its own name, and a closed one may also be a blob.
            if os.fstat(self.fd).st_nlink <= (1 if self._is_at(self._name) else 2):
                self.tidy()
        self.unlock()
        os.close(self.fd)

    def _lock_slot(self, slot: Slot) -> None:
        """Get the right to change a slot of an open file. This also keeps it open."""
        _lock(self.fd, fcntl.F_WRLCK, slot.offset, slot.size)
        self._check_name()

    def _lock_all(self) -> None:
        _lock(self.fd, fcntl.F_RDLCK, 0, _END_OF_SLOTS)
        _lock(self.fd, fcntl.F_WRLCK, _END_OF_SLOTS, 1)

    def _check_name(self) -> None:
        if not self._is_at(self._name):
            raise FileNotFoundError(errno.ENOENT, "the shared file has been closed")

    def _is_at(self, path: str) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self.fd), os.lstat(path))
        return False

    def _has(self, blob_id: str) -> bool:
        layout = self._layout
        paths = layout.blob_path(blob_id), layout.quarantine_path(blob_id), held_path(layout.root, blob_id)
        return any(map(self._is_at, paths))

    def _read_claims(self) -> dict[int, str]:
        """Return the ID of the blob in each slot that is taken, in order."""
        with suppress(FileNotFoundError), open(self._claims, "rb") as claims:
            records = enumerate(batched(claims.read(), BLOB_ID_LENGTH, strict=False))
            return {number: bytes(record).decode(errors="replace") for number, record in records if any(record)}
        return {}

    def _check_claim(self, slot: Slot, blob_id: str) -> None:
        """Raise an error unless a slot is claimed by this blob, or is free if the ID is empty."""
        found = b""
        with suppress(FileNotFoundError), open(self._claims, "rb", buffering=0) as claims:
            found = os.pread(claims.fileno(), BLOB_ID_LENGTH, slot.number * BLOB_ID_LENGTH)
        if found.strip(b"\0") != blob_id.encode():
            raise FileExistsError(errno.EEXIST, "the slot belongs to another part")

    def _set_claim(self, slot: Slot, blob_id: str) -> None:
        with open(os.open(self._claims, _FLAGS | os.O_CREAT, 0o600), "r+b") as claims:
            claims.seek(slot.number * BLOB_ID_LENGTH)
            claims.write(blob_id.encode().ljust(BLOB_ID_LENGTH, b"\0"))


def take_slot(layout: BlobLayout, allocator: Allocator, blob_id: str, slot: Slot) -> SharedFile | None:
    """Stage a blob in its slot, if that is possible. The caller then writes the slot, or frees it."""
    try:
        shared = SharedFile(layout, allocator, _open_name(layout, slot), flags=os.O_CREAT)
    except OSError:
        return None
    try:
        shared.take_slot(blob_id, slot, layout.staged_path(blob_id))
    except OSError:
        shared.close()
        return None
    return shared


def take_file(layout: BlobLayout, allocator: Allocator, parts: Sequence[Part], path: str) -> tuple[int, int] | None:
    """
    Stage the shared file of the first part as ``path``, if it holds just some leading parts in order.

    :return: a descriptor, which the caller closes, and the number of those parts.
    """
    if (first := slot_of(parts[0].id)) is None or first.size != parts[0].size:
        return None
    try:
        shared = SharedFile(layout, allocator, _open_name(layout, first))
    except OSError:
        return None
    count = 0
    with suppress(OSError):
        count = shared.take_whole(parts, path)
    if not count:
        shared.close()
        return None
    shared.unlock()
    return shared.fd, count


def open_content(path: str) -> int:
    """Open a blob for reading. Its slot is not freed while the descriptor exists, even if the blob is deleted."""
    fd = open_blob(path)
    if (slot := slot_of(os.path.basename(path))) is None:
        return fd
    try:
        try:
            _lock(fd, fcntl.F_RDLCK, slot.offset, slot.size)
        finally:
            os.lstat(path)  # it may have been deleted and freed before it was locked
    except BlockingIOError, FileNotFoundError:
        os.close(fd)
        raise
    except OSError:
        pass  # without locks, no file is shared
    return fd


@contextmanager
def freeing(layout: BlobLayout, allocator: Allocator, blob_id: str) -> Iterator[Callable[[], None]]:
    """Yield a function that frees a blob's slot, if it has one. Call it after durably unlinking the blob."""
    shared = None
    if (slot := slot_of(blob_id)) is not None:
        with suppress(OSError):
            shared = SharedFile(layout, allocator, _open_name(layout, slot), layout.blob_path(blob_id))
    if slot is None or shared is None:
        yield lambda: None
        return
    with closing(shared):
        yield lambda: shared.free_slot(blob_id, slot)


def tidy_all(layout: BlobLayout, allocator: Allocator, now: int) -> None:
    """Tidy all shared files that are not in use, and remove old claims that have lost their file."""
    before_at = now - _SETTLING_MICROSECONDS
    for name in _names(layout, _SHARED_SUFFIX):
        with suppress(OSError), closing(SharedFile(layout, allocator, name)) as shared:
            if not os.path.basename(name).startswith(f"{layout.run}-"):
                os.rename(name, f"{layout.staging}/{os.fstat(shared.fd).st_ino}{_SHARED_SUFFIX}")
            shared.tidy(before_at)
    # In this order, because a file exists before its claims. One that is renamed meanwhile ends the search.
    claims = _names(layout, _CLAIMS_SUFFIX)
    with suppress(OSError):
        inodes = [os.lstat(name).st_ino for name in _names(layout, _SHARED_SUFFIX)]
        used = {f"{layout.staging}/{inode}{_CLAIMS_SUFFIX}" for inode in inodes}
        for name in set(claims) - used:
            if os.lstat(name).st_mtime_ns // 1000 < before_at:  # a new file may have got the inode's number
                os.unlink(name)


def _open_name(layout: BlobLayout, slot: Slot) -> str:
    return f"{layout.staging}/{layout.run}-{slot.group}-{slot.size}{_SHARED_SUFFIX}"


def _names(layout: BlobLayout, suffix: str) -> list[str]:
    with suppress(FileNotFoundError):
        return [f"{layout.staging}/{name}" for name in os.listdir(layout.staging) if name.endswith(suffix)]
    return []


def _lock(fd: int, kind: int, start: int, length: int) -> None:
    """Set a lock that belongs to the descriptor, so that it also excludes the threads of this process."""
    fcntl.fcntl(fd, _F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
