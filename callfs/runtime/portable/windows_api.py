"""
The system calls of Windows that Python lacks. They take file descriptors, and raise :class:`OSError`.

Only the native API can open a name relative to an open directory, as ``openat`` does. It also has no limit of 260
characters.
"""

import ctypes
import os
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from ctypes import byref, c_void_p, wintypes
from functools import cache
from typing import Any

from callfs.runtime.portable.windows_rules import is_private

assert sys.platform == "win32"

import msvcrt  # noqa: E402 - the assertion makes mypy skip the rest on other systems

# Access rights
READ = 0x120089
WRITE = 0x120116
EXAMINE = 0x20080  # FILE_READ_ATTRIBUTES and READ_CONTROL
WRITE_ATTRIBUTES = 0x100
DELETE = 0x10000
WRITE_ACL = 0x40000
# Dispositions
OPEN, CREATE, OPEN_OR_CREATE = 1, 2, 3
# Options
DIRECTORY = 0x1
NO_FOLLOW = 0x200000

_SYNCHRONIZE, _SYNCHRONOUS_IO = 0x100000, 0x20
_SHARE_ALL = 0x7
_IGNORE_CASE = 0x40
_OWNER, _ACL, _PROTECTED_ACL = 0x1, 0x4, 0x80000000
_END_OF_LISTING = (0x80000006, 0xC000000F)  # STATUS_NO_MORE_FILES and STATUS_NO_SUCH_FILE
_EPOCH_TICKS = 116_444_736_000_000_000
"""The start of 1970, in units of 100 ns since 1601."""

_nt = ctypes.WinDLL("ntdll")
_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_security = ctypes.WinDLL("advapi32", use_last_error=True)
_console_handlers: list[object] = []
"""Keeps the callbacks alive."""


class _String(ctypes.Structure):
    """``UNICODE_STRING``."""

    _fields_ = (("size", wintypes.USHORT), ("capacity", wintypes.USHORT), ("data", ctypes.c_char_p))


class _Object(ctypes.Structure):
    """``OBJECT_ATTRIBUTES``."""

    _fields_ = (
        ("size", wintypes.ULONG),
        ("directory", c_void_p),
        ("name", ctypes.POINTER(_String)),
        ("attributes", wintypes.ULONG),
        ("security", c_void_p),
        ("quality_of_service", c_void_p),
    )


def _handle(descriptor: int | None) -> c_void_p:
    return c_void_p(None if descriptor is None else msvcrt.get_osfhandle(descriptor))


def _io_status() -> Any:
    return (c_void_p * 2)()


def _encode(name: str) -> bytes:
    return name.encode("utf-16-le", "surrogatepass")


def _raise_for_status(status: int) -> None:
    if status < 0:
        raise ctypes.WinError(_nt.RtlNtStatusToDosError(status))


def _raise_unless(succeeded: int) -> None:
    if not succeeded:
        raise ctypes.WinError(ctypes.get_last_error())


def create(directory: int | None, name: str, access: int, disposition: int, options: int, sddl: str = "") -> int:
    """
    Open or create an entry in binary mode. It can be renamed and deleted while it is open.

    :param name: a path of the native API, or one relative to ``directory``. An empty one reopens ``directory``.
    :param sddl: the access control list of a new entry, if it is not to inherit one.
    """
    data, handle = _encode(name), c_void_p()
    if len(data) > 0xFFFF:
        raise ctypes.WinError(206)  # ERROR_FILENAME_EXCED_RANGE
    with ExitStack() as stack:
        security = stack.enter_context(_from_sddl(sddl)) if sddl else None
        string = ctypes.pointer(_String(len(data), len(data), data))
        entry = _Object(ctypes.sizeof(_Object), _handle(directory), string, _IGNORE_CASE, security, None)
        how = (_SHARE_ALL, disposition, options | _SYNCHRONOUS_IO)
        _raise_for_status(
            _nt.NtCreateFile(
                byref(handle), access | _SYNCHRONIZE, byref(entry), _io_status(), None, 0, *how, None, 0
            )
        )
    return msvcrt.open_osfhandle(handle.value or 0, os.O_NOINHERIT)


def names(directory: int) -> Iterator[str]:
    """Yield the names in a directory, including ``.`` and ``..``."""
    buffer, is_first = (ctypes.c_uint64 * 8192)(), True
    while True:
        output = (buffer, ctypes.sizeof(buffer), 1)  # FILE_DIRECTORY_INFORMATION
        status = _nt.NtQueryDirectoryFile(
            _handle(directory), None, None, None, _io_status(), *output, 0, None, is_first
        )
        if status & 0xFFFFFFFF in _END_OF_LISTING:
            return
        if status:
            raise ctypes.WinError(_nt.RtlNtStatusToDosError(status))
        data, offset, is_first = bytes(buffer), 0, False
        while True:
            step, size = struct.unpack_from("I56xI", data, offset)
            yield data[offset + 64 : offset + 64 + size].decode("utf-16-le", "surrogatepass")
            if not step:
                break
            offset += step


def reparse_tag(descriptor: int) -> int:
    """Return the type of a reparse point."""
    result = (wintypes.DWORD * 2)()  # FILE_ATTRIBUTE_TAG_INFO
    _raise_unless(_kernel.GetFileInformationByHandleEx(_handle(descriptor), 9, result, ctypes.sizeof(result)))
    return int(result[1])


def _set_information(descriptor: int, kind: int, data: bytes) -> None:
    buffer = ctypes.create_string_buffer(data)
    _raise_for_status(_nt.NtSetInformationFile(_handle(descriptor), _io_status(), buffer, len(data), kind))


def rename(descriptor: int, directory: int | None, name: str) -> None:
    """Give an entry a new name, which is as for :func:`create`. It replaces a file that has this name."""
    data = _encode(name)
    head = struct.pack("?PI", True, _handle(directory).value or 0, len(data))
    _set_information(descriptor, 10, head + data + bytes(4))  # FILE_RENAME_INFORMATION


def delete(descriptor: int) -> None:
    """Delete a file, a link or an empty directory once it is closed."""
    _set_information(descriptor, 13, b"\1")  # FILE_DISPOSITION_INFORMATION


def set_times(descriptor: int, access_ns: int, modification_ns: int) -> None:
    """Set the times of an entry. Earlier writes to the same descriptor no longer change them."""
    # Zero and negative values are commands, so the earliest time is the first tick.
    times = [byref(ctypes.c_int64(max(each // 100 + _EPOCH_TICKS, 1))) for each in (access_ns, modification_ns)]
    _raise_unless(_kernel.SetFileTime(_handle(descriptor), None, *times))


def flush(descriptor: int) -> None:
    """Write an entry to the disk. The descriptor must be writable."""
    _raise_unless(_kernel.FlushFileBuffers(_handle(descriptor)))


def try_lock(descriptor: int) -> bool:
    """Lock a file until it is closed. Return false if it is locked already."""
    # A lock keeps others from reading its range, so the range is one byte at 2**62.
    if _kernel.LockFile(_handle(descriptor), 0, 1 << 30, 1, 0):
        return True
    _raise_unless(ctypes.get_last_error() == 33)  # ERROR_LOCK_VIOLATION
    return False


@contextmanager
def _from_sddl(sddl: str) -> Iterator[c_void_p]:
    security = c_void_p()
    _raise_unless(_security.ConvertStringSecurityDescriptorToSecurityDescriptorW(sddl, 1, byref(security), None))
    try:
        yield security
    finally:
        _kernel.LocalFree(security)


def _to_sddl(security: Any, part: int) -> str:
    text = ctypes.c_wchar_p()
    _raise_unless(
        _security.ConvertSecurityDescriptorToStringSecurityDescriptorW(security, 1, part, byref(text), None)
    )
    try:
        return text.value or ""
    finally:
        _kernel.LocalFree(text)


def owner_and_acl(descriptor: int) -> tuple[str, str]:
    """Return an entry's owner, as a trustee of SDDL, and its access control list in SDDL."""
    security = c_void_p()
    parts = (None, None, None, None, byref(security))
    if error := _security.GetSecurityInfo(_handle(descriptor), 1, _OWNER | _ACL, *parts):
        raise ctypes.WinError(error)
    try:
        return _to_sddl(security, _OWNER).removeprefix("O:"), _to_sddl(security, _ACL)
    finally:
        _kernel.LocalFree(security)


def set_private_acl(descriptor: int, sddl: str) -> None:
    """Give an entry a private access control list. The descendants of a directory inherit the change."""
    acl, is_present, is_default = c_void_p(), wintypes.BOOL(), wintypes.BOOL()
    with _from_sddl(sddl) as security:
        _raise_unless(
            _security.GetSecurityDescriptorDacl(security, byref(is_present), byref(acl), byref(is_default))
        )
        parts = wintypes.DWORD(_ACL | _PROTECTED_ACL)
        if error := _security.SetSecurityInfo(_handle(descriptor), 1, parts, None, None, acl, None):
            raise ctypes.WinError(error)
        if not is_private(owner_and_acl(descriptor)[1]):  # Wine 8 ignores that call, and honors this one
            _raise_unless(_security.SetKernelObjectSecurity(_handle(descriptor), _ACL, security))


@cache
def own_trustees() -> tuple[str, str]:
    """Return this process's user, and the owner of its new files. With elevation, that is the administrators."""
    token = c_void_p()
    _raise_unless(_security.OpenProcessToken(c_void_p(-1), 0x8, byref(token)))  # this process, TOKEN_QUERY
    try:
        return _trustee(token, 1), _trustee(token, 4)  # TokenUser and TokenOwner
    finally:
        _kernel.CloseHandle(token)


def _trustee(token: c_void_p, kind: int) -> str:
    result, size, security = (c_void_p * 32)(), wintypes.DWORD(), (c_void_p * 8)()
    _raise_unless(_security.GetTokenInformation(token, kind, result, ctypes.sizeof(result), byref(size)))
    # Format the SID as an owner, because SDDL abbreviates some.
    _raise_unless(_security.InitializeSecurityDescriptor(security, 1))
    _raise_unless(_security.SetSecurityDescriptorOwner(security, c_void_p(result[0]), False))
    return _to_sddl(security, _OWNER).removeprefix("O:")


@cache
def account_name(trustee: str) -> str:
    """Return the name of a trustee of SDDL, or the trustee itself if it has none."""
    sid, kind = c_void_p(), wintypes.DWORD()
    if not _security.ConvertStringSidToSidW(trustee, byref(sid)):
        return trustee
    name, domain = ctypes.create_unicode_buffer(257), ctypes.create_unicode_buffer(257)
    output = (name, byref(wintypes.DWORD(len(name))), domain, byref(wintypes.DWORD(len(domain))), byref(kind))
    try:
        if not _security.LookupAccountSidW(None, sid, *output):
            return trustee
    finally:
        _kernel.LocalFree(sid)
    return f"{domain.value}\\{name.value}" if domain.value else str(name.value)


def on_interrupt(handler: Callable[[], object]) -> None:
    """Call a function on a new thread after Ctrl-C or Ctrl-Break, or when the console is closed."""
    _console_handlers.append(ctypes.WINFUNCTYPE(wintypes.BOOL, wintypes.DWORD)(lambda _: bool(handler())))
    _raise_unless(_kernel.SetConsoleCtrlHandler(_console_handlers[-1], True))


def enable_escape_sequences(descriptor: int) -> None:
    """Make a console interpret escape sequences. Anything else is left alone."""
    mode = wintypes.DWORD()
    if _kernel.GetConsoleMode(_handle(descriptor), byref(mode)):
        _kernel.SetConsoleMode(_handle(descriptor), mode.value | 0x4)  # ENABLE_VIRTUAL_TERMINAL_PROCESSING
