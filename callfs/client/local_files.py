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
from callfs.client.values import Entry, microseconds

ENDING = ".callfs-part"
LEAST_KEPT_BYTES = 8 * 1024 * 1024
"""The minimum file size for which the partial file of an interrupted download is kept."""

_BUFFER_BYTES = 512 * 1024
_MOST_NAME_BYTES = 200
_NEW = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC

Begin = Callable[[int, str | None], Download]
"""A function that opens the file at an offset. If an entity tag is given, the file must still have it."""


def save(target: Path, begin: Begin, progress: Progress | None = None) -> Entry:
    """
    Write a file's content to ``target`` and set its modification time.

    :raises OSError: the local file cannot be written.
    :raises callfs.client.errors.CallFSError: the content cannot be downloaded.
    """
    report = progress or (lambda _: None)
    download = begin(0, None)
    try:
        if _is_special(target):
            with target.open("wb", buffering=0) as file:
                _copy(download, file.fileno(), report)
            return download.entry
        with _part(target, download.entry) as (path, descriptor):
            if size := os.fstat(descriptor).st_size:
                # The first request was needed to learn that the partial file belongs to the same content.
                download.close()
                download = _rest(begin, download.entry, descriptor, size)
                report(download.position)
            _copy(download, descriptor, report)
            when = microseconds(download.entry.mtime) * 1000
            os.utime(descriptor, ns=(when, when))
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
def _part(target: Path, entry: Entry) -> Iterator[tuple[Path, int]]:
    """
    Open the partial file next to the target, including any data from an earlier attempt.

    On failure the partial file is kept only if the download can be resumed from it.
    """
    stem = "." + os.fsdecode(os.fsencode(target.name)[:_MOST_NAME_BYTES])
    large = entry.size >= LEAST_KEPT_BYTES
    path = target.parent / f"{stem}.{hashlib.sha256((entry.etag or '').encode()).hexdigest()[:16]}{ENDING}"
    if large:
        _forget_others(path, stem)
    descriptor = os.open(path, _NEW, 0o666)
    try:
        if not _is_ours(path, descriptor):
            os.close(descriptor)
            large, path = False, target.parent / f"{stem}.{os.urandom(8).hex()}{ENDING}"
            descriptor = os.open(path, _NEW, 0o666)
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


def _is_ours(path: Path, descriptor: int) -> bool:
    """Lock the partial file. Return false if another download is using it or has just completed it."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError:
        return False


def _forget_others(path: Path, stem: str) -> None:
    """Delete the partial files of older versions of the content, which can no longer be resumed."""
    a_part = re.compile(re.escape(f"{stem}.") + r"[0-9a-f]{16}" + re.escape(ENDING))
    # This runs for every large file, so it must be fast in a directory that contains many of them.
    for name in [name for name in os.listdir(path.parent) if name.endswith(ENDING)]:
        if name != path.name and a_part.fullmatch(name):
            other = path.parent / name
            with suppress(OSError), other.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                other.unlink()


def _rest(begin: Begin, entry: Entry, descriptor: int, size: int) -> Download:
    """Resume the download at the end of the partial file."""
    # Request at least one byte, because a range that starts at the end of the file is unsatisfiable.
    start = min(size, entry.size - 1)
    found = hashlib.sha256()
    place = 0
    while place < start and (piece := os.pread(descriptor, min(_BUFFER_BYTES, start - place), place)):
        found.update(piece)
        place += len(piece)
    os.ftruncate(descriptor, start)
    os.lseek(descriptor, start, os.SEEK_SET)
    download = begin(start, entry.etag)
    download.begun_with(found)
    return download


def _copy(download: Download, descriptor: int, report: Progress) -> None:
    buffer = memoryview(bytearray(_BUFFER_BYTES))
    while count := download.readinto(buffer):
        written = 0
        while written < count:
            written += os.write(descriptor, buffer[written:count])
        report(count)
