"""Makes the local changes of a command durable before it reports success or saves a position."""

import errno
import os
import stat
import sys
import threading
import time
from collections.abc import Collection
from contextlib import suppress

from callfs.runtime.portable import local_os

_MAX_SINGLE_SYNCS = 32
"""Up to this many entries are synced one by one, which does not wait for the writes of other programs."""
_WRITEBACK_SECONDS = 600
"""The age of a change after which the kernel has written it by itself. Linux starts after 30 seconds."""
_MAX_PENDING = 50_000
_UNSUPPORTED = (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS, errno.EROFS)


class LocalWrites:
    """The local entries whose changes may not have reached the disk yet. Several threads may use it."""

    def __init__(self) -> None:
        self._pending: set[str] = set()
        self._lock = threading.RLock()
        self._failure: OSError | None = None

    def add(self, path: str) -> None:
        """Record that an entry has been written, changed or removed. Its ancestors may be new too."""
        with self._lock:
            while path not in self._pending:
                self._pending.add(path)
                path = os.path.dirname(path) or "."
            if len(self._pending) > _MAX_PENDING:
                self.flush()

    def add_if_recent(self, path: str) -> None:
        """Record an unchanged file, if an interrupted run may have left it unsynced."""
        try:
            age = time.time() - os.lstat(path).st_ctime
        except OSError:
            return
        if age < _WRITEBACK_SECONDS:
            self.add(path)

    def flush(self) -> None:
        """Sync the recorded entries, or raise ``OSError``. After one failure, every call fails."""
        with self._lock:
            by_device: dict[int, list[str]] = {}
            for path in self._pending:
                with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                    status = os.stat(path)
                    if stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
                        by_device.setdefault(status.st_dev, []).append(path)
            self._pending.clear()
            for paths in by_device.values():
                try:
                    _sync_all(paths)
                except OSError as error:
                    self._failure = error
                    _distrust(paths)
            if self._failure is not None:
                raise self._failure


def _distrust(paths: Collection[str]) -> None:
    """Make the next run compare the content of files as the disk has it. The kernel reports an error only once."""
    for path in paths:
        with suppress(OSError):
            descriptor = local_os.open(path, os.O_RDONLY | local_os.O_NONBLOCK | local_os.O_NOFOLLOW)
            try:
                if stat.S_ISREG(os.fstat(descriptor).st_mode):
                    local_os.utime(descriptor, ns=(0, 0))
                    if hasattr(os, "posix_fadvise"):  # macOS lacks it
                        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(descriptor)


def _sync_file_system(path: str) -> bool:
    """Sync the whole file system of a path. Return false if that would not be reliable there."""
    if sys.platform != "linux":
        return False
    # ctypes would slow down the start of every file command.
    from callfs.backends.localfs.syncfs import SyncfsFlusher

    if not (os.access(path, os.R_OK) and (flusher := SyncfsFlusher(path)).is_supported):
        return False
    descriptor = local_os.open(path, os.O_RDONLY | local_os.O_NONBLOCK)
    try:
        if not flusher.sync(descriptor):
            raise OSError(errno.EIO, "The file system reported a write error", path)
    finally:
        os.close(descriptor)
    _sync_entry(path)
    return True


def _sync_all(paths: Collection[str]) -> None:
    if len(paths) <= _MAX_SINGLE_SYNCS or not _sync_file_system(max(paths, key=len)):
        for path in paths:
            _sync_entry(path)


def _sync_entry(path: str) -> None:
    try:
        descriptor = local_os.open(path, os.O_RDONLY | local_os.O_NONBLOCK)
    except FileNotFoundError, PermissionError:  # such as an ancestor that may only be traversed
        return
    try:
        local_os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            error.filename = path
            raise
    finally:
        os.close(descriptor)
