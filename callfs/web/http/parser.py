"""
Parses HTTP/1 requests strictly (RFC 9112): the head, and the framing of the body.

Everything that two parsers could read differently is refused with 400, because the difference is how requests are
smuggled past a proxy: a bare line feed, a folded header, a space before the colon, two lengths, a length beside a
transfer coding, a transfer coding that isn't exactly ``chunked``, a missing or second ``Host``, a ``#`` in the
target (which some cut off there, and with it what they compare with their rules).

Where the body of an HTTP/1 request ends (RFC 9112, sections 6 and 7.1).
"""

from __future__ import annotations

import enum
import re
from functools import lru_cache
from typing import Protocol

from callfs.errors import BadRequest, HeadersTooLarge, UriTooLong
from callfs.web.http.request_head import (
    MAX_HEAD_BYTES,
    MAX_HEADER_LINE_BYTES,
    MAX_TARGET_BYTES,
    TARGET,
    TOKEN,
    VALUE,
    RequestHead,
    add_header,
    check_header_count,
    check_header_length,
    check_target_length,
    declared_length,
    is_host,
    tokens,
)

HEAD_END = b"\r\n\r\n"
_MAX_REQUEST_LINE_BYTES = MAX_TARGET_BYTES + 64

_REQUEST_LINE = re.compile(rb"(" + TOKEN + rb") (" + TARGET + rb") HTTP/1\.([01])")
# The blanks are never given back to the value: a long row of them before a bad character would take seconds.
_HEADER_LINE = re.compile(rb"(" + TOKEN + rb"):[ \t]*+(" + VALUE + rb")")
_ABSOLUTE = re.compile(r"https?://([^/?]+)(.*)", re.IGNORECASE)


class HTTP1Head(RequestHead, frozen=True, kw_only=True):
    """
    A request line and its headers.

    :param keep_alive: whether the client would send another request on this connection.
    :param raw: the head as it came, its empty last line included.
    """

    http_1_1: bool
    keep_alive: bool
    raw: bytes

    @property
    def expects_continue(self) -> bool:
        """See :class:`RequestHead`; HTTP/1.0 has no such thing."""
        return self.http_1_1 and "100-continue" in tokens(self.headers.get("expect"))

    def upgrades_to(self, protocol: str) -> bool:
        """Whether the client asks to go on in another protocol (RFC 9110, section 7.8)."""
        return (
            self.http_1_1
            and "upgrade" in tokens(self.headers.get("connection"))
            and protocol in tokens(self.headers.get("upgrade"))
        )


def find_head(data: bytes, searched: int) -> int | None:
    """
    Where the first head in ``data`` ends.

    :param searched: bytes at the front of ``data`` that were looked at before.
    :return: the number of bytes of the head with its empty line; ``None`` when it isn't complete.
    :raises callfs.errors.CallFSError: it is over its limits already, or its first line ends in a bare line feed.
    """
    end = data.find(HEAD_END, searched - 3 if searched > 3 else 0)
    if 0 <= end <= MAX_HEADER_LINE_BYTES:
        return end + len(HEAD_END)  # below every limit
    if end < 0 and len(data) <= MAX_HEADER_LINE_BYTES:
        line_feed = data.find(b"\n")
        if line_feed >= 0 and data[line_feed - 1 : line_feed] != b"\r":
            raise BadRequest("the request line doesn't end in CR LF")
        return None
    head_size = len(data) if end < 0 else end + len(HEAD_END)
    _check_sizes(data, head_size)
    return None if end < 0 else head_size


def _check_sizes(data: bytes, head_size: int) -> None:
    line_end = data.find(b"\r\n")
    if line_end > _MAX_REQUEST_LINE_BYTES or (line_end < 0 and len(data) > _MAX_REQUEST_LINE_BYTES):
        raise UriTooLong(f"the URL is longer than {MAX_TARGET_BYTES} bytes")
    if head_size - line_end > MAX_HEAD_BYTES:
        raise HeadersTooLarge(f"the request's headers are longer than {MAX_HEAD_BYTES} bytes in all")


def parse_head(raw: bytes) -> HTTP1Head:
    """
    Parse a complete head. Clients ask again for what they read: the last short heads are remembered.

    :raises callfs.errors.BadRequest: it is malformed or ambiguous.
    :raises callfs.errors.UriTooLong: the request target is over its limit.
    :raises callfs.errors.HeadersTooLarge: a header is too long, or there are too many.
    """
    is_remembered = len(raw) <= _MOST_REMEMBERED_BYTES and not raw.startswith(b"PUT")
    return _remembered_head(raw) if is_remembered else _parse_head(raw)


def _parse_head(raw: bytes) -> HTTP1Head:
    request_line, _, fields = raw[: -len(HEAD_END)].partition(b"\r\n")
    match = _REQUEST_LINE.fullmatch(request_line)
    if match is None:
        raise BadRequest("the request line isn't one of HTTP/1.1 or HTTP/1.0")
    method, target, minor = match.groups()
    check_target_length(len(target))
    http_1_1 = minor == b"1"
    # A client's next request has mostly the same headers.
    parse = _remembered_fields if len(fields) <= _MOST_REMEMBERED_BYTES else _parse_fields
    headers, host, body_length, keep_alive = parse(fields, http_1_1)
    authority, path, query = _split_target(target.decode("latin-1"))
    return HTTP1Head(
        method=method.decode("ascii"),
        path=path,
        query=query,
        host=host if authority is None else authority,
        headers=headers,
        body_length=body_length,
        http_1_1=http_1_1,
        keep_alive=keep_alive,
        raw=raw,
    )


def _parse_fields(fields: bytes, http_1_1: bool) -> tuple[dict[str, str], str, int | None, bool]:
    """The headers, and what they say: the host, the length of the body, and whether the connection is kept."""
    headers = _parse_headers(fields.split(b"\r\n") if fields else [])
    keep_alive = http_1_1 and "close" not in tokens(headers.get("connection"))
    return headers, _host(headers, http_1_1), _body_length(headers, http_1_1), keep_alive


_MOST_REMEMBERED_BYTES = 1024
_remembered_head = lru_cache(2048)(_parse_head)
_remembered_fields = lru_cache(256)(_parse_fields)


def _parse_headers(lines: list[bytes]) -> dict[str, str]:
    check_header_count(len(lines))
    headers: dict[str, str] = {}
    for line in lines:
        match = _HEADER_LINE.fullmatch(line)
        if match is None:
            raise BadRequest("a header of the request is malformed")
        check_header_length(len(line))
        name = match[1].decode("ascii").lower()
        value = match[2].decode("latin-1").rstrip(" \t")
        add_header(headers, name, value)
    return headers


def _split_target(target: str) -> tuple[str | None, str, str]:
    """Authority, path and query of a request target (RFC 9112, section 3.2)."""
    authority = None
    if not target.startswith("/") and target != "*":
        match = _ABSOLUTE.fullmatch(target)
        if match is None or not is_host(match[1]):
            raise BadRequest("the request target is neither a path nor a URL")
        authority, target = match[1], match[2]
        if not target.startswith("/"):
            target = "/" + target
    path, _, query = target.partition("?")
    return authority, path, query


def _host(headers: dict[str, str], http_1_1: bool) -> str:
    """RFC 9112, section 3.2: exactly one valid Host in HTTP/1.1; that of an absolute target takes its place."""
    host = headers.get("host")
    if host is None and http_1_1:
        raise BadRequest("the request has no Host header")
    # A repeated header is joined by a comma and a space, which no host has.
    if host is not None and not is_host(host):
        raise BadRequest("the request's Host header is malformed or came twice")
    return host or ""


def _body_length(headers: dict[str, str], http_1_1: bool) -> int | None:
    """RFC 9112, section 6.3, without its leniency."""
    length = headers.get("content-length")
    coding = headers.get("transfer-encoding")
    if coding is not None:
        if length is not None or not http_1_1 or coding.lower() != "chunked":
            raise BadRequest("Transfer-Encoding is used in a way that isn't safe: it must be 'chunked', alone")
        return None
    return 0 if length is None else declared_length(length)


_MAX_CHUNK_LINE_BYTES = 1024
_MAX_TRAILER_BYTES = 8192
# Blanks before the semicolon are in the grammar, but not every parser takes them, and nobody sends them.
_CHUNK_LINE = re.compile(rb"([0-9A-Fa-f]{1,15})(?:;[^\x00-\x08\x0a-\x1f\x7f]*)?\r\n")
_TRAILER_LINE = re.compile(TOKEN + rb":" + VALUE + rb"\r\n")
_CRLF = b"\r\n"


class BodyDecoder(Protocol):
    """Takes a body out of the bytes of a connection."""

    complete: bool

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        """
        Take more of the connection.

        :return: content of the body, and what follows the body once it is complete.
        :raises callfs.errors.BadRequest: the framing is broken; nothing more can be read from this connection.
        """


class FixedLength:
    """A body with ``Content-Length``."""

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


class Chunked:
    """
    A body in chunks. Chunk extensions and trailers are read past.

    =========  ======================  =====================================
    expecting  what comes              then
    =========  ======================  =====================================
    SIZE       a size above 0          DATA
    SIZE       0                       TRAILER
    DATA       as many bytes           DATA_END
    DATA_END   CR LF                   SIZE
    TRAILER    a header line           TRAILER
    TRAILER    CR LF                   complete
    any        anything else           refused
    =========  ======================  =====================================
    """

    def __init__(self) -> None:
        self.complete = False
        self._expect = _Expect.SIZE
        self._remaining = 0
        self._line = b""
        self._trailer_bytes = 0

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        pieces: list[bytes] = []
        position = 0
        while position < len(data) and not self.complete:
            if self._expect is _Expect.DATA:
                piece = data[position : position + self._remaining]
                pieces.append(piece)
                position += len(piece)
                self._remaining -= len(piece)
                if self._remaining == 0:
                    self._expect = _Expect.DATA_END
            elif self._expect is _Expect.SIZE and not self._line:
                position = self._take_line(data, self._take_chunks(data, position, pieces))
            else:
                position = self._take_line(data, position)
        return (pieces[0] if len(pieces) == 1 else b"".join(pieces)), data[position:] if self.complete else b""

    def _take_chunks(self, data: bytes, position: int, pieces: list[bytes]) -> int:
        """
        Take the chunks that are there whole; where the rest begins.

        It is the same grammar as line by line, in a fraction of the time: chunks of one byte each are the dearest
        that a client can send.
        """
        while (match := _CHUNK_LINE.match(data, position)) is not None:
            start = match.end()
            end = start + int(match[1], 16)
            too_long = start - position > _MAX_CHUNK_LINE_BYTES
            if end == start or too_long or not data.startswith(_CRLF, end):
                break
            pieces.append(data[start:end])
            position = end + len(_CRLF)
        return position

    def _take_line(self, data: bytes, position: int) -> int:
        """Take a line, or what there is of it; where the rest begins."""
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


def decoder(length: int | None) -> BodyDecoder:
    """The decoder for a body of ``length`` bytes, or in chunks when that is ``None``."""
    return Chunked() if length is None else FixedLength(length)
