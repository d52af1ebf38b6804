"""Every header that the API reads, with any content: it is understood or refused, and never takes long."""

import time
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.auth.browser_session import BrowserSessions
from callfs.errors import CallFSError
from callfs.model import Principal
from callfs.web.credentials import bearer_token, cookie_name, cookie_values
from callfs.web.errors import status_of
from callfs.web.semantics import tus
from callfs.web.semantics.conditional import evaluate_read, range_applies, write_preconditions
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.digests import expected_digests
from callfs.web.semantics.ranges import select
from callfs.web.semantics.representation import prefers, storable_content_type, stored_headers
from callfs.web.server.http.forwarded import TrustedProxies
from callfs.web.server.http.request_head import MAX_HEADER_LINE_BYTES, declared_length, is_host, tokens
from callfs.web.webdav import if_header
from callfs.web.websocket.handshake import authorization, parse_handshake
from tests.support.examples import TIMES, examples

TAG, CHANGED_AT = '"0a"', 1_800_000_000_000_000
SESSIONS = BrowserSessions()
SESSIONS.replace([b"secret"], [(Principal("alice"), "alices-key")])
PROXIES = TrustedProxies(["0.0.0.0/0", "::/0"])
HANDSHAKE = {"sec-websocket-version": "13", "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA=="}


def handshake(**header: str) -> object:
    """Read a handshake with this header."""
    named = {name.replace("_", "-"): value for name, value in header.items()}
    return parse_handshake(HANDSHAKE | named, {}, "files.example:443", False)


def uploaded_file(header: str) -> object:
    """What an upload says of its file; the time has to be one that can be shown."""
    said = tus.parse_metadata(header)
    changed_at = tus.parse_mtime(said.get("mtime"))
    return tus.destination_path(said), None if changed_at is None else rfc3339(changed_at)


READERS: dict[str, Callable[[str], object]] = {
    "Accept": lambda text: prefers(text, "application/x-ndjson", "application/json"),
    "Authorization": bearer_token,
    "Content-Digest": lambda text: expected_digests({"content-digest": text}),
    "Content-Disposition": lambda text: stored_headers({"content-disposition": text}),
    "Content-Length": declared_length,
    "Content-MD5": lambda text: expected_digests({"content-md5": text}),
    "Content-Type": storable_content_type,
    "Cookie": lambda text: SESSIONS.principal(
        cookie_values(text, cookie_name("files.example:443", True)), CHANGED_AT
    ),
    "Expect": tokens,
    "Forwarded": lambda text: PROXIES.client_address("192.0.2.1", {"forwarded": text}),
    "Host": lambda text: (is_host(text), cookie_name(text, True)),
    "If": if_header.parse,
    "If-Match": lambda text: (
        write_preconditions({"if-match": text}),
        evaluate_read({"if-match": text}, TAG, CHANGED_AT),
    ),
    "If-Modified-Since": lambda text: evaluate_read({"if-modified-since": text}, TAG, CHANGED_AT),
    "If-None-Match": lambda text: (
        evaluate_read({"if-none-match": text}, TAG, CHANGED_AT),
        write_preconditions({"if-none-match": text}),
    ),
    "If-Range": lambda text: range_applies({"if-range": text}, TAG, CHANGED_AT),
    "If-Unmodified-Since": lambda text: write_preconditions({"if-unmodified-since": text}),
    "Origin": lambda text: handshake(origin=text),
    "Range": lambda text: select(text, 1000),
    "Sec-WebSocket-Key": lambda text: handshake(sec_websocket_key=text),
    "Sec-WebSocket-Protocol": lambda text: authorization({"sec-websocket-protocol": text}),
    "Upload-Checksum": tus.parse_checksum,
    "Upload-Length": lambda text: tus.parse_byte_count("Upload-Length", text),
    "Upload-Metadata": uploaded_file,
    "X-Forwarded-For": lambda text: PROXIES.client_address("192.0.2.1", {"x-forwarded-for": text}),
}

GRAMMAR = (
    *'*",;:=-/ \t()[]<>?%\\.0a',
    *(
        "W/",
        '"0a"',
        "bytes=",
        "0-",
        "-1",
        "9" * 30,
        ";q=0.5",
        "q=",
        "text/",
        "*/*",
        "for=",
        '"[::1]:80"',
        "192.0.2.9",
    ),
    *(
        "sha-256=:",
        "AAAA",
        "==",
        "Bearer ",
        "callfs.bearer.",
        "callfs_read_443=",
        "YWxpY2U.99999999999.",
        "https://",
    ),
    *("Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994", "60 GMT"),
    *("(<urn:x>)", "Not ", "</dav/x> ", "path L2E=,", "mtime ", "OTk5OTk5OTk5OTk5OTk5", "sha1 ", "name YQ=="),
    *("utf-8''", "%ff", "\xe9", "\x80", "é", "٣"),
)
values = st.lists(st.sampled_from(GRAMMAR) | st.text(max_size=3), max_size=12).map("".join)


def read(name: str, text: str) -> None:
    """Read a header; a refusal has to be one that blames the client."""
    status = 200
    try:
        READERS[name](text)
    except CallFSError as error:
        status = status_of(error)
    assert status < 500


@pytest.mark.parametrize("name", READERS)
@examples(50)
@given(text=values)
def test_any_value(name: str, text: str) -> None:
    """No value makes a reader fail."""
    read(name, text)


@pytest.mark.parametrize("name", READERS)
@examples(10)
@given(start=values, middle=values.filter(bool), end=values)
def test_longest_value(name: str, start: str, middle: str, end: str) -> None:
    """
    No pattern, repeated as often as a header has room for, takes long.

    What took time by the power of the length would run into the limit on the test's whole time; ``make fuzz`` looks
    at each header.
    """
    text = start + middle * (MAX_HEADER_LINE_BYTES // len(middle)) + end
    began = time.thread_time()
    read(name, text)
    if TIMES:
        assert time.thread_time() - began < 0.25
