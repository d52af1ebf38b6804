"""
Writes the parts of a multipart upload at their final offsets in one *shared file*, so that joining copies nothing.

Each such part is a blob, whose file is a hard link to the shared file. Its ID names its range, or *slot*; see
:class:`callfs.ids.Slot`. A part that cannot have its slot gets a file of its own. Everything in this module blocks.

While a shared file is *open*, it has a name in ``staging/``, and a *claims* file beside it has one byte per slot.
Only an open file is ever changed. It is closed for good when it becomes a blob, or loses its last part. Claims are
not synced, so the name includes the node's *run*, and a restart closes all shared files.

The threads and processes of a node coordinate through locks on the shared file, for which nobody waits:

==========================  =========================================================
To read a slot              A read lock on its range
To write or free a slot     A write lock on its range, which also covers its claim
To close the file           A read lock on all slots, and a write lock on a byte after them
==========================  =========================================================
"""

import errno
import fcntl
import os
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from callfs.backends.interfaces import Part
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.system_calls import Allocator, open_blob
from callfs.ids import Slot, slot_of

_FLAGS = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_SHARED_SUFFIX, _CLAIMS_SUFFIX = ".parts", ".claims"
_FREE, _TAKEN = b"\0", b"\1"
_END_OF_SLOTS = 1 << 62
_F_OFD_SETLK = 37  # the Python of the self-contained file lacks the name
_FLOCK = struct.Struct("hhqqi4x")
"""``struct flock``: type, whence, start, length and process ID."""


class SharedFile:
    """
    A descriptor of a shared file. Its methods raise ``OSError`` if a lock is taken, or the file has been closed.

    :param name: the path under which the file is open, unless it has been closed.
    :ivar is_allocated: whether the file system has reserved the space of the slot that was taken.
    """

    is_allocated = False

    def __init__(self, name: str, fd: int) -> None:
        self._name = name
        self.fd = fd
        # The name can pass to a new file. The number of the inode cannot, while this descriptor exists.
        self._claims = f"{name}.{os.fstat(fd).st_ino}{_CLAIMS_SUFFIX}"

    def lock_slot(self, slot: Slot) -> None:
        """Get the right to change a slot. This also keeps the file open."""
        _lock(self.fd, fcntl.F_WRLCK, slot.offset, slot.size)
        self._check_open()

    def lock_all(self) -> None:
        """Get the right to close the file."""
        _lock(self.fd, fcntl.F_RDLCK, 0, _END_OF_SLOTS)
        _lock(self.fd, fcntl.F_WRLCK, _END_OF_SLOTS, 1)
        self._check_open()

    def unlock(self) -> None:
        """Release all locks. Closing the descriptor would not, while a child process that is starting shares it."""
        with suppress(OSError):
            _lock(self.fd, fcntl.F_UNLCK, 0, 0)

    def claim(self, slot: Slot) -> None:
        """Mark a locked slot as taken, or raise ``FileExistsError`` if it already is."""
        with _opened(self._claims, os.O_CREAT) as claims:
            if os.pread(claims, 1, slot.number) == _TAKEN:
                raise FileExistsError(errno.EEXIST, "the slot is taken")
            os.pwrite(claims, _TAKEN, slot.number)

    def free(self, slot: Slot, allocator: Allocator) -> None:
        """Give back the space of a locked slot that no blob refers to, and let another part have the slot."""
        allocator.punch_hole(self.fd, slot.offset, slot.size)
        with _opened(self._claims) as claims:
            os.pwrite(claims, _FREE, slot.number)

    def close_if_unused(self) -> None:
        """Release all locks, and remove the file if it has no part. This never fails."""
        self.unlock()
        with suppress(OSError):
            if os.fstat(self.fd).st_nlink == 1:
                self.lock_all()
                if os.fstat(self.fd).st_nlink == 1:
                    os.unlink(self._name)
                    os.unlink(self._claims)
        self.unlock()

    def close_as(self, path: str, count: int) -> bool:
        """Close the locked file by renaming it, if exactly its first ``count`` slots are taken."""
        with open(self._claims, "rb") as claims:
            if claims.read().rstrip(_FREE) != _TAKEN * count:
                return False
        os.rename(self._name, path)
        with suppress(OSError):
            os.unlink(self._claims)
        return True

    def link(self, path: str) -> None:
        """Give the locked file another name."""
        os.link(self._name, path, follow_symlinks=False)

    def is_at(self, path: str) -> bool:
        """Return whether a path is a name of this file."""
        return os.path.samestat(os.fstat(self.fd), os.lstat(path))

    def _check_open(self) -> None:
        if not self.is_at(self._name):
            raise FileNotFoundError(errno.ENOENT, "the shared file has been closed")


def take_slot(layout: BlobLayout, allocator: Allocator, slot: Slot, path: str) -> SharedFile | None:
    """
    Claim and allocate a slot, and link its shared file to ``path``. Return ``None`` if any of that is impossible.

    The caller writes the slot. It then unlocks or discards the file, and closes the descriptor.
    """
    try:
        shared = SharedFile(name := _name(layout, slot), os.open(name, _FLAGS | os.O_CREAT, 0o600))
    except OSError:
        return None
    with suppress(OSError):
        shared.lock_slot(slot)
        shared.claim(slot)
        try:
            shared.is_allocated = allocator.extend(shared.fd, slot.offset, slot.size)
            shared.link(path)
        except OSError:
            shared.free(slot, allocator)
            raise
        return shared
    shared.close_if_unused()
    os.close(shared.fd)
    return None


def take_file(layout: BlobLayout, parts: Sequence[Part], path: str) -> tuple[int, int] | None:
    """
    Close the shared file of the first part, and name it ``path``, if it holds exactly some leading parts in order.

    :return: a descriptor, which the caller closes, and the number of those parts.
    """
    if (first := slot_of(parts[0].id)) is None:
        return None
    try:
        shared = SharedFile(name := _name(layout, first), os.open(name, _FLAGS))
    except OSError:
        return None
    try:
        shared.lock_all()
        count = 0
        for part in parts:
            is_next = slot_of(part.id) == (first.group, count, part.size) and part.size == first.size
            if not is_next or not shared.is_at(layout.blob_path(part.id)):
                break
            count += 1
        is_taken = 0 < count * first.size <= os.fstat(shared.fd).st_size and shared.close_as(path, count)
    except OSError:
        is_taken = False
    shared.unlock()
    if is_taken:
        return shared.fd, count
    os.close(shared.fd)
    return None


def open_content(path: str) -> int:
    """Open a blob for reading. Its slot is not freed while the descriptor exists, even if the blob is deleted."""
    fd = open_blob(path)
    if (slot := slot_of(os.path.basename(path))) is None:
        return fd
    try:
        _lock(fd, fcntl.F_RDLCK, slot.offset, slot.size)
        os.lstat(path)  # it may have been deleted and freed before it was locked
    except BlockingIOError, FileNotFoundError:
        os.close(fd)
        raise FileNotFoundError(errno.ENOENT, "the part is not committed yet, or is being deleted") from None
    except OSError:
        pass  # without locks, no file is shared
    return fd


@contextmanager
def freeing(layout: BlobLayout, allocator: Allocator, blob_id: str) -> Iterator[Callable[[], None]]:
    """Yield a function that frees a blob's slot, if it has one. Call it after durably unlinking the blob."""
    shared = None
    if (slot := slot_of(blob_id)) is not None:
        with suppress(OSError):
            shared = SharedFile(_name(layout, slot), os.open(layout.blob_path(blob_id), _FLAGS))
    if slot is None or shared is None:
        yield lambda: None
        return

    def free() -> None:
        with suppress(OSError):  # the space then returns with the file's last part
            shared.lock_slot(slot)
            shared.free(slot, allocator)

    try:
        yield free
    finally:
        shared.close_if_unused()
        os.close(shared.fd)


def remove_unused(layout: BlobLayout) -> None:
    """Remove the names from earlier runs, and the files whose last part has left without a deletion."""
    with suppress(FileNotFoundError):
        for name in os.listdir(layout.staging):
            path = f"{layout.staging}/{name}"
            if name.endswith((_SHARED_SUFFIX, _CLAIMS_SUFFIX)) and not name.startswith(f"{layout.run}-"):
                with suppress(FileNotFoundError):
                    os.unlink(path)
            elif name.endswith(_SHARED_SUFFIX):
                with suppress(OSError), _opened(path) as fd:
                    SharedFile(path, fd).close_if_unused()


def _name(layout: BlobLayout, slot: Slot) -> str:
    return f"{layout.staging}/{layout.run}-{slot.group}-{slot.size}{_SHARED_SUFFIX}"


@contextmanager
def _opened(path: str, flags: int = 0) -> Iterator[int]:
    fd = os.open(path, _FLAGS | flags, 0o600)
    try:
        yield fd
    finally:
        os.close(fd)


def _lock(fd: int, kind: int, start: int, length: int) -> None:
    """Set a lock that belongs to the descriptor, so that it also excludes the threads of this process."""
    fcntl.fcntl(fd, _F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
