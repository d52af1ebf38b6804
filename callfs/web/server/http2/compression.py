"""Header compression (HPACK, RFC 7541). Requests are decoded by the ``hpack`` library."""

import re
from collections.abc import Sequence
from typing import cast

from hpack import Decoder, HPACKError, OversizedHeaderListError
from hpack.hpack import encode_integer
from hpack.table import HeaderTable, table_entry_size

from callfs.web.messages import Policy
from callfs.web.server.http.headers import Field, lower_case, static_fields
from callfs.web.server.http2.frames import MAX_HEADER_BLOCK_BYTES, ErrorCode, ProtocolError

_MAX_TABLE_BYTES = HeaderTable.DEFAULT_SIZE
_INDEXED_NAMES = frozenset((":status", *dict(lower_case(static_fields(Policy.OWN, "any", "any")))))
"""The names of the fields that have few values and no secrets."""

# The first bits of each representation (section 6).
_INDEXED = 0x80
_LITERAL_WITH_INDEXING = b"\x40"
_TABLE_SIZE = 0x20
_LITERAL = b"\x00"

_THREE_SIZE_UPDATES = re.compile(rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]*+[\x00-\x7f]){3}")
"""A block may start with at most two table size updates (section 4.2), but ``hpack`` accepts any number."""


def _integer(value: int, prefix_bits: int, pattern: int = 0) -> bytes:
    encoded = encode_integer(value, prefix_bits)
    encoded[0] |= pattern
    return bytes(encoded)


_SHORT_LENGTHS = tuple(_integer(length, 7) for length in range(256))
_STATIC_NAMES = {name.decode(): _integer(index, 4) for index, (name, _) in enumerate(HeaderTable.STATIC_TABLE, 1)}


def _string(text: str) -> bytes:
    length = len(text)
    return (_SHORT_LENGTHS[length] if length < 256 else _integer(length, 7)) + text.encode("latin-1")


class HeaderDecoder:
    """The decoder of one connection's request headers."""

    def __init__(self) -> None:
        self._decoder = Decoder(MAX_HEADER_BLOCK_BYTES)

    def decode(self, block: bytes) -> Sequence[tuple[bytes, bytes]]:
        """
        Return the fields of a header block.

        :raises ProtocolError: the block is malformed or too large.
        """
        if _THREE_SIZE_UPDATES.match(block):
            raise ProtocolError("too many table size updates", ErrorCode.COMPRESSION_ERROR)
        try:
            return cast("list[tuple[bytes, bytes]]", self._decoder.decode(block, raw=True))
        except OversizedHeaderListError as error:
            raise ProtocolError("header list too large", ErrorCode.ENHANCE_YOUR_CALM) from error
        except (HPACKError, IndexError) as error:
            raise ProtocolError("malformed header block", ErrorCode.COMPRESSION_ERROR) from error


class HeaderEncoder:
    """
    The encoder of one connection's response headers.

    Only the fields that every response has enter the dynamic table, and none is ever evicted. All other fields are
    sent as literals without Huffman coding, which would cost more time than the rest of a small response.
    """

    def __init__(self) -> None:
        self._capacity = self._free_bytes = _MAX_TABLE_BYTES
        self._references: dict[Field, bytes] = {}
        """The encoded index of each field in the dynamic table, oldest first."""
        self._size_update = b""

    def limit_table(self, max_bytes: int) -> None:
        """Apply the client's ``SETTINGS_HEADER_TABLE_SIZE``. The table never grows again."""
        if max_bytes < self._capacity:
            self._capacity = self._free_bytes = max_bytes
            self._references.clear()
            # The size 0 empties the client's table as well.
            self._size_update = _integer(0, 5, _TABLE_SIZE) + _integer(max_bytes, 5, _TABLE_SIZE)

    def encode(self, fields: Sequence[Field]) -> bytes:
        """Return the header block for fields with lowercase names. Blocks must be sent in the order of encoding."""
        update, self._size_update = self._size_update, b""
        reference = self._references.get
        return update + b"".join([reference(field) or self._literal(field) for field in fields])

    def _literal(self, field: Field) -> bytes:
        name, value = field
        if name in _INDEXED_NAMES and self._add_to_table(field):
            return _LITERAL_WITH_INDEXING + _string(name) + _string(value)
        return (_STATIC_NAMES.get(name) or _LITERAL + _string(name)) + _string(value)

    def _add_to_table(self, field: Field) -> bool:
        size = table_entry_size(field[0].encode("latin-1"), field[1].encode("latin-1"))
        if size > self._free_bytes:
            return False
        self._free_bytes -= size
        self._references[field] = b""
        for index, entry in enumerate(reversed(self._references), HeaderTable.STATIC_TABLE_LENGTH + 1):
            self._references[entry] = _integer(index, 7, _INDEXED)
        return True
