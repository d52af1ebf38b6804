"""
Tells a local entry from a later one with the same inode number, which ext4 and XFS reuse at once.

The *identity* is a hash of the number with the inode's generation or, failing that, its birth time.
"""

import ctypes
import fcntl
import hashlib
import os
import struct
import sys

_FS_IOC_GETVERSION = 0x80007601 | struct.calcsize("l") << 16
_AT_EMPTY_PATH = 0x1000
_STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")
"""The fields ``stx_mask`` and ``stx_btime`` of ``struct statx``."""
_SECOND = 1_000_000_000
_statx = getattr(ctypes.CDLL(None), "statx", None)


def read_identity(descriptor: int, stable_before: tuple[int, int]) -> int:
    """
    Return the identity of an open entry, which is positive, or 0 if there is none.

    :param stable_before: see :meth:`callfs.cli.two_way.disk.Disk.stable_before`.
    """
    if generation := _generation(descriptor):
        evidence = f"generation {generation}"
    else:
        birth, (fine, coarse) = _birth_time(descriptor), stable_before
        # Until the file system's clock has ticked, a successor could get the same birth time.
        if not 0 < birth < (fine if birth % _SECOND else coarse):
            return 0
        evidence = f"birth {birth}"
    digest = hashlib.sha256(f"{os.fstat(descriptor).st_ino} {evidence}".encode()).digest()
    return int.from_bytes(digest[:8]) >> 1


def _generation(descriptor: int) -> int:
    if sys.platform != "linux":
        return 0
    try:
        return int.from_bytes(fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(8)))
    except OSError:
        return 0


def _birth_time(descriptor: int) -> int:
    """Return the time in nanoseconds, or 0 if it is unknown."""
    if _statx is None:
        return int(getattr(os.fstat(descriptor), "st_birthtime", 0) * _SECOND)
    buffer = ctypes.create_string_buffer(_STATX.size)
    if _statx(descriptor, b"", _AT_EMPTY_PATH, _STATX_BTIME, buffer):
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(buffer.raw)
    return int(seconds * _SECOND + nanoseconds) if mask & _STATX_BTIME else 0
