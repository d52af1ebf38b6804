"""
Flushes any number of files to disk with a single ``syncfs`` call.

``syncfs`` also flushes everything that other programs have written to the file system, so it is used only while
there is little dirty data. If a call is slow anyway, as on a spinning disk, it is suspended for a while.
"""

import os
import re
import time
from collections.abc import Callable
from functools import cached_property
from math import inf

from callfs.backends.localfs.system_calls import FileSystemSync
from callfs.runtime.mounts import file_system_type

_FILE_SYSTEMS = frozenset({"ext4", "xfs"})
"""The supported file systems. On others, ``syncfs`` does less than an fsync (FUSE) or far more (btrfs)."""

_MIN_KERNEL_VERSION = (5, 8)
"""The minimum kernel version. Earlier kernels do not report writeback errors from ``syncfs``."""

_DIRTY_PATTERN = re.compile(rb"\nDirty: +(\d+) kB\nWriteback: +(\d+) kB\n")
_MAX_DIRTY_BYTES = 32 << 20
_SLOW_SECONDS = 0.25
_BACKOFF_FACTOR = 10.0
"""After a slow call, ``syncfs`` is suspended for this multiple of the call's duration."""


class SyncfsFlusher:
    """
    Syncs a directory's whole file system when that is faster than one fsync per file.

    :param directory: a directory on the file system. It must exist before the first use.
    :param enabled: if false, behave as if the system lacked support.
    :param now_seconds: a monotonic clock.
    """

    def __init__(
        self, directory: str, enabled: bool = True, now_seconds: Callable[[], float] = time.monotonic
    ) -> None:
        self._system = FileSystemSync(enabled)
        self._now_seconds = now_seconds
        self._backoff_until = now_seconds()
        self._directory = directory

    @cached_property
    def is_supported(self) -> bool:
        """Whether the kernel and the file system are suitable for ``syncfs``."""
        return (
            self._system.is_supported
            and _kernel_version() >= _MIN_KERNEL_VERSION
            and file_system_type(self._directory) in _FILE_SYSTEMS
        )

    @cached_property
    def _device(self) -> int:
        return os.stat(self._directory).st_dev

    def is_fast(self) -> bool:
        """Return whether ``syncfs`` is expected to be as fast as an fsync. This does not access the disk."""
        return self.is_supported and self.is_backoff_over() and _dirty_bytes() <= _MAX_DIRTY_BYTES

    def is_backoff_over(self) -> bool:
        """Return whether the last call was fast, or the backoff after a slow call has expired."""
        return self._now_seconds() >= self._backoff_until

    def sync(self, fd: int) -> bool:
        """
        Flush the file system. This call blocks.

        Data in the disk's own write cache can still be lost, and some kernels do not report that the file system
        has failed. The caller must therefore fsync one file afterwards, which covers both cases.

        :param fd: a file that was opened before any of the relevant data was written.
        :return: whether the flush succeeded. If not, each file must be synced individually.
        """
        if os.fstat(fd).st_dev != self._device:
            return False  # a different disk has been mounted there
        started = self._now_seconds()
        succeeded = self._system.sync(fd)
        ended = self._now_seconds()
        if ended - started > _SLOW_SECONDS:
            self._backoff_until = ended + _BACKOFF_FACTOR * (ended - started)
        return succeeded


def _kernel_version() -> tuple[int, ...]:
    """Return the major and minor version of the kernel."""
    numbers = os.uname().release.split(".")[:2]
    return tuple(int(number) for number in numbers if number.isdecimal())


def _dirty_bytes() -> float:
    """Return the system-wide amount of data that has not reached a disk yet, or infinity if it is unknown."""
    try:
        with open("/proc/meminfo", "rb", buffering=0) as file:
            match = _DIRTY_PATTERN.search(file.read())
    except OSError:
        # The process is out of file descriptors, or /proc is hidden. The pending blobs must still be committed.
        return inf
    return sum(map(int, match.groups())) * 1024 if match else inf
