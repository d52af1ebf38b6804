"""The output side of an HTTP/1 connection: writing responses and enforcing the write timeout."""

import socket
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPullProducer, IPushProducer
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.backends.interfaces import DetachedSocket
from callfs.backends.sidecars import Checksums
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.tcp import (
    DirectWriter,
    buffered_bytes,
    bytes_acked,
    discard_unsent,
    pause_if_buffered,
    underlying_socket,
    wait_until_acked,
)
from callfs.runtime.tls_transport import TLSTransport
from callfs.web.server.http import splice, tls_file
from callfs.web.server.http.context import Context
from callfs.web.server.http.forwarded import normalize_address
from callfs.web.server.http.headers import header_lines, static_block, status_line
from callfs.web.server.http.held_responses import HeldResponses
from callfs.web.server.http.idle_timer import SlowReaderTimer
from callfs.web.server.http.response_body import ClientDisconnected, ResponseHead
from callfs.web.server.http.sendfile import Pace, Sender, plain_tcp_socket, send_file

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"

_NO_CONTENT = 204
_MAX_BATCHED_BODY_BYTES = 16 * 1024


def serialize_head(head: ResponseHead, date_line: bytes, static: bytes, *, chunked: bool, close: bool) -> bytes:
    """
    Serialize the status line and headers, including the final empty line.

    :param date_line: the serialized ``Date`` header.
    :param static: see :func:`callfs.web.server.http.headers.static_block`.
    :param chunked: whether the body uses the chunked transfer coding.
    :param close: whether the connection closes after this response.
    :raises ValueError: a response header is invalid.
    """
    response = head.response
    parts = [status_line(response.status)]
    # The framing comes first: curl and Python take a response that is cut off before it for an empty file.
    if chunked:
        parts.append(b"Transfer-Encoding: chunked\r\n")
    elif head.length is not None and response.status != _NO_CONTENT:
        parts.append(b"Content-Length: %d\r\n" % head.length)
    parts += [
        date_line,
        static,
        b"X-Request-ID: %b\r\n" % head.request_id.encode("ascii"),
        header_lines(response.headers),
    ]
    if head.id_header:
        parts.append(b"%b: %b\r\n" % (head.id_header, head.request_id.encode("ascii")))
    if close:
        parts.append(b"Connection: close\r\n")
    parts.append(b"\r\n")
    return b"".join(parts)


_DirectSend = Callable[[Sender, int], Coroutine[Deferred[Any], Any, int]]
"""A function that uses a :class:`Sender` to write to a socket descriptor."""


async def _to_client(sending: Awaitable[int]) -> int:
    """Wait for a transfer that bypasses the transport, and translate the errors of its connection."""
    try:
        return await sending
    except ConnectionError, TimeoutError:
        raise ClientDisconnected from None


@implementer(IPushProducer)
class ResponseWriter(Protocol):
    """
    A protocol that writes responses to its transport and detects clients that stop reading.

    It stays registered as the transport's producer. The write timeout runs between :meth:`pauseProducing` and
    :meth:`resumeProducing`, while the server is waiting for the client.
    """

    # Reactor transports provide more methods than any single interface declares.
    transport: Any

    write_raw: Callable[[bytes], None]
    """Sends data that is already framed."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.secure = False
        self.peer_host = ""
        self.bytes_sent = 0
        self.headers_sent = False
        self.complete = False
        self.was_aborted = False
        self.close_after = False
        self.blocked = False
        self._http_1_1 = True
        self._chunked = False
        self._remaining: int | None = None
        self._drain_waiter: Deferred[None] | None = None
        # Bypassing the transport requires a plain TCP socket, but progress can also be measured underneath TLS.
        self._plain_socket: socket.socket | None = None
        self._socket: socket.socket | None = None
        self._has_socket = False
        self._is_producer = False
        self._pending_response = b""
        self._held: HeldResponses | None = None
        self._written = 0
        self._flushed = 0
        self._write_timer = SlowReaderTimer(
            context.clock, self._write_timed_out, self._count_acked, context.settings.min_read_rate
        )

    def connectionMade(self) -> None:
        self.peer_host = normalize_address(getattr(self.transport.getPeer(), "host", ""))
        self._plain_socket = plain_tcp_socket(self.transport)
        self._socket = underlying_socket(self.transport)
        self._has_socket = self._plain_socket is not None or self._socket is not None
        # A TLS transport has a direct writer of its own.
        self.write_raw = self.transport.write if self._plain_socket is None else DirectWriter(self.transport).write
        if self._socket is not None:
            self.transport.setTcpNoDelay(True)
        self._register_producer()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._write_timer.close()
        self._is_producer = False
        self._plain_socket = self._socket = None
        self._pending_response = b""
        if self._held:
            self._held.discard()
        discard_unsent(self.transport)

    def _register_producer(self) -> None:
        self._is_producer = True
        self.transport.registerProducer(self, True)

    def unregister_producer(self) -> None:
        """Unregister as the producer, which lets the transport close as soon as its buffer is empty."""
        self._flush_responses()
        if self._is_producer:
            self._is_producer = False
            self.transport.unregisterProducer()
        self.blocked = False
        self._write_timer.stop()

    # Implementation of callfs.web.server.http.response_body.ResponseStream.

    def must_close(self) -> bool:
        """Return whether the connection must close after the response that is about to start."""
        raise NotImplementedError

    def should_reconnect(self) -> bool:
        """Return whether the response that is about to start asks the client to close the connection."""
        raise NotImplementedError

    def should_hold(self, status: int) -> bool:
        """Return whether the response that is about to start joins the :class:`HeldResponses`."""
        return False

    def input_progress(self) -> int | None:
        """See :class:`HeldResponses`."""
        raise NotImplementedError

    def reset_response(self, http_1_1: bool) -> None:
        """Reset the response state for a new request."""
        self._flush_pending_response()
        self._http_1_1 = http_1_1
        self.headers_sent = self.complete = self.was_aborted = self.close_after = False
        self.bytes_sent = 0

    def begin(self, head: ResponseHead, first: bytes = b"") -> None:
        """Send the headers and the start of the body in the same packet."""
        unknown_length = head.has_body and head.length is None
        self._chunked = unknown_length and self._http_1_1
        # HTTP/1.0 has no chunked coding, so closing the connection marks the end of the body.
        self.close_after = self.must_close() or (unknown_length and not self._http_1_1)
        self._remaining = head.length if head.has_body else 0
        security = self._context.transport_security(self.secure)
        alternative = self._context.alternative_service(self.secure, self.peer_host)
        data = serialize_head(
            head,
            self._context.date_line(),
            static_block(head.response.policy, security, alternative),
            chunked=self._chunked,
            close=self.close_after or self.should_reconnect(),
        )
        self.headers_sent = True
        is_small = self._remaining == len(first) <= _MAX_BATCHED_BODY_BYTES
        if is_small and self.should_hold(head.response.status):
            self._count_sent(len(first))
            self._hold(data + first)
            return
        if self._held:
            self._held.send_all()
        if self._chunked:
            self._context.memory.limit_unsent(self._socket)
            self.write_raw(data)
            self.write(first)
            return
        self._count_sent(len(first))
        if is_small and self._has_socket:
            self._pending_response = data + first
            self._context.batcher.respond(self._flush_pending_response)
        else:
            self._context.memory.limit_unsent(self._socket)
            self.write_raw(data + first)

    def _hold(self, response: bytes) -> None:
        if self._held is None:
            self._held = HeldResponses(self._context.holders, self.transport, self.write_raw, self.input_progress)
        self._held.add(response)

    def _flush_responses(self) -> None:
        """Send all complete responses."""
        self._flush_pending_response()
        if self._held:
            self._held.send_all()

    def _flush_pending_response(self) -> None:
        """Send the response that is waiting for its batch, if any. This must precede any other output."""
        if self._pending_response:
            self._context.batcher.flush_reports()
            response, self._pending_response = self._pending_response, b""
            self.write_raw(response)

    def write(self, data: bytes) -> None:
        """Send more body data."""
        if not data:
            return
        self._count_sent(len(data))
        self.write_raw(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked else data)
        if self._context.memory.has_small_buffers:
            pause_if_buffered(self.transport)

    def _count_sent(self, count: int) -> None:
        self.bytes_sent += count
        self._written += count
        if self._remaining is not None:
            self._remaining -= count

    def drained(self) -> Deferred[None] | None:
        """Return a Deferred that fires when more data can be written, or ``None`` if it already can."""
        if not self.blocked:
            return None
        self._drain_waiter = Deferred()
        return self._drain_waiter

    def end(self) -> None:
        """Mark the body as complete. Abort the connection if the body does not match its declared length."""
        if self._remaining:
            self.abort()
            return
        if self._chunked:
            self.write_raw(LAST_CHUNK)
        self.complete = True

    def send_file(
        self, descriptor: int, start: int, length: int, checksums: Checksums | None, pace: Pace
    ) -> Deferred[int] | None:
        """Send a range of a file from a thread: encrypted over TLS, and otherwise with zero-copy I/O."""
        context = self._context
        if isinstance(self.transport, TLSTransport):
            if length < tls_file.MIN_BYTES or self._socket is None or context.pool is None or self._chunked:
                return None
            encrypting = tls_file.TLSFileSender(
                context.clock, context.pool, context.memory, self.transport, self._count_sent
            )
            return Deferred.fromCoroutine(_to_client(encrypting.send(descriptor, start, length, checksums, pace)))
        return self._bypass_transport(
            lambda sender, target: send_file(sender, target, descriptor, start, length, checksums), pace
        )

    def can_splice(self) -> bool:
        """Return whether this connection supports :meth:`send_socket`."""
        return splice.AVAILABLE and self._can_bypass_transport()

    def send_socket(self, source: DetachedSocket, length: int, pace: Pace) -> Deferred[int] | None:
        """Forward data from a socket with zero-copy I/O, if the connection is plain TCP."""
        return self._bypass_transport(
            lambda sender, target: splice.send_socket(
                sender, target, source.descriptor, length, source.timeout_seconds
            ),
            pace,
        )

    def _can_bypass_transport(self) -> bool:
        return self._plain_socket is not None and self._context.pool is not None and not self._chunked

    def _bypass_transport(self, send: _DirectSend, pace: Pace) -> Deferred[int] | None:
        """Let ``send`` write directly to the socket once the transport's buffer is empty."""
        return (
            Deferred.fromCoroutine(self._send_bypassing_transport(send, pace))
            if self._can_bypass_transport()
            else None
        )

    async def _send_bypassing_transport(self, send: _DirectSend, pace: Pace) -> int:
        if buffered_bytes(self.transport) and self._plain_socket is not None:
            await pace(self._wait_for_flush())
        if self._plain_socket is None or self._context.pool is None:
            raise ClientDisconnected
        sender = Sender(self._context.clock, self._context.pool, self._count_sent, self._wait_for_client, pace)
        return await _to_client(send(sender, self._plain_socket.fileno()))

    async def _wait_for_flush(self) -> None:
        """Wait until the transport has passed all buffered data to the kernel."""
        self.unregister_producer()
        self._write_timer.start(self._context.settings.write_timeout_seconds)
        try:
            await _FlushWaiter(self.transport).fired
        finally:
            self._write_timer.stop()
            if self._plain_socket is not None:
                self.transport.unregisterProducer()
                self._register_producer()

    @returns_deferred
    async def wait_until_acked(self) -> bool:
        """Fire with true once the client has acknowledged the last byte, or with false if it never will."""
        self._flush_responses()
        self._wait_for_client(True)
        try:
            return await wait_until_acked(self.transport, self._context.clock)
        finally:
            self._wait_for_client(False)

    # Back-pressure and the write timeout.

    def pauseProducing(self) -> None:
        """Start the write timeout. Twisted calls this when the transport's buffer is full."""
        self.blocked = True
        self._write_timer.start(self._context.settings.write_timeout_seconds)

    def resumeProducing(self) -> None:
        """Resume writing. Twisted calls this when the transport's buffer is empty."""
        self.blocked = False
        self._flushed = self._written
        self._write_timer.stop()
        waiter, self._drain_waiter = self._drain_waiter, None
        if waiter is not None and not waiter.called:
            waiter.callback(None)
        self.on_drained()

    def stopProducing(self) -> None:
        """Do nothing. The lost connection is handled in :meth:`connectionLost`."""

    def on_drained(self) -> None:
        """Handle the transport's buffer becoming empty. Subclasses may override this."""

    def _wait_for_client(self, waiting: bool) -> None:
        if waiting:
            self._write_timer.start(self._context.settings.write_timeout_seconds)
        else:
            self._write_timer.stop()

    def _count_acked(self) -> int:
        """Return the bytes acknowledged by the client or, without a TCP socket, flushed by the transport."""
        acknowledged = None if self._socket is None else bytes_acked(self._socket)
        return self._flushed if acknowledged is None else acknowledged

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the client keeps acknowledging response data."""
        return self._count_acked()

    def _write_timed_out(self) -> None:
        self.abort()

    # Closing.

    def abort(self) -> None:
        """Abort the connection, so that the client cannot mistake a partial response for a complete one."""
        self.was_aborted = True
        self._flush_responses()
        self.transport.abortConnection()

    def half_close(self) -> None:
        """Close the sending side, if the transport supports that, and continue reading."""
        self.unregister_producer()
        if self._has_socket:
            self.transport.loseWriteConnection()

    def close_when_sent(self) -> None:
        """Close the connection once the client has read everything, or when the write timeout expires."""
        self.unregister_producer()
        self._write_timer.start(self._context.settings.write_timeout_seconds)
        self.transport.loseConnection()


@implementer(IPullProducer)
class _FlushWaiter:
    """A pull producer that fires when a transport has written all its buffered data."""

    def __init__(self, transport: Any) -> None:
        self.fired: Deferred[None] = Deferred()
        self._registering = True
        transport.registerProducer(self, False)
        self._registering = False

    def resumeProducing(self) -> None:
        """Fire, except on the initial call that Twisted makes during registration."""
        if not self._registering and not self.fired.called:
            self.fired.callback(None)

    def stopProducing(self) -> None:
        """Do nothing. The waiter is canceled when the connection is lost."""
