"""
Flushes any number of files to disk with a single ``syncfs`` call.

``syncfs`` also flushes everything that other programs have written to the file system, so it is used only while
there is little dirty data. If a call is slow anyway, as on a spinning disk, it is suspended for a while.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from functools import cached_property
from math import inf

from callfs.backends.localfs.system_calls import FileSystemSync
from callfs.runtime.durable_files import file_system_type

_FILE_SYSTEMS = frozenset({"ext4", "xfs"})
"""The supported file systems. On others, ``syncfs`` does less than an fsync (FUSE) or far more (btrfs)."""

_OLDEST_LINUX = (5, 8)
"""The minimum kernel version. Earlier versions do not report writeback errors from ``syncfs``."""

_WAITING = re.compile(rb"\nDirty: +(\d+) kB\nWriteback: +(\d+) kB\n")
_MOST_WAITING_BYTES = 32 << 20
_SLOW_SECONDS = 0.25
_REST_TIMES = 10.0
"""After a slow call, ``syncfs`` is suspended for this multiple of the call's duration."""


class WholeSync:
    """
    Syncs a directory's whole file system when that is faster than one fsync per file.

    :param directory: a directory on the file system. It must exist before the first use.
    :param enabled: if false, behave as if the system lacked support.
    :param now_seconds: a monotonic clock.
    """

    def __init__(
        self, folder: str, enabled: bool = True, now_seconds: Callable[[], float] = time.monotonic
    ) -> None:
        self._system = FileSystemSync(enabled)
        self._now_seconds = now_seconds
        self._rests_until = now_seconds()
        self._folder = folder

    @cached_property
    def is_possible(self) -> bool:
        """Whether the kernel and the file system are suitable for ``syncfs``."""
        return (
            self._system.is_known and _linux() >= _OLDEST_LINUX and file_system_type(self._folder) in _FILE_SYSTEMS
        )

    @cached_property
    def _device(self) -> int:
        return os.stat(self._folder).st_dev

    def is_quick(self) -> bool:
        """Return whether ``syncfs`` is expected to be as fast as an fsync. This does not access the disk."""
        return self.is_possible and self.is_rested() and _waiting_bytes() <= _MOST_WAITING_BYTES

    def is_rested(self) -> bool:
        """Return whether the last call was fast, or the backoff after a slow call has expired."""
        return self._now_seconds() >= self._rests_until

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
        began = self._now_seconds()
        is_done = self._system.sync(fd)
        ended = self._now_seconds()
        if ended - began > _SLOW_SECONDS:
            self._rests_until = ended + _REST_TIMES * (ended - began)
        return is_done


def _linux() -> tuple[int, ...]:
    """Return the major and minor version of the kernel."""
    numbers = os.uname().release.split(".")[:2]
    return tuple(int(number) for number in numbers if number.isdecimal())


def _waiting_bytes() -> float:
    """Return the system-wide amount of data that has not reached a disk yet, or infinity if it is unknown."""
    try:
        with open("/proc/meminfo", "rb", buffering=0) as file:
            found = _WAITING.search(file.read())
    except OSError:
        # The process is out of file descriptors, or /proc is hidden. The pending blobs must still be committed.
        return inf
    return sum(map(int, found.groups())) * 1024 if found else inf
