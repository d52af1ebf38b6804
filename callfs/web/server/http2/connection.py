"""
An HTTP/2 connection, which multiplexes requests so that none can starve another.

*Uploads*: each stream has its own receive window (:mod:`callfs.web.server.http2.windows`), and the connection's
window is never exhausted, so a stalled upload never blocks another.

*Downloads*: streams with pending data are served round-robin. Headers and small responses go first. The small
frames of one reactor iteration are written together.

==========  ==============================================================================
State       Meaning
==========  ==============================================================================
serving     new requests are accepted
draining    GOAWAY was sent or received; in-flight requests are completed
closing     no requests remain; the remaining output is being flushed
==========  ==============================================================================
"""

import enum
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import CallFSError
from callfs.runtime.tcp import (
    bytes_acked,
    pause_if_buffered,
    underlying_socket,
    underlying_transport,
    wait_until_acked,
)
from callfs.web.server.http.context import Context
from callfs.web.server.http.forwarded import normalize_address
from callfs.web.server.http.idle_timer import IdleTimer, SlowReaderTimer
from callfs.web.server.http2.frames import UINT31, ErrorCode, ProtocolError
from callfs.web.server.http2.session import (
    DataReceived,
    GoAwayReceived,
    OverheadReceived,
    RequestReceived,
    Session,
    StreamReset,
    WindowUpdated,
)
from callfs.web.server.http2.windows import ReceiveWindows
from callfs.web.server.streams.flood import MAX_LATE_RESETS, MAX_OVERHEAD_FRAMES, MAX_RESETS, FloodGuard
from callfs.web.server.streams.request import request_head
from callfs.web.server.streams.stream import ResetReason, Stream, has_room

GOAWAY_GRACE_SECONDS = 1.0
"""The delay between the first GOAWAY and the final one. Requests that arrive in between are still served."""

MAX_BATCHED_BYTES = 64 * 1024
"""The amount of output that is written immediately, so that the transport can apply back-pressure."""

_UPLOAD_READ_BYTES = 256 * 1024
_RESET_ERROR_CODES = {
    ResetReason.UNWANTED: ErrorCode.NO_ERROR,
    ResetReason.FAILED: ErrorCode.INTERNAL_ERROR,
    ResetReason.CANCELLED: ErrorCode.CANCEL,
    ResetReason.REFUSED: ErrorCode.REFUSED_STREAM,
}


class State(enum.Enum):
    """The connection state; see the module docstring."""

    SERVING = enum.auto()
    DRAINING = enum.auto()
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
        self._session = Session()
        self._windows = ReceiveWindows(context)
        self._state = State.SERVING
        self._streams: dict[int, Stream] = {}
        self._send_queue: deque[Stream] = deque()
        self._is_pumping = False
        self._is_reading = False
        self._is_blocked = False
        self._is_flush_scheduled = False
        self._socket: Any = None
        self._resets = FloodGuard(MAX_RESETS)
        self._has_too_many_resets = False
        self._overhead_frames = FloodGuard(MAX_OVERHEAD_FRAMES)
        self._final_goaway_call: Any = None
        self._final_goaway_sent = False
        self._idle_timer = IdleTimer(context.clock, self.close_gracefully)
        self._write_timer = SlowReaderTimer(
            context.clock, self.abort, self._count_acked, context.settings.min_read_rate
        )

    # Connection lifecycle.

    def connectionMade(self) -> None:
        self.peer_host = normalize_address(getattr(self.transport.getPeer(), "host", ""))
        self._socket = underlying_socket(self.transport)
        if self._socket is not None:
            self.transport.setTcpNoDelay(True)
        self.transport.registerProducer(self, True)
        self._flush()
        self._idle_timer.start(self._context.settings.read_timeout_seconds)

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._state = State.CLOSING
        self._socket = None
        self._idle_timer.close()
        self._write_timer.close()
        if self._final_goaway_call is not None:
            self._final_goaway_call.cancel()
            self._final_goaway_call = None
        for stream in tuple(self._streams.values()):
            stream.lost()

    def abort(self) -> None:
        """Close the connection immediately."""
        self.transport.abortConnection()

    @property
    def is_idle(self) -> bool:
        """Whether no request is in flight."""
        return self._state is State.SERVING and not self._streams

    def close_gracefully(self) -> None:
        """
        Close the connection now if it is idle, otherwise after its in-flight requests (RFC 9113, section 6.8).
        """
        if self._state is not State.SERVING:
            return
        self._state = State.DRAINING
        if not self._streams:
            self._send_final_goaway()
            return
        self._session.send_goaway(UINT31)  # announce the shutdown without refusing requests in flight
        self._flush()
        self._final_goaway_call = self._context.clock.callLater(GOAWAY_GRACE_SECONDS, self._send_final_goaway)

    def _send_final_goaway(self) -> None:
        self._final_goaway_call = None
        self._final_goaway_sent = True
        self._session.send_goaway(self._session.highest_stream_id)
        self._flush()
        self._close_if_done()

    def _close_if_done(self) -> None:
        if self._state is State.DRAINING and self._final_goaway_call is None and not self._streams:
            # The earlier GOAWAY had no error code, so that a browser repeats its refused requests.
            if self._has_too_many_resets:
                self._close_with_error(ErrorCode.ENHANCE_YOUR_CALM)
            else:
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

    def _close_with_error(self, error: ErrorCode) -> None:
        """Send GOAWAY with an error code and close the connection, because the client misbehaved."""
        self._session.send_goaway(self._session.highest_stream_id, error)
        self._close()

    # Input.

    def dataReceived(self, data: bytes) -> None:
        if self._state is State.CLOSING:
            return
        self._is_reading = True
        try:
            new_streams = self._handle_events(data)
        except ProtocolError as error:
            self._close_with_error(error.code)
            return
        finally:
            self._is_reading = False
        self._pump()
        # Start streams last, so that a small body sent with its headers is buffered before the route runs.
        if new_streams:
            self._context.batcher.start(partial(_start_all, new_streams))
        self._schedule_flush()

    def _handle_events(self, data: bytes) -> list[Stream]:
        """Handle received data, and return the streams that it opened."""
        new_streams, has_window_update = [], False
        for event in self._session.receive(data):
            if isinstance(event, RequestReceived):
                if (stream := self._request_received(event)) is not None:
                    new_streams.append(stream)
            elif isinstance(event, DataReceived):
                self._data_received(event)
            elif isinstance(event, WindowUpdated):
                has_window_update = True
            elif isinstance(event, StreamReset):
                self._stream_reset(event.stream_id)
            elif isinstance(event, OverheadReceived):
                has_window_update = True
                self._count_overhead_frame()
            elif isinstance(event, GoAwayReceived):
                self._goaway_received()
            if self._state is State.CLOSING:
                break
        if has_window_update:
            self._unblock_streams()
        return new_streams

    def _request_received(self, event: RequestReceived) -> Stream | None:
        stream_id, has_body = event.stream_id, event.has_body
        # After GOAWAY, the client retries the request on another connection, so serving it would execute it twice.
        if self._final_goaway_sent or not has_room(self._streams.values()):
            self.reset(stream_id, ResetReason.REFUSED)
            self._count_reset()
            return None
        self._idle_timer.stop()
        stream = self._streams[stream_id] = Stream(self, self._context, stream_id, has_body=has_body)
        if has_body:
            self._windows.add(stream_id)
        try:
            head = request_head(event.fields, has_body)
            if self._refusal is not None:
                stream.reject(self._refusal(), head.path, head.method)
                return None
            stream.begin_exchange(head)
        except CallFSError as error:
            stream.reject(error)
            return None
        return stream

    def _data_received(self, event: DataReceived) -> None:
        self._windows.receive(event.stream_id, len(event.data) + event.padding_bytes)
        self._release_credit(event.padding_bytes, event.stream_id, was_read=False)
        if event.data or event.is_last:
            self._streams[event.stream_id].received(event.data, event.is_last)
        else:
            self._count_overhead_frame()

    def _stream_reset(self, stream_id: int) -> None:
        self._count_reset()
        stream = self._streams.get(stream_id)
        if stream is not None:
            stream.lost()

    def _goaway_received(self) -> None:
        """Handle the client's GOAWAY. It starts no new requests but still expects its pending responses."""
        if self._state is State.SERVING:
            self._state = State.DRAINING
        self._close_if_done()

    def _count_reset(self) -> None:
        if not self._resets.count(self._context.clock.seconds()):
            return
        if self._has_too_many_resets:
            self._close_with_error(ErrorCode.ENHANCE_YOUR_CALM)
            return
        self._has_too_many_resets, self._resets = True, FloodGuard(MAX_LATE_RESETS)
        self._state = State.DRAINING
        if self._final_goaway_call is not None:
            self._final_goaway_call.cancel()
        self._send_final_goaway()

    def _count_overhead_frame(self) -> None:
        if self._overhead_frames.count(self._context.clock.seconds()):
            self._close_with_error(ErrorCode.ENHANCE_YOUR_CALM)

    # Methods called by streams.

    def send_headers(self, stream_id: int, fields: list[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""
        if not is_last:
            self._context.memory.limit_unsent(self._socket)
        self._session.send_headers(stream_id, fields, is_last)
        self._schedule_flush()

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`."""
        if (stream := self._streams.pop(stream_id, None)) is not None:
            # Move the stream to the end, so that it is served last when the connection window reopens.
            self._streams[stream_id] = stream
        self._session.send_data(stream_id, data, is_last)
        self._schedule_flush()

    def send_window(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent now."""
        return self._session.send_window(stream_id)

    def reset(self, stream_id: int, reason: ResetReason) -> None:
        """Reset a stream with RST_STREAM."""
        self._session.send_reset(stream_id, _RESET_ERROR_CODES[reason])
        self._schedule_flush()

    def release_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        stream = self._streams.get(stream_id)
        self._release_credit(count, stream_id, was_read=stream is not None and not stream.discards_body)

    def _release_credit(self, count: int, stream_id: int, *, was_read: bool) -> None:
        if count:
            self._session.send_window_update(stream_id, self._windows.release(stream_id, count, was_read=was_read))
            self._schedule_flush()

    def release_connection_credit(self, count: int) -> None:
        """Do nothing, because the connection's window is refilled on receipt."""

    def enlarge_window(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""
        underlying_transport(self.transport).bufferSize = _UPLOAD_READ_BYTES
        self._session.send_window_update(stream.id, self._windows.enlarge(stream.id))
        self._schedule_flush()

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""
        if not stream.is_finished or self._streams.pop(stream.id, None) is None:
            return
        self._windows.remove(stream.id)
        if not self._streams and self._state is State.SERVING:
            self._idle_timer.start(self._context.settings.read_timeout_seconds)
        self._close_if_done()

    async def wait_until_acked(self, stream_id: int) -> bool:
        """
        Wait for the whole connection, because TCP has no per-stream acknowledgments.

        See :func:`callfs.runtime.tcp.wait_until_acked`.
        """
        self._flush()
        return await wait_until_acked(self.transport, self._context.clock)

    # Output.

    def schedule(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` puts it at the front of the queue."""
        if not stream.is_blocked and stream not in self._send_queue:
            if first:
                self._send_queue.appendleft(stream)
            else:
                self._send_queue.append(stream)
        self._pump()

    def _unblock_streams(self) -> None:
        for stream in self._streams.values():
            # If the stream's own window is still exhausted, its write timeout must keep running.
            if stream.is_blocked and self.send_window(stream.id) > 0:
                stream.window_opened()
                self._send_queue.append(stream)

    def _pump(self) -> None:
        if self._is_pumping or self._is_reading:
            return
        self._is_pumping = True
        try:
            while self._send_queue and not self._is_blocked and self._state is not State.CLOSING:
                stream = self._send_queue.popleft()
                if stream.send_queued() and stream not in self._send_queue:
                    self._send_queue.append(stream)
        finally:
            self._is_pumping = False

    def _schedule_flush(self) -> None:
        if self._session.output_bytes >= MAX_BATCHED_BYTES:
            self._flush()
        elif self._session.output_bytes and not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._context.batcher.respond(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        data = self._session.take_output()
        if data and self._state is not State.CLOSING:
            self._context.batcher.flush_reports()
            self.transport.write(data)
            if self._context.memory.has_small_buffers:
                pause_if_buffered(self.transport)

    def pauseProducing(self) -> None:
        """Start the write timeout. Twisted calls this when the transport's buffer is full."""
        if not self._is_blocked:  # Twisted repeats the call for every write, such as the reply to a PING
            self._is_blocked = True
            self._write_timer.start(self._context.settings.write_timeout_seconds)

    def resumeProducing(self) -> None:
        """Resume sending. Twisted calls this when the transport's buffer is empty."""
        self._is_blocked = False
        self._write_timer.stop()
        self._pump()

    def stopProducing(self) -> None:
        """Do nothing. The lost connection is handled in :meth:`connectionLost`."""

    def _count_acked(self) -> int:
        """Return the number of bytes that the client has acknowledged."""
        return 0 if self._socket is None else bytes_acked(self._socket) or 0


def _start_all(streams: list[Stream]) -> None:
    for stream in streams:
        stream.start()
