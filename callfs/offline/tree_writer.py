"""
Writes a catalog as ordinary files.

Every name is resolved relative to an open directory, and symlinks are not followed, so nothing is written outside
the target. Files are written under temporary names. A batch of them is synced and only then gets its final names,
so a final name always has complete content, even after a power failure.
"""

import errno
import fcntl
import hashlib
import os
import re
import sqlite3
import stat
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Protocol

from callfs import paths
from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import READ_FLAGS, FileSystemSync
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.file_digests import known_sha256
from callfs.model import Inode
from callfs.offline.catalog import Catalog, index_error
from callfs.offline.content import Chunks, ContentReader
from callfs.offline.reporting import Total
from callfs.runtime.durable_files import sync_path

_TEMPORARY = re.compile(rb"\.[0-9a-f]{16}\.callfs-export")
_DIRECTORY_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_NO_HARD_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)
_DIFFERENT = "not written, because the target has something else with this name; move that away"
_COLLISION = (
    "not copied because its name resolves to another entry in the target, which may ignore case or Unicode "
    "normalization; rename one of them"
)
_BATCH_FILES = 2000
_BATCH_DIRECTORIES = 256
_BATCH_BYTES = 256 << 20
_THREADS = 8
_SMALL_BYTES = 256 << 10
"""Files up to this size are not worth handing to a thread, unless they wait for a server or an fsync."""


@dataclass
class _Directory:
    """
    An open directory of the target.

    :param path: its path in CallFS.
    :param number: identifies the names that it had before this run, or 0 if it had none.
    :param is_exposed: whether it should be private but another user can enter it, so that its entries must be.
    :param is_batched: whether a sync of the target's file system covers it.
    """

    descriptor: int
    path: str
    mtime: int | None
    number: int
    is_exposed: bool
    is_batched: bool


@dataclass
class _Pending:
    """A file that has a temporary name. ``written`` is set if a thread writes it."""

    directory: _Directory
    temporary: bytes
    name: str
    size: int
    written: Future[None] | None = None


class Observer(Protocol):
    """The receiver of a writer's progress and errors."""

    def running(self, cleanup: Callable[[], None]) -> AbstractContextManager[None]:
        """Enclose the whole run. ``cleanup`` must be called if the process is terminated meanwhile."""

    def continuing(self, path: str) -> AbstractContextManager[None]:
        """Report an error in the block and continue after it, unless it would affect all entries."""

    def add_file(self, size: int, /) -> None:
        """Expect another file."""

    def add_bytes(self, count: int, /) -> None:
        """Count written bytes."""

    def finish_file(self) -> None:
        """Count a file that was written or has failed."""


class TreeWriter:
    """
    The writer of one tree. Entries that cannot be written are reported and skipped.

    :ivar written: the files that were written.
    :ivar unchanged: the files that the target already had.
    :ivar ignores_modes: whether the target's file system left a private file readable.
    """

    def __init__(self, catalog: Catalog, reader: ContentReader, observer: Observer) -> None:
        self.written, self.unchanged = Total("file"), Total("file")
        self._catalog = catalog
        self._reader = reader
        self._observer = observer
        self._threads = ThreadPoolExecutor(_THREADS)
        self._file_system = FileSystemSync()
        self._top = self._batched_device = -1
        self._pending: deque[_Pending] = deque()
        self._pending_bytes = 0
        self._finished: list[_Directory] = []
        self.ignores_modes = False
        # The names in directories that already existed. They are kept on disk, because there may be millions.
        self._existing = sqlite3.connect("")
        self._existing.execute("CREATE TABLE names (directory, name, PRIMARY KEY (directory, name)) WITHOUT ROWID")
        self._listed = 0

    def write(self, target: Path) -> None:
        """
        Durably write the selected file, or the entries of the selected directory, into a directory.

        :raises OSError: the target is unusable or full.
        """
        top = self._catalog.chain[-1]
        with suppress(FileExistsError):
            target.mkdir(0o700)
        with ExitStack() as stack:
            self._top = os.open(target, os.O_RDONLY | os.O_DIRECTORY)  # the user may name a symlink
            stack.callback(os.close, self._top)
            _lock(self._top, target)
            if SyncfsFlusher(str(target)).is_supported:
                self._batched_device = os.fstat(self._top).st_dev
            stack.enter_context(closing(self._existing))
            stack.enter_context(self._observer.running(self._discard_pending))
            stack.callback(self._discard_pending)
            stack.callback(self._threads.shutdown, cancel_futures=True)
            is_private = any(_is_private(each.inode) for each in self._catalog.chain)
            if top.inode.is_directory:
                # The root has no time of its own, and only the owner may set that of an existing target.
                has_mtime = top.inode.mtime and os.geteuid() in (0, os.fstat(self._top).st_uid)
                path, mtime = top.inode.path, top.inode.mtime if has_mtime else None
                entries = self._catalog.children(top.inode)
            else:
                path, mtime, entries = paths.parent(top.inode.path), None, iter([top])
            try:
                self._walk(self._enter(os.dup(self._top), path, mtime, is_private, is_new=False), entries)
            except OSError as error:
                if error.errno is not None:
                    error.filename = str(target)
                raise
            except sqlite3.Error as error:
                raise index_error(error) from error
            self._sync_batch()
            with suppress(PermissionError):
                sync_path(target / "..")

    def _walk(self, top: _Directory, entries: Iterator[InodeRecord]) -> None:
        levels = [(top, entries)]
        while levels:
            directory, entries = levels[-1]
            record = None
            with self._observer.continuing(directory.path):
                record = next(entries, None)
            if record is None:
                self._finished.append(levels.pop()[0])
            else:
                inode, name = record.inode, paths.name(record.inode.path)
                with self._observer.continuing(paths.join(directory.path, name)):
                    if name in ("", ".", "..") or _TEMPORARY.fullmatch(name.encode()):
                        raise OSError("the name is reserved; rename it")
                    if inode.is_directory:
                        levels.append((self._add_directory(directory, name, inode), self._catalog.children(inode)))
                    else:
                        self._add_file(directory, name, record)
            is_full = len(self._pending) >= _BATCH_FILES or len(self._finished) >= _BATCH_DIRECTORIES
            if is_full or self._pending_bytes >= _BATCH_BYTES or not levels:
                self._publish_batch()

    def _enter(self, descriptor: int, path: str, mtime: int | None, is_private: bool, is_new: bool) -> _Directory:
        """Start writing to a directory. If it existed, record its names and remove those of an interrupted run."""
        if not is_new:
            self._listed += 1
            with os.scandir(descriptor) as entries:
                for entry in entries:
                    if _TEMPORARY.fullmatch(name := os.fsencode(entry.name)):
                        os.unlink(name, dir_fd=descriptor)
                    else:
                        self._existing.execute("INSERT OR IGNORE INTO names VALUES (?, ?)", (self._listed, name))
        status = os.fstat(descriptor)
        is_exposed = is_private and (bool(status.st_mode & 0o077) or status.st_uid != os.geteuid())
        number = 0 if is_new else self._listed
        return _Directory(descriptor, path, mtime, number, is_exposed, status.st_dev == self._batched_device)

    def _existed(self, directory: _Directory, name: str) -> bool:
        """Return whether a directory had exactly this name. A lookup would also find names that fold to it."""
        query = "SELECT 1 FROM names WHERE directory = ? AND name = ?"
        return bool(
            directory.number and self._existing.execute(query, (directory.number, name.encode())).fetchall()
        )

    def _add_directory(self, parent: _Directory, name: str, inode: Inode) -> _Directory:
        is_private, is_new = parent.is_exposed or _is_private(inode), not self._existed(parent, name)
        try:
            if is_new:
                os.mkdir(name.encode(), _mode(inode, is_private) | stat.S_IRWXU, dir_fd=parent.descriptor)
            descriptor = os.open(name.encode(), _DIRECTORY_FLAGS, dir_fd=parent.descriptor)
        except FileExistsError:
            raise FileExistsError(_COLLISION) from None
        except NotADirectoryError:
            raise FileExistsError(_DIFFERENT) from None
        return self._enter(descriptor, paths.join(parent.path, name), inode.mtime, is_private, is_new)

    def _add_file(self, directory: _Directory, name: str, record: InodeRecord) -> None:
        content = record.inode.blob
        assert content is not None
        if self._existed(directory, name):
            if not _has_content(directory.descriptor, name, content.size, partial(self._sha256, record)):
                raise FileExistsError(_DIFFERENT)
            self.unchanged.add(content.size)
            return
        self._observer.add_file(content.size)
        pending = _Pending(directory, f".{os.urandom(8).hex()}.callfs-export".encode(), name, content.size)
        self._pending.append(pending)
        self._pending_bytes += content.size
        if content.size > _SMALL_BYTES or not directory.is_batched or self._reader.may_be_remote(content):
            pending.written = self._threads.submit(self._write_file, pending, record)
            return
        try:
            self._write_file(pending, record)
        except OSError:
            self._pending.pop()
            raise

    def _sha256(self, record: InodeRecord) -> bytes:
        """Return a file's SHA-256, from its content if necessary. A CRC cannot prove that two files are equal."""
        if (sha256 := known_sha256(record.inode)) is not None:
            return sha256
        hasher = hashlib.sha256()

        def consume(chunks: Chunks) -> None:
            nonlocal hasher
            hasher = hashlib.sha256()  # the reader may start over with another copy
            for chunk in chunks:
                hasher.update(chunk)

        self._reader.read(record, consume)
        return hasher.digest()

    def _write_file(self, pending: _Pending, record: InodeRecord) -> None:
        try:
            self._reader.read(record, partial(self._write_chunks, pending, record.inode))
        finally:
            self._observer.finish_file()

    def _write_chunks(self, pending: _Pending, inode: Inode, chunks: Chunks) -> None:
        """Create the temporary file. A failure removes it."""
        directory = pending.directory
        is_private = directory.is_exposed or _is_private(inode)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        descriptor = os.open(pending.temporary, flags, _mode(inode, is_private), dir_fd=directory.descriptor)
        try:
            try:
                for chunk in chunks:
                    rest = memoryview(chunk)
                    while rest:
                        rest = rest[os.write(descriptor, rest) :]
                    self._observer.add_bytes(len(chunk))
                os.utime(descriptor, ns=(inode.mtime * 1000, inode.mtime * 1000))
                if is_private and os.fstat(descriptor).st_mode & stat.S_IROTH:
                    self.ignores_modes = True
                if not directory.is_batched:
                    os.fsync(descriptor)
            finally:
                os.close(descriptor)
        except BaseException:
            _discard(pending)
            raise

    def _publish_batch(self) -> None:
        """Give the pending files their names, and then set the times of the directories that are complete."""
        for each in self._pending:
            if each.written is not None:
                each.written.exception()
        if self._pending:
            self._sync_batch()
        while self._pending:
            each = self._pending[0]
            with self._observer.continuing(paths.join(each.directory.path, each.name)):
                if each.written is not None:
                    each.written.result()
                _link(each.directory.descriptor, each.temporary, each.name.encode())
                self.written.add(each.size)
            _discard(self._pending.popleft())
        self._pending_bytes = 0
        while self._finished:
            directory = self._finished.pop()
            with self._observer.continuing(directory.path):
                if directory.mtime is not None:
                    os.utime(directory.descriptor, ns=(directory.mtime * 1000, directory.mtime * 1000))
            with self._observer.continuing(directory.path):
                if not directory.is_batched:
                    os.fsync(directory.descriptor)
            os.close(directory.descriptor)

    def _sync_batch(self) -> None:
        if self._batched_device != -1 and not self._file_system.sync(self._top):
            raise OSError(errno.EIO, "the target's file system reported a write error")

    def _discard_pending(self) -> None:
        for each in list(self._pending):
            _discard(each)


def _is_private(inode: Inode) -> bool:
    needed = stat.S_IROTH | stat.S_IXOTH if inode.is_directory else stat.S_IROTH
    return inode.mode & needed != needed


def _mode(inode: Inode, is_private: bool) -> int:
    """Return the mode of a new entry, before the umask. The owner can always read and write it."""
    return inode.mode & (0o700 if is_private else 0o777) | 0o600


def _lock(descriptor: int, target: Path) -> None:
    """Exclude a second run, which would remove this one's temporary files."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise OSError(f"another process is writing to {target}") from None
    except OSError:
        pass  # NFS cannot lock a directory


def _has_content(directory: int, name: str, size: int, sha256: Callable[[], bytes]) -> bool:
    status = os.lstat(name.encode(), dir_fd=directory)
    if not stat.S_ISREG(status.st_mode) or status.st_size != size:
        return False
    with open(os.open(name.encode(), READ_FLAGS, dir_fd=directory), "rb", buffering=0) as file:
        return hashlib.file_digest(file, "sha256").digest() == sha256()


def _link(directory: int, temporary: bytes, name: bytes) -> None:
    """Give a file its final name without replacing anything."""
    try:
        os.link(temporary, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
    except FileExistsError:
        raise FileExistsError(_COLLISION) from None
    except OSError as error:
        if error.errno not in _NO_HARD_LINKS:
            raise
        with suppress(FileNotFoundError):
            os.lstat(name, dir_fd=directory)
            raise FileExistsError(_COLLISION) from None
        os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)


def _discard(pending: _Pending) -> None:
    with suppress(FileNotFoundError):
        os.unlink(pending.temporary, dir_fd=pending.directory.descriptor)
