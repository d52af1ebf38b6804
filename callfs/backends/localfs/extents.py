"""Finds out how much of a file's space its deletion would not free. Everything in this module blocks."""

import fcntl
import os
import struct
from contextlib import suppress

_FS_IOC_FIEMAP = 0xC020660B
_REQUEST = struct.Struct("=QQIII4x")
"""``struct fiemap``: start, length, flags, number of extents returned, and room for extents."""
_EXTENT = struct.Struct("=Q8xQ16xI12x")
"""``struct fiemap_extent``: logical offset, length and flags."""
_SHARED = 0x2000
_EXTENTS_PER_CALL = 64


def shared_bytes(path: str, size: int) -> int:
    """
    Return how many of a file's ``size`` bytes a hard link, a reflink or a snapshot also holds.

    A missing file frees nothing either. ZFS and network file systems reveal only hard links.
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError as error:
        return size if isinstance(error, FileNotFoundError) else 0
    try:
        with suppress(OSError):
            return size if os.fstat(fd).st_nlink > 1 else min(size, _shared_extents(fd, size))
        return 0
    finally:
        os.close(fd)


def _shared_extents(fd: int, size: int) -> int:
    total = start = 0
    while start < size:
        buffer = bytearray(_REQUEST.size + _EXTENTS_PER_CALL * _EXTENT.size)
        _REQUEST.pack_into(buffer, 0, start, size - start, 0, 0, _EXTENTS_PER_CALL)
        fcntl.ioctl(fd, _FS_IOC_FIEMAP, buffer)
        if not (count := _REQUEST.unpack_from(buffer)[3]):
            break
        for offset, length, flags in _EXTENT.iter_unpack(buffer[_REQUEST.size :][: count * _EXTENT.size]):
            total, start = total + (length if flags & _SHARED else 0), offset + length
    return total
