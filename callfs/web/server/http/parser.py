"""
A strict HTTP/1 request parser (RFC 9112) for the request head and the body framing (sections 6 and 7.1).

Anything that two parsers could interpret differently is rejected with 400, because such differences enable request
smuggling through a proxy:

- a bare line feed, a folded header, or whitespace before the colon
- two ``Content-Length`` headers, or ``Content-Length`` together with ``Transfer-Encoding``
- a transfer coding other than exactly ``chunked``
- a missing or repeated ``Host``
- a ``#`` in the target, where some proxies truncate it before applying their rules

Tests compare it with h11 on generated requests. h11 must read every request that this parser accepts in the same
way. The one exception is raw non-ASCII bytes in a URL, which only h11 rejects.
"""

import re
from functools import lru_cache

from callfs.errors import BadRequest, HeadersTooLarge, UriTooLong
from callfs.web.server.http.framing import BodyDecoder, ChunkedDecoder, FixedLengthDecoder
from callfs.web.server.http.request_head import (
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
_MAX_CACHED_BYTES = 2048

_REQUEST_LINE = re.compile(TOKEN + rb" " + TARGET + rb" HTTP/1\.[01]\r\n")
# The possessive quantifiers prevent backtracking, which takes seconds on a long line that ends in an invalid byte.
_HEADER_LINES = re.compile(rb"(?:" + TOKEN + rb"+:" + VALUE + rb"+\r\n)*+\r\n")
_ABSOLUTE = re.compile(r"https?://([^/?]+)(.*)", re.IGNORECASE)


class HTTP1Head(RequestHead, frozen=True, kw_only=True):
    """
    An HTTP/1 request line and its headers.

    :param keep_alive: whether the client intends to reuse the connection.
    :param raw: the head as received, including the final empty line.
    """

    http_1_1: bool
    keep_alive: bool
    raw: bytes

    @property
    def expects_continue(self) -> bool:
        """See :class:`RequestHead`. Always false for HTTP/1.0, which has no ``Expect`` mechanism."""
        return self.http_1_1 and "100-continue" in tokens(self.headers.get("expect"))

    def upgrades_to(self, protocol: str) -> bool:
        """Return whether the client requests an upgrade to ``protocol`` (RFC 9110, section 7.8)."""
        return (
            self.http_1_1
            and "upgrade" in tokens(self.headers.get("connection"))
            and protocol in tokens(self.headers.get("upgrade"))
        )


def find_head(data: bytes, searched: int) -> int | None:
    """
    Find the end of the first request head in ``data``.

    :param searched: the number of leading bytes of ``data`` that have already been searched.
    :return: the length of the head including its empty line, or ``None`` if it is incomplete.
    :raises callfs.errors.CallFSError: the head already exceeds a limit, or its first line ends in a bare line feed.
    """
    end = data.find(HEAD_END, searched - 3 if searched > 3 else 0)
    if 0 <= end <= MAX_HEADER_LINE_BYTES:
        return end + len(HEAD_END)  # too short to exceed any limit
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
    Parse a complete request head.

    :raises callfs.errors.BadRequest: the head is malformed or ambiguous.
    :raises callfs.errors.UriTooLong: the request target is too long.
    :raises callfs.errors.HeadersTooLarge: a header is too long, or there are too many.
    """
    match = _REQUEST_LINE.match(raw)
    if match is None:
        raise BadRequest("the request line is not valid HTTP/1.1 or HTTP/1.0")
    method, target, version = match[0][:-2].decode("latin-1").split(" ")
    check_target_length(len(target))
    fields = raw[match.end() :]
    headers = _cached_headers(fields).copy() if len(fields) <= _MAX_CACHED_BYTES else _parse_headers(fields)
    http_1_1 = version == "HTTP/1.1"
    host, body_length = _host(headers, http_1_1), _body_length(headers, http_1_1)
    authority, path, query = _split_target(target)
    connection = headers.get("connection", "keep-alive")
    return HTTP1Head(
        method=method,
        path=path,
        query=query,
        host=host if authority is None else authority,
        headers=headers,
        body_length=body_length,
        http_1_1=http_1_1,
        keep_alive=http_1_1 and (connection == "keep-alive" or "close" not in tokens(connection)),
        raw=raw,
    )


def _parse_headers(fields: bytes) -> dict[str, str]:
    """Parse the header lines and the empty line that ends them."""
    lines = fields.decode("latin-1").split("\r\n")[:-2]
    check_header_count(len(lines))
    if _HEADER_LINES.fullmatch(fields) is None:
        raise BadRequest("a request header is malformed")
    if len(fields) > MAX_HEADER_LINE_BYTES:
        check_header_length(max(map(len, lines), default=0))
    headers: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        add_header(headers, name.lower(), value.strip(" \t"))
    return headers


_cached_headers = lru_cache(128)(_parse_headers)
"""Most clients send the same headers with each of their requests."""


def _split_target(target: str) -> tuple[str | None, str, str]:
    """Split a request target into authority, path and query (RFC 9112, section 3.2)."""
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
    """
    Return the host. HTTP/1.1 requires exactly one valid ``Host`` header (RFC 9112, section 3.2).

    The caller overrides it with the authority of an absolute-form target.
    """
    host = headers.get("host")
    if host is None and http_1_1:
        raise BadRequest("the request has no Host header")
    # Repeated headers are joined with a comma and a space, which no valid host contains.
    if host is not None and not is_host(host):
        raise BadRequest("the request's Host header is malformed or repeated")
    return host or ""


def _body_length(headers: dict[str, str], http_1_1: bool) -> int | None:
    """Return the body length according to RFC 9112, section 6.3, without the leniency that it permits."""
    length = headers.get("content-length")
    coding = headers.get("transfer-encoding")
    if coding is not None:
        if length is not None or not http_1_1 or coding.lower() != "chunked":
            raise BadRequest(
                "unsafe use of Transfer-Encoding: it must be exactly 'chunked', in HTTP/1.1 and without "
                "Content-Length"
            )
        return None
    return 0 if length is None else declared_length(length)


def make_decoder(length: int | None) -> BodyDecoder:
    """Return a decoder for a body of ``length`` bytes, or for a chunked body if ``length`` is ``None``."""
    return ChunkedDecoder() if length is None else FixedLengthDecoder(length)
