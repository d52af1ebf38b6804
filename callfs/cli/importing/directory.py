"""A directory or file on this machine, as a source. It is read with the permissions of this process."""

import errno
import fcntl
import hashlib
import os
import signal
import stat
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

from callfs.cli.files.failures import Skipped, UsageFailure
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.trees import join
from callfs.cli.importing.source import Content, Source, SourceEntry
from callfs.client import ContentChanged
from callfs.client.local_modes import is_private_mode
from callfs.runtime.mounts import file_system_type

_CHUNK_BYTES = 1024 * 1024
_QUIET_SECONDS = 300
"""The minimum age of a file that is removed although its writers cannot be detected."""
_NETWORK_FILE_SYSTEMS = ("nfs", "cifs", "smb")
"""These refuse a lease unless the server has delegated the file, so a refusal says nothing about writers."""

Identity = tuple[int, int]
"""A device and an inode number."""


class DirectorySource(Source):
    """
    A local tree. No symlink below its root is followed, even if one replaces a directory during the import.

    :param protected: the node's own files and directories, which mounts or hard links may bring into the tree.
    """

    may_be_download = True
    batch_size = 256

    def __init__(self, root: str, protected: Collection[Identity] = ()) -> None:
        self._root = os.path.realpath(root)
        self._tree = LocalTree(self._root)
        self._protected = protected
        self.may_be_destination = file_system_type(self._root).partition(".")[0] == "fuse"

    def locate(self, path: str) -> str:
        return self._tree.locate(path)

    def root(self) -> SourceEntry:
        entry = self._entry("", os.stat(self._root))
        if entry.error is not None:
            raise UsageFailure(f"{self._root} is neither a directory nor a regular file")
        self.check_readable(entry)
        return entry

    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        with self._open(directory.path, os.O_DIRECTORY) as (fd, _, _), os.scandir(fd) as listing:
            for found in listing:
                path = join(directory.path, found.name)
                try:
                    entry = self._entry(path, found.stat(follow_symlinks=False))
                except OSError as error:
                    entry = SourceEntry(path, error=OSError(error.errno, error.strerror))
                yield entry

    @contextmanager
    def open(self, file: SourceEntry) -> Iterator[Content]:
        with self._tree.open_parent(file.path) as (directory, name):
            fd = _open(name, directory)
        try:
            before = os.fstat(fd)
            if not stat.S_ISREG(before.st_mode):
                raise _changed()

            def read(size: int) -> bytes:
                data = os.read(fd, size)
                if not data and _version(os.fstat(fd), before) != _version(before, before):
                    raise _changed()
                return data

            yield Content(self._entry(file.path, before), read, fd=fd)
        finally:
            os.close(fd)

    def check_readable(self, file: SourceEntry) -> None:
        with self._open(file.path):
            pass

    def remove(self, file: SourceEntry, sha256: bytes) -> None:
        """
        Remove a file if it has the given digest and the entry's mtime, and no program has it open for writing.

        :raises ContentChanged: it does not.
        """
        with self._open(file.path) as (fd, directory, name):
            is_leased = self._lease(fd)
            before, digest = os.fstat(fd), hashlib.sha256()
            if not stat.S_ISREG(before.st_mode) or before.st_mtime_ns // 1000 != file.mtime:
                raise _changed()
            if not is_leased and abs(time.time() - before.st_mtime) < _QUIET_SECONDS:
                raise ContentChanged("it was modified just now and may still be open; run the command again later")
            while not (is_leased and _is_contested(fd)) and (chunk := os.read(fd, _CHUNK_BYTES)):
                digest.update(chunk)
            if digest.digest() != sha256:
                raise _changed()
            if _version(os.lstat(name, dir_fd=directory), before) != _version(before, before):
                raise _changed()
            if is_leased and _is_contested(fd):
                raise _changed()
            os.unlink(name, dir_fd=directory)

    def remove_if_empty(self, directory: SourceEntry) -> None:
        """Remove a directory, unless it has entries or is a mount point."""
        with self._tree.open_parent(directory.path) as (parent, name):
            try:
                os.rmdir(name, dir_fd=parent)
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EBUSY, errno.ENOENT):
                    raise
                # The removals have changed its mtime, which a later run would copy.
                with suppress(OSError):
                    mtime_ns = (directory.mtime or 0) * 1000
                    os.utime(name, ns=(mtime_ns, mtime_ns), dir_fd=parent, follow_symlinks=False)

    def _lease(self, fd: int) -> bool:
        """Take a read lease, which reveals writers, and return whether the file system has granted one."""
        try:
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # unlike the default SIGIO, it is ignored
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        except BlockingIOError:
            if not file_system_type(f"/proc/self/fd/{fd}").startswith(_NETWORK_FILE_SYSTEMS):
                raise ContentChanged("another program has it open for writing") from None
            return False
        except OSError, AttributeError:  # the file belongs to another user, or the system has no leases
            return False
        return True

    @contextmanager
    def _open(self, path: str, flags: int = 0) -> Iterator[tuple[int, int | None, str]]:
        """Yield the descriptors of an entry and of its directory, and its name."""
        with self._tree.open_parent(path) as (directory, name):
            fd = _open(name, directory, flags)
            try:
                yield fd, directory, name
            finally:
                with suppress(OSError):
                    os.close(fd)

    def _entry(self, path: str, status: os.stat_result) -> SourceEntry:
        mode, mtime = status.st_mode, status.st_mtime_ns // 1000
        if (status.st_dev, status.st_ino) in self._protected:
            return SourceEntry(path, stat.S_ISDIR(mode), error=Skipped("skipped because it belongs to the node"))
        if stat.S_ISREG(mode):
            return SourceEntry(path, False, status.st_size, mtime, 0o600 if is_private_mode(mode) else None)
        if stat.S_ISDIR(mode):
            return SourceEntry(path, True, 0, mtime, 0o700 if is_private_mode(mode) else None)
        kind = "a symlink" if stat.S_ISLNK(mode) else "a pipe, socket or device"
        return SourceEntry(path, error=Skipped(f"skipped because it is {kind}"))


def _open(name: str, directory: int | None, flags: int = 0) -> int:
    return os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_NOCTTY | flags, dir_fd=directory)


def _version(status: os.stat_result, first: os.stat_result) -> tuple[int, ...]:
    """Return what any write changes. Removing another name of the file changes its ctime too."""
    ctime = status.st_ctime_ns if status.st_nlink == first.st_nlink == 1 else 0
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, ctime


def _is_contested(fd: int) -> bool:
    """Return whether a writer is waiting for the lease."""
    return fcntl.fcntl(fd, fcntl.F_GETLEASE) != fcntl.F_RDLCK


def _changed() -> ContentChanged:
    return ContentChanged("changed during the import; run the command again")
