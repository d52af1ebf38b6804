"""An HTTP/2 connection over a transport in memory, with a fake clock, and a client that sends raw frames."""

import itertools
from collections import Counter
from collections.abc import Sequence
from typing import Any

from hpack import Decoder, Encoder
from hyperframe.frame import DataFrame, Frame, HeadersFrame, SettingsFrame, WindowUpdateFrame
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import Logger

from callfs.web.application import Application
from callfs.web.front_end import RestFrontEnd
from callfs.web.server.http.context import Context, SiteSettings
from callfs.web.server.http.front_end import FrontEnds
from callfs.web.server.http2.connection import HTTP2Connection
from tests.support.memory import transfer_memory
from tests.support.site import Behaviour, Counted, Routes, authenticate

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FIELDS = (
    (":method", "PUT"),
    (":scheme", "https"),
    (":authority", "x"),
    (":path", "/v1/files/a"),
    ("authorization", "Bearer user"),
)


class Transport(StringTransport):
    """A transport that counts its writes and records a request to close."""

    writes = 0

    def write(self, data: bytes) -> None:
        """See :class:`twisted.internet.interfaces.ITransport`."""
        self.writes += 1
        super().write(data)

    def loseConnection(self) -> None:
        """See :class:`twisted.internet.interfaces.ITransport`."""
        self.disconnecting = True

    abortConnection = loseConnection

    def unregisterProducer(self) -> None:
        """See :class:`twisted.internet.interfaces.IConsumer`. It may be called again after the connection ends."""
        self.producer = None


class Site:
    """The context of a site with one route, and its clock, metrics and log events."""

    def __init__(self, behaviour: Behaviour) -> None:
        self.events: list[dict[str, Any]] = []
        self.metrics, self.clock, numbers = Counted(), Clock(), itertools.count()
        self.context = Context(
            application=Application([Routes(behaviour)]),
            settings=SiteSettings(),
            authenticate=authenticate,
            metrics=self.metrics,  # type: ignore[arg-type]
            clock=self.clock,
            now=lambda: 0,
            pool=None,
            token_bytes=lambda size: next(numbers).to_bytes(size, "big"),
            front_ends=FrontEnds((), RestFrontEnd()),
            log=Logger(namespace="test", observer=self.events.append),
            ready=True,
            memory=transfer_memory(),
        )


class Peer:
    """
    A client of a :class:`Site`. ``hyperframe`` and ``hpack`` parse everything that the server sends.

    :ivar credit: the number of bytes that the client may send, by stream ID. The connection has the ID 0.
    :ivar fields: the last header block of each stream.
    """

    def __init__(self, site: Site, preface: bytes = PREFACE + SettingsFrame(0).serialize()) -> None:
        self.connection, self.transport = HTTP2Connection(site.context), Transport()
        self.encoder, self._decoder = Encoder(), Decoder()
        self.frames: list[Frame] = []
        self.fields: dict[int, dict[Any, Any]] = {}
        self.credit = Counter({0: 65_535})
        self._clock = site.clock
        self._block = b""
        self.connection.makeConnection(self.transport)
        self.send(preface)

    def send(self, *frames: Frame | bytes) -> None:
        """Deliver frames in one read, and collect the server's output."""
        self.connection.dataReceived(b"".join(f if isinstance(f, bytes) else f.serialize() for f in frames))
        self.receive()

    def receive(self) -> None:
        """Finish the reactor iteration and collect the server's output."""
        self._clock.advance(0)
        data = memoryview(self.transport.value())
        self.transport.clear()
        while data:
            frame: Any
            frame, length = Frame.parse_frame_header(data[:9], strict=True)
            assert length <= 16_384
            frame.parse_body(data[9 : 9 + length])
            data = data[9 + length :]
            self.frames.append(frame)
            if isinstance(frame, WindowUpdateFrame):
                self.credit[frame.stream_id] += frame.window_increment
            elif "END_HEADERS" in frame.flags:
                self.fields[frame.stream_id] = dict(self._decoder.decode(self._block + frame.data))
                self._block = b""
            elif self._block or isinstance(frame, HeadersFrame):
                self._block += frame.data

    def received[F: Frame](self, kind: type[F]) -> list[F]:
        """Return the received frames of one type."""
        return [frame for frame in self.frames if isinstance(frame, kind)]

    def headers(self, stream_id: int, *flags: str, fields: Sequence[tuple[str, str]] = FIELDS) -> HeadersFrame:
        """Return the frame that opens a stream."""
        self.credit[stream_id] = 65_535
        return HeadersFrame(stream_id, self.encoder.encode(fields), flags=["END_HEADERS", *flags])

    def use_credit(self, stream_id: int) -> int:
        """Send all that the windows allow, as a client does in one round trip, and return the number of bytes."""
        count = min(self.credit[0], self.credit[stream_id])
        self.credit.subtract({0: count, stream_id: count})
        full, rest = divmod(count, 16_384)
        last = DataFrame(stream_id, bytes(rest)).serialize() if rest else b""
        self.send(DataFrame(stream_id, bytes(16_384)).serialize() * full, last)
        return count
