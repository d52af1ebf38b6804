"""
An HTTP/2 connection, which multiplexes requests so that none can starve another.

*Uploads*: a client may send 64 KiB of a body before the route starts reading it. After that it may send up to 1 MiB
ahead of the route, on a limited number of streams. The connection's flow-control window is larger than all stream
windows combined, so a stalled upload never blocks another.

*Downloads*: streams with pending data are served round-robin. Headers and small responses go first.

==========  ==============================================================================
State       Meaning
==========  ==============================================================================
serving     new requests are accepted
draining    GOAWAY was sent or received; in-flight requests are completed
closing     no requests remain; the remaining output is being flushed
==========  ==============================================================================
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    PingReceived,
    RemoteSettingsChanged,
    RequestReceived,
    StreamEnded,
    StreamReset,
    WindowUpdated,
)
from h2.exceptions import ProtocolError, StreamClosedError
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import CallFSError
from callfs.runtime.tcp import bytes_acked, underlying_socket, wait_until_acked
from callfs.web.errors import as_told
from callfs.web.http.context import Context
from callfs.web.http.forwarded import plain_address
from callfs.web.http.idle_timer import IdleTimer, ReaderTimer
from callfs.web.http2.library import LAST_OF_ALL, RESETS, ServerSide
from callfs.web.streams.flood import MAX_IDLE_FRAMES, MAX_RESETS, FloodGuard
from callfs.web.streams.request import request_head
from callfs.web.streams.reset import Reset
from callfs.web.streams.stream import MAX_STREAMS, Stream

FIRST_CREDIT_BYTES = 65_535
WIDE_CREDIT_BYTES = 1024 * 1024
MAX_WIDE_STREAMS = 8
CONNECTION_CREDIT_BYTES = 16 * 1024 * 1024
GOODBYE_SECONDS = 1.0
"""The delay between the first GOAWAY and the final one. Requests that arrive in between are still served."""


class State(enum.Enum):
    """The connection state; see the module docstring."""

    SERVING = enum.auto()
    LEAVING = enum.auto()
    CLOSING = enum.auto()


@implementer(IPushProducer)
class HTTP2Connection(Protocol):
    """
    One HTTP/2 connection of a site.

    :param refusal: if the site is at its connection limit, returns the error to send for every request.
    """

    # Reactor transports provide more methods than any single interface declares.
    transport: Any

    def __init__(self, context: Context, refusal: Callable[[], CallFSError] | None = None) -> None:
        self.peer_host = ""
        self._context = context
        self._refusal = refusal
        self._library = ServerSide()
        self._state = State.SERVING
        self._streams: dict[int, Stream] = {}
        self._wide: set[int] = set()
        self._turns: deque[Stream] = deque()
        self._is_pumping = False
        self._is_reading = False
        self._is_blocked = False
        self._socket: Any = None
        self._resets = FloodGuard(MAX_RESETS)
        self._idle_frames = FloodGuard(MAX_IDLE_FRAMES)
        self._goodbye: Any = None
        self._last_said = False
        self._idle_timer = IdleTimer(context.clock, self.finish_soon)
        self._write_timer = ReaderTimer(context.clock, self.abort, self._taken, context.settings.slowest_reader)

    # Connection lifecycle.

    def connectionMade(self) -> None:
        self.peer_host = plain_address(getattr(self.transport.getPeer(), "host", ""))
        self._socket = underlying_socket(self.transport)
        if self._socket is not None:
            self.transport.setTcpNoDelay(True)
        self.transport.registerProducer(self, True)
        self._library.initiate_connection()
        self._library.increment_flow_control_window(CONNECTION_CREDIT_BYTES - FIRST_CREDIT_BYTES)
        self._flush()
        self._idle_timer.start(self._context.settings.read_timeout_seconds)

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._state = State.CLOSING
        self._socket = None
        self._idle_timer.close()
        self._write_timer.close()
        if self._goodbye is not None:
            self._goodbye.cancel()
            self._goodbye = None
        for stream in tuple(self._streams.values()):
            stream.lost()

    def abort(self) -> None:
        """Close the connection immediately."""
        self.transport.abortConnection()

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight."""
        return self._state is State.SERVING and not self._streams

    def finish_soon(self) -> None:
        """
        Close the connection now if it is idle, otherwise after its in-flight requests (RFC 9113, section 6.8).
        """
        if self._state is not State.SERVING:
            return
        self._state = State.LEAVING
        if not self._streams:
            self._say_last()
            return
        self._library.say_goodbye(LAST_OF_ALL)
        self._flush()
        self._goodbye = self._context.clock.callLater(GOODBYE_SECONDS, self._say_last)

    def _say_last(self) -> None:
        self._goodbye = None
        self._last_said = True
        self._library.say_goodbye(self._library.highest_inbound_stream_id)
        self._flush()
        self._close_if_done()

    def _close_if_done(self) -> None:
        if self._state is State.LEAVING and self._goodbye is None and not self._streams:
            self._close()

    def _close(self) -> None:
        """Close the connection once all output has been sent, or when the write timeout expires."""
        self._flush()
        self._state = State.CLOSING
        self._idle_timer.stop()
        self.transport.unregisterProducer()
        self._write_timer.start(self._context.settings.write_timeout_seconds)
        self.transport.loseConnection()
        for stream in tuple(self._streams.values()):
            stream.lost()

    def _end_with(self, error: ErrorCodes) -> None:
        """Send GOAWAY with an error code and close the connection, because the client misbehaved."""
        self._library.say_goodbye(self._library.highest_inbound_stream_id, error)
        self._close()

    # Input.

    def dataReceived(self, data: bytes) -> None:
        if self._state is State.CLOSING:
            return
        try:
            events = self._library.receive_data(data)
        except ProtocolError:
            # h2 has already queued a GOAWAY with the error code.
            self._close()
            return
        self._is_reading = True
        try:
            self._take_events(events)
        finally:
            self._is_reading = False
        self._pump()

    def _take_events(self, events: Iterable[Event]) -> None:
        begun = []
        for event in events:
            if self._state is State.CLOSING:
                return
            if isinstance(event, RequestReceived):
                begun.append(self._request_received(event))
            elif isinstance(event, DataReceived):
                self._data_received(event)
            elif isinstance(event, StreamEnded):
                self._stream_ended(event.stream_id)
            elif isinstance(event, WindowUpdated):
                self._credit_came(event.stream_id)
            elif isinstance(event, StreamReset):
                self._stream_reset(event.stream_id)
            elif isinstance(event, RemoteSettingsChanged):
                self._credit_came(0)
                self._count_idle_frame()
            elif isinstance(event, PingReceived):
                self._count_idle_frame()
            elif isinstance(event, ConnectionTerminated):
                self._client_leaves()
        # Start streams last, so that a small body sent with its headers is buffered before the route runs.
        for stream in begun:
            if stream is not None:
                stream.start()

    def _request_received(self, event: RequestReceived) -> Stream | None:
        stream_id, has_body = event.stream_id, event.stream_ended is None
        assert stream_id is not None
        if self._last_said:
            # The client retries this request on another connection, so serving it here would execute it twice.
            self.reset(stream_id, Reset.REFUSED)
            return None
        if len(self._streams) >= MAX_STREAMS:
            self.reset(stream_id, Reset.REFUSED)
            self._count_reset()
            return None
        self._idle_timer.stop()
        stream = self._streams[stream_id] = Stream(self, self._context, stream_id, has_body=has_body)
        try:
            head = request_head(event.headers, has_body)
            if self._refusal is not None:
                raise as_told(head.path, head.method, self._refusal())
            stream.begin_exchange(head)
        except CallFSError as error:
            stream.refuse(error)
            return None
        return stream

    def _data_received(self, event: DataReceived) -> None:
        stream_id, data = event.stream_id, event.data or b""
        assert stream_id is not None
        is_last = event.stream_ended is not None
        if not data and not is_last:
            self._count_idle_frame()
        self.give_credit((event.flow_controlled_length or 0) - len(data), stream_id)
        stream = self._streams.get(stream_id)
        if stream is None:
            self.give_credit(len(data), stream_id)
        elif data or is_last:
            stream.received(data, is_last)

    def _stream_ended(self, stream_id: int | None) -> None:
        """Handle END_STREAM, which can also arrive with trailers."""
        stream = self._streams.get(stream_id or 0)
        if stream is not None:
            stream.request_ended()

    def _stream_reset(self, stream_id: int | None) -> None:
        self._count_reset()
        stream = self._streams.get(stream_id or 0)
        if stream is not None:
            stream.lost()

    def _client_leaves(self) -> None:
        """Handle the client's GOAWAY. It starts no new requests but still expects its pending responses."""
        if self._state is State.SERVING:
            self._state = State.LEAVING
        self._close_if_done()

    def _count_reset(self) -> None:
        if self._resets.count(self._context.clock.seconds()):
            self._end_with(ErrorCodes.ENHANCE_YOUR_CALM)

    def _count_idle_frame(self) -> None:
        if self._idle_frames.count(self._context.clock.seconds()):
            self._end_with(ErrorCodes.ENHANCE_YOUR_CALM)

    # Methods called by streams. h2 may already have closed a stream whose reset event is later in the current
    # batch.

    def send_headers(self, stream_id: int, fields: list[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""
        with suppress(StreamClosedError):
            self._library.send_headers(stream_id, fields, end_stream=is_last)
        self._flush()

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`."""
        if (stream := self._streams.pop(stream_id, None)) is not None:
            # Move the stream to the end, so that it is served last when the connection window reopens.
            self._streams[stream_id] = stream
        self._library.send_data(stream_id, data, end_stream=is_last)

    def credit(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent in the next frame."""
        return min(self._library.local_flow_control_window(stream_id), self._library.max_outbound_frame_size)

    def reset(self, stream_id: int, why: Reset) -> None:
        """Reset a stream with RST_STREAM."""
        if self._state is not State.CLOSING:
            with suppress(StreamClosedError):
                self._library.reset_stream(stream_id, RESETS[why])
            self._flush()

    def give_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        if count and self._state is not State.CLOSING:
            self._library.acknowledge_received_data(count, stream_id)
            self._flush()

    def throw_away(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""
        if count and self._state is not State.CLOSING:
            self._library.increment_flow_control_window(count)
            self._flush()

    def widen(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""
        if len(self._wide) < MAX_WIDE_STREAMS and stream.id not in self._wide:
            self._wide.add(stream.id)
            with suppress(StreamClosedError):
                self._library.increment_flow_control_window(WIDE_CREDIT_BYTES - FIRST_CREDIT_BYTES, stream.id)
            self._flush()

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""
        if not stream.is_over or self._streams.pop(stream.id, None) is None:
            return
        self._wide.discard(stream.id)
        if not self._streams and self._state is State.SERVING:
            self._idle_timer.start(self._context.settings.read_timeout_seconds)
        self._close_if_done()

    async def all_taken(self, stream_id: int) -> bool:
        """
        Wait for the whole connection, because TCP has no per-stream acknowledgments.

        See :func:`callfs.runtime.tcp.wait_until_acked`.
        """
        return await wait_until_acked(self.transport, self._context.clock)

    # Output.

    def has_data(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` puts it at the front of the queue."""
        if not stream.is_waiting and stream not in self._turns:
            if first:
                self._turns.appendleft(stream)
            else:
                self._turns.append(stream)
        self._pump()

    def _credit_came(self, stream_id: int | None) -> None:
        for stream in tuple(self._streams.values()) if not stream_id else (self._streams.get(stream_id),):
            if stream is not None and stream.is_waiting and self._has_credit(stream.id):
                stream.credit_came()
                self._turns.append(stream)

    def _has_credit(self, stream_id: int) -> bool:
        """Return whether a stream can send. If its own window is exhausted, its write timeout must keep running."""
        try:
            return self.credit(stream_id) > 0
        except StreamClosedError:
            return False

    def _pump(self) -> None:
        if self._is_pumping or self._is_reading:
            return
        self._is_pumping = True
        try:
            while self._turns and not self._is_blocked and self._state is not State.CLOSING:
                stream = self._turns.popleft()
                if stream.take_turn() and stream not in self._turns:
                    self._turns.append(stream)
                self._flush()
        finally:
            self._is_pumping = False

    def _flush(self) -> None:
        data = self._library.data_to_send()
        if data and self._state is not State.CLOSING:
            self.transport.write(data)

    def pauseProducing(self) -> None:
        """Start the write timeout. Twisted calls this when the transport's buffer is full."""
        self._is_blocked = True
        self._write_timer.start(self._context.settings.write_timeout_seconds)

    def resumeProducing(self) -> None:
        """Resume sending. Twisted calls this when the transport's buffer is empty."""
        self._is_blocked = False
        self._write_timer.stop()
        self._pump()

    def stopProducing(self) -> None:
        """Do nothing. The lost connection is handled in :meth:`connectionLost`."""

    def _taken(self) -> int:
        """Return the number of bytes that the client has acknowledged."""
        return 0 if self._socket is None else bytes_acked(self._socket) or 0
