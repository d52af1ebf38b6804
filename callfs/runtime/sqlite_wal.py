"""
Detects whether SQLite's write-ahead log has lost durable commits.

SQLite treats the first frame with a bad checksum as the end of the log. That is correct after a power failure: each
commit is synced before the next one starts, so only the last commit can be torn, and it was never acknowledged. But
if a frame is corrupted later, SQLite silently discards everything after it, including acknowledged entries, terms
and votes.

The two cases can be distinguished. Each frame's checksum is chained to the previous one, so a valid frame after the
end of a commit proves that the commit was once intact. The format is described in section 4 of
https://sqlite.org/fileformat2.html.
"""

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

_HEADER = struct.Struct(">8I")
_FRAME = struct.Struct(">6I")
_HEADER_CHECKSUMMED_BYTES = 24
_FRAME_CHECKSUMMED_BYTES = 8
_MAGIC = 0x377F0682
_WORD_MASK = 0xFFFFFFFF
_PAGE_SIZES = frozenset(1 << power for power in range(9, 17))

Sums = tuple[int, int]


class _Frame(NamedTuple):
    """
    The result of checking one frame.

    :ivar is_valid: whether the checksum is correct when chained to the previous frame's stored checksum, even if
        that one is wrong.
    :ivar ends_commit: whether the frame is marked as the last one of a commit.
    """

    is_valid: bool
    ends_commit: bool


def first_lost_frame(database: Path) -> int | None:
    """
    Find a corrupt frame that is followed by proof of a completed commit. This call blocks and modifies nothing.

    Call this before the database is opened, because SQLite destroys the evidence. A log that changes during the
    check is not reported.

    :param database: a database that was written with ``synchronous=FULL``. Its log is the ``-wal`` file next to it.
    :return: the 1-based frame number (0 for the header), or ``None`` if nothing was lost.
    :raises OSError: the disk failed.
    """
    try:
        file = database.with_name(database.name + "-wal").open("rb")
    except FileNotFoundError:
        return None
    with file:
        before = _state(file)
        found = _first_lost(file)
        return found if _state(file) == before else None


def commits_in_log(database: Path) -> int:
    """
    Count the commits in a database's write-ahead log. The count may include a torn final commit.

    :raises OSError: the disk failed.
    """
    try:
        file = database.with_name(database.name + "-wal").open("rb")
    except FileNotFoundError:
        return 0
    commits = 0
    with file:
        header = file.read(_HEADER.size)
        if len(header) < _HEADER.size:
            return 0
        _, _, page_size, _, *salts, _, _ = _HEADER.unpack(header)
        while len(data := file.read(_FRAME.size)) == _FRAME.size:
            _, pages_after, *frame_salts, _, _ = _FRAME.unpack(data)
            if frame_salts != salts:
                # The remaining frames predate the last reset of the log.
                break
            commits += pages_after != 0
            file.seek(page_size, os.SEEK_CUR)
    return commits


def committed_pages(log: BinaryIO) -> dict[int, int]:
    """Return the offset in a log of the latest committed version of each page, by page number."""
    committed: dict[int, int] = {}
    pending: dict[int, int] = {}
    magic, _, page_size, _, *salts, first, second = _HEADER.unpack(log.read(_HEADER.size).ljust(_HEADER.size))
    if page_size in _PAGE_SIZES:
        for frame in _frames(log, page_size, tuple(salts), (first, second), ">" if magic & 1 else "<"):
            if not frame.is_valid:
                break
            offset = log.tell() - page_size
            pending[int.from_bytes(os.pread(log.fileno(), 4, offset - _FRAME.size))] = offset
            if frame.ends_commit:
                committed.update(pending)
                pending.clear()
    return committed


def _state(file: BinaryIO) -> tuple[int, int]:
    status = os.fstat(file.fileno())
    return status.st_size, status.st_mtime_ns


def _first_lost(file: BinaryIO) -> int | None:
    header = file.read(_HEADER.size)
    if len(header) < _HEADER.size:
        return None
    magic, _, page_size, _, *salts, first, second = _HEADER.unpack(header)
    order = ">" if magic & 1 else "<"
    is_intact = _checksum(header[:_HEADER_CHECKSUMMED_BYTES], (0, 0), order) == (first, second)
    if magic & ~1 != _MAGIC or page_size not in _PAGE_SIZES or not is_intact:
        # The header is synced before the first frame is written.
        return 0 if any(file.read(_FRAME.size)) else None
    bad: int | None = None
    previous = _Frame(is_valid=False, ends_commit=False)
    for number, frame in enumerate(_frames(file, page_size, tuple(salts), (first, second), order), 1):
        if bad is not None and previous.ends_commit and frame.is_valid:
            return bad
        if bad is None and not frame.is_valid:
            bad = number
        previous = frame
    return None


def _frames(file: BinaryIO, page_size: int, salts: tuple[int, ...], sums: Sums, order: str) -> Iterator[_Frame]:
    while len(data := file.read(_FRAME.size + page_size)) == _FRAME.size + page_size:
        _, pages_after, first_salt, second_salt, first, second = _FRAME.unpack_from(data)
        content = _page_checksum(
            data[_FRAME.size :], _checksum(data[:_FRAME_CHECKSUMMED_BYTES], sums, order), order
        )
        # Frames that predate the last reset of the log have different salts.
        is_current = (first_salt, second_salt) == salts
        yield _Frame(is_current and content == (first, second), is_current and pages_after != 0)
        sums = (first, second)


def _checksum(data: bytes, sums: Sums, order: str) -> Sums:
    """Checksum a few words with SQLite's algorithm: ``s0 += x[i] + s1; s1 += x[i+1] + s0``."""
    one, two = sums
    for even, odd in struct.iter_unpack(f"{order}2I", data):
        one = (one + even + two) & _WORD_MASK
        two = (two + odd + one) & _WORD_MASK
    return one, two


def _page_checksum(data: bytes, sums: Sums, order: str) -> Sums:
    """
    Checksum a page like :func:`_checksum`, but unrolled. A crash under load leaves millions of words to check.
    """
    one, two = sums
    for a, b, c, d, e, f, g, h in struct.iter_unpack(f"{order}8I", data):
        one += a + two
        two += b + one
        one += c + two
        two += d + one
        one += e + two
        two += f + one
        one = (one + g + two) & _WORD_MASK
        two = (two + h + one) & _WORD_MASK
    return one, two
