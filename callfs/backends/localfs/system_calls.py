"""
Linux system calls that Python does not wrap: ``openat2``, ``fallocate``, ``sync_file_range`` and ``syncfs``. The
Python of the self-contained file is built for an old C library, and also lacks ``preadv2`` and ``copy_file_range``.

If the kernel or the file system does not support a call, its wrapper reports that and the caller falls back.
"""

import ctypes
import errno
import mmap
import os
import sys
from collections.abc import Callable
from ctypes import c_int, c_int64, c_size_t, c_uint, c_void_p
from typing import Any, cast

_AT_FDCWD = -100
_SYS_OPENAT2 = 437  # the same number on every architecture but Alpha
_RESOLVE_CACHED = 0x20
_RWF_NOWAIT = 8
_FALLOC_FL_KEEP_SIZE = 1
_FALLOC_FL_PUNCH_HOLE = 2
_SYNC_FILE_RANGE_WRITE = 2
_SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
_BLOCK_BYTES = 512  # the unit of st_blocks, regardless of the file system's block size
READ_FLAGS = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK  # a FIFO must not block the open
_NO_ATIME = getattr(os, "O_NOATIME", 0)
"""Keeps a read from becoming a write, which would wake the disk and can wait for its journal."""
_NOT_SUPPORTED = frozenset({errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL, errno.EPERM, errno.ENODEV})


class _OpenHow(ctypes.Structure):
    """``struct open_how`` of ``openat2(2)``."""

    _fields_ = [("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64)]


class _IoVector(ctypes.Structure):
    """``struct iovec`` of ``readv(2)``."""

    _fields_ = [("base", c_void_p), ("length", c_size_t)]


def _libc_function(name: str) -> Any:
    """Return a function from the C library, or ``None`` if it is unavailable."""
    if not sys.platform.startswith("linux"):
        return None  # type: ignore[unreachable, unused-ignore]
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


def _transfer_function(name: str, *argument_types: Any) -> Callable[..., int]:
    """Return a C library function that returns a byte count, or a substitute that fails with ``ENOSYS``."""

    def missing(*_arguments: object) -> int:
        ctypes.set_errno(errno.ENOSYS)
        return -1

    if (function := _libc_function(name)) is None:
        return missing
    function.argtypes, function.restype = argument_types, ctypes.c_ssize_t
    return cast("Callable[..., int]", function)


def _checked(count: int) -> int:
    if count < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return count


_preadv2 = _transfer_function("preadv64v2", c_int, c_void_p, c_int, c_int64, c_int)
_copy_file_range = _transfer_function("copy_file_range", c_int, c_void_p, c_int, c_void_p, c_size_t, c_uint)


def copy_file_range(source: int, target: int, count: int, offset: int) -> int:
    """
    Copy up to ``count`` bytes from ``offset`` in the source to the target's position, and return their number.

    :raises OSError: a disk is full or failed, or the system cannot copy between these files.
    """
    return _checked(_copy_file_range(source, ctypes.byref(c_int64(offset)), target, None, count, 0))


def open_blob(path: str) -> int:
    """Open a blob or a sidecar for reading. Its access time stays, unless it has another owner. This blocks."""
    try:
        return os.open(path, READ_FLAGS | _NO_ATIME)
    except PermissionError:
        return os.open(path, READ_FLAGS)


class CachedOpener:
    """
    Opens files for reading if no disk access is needed, using ``openat2`` with ``RESOLVE_CACHED`` (Linux 5.12).

    This saves small reads a round trip through a thread. Without kernel support, :meth:`open` always returns
    ``None``.

    :param enabled: if false, behave as if the kernel lacked support.
    """

    def __init__(self, enabled: bool = True) -> None:
        self._syscall = _libc_function("syscall") if enabled else None
        self._how = ctypes.byref(_OpenHow(READ_FLAGS | _NO_ATIME, 0, _RESOLVE_CACHED))
        self._how_size = ctypes.sizeof(_OpenHow)

    def open(self, path: str) -> int | None:
        """
        Open a file, or return ``None`` if that would require disk access.

        :raises FileNotFoundError: the kernel's cache shows that the file does not exist.
        """
        if self._syscall is None:
            return None
        fd: int = self._syscall(_SYS_OPENAT2, _AT_FDCWD, os.fsencode(path), self._how, self._how_size)
        if fd >= 0:
            return fd
        code = ctypes.get_errno()
        if code == errno.ENOENT:
            raise FileNotFoundError(code, os.strerror(code), path)
        if code in _NOT_SUPPORTED and code != errno.EPERM:  # that may concern only this file; see open_blob
            self._syscall = None
        return None


class CachedReader:
    """
    Reads from the page cache, using ``preadv2`` with ``RWF_NOWAIT`` (Linux 4.14). Only one thread may use it.

    :param size: the largest read.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._buffer = mmap.mmap(-1, size, mmap.MAP_PRIVATE)  # page-aligned, which speeds up the kernel's copy
        self._vector = _IoVector(ctypes.addressof(ctypes.c_char.from_buffer(self._buffer)))
        self._vectors = ctypes.byref(self._vector)

    def read(self, fd: int, offset: int, length: int) -> bytes:
        """
        Return the cached bytes at the start of a range.

        :raises BlockingIOError: the first byte is not in the page cache.
        :raises OSError: the disk failed, or the system does not support such reads.
        """
        if not 0 <= length <= self._size:
            raise ValueError(f"cannot read {length} bytes into a buffer of {self._size}")
        self._vector.length = length
        return self._buffer[: _checked(_preadv2(fd, self._vectors, 1, offset, _RWF_NOWAIT))]


class Allocator:
    """
    Preallocates disk space and starts writeback early, if the system supports it.

    :param enabled: if false, behave as if the system lacked support.
    """

    def __init__(self, enabled: bool = True) -> None:
        self._fallocate = (_libc_function("fallocate64") or _libc_function("fallocate")) if enabled else None
        self._sync_file_range = _libc_function("sync_file_range") if enabled else None
        for function, rest in ((self._fallocate, []), (self._sync_file_range, [ctypes.c_uint])):
            if function is not None:
                leading = [ctypes.c_int] if rest else [ctypes.c_int, ctypes.c_int]
                function.argtypes = [*leading, ctypes.c_int64, ctypes.c_int64, *rest]

    def reserve(self, fd: int, size: int) -> bool:
        """
        Allocate ``size`` bytes for an empty file without changing its length (``FALLOC_FL_KEEP_SIZE``).

        :return: whether the space was allocated. This is false if the file system does not support preallocation.
        :raises OSError: the disk is full or failed.
        """
        try:
            return self._allocate(fd, _FALLOC_FL_KEEP_SIZE, 0, size)
        except OSError as error:
            if error.errno in _NOT_SUPPORTED:
                return False
            raise

    def extend(self, fd: int, offset: int, size: int) -> bool:
        """
        Make a file cover a range, and return whether its space was allocated.

        :raises OSError: the disk is full or failed, or the file system does not support this.
        """
        return self._allocate(fd, 0, offset, size)

    def punch_hole(self, fd: int, offset: int, size: int) -> None:
        """Free a range within a file, which then reads as zeros, or raise ``OSError``."""
        self._allocate(fd, _FALLOC_FL_PUNCH_HOLE | _FALLOC_FL_KEEP_SIZE, offset, size)

    def _allocate(self, fd: int, mode: int, offset: int, size: int) -> bool:
        """Call ``fallocate``, and return whether the file has gained ``size`` bytes of space."""
        # Avoid posix_fallocate, because glibc emulates it by writing zeros if the file system lacks support.
        if self._fallocate is None:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        blocks = os.fstat(fd).st_blocks
        while self._fallocate(fd, mode, offset, size):
            if (code := ctypes.get_errno()) != errno.EINTR:
                raise OSError(code, os.strerror(code))
        # ZFS only checks that the space is currently available, and does not reserve it.
        return (os.fstat(fd).st_blocks - blocks) * _BLOCK_BYTES >= size

    def start_writeback(self, fd: int, offset: int, length: int) -> None:
        """Start writeback of a range, so that the final fsync is fast. This is only a hint and never fails."""
        if self._sync_file_range is not None:
            self._sync_file_range(fd, offset, length, _SYNC_FILE_RANGE_WRITE)

    def finish_writeback(self, fd: int, offset: int = 0, length: int = 0) -> bool:
        """
        Write a range of a file to the disk and wait for it. This neither commits the journal nor flushes the disk.

        :param length: 0 for the rest of the file.
        :return: whether the system supports this.
        :raises OSError: the disk is full or failed. A later fsync would not report that again.
        """
        if self._sync_file_range is None:
            return False
        if self._sync_file_range(fd, offset, length, _SYNC_FILE_RANGE_WRITE_AND_WAIT) == 0:
            return True
        # Codes such as ENODEV and EINVAL can come from the disk here, so they do not mean that support is missing.
        if (code := ctypes.get_errno()) in (errno.ENOSYS, errno.EPERM):
            return False
        raise OSError(code, os.strerror(code))


class FileSystemSync:
    """
    A wrapper for ``syncfs``, which syncs a whole file system.

    :param enabled: if false, behave as if the system lacked support.
    """

    def __init__(self, enabled: bool = True) -> None:
        self._syncfs = _libc_function("syncfs") if enabled else None

    @property
    def is_supported(self) -> bool:
        """Whether the system provides ``syncfs``."""
        return self._syncfs is not None

    def sync(self, fd: int) -> bool:
        """
        Sync the file system that contains ``fd``, and return whether that succeeded.

        The call also fails if writeback of another program's data has failed since the file was opened.
        """
        return self._syncfs is not None and self._syncfs(fd) == 0
