"""
Brings all that waits for a disk to it, with one system call for any number of files.

``syncfs`` takes along what other programs have written to the file system. So it is used only while that is little,
and left alone for a while when it took long all the same, as on a disk that turns.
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
"""On others it does less than an fsync (FUSE), or far more (btrfs)."""

_OLDEST_LINUX = (5, 8)
"""Before, it didn't tell that something couldn't be written."""

_WAITING = re.compile(rb"\nDirty: +(\d+) kB\nWriteback: +(\d+) kB\n")
_MOST_WAITING_BYTES = 32 << 20
_SLOW_SECONDS = 0.25
_REST_TIMES = 10.0
"""It is left alone for so many times as long as it took."""


class WholeSync:
    """
    Synchronises the file system of a folder where that is quicker than an fsync for each of several files.

    :param folder: exists when the first question comes.
    :param enabled: false: as where it can't be done.
    :param now_seconds: a clock that never goes back.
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
        """Whether it can ever be done here."""
        return (
            self._system.is_known and _linux() >= _OLDEST_LINUX and file_system_type(self._folder) in _FILE_SYSTEMS
        )

    @cached_property
    def _device(self) -> int:
        return os.stat(self._folder).st_dev

    def is_quick(self) -> bool:
        """Whether it should take no longer than an fsync does; asks no disk."""
        return self.is_possible and self.is_rested() and _waiting_bytes() <= _MOST_WAITING_BYTES

    def is_rested(self) -> bool:
        """Whether it was quick the last time, or that is long ago."""
        return self._now_seconds() >= self._rests_until

    def sync(self, fd: int) -> bool:
        """
        Bring everything to the disk; it blocks.

        What the disk has in a cache of its own may be lost still, and some kernels don't say that the file system
        has failed. An fsync of a single file afterwards settles both.

        :param fd: a file that was opened before anything was written that matters.
        :return: whether it succeeded; if not, each file has to be asked.
        """
        if os.fstat(fd).st_dev != self._device:
            return False  # another disk has been mounted there
        began = self._now_seconds()
        is_done = self._system.sync(fd)
        ended = self._now_seconds()
        if ended - began > _SLOW_SECONDS:
            self._rests_until = ended + _REST_TIMES * (ended - began)
        return is_done


def _linux() -> tuple[int, ...]:
    """The version of the kernel, as far as it counts."""
    numbers = os.uname().release.split(".")[:2]
    return tuple(int(number) for number in numbers if number.isdecimal())


def _waiting_bytes() -> float:
    """How much has been written by all programs and isn't on any disk yet; endless where that can't be told."""
    try:
        with open("/proc/meminfo", "rb", buffering=0) as file:
            found = _WAITING.search(file.read())
    except OSError:
        # Out of descriptors, or hidden: the blobs that wait for this answer are committed all the same.
        return inf
    return sum(map(int, found.groups())) * 1024 if found else inf
