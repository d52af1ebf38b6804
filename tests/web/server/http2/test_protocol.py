"""The framing rules of RFC 9113, and header compression."""

from collections.abc import Callable
from unittest.mock import patch

import pytest
from h2.errors import ErrorCodes
from hpack import Decoder
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    PingFrame,
    PriorityFrame,
    PushPromiseFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)
from hypothesis import given
from hypothesis import strategies as st

from callfs.web.messages import Request, Response
from callfs.web.server.http2.compression import HeaderEncoder
from callfs.web.server.http2.session import Session
from tests.support.examples import examples
from tests.web.server.http2.peer import FIELDS, PREFACE, Peer, Site

MAX = 2**31 - 1
PROTOCOL, FLOW_CONTROL = ErrorCodes.PROTOCOL_ERROR, ErrorCodes.FLOW_CONTROL_ERROR
SIZE, CALM = ErrorCodes.FRAME_SIZE_ERROR, ErrorCodes.ENHANCE_YOUR_CALM
COMPLETE = ["END_HEADERS", "END_STREAM"]


async def echo(request: Request) -> Response:
    """Return the body, or as many zeros as the ``zeros`` header specifies, and the ``echo`` header."""
    body = await request.body.read(1 << 20) or bytes(int(request.headers.get("zeros", 0)))
    return Response(body=body, headers={"Echo": request.headers.get("echo", "") * 4})


def raw(kind: int, stream_id: int, payload: bytes, flags: int = 0) -> bytes:
    """Return a frame that ``hyperframe`` would refuse to build."""
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream_id.to_bytes(4) + payload


def setting(identifier: int, value: int) -> bytes:
    """Return a SETTINGS frame with an unchecked value."""
    return raw(4, 0, identifier.to_bytes(2) + value.to_bytes(4))


def body_of(peer: Peer, stream_id: int) -> bytes:
    """Return the response data received on a stream."""
    return b"".join(frame.data for frame in peer.received(DataFrame) if frame.stream_id == stream_id)


# Each case is sent while stream 3 is open and has no data yet. Stream 1 was skipped, and is therefore closed.
VIOLATIONS: dict[str, tuple[list[Frame | bytes], ErrorCodes]] = {
    "oversized frame, before its payload": ([raw(0, 3, bytes(16_385))[:9]], SIZE),
    "oversized frame after DATA": ([DataFrame(3, b"x"), raw(0, 3, bytes(16_385))], SIZE),
    "oversized unknown frame": ([raw(99, 0, bytes(16_385))], SIZE),
    "short PRIORITY": ([raw(2, 3, bytes(4))], SIZE),
    "short priority in HEADERS": ([raw(1, 5, bytes(4), 0x24)], SIZE),
    "short RST_STREAM": ([raw(3, 3, bytes(3))], SIZE),
    "partial setting": ([raw(4, 0, bytes(5))], SIZE),
    "SETTINGS acknowledgment with content": ([raw(4, 0, bytes(6), 1)], SIZE),
    "short PING": ([raw(6, 0, bytes(7))], SIZE),
    "short GOAWAY": ([raw(7, 0, bytes(7))], SIZE),
    "short WINDOW_UPDATE": ([raw(8, 0, bytes(3))], SIZE),
    **{f"type {kind} without a stream": ([raw(kind, 0, b"1" * 5)], PROTOCOL) for kind in (0, 1, 2)},
    **{f"type {kind} on a stream": ([raw(kind, 3, bytes(n))], PROTOCOL) for kind, n in ((4, 0), (6, 8), (7, 8))},
    "long padding": ([raw(0, 3, b"\x02x", 8)], PROTOCOL),
    "missing padding length": ([raw(0, 3, b"", 8)], PROTOCOL),
    "dependency on itself": ([PriorityFrame(3, depends_on=3)], PROTOCOL),
    "CONTINUATION without HEADERS": ([ContinuationFrame(3)], PROTOCOL),
    "CONTINUATION of another stream": ([HeadersFrame(5), ContinuationFrame(7)], PROTOCOL),
    "frame inside a header block": ([HeadersFrame(5), raw(99, 5, b"")], PROTOCOL),
    "endless empty CONTINUATION": ([HeadersFrame(5), *[ContinuationFrame(5)] * 64], CALM),
    "endless full CONTINUATION": ([HeadersFrame(5), *[ContinuationFrame(5, bytes(16_384))] * 17], CALM),
    "endless empty DATA": ([DataFrame(3)] * 1001, CALM),
    "endless DATA on a reset stream": ([DataFrame(1)] * 1002, CALM),
    "invalid header index": ([HeadersFrame(5, b"\xff\x7f", flags=COMPLETE)], ErrorCodes.COMPRESSION_ERROR),
    "three table size updates": (
        [HeadersFrame(5, b"\x20\x3f\xe1\x1f\x20", flags=COMPLETE)],
        ErrorCodes.COMPRESSION_ERROR,
    ),
    "even stream ID": ([HeadersFrame(4, flags=COMPLETE)], PROTOCOL),
    "lower stream ID": ([HeadersFrame(1, flags=COMPLETE)], PROTOCOL),
    "trailers without END_STREAM": ([HeadersFrame(3, flags=["END_HEADERS"])], PROTOCOL),
    "DATA on an idle stream": ([DataFrame(5)], PROTOCOL),
    "RST_STREAM on an idle stream": ([RstStreamFrame(5)], PROTOCOL),
    "WINDOW_UPDATE on an idle stream": ([WindowUpdateFrame(2, 1)], PROTOCOL),
    "PUSH_PROMISE": ([PushPromiseFrame(3, 2, flags=["END_HEADERS"])], PROTOCOL),
    "increment of 0": ([WindowUpdateFrame(0, 0)], PROTOCOL),
    "connection window overflow": ([WindowUpdateFrame(0, MAX)], FLOW_CONTROL),
    "stream window overflow by SETTINGS": ([WindowUpdateFrame(3, 1), SettingsFrame(0, {4: MAX})], FLOW_CONTROL),
    "initial window too large": ([RstStreamFrame(3), setting(4, MAX + 1)], FLOW_CONTROL),
    "invalid push setting": ([setting(2, 2)], PROTOCOL),
    "frame size too small": ([setting(5, 16_383)], PROTOCOL),
    "frame size too large": ([setting(5, 2**24)], PROTOCOL),
}


@pytest.mark.parametrize(("sent", "code"), VIOLATIONS.values(), ids=VIOLATIONS)
def test_connection_error(sent: list[Frame | bytes], code: ErrorCodes) -> None:
    """A violation closes the connection with its error code, and ends the requests in flight."""
    site = Site(echo)
    peer = Peer(site)
    peer.send(peer.headers(3))
    peer.send(*sent)
    assert [(frame.last_stream_id, frame.error_code) for frame in peer.received(GoAwayFrame)] == [(3, code)]
    assert peer.transport.disconnecting
    assert site.metrics.in_flight == 0


@pytest.mark.parametrize("preface", [b"GET / HTTP/1.1\r\n", PREFACE + PingFrame(0).serialize()])
def test_invalid_preface(preface: bytes) -> None:
    """A connection must start with the preface and SETTINGS."""
    assert [frame.error_code for frame in Peer(Site(echo), preface).received(GoAwayFrame)] == [PROTOCOL]


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        ([WindowUpdateFrame(1, MAX)], FLOW_CONTROL),
        ([DataFrame(1, b"x", flags=["END_STREAM"]), DataFrame(1, b"y")], ErrorCodes.STREAM_CLOSED),
        ([RstStreamFrame(1), DataFrame(1, b"y")], ErrorCodes.STREAM_CLOSED),
    ],
)
def test_stream_error(sent: list[Frame], code: ErrorCodes) -> None:
    """A stream error resets only its stream. Later frames of that stream are ignored, but their headers count."""
    peer = Peer(Site(echo))
    peer.send(peer.headers(1), *sent, DataFrame(1, b"z"), peer.headers(1, "END_STREAM", fields=[("echo", "e")]))
    peer.send(peer.headers(3, "END_STREAM", fields=[*FIELDS, ("echo", "e")]))
    assert [(frame.stream_id, frame.error_code) for frame in peer.received(RstStreamFrame)] == [(1, code)]
    assert peer.fields.keys() == {3}
    assert peer.fields[3]["echo"] == "eeee"


@examples(50)
@given(st.lists(st.integers(1, 60), min_size=1))
def test_fragmentation(sizes: list[int]) -> None:
    """Padding, priorities, CONTINUATION, trailers and unknown frames are handled wherever the reads end."""
    peer = Peer(Site(echo), b"")
    block = b"\x20\x3f\xe1\x1f" + peer.encoder.encode(FIELDS)  # two table size updates are valid
    frames = [
        SettingsFrame(0, {99: 1}),
        HeadersFrame(1, block[:9], flags=["PADDED", "PRIORITY"], pad_length=3, depends_on=7),
        ContinuationFrame(1, block[9:], flags=["END_HEADERS"]),
        peer.headers(3),
        DataFrame(1, b"a"),
        DataFrame(1, b"bc"),
        DataFrame(3, b"12"),
        DataFrame(1, b"d", flags=["PADDED"], pad_length=5),
        PriorityFrame(9),
        DataFrame(3, b"3"),
        DataFrame(3, b"4", flags=["END_STREAM"]),
        peer.headers(1, "END_STREAM", fields=[("trailer", "t")]),
    ]
    data = PREFACE + b"".join(frame.serialize() for frame in frames) + raw(99, 1, b"?")
    for size in [*sizes, len(data)]:
        peer.send(data[:size])
        data = data[size:]
    assert (body_of(peer, 1), body_of(peer, 3)) == (b"abcd", b"1234")
    assert not peer.transport.disconnecting


@pytest.mark.parametrize(
    "grant", [lambda count: WindowUpdateFrame(1, count), lambda count: SettingsFrame(0, {4: 10 + count})]
)
def test_send_window(grant: Callable[[int], Frame]) -> None:
    """A response stays within the windows of its stream and connection, even after one became negative."""
    peer = Peer(Site(echo))
    peer.send(SettingsFrame(0, {4: 100}), peer.headers(1, "END_STREAM", fields=[*FIELDS, ("zeros", "99999")]))
    assert len(body_of(peer, 1)) == 100
    peer.send(SettingsFrame(0, {4: 10}), grant(91))
    assert len(body_of(peer, 1)) == 101
    peer.send(grant(1 << 20))
    assert len(body_of(peer, 1)) == 65_535
    peer.send(WindowUpdateFrame(0, 1 << 20))
    assert len(body_of(peer, 1)) == 99_999


@pytest.mark.parametrize(
    ("requests", "size", "writes"), [(10, 1024, 1), (1, 16_384, 1), (1, 16_385, 1), (1, 15 * 16_384, 2)]
)
def test_batched_writes(requests: int, size: int, writes: int) -> None:
    """The frames of a large chunk, or of several small responses, are written together. END_STREAM may follow."""
    peer = Peer(Site(echo))
    peer.send(SettingsFrame(0, {4: 1 << 20}), WindowUpdateFrame(0, 1 << 20))
    ids, before = range(1, 2 * requests, 2), peer.transport.writes
    peer.send(*(peer.headers(each, "END_STREAM", fields=[*FIELDS, ("zeros", str(size))]) for each in ids))
    assert [body_of(peer, each) for each in ids] == [bytes(size)] * requests
    assert peer.transport.writes == before + writes


def test_many_window_updates() -> None:
    """The blocked streams are checked once per read, however many WINDOW_UPDATE frames it holds."""
    peer = Peer(Site(echo))
    requests = [peer.headers(each, "END_STREAM", fields=[*FIELDS, ("zeros", "1")]) for each in range(1, 20, 2)]
    peer.send(SettingsFrame(0, {4: 0}), *requests)
    with patch.object(Session, "send_window", autospec=True, side_effect=Session.send_window) as send_window:
        peer.send(*[WindowUpdateFrame(0, 1)] * 100)
    assert send_window.call_count == len(requests)


def test_stalled_reader() -> None:
    """A client that reads nothing cannot postpone the write timeout by provoking more output."""
    site = Site(echo)
    peer = Peer(site)
    peer.send(peer.headers(1))
    for _ in range(2):
        assert not peer.transport.disconnecting
        peer.connection.pauseProducing()
        site.clock.advance(0.6 * site.context.settings.write_timeout_seconds)
    assert peer.transport.disconnecting


def test_long_response_headers() -> None:
    """Headers that exceed one frame continue in further frames, and the client's table size is respected."""
    peer = Peer(Site(echo))
    peer.send(SettingsFrame(0, {1: 0}), peer.headers(1, "END_STREAM", fields=[*FIELDS, ("echo", "x" * 10_000)]))
    assert peer.fields[1]["echo"] == "x" * 40_000
    assert peer.received(HeadersFrame)[0].data.startswith(b"\x20")


_NAMES = st.sampled_from([":status", "server", "alt-svc", "etag", "set-cookie", "x-other"])
_VALUES = st.text("a\xe9", max_size=2) | st.sampled_from(["v" * length for length in (126, 127, 255, 256, 2000)])


@examples(100)
@given(st.lists(st.tuples(st.none() | st.integers(0, 5000), st.lists(st.tuples(_NAMES, _VALUES), max_size=30))))
def test_header_encoding(blocks: list[tuple[int | None, list[tuple[str, str]]]]) -> None:
    """``hpack`` decodes every sequence of blocks and table sizes, and cookies never enter the table."""
    encoder, decoder = HeaderEncoder(), Decoder(1 << 20)
    for table_bytes, fields in blocks:
        if table_bytes is not None:
            encoder.limit_table(table_bytes)
            decoder.max_allowed_table_size = table_bytes
        decoded = decoder.decode(encoder.encode(fields), raw=True)
        assert decoded == [(name.encode(), value.encode("latin-1")) for name, value in fields]
        assert b"set-cookie" not in dict(decoder.header_table.dynamic_entries)


@pytest.mark.parametrize("resets", [150, 400])
def test_rapid_resets_during_an_upload(resets: int) -> None:
    """No request starts beyond the limit. The upload completes unless the client ignores GOAWAY."""
    started = []

    async def counted(request: Request) -> Response:
        started.append(request)
        return await echo(request)

    peer = Peer(Site(counted))
    peer.send(peer.headers(1))
    for stream_id in range(3, 3 + 2 * resets, 2):
        peer.send(peer.headers(stream_id))
        peer.send(RstStreamFrame(stream_id))
    peer.send(DataFrame(1, b"upload", flags=["END_STREAM"]))
    assert len(started) == 102
    assert [(each.last_stream_id, each.error_code) for each in peer.received(GoAwayFrame)] == [
        (203, 0),
        (203, CALM),
    ]
    assert [each.data for each in peer.received(DataFrame)] == ([b"upload"] if resets == 150 else [])
    assert peer.transport.disconnecting
