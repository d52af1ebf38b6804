"""From header fields to the head of a request, without a connection."""

import pytest

from callfs.errors import BadRequest, CallFSError, HeadersTooLarge, UriTooLong
from callfs.web.server.http.request_head import MAX_HEADER_LINE_BYTES, MAX_TARGET_BYTES
from callfs.web.server.streams.request import request_head

PLAIN = ((b":method", b"PUT"), (b":scheme", b"https"), (b":authority", b"x:1"), (b":path", b"/v1/files/a%20b?x=y"))


def test_a_request() -> None:
    """Method, path, query, host, headers and length are what HTTP/1 would have."""
    repeated = ((b"x-a", b" b "), (b"x-a", b"c"), (b"cookie", b"a=1"), (b"cookie", b"b=2"))
    fields = (*PLAIN, (b"content-length", b"5"), *repeated)
    head = request_head(fields, has_body=True)
    assert (head.method, head.path, head.query, head.host) == ("PUT", "/v1/files/a%20b", "x=y", "x:1")
    assert head.headers == {"content-length": "5", "x-a": "b, c", "cookie": "a=1; b=2", "host": "x:1"}
    assert head.body_length == 5
    assert request_head(PLAIN, has_body=True).body_length is None
    assert request_head(PLAIN, has_body=False).body_length == 0


@pytest.mark.parametrize(
    "fields",
    [
        PLAIN[1:],
        (*PLAIN, PLAIN[0]),
        (*PLAIN, (b":protocol", b"websocket")),
        (*PLAIN[:3], (b"x", b"y"), PLAIN[3]),
        (*PLAIN[:3], (b":path", b"")),
        (*PLAIN[:3], (b":path", b"/a b")),
        (*PLAIN[:3], (b":path", b"/a#b")),
        (*PLAIN[:3], (b":path", b"http://x/")),
        (PLAIN[0], PLAIN[1], PLAIN[3]),
        (*PLAIN, (b"host", b"other")),
        (*PLAIN, (b"X-Upper", b"a")),
        (*PLAIN, (b"x a", b"a")),
        (*PLAIN, (b"", b"a")),
        (*PLAIN, (b"x", b"a\r\nb: c")),
        (*PLAIN, (b"x", b"a\x00")),
        (*PLAIN, (b"connection", b"close")),
        (*PLAIN, (b"transfer-encoding", b"chunked")),
        (*PLAIN, (b"te", b"gzip")),
        (*PLAIN, (b"content-length", b"+5")),
        (*PLAIN, (b"content-length", b"5"), (b"content-length", b"5")),
    ],
)
def test_refused(fields: tuple[tuple[bytes, bytes], ...]) -> None:
    """What two servers could read differently is refused."""
    with pytest.raises(BadRequest):
        request_head(fields, has_body=True)


def test_length_without_body() -> None:
    """A length that nothing follows is a mistake."""
    with pytest.raises(BadRequest):
        request_head((*PLAIN, (b"content-length", b"5")), has_body=False)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ((*PLAIN[:3], (b":path", b"/" + b"x" * MAX_TARGET_BYTES)), UriTooLong),
        ((*PLAIN, (b"x", b"y" * MAX_HEADER_LINE_BYTES)), HeadersTooLarge),
        ((*PLAIN, *[(b"x", b"y")] * 100), HeadersTooLarge),
        ((*PLAIN, *[(b"x", b"y" * 8000)] * 5), HeadersTooLarge),
    ],
)
def test_too_long(fields: tuple[tuple[bytes, bytes], ...], error: type[CallFSError]) -> None:
    """The limits are those of HTTP/1."""
    with pytest.raises(error):
        request_head(fields, has_body=False)
