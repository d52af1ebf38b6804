"""
A quota that is used up, without a file system that has quotas: writes below a folder fail with ``EDQUOT``.

SQLite lets its system calls be replaced. Of what Python writes itself only temporary files fail.
"""

import _sqlite3
import ctypes
import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

_CALLS: dict[bytes, Any] = {
    b"write": ctypes.CFUNCTYPE(ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, use_errno=True),
    **dict.fromkeys(
        (b"pwrite", b"pwrite64"),
        ctypes.CFUNCTYPE(
            ctypes.c_ssize_t, ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int64, use_errno=True
        ),
    ),
}


class _Vfs(ctypes.Structure):
    """``sqlite3_vfs``; the methods before the last three aren't called."""

    _fields_ = (
        ("numbers", ctypes.c_int * 3),
        ("pointers", ctypes.c_void_p * 3),
        ("methods", ctypes.c_void_p * 13),
        ("set_system_call", ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)),
        ("get_system_call", ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_void_p, ctypes.c_char_p)),
    )


def _is_below(descriptor: int, folder: Path) -> bool:
    with suppress(OSError):
        return Path(os.readlink(f"/proc/self/fd/{descriptor}")).is_relative_to(folder)
    return False


@contextmanager
def full_quota(folder: Path) -> Iterator[None]:
    """Within this process nothing can be written to files below the folder."""
    library = ctypes.CDLL(_sqlite3.__file__)
    library.sqlite3_vfs_find.restype = ctypes.POINTER(_Vfs)
    vfs = library.sqlite3_vfs_find(None)
    replaced = []

    def replace(name: bytes, kind: Any) -> None:
        address = vfs.contents.get_system_call(vfs, name)
        if not address:
            return
        original = kind(address)

        def write(descriptor: int, *arguments: int) -> int:
            if not _is_below(descriptor, folder):
                written: int = original(descriptor, *arguments)
                return written
            ctypes.set_errno(errno.EDQUOT)
            return -1

        replacement = kind(write)
        replaced.append((name, address, replacement))
        vfs.contents.set_system_call(vfs, name, ctypes.cast(replacement, ctypes.c_void_p))

    make_temporary = tempfile.TemporaryFile

    def temporary(**options: Any) -> Any:
        if Path(options["dir"]).is_relative_to(folder):
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        return make_temporary(**options)

    for name, kind in _CALLS.items():
        replace(name, kind)
    try:
        with mock.patch.object(tempfile, "TemporaryFile", temporary):
            yield
    finally:
        for name, address, _ in replaced:
            vfs.contents.set_system_call(vfs, name, address)
