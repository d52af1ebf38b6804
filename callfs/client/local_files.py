"""
Saving downloads to local files. A file appears under its final name only when it is complete.

Until then the data is written to a hidden partial file in the same directory. If a large download is interrupted,
its partial file is kept, and the next attempt resumes it provided that the file on the server is unchanged.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from callfs.client.bodies import Progress
from callfs.client.downloads import Download
from callfs.client.errors import ContentDamaged
from callfs.client.values import Entry, to_microseconds

PARTIAL_SUFFIX = ".callfs-part"
MIN_RESUMABLE_BYTES = 8 * 1024 * 1024
"""The minimum file size for which the partial file of an interrupted download is kept."""

_BUFFER_BYTES = 512 * 1024
_MAX_NAME_BYTES = 200
_OPEN_FLAGS = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC

Opener = Callable[[int, str | None], Download]
"""A function that opens the file at an offset. If an entity tag is given, the file must still have it."""


def save(target: Path, opener: Opener, progress: Progress | None = None) -> Entry:
    """
    Write a file's content to ``target`` and set its modification time.

    :raises OSError: the local file cannot be written.
    :raises callfs.client.errors.CallFSError: the content cannot be downloaded.
    """
    report = progress or (lambda _: None)
    download = opener(0, None)
    try:
        if _is_special(target):
            with target.open("wb", buffering=0) as file:
                _copy(download, file.fileno(), report)
            return download.entry
        with _open_partial(target, download.entry) as (path, descriptor):
            if size := os.fstat(descriptor).st_size:
                # The first request was needed to learn that the partial file belongs to the same content.
                download.close()
                download = _resume(opener, download.entry, descriptor, size)
                report(download.position)
            _copy(download, descriptor, report)
            mtime_ns = to_microseconds(download.entry.mtime) * 1000
            os.utime(descriptor, ns=(mtime_ns, mtime_ns))
            if (mode := _mode(target)) is not None:
                os.fchmod(descriptor, mode)
            path.replace(target)
        return download.entry
    finally:
        download.close()


def _is_special(target: Path) -> bool:
    """Return whether the target is a device or a pipe, which must be written to rather than replaced."""
    try:
        mode = target.stat().st_mode
    except OSError:
        return False
    return not stat.S_ISREG(mode) and not stat.S_ISDIR(mode)


def _mode(target: Path) -> int | None:
    """Return the permission bits of the file being replaced, if any. The new file inherits them."""
    try:
        return target.stat().st_mode & 0o777
    except OSError:
        return None


@contextmanager
def _open_partial(target: Path, entry: Entry) -> Iterator[tuple[Path, int]]:
    """
    Open the partial file next to the target, including any data from an earlier attempt.

    On failure the partial file is kept only if the download can be resumed from it.
    """
    stem = "." + os.fsdecode(os.fsencode(target.name)[:_MAX_NAME_BYTES])
    large = entry.size >= MIN_RESUMABLE_BYTES
    path = target.parent / f"{stem}.{hashlib.sha256((entry.etag or '').encode()).hexdigest()[:16]}{PARTIAL_SUFFIX}"
    if large:
        _delete_stale_partials(path, stem)
    descriptor = os.open(path, _OPEN_FLAGS, 0o666)
    try:
        if not _try_lock(path, descriptor):
            os.close(descriptor)
            large, path = False, target.parent / f"{stem}.{os.urandom(8).hex()}{PARTIAL_SUFFIX}"
            descriptor = os.open(path, _OPEN_FLAGS, 0o666)
        if (mode := _mode(target)) is not None:
            os.fchmod(descriptor, mode | stat.S_IRUSR | stat.S_IWUSR)
        try:
            yield path, descriptor
        except BaseException as error:
            if not large or isinstance(error, ContentDamaged):
                path.unlink(missing_ok=True)
            raise
    finally:
        os.close(descriptor)


def _try_lock(path: Path, descriptor: int) -> bool:
    """Lock the partial file. Return false if another download is using it or has just completed it."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError:
        return False


def _delete_stale_partials(path: Path, stem: str) -> None:
    """Delete the partial files of older versions of the content, which can no longer be resumed."""
    pattern = re.compile(re.escape(f"{stem}.") + r"[0-9a-f]{16}" + re.escape(PARTIAL_SUFFIX))
    # This runs for every large file, so it must be fast in a directory that contains many of them.
    for name in [name for name in os.listdir(path.parent) if name.endswith(PARTIAL_SUFFIX)]:
        if name != path.name and pattern.fullmatch(name):
            other = path.parent / name
            with suppress(OSError), other.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                other.unlink()


def _resume(opener: Opener, entry: Entry, descriptor: int, size: int) -> Download:
    """Resume the download at the end of the partial file."""
    # Request at least one byte, because a range that starts at the end of the file is unsatisfiable.
    start = min(size, entry.size - 1)
    hasher = hashlib.sha256()
    offset = 0
    while offset < start and (chunk := os.pread(descriptor, min(_BUFFER_BYTES, start - offset), offset)):
        hasher.update(chunk)
        offset += len(chunk)
    os.ftruncate(descriptor, start)
    os.lseek(descriptor, start, os.SEEK_SET)
    download = opener(start, entry.etag)
    download.begun_with(hasher)
    return download


def _copy(download: Download, descriptor: int, report: Progress) -> None:
    buffer = memoryview(bytearray(_BUFFER_BYTES))
    while count := download.readinto(buffer):
        written = 0
        while written < count:
            written += os.write(descriptor, buffer[written:count])
        report(count)
