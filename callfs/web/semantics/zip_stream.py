"""
A streaming ZIP writer, which lets a client download an archive while it is being generated.

The standard library's ``zipfile`` can also stream, but holds half a kilobyte per file in memory until the end. This
writer holds only the central directory, in compressed form. Each file is followed by a data descriptor with its
checksum (APPNOTE.TXT, sections 4.3 to 4.5).

Content is not compressed, but is framed as stored deflate blocks (RFC 1951, section 3.2.4). Readers that do not
seek, such as Java's ``ZipInputStream``, cannot find the end of a file otherwise.
"""

import struct
import zlib
from collections.abc import Iterator
from datetime import UTC, datetime

from callfs.backends.sidecars import crc32

_LOCAL = struct.Struct("<4s5H3L2H")
_DESCRIPTOR, _DESCRIPTOR_64 = struct.Struct("<4s3L"), struct.Struct("<4sLQQ")
_CENTRAL = struct.Struct("<4s6H3L5H2L")
_END_64, _LOCATOR_64 = struct.Struct("<4sQ2H2L4Q"), struct.Struct("<4sLQL")
_END = struct.Struct("<4s4H2LH")
_TIME = struct.Struct("<HHBl")
_BLOCK = struct.Struct("<?HH")
_BLOCK_BYTES = 0xFFFF
_STORED, _DEFLATED = 0, 8

_VERSION_DEFAULT, _VERSION_ZIP64 = 20, 45
_MADE_ON_UNIX = 3 << 8
_UTF_8, _HAS_DATA_DESCRIPTOR = 0x800, 0x8
_ZIP64_SENTINEL, _ZIP64_COUNT_SENTINEL = 0xFFFF_FFFF, 0xFFFF
"""Sentinel values indicating that the real value is in a ZIP64 field."""
_DIRECTORY, _FILE, _DOS_DIRECTORY = 0o040000, 0o100000, 0x10
_PERMISSIONS = 0o777
"""The mode bits that are archived. Extracting must never create a set-user-ID file."""
_CHUNK_BYTES = 256 * 1024


class ZipStream:
    """
    A ZIP archive being written. Each method returns the next bytes of the archive.

    To add a file, call :meth:`begin`, then :meth:`add` for each chunk, then :meth:`end`, before starting the next.

    :param start_offset: the number of bytes that precede the archive in the same file.
    """

    def __init__(self, start_offset: int = 0) -> None:
        self._offset = start_offset
        self._count = 0
        self._directory_bytes = 0
        self._compressor = zlib.compressobj(1)
        self._directory: list[bytes] = []
        self._entry = _Entry(b"", 0, 0, 0, 0)
        self._size = self._checksum = 0

    def add_directory(self, name: str, mode: int, mtime: float) -> bytes:
        """
        Add a directory.

        :param name: the path in the archive, with ``/`` as the separator and a trailing ``/``.
        :param mtime: the modification time, in seconds since 1970.
        """
        entry = _Entry(
            name.encode(), (_DIRECTORY | mode & _PERMISSIONS) << 16 | _DOS_DIRECTORY, mtime, 0, self._offset
        )
        self._add_central_record(entry, 0)
        return self._emit(entry.header())

    def begin(self, name: str, mode: int, mtime: float, size: int) -> bytes:
        """
        Begin a file. The other parameters are those of :meth:`add_directory`.

        :param size: the exact size in bytes.
        """
        entry = _Entry(name.encode(), (_FILE | mode & _PERMISSIONS) << 16, mtime, size, self._offset)
        self._entry, self._size, self._checksum = entry, 0, 0
        return self._emit(entry.header())

    def add(self, data: bytes) -> bytes:
        """Append content to the current file."""
        self._checksum = crc32(data, self._checksum)
        parts: list[bytes | memoryview] = []
        rest = memoryview(data)
        while rest:
            in_block = self._size % _BLOCK_BYTES
            if not in_block:
                remaining = self._entry.size - self._size
                length = min(remaining, _BLOCK_BYTES)
                parts.append(_BLOCK.pack(length == remaining, length, length ^ 0xFFFF))
            parts.append(rest[: _BLOCK_BYTES - in_block])
            self._size += len(parts[-1])
            rest = rest[_BLOCK_BYTES - in_block :]
        return self._emit(b"".join(parts))

    def end(self) -> bytes:
        """End the current file."""
        entry = self._entry
        if self._size != entry.size:
            raise ValueError(f"a file of {entry.size} bytes was declared, but {self._size} bytes were added")
        self._add_central_record(entry, self._checksum)
        if not entry.size:
            return b""
        descriptor = _DESCRIPTOR_64 if entry.is_large else _DESCRIPTOR
        return self._emit(descriptor.pack(b"PK\7\10", self._checksum, entry.framed_size, entry.size))

    def finish(self, comment: str = "") -> Iterator[bytes]:
        """
        Yield the central directory and end records, without which readers reject the archive as incomplete.

        :param comment: ASCII text that ``unzip`` and other tools display.
        """
        self._directory.append(self._compressor.flush())
        decompressor = zlib.decompressobj()
        for chunk in self._directory:
            rest = chunk
            while rest:
                yield decompressor.decompress(rest, _CHUNK_BYTES)
                rest = decompressor.unconsumed_tail
        yield decompressor.flush()
        yield self._end_records(comment.encode())

    def _emit(self, data: bytes) -> bytes:
        self._offset += len(data)
        return data

    def _add_central_record(self, entry: _Entry, checksum: int) -> None:
        record = entry.central_record(checksum)
        self._count += 1
        self._directory_bytes += len(record)
        if compressed := self._compressor.compress(record):
            self._directory.append(compressed)

    def _end_records(self, comment: bytes) -> bytes:
        start, size, count = self._offset, self._directory_bytes, self._count
        end = b""
        if max(start, size) >= _ZIP64_SENTINEL or count >= _ZIP64_COUNT_SENTINEL:
            version = _VERSION_ZIP64
            end = _END_64.pack(b"PK\6\6", _END_64.size - 12, version, version, 0, 0, count, count, size, start)
            end += _LOCATOR_64.pack(b"PK\6\7", 0, start + size, 1)
        count = min(count, _ZIP64_COUNT_SENTINEL)
        size_and_offset = min(size, _ZIP64_SENTINEL), min(start, _ZIP64_SENTINEL)
        return end + _END.pack(b"PK\5\6", 0, 0, count, count, *size_and_offset, len(comment)) + comment


class _Entry:
    """The metadata of a file or directory, for its local header and its central directory record."""

    def __init__(self, name: bytes, attributes: int, mtime: float, size: int, offset: int) -> None:
        self._name = name
        self._attributes = attributes
        self._offset = offset
        self._flags = _UTF_8 | (_HAS_DATA_DESCRIPTOR if size else 0)
        self._method = _DEFLATED if size else _STORED
        self._times = _dos_time(mtime)
        # DOS timestamps have no time zone, so add Info-ZIP's extended timestamp, which is in UTC.
        self._extra = _TIME.pack(0x5455, 5, 1, int(mtime)) if 0 <= mtime < 1 << 31 else b""
        self.size = size
        self.framed_size = size + _BLOCK.size * -(-size // _BLOCK_BYTES)
        self.is_large = self.framed_size >= _ZIP64_SENTINEL

    def header(self) -> bytes:
        """Return the local file header."""
        extra, sizes, version = self._extra, 0, _VERSION_DEFAULT
        if self.is_large:
            extra, sizes, version = struct.pack("<HHQQ", 1, 16, 0, 0) + extra, _ZIP64_SENTINEL, _VERSION_ZIP64
        lengths = len(self._name), len(extra)
        head = _LOCAL.pack(b"PK\3\4", version, self._flags, self._method, *self._times, 0, sizes, sizes, *lengths)
        return head + self._name + extra

    def central_record(self, checksum: int) -> bytes:
        """Return the central directory record."""
        large = [self.size, self.framed_size] if self.is_large else []
        large += [self._offset] if self._offset >= _ZIP64_SENTINEL else []
        extra = (struct.pack(f"<HH{len(large)}Q", 1, 8 * len(large), *large) if large else b"") + self._extra
        version = _VERSION_ZIP64 if large else _VERSION_DEFAULT
        sizes = (_ZIP64_SENTINEL, _ZIP64_SENTINEL) if self.is_large else (self.framed_size, self.size)
        head = _CENTRAL.pack(
            b"PK\1\2",
            _MADE_ON_UNIX | version,
            version,
            self._flags,
            self._method,
            *self._times,
            checksum,
            *sizes,
            len(self._name),
            len(extra),
            0,
            0,
            0,
            self._attributes,
            min(self._offset, _ZIP64_SENTINEL),
        )
        return head + self._name + extra


def _dos_time(mtime: float) -> tuple[int, int]:
    """Return the 16-bit DOS time and date, which have a two-second resolution and cover 1980 to 2107."""
    oldest, newest = datetime(1980, 1, 1, tzinfo=UTC), datetime(2107, 12, 31, tzinfo=UTC)
    at = datetime.fromtimestamp(min(max(mtime, oldest.timestamp()), newest.timestamp()), UTC)
    return at.hour << 11 | at.minute << 5 | at.second // 2, (at.year - 1980) << 9 | at.month << 5 | at.day
