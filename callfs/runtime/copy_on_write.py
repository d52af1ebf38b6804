"""
Controls copy-on-write for directories on btrfs. Everything in this module blocks.

SQLite maps its ``-shm`` file into memory, and even readers write to it. With copy-on-write, such a write needs new
space, and the kernel kills the process with SIGBUS if the disk or a quota is full. New files inherit the setting of
their directory.
"""

from __future__ import annotations

import fcntl
import os
import struct
from array import array
from contextlib import suppress
from pathlib import Path

from callfs.runtime.mounts import file_system_type

# See ioctl_iflags(2). The request numbers encode the size of a long, although the flags are an int.
_GET_FLAGS = 0x80006601 | struct.calcsize("l") << 16
_SET_FLAGS = 0x40006602 | struct.calcsize("l") << 16
_NO_COW = 0x00800000


def has_copy_on_write(directory: Path) -> bool:
    """Return whether a directory is on btrfs and lacks the no-COW attribute."""
    with suppress(OSError):
        return file_system_type(str(directory)) == "btrfs" and not _ioctl(directory, _GET_FLAGS) & _NO_COW
    return False


def set_copy_on_write(directory: Path, enabled: bool) -> None:
    """Change the setting for new files if the directory is on btrfs. ``callfs doctor`` detects a failure."""
    if file_system_type(str(directory)) == "btrfs":
        with suppress(OSError):
            flags = _ioctl(directory, _GET_FLAGS)
            _ioctl(directory, _SET_FLAGS, flags & ~_NO_COW if enabled else flags | _NO_COW)


def _ioctl(directory: Path, request: int, flags: int = 0) -> int:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        argument = array("I", [flags])
        fcntl.ioctl(descriptor, request, argument)
        return argument[0]
    finally:
        os.close(descriptor)
