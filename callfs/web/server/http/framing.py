"""Decoders for HTTP/1 request bodies of fixed length or with chunked transfer coding. They perform no I/O."""

import enum
import re
from typing import Protocol

from callfs.errors import BadRequest
from callfs.web.server.http.request_head import TOKEN, VALUE

_MAX_CHUNK_LINE_BYTES = 1024
_MAX_TRAILER_BYTES = 8192
# The grammar allows whitespace before the semicolon, but not every parser accepts it and no client sends it.
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]{1,15})(?:;[^\x00-\x08\x0a-\x1f\x7f]*)?\r\n")
_TRAILER_LINE = re.compile(TOKEN + rb":" + VALUE + rb"\r\n")
_CRLF = b"\r\n"


class BodyDecoder(Protocol):
    """A decoder that extracts a request body from a connection's byte stream."""

    complete: bool

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        """
        Decode more data from the connection.

        :return: the decoded body content and, once the body is complete, the bytes that follow it.
        :raises callfs.errors.BadRequest: the framing is invalid. Nothing more can be read from this connection.
        """


class FixedLengthDecoder:
    """A decoder for a body delimited by ``Content-Length``."""

    def __init__(self, length: int) -> None:
        self._remaining = length
        self.complete = length == 0

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        size = len(data)
        if size < self._remaining:
            self._remaining -= size
            return data, b""
        content, rest = data[: self._remaining], data[self._remaining :]
        self._remaining = 0
        self.complete = True
        return content, rest


class _Expect(enum.Enum):
    SIZE = enum.auto()
    DATA = enum.auto()
    DATA_END = enum.auto()
    TRAILER = enum.auto()


class ChunkedDecoder:
    """
    A decoder for the chunked transfer coding. Chunk extensions and trailers are skipped.

    =========  ======================  ==========
    State      Input                   Next state
    =========  ======================  ==========
    SIZE       a nonzero chunk size    DATA
    SIZE       0                       TRAILER
    DATA       the chunk data          DATA_END
    DATA_END   CR LF                   SIZE
    TRAILER    a trailer field         TRAILER
    TRAILER    CR LF                   complete
    any        anything else           error
    =========  ======================  ==========
    """

    def __init__(self) -> None:
        self.complete = False
        self._expect = _Expect.SIZE
        self._remaining = 0
        self._line = b""
        self._trailer_bytes = 0

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        chunks: list[bytes] = []
        position = 0
        while position < len(data) and not self.complete:
            if self._expect is _Expect.DATA:
                chunk = data[position : position + self._remaining]
                chunks.append(chunk)
                position += len(chunk)
                self._remaining -= len(chunk)
                if self._remaining == 0:
                    self._expect = _Expect.DATA_END
            elif self._expect is _Expect.SIZE and not self._line:
                position = self._consume_line(data, self._consume_chunks(data, position, chunks))
            else:
                position = self._consume_line(data, position)
        return (chunks[0] if len(chunks) == 1 else b"".join(chunks)), data[position:] if self.complete else b""

    def _consume_chunks(self, data: bytes, position: int, chunks: list[bytes]) -> int:
        """
        Consume all complete chunks, and return the position of the remaining data.

        This fast path accepts the same grammar as the line-by-line path in a fraction of the time. It matters
        because one-byte chunks are the most expensive input that a client can send.
        """
        while (match := _CHUNK_LINE.match(data, position)) is not None:
            start = match.end()
            end = start + int(match[1], 16)
            too_long = start - position > _MAX_CHUNK_LINE_BYTES
            if end == start or too_long or not data.startswith(_CRLF, end):
                break
            chunks.append(data[start:end])
            position = end + len(_CRLF)
        return position

    def _consume_line(self, data: bytes, position: int) -> int:
        """Consume a complete or partial line, and return the position of the remaining data."""
        end = data.find(b"\n", position) + 1
        self._line += data[position : end or len(data)]
        if self._expect is _Expect.DATA_END and not _CRLF.startswith(self._line):
            raise BadRequest("the chunked body is malformed: a chunk is longer than its size")
        if len(self._line) > _MAX_CHUNK_LINE_BYTES:
            raise BadRequest("the chunked body is malformed: a line in it is too long")
        if not end:
            return len(data)
        line, self._line = self._line, b""
        self._line_received(line)
        return end

    def _line_received(self, line: bytes) -> None:
        if self._expect is _Expect.SIZE:
            match = _CHUNK_LINE.fullmatch(line)
            if match is None:
                raise BadRequest("the chunked body is malformed: bad chunk size")
            self._remaining = int(match[1], 16)
            self._expect = _Expect.DATA if self._remaining else _Expect.TRAILER
        elif self._expect is _Expect.DATA_END:
            self._expect = _Expect.SIZE
        elif line == _CRLF:
            self.complete = True
        else:
            self._trailer_bytes += len(line)
            if self._trailer_bytes > _MAX_TRAILER_BYTES or _TRAILER_LINE.fullmatch(line) is None:
                raise BadRequest("the chunked body is malformed: bad trailer")
