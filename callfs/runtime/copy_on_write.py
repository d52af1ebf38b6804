"""
Controls copy-on-write for directories on btrfs. Everything in this module blocks.

SQLite maps its ``-shm`` file into memory, and even readers write to it. With copy-on-write, such a write needs new
space, and the kernel kills the process with SIGBUS if the disk or a quota is full. New files inherit the setting of
their directory.

Without copy-on-write, btrfs keeps no checksums, and a scrub cannot update a mirror that has missed writes. It is
therefore turned off only for databases, and only on a file system with one device.
"""

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

# See ioctl_iflags(2). The request numbers encode the size of a long, although the flags are an int.
_GET_FLAGS = 0x80006601 | struct.calcsize("l") << 16
_SET_FLAGS = 0x40006602 | struct.calcsize("l") << 16
_NO_COW = 0x00800000
_BTRFS_FS_INFO = 0x8400941F
_FS_INFO = struct.Struct("=8xQ16s992x")


class Btrfs(NamedTuple):
    """
    A btrfs file system.

    :param devices: the number of its devices, including missing ones.
    """

    uuid: str
    devices: int


def btrfs_of(directory: Path) -> Btrfs | None:
    """Return the file system of a directory if it is btrfs. This needs no privileges."""
    with suppress(OSError):
        devices, uuid = _FS_INFO.unpack(_ioctl(directory, _BTRFS_FS_INFO, bytes(_FS_INFO.size)))
        return Btrfs(str(UUID(bytes=uuid)), devices)
    return None


def has_no_cow(path: Path) -> bool:
    """
    Return whether a file or directory has the no-COW attribute.

    Never pass an open SQLite database: closing any descriptor of a file drops the process's locks on it.
    """
    with suppress(OSError):
        return bool(_flags(path) & _NO_COW)
    return False


def set_copy_on_write(directory: Path, enabled: bool) -> None:
    """
    Change the setting for new files if the directory is on btrfs. ``callfs doctor`` detects a failure.

    With several devices, copy-on-write is always enabled.
    """
    if btrfs := btrfs_of(directory):
        with suppress(OSError):
            old = _flags(directory)
            new = old & ~_NO_COW if enabled or btrfs.devices > 1 else old | _NO_COW
            if new != old:
                _ioctl(directory, _SET_FLAGS, struct.pack("I", new))


def _flags(path: Path) -> int:
    return int(struct.unpack("I", _ioctl(path, _GET_FLAGS, bytes(4)))[0])


def _ioctl(path: Path, request: int, argument: bytes) -> bytes:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        return fcntl.ioctl(descriptor, request, argument)
    finally:
        os.close(descriptor)
