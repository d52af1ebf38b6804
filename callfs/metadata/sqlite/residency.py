"""
Proves that a small database is wholly in the page cache, so that a query need not read from its disk.

The index of the write-ahead log is not examined. Every query uses it, so the kernel evicts it last.

The files are mapped only for ``mincore``, and never read. Python's ``mmap`` is not used: it keeps a descriptor, and
closing any descriptor of a database releases the locks that SQLite holds on it in this process.
"""

import ctypes
import mmap
import os
from contextlib import suppress
from ctypes import c_int, c_int64, c_size_t, c_void_p
from pathlib import Path

MAX_BYTES = 32 * 1024 * 1024
"""The largest file that is examined. The check then costs about as much as passing a query to a thread."""

_MAPPED_BYTES = MAX_BYTES + mmap.PAGESIZE
_MAP_FAILED = c_void_p(-1).value

_libc = ctypes.CDLL(None)
_libc.mmap.argtypes, _libc.mmap.restype = (c_void_p, c_size_t, c_int, c_int, c_int, c_int64), c_void_p
_libc.munmap.argtypes = c_void_p, c_size_t
_libc.mincore.argtypes = c_void_p, c_size_t, c_void_p


class MappedFile:
    """
    A file whose presence in the page cache can be checked. One that cannot be mapped is never resident.

    Create it while this process has no lock on the file. It starts to read a small file in the background.
    """

    def __init__(self, path: Path) -> None:
        self._path = str(path)
        self._address: int | None = None
        self._pages = ctypes.create_string_buffer(_MAPPED_BYTES // mmap.PAGESIZE)
        with suppress(OSError), open(path, "rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            self._inode = status.st_ino
            address = _libc.mmap(None, _MAPPED_BYTES, mmap.PROT_READ, mmap.MAP_SHARED, file.fileno(), 0)
            self._address = None if address == _MAP_FAILED else address
            if status.st_size <= MAX_BYTES:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_WILLNEED)

    def is_resident(self) -> bool:
        """Return whether every page of the file is in memory now."""
        if self._address is None:
            return False
        try:
            status = os.stat(self._path)
        except OSError:
            return False
        if status.st_size > MAX_BYTES or status.st_ino != self._inode:
            return False
        count = -(-status.st_size // mmap.PAGESIZE)
        # Linux reports all pages of a file as resident unless the process may write it, even one that cannot exist.
        return self._report(MAX_BYTES, 1) == b"\0" and self._report(0, count) == b"\1" * count

    def _report(self, offset: int, count: int) -> bytes | None:
        assert self._address is not None
        has_failed = _libc.mincore(self._address + offset, count * mmap.PAGESIZE, self._pages)
        return None if has_failed else ctypes.string_at(self._pages, count)

    def close(self) -> None:
        """Remove the mapping, which leaves SQLite's locks alone."""
        address, self._address = self._address, None
        if address is not None:
            _libc.munmap(address, _MAPPED_BYTES)
