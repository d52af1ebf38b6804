"""Distinguishes a full disk from a broken one, and keeps an emergency reserve. Everything in this module blocks."""

import errno
import os
import tempfile
from collections.abc import Callable
from enum import Enum
from pathlib import Path

from callfs.runtime.quantities import size_text

_DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})
_PROBE_BYTES = 64 * 1024
"""Size of a probe write. It exceeds the largest step by which SQLite extends a file, which is 32 KiB."""

_QUOTA_THRESHOLD_BYTES = 64 << 20
"""If a write fails for lack of space while more than this is free, the cause is a quota."""

_GAUGE_SECONDS = 1.0


class DiskState(Enum):
    """The outcome of writing a small new file to a disk."""

    WRITABLE = "writable"
    FULL = "full"
    READ_ONLY = "read-only"
    BROKEN = "broken"


def is_disk_full_error(error: OSError) -> bool:
    """Return whether the error means that the disk is full or a quota is exhausted."""
    return error.errno in _DISK_FULL_ERRNOS


def disk_state(directory: Path, size: int = _PROBE_BYTES) -> DiskState:
    """
    Probe a disk by writing and removing a small file, to diagnose an error that does not state its cause.

    SQLite, for example, reports an exhausted quota and a read-only file system the same way as a broken disk.
    """
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            written = 0
            while written < size:
                written += file.write(os.urandom(size - written)) or 0
            os.fsync(file.fileno())
    except OSError as error:
        if is_disk_full_error(error):
            return DiskState.FULL
        return DiskState.READ_ONLY if error.errno == errno.EROFS else DiskState.BROKEN
    return DiskState.WRITABLE


def refuses_writes(file: Path) -> bool:
    """
    Return whether the file system of an existing file has stopped accepting writes. Nothing is written.

    After an error, ext4 and XFS refuse writes although ``statvfs`` does not report them as read-only.
    """
    try:
        os.close(os.open(file, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC))
    except OSError as error:
        return error.errno in (errno.EROFS, errno.EIO)
    return False


def free_bytes(directory: Path) -> int:
    """Return the bytes available to non-root users on the disk of ``directory``, ignoring quotas."""
    status = os.statvfs(directory)
    return status.f_bavail * status.f_frsize


def describe_free_space(directory: Path) -> str:
    """
    Describe the free space for a disk-full message, such as ``12.5 MiB free``. Mention a quota if plenty is free.
    """
    size = free_bytes(directory)
    is_quota = size > _QUOTA_THRESHOLD_BYTES
    text = f"{size_text(size)} free"
    return f"{text} on the disk, so a quota is used up" if is_quota else text


class FreeSpaceGauge:
    """
    Reports whether a disk has free space, based on a measurement that is at most one second old.

    A system call on every check would release the GIL, and the caller would then have to wait to reacquire it.

    :param path: any file or directory on the disk.
    :param min_free_bytes: the disk counts as having space while more than this is free.
    :param now_seconds: a monotonic clock.
    """

    def __init__(self, path: Path, min_free_bytes: int, now_seconds: Callable[[], float]) -> None:
        self._path = path
        self._min_free_bytes = min_free_bytes
        self._now_seconds = now_seconds
        self._checked_at: float | None = None
        self._has_space = False

    def has_space(self) -> bool:
        """Return whether the disk has free space. Return false if the disk cannot be queried."""
        now = self._now_seconds()
        if self._checked_at is None or now - self._checked_at >= _GAUGE_SECONDS:
            self._checked_at = now
            try:
                self._has_space = free_bytes(self._path) > self._min_free_bytes
            except OSError:
                self._has_space = False
        return self._has_space


class SpaceReserve:
    """
    An emergency reserve of disk space, held in a ballast file and released in steps when the disk is full.

    Freeing space needs a little space itself, because a removal is a metadata change that must be logged.

    :param path: the ballast file, which :meth:`refill` creates.
    :param size_bytes: the size of the full reserve.
    :param step_bytes: the amount that :meth:`release` frees per call. Other programs may consume freed space first.
    """

    def __init__(self, path: Path, size_bytes: int = 4 << 20, step_bytes: int = 512 << 10) -> None:
        self._path = path
        self._size_bytes = size_bytes
        self._step_bytes = step_bytes

    @property
    def held_bytes(self) -> int:
        """The current size of the reserve."""
        try:
            return self._path.stat().st_size
        except OSError:
            return 0

    def refill(self, leave_bytes: int | None = None) -> bool:
        """
        Grow the reserve toward its full size, as far as free space allows.

        :param leave_bytes: the space to leave free on the disk. Defaults to the size of the full reserve.
        :return: whether the reserve has its full size.
        """
        leave_bytes = self._size_bytes if leave_bytes is None else leave_bytes
        held = self.held_bytes
        if held >= self._size_bytes:
            return True
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError:
            return False
        try:
            while held < self._size_bytes:
                wanted = min(self._step_bytes, self._size_bytes - held, free_bytes(self._path.parent) - leave_bytes)
                if wanted <= 0 or not _allocate(descriptor, held, wanted):
                    return False
                held += wanted
        except OSError:
            return False
        finally:
            os.close(descriptor)
        return True

    def release(self) -> bool:
        """Release one step of the reserve. Return false if there is nothing left to release."""
        held = self.held_bytes
        if held == 0:
            return False
        try:
            os.truncate(self._path, max(0, held - self._step_bytes))
        except OSError:
            return False
        return True


def _allocate(descriptor: int, start: int, length: int) -> bool:
    """Extend a file with physically allocated blocks. On failure, restore its previous length."""
    try:
        os.posix_fallocate(descriptor, start, length)
        if os.fstat(descriptor).st_blocks * 512 < start + length:
            # ZFS reports success without reserving the space. Write random bytes, which cannot be compressed away.
            os.pwrite(descriptor, os.urandom(length), start)
            os.fsync(descriptor)
    except OSError:
        os.ftruncate(descriptor, start)
        return False
    return True
