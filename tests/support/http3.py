"""A blocking HTTP/3 client; it stops sending a body when an answer is there before the end."""

import select
import socket
import time
from collections.abc import Iterable, Mapping
from typing import Any

from aioquic.h3.connection import ErrorCode, H3Connection
from aioquic.h3.events import DataReceived, GoAwayReceived, H3Event, HeadersReceived, ResetReceived, StopReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import ConnectionTerminated, HandshakeCompleted, QuicEvent

from tests.support.http import Address, Answer, Trust
from tests.support.http2 import Reply

_OF_HTTP_1 = ("host", "connection", "transfer-encoding", "keep-alive", "upgrade")
_PIECE_BYTES = 256 * 1024


class HTTP3Wire:
    """One HTTP/3 connection; :attr:`quic`, :attr:`http` and :attr:`replies` are for tests that need the frames."""

    def __init__(self, address: Address, trust: Trust, *, timeout_seconds: float = 20.0, **options: Any) -> None:
        self.address = address
        self.timeout_seconds = timeout_seconds
        options.setdefault("server_name", address[0])
        configuration = QuicConfiguration(alpn_protocols=["h3"], cafile=trust.cafile, **options)
        self.quic = QuicConnection(configuration=configuration)
        self.http: H3Connection
        self.replies: dict[int, Reply] = {}
        self.goodbyes: list[int] = []
        self.opened = False
        self.ended: ConnectionTerminated | None = None
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        self.socket.connect(address)
        self.quic.connect(address, time.monotonic())
        try:
            while not self.opened:
                self.receive()
        except BaseException:
            self.socket.close()
            raise

    def __enter__(self) -> HTTP3Wire:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def flush(self) -> None:
        """Send what there is for the server."""
        for data, _address in self.quic.datagrams_to_send(time.monotonic()):
            try:
                self.socket.send(data)
            except OSError:
                continue  # lost, as any datagram may be

    def receive(self) -> None:
        """Wait for something and take it; EOFError at the end of the connection."""
        if self.ended is not None:
            raise EOFError(f"the connection ended: {self.ended}")
        deadline = time.monotonic() + self.timeout_seconds
        while not self.receive_waiting():
            self.flush()
            now = time.monotonic()
            if now >= deadline:
                raise TimeoutError("nothing came")
            due = self.quic.get_timer()
            wait_seconds = max(0.0, min(deadline, deadline if due is None else due) - now)
            if not select.select([self.socket], [], [], wait_seconds)[0]:
                self.quic.handle_timer(time.monotonic())

    def receive_waiting(self) -> bool:
        """Take what is there already; whether that was anything."""
        while True:
            try:
                data = self.socket.recv(2048)
            except BlockingIOError:
                break
            except ConnectionRefusedError:
                raise EOFError("nobody listens there") from None
            self.quic.receive_datagram(data, self.address, time.monotonic())
        came = False
        while (event := self.quic.next_event()) is not None:
            came = True
            self._take(event)
        self.flush()
        return came

    def _take(self, event: QuicEvent) -> None:
        if isinstance(event, HandshakeCompleted):
            self.opened = True
            self.http = H3Connection(self.quic)
        elif isinstance(event, ConnectionTerminated):
            self.ended = event
        elif self.opened:
            for part in self.http.handle_event(event):
                self._take_part(part)

    def _take_part(self, event: H3Event) -> None:
        if isinstance(event, GoAwayReceived):
            self.goodbyes.append(event.stream_id)
            return
        reply = self.replies.get(getattr(event, "stream_id", -1))
        if reply is None:
            return
        if isinstance(event, HeadersReceived):
            reply.headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in event.headers]
            reply.ended = event.stream_ended
        elif isinstance(event, DataReceived):
            reply.body += event.data
            reply.ended = event.stream_ended
        elif isinstance(event, ResetReceived):
            reply.reset = event.error_code
        elif isinstance(event, StopReceived):
            reply.stopped = event.error_code

    def begin(
        self, method: str, target: str, headers: Mapping[str, str] | None = None, *, ends: bool = True
    ) -> int:
        """Send the head of a request; the id of its stream."""
        given = {name.lower(): value for name, value in (headers or {}).items()}
        stream_id = self.quic.get_next_available_stream_id()
        fields = [
            (":method", method),
            (":scheme", "https"),
            (":authority", given.get("host", f"{self.address[0]}:{self.address[1]}")),
            (":path", target),
            *((name, value.strip()) for name, value in given.items() if name not in _OF_HTTP_1),
        ]
        self.replies[stream_id] = Reply()
        encoded = [(name.encode(), value.encode()) for name, value in fields]
        self.http.send_headers(stream_id, encoded, end_stream=ends)
        self.flush()
        return stream_id

    def unsent(self, stream_id: int) -> int:
        """Bytes of a request that the server doesn't let us send yet, or that weren't acknowledged."""
        stream = self.quic._streams.get(stream_id)
        return 0 if stream is None else stream.sender._buffer_stop - stream.sender._buffer_start

    def send(self, stream_id: int, data: bytes, *, ends: bool = False) -> bool:
        """Send some of a body as the server allows; whether it took all before it answered."""
        reply = self.replies[stream_id]
        for start in range(0, len(data), _PIECE_BYTES):
            if reply.answered:
                return False
            self.http.send_data(stream_id, data[start : start + _PIECE_BYTES], end_stream=False)
            self.flush()
            while self.unsent(stream_id) > _PIECE_BYTES and not reply.answered:
                self.wait()
        if ends and not reply.answered:
            self.http.send_data(stream_id, b"", end_stream=True)
            self.flush()
        return True

    def wait(self) -> None:
        """Let a moment pass in which datagrams come and go."""
        if self.ended is not None:
            raise EOFError(f"the connection ended: {self.ended}")
        self.flush()
        due = self.quic.get_timer()
        now = time.monotonic()
        wait_seconds = self.timeout_seconds if due is None else max(0.0, due - now)
        if not select.select([self.socket], [], [], min(wait_seconds, self.timeout_seconds))[0]:
            self.quic.handle_timer(time.monotonic())
        self.receive_waiting()

    def read(self, stream_id: int) -> Answer:
        """Wait for the whole answer; EOFError when it is cut off."""
        reply = self.replies[stream_id]
        while not reply.ended:
            if reply.reset is not None:
                raise EOFError(f"the stream was reset with {reply.reset:#x}")
            self.receive()
        answer = reply.answer()
        return Answer("HTTP/3", answer.status, "", answer.headers, answer.body)

    def request(self, method: str, target: str, headers: Mapping[str, str], body: Iterable[bytes] | None) -> Answer:
        """Make one request."""
        stream_id = self.begin(method, target, headers, ends=body is None)
        for piece in body or ():
            if not self.send(stream_id, piece):
                return self.read(stream_id)
        if body is not None:
            self.send(stream_id, b"", ends=True)
        return self.read(stream_id)

    def close(self) -> None:
        """Close in the ordinary way."""
        self.quic.close(error_code=ErrorCode.H3_NO_ERROR)
        self.flush()
        self.socket.close()
