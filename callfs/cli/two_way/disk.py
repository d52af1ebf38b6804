"""The system calls of a sync on its local directory. No symlink below the root is followed."""

import ctypes
import errno
import fcntl
import hashlib
import os
import shutil
import signal
import stat
import sys
import time
import unicodedata
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress

from callfs.cli.files.failures import Skipped, UsageFailure
from callfs.cli.files.local_tree import LocalTree
from callfs.cli.files.trees import join
from callfs.cli.two_way import halts
from callfs.cli.two_way.identity import read_identity
from callfs.cli.two_way.planning.values import DIRECTORY, UNMEASURED, LocalEntry, weak_identity
from callfs.client.local_modes import is_private_mode
from callfs.paths import fold
from callfs.runtime.file_status import exists
from callfs.runtime.mounts import read_mounts

STATE = ".callfs-sync"
DATABASE = f"{STATE}/state.db"
INCOMING = f"{STATE}/incoming"
"""The directory for downloads in progress."""
STAGED = f"{STATE}/staged"
"""The directory for complete downloads, and for the files that they or deletions have displaced."""
FORM_PROBE = f"{STATE}/probe-\N{LATIN SMALL LETTER E WITH ACUTE}"
"""An empty directory. Looking it up in another Unicode form shows whether the disk tells the forms apart."""

_NO_REPLACE, _EXCHANGE = (4, 2) if sys.platform == "darwin" else (1, 2)
_RENAME = "renameatx_np" if sys.platform == "darwin" else "renameat2"
_MAX_INTEGER = 2**63
_SECOND = 1_000_000_000


class UnsupportedType(Skipped):
    """An entry is neither a file nor a directory."""


class Disk:
    """
    A local directory. Paths are relative to it.

    :param uses_modes: whether modes say which entries are private.
    :ivar name_key: returns a key that is equal for the names that may be the same entry. It is ``None`` if the disk
        tells all spellings apart.
    :ivar mount_points: those below the root, as of the last :meth:`check`.
    """

    def __init__(self, root: str, *, uses_modes: bool = True) -> None:
        self.root = root
        self.uses_modes = uses_modes
        self.name_key = _find_name_key(root)
        self._tree = LocalTree(root)
        self._rename = getattr(ctypes.CDLL(None, use_errno=True), _RENAME, None)
        self._identity = self._identify()
        self.mount_points: set[str] = set()

    def locate(self, path: str) -> str:
        """Return the path by which other code can open an entry."""
        return self._tree.locate(path)

    def _identify(self) -> tuple[int, int] | None:
        try:
            status = os.lstat(self.locate(STATE))
        except FileNotFoundError, NotADirectoryError:
            return None
        return status.st_dev, status.st_ino

    def check(self) -> None:
        """Raise a halt unless this is still the directory that was opened. Call this before and after a scan."""
        if self._identify() != self._identity:
            raise halts.state_missing(self.root)
        prefix = os.path.join(os.path.realpath(self.root), "")
        points = (str(mount.point) for mount in read_mounts())
        self.mount_points = {point.removeprefix(prefix) for point in points if point.startswith(prefix)}

    def check_features(self) -> None:
        """Refuse a file system on which a replacement could lose an edit, or a private file would be readable."""
        first, second = f"{INCOMING}/probe-1", f"{INCOMING}/probe-2"
        try:
            for path in (first, second):
                os.close(os.open(self.locate(path), os.O_WRONLY | os.O_CREAT, 0o600))
            has_modes = not os.stat(self.locate(first)).st_mode & 0o077
            self.exchange(first, second)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
                raise
            has_modes = False
        finally:
            for path in (first, second):
                with suppress(FileNotFoundError):
                    os.unlink(self.locate(path))
        if not has_modes:
            raise UsageFailure(
                f"the file system of {self.root} lacks modes or cannot exchange two files atomically, as NFS and "
                "exFAT do; choose a directory on a local disk with ext4, XFS or Btrfs"
            )

    @contextmanager
    def _open(self, path: str, flags: int = 0) -> Iterator[int]:
        with self._tree.open_parent(path) as (directory, name):
            descriptor = os.open(
                name, os.O_RDONLY | os.O_NONBLOCK | flags | (os.O_NOFOLLOW if path else 0), dir_fd=directory
            )
            try:
                yield descriptor
            finally:
                os.close(descriptor)

    def list(
        self, path: str, names: Collection[str] | None = None
    ) -> tuple[int, dict[str, LocalEntry | Exception]]:
        """
        Return a directory's ctime, and by name its entries without digests, or why they cannot be synced.

        :param names: the only entries to look up.
        """
        entries: dict[str, LocalEntry | Exception] = {}
        if self._identity is None and not exists(self.root):  # in the dry run of a new sync
            return 0, entries
        with self._open(path, os.O_DIRECTORY) as descriptor:
            own = os.fstat(descriptor)
            if names is None or self.name_key is not None:  # only a listing shows how a name is spelled
                names = [name for name in os.listdir(descriptor) if names is None or name in names]
            for name in names:
                try:
                    status = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
                    if join(path, name) in self.mount_points or (
                        stat.S_ISDIR(status.st_mode) and status.st_dev != own.st_dev
                    ):
                        raise Skipped("not synced, because another file system is mounted there")
                    entries[name] = self._entry(status)
                except (OSError, Skipped) as error:
                    entries[name] = error.with_traceback(None)
        return own.st_ctime_ns, entries

    def status(self, path: str) -> LocalEntry | None:
        """Return an entry without its digest, or ``None`` if it is missing."""
        try:
            with self._tree.open_parent(path) as (directory, name):
                return self._entry(os.stat(name, dir_fd=directory, follow_symlinks=not path))
        except FileNotFoundError, NotADirectoryError:
            return None

    def _entry(self, status: os.stat_result) -> LocalEntry:
        mode = status.st_mode
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            kind = "a symlink" if stat.S_ISLNK(mode) else "a pipe, socket or device"
            raise UnsupportedType(f"not synced, because it is {kind}")
        return LocalEntry(
            DIRECTORY if stat.S_ISDIR(mode) else UNMEASURED,
            status.st_ino % _MAX_INTEGER,
            self.uses_modes and is_private_mode(mode),
            status.st_size,
            status.st_mtime_ns % _MAX_INTEGER,
            status.st_ctime_ns,
        )

    def identify(self, path: str, entry: LocalEntry) -> int:
        """Return :attr:`LocalEntry.identity` for an entry that was just found at a path."""
        identity = 0
        with suppress(OSError), self._open(path) as descriptor:
            if os.fstat(descriptor).st_ino % _MAX_INTEGER == entry.inode:
                identity = read_identity(descriptor, self.stable_before())
        return identity or (0 if entry.digest == DIRECTORY else weak_identity(entry))

    def stable_before(self) -> tuple[int, int]:
        """Return the latest ctime that any change from now on would alter, with a fine and with a coarse clock."""
        now = time.time_ns()
        return now - _SECOND // 50, now - 2 * _SECOND

    def digest(self, path: str) -> bytes:
        """Return the SHA-256 of a file."""
        with self._open(path) as descriptor:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise FileNotFoundError(errno.ENOENT, "it is no longer a file")
            hasher = hashlib.sha256()
            while chunk := os.read(descriptor, 256 * 1024):
                hasher.update(chunk)
            return hasher.digest()

    def is_being_written(self, path: str) -> bool:
        """Return whether a program has a file open for writing. Only Linux tells, and only to the file's owner."""
        if sys.platform != "linux":
            return False
        with self._open(path) as descriptor:
            try:
                # Opening a leased file signals the holder. The default signal would end this process.
                fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
                fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            except OSError as error:
                return error.errno == errno.EAGAIN
        return False

    def seal(self, path: str, replaced: str | None, *, is_private: bool) -> None:
        """Make a download durable. It takes the mode of the file that it replaces, unless it is private."""
        with self._open(path) as descriptor:
            if replaced is not None:
                with self._tree.open_parent(replaced) as (directory, name):
                    mode = os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode & 0o777
                os.fchmod(descriptor, mode & 0o700 if is_private else mode)
            os.fsync(descriptor)

    def move(self, source: str, target: str) -> None:
        """Rename an entry, or raise :class:`FileExistsError` if the name is taken."""
        self._rename_with(_NO_REPLACE, source, target)

    def exchange(self, first: str, second: str) -> None:
        """Swap two entries atomically."""
        self._rename_with(_EXCHANGE, first, second)

    def _rename_with(self, flag: int, source: str, target: str) -> None:
        if self._rename is None:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        with self._tree.open_parent(source) as (old, old_name), self._tree.open_parent(target) as (new, new_name):
            failed = self._rename(old, os.fsencode(old_name), new, os.fsencode(new_name), flag)
            number = ctypes.get_errno()
        if failed:
            raise OSError(number, os.strerror(number))
        self.note(source)
        self.note(target)

    def mkdir(self, path: str, *, is_private: bool = False) -> None:
        """Create a directory."""
        with self._tree.open_parent(path) as (directory, name):
            os.mkdir(name, 0o700 if is_private and self.uses_modes else 0o777, dir_fd=directory)
        self.note(path)

    def rmdir(self, path: str) -> None:
        """Delete an empty directory."""
        with self._tree.open_parent(path) as (directory, name):
            os.rmdir(name, dir_fd=directory)
        self.note(path)

    def unlink(self, path: str) -> None:
        """Delete a file for good."""
        with self._tree.open_parent(path) as (directory, name):
            os.unlink(name, dir_fd=directory)

    def remove_tree(self, path: str) -> None:
        """Delete a directory and its entries for good."""
        with self._tree.open_parent(path) as (directory, name):
            shutil.rmtree(name, dir_fd=directory)

    def space(self) -> tuple[int, int]:
        """Return the number of bytes that this user can still write, and the size of the file system."""
        usage = shutil.disk_usage(self.root)
        return usage.free, usage.total

    def note(self, path: str) -> None:
        """Include an entry and its directories in the next :meth:`flush`."""
        self._tree.note_change(path)

    def flush(self) -> None:
        """Make the noted entries durable."""
        try:
            self._tree.flush()
        except OSError:
            # The tree would fail forever. The state is discarded too, and the next pass notes its entries again.
            self._tree = LocalTree(self.root)
            raise


def _find_name_key(root: str) -> Callable[[str], str] | None:
    if exists(os.path.join(root, STATE.upper())):
        return fold
    # Case-sensitive APFS still ignores the Unicode form, and so does ZFS with its normalization property.
    return _decomposed if exists(os.path.join(root, _decomposed(FORM_PROBE))) else None


def _decomposed(name: str) -> str:
    return unicodedata.normalize("NFD", name)
