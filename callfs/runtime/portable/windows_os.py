"""
The functions of :mod:`os` that the client needs, with their POSIX meaning, on Windows.

- A directory has a descriptor, and ``dir_fd`` is as free of races as on POSIX. A junction is a symlink.
- A mode says only whether an entry is private. It stands for the access control list; see ``windows_rules.py``.
- The user ID is 0 for the entries of this user, and 1 for all others.
"""

import errno
import io
import os
import stat as modes
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from callfs.runtime.portable import windows_api as api
from callfs.runtime.portable.windows_rules import check_name, denies_reading, is_private, own_readers, private_acl

assert sys.platform == "win32"

O_NONBLOCK = O_CLOEXEC = 0
O_NOFOLLOW, O_DIRECTORY = 1 << 28, 1 << 29

_MAX_PLAIN_PATH = 247
"""The length up to which every function of Windows accepts a path without the prefix for long ones."""
_NAME_SURROGATE = 0x20000000
"""The bit of the reparse points that lead elsewhere. The others, such as OneDrive's, are ordinary entries."""
_UNSUPPORTED = (1, 50, 87)  # ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED and ERROR_INVALID_PARAMETER
_BUSY_SECONDS = (0.01, 0.05, 0.1, 0.25, 0.5, 1.0)
"""The waits for an entry that another program has open. Virus scanners and indexers open every new file."""

_Path = str | os.PathLike[str]


def local_path(root: str, path: str) -> str:
    """See the POSIX version in :mod:`callfs.runtime.portable`."""
    # os.path.join would discard the root for a name such as C:x.
    full = f"{root}/{path}" if path and not root.endswith(("/", "\\", ":")) else root + path
    if len(os.path.abspath(root)) + len(path) < _MAX_PLAIN_PATH:
        return full
    return _prefixed(full, "\\\\?\\")


def checked_path(root: str, path: str) -> str:
    """See the POSIX version in :mod:`callfs.runtime.portable`."""
    names = path.split("/") if path else []
    for count, name in enumerate(names, 1):
        with _naming(f"{root.rstrip('/')}/{path}"):
            check_name(name)
        if "~" in name:
            entry = local_path(root, "/".join(names[:count]))
            if (actual := os.path.basename(os.path.realpath(entry))).casefold() != name.casefold():
                raise FileExistsError(errno.EEXIST, f"Windows takes this name for {actual}; rename one", entry)
    return local_path(root, path)


def _prefixed(path: _Path, prefix: str) -> str:
    full = os.path.abspath(path)
    if full.startswith(("\\\\?\\", "\\\\.\\")):
        return prefix + full[4:]
    return f"{prefix}UNC{full[1:]}" if full.startswith("\\\\") else prefix + full


def _native(path: _Path, dir_fd: int | None, is_new: bool = False) -> str:
    """Return a name for the native API. Only the user's own paths of existing entries are not checked."""
    if dir_fd is None:
        if is_new and (name := Path(path).name) not in ("", ".."):
            check_name(name)
        return _prefixed(path, "\\??\\")
    if os.fspath(path) == ".":
        return ""
    check_name(os.fspath(path))
    return os.fspath(path)


@contextmanager
def _naming(path: _Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        error.filename = os.fspath(path)
        raise


@contextmanager
def _opened(path: _Path, dir_fd: int | None, access: int, options: int = 0) -> Iterator[int]:
    with _naming(path):
        descriptor = api.create(dir_fd, _native(path, dir_fd), access | api.EXAMINE, api.OPEN, options)
        try:
            yield descriptor
        finally:
            os.close(descriptor)


def _create(path: _Path, dir_fd: int | None, access: int, disposition: int, options: int, mode: int) -> int:
    """Create an entry, and fail rather than leave it open to others if its mode is private."""
    name = _native(path, dir_fd, is_new=True)
    acl = "" if mode & modes.S_IROTH else private_acl(api.own_trustees()[0], bool(options & api.DIRECTORY))
    descriptor = api.create(dir_fd, name, access, disposition, options, acl)
    try:
        if acl and disposition == api.CREATE and fstat(descriptor).st_mode & modes.S_IROTH:
            with _opened(".", descriptor, api.DELETE) as doomed:
                api.delete(doomed)
            raise PermissionError(errno.EACCES, "this drive cannot keep it private; use one with NTFS")
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def open(path: _Path, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    """See :func:`os.open`. Without ``O_EXCL``, a new file is not checked for its privacy."""
    access = api.READ | (api.WRITE if flags & (os.O_WRONLY | os.O_RDWR) else 0)
    options = api.DIRECTORY if flags & O_DIRECTORY else 0
    with _naming(path):
        if flags & os.O_EXCL:
            return _create(path, dir_fd, access, api.CREATE, api.NO_FOLLOW, mode)
        if flags & os.O_CREAT:
            return _create(path, dir_fd, access, api.OPEN_OR_CREATE, options, mode)
        if not flags & O_NOFOLLOW:
            return api.create(dir_fd, _native(path, dir_fd), access, api.OPEN, options)
    with _opened(path, dir_fd, access, options | api.NO_FOLLOW) as entry:
        status = os.fstat(entry)
        if not status.st_file_attributes & modes.FILE_ATTRIBUTE_REPARSE_POINT:
            return os.dup(entry)
        if not api.reparse_tag(entry) & _NAME_SURROGATE:
            # The content of a placeholder appears only if it is opened normally.
            with _opened(path, dir_fd, access, options) as content:
                if os.path.samestat(status, os.fstat(content)):
                    return os.dup(content)
        raise OSError(errno.ELOOP, "it is a symlink or a junction")


def mkdir(path: _Path, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    """See :func:`os.mkdir`."""
    with _naming(path):
        os.close(_create(path, dir_fd, api.READ, api.CREATE, api.DIRECTORY | api.NO_FOLLOW, mode))


def makedirs(path: _Path, mode: int = 0o777, exist_ok: bool = False) -> None:
    """See :func:`os.makedirs`."""
    if exist_ok and os.path.isdir(path):
        return
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    try:
        mkdir(path, mode)
    except FileExistsError:
        if not (exist_ok and os.path.isdir(path)):
            raise


def listdir(descriptor: int) -> list[str]:
    """See :func:`os.listdir`."""
    return [name for name in api.names(descriptor) if name not in (".", "..")]


def geteuid() -> int:
    """See :func:`os.geteuid`."""
    return 0


def _owner_and_acl(descriptor: int) -> tuple[str, str]:
    try:
        return api.owner_and_acl(descriptor)
    except OSError as error:
        if error.winerror not in _UNSUPPORTED:
            raise
        return "", ""


def read_acl(path: _Path, *, dir_fd: int | None = None) -> str:
    """Return an entry's access control list in SDDL."""
    with _opened(path, dir_fd, 0, 0 if dir_fd is None else api.NO_FOLLOW) as descriptor:
        return _owner_and_acl(descriptor)[1]


def admitted_readers(path: _Path, *, dir_fd: int | None = None) -> list[str]:
    """Return the names of the other users and groups that an entry admits by rules of its own."""
    return [api.account_name(each) for each in own_readers(read_acl(path, dir_fd=dir_fd), api.own_trustees())]


def fstat(descriptor: int) -> os.stat_result:
    """See :func:`os.fstat`."""
    status = os.fstat(descriptor)
    kind = modes.S_IFMT(status.st_mode)
    if kind not in (modes.S_IFREG, modes.S_IFDIR):
        return status
    owner, acl = _owner_and_acl(descriptor)
    mode = (0o755 if kind == modes.S_IFDIR else 0o644) & (0o700 if is_private(acl) else 0o777)
    if (
        status.st_file_attributes & modes.FILE_ATTRIBUTE_REPARSE_POINT
        and api.reparse_tag(descriptor) & _NAME_SURROGATE
    ):
        kind = modes.S_IFLNK
    user = int(owner not in (*api.own_trustees(), "WD", ""))  # on FAT, everything belongs to everyone
    fields = (kind | mode, status.st_ino, status.st_dev, status.st_nlink, user, 0, status.st_size, *status[7:])
    return os.stat_result(fields, {"st_mtime": status.st_mtime, "st_mtime_ns": status.st_mtime_ns})


def stat(path: _Path, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
    """See :func:`os.stat`."""
    with _opened(path, dir_fd, 0, 0 if follow_symlinks else api.NO_FOLLOW) as descriptor:
        return fstat(descriptor)


def lstat(path: _Path, *, dir_fd: int | None = None) -> os.stat_result:
    """See :func:`os.lstat`."""
    return stat(path, dir_fd=dir_fd, follow_symlinks=False)


def fchmod(descriptor: int, mode: int) -> None:
    """Close an entry to all other users and groups if the mode is private. It is never opened to others."""
    if mode & modes.S_IROTH:
        return
    status = fstat(descriptor)
    if status.st_mode & modes.S_IROTH or own_readers(_owner_and_acl(descriptor)[1], api.own_trustees()):
        with _opened(".", descriptor, api.READ | api.WRITE_ACL) as writable:
            api.set_private_acl(writable, private_acl(api.own_trustees()[0], modes.S_ISDIR(status.st_mode)))


def utime(
    path: _Path | int, *, ns: tuple[int, int], dir_fd: int | None = None, follow_symlinks: bool = True
) -> None:
    """See :func:`os.utime`."""
    if isinstance(path, int):
        with suppress(PermissionError):  # the descriptor is read-only
            return api.set_times(path, *ns)
        return utime(".", ns=ns, dir_fd=path)
    with _opened(path, dir_fd, api.WRITE_ATTRIBUTES, 0 if follow_symlinks else api.NO_FOLLOW) as descriptor:
        return api.set_times(descriptor, *ns)


def fsync(descriptor: int) -> None:
    """
    See :func:`os.fsync`.

    Windows flushes only what may be written to. Anything else is skipped, because :func:`replace` has flushed the
    files that this process wrote.
    """
    with suppress(PermissionError), _opened(".", descriptor, api.WRITE) as writable:
        _flush(writable)


def _flush(descriptor: int) -> None:
    try:
        api.flush(descriptor)
    except OSError as error:
        if error.errno == errno.ENOSPC:
            raise
        if error.winerror not in _UNSUPPORTED:
            # Python would report most errors of a disk as EINVAL or EACCES, which callers take for harmless.
            raise OSError(errno.EIO, error.strerror) from error


def _when_free(action: Callable[[], None]) -> None:
    """Repeat a change for a while, because Windows refuses it while another program has the entry open."""
    for seconds in _BUSY_SECONDS:
        with suppress(PermissionError):
            return action()
        time.sleep(seconds)
    try:
        return action()
    except PermissionError as error:
        error.add_note("it may be read-only, or open in another program")
        raise


def rename(old: _Path, new: _Path, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None) -> None:
    """See :func:`os.rename`. As on POSIX, it replaces a file."""

    def attempt() -> None:
        with _naming(new), _opened(old, src_dir_fd, api.DELETE, api.NO_FOLLOW) as descriptor:
            api.rename(descriptor, dst_dir_fd, _native(new, dst_dir_fd, is_new=True))

    _when_free(attempt)


def replace(old: _Path, new: _Path, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None) -> None:
    """
    Publish a new file. It is flushed first, because another program may open it and prevent that later.

    It becomes private if the file that it replaces has kept someone out.
    """

    def prepare() -> None:
        with _opened(old, src_dir_fd, api.WRITE, api.NO_FOLLOW) as descriptor:
            with suppress(FileNotFoundError), _opened(new, dst_dir_fd, 0, api.NO_FOLLOW) as replaced:
                if denies_reading(_owner_and_acl(replaced)[1]):
                    fchmod(descriptor, 0o600)
            _flush(descriptor)

    _when_free(prepare)
    rename(old, new, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)


def _delete(path: _Path, dir_fd: int | None, is_directory: bool) -> None:
    def attempt() -> None:
        with _opened(path, dir_fd, api.DELETE, api.NO_FOLLOW) as descriptor:
            if modes.S_ISDIR(fstat(descriptor).st_mode) != is_directory:
                number = errno.ENOTDIR if is_directory else errno.EISDIR
                raise OSError(number, os.strerror(number))
            api.delete(descriptor)

    _when_free(attempt)


def unlink(path: _Path, *, dir_fd: int | None = None) -> None:
    """See :func:`os.unlink`."""
    _delete(path, dir_fd, is_directory=False)


def rmdir(path: _Path, *, dir_fd: int | None = None) -> None:
    """See :func:`os.rmdir`."""
    _delete(path, dir_fd, is_directory=True)


def prepare_output() -> None:
    """Make pipes and files get UTF-8 instead of a code page, and let the console show a progress line."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")
            api.enable_escape_sequences(stream.fileno())


def lock(descriptor: int) -> None:
    """See the POSIX version in :mod:`callfs.runtime.portable`."""
    if not api.try_lock(descriptor):
        raise BlockingIOError(errno.EAGAIN, "the file is locked")
