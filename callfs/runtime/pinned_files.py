"""
Keeps files of the installation readable after an upgrade has replaced or removed them.

A file is *pinned* by mapping it into memory. The mapping keeps the file's inode alive as a descriptor would, but
does not count against the file limit. It takes no memory until it is read, and forked processes inherit it.

pip, uv and dpkg create new files. A file that is overwritten in place cannot be kept, and reading it fails.

An idle fork server imports this module, which therefore avoids large ones such as ``typing`` and ``pathlib``.
"""

import ctypes
import errno
import mmap
import os
from contextlib import suppress

Signature = tuple[int, int, int]
"""The inode number, size and modification time in nanoseconds, which identify a version of a file."""

_libc = ctypes.CDLL(None)
_libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long)
_libc.mmap.restype = ctypes.c_ssize_t
_libc.madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
_MAP_FAILED = -1

_pinned: dict[str, tuple[int, Signature]] = {}
"""The address and the signature of each pinned file, by path."""


def signature(file: str | int) -> Signature | None:
    """Return the signature of a path or descriptor, or ``None`` if there is no such file."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


def pin(path: str, peek_bytes: int = 0) -> bytes | None:
    """Pin a file, and return its first ``peek_bytes``. Return ``None`` if it cannot be pinned."""
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            if path not in _pinned and (found := signature(descriptor)):
                size = found[1]
                address = size and _libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_PRIVATE, descriptor, 0)
                if address == _MAP_FAILED:
                    return None
                _pinned[path] = address, found
            return os.read(descriptor, peek_bytes)
        finally:
            os.close(descriptor)
    return None


def is_pinned(path: str) -> bool:
    """Return whether a file is pinned."""
    return path in _pinned


def read(path: str) -> bytes:
    """
    Return the content that a file had when it was pinned, or its present content if it is not pinned.

    :raises OSError: the file cannot be read.
    """
    if path not in _pinned:
        with open(path, "rb") as file:
            return file.read()
    address, pinned = _pinned[path]
    inode, size, _ = pinned
    if not size:
        return b""  # an empty file has no mapping, so another file can have its inode number by now
    present = signature(path)
    if present is not None and present != pinned and present[0] == inode:
        # The mapping shows the new content, and reading it beyond the new end would raise SIGBUS.
        raise OSError(errno.ESTALE, "the file was overwritten while CallFS was running; restart the node", path)
    content = ctypes.string_at(address, size)
    _libc.madvise(address, size, mmap.MADV_DONTNEED)
    return content


def files_below(directory: str) -> list[str]:
    """Return the paths of the pinned files below a directory or, if there are none, of its present files."""
    pinned = [path for path in _pinned if path.startswith(directory + os.sep)]
    return pinned or [os.path.join(parent, name) for parent, _, names in os.walk(directory) for name in names]


def is_current(path: str) -> bool:
    """Return whether a pinned file is still installed."""
    return signature(path) == _pinned[path][1]


def are_current() -> bool:
    """Return whether all pinned files are still installed."""
    return all(map(is_current, _pinned))
