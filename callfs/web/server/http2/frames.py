"""The syntax of HTTP/2 frames (RFC 9113, sections 4 and 6). This module performs no I/O."""

import enum
import struct
from collections.abc import Iterator

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
MAX_FRAME_BYTES = 16_384
"""The maximum payload in both directions. Every client accepts this size, and larger frames gain nothing."""

MAX_HEADER_BLOCK_BYTES = 256 * 1024
"""
The maximum size of a header block, both encoded and decoded. It exceeds the limits for a request, so that an
oversized request usually gets an error response and its connection stays open.
"""
MAX_HEADER_BLOCK_FRAMES = 64

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM = ACK = 0x01
END_HEADERS = 0x04
_PADDED = 0x08
_HAS_PRIORITY = 0x20

UINT31 = 2**31 - 1
"""The highest stream ID and the largest window. It is also the mask that removes a field's reserved bit."""

_HEADER = struct.Struct(">IBI")
"""The frame header: 24 bits of length and 8 bits of type, then the flags and the stream ID."""
_HEADER_BYTES = _HEADER.size
_PRIORITY_BYTES = 5
_ANY_LENGTH = range(MAX_FRAME_BYTES + 1)
_RULES: dict[int, tuple[bool | None, range]] = {
    # Frame type: whether it belongs to a stream (None: either), and its valid lengths.
    DATA: (True, _ANY_LENGTH),
    HEADERS: (True, _ANY_LENGTH),
    PRIORITY: (True, range(5, 6)),
    RST_STREAM: (True, range(4, 5)),
    SETTINGS: (False, range(0, MAX_FRAME_BYTES + 1, 6)),
    PING: (False, range(8, 9)),
    GOAWAY: (False, range(8, MAX_FRAME_BYTES + 1)),
    WINDOW_UPDATE: (None, range(4, 5)),
}

Frame = tuple[int, int, int, bytes, int]
"""The type, flags, stream ID, content, and number of padding bytes."""


class ErrorCode(enum.IntEnum):
    """The error codes that this server sends (section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class ProtocolError(Exception):
    """The client violated the protocol, and the connection must be closed with ``code`` (section 5.4.1)."""

    def __init__(self, message: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        super().__init__(message)
        self.code = code


def frame_header(kind: int, flags: int, stream_id: int, length: int) -> bytes:
    """Serialize the header of a frame."""
    return _HEADER.pack(length << 8 | kind, flags, stream_id)


class FrameReader:
    """
    An incremental parser for a client's frames. It buffers at most one frame and one header block.

    It removes padding and priorities, joins CONTINUATION frames to their HEADERS frame, and joins consecutive DATA
    frames of one stream.
    """

    def __init__(self) -> None:
        self._preface = PREFACE
        """The part of the preface that is still expected."""
        self._rest = b""
        self._block: list[bytes] = []
        """The fragments of an incomplete header block."""
        self._block_flags = 0
        self._block_stream_id = 0

    def read(self, data: bytes) -> Iterator[Frame]:
        """
        Yield the frames that ``data`` completes. The reader is unusable unless the iterator is exhausted.

        :raises ProtocolError: a frame is malformed or too large.
        """
        if self._preface:
            if not self._preface.startswith(data[: len(self._preface)]):
                raise ProtocolError("invalid connection preface")
            self._preface, data = self._preface[len(data) :], data[len(self._preface) :]
        data = self._rest + data
        position = 0
        while len(data) - position >= _HEADER_BYTES:
            first, flags, stream_id = _HEADER.unpack_from(data, position)
            kind, length, stream_id = first & 0xFF, first >> 8, stream_id & UINT31
            self._check_header(kind, stream_id, length)
            start = position + _HEADER_BYTES
            if start + length > len(data):
                break
            if kind == DATA and length and not flags:
                content, position = _join_data(data, position)
                yield DATA, 0, stream_id, content, 0
                continue
            position = start + length
            content = data[start:position]
            if flags & _PADDED and kind in (DATA, HEADERS):
                content = _remove_padding(content)
            if kind == PRIORITY or (kind == HEADERS and flags & _HAS_PRIORITY):
                content = _remove_priority(content, stream_id)
            if kind == CONTINUATION or (kind == HEADERS and not flags & END_HEADERS):
                yield from self._add_fragment(flags, stream_id, content)
            else:
                yield kind, flags, stream_id, content, length - len(content)
        self._rest = data[position:]

    def _check_header(self, kind: int, stream_id: int, length: int) -> None:
        has_stream, lengths = _RULES.get(kind) or (None, _ANY_LENGTH)
        if length not in lengths:
            raise ProtocolError("invalid frame length", ErrorCode.FRAME_SIZE_ERROR)
        if has_stream is (stream_id == 0):
            raise ProtocolError("invalid stream ID for the frame type")
        if (kind == CONTINUATION) != bool(self._block) or (self._block and stream_id != self._block_stream_id):
            raise ProtocolError("CONTINUATION frame missing or out of place")

    def _add_fragment(self, flags: int, stream_id: int, fragment: bytes) -> Iterator[Frame]:
        if not self._block:
            self._block_flags, self._block_stream_id = flags, stream_id
        self._block.append(fragment)
        if len(self._block) > MAX_HEADER_BLOCK_FRAMES or sum(map(len, self._block)) > MAX_HEADER_BLOCK_BYTES:
            raise ProtocolError("header block too large", ErrorCode.ENHANCE_YOUR_CALM)
        if flags & END_HEADERS:
            block, self._block = b"".join(self._block), []
            yield HEADERS, self._block_flags, stream_id, block, 0


def _join_data(data: bytes, position: int) -> tuple[bytes, int]:
    """Return the content and the end of the run of complete, nonempty DATA frames that differ only in length."""
    view, parts = memoryview(data), []
    identity = data[position + 3 : position + _HEADER_BYTES]  # the type, flags and stream ID
    while data.startswith(identity, position + 3):
        length = int.from_bytes(data[position : position + 3])
        end = position + _HEADER_BYTES + length
        if not 0 < length <= MAX_FRAME_BYTES or end > len(data):
            break
        parts.append(view[end - length : end])
        position = end
    return b"".join(parts), position


def _remove_padding(payload: bytes) -> bytes:
    if not payload or payload[0] >= len(payload):
        raise ProtocolError("padding longer than its frame")
    return payload[1 : len(payload) - payload[0]]


def _remove_priority(payload: bytes, stream_id: int) -> bytes:
    if len(payload) < _PRIORITY_BYTES:
        raise ProtocolError("truncated priority", ErrorCode.FRAME_SIZE_ERROR)
    if int.from_bytes(payload[:4]) & UINT31 == stream_id:
        raise ProtocolError("stream depends on itself")
    return payload[_PRIORITY_BYTES:]
