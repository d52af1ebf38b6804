"""
An HTTP/3 connection, which multiplexes requests over one QUIC connection.

Input is processed once per reactor iteration, and output is sent at the end of that step. As a result, a body of a
few datagrams is buffered before its route starts, and acknowledgments are batched.

==========  ==============================================================================
State       Meaning
==========  ==============================================================================
serving     new requests are accepted
draining    GOAWAY was sent; in-flight requests are completed
ended       nothing more is sent or processed
==========  ==============================================================================
"""

import enum
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from aioquic.h3.connection import ErrorCode
from aioquic.h3.events import DataReceived, H3Event, HeadersReceived, ResetReceived, StopReceived
from aioquic.h3.exceptions import H3Error
from aioquic.quic.events import ConnectionIdIssued, ConnectionIdRetired, ProtocolNegotiated, QuicEvent
from aioquic.quic.packet import QuicErrorCode, QuicFrameType
from aioquic.quic.stream import QuicStreamSender
from twisted.internet.interfaces import IDelayedCall

from callfs.errors import CallFSError, HeadersTooLarge
from callfs.runtime.deferreds import Signal
from callfs.runtime.receive_window import ReceiveWindow
from callfs.web.server.http.context import Context
from callfs.web.server.http.forwarded import normalize_address
from callfs.web.server.http.idle_timer import IdleTimer
from callfs.web.server.http.request_head import MAX_HEAD_BYTES
from callfs.web.server.http3.datagrams import Address, Datagram
from callfs.web.server.http3.library import HeadersTooLong, ServerH3Connection
from callfs.web.server.http3.quic import (
    INITIAL_WINDOW_BYTES,
    LARGE_WINDOW_BYTES,
    ServerQuicConnection,
    delivered,
    unsent_bytes,
)
from callfs.web.server.streams.flood import MAX_LATE_RESETS, MAX_RESETS, FloodGuard
from callfs.web.server.streams.request import request_head
from callfs.web.server.streams.stream import ResetReason, Stream, has_room

ALPN = "h3"
MAX_LARGE_WINDOW_STREAMS = 8
GOAWAY_GRACE_SECONDS = 1.0
"""The delay between the first GOAWAY and the final one. Requests that arrive in between are still served."""

KEEPALIVE_SECONDS = 10.0
"""The interval between PING frames while a request is in flight, which keep a silent connection alive."""

_RESET_ERROR_CODES = {
    ResetReason.UNWANTED: ErrorCode.H3_NO_ERROR,
    ResetReason.FAILED: ErrorCode.H3_INTERNAL_ERROR,
    ResetReason.CANCELLED: ErrorCode.H3_REQUEST_CANCELLED,
    ResetReason.REFUSED: ErrorCode.H3_REQUEST_REJECTED,
}


class State(enum.Enum):
    """The connection state; see the module docstring."""

    SERVING = enum.auto()
    DRAINING = enum.auto()
    ENDED = enum.auto()


class Port(Protocol):
    """The interface that a connection needs from its UDP port."""

    def wake(self, connection: HTTP3Connection) -> None:
        """Schedule a call to :meth:`HTTP3Connection.process`."""

    def id_issued(self, connection_id: bytes, connection: HTTP3Connection) -> None:
        """Route datagrams with this connection ID to the connection."""

    def id_retired(self, connection_id: bytes) -> None:
        """Stop routing a connection ID that the client has retired."""

    def send(self, datagrams: Sequence[Datagram]) -> None:
        """Send datagrams."""

    def connection_ended(self, connection: HTTP3Connection) -> None:
        """Unregister a closed connection."""


class HTTP3Connection:
    """One HTTP/3 connection of a site, which implements :class:`callfs.web.server.streams.stream.Connection`."""

    def __init__(self, context: Context, port: Port, quic: ServerQuicConnection, address: Address) -> None:
        self.peer_host = normalize_address(address[0])
        self.is_established = False
        """Whether the handshake has completed."""

        self._context = context
        self._port = port
        self._quic = quic
        self._http: ServerH3Connection | None = None
        self._state = State.SERVING
        self._streams: dict[int, Stream] = {}
        self._senders: dict[int, QuicStreamSender] = {}
        self._large_windows: dict[int, ReceiveWindow] = {}
        self._send_queue: dict[int, Stream] = {}
        self._is_pumping = False
        self._acknowledged = Signal()
        self._resets = FloodGuard(MAX_RESETS)
        self._has_too_many_resets = False
        self._final_goaway_call: IDelayedCall | None = None
        self._awaiting_final_acks = False
        self._timer: IDelayedCall | None = None
        self._idle_timer = IdleTimer(context.clock, self.close_gracefully)
        self._keepalive_timer = IdleTimer(context.clock, self._send_keepalive)
        self._write_timer = IdleTimer(context.clock, self.abort)
        self._idle_timer.start(context.settings.read_timeout_seconds)

    # Closing.

    def abort(self) -> None:
        """Close the connection immediately."""
        self._close(ErrorCode.H3_INTERNAL_ERROR if self._streams else ErrorCode.H3_NO_ERROR)

    def refuse(self) -> None:
        """Close the connection with CONNECTION_REFUSED, because there are too many (RFC 9000, section 20.1)."""
        self._quic.close(error_code=QuicErrorCode.CONNECTION_REFUSED, frame_type=QuicFrameType.PADDING)
        self._port.wake(self)

    def close_gracefully(self) -> None:
        """
        Close the connection now if it is idle, otherwise after its in-flight requests (RFC 9114, section 5.2).
        """
        if self._state is not State.SERVING:
            return
        self._state = State.DRAINING
        if self._http is None:
            self.abort()
        elif self._streams:
            self._http.announce_shutdown()
            self._port.wake(self)
            self._final_goaway_call = self._context.clock.callLater(GOAWAY_GRACE_SECONDS, self._send_final_goaway)
        else:
            self._send_final_goaway()

    def _send_final_goaway(self) -> None:
        self._final_goaway_call = None
        if self._http is not None:
            with suppress(H3Error):
                self._http.send_goaway()
        self._port.wake(self)

    def _close_if_done(self) -> None:
        """Close a draining connection once everything is acknowledged. Closing earlier would discard data."""
        if self._state is not State.DRAINING or self._final_goaway_call is not None or self._streams:
            return
        responses, rest = self._quic.undelivered
        if not responses and not rest:
            self._close(ErrorCode.H3_EXCESSIVE_LOAD if self._has_too_many_resets else ErrorCode.H3_NO_ERROR)
        elif not self._awaiting_final_acks:
            self._awaiting_final_acks = True
            self._write_timer.start(
                self._context.settings.write_timeout_seconds if responses else GOAWAY_GRACE_SECONDS
            )

    def _close(self, error: ErrorCode) -> None:
        self._quic.close(error_code=error)
        self._port.wake(self)

    def abandon(self) -> None:
        """Discard the connection without notifying the client."""
        self._state = State.ENDED
        for timer in (self._idle_timer, self._keepalive_timer, self._write_timer):
            timer.close()
        for call in (self._final_goaway_call, self._timer):
            if call is not None and call.active():
                call.cancel()
        self._port.connection_ended(self)
        self._acknowledged.fire()
        for stream in tuple(self._streams.values()):
            stream.lost()

    # Event processing.

    def receive(self, data: bytes, address: Address) -> None:
        """Accept a datagram. Its events are handled by the next call to :meth:`process`."""
        self._quic.receive_datagram(data, address, self._context.clock.seconds())
        self._port.wake(self)

    def process(self) -> None:
        """Handle pending events and send pending output."""
        if self._state is State.ENDED:
            return
        self._handle_events()
        self._acknowledged.fire()
        self._window_updated()
        self._close_if_done()
        now = self._context.clock.seconds()
        self._port.send(self._quic.datagrams_to_send(now))
        # Sending can issue new connection IDs.
        self._handle_events()
        if self._quic.is_closing():
            self.abandon()
        else:
            self._set_timer(self._quic.get_timer())

    def _set_timer(self, due: float | None) -> None:
        """Arm the QUIC timer. An earlier call is left in place, because the deadline usually just moves later."""
        if due is None:
            return
        now = self._context.clock.seconds()
        if self._timer is not None and self._timer.active():
            if self._timer.getTime() <= due:
                return
            self._timer.cancel()
        self._timer = self._context.clock.callLater(max(0.0, due - now), self._timer_fired)

    def _timer_fired(self) -> None:
        now, due = self._context.clock.seconds(), self._quic.get_timer()
        if due is not None and now >= due:
            self._quic.handle_timer(now)
            self._port.wake(self)
        else:
            self._set_timer(due)

    def _handle_events(self) -> None:
        new_streams: list[Stream] = []
        while (event := self._quic.next_event()) is not None:
            if self._http is not None:
                for part in self._http.handle_event(event):
                    self._handle_http_event(part, new_streams)
            self._handle_quic_event(event)
        # Start streams last, so that a small body sent with its headers is buffered before the route runs.
        for stream in new_streams:
            stream.start()

    def _handle_quic_event(self, event: QuicEvent) -> None:
        if isinstance(event, ConnectionIdIssued):
            self._port.id_issued(event.connection_id, self)
        elif isinstance(event, ConnectionIdRetired):
            self._port.id_retired(event.connection_id)
        elif isinstance(event, ProtocolNegotiated):
            self.is_established = True
            if event.alpn_protocol == ALPN:
                self._http = ServerH3Connection(self._quic)
            else:
                self._close(ErrorCode.H3_VERSION_FALLBACK)

    def _handle_http_event(self, event: H3Event, new_streams: list[Stream]) -> None:
        if isinstance(event, DataReceived):
            self._data_received(event)
        elif isinstance(event, HeadersReceived):
            self._request_received(event, new_streams)
        elif isinstance(event, HeadersTooLong):
            stream = self._new_stream(event.stream_id, has_body=True)
            if stream is not None:
                stream.reject(HeadersTooLarge(f"the headers are longer than {MAX_HEAD_BYTES} bytes in all"))
        elif isinstance(event, ResetReceived | StopReceived):
            self._cancelled_by_client(event.stream_id)

    # Requests.

    def _new_stream(self, stream_id: int, *, has_body: bool) -> Stream | None:
        sender = self._quic.sender(stream_id)
        if not has_room(self._streams.values()) or sender is None or self._has_too_many_resets:
            self.reset(stream_id, ResetReason.REFUSED)
            self._count_reset()
            return None
        self._idle_timer.stop()
        self._keepalive_timer.start(KEEPALIVE_SECONDS)
        self._senders[stream_id] = sender
        stream = self._streams[stream_id] = Stream(self, self._context, stream_id, has_body=has_body)
        return stream

    def _request_received(self, event: HeadersReceived, new_streams: list[Stream]) -> None:
        has_body = not event.stream_ended
        stream = self._new_stream(event.stream_id, has_body=has_body)
        if stream is None:
            return
        try:
            stream.begin_exchange(request_head(event.headers, has_body))
        except CallFSError as error:
            stream.reject(error)
        else:
            new_streams.append(stream)

    def _data_received(self, event: DataReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            self._quic.hold(event.stream_id, len(event.data))
            stream.received(event.data, event.stream_ended)

    def _cancelled_by_client(self, stream_id: int) -> None:
        """Cancel a request after the client sends RESET_STREAM or STOP_SENDING."""
        self._count_reset()
        self.reset(stream_id, ResetReason.CANCELLED)
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.lost()

    def _count_reset(self) -> None:
        if not self._resets.count(self._context.clock.seconds()):
            return
        if self._has_too_many_resets:
            self._close(ErrorCode.H3_EXCESSIVE_LOAD)
            return
        self._has_too_many_resets, self._resets = True, FloodGuard(MAX_LATE_RESETS)
        self._state = State.DRAINING
        if self._final_goaway_call is not None:
            self._final_goaway_call.cancel()
        self._send_final_goaway()

    def _send_keepalive(self) -> None:
        if self._streams:
            self._quic.send_ping(0)
            self._port.wake(self)
            self._keepalive_timer.start(KEEPALIVE_SECONDS)

    # Methods called by streams. aioquic may already have closed a stream whose reset event is later in the current
    # batch.

    def send_headers(self, stream_id: int, fields: list[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""
        if self._http is not None:
            encoded = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in fields]
            with suppress(H3Error):
                self._http.send_headers(stream_id, encoded, end_stream=is_last)
            self._port.wake(self)

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`."""
        if self._http is not None:
            with suppress(H3Error):
                self._http.send_data(stream_id, bytes(data), end_stream=is_last)
            self._port.wake(self)

    def send_window(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent in the next frame."""
        return self._quic.send_window(stream_id)

    def reset(self, stream_id: int, reason: ResetReason) -> None:
        """Reset a stream."""
        if self._http is not None and self._state is not State.ENDED:
            self._http.end_request(stream_id, _RESET_ERROR_CODES[reason])
            self._port.wake(self)

    def release_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        if count:
            self._quic.release(stream_id, count)
            self._port.wake(self)

    def release_connection_credit(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""
        self._quic.release_connection_credit(count)

    def enlarge_window(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""
        if len(self._large_windows) < MAX_LARGE_WINDOW_STREAMS:
            window = ReceiveWindow(self._context.memory, self._context.clock.seconds, INITIAL_WINDOW_BYTES)
            if window.open(LARGE_WINDOW_BYTES):
                self._large_windows[stream.id] = window
                self._quic.enlarge_window(stream.id, window.size)
                self._port.wake(self)

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""
        if not stream.is_finished or self._streams.pop(stream.id, None) is None:
            return
        if (window := self._large_windows.pop(stream.id, None)) is not None:
            window.reset()
        self._senders.pop(stream.id, None)
        self._quic.forget_request(stream.id)
        if not self._streams:
            self._keepalive_timer.stop()
            if self._state is State.SERVING:
                self._idle_timer.start(self._context.settings.read_timeout_seconds)
        self._port.wake(self)

    async def wait_until_acked(self, stream_id: int) -> bool:
        """Wait until the client has acknowledged all data on a stream. Return false if it never will."""
        sender = self._senders.get(stream_id)
        while sender is not None:
            outcome = delivered(sender)
            if outcome is not None:
                return outcome
            if self._state is State.ENDED:
                return not unsent_bytes(sender) and self._quic.client_closed_cleanly
            await self._acknowledged.wait()
        return False

    # Output.

    def schedule(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` is ignored, because aioquic interleaves streams per datagram."""
        if not stream.is_blocked:
            self._send_queue[stream.id] = stream
        self._pump()

    def _window_updated(self) -> None:
        for stream in tuple(self._streams.values()):
            if stream.is_blocked and self._quic.has_send_window(stream.id):
                stream.window_opened()
                self._send_queue[stream.id] = stream
        self._pump()

    def _pump(self) -> None:
        if self._is_pumping:
            return
        self._is_pumping = True
        try:
            while self._send_queue and self._state is not State.ENDED:
                stream = self._send_queue.pop(next(iter(self._send_queue)))
                if stream.send_queued():
                    self._send_queue[stream.id] = stream
        finally:
            self._is_pumping = False
