"""The client's HTTP/1.1 messages."""

import io

import pytest

from callfs.client.connections import _host_header
from callfs.client.wire import MAX_HEAD_BYTES, InvalidResponse, ResponseReader, request_head

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: Chunked\r\nContent-Length: 1\r\n\r\n"


def read(data: bytes, method: str = "GET") -> tuple[bytes, bool, bytes]:
    """Return the body of a response, whether its connection can be reused, and the bytes that follow it."""
    file = io.BytesIO(data)
    reader, buffer, body = ResponseReader(file, method), memoryview(bytearray(3)), b""
    while count := reader.readinto(buffer):
        body += buffer[:count]
    assert reader.is_complete
    return body, reader.keeps_alive, file.read()


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (OK + b"content-LENGTH:  4 \r\n\r\nbodyNEXT", (b"body", True, b"NEXT")),
        (
            CHUNKED + b"4;x=y\r\nbody\r\nA\r\n0123456789\r\n0\r\nT: t\r\n\r\nNEXT",
            (b"body0123456789", True, b"NEXT"),
        ),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204\r\n\r\nNEXT", (b"", True, b"NEXT")),
        (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 4\r\n\r\nNEXT", (b"", True, b"NEXT")),
        (OK + b"\r\nbody", (b"body", False, b"")),
        (OK + b"Connection: Close\r\nContent-Length: 0\r\n\r\n", (b"", False, b"")),
        (b"HTTP/1.0 200 OK\nContent-Length: 1\n\nx", (b"x", False, b"")),
    ],
)
def test_framing(response: bytes, expected: tuple[bytes, bool, bytes]) -> None:
    """A response ends where its framing says."""
    assert read(response) == expected


def test_head() -> None:
    """The response to HEAD has no body, whatever its headers say."""
    assert read(CHUNKED + b"NEXT", "HEAD") == (b"", True, b"NEXT")


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"SSH-2.0\r\n",
        OK + b"Content-Length: 0\r\n",
        OK + b"Content-Length: -1\r\n\r\n",
        OK + b"Content-Length: 5\r\n\r\nbody",
        pytest.param(OK + b"A: b\r\n" * (MAX_HEAD_BYTES // 6) + b"\r\n", id="long"),
        *(
            CHUNKED + rest
            for rest in (b"", b"4\r\nbo", b"4\r\nbody\r\n", b"2\r\nbody0\r\n\r\n", b"-1\r\n", b"0\r\n")
        ),
    ],
)
def test_invalid_response(response: bytes) -> None:
    """A malformed, oversized or truncated response is an error."""
    with pytest.raises(InvalidResponse):
        read(response)


@pytest.mark.parametrize(
    ("target", "headers"),
    [("/a b", {}), ("/\r\n", {}), ("/", {"A": "secret\r\nB: c"}), ("/", {"A\n": "secret"}), ("/", {"A b": ""})],
)
def test_invalid_request(target: str, headers: dict[str, str]) -> None:
    """A request cannot be made to contain further lines, and the error does not reveal a header's value."""
    with pytest.raises(ValueError, match="character") as raised:
        request_head("GET", target, headers)
    assert "secret" not in str(raised.value)


def test_host_header() -> None:
    """The host is sent as a server or proxy expects it."""
    hosts = [("a.example", 443, "https"), ("fe80::1%eth0", 443, "http"), ("b\xfccher.example", None, "http")]
    assert [_host_header(*host) for host in hosts] == ["a.example", "[fe80::1]:443", "xn--bcher-kva.example"]
