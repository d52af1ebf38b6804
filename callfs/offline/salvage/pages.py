"""
Reads the rows of a damaged SQLite file without SQLite, which stops at the first bad page. Methods block.

The format is described in https://sqlite.org/fileformat2.html. Pages have no checksums, so only structural damage
is detected. The file is never written.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, BinaryIO

from callfs.metadata.export.reader import MAX_LINE_BYTES
from callfs.runtime.sqlite_wal import committed_pages

Values = tuple[Any, ...]

_MAGIC = b"SQLite format 3\0"
_HEADER_BYTES = 100
_DEFAULT_PAGE_BYTES = 4096
_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF = _PAGE_TYPES = (2, 5, 10, 13)
_CONSTANTS = {0: None, 8: 0, 9: 1}
_INTEGER_BYTES = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}
_DAMAGE = (ValueError, LookupError, struct.error, OSError)


class PageReader:
    """
    The pages of a database, with the commits in its write-ahead log applied.

    :ivar version: the ``user_version``, or ``None`` if the header is damaged.
    :ivar has_read_free_pages: whether a tree led to a free page, according to :meth:`skip_free_pages`.
    """

    def __init__(self, database: BinaryIO, log: BinaryIO | None) -> None:
        self.has_read_free_pages = False
        self._database = database
        self._log = log
        self._logged = {} if log is None else committed_pages(log)
        self._size, self._header = _DEFAULT_PAGE_BYTES, b""
        with suppress(OSError):
            header = self._read(1, _HEADER_BYTES)
            size = int.from_bytes(header[16:18])
            if header.startswith(_MAGIC) and size.bit_count() == 1 and size >= 512:
                self._size, self._header = size, header
        self.version = int.from_bytes(self._header[60:64]) if self._header else None
        self._count = max([os.fstat(database.fileno()).st_size // self._size, *self._logged])
        self._is_seen = bytearray(self._count + 1)

    def tree(self, root: int) -> Iterator[Values | None]:
        """Yield the rows of a table or index in order, and ``None`` where some are lost."""
        pending: list[int | Values | None] = [root]
        while pending:
            if isinstance(item := pending.pop(), int):
                pending += reversed(self._items(item))
            else:
                yield item

    def skip_free_pages(self) -> bool:
        """Exclude the free pages from :meth:`stray_rows`, and return whether all of them are known."""
        free: set[int] = set()
        try:
            trunk, expected = struct.unpack_from(">II", self._header, 32)
            while trunk and trunk not in free:
                free.add(trunk)
                page = self._page(trunk)
                trunk, count = struct.unpack_from(">II", page)
                free.update(struct.unpack_from(f">{count}I", page, 8))
        except _DAMAGE:
            return False
        if len(free) != expected:
            return False
        for number in free:
            if number <= self._count:
                self.has_read_free_pages |= bool(self._is_seen[number])
                self._is_seen[number] = True
        return True

    def stray_rows(self) -> Iterator[Values]:
        """Yield the rows of the pages that no :meth:`tree` has reached. Free pages may hold deleted rows."""
        for number in range(2, self._count + 1):
            yield from (item for item in self._items(number) if isinstance(item, tuple))

    def _read(self, number: int, length: int) -> bytes:
        if self._log is not None and number in self._logged:
            return os.pread(self._log.fileno(), length, self._logged[number])
        return os.pread(self._database.fileno(), length, (number - 1) * self._size)

    def _page(self, number: int) -> bytes:
        if not 1 <= number <= self._count or len(page := self._read(number, self._size)) < self._size:
            raise ValueError("no such page")
        return page

    def _items(self, number: int) -> list[int | Values | None]:
        """Return the child pages and rows of a page in order, with ``None`` for what is unreadable."""
        start = _HEADER_BYTES if number == 1 else 0
        try:
            if self._is_seen[number] or (kind := (page := self._page(number))[start]) not in _PAGE_TYPES:
                return [None]
            self._is_seen[number] = True
            is_interior = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
            count, pointers = int.from_bytes(page[start + 3 : start + 5]), start + (12 if is_interior else 8)
            offsets = struct.unpack_from(f">{count}H", page, pointers)
            unread = _cell_bytes(page, start)
        except _DAMAGE:
            return [None]
        items: list[int | Values | None] = []
        for offset in offsets:
            try:
                if offset < pointers + 2 * count:
                    raise ValueError("the cell is in the header")
                if is_interior:
                    items += struct.unpack_from(">I", page, offset)
                if kind == _TABLE_INTERIOR:
                    _, end = _varint(page, offset + 4)
                else:
                    row, end = self._row(page, offset + 4 * is_interior, kind == _TABLE_LEAF)
                    items.append(row)
                unread -= max(end - offset, 4)
            except _DAMAGE:
                items.append(None)
        if unread and None not in items:
            items.append(None)  # the page does not list all its cells
        return [*items, int.from_bytes(page[start + 8 : start + 12])] if is_interior else items

    def _row(self, page: bytes, offset: int, has_rowid: bool) -> tuple[Values, int]:
        """Return a row and the offset after its cell."""
        length, offset = _varint(page, offset)
        rowid, offset = _varint(page, offset) if has_rowid else (0, offset)
        most = self._size - 35 if has_rowid else (self._size - 12) * 64 // 255 - 23
        least = (self._size - 12) * 32 // 255 - 23
        local = length if length <= most else least + (length - least) % (self._size - 4)
        local = local if local <= most else least
        if not 0 < length <= MAX_LINE_BYTES or offset + local > self._size:
            raise ValueError("the row is too long")
        payload, rest = bytearray(page[offset : offset + local]), page[offset + local :]
        while len(payload) < length:
            rest = self._page(int.from_bytes(rest[:4]))
            payload += rest[4:]
        values = _decode(bytes(payload[:length]))
        # An INTEGER PRIMARY KEY is stored as NULL.
        row = (rowid, *values[1:]) if has_rowid and values[0] is None else values
        return row, offset + local + 4 * (local < length)


def _cell_bytes(page: bytes, start: int) -> int:
    """Return the combined size of a page's cells according to its header and its free blocks."""
    block, _, first_cell, free = struct.unpack_from(">HHHB", page, start + 1)
    previous = 0
    while previous < block <= len(page) - 4:
        previous, (block, size) = block, struct.unpack_from(">HH", page, block)
        free += size
    return int(len(page) - first_cell - free)


def _varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return a signed integer and the offset after it."""
    value = 0
    for position in range(offset, offset + 8):
        value = value << 7 | data[position] & 0x7F
        if data[position] < 0x80:
            return value, position + 1
    value = value << 8 | data[offset + 8]
    return value - (value >> 63 << 64), offset + 9


def _decode(payload: bytes) -> Values:
    end, position = _varint(payload, 0)
    values: list[Any] = []
    offset = end
    while position < end:
        kind, position = _varint(payload, position)
        if kind in _CONSTANTS:
            values.append(_CONSTANTS[kind])
            continue
        size = _INTEGER_BYTES[kind] if kind < 12 else (kind - 12) // 2
        data, offset = payload[offset : offset + size], offset + size
        values.append(int.from_bytes(data, signed=True) if kind < 12 else data.decode() if kind % 2 else data)
    if offset != len(payload):
        raise ValueError("the columns do not fill the row")
    return tuple(values)
