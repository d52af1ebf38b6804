"""A connection under noise, over a transport in memory: whatever frames come, nothing fails and nothing is left."""

from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from hpack import Encoder
from hyperframe.frame import (
    DataFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    PingFrame,
    PriorityFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)
from hypothesis import given
from hypothesis import strategies as st
from twisted.python.failure import Failure

from callfs.web.messages import Request, Response
from callfs.web.server.http2.connection import HTTP2Connection
from tests.support.examples import examples
from tests.web.server.http2.peer import FIELDS, Site, Transport

STREAMS = st.sampled_from([0, 1, 1, 1, 3, 3, 5, 7, 2])
SIZES = st.sampled_from([0, 1, 100, 16_384])
STRANGE = (
    (":path", "/unread"),
    ("content-length", "3"),
    ("content-length", "x"),
    ("te", "x"),
    ("expect", "100-continue"),
)

KINDS = ["headers"] * 4 + ["data"] * 4 + ["reset", "window", "settings", "ping", "bye", "rank"]


@st.composite
def frames(draw: st.DrawFn) -> Frame:
    """A frame that can be written, whether it makes sense or not; header blocks are encoded when it is sent."""
    stream = draw(STREAMS)
    kind = draw(st.sampled_from(KINDS))
    frame: Any
    if kind == "headers":
        frame = HeadersFrame(stream or 1)
        frame.fields = [*FIELDS, *draw(st.lists(st.sampled_from(STRANGE), max_size=2))]
        frame.flags.add("END_HEADERS")
    elif kind == "data":
        frame = DataFrame(stream or 1, bytes(draw(SIZES)))
    elif kind == "reset":
        frame = RstStreamFrame(stream or 1, error_code=draw(st.integers(0, 20)))
    elif kind == "window":
        frame = WindowUpdateFrame(stream, window_increment=draw(st.sampled_from([1, 1000, 2**31 - 1])))
    elif kind == "settings":
        frame = SettingsFrame(0, settings={4: draw(st.sampled_from([0, 10, 65_535, 2**31 - 1]))})
    elif kind == "ping":
        frame = PingFrame(0, bytes(8))
    elif kind == "bye":
        frame = GoAwayFrame(0, last_stream_id=stream)
    else:
        frame = PriorityFrame(stream or 1, depends_on=9)
    if kind in ("headers", "data") and draw(st.booleans()):
        frame.flags.add("END_STREAM")
    return frame


@examples(300)
@given(st.lists(frames(), max_size=25), st.lists(st.integers(0, 25), max_size=4), st.booleans())
def test_noise(sent: list[Any], pauses: list[int], blocks: bool) -> None:
    """No exception escapes, no exchange stays, and no timer."""

    async def behave(request: Request) -> Response:
        body = b"" if request.path == "/unread" else await request.body.read(1 << 20)
        return Response(body=bytes(len(body)))

    site = Site(behave)
    clock = site.clock
    connection, transport = HTTP2Connection(site.context), Transport()
    connection.makeConnection(transport)
    client = H2Connection(H2Configuration())
    client.initiate_connection()
    data, encoder = client.data_to_send(), Encoder()
    for number, frame in enumerate(sent):
        if isinstance(frame, HeadersFrame):
            frame.data = encoder.encode(frame.fields)  # type: ignore[attr-defined]
        data += frame.serialize()
        if number in pauses:
            connection.dataReceived(data)
            data = b""
            clock.advance(0.1)
            if blocks:
                connection.pauseProducing()
                blocks = False
    connection.dataReceived(data)
    connection.resumeProducing()
    for _ in range(10):
        clock.advance(16)
    assert transport.disconnecting, "a silent client was waited for without end"
    connection.connectionLost(Failure(ConnectionResetError()))
    clock.advance(0)
    assert site.metrics.in_flight == 0
    assert not clock.getDelayedCalls(), "a timer was left behind"
    assert not [event for event in site.events if event.get("log_failure")]
