"""
Saving downloads to local files. A file appears under its final name only when it is complete.

Until then the data is written to a hidden partial file in the same directory. If a large download is interrupted,
its partial file is kept, and the next attempt resumes it provided that the file on the server is unchanged.
"""

import errno
import hashlib
import os
import re
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from callfs.client.bodies import Progress
from callfs.client.downloads import Download
from callfs.client.errors import ContentDamaged
from callfs.client.values import OTHERS_MAY_READ, Entry, to_microseconds
from callfs.runtime.portable import WINDOWS, checked_path, local_os, lock

PARTIAL_SUFFIX = ".callfs-part"
PARTIAL_NAME = re.compile(r"(\..*)?\.[0-9a-f]{16}" + re.escape(PARTIAL_SUFFIX), re.DOTALL)
"""Matches the name of an unfinished download or upload. The group is the part derived from the final name."""
MIN_RESUMABLE_BYTES = 8 * 1024 * 1024
"""The minimum file size for which the partial file of an interrupted download is kept."""

_BUFFER_BYTES = 512 * 1024
_MAX_NAME_BYTES = 200
_OPEN_FLAGS = os.O_RDWR | local_os.O_NOFOLLOW | local_os.O_NONBLOCK
_OWN_DESCRIPTORS = ("/dev/stdout", "/dev/stderr", "/dev/fd/", "/proc/self/fd/")
_publish_lock = threading.Lock()
"""Makes the check for an existing file and the rename one step for the threads of this process."""

Opener = Callable[[int, str | None], Download]
"""A function that opens the file at an offset. If an entity tag is given, the file must still have it."""


@dataclass(frozen=True)
class Target:
    """The local destination of a download. The fields are parameters of :meth:`callfs.client.Client.download`."""

    path: Path
    dir_fd: int | None
    overwrite: bool
    private: bool | None

    def status(self) -> os.stat_result | None:
        """
        Return the status of the file that the download replaces or writes to, if there is one.

        :raises OSError: the download must not be saved here.
        """
        try:
            status = local_os.stat(self.path, dir_fd=self.dir_fd, follow_symlinks=self.dir_fd is None)
        except FileNotFoundError:
            return None
        if not self.overwrite:
            raise _error(errno.EEXIST, self.path)
        if stat.S_ISDIR(status.st_mode):
            raise _error(errno.EISDIR, self.path)
        if self.dir_fd is not None and not stat.S_ISREG(status.st_mode):
            raise FileExistsError(errno.EEXIST, "not a regular file; it was left unchanged", str(self.path))
        if WINDOWS and "~" in self.path.name and not self._is_listed():
            problem = "Windows takes this name for the short alias of another file; rename one"
            raise FileExistsError(errno.EEXIST, problem, str(self.path))
        return status

    def _is_listed(self) -> bool:
        return self.path.name.casefold() in map(str.casefold, _names(self.path.parent, self.dir_fd))


def safe_local_join(directory: str | os.PathLike[str], *names: str) -> str:
    """
    Append untrusted names, such as those of a listing, to a local directory. The result is always below it.

    :param directory: a trusted path, which is not checked.
    :param names: one segment each.
    :raises OSError: a name is empty, ``.`` or ``..``, contains a slash, or is one that this system would store
        elsewhere or under another name.
    """
    for name in names:
        if not name or "/" in name:
            raise OSError(errno.EINVAL, "a name is empty or contains a slash", name)
    return checked_path(os.fspath(directory) or ".", "/".join(names))


def _error(number: int, path: Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))


def save(target: Target, opener: Opener, progress: Progress | None = None) -> Entry:
    """
    Write a file's content to ``target`` and set its modification time.

    :raises OSError: the local file cannot be written.
    :raises callfs.client.errors.CallFSError: the content cannot be downloaded.
    """
    report = progress or (lambda _: None)
    if WINDOWS and target.dir_fd is None and str(target.path).lower() != os.devnull:
        checked_path(str(target.path.parent), target.path.name)  # the caller may have taken the name from a server
    existing = target.status()
    download = opener(0, None)
    try:
        if existing and (not stat.S_ISREG(existing.st_mode) or str(target.path).startswith(_OWN_DESCRIPTORS)):
            # The caller named a device or a pipe, which must be written to rather than replaced.
            with target.path.open("wb", buffering=0) as file:
                _copy(download, file.fileno(), report)
            return download.entry
        mode = _mode(existing, download.entry.is_private if target.private is None else target.private)
        with _open_partial(target, download.entry, mode) as (path, descriptor):
            if download.entry.sha256 is None:
                os.ftruncate(descriptor, 0)  # only the digest could reveal damage in the partial file
            if size := local_os.fstat(descriptor).st_size:
                # The first request was needed to learn that the partial file belongs to the same content.
                download.close()
                download = _resume(opener, download.entry, descriptor, size)
                report(download.position)
            _copy(download, descriptor, report)
            mtime_ns = to_microseconds(download.entry.mtime) * 1000
            local_os.utime(descriptor, ns=(mtime_ns, mtime_ns))
            if existing and mode is not None:
                local_os.fchmod(descriptor, mode)
            with _publish_lock:
                target.status()
                local_os.replace(path, target.path, src_dir_fd=target.dir_fd, dst_dir_fd=target.dir_fd)
        return download.entry
    finally:
        download.close()


def _mode(existing: os.stat_result | None, private: bool) -> int | None:
    """Return the new file's permission bits, or ``None`` for the default. A replaced file passes on its own."""
    if existing is None:
        return 0o600 if private else None
    return existing.st_mode & (0o700 if private and existing.st_mode & OTHERS_MAY_READ else 0o777)


@contextmanager
def _open_partial(target: Target, entry: Entry, mode: int | None) -> Iterator[tuple[Path, int]]:
    """
    Open the partial file next to the target, including any data from an earlier attempt.

    On failure the partial file is kept only if the download can be resumed from it.
    """
    name, dir_fd = target.path.name, target.dir_fd
    stem = "." + os.fsencode(name)[:_MAX_NAME_BYTES].decode("utf-8", "ignore")
    large = entry.size >= MIN_RESUMABLE_BYTES
    # Include the name, which the stem may not identify: it is truncated, and the file system may ignore case.
    token = hashlib.sha256(os.fsencode(f"{name}/{entry.etag}/{mode}")).hexdigest()[:16]
    path = target.path.with_name(f"{stem}.{token}{PARTIAL_SUFFIX}")
    creation_mode = 0o666 if mode is None else mode | stat.S_IRUSR | stat.S_IWUSR
    try:
        if large:
            _delete_stale_partials(path, stem, dir_fd)
        descriptor = _open_resumable(path, dir_fd, creation_mode)
        if descriptor is None:
            large, path = False, path.with_name(f"{stem}.{os.urandom(8).hex()}{PARTIAL_SUFFIX}")
            descriptor = local_os.open(path, _OPEN_FLAGS | os.O_CREAT | os.O_EXCL, creation_mode, dir_fd=dir_fd)
    except OSError as error:
        error.filename = str(target.path)
        raise
    try:
        yield path, descriptor
    except BaseException as error:
        if not large or isinstance(error, ContentDamaged | FileExistsError):
            with suppress(FileNotFoundError):
                local_os.unlink(path, dir_fd=dir_fd)
        raise
    finally:
        os.close(descriptor)


def _open_resumable(path: Path, dir_fd: int | None, mode: int) -> int | None:
    """
    Create or reopen a partial file, and lock it.

    :return: ``None`` if another download is using the file, or if no earlier attempt of this user can have left it.
    """
    found = _status(path, dir_fd)
    if found and not (stat.S_ISREG(found.st_mode) and found.st_nlink == 1 and found.st_uid == local_os.geteuid()):
        return None
    try:
        descriptor = local_os.open(
            path, _OPEN_FLAGS | (0 if found else os.O_CREAT | os.O_EXCL), mode, dir_fd=dir_fd
        )
    except FileExistsError, FileNotFoundError:
        return None
    with suppress(OSError):
        lock(descriptor)
        # Another download may have completed and renamed the file before it was locked.
        opened = local_os.fstat(descriptor)
        if os.path.samestat(opened, found or opened) and os.path.samestat(
            opened, local_os.lstat(path, dir_fd=dir_fd)
        ):
            return descriptor
    os.close(descriptor)
    return None


def _delete_stale_partials(path: Path, stem: str, dir_fd: int | None) -> None:
    """Delete the partial files of previous content, which can no longer be resumed."""
    # This runs for every large file, so it must be fast in a directory that contains many of them.
    for name in [name for name in _names(path.parent, dir_fd) if name.endswith(PARTIAL_SUFFIX)]:
        if name != path.name and (match := PARTIAL_NAME.fullmatch(name)) and match[1] == stem:
            with suppress(OSError):
                descriptor = local_os.open(path.with_name(name), _OPEN_FLAGS, dir_fd=dir_fd)
                try:
                    lock(descriptor)
                    local_os.unlink(path.with_name(name), dir_fd=dir_fd)
                finally:
                    os.close(descriptor)


def _names(directory: Path, dir_fd: int | None) -> list[str]:
    descriptor = local_os.open(directory, os.O_RDONLY | local_os.O_DIRECTORY, dir_fd=dir_fd)
    try:
        return local_os.listdir(descriptor)
    finally:
        os.close(descriptor)


def _status(path: Path, dir_fd: int | None) -> os.stat_result | None:
    try:
        return local_os.lstat(path, dir_fd=dir_fd)
    except FileNotFoundError:
        return None


def _resume(opener: Opener, entry: Entry, descriptor: int, size: int) -> Download:
    """Resume the download at the end of the partial file."""
    # Request at least one byte, because a range that starts at the end of the file is unsatisfiable.
    start = min(size, entry.size - 1)
    hasher = hashlib.sha256()
    offset = 0
    while offset < start and (chunk := os.read(descriptor, min(_BUFFER_BYTES, start - offset))):
        hasher.update(chunk)
        offset += len(chunk)
    os.ftruncate(descriptor, start)
    os.lseek(descriptor, start, os.SEEK_SET)
    download = opener(start, entry.etag)
    download.begun_with(hasher)
    return download


def _copy(download: Download, descriptor: int, report: Progress) -> None:
    buffer = memoryview(bytearray(min(download.entry.size, _BUFFER_BYTES)))
    while count := download.readinto(buffer):
        written = 0
        while written < count:
            written += os.write(descriptor, buffer[written:count])
        report(count)
