"""
One WebSocket connection: Autobahn's protocol, adapted for file transfers.

Autobahn parses the frames, and builds all but those of a download. This module changes three things. Message data
is streamed instead of being buffered, the reply to the client's Close frame is delayed until the transfer finishes,
and the site's timeouts apply.

=============  ===============================  ==========================================================
State          Incoming data                    Ends with
=============  ===============================  ==========================================================
open           passed to the transfer           :meth:`TransferConnection.finish`, a protocol violation,
                                                the client's Close frame, or the loss of the connection
close pending  discarded                        :meth:`TransferConnection.finish`, which sends the reply
closing        parsed for the client's Close    the client's Close frame, or a timeout
=============  ===============================  ==========================================================
"""

import socket
import struct
from collections.abc import Mapping
from typing import Any, Protocol

from autobahn.twisted.websocket import WebSocketServerFactory, WebSocketServerProtocol
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IHalfCloseableProtocol, IReactorTime
from twisted.python.failure import Failure
from txaio import tx
from zope.interface import implementer

from callfs.runtime.quantities import size_text
from callfs.runtime.tcp import bytes_acked, discard_unsent, underlying_socket, underlying_transport
from callfs.runtime.transfer_memory import TransferMemory
from callfs.web.server.http.idle_timer import IdleTimer, SlowReaderTimer
from callfs.web.websocket.backpressure import WriteFlowControl
from callfs.web.websocket.close_codes import MESSAGE_TOO_BIG, NORMAL_CLOSURE, truncate_reason
from callfs.web.websocket.handshake import VERSION, Handshake
from callfs.web.websocket.limits import ConnectionLimits

MAX_MESSAGE_BYTES = 1024 * 1024
SENT_MESSAGE_BYTES = 64 * 1024

_READ_BYTES = 16 * 1024
"""
The most that one read takes beyond the current frame.

It holds 2,300 of the shortest possible messages, which take about 60 ms to parse.
"""

_SEND_BYTES = 512 * 1024
"""The most that one system call sends. Twisted's default would split each chunk of a download into three."""

_HEAD_END = b"\r\n\r\n"
_FINAL_BINARY_FRAME = 0x82
_CUSTOM_CODES = range(3000, 5000)


class Transfer(Protocol):
    """The upload or download that runs on a connection."""

    def start(self, connection: TransferConnection) -> None:
        """Start the transfer after the handshake has completed."""

    def received(self, data: bytes) -> None:
        """Handle a non-empty fragment of a message."""

    def message_ended(self) -> None:
        """Handle the end of the current message."""

    def close_received(self, code: int | None, inside_message: bool) -> None:
        """Handle the client's Close frame. The transfer must reply by calling :meth:`TransferConnection.finish`."""

    def read_timed_out(self) -> None:
        """Handle the expiry of the read timeout."""

    def input_ended(self) -> None:
        """Handle a half-close by the client. Sending may still be possible."""

    def connection_closing(self) -> None:
        """Handle the connection closing or being lost."""

    def stop_idle(self) -> None:
        """End a stalled transfer because the server is stopping."""


@implementer(IHalfCloseableProtocol)
class TransferConnection(WebSocketServerProtocol):
    """
    The server side of one WebSocket.

    :param headers: extra headers for the 101 response.
    :param memory: limits the size of a read.
    """

    # Reactor transports provide more methods than any single interface declares.
    transport: Any

    # Suppress Autobahn's warnings about client errors, which are not server problems and appear in the access
    # event.
    log = tx.make_logger(level="error")  # type: ignore[no-untyped-call]

    def __init__(
        self,
        handshake: Handshake,
        headers: Mapping[str, str],
        transfer: Transfer,
        limits: ConnectionLimits,
        clock: IReactorTime,
        memory: TransferMemory,
    ) -> None:
        super().__init__()
        self.clock = clock
        self.bytes_received = 0
        self.bytes_sent = 0
        self._flushed = 0
        self.opened: Deferred[None] = Deferred()
        """Fires when the handshake completes, just before the transfer starts."""

        self.ended: Deferred[None] = Deferred()
        """Fires when the connection is lost."""

        self._handshake = handshake
        self._headers = headers
        self._transfer = transfer
        self._limits = limits
        self._memory = memory
        self._head: bytes | None = b""
        self._message_bytes = 0
        self._rest_of_frame_bytes = 0
        self._close_pending = False
        self._dropping = False
        self._input_ended = False
        self._expecting = False
        self._pending_pong: bytes | None = None
        self._socket: socket.socket | None = None
        self._flow_control = WriteFlowControl(self._buffer_filled, self._buffer_drained)
        self._input_timer = IdleTimer(clock, transfer.read_timed_out)
        self._output_timer = SlowReaderTimer(clock, self._stalled, self.acked_bytes, limits.min_read_rate)

    # Connection lifecycle.

    def connectionMade(self) -> None:
        self._socket = underlying_socket(self.transport)
        underlying_transport(self.transport).bufferSize = _READ_BYTES
        underlying_transport(self.transport).SEND_LIMIT = _SEND_BYTES
        super().connectionMade()
        self.transport.registerProducer(self._flow_control, True)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._input_timer.close()
        self._output_timer.close()
        self._socket = None
        self._input_ended = True
        discard_unsent(self.transport)
        super().connectionLost(reason)
        self._flow_control.close()
        self._transfer.connection_closing()
        self.ended.callback(None)

    def readConnectionLost(self) -> None:
        """
        Handle a half-close by the client. It will send nothing more, not even a Close frame, but may still read.
        """
        self._input_ended = True
        if not self.is_live:
            self.dropConnection()
        elif not self._close_pending:
            self._transfer.input_ended()

    def writeConnectionLost(self) -> None:
        """Ignore Twisted's notification that the sending side has closed."""

    def dataReceived(self, data: bytes) -> None:
        """
        Pass incoming data to Autobahn, replacing the initial request head with a minimal one.

        The real head has already been validated. Autobahn would reject some heads with its own error format, and it
        does not need to see the API key.
        """
        if self._head is not None:
            self._head += data
            end = self._head.find(_HEAD_END)
            if end < 0:
                return
            data, self._head = self._head[end + len(_HEAD_END) :], None
            super().dataReceived(_minimal_request(self._handshake))
        if data and not self._close_pending and not self._dropping:
            super().dataReceived(data)
            underlying_transport(self.transport).bufferSize = self._next_read_bytes()

    def _next_read_bytes(self) -> int:
        """Return the size of the next read. The rest of a frame is cheap to parse, however long it is."""
        return max(_READ_BYTES, min(self._rest_of_frame_bytes + _READ_BYTES, self._memory.read_bytes))

    def onConnect(self, request: Any) -> tuple[str | None, dict[str, str]]:
        """Return the subprotocol and headers for Autobahn's 101 response."""
        return self._handshake.subprotocol, dict(self._headers)

    def onOpen(self) -> None:
        """Start the transfer once Autobahn has completed the handshake."""
        self.opened.callback(None)
        self._transfer.start(self)

    # Input, mostly Autobahn callbacks.

    def onMessageBegin(self, isBinary: bool) -> None:
        """Reset the message size."""
        self._message_bytes = 0

    def onMessageFrameBegin(self, length: int) -> None:
        """Reject an oversized message before its payload arrives."""
        self._message_bytes += length
        self._rest_of_frame_bytes = length
        if self._message_bytes > MAX_MESSAGE_BYTES:
            self.finish(MESSAGE_TOO_BIG, f"a message may have at most {size_text(MAX_MESSAGE_BYTES)}")

    def onMessageFrameData(self, payload: bytes) -> None:
        """Pass payload data to the transfer."""
        self._rest_of_frame_bytes -= len(payload)
        if self.is_live and payload:
            self.bytes_received += len(payload)
            self._transfer.received(payload)

    def onMessageFrameEnd(self) -> None:
        """Do nothing, because frames are not buffered."""

    def onMessageEnd(self) -> None:
        """Notify the transfer that a message is complete."""
        if self.is_live:
            self._transfer.message_ended()

    def onPing(self, payload: bytes) -> None:
        """
        Reply to a Ping.

        While the client is not reading, only the latest Ping is answered, so that Pongs cannot pile up (RFC 6455,
        section 5.5.3).
        """
        if self._flow_control.is_full:
            self._pending_pong = payload
        elif self.is_live:
            self.sendPong(payload)  # type: ignore[no-untyped-call]

    def onCloseFrame(self, code: int | None, reasonRaw: bytes | None) -> bool | None:
        """Delay the reply to a valid Close frame until :meth:`finish`, and ignore any data that follows it."""
        if not self.is_live or not self._is_valid_close(code, reasonRaw):
            return super().onCloseFrame(code, reasonRaw)  # type: ignore[arg-type]
        self._close_pending = True
        self.data = b""
        self.remoteCloseCode = code
        self.resume_reading()
        self._transfer.close_received(code, self.inside_message)
        return True

    def _is_valid_close(self, code: int | None, reason: bytes | None) -> bool:
        """Return whether a Close frame's code and reason are valid (RFC 6455, sections 5.5.1 and 7.4)."""
        if code is not None and code not in self.CLOSE_STATUS_CODES_ALLOWED and code not in _CUSTOM_CODES:
            return False
        try:
            (reason or b"").decode("utf-8")
        except UnicodeDecodeError:
            return False
        return True

    # Methods called by the transfer.

    @property
    def is_live(self) -> bool:
        """Whether the server has not sent a Close frame yet, so that :meth:`finish` still has to be called."""
        is_live: bool = self.state == self.STATE_OPEN
        return is_live

    @property
    def has_input_ended(self) -> bool:
        """Whether the client has closed or half-closed the connection."""
        return self._input_ended

    def send(self, data: bytes) -> None:
        """Send data as binary messages of :data:`SENT_MESSAGE_BYTES`, of which the last may be shorter."""
        if self.is_live and not self._close_pending:
            self.bytes_sent += len(data)
            # Autobahn would copy each message twice, and format a log entry for it.
            parts: list[bytes | memoryview] = []
            for start in range(0, len(data), SENT_MESSAGE_BYTES):
                message = memoryview(data)[start : start + SENT_MESSAGE_BYTES]
                parts += _binary_frame_header(len(message)), message
            self.transport.write(b"".join(parts))

    def drained(self) -> Deferred[None] | None:
        """Return a Deferred that fires when more data can be written, or ``None`` if it already can."""
        return self._flow_control.drained()

    def send_text(self, text: str) -> None:
        """Send a text message, unless the client has sent a Close frame, after which the protocol forbids it."""
        if self.is_live and not self._close_pending:
            message = text.encode("utf-8")
            self.bytes_sent += len(message)
            self.sendMessage(message)  # type: ignore[no-untyped-call]

    def set_waiting_for_client(self, waiting: bool) -> None:
        """Set whether the transfer is waiting for data from the client. The read timeout runs only while it is."""
        self._expecting = waiting and self.is_live and not self._close_pending
        if self._expecting:
            self._input_timer.start(self._limits.read_timeout_seconds)
        else:
            self._input_timer.stop()

    @property
    def is_waiting_for_client(self) -> bool:
        """Whether the transfer is waiting for the client to send or read data."""
        return self._expecting or self._flow_control.is_full

    def pause_reading(self) -> None:
        """Stop reading from the client."""
        if not self._input_ended:
            self.transport.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading from the client."""
        if not self._input_ended:
            self.transport.resumeProducing()

    def finish(self, code: int, reason: str = "") -> None:
        """
        Send a Close frame, either to start the closing handshake or as a reply. Do nothing if one was sent.

        :param reason: the close reason, which is truncated to fit the frame.
        """
        if not self.is_live:
            return
        text = truncate_reason(reason).encode("utf-8")
        if not self._close_pending:
            self.sendCloseFrame(code, text)
        else:
            self.wasClean = True
            self.sendCloseFrame(code, text, isReply=True)
            self.dropConnection()

    def abort(self) -> None:
        """Close the connection immediately."""
        self.transport.abortConnection()

    # Closing.

    def sendCloseFrame(
        self, code: int | None = None, reasonUtf8: bytes | None = None, isReply: bool = False
    ) -> None:
        """Send a Close frame and stop the transfer. Autobahn also calls this for protocol violations."""
        was_open = self.is_live
        super().sendCloseFrame(code, reasonUtf8, isReply)
        if not was_open:
            return
        self._input_timer.close()
        limits = self._limits
        self._output_timer.start(limits.write_timeout_seconds if code == NORMAL_CLOSURE else limits.linger_seconds)
        self.resume_reading()
        self._transfer.connection_closing()
        if self._input_ended:
            self.dropConnection()

    def dropConnection(self, abort: bool = False) -> None:
        """
        Close the TCP connection after flushing pending output, ignoring ``abort``.

        Autobahn would reset a cleanly closed connection, which could destroy data that the client has not read.
        """
        self._dropping = True
        super().dropConnection(abort=False)

    def _stalled(self) -> None:
        """
        Handle a client that has stopped reading or has not replied to our Close frame.

        In the second case the client may still have buffered data to read, so the connection is closed without a
        reset if possible.
        """
        if self.is_live or self._flow_control.is_full or self._dropping:
            self.abort()
        else:
            self.dropConnection()
            self._output_timer.start(self._limits.linger_seconds)

    # Output.

    def _buffer_filled(self) -> None:
        self._output_timer.start(self._limits.write_timeout_seconds)

    def _buffer_drained(self) -> None:
        self._flushed = self.bytes_sent
        if not self.is_live:
            return
        self._output_timer.stop()
        pong, self._pending_pong = self._pending_pong, None
        if pong is not None:
            self.sendPong(pong)  # type: ignore[no-untyped-call]

    def acked_bytes(self) -> int:
        """Return the bytes acknowledged by the client or, without a TCP socket, flushed by the transport."""
        acknowledged = None if self._socket is None else bytes_acked(self._socket)
        return self._flushed if acknowledged is None else acknowledged

    def traffic(self) -> tuple[int, int]:
        """Return the number of message bytes received and sent."""
        return self.bytes_received, self.bytes_sent

    def progress(self) -> tuple[int, int, int]:
        """Return counters that change whenever the transfer makes progress."""
        return self.bytes_received, self.bytes_sent, self.acked_bytes()


def _binary_frame_header(length: int) -> bytes:
    """Return the header of a server's binary message that has one frame (RFC 6455, section 5.2)."""
    if length < 126:
        return struct.pack("!BB", _FINAL_BINARY_FRAME, length)
    if length < 1 << 16:
        return struct.pack("!BBH", _FINAL_BINARY_FRAME, 126, length)
    return struct.pack("!BBQ", _FINAL_BINARY_FRAME, 127, length)


def _minimal_request(handshake: Handshake) -> bytes:
    lines = [
        "GET / HTTP/1.1",
        "Host: callfs",
        "Connection: Upgrade",
        "Upgrade: websocket",
        f"Sec-WebSocket-Version: {VERSION}",
        f"Sec-WebSocket-Key: {handshake.nonce}",
    ]
    if handshake.subprotocol is not None:
        lines.append(f"Sec-WebSocket-Protocol: {handshake.subprotocol}")
    return "\r\n".join([*lines, "", ""]).encode("ascii")


def autobahn_factory(clock: IReactorTime) -> Any:
    """
    Build and configure Autobahn's factory.

    Autobahn's timeouts are disabled, because they do not allow for a pending commit or a slow reader. Compression
    is declined, because it needs 300 KiB per connection and lets a small message expand into a large one.
    """
    factory = WebSocketServerFactory(reactor=clock, server="")
    factory.setProtocolOptions(
        versions=[13],
        webStatus=False,
        failByDrop=False,
        openHandshakeTimeout=0,
        closeHandshakeTimeout=0,
        perMessageCompressionAccept=lambda offers: None,
    )
    return factory
