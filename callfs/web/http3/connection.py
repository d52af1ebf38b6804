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

from __future__ import annotations

import enum
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from aioquic.h3.connection import H3_ALPN, ErrorCode
from aioquic.h3.events import DataReceived, H3Event, HeadersReceived, ResetReceived, StopReceived
from aioquic.h3.exceptions import H3Error
from aioquic.quic.events import ConnectionIdIssued, ConnectionIdRetired, ProtocolNegotiated, QuicEvent
from aioquic.quic.packet import QuicErrorCode, QuicFrameType
from aioquic.quic.stream import QuicStreamSender
from twisted.internet.interfaces import IDelayedCall

from callfs.errors import CallFSError, HeadersTooLarge
from callfs.runtime.deferreds import Signal
from callfs.web.http.context import Context
from callfs.web.http.forwarded import plain_address
from callfs.web.http.idle_timer import IdleTimer
from callfs.web.http.request_head import MAX_HEAD_BYTES
from callfs.web.http3.datagrams import Address, Datagram
from callfs.web.http3.library import HeadersTooLong, ServerHTTP
from callfs.web.http3.quic import ServerQUIC, delivered, unsent
from callfs.web.streams.flood import MAX_RESETS, FloodGuard
from callfs.web.streams.request import request_head
from callfs.web.streams.reset import Reset
from callfs.web.streams.stream import MAX_STREAMS, Stream

MAX_WIDE_STREAMS = 8
GOODBYE_SECONDS = 1.0
"""The delay between the first GOAWAY and the final one. Requests that arrive in between are still served."""

SIGN_OF_LIFE_SECONDS = 10.0
"""The interval between PING frames while a request is in flight, which keep a silent connection alive."""

_ERRORS = {
    Reset.UNWANTED: ErrorCode.H3_NO_ERROR,
    Reset.FAILED: ErrorCode.H3_INTERNAL_ERROR,
    Reset.CANCELLED: ErrorCode.H3_REQUEST_CANCELLED,
    Reset.REFUSED: ErrorCode.H3_REQUEST_REJECTED,
}


class State(enum.Enum):
    """The connection state; see the module docstring."""

    SERVING = enum.auto()
    LEAVING = enum.auto()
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

    def ended(self, connection: HTTP3Connection) -> None:
        """Unregister a closed connection."""


class HTTP3Connection:
    """One HTTP/3 connection of a site, which implements :class:`callfs.web.streams.stream.Connection`."""

    def __init__(self, context: Context, port: Port, quic: ServerQUIC, address: Address) -> None:
        self.peer_host = plain_address(address[0])
        self.is_open = False
        """Whether the handshake has completed."""

        self._context = context
        self._port = port
        self._quic = quic
        self._http: ServerHTTP | None = None
        self._state = State.SERVING
        self._streams: dict[int, Stream] = {}
        self._senders: dict[int, QuicStreamSender] = {}
        self._wide: set[int] = set()
        self._turns: dict[int, Stream] = {}
        self._is_pumping = False
        self._acknowledged = Signal()
        self._resets = FloodGuard(MAX_RESETS)
        self._goodbye: IDelayedCall | None = None
        self._is_last_wait = False
        self._timer: IDelayedCall | None = None
        self._idle_timer = IdleTimer(context.clock, self.finish_soon)
        self._life_timer = IdleTimer(context.clock, self._ask_for_life)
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

    def finish_soon(self) -> None:
        """
        Close the connection now if it is idle, otherwise after its in-flight requests (RFC 9114, section 5.2).
        """
        if self._state is not State.SERVING:
            return
        self._state = State.LEAVING
        if self._http is None:
            self.abort()
        elif self._streams:
            self._http.announce_end()
            self._port.wake(self)
            self._goodbye = self._context.clock.callLater(GOODBYE_SECONDS, self._say_last)
        else:
            self._say_last()

    def _say_last(self) -> None:
        self._goodbye = None
        if self._http is not None:
            with suppress(H3Error):
                self._http.send_goaway()
        self._port.wake(self)

    def _close_if_done(self) -> None:
        """Close a draining connection once everything is acknowledged. Closing earlier would discard data."""
        if self._state is not State.LEAVING or self._goodbye is not None or self._streams:
            return
        answers, rest = self._quic.undelivered
        if not answers and not rest:
            self._close(ErrorCode.H3_NO_ERROR)
        elif not self._is_last_wait:
            self._is_last_wait = True
            self._write_timer.start(self._context.settings.write_timeout_seconds if answers else GOODBYE_SECONDS)

    def _close(self, error: ErrorCode) -> None:
        self._quic.close(error_code=error)
        self._port.wake(self)

    def abandon(self) -> None:
        """Discard the connection without notifying the client."""
        self._state = State.ENDED
        for timer in (self._idle_timer, self._life_timer, self._write_timer):
            timer.close()
        for call in (self._goodbye, self._timer):
            if call is not None and call.active():
                call.cancel()
        self._port.ended(self)
        self._acknowledged.fire()
        for stream in tuple(self._streams.values()):
            stream.lost()

    # Event processing.

    def receive(self, data: bytes, address: Address) -> None:
        """Accept a datagram. Its events are handled by the next call to :meth:`process`."""
        self._quic.receive_datagram(data, address, self._context.clock.seconds())
        self._port.wake(self)

    def turn(self) -> None:
        """Handle pending events and send pending output."""
        if self._state is State.ENDED:
            return
        self._take_events()
        self._acknowledged.fire()
        self._credit_came()
        self._close_if_done()
        now = self._context.clock.seconds()
        self._port.send(self._quic.datagrams_to_send(now))
        # Sending can issue new connection IDs.
        self._take_events()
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
        self._timer = self._context.clock.callLater(max(0.0, due - now), self._time_has_come)

    def _time_has_come(self) -> None:
        now, due = self._context.clock.seconds(), self._quic.get_timer()
        if due is not None and now >= due:
            self._quic.handle_timer(now)
            self._port.wake(self)
        else:
            self._set_timer(due)

    def _take_events(self) -> None:
        begun: list[Stream] = []
        while (event := self._quic.next_event()) is not None:
            if self._http is not None:
                for part in self._http.handle_event(event):
                    self._take(part, begun)
            self._take_of_connection(event)
        # Start streams last, so that a small body sent with its headers is buffered before the route runs.
        for stream in begun:
            stream.start()

    def _take_of_connection(self, event: QuicEvent) -> None:
        if isinstance(event, ConnectionIdIssued):
            self._port.id_issued(event.connection_id, self)
        elif isinstance(event, ConnectionIdRetired):
            self._port.id_retired(event.connection_id)
        elif isinstance(event, ProtocolNegotiated):
            self.is_open = True
            if event.alpn_protocol in H3_ALPN:
                self._http = ServerHTTP(self._quic)
            else:
                self._close(ErrorCode.H3_VERSION_FALLBACK)

    def _take(self, event: H3Event, begun: list[Stream]) -> None:
        if isinstance(event, DataReceived):
            self._data_received(event)
        elif isinstance(event, HeadersReceived):
            self._request_received(event, begun)
        elif isinstance(event, HeadersTooLong):
            stream = self._new_stream(event.stream_id, has_body=True)
            if stream is not None:
                stream.refuse(HeadersTooLarge(f"the headers are longer than {MAX_HEAD_BYTES} bytes in all"))
        elif isinstance(event, ResetReceived | StopReceived):
            self._taken_back(event.stream_id)

    # Requests.

    def _new_stream(self, stream_id: int, *, has_body: bool) -> Stream | None:
        sender = self._quic.sender(stream_id)
        if len(self._streams) >= MAX_STREAMS or sender is None:
            self.reset(stream_id, Reset.REFUSED)
            self._count_reset()
            return None
        self._idle_timer.stop()
        self._life_timer.start(SIGN_OF_LIFE_SECONDS)
        self._senders[stream_id] = sender
        stream = self._streams[stream_id] = Stream(self, self._context, stream_id, has_body=has_body)
        return stream

    def _request_received(self, event: HeadersReceived, begun: list[Stream]) -> None:
        has_body = not event.stream_ended
        stream = self._new_stream(event.stream_id, has_body=has_body)
        if stream is None:
            return
        try:
            stream.begin_exchange(request_head(event.headers, has_body))
        except CallFSError as error:
            stream.refuse(error)
        else:
            begun.append(stream)

    def _data_received(self, event: DataReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            self._quic.hold(event.stream_id, len(event.data))
            stream.received(event.data, event.stream_ended)

    def _taken_back(self, stream_id: int) -> None:
        """Cancel a request after the client sends RESET_STREAM or STOP_SENDING."""
        self._count_reset()
        self.reset(stream_id, Reset.CANCELLED)
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.lost()

    def _count_reset(self) -> None:
        if self._resets.count(self._context.clock.seconds()):
            self._close(ErrorCode.H3_EXCESSIVE_LOAD)

    def _ask_for_life(self) -> None:
        if self._streams:
            self._quic.send_ping(0)
            self._port.wake(self)
            self._life_timer.start(SIGN_OF_LIFE_SECONDS)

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

    def credit(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent in the next frame."""
        return self._quic.room(stream_id)

    def reset(self, stream_id: int, why: Reset) -> None:
        """Reset a stream."""
        if self._http is not None and self._state is not State.ENDED:
            self._http.end_request(stream_id, _ERRORS[why])
            self._port.wake(self)

    def give_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        if count:
            self._quic.release(stream_id, count)
            self._port.wake(self)

    def throw_away(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""
        self._quic.throw_away(count)

    def widen(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""
        if len(self._wide) < MAX_WIDE_STREAMS:
            self._wide.add(stream.id)
            self._quic.widen(stream.id)
            self._port.wake(self)

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""
        if not stream.is_over or self._streams.pop(stream.id, None) is None:
            return
        self._wide.discard(stream.id)
        self._senders.pop(stream.id, None)
        self._quic.forget(stream.id)
        if not self._streams:
            self._life_timer.stop()
            if self._state is State.SERVING:
                self._idle_timer.start(self._context.settings.read_timeout_seconds)
        self._port.wake(self)

    async def all_taken(self, stream_id: int) -> bool:
        """Wait until the client has acknowledged all data on a stream. Return false if it never will."""
        sender = self._senders.get(stream_id)
        while sender is not None:
            outcome = delivered(sender)
            if outcome is not None:
                return outcome
            if self._state is State.ENDED:
                return not unsent(sender) and self._quic.client_is_content
            await self._acknowledged.wait()
        return False

    # Output.

    def has_data(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` is ignored, because aioquic interleaves streams per datagram."""
        if not stream.is_waiting:
            self._turns[stream.id] = stream
        self._pump()

    def _credit_came(self) -> None:
        for stream in tuple(self._streams.values()):
            if stream.is_waiting and self._quic.has_room(stream.id):
                stream.credit_came()
                self._turns[stream.id] = stream
        self._pump()

    def _pump(self) -> None:
        if self._is_pumping:
            return
        self._is_pumping = True
        try:
            while self._turns and self._state is not State.ENDED:
                stream = self._turns.pop(next(iter(self._turns)))
                if stream.take_turn():
                    self._turns[stream.id] = stream
        finally:
            self._is_pumping = False
