"""A blocking HTTP/2 client; it stops sending a body when an answer is there before the end."""

import contextlib
import socket
import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import h2.events
from h2.config import H2Configuration
from h2.connection import ConnectionState, H2Connection

from tests.support.http import Address, Answer

_OF_HTTP_1 = ("host", "connection", "transfer-encoding", "keep-alive", "upgrade")


class ClientSide(H2Connection):
    """Goes on after the server's GOAWAY, as browsers do, which h2 by itself doesn't."""

    def _receive_goaway_frame(self, frame: Any) -> Any:
        received = super()._receive_goaway_frame(frame)
        self.state_machine.state = ConnectionState.CLIENT_OPEN
        return received


@dataclass
class Reply:
    """What came of one request so far."""

    headers: list[tuple[str, str]] = field(default_factory=list)
    body: bytearray = field(default_factory=bytearray)
    ended: bool = False
    reset: int | None = None
    stopped: int | None = None

    @property
    def answered(self) -> bool:
        """Whether nothing more of the request is wanted."""
        return self.ended or self.reset is not None or self.stopped is not None

    def answer(self) -> Answer:
        """The whole answer."""
        status, *rest = self.headers
        assert status[0] == ":status", self.headers
        return Answer("HTTP/2", int(status[1]), "", tuple(rest), bytes(self.body))


class HTTP2Wire:
    """One HTTP/2 connection; :attr:`connection` and :attr:`replies` are for tests that need the frames."""

    def __init__(self, address: Address, context: ssl.SSLContext, *, timeout_seconds: float = 20.0) -> None:
        self.address = address
        context.set_alpn_protocols(["h2"])
        plain = socket.create_connection(address, timeout_seconds)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = context.wrap_socket(plain, server_hostname=address[0])
        assert self.socket.selected_alpn_protocol() == "h2"
        # A test may send what it mustn't.
        self.connection = ClientSide(
            H2Configuration(
                header_encoding="latin-1", validate_outbound_headers=False, normalize_outbound_headers=False
            )
        )
        self.connection.initiate_connection()
        self.connection.increment_flow_control_window(1 << 24)
        self.replies: dict[int, Reply] = {}
        self.goodbyes: list[tuple[int, int]] = []
        self.flush()

    def __enter__(self) -> HTTP2Wire:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def flush(self) -> None:
        """Send what h2 has for the server."""
        self.socket.sendall(self.connection.data_to_send())

    def begin(
        self, method: str, target: str, headers: Mapping[str, str] | None = None, *, ends: bool = True
    ) -> int:
        """Send the head of a request; the id of its stream."""
        given = {name.lower(): value for name, value in (headers or {}).items()}
        stream_id = self.connection.get_next_available_stream_id()
        fields = [
            (":method", method),
            (":scheme", "https"),
            (":authority", given.get("host", f"{self.address[0]}:{self.address[1]}")),
            (":path", target),
            *((name, value.strip()) for name, value in given.items() if name not in _OF_HTTP_1),
        ]
        self.replies[stream_id] = Reply()
        self.connection.send_headers(stream_id, fields, end_stream=ends)
        self.flush()
        return stream_id

    def send(self, stream_id: int, data: bytes, *, ends: bool = False) -> bool:
        """Send some of a body as the server allows; whether it took all before it answered."""
        reply = self.replies[stream_id]
        data = memoryview(data)  # slicing bytes would copy the rest each time
        while data:
            room = min(
                self.connection.local_flow_control_window(stream_id), self.connection.max_outbound_frame_size
            )
            if reply.ended or reply.reset is not None:
                return False
            if room <= 0:
                self.receive()
                continue
            self.connection.send_data(stream_id, data[:room])
            data = data[room:]
            self.flush()
            self.receive_waiting()
        if ends and reply.reset is None and not reply.ended:
            self.connection.end_stream(stream_id)
            self.flush()
        return True

    def receive_waiting(self) -> None:
        """Take what is there already."""
        timeout = self.socket.gettimeout()
        self.socket.settimeout(0)
        try:
            with contextlib.suppress(ssl.SSLWantReadError, BlockingIOError):
                while True:
                    self.receive()
        finally:
            self.socket.settimeout(timeout)

    def receive(self) -> None:
        """Wait for something and take it; EOFError at the end."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise EOFError("the connection ended")
        for event in self.connection.receive_data(data):
            self._take(event)
        self.flush()

    def _take(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.ConnectionTerminated):
            self.goodbyes.append((event.last_stream_id or 0, int(event.error_code or 0)))
            return
        reply = self.replies.get(getattr(event, "stream_id", None) or 0)
        if reply is None:
            return
        if isinstance(event, h2.events.ResponseReceived):
            reply.headers = [(str(name), str(value)) for name, value in event.headers or ()]
        elif isinstance(event, h2.events.DataReceived):
            reply.body += event.data or b""
            if event.flow_controlled_length:
                self.connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id or 0)
        elif isinstance(event, h2.events.StreamEnded):
            reply.ended = True
        elif isinstance(event, h2.events.StreamReset):
            reply.reset = int(event.error_code or 0)

    def read(self, stream_id: int) -> Answer:
        """Wait for the whole answer; EOFError when it is cut off."""
        reply = self.replies[stream_id]
        while not reply.ended:
            if reply.reset is not None:
                raise EOFError(f"the stream was reset with {reply.reset}")
            self.receive()
        return reply.answer()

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
        self.socket.close()
