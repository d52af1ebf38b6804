"""
One request and its response on a multiplexed connection.

The two directions end independently:

=========  ====================================================  ===============================================
Direction  Data flow                                             Ends with
=========  ====================================================  ===============================================
request    into the body buffer, within the receive window       END_STREAM, a reset, or the end of the exchange
response   from the queue, round-robin, within the send window   END_STREAM once the queue is empty, or a reset
=========  ====================================================  ===============================================

A stream outlives its exchange until its queue has been sent.
"""

import enum
from collections import deque
from collections.abc import Collection
from typing import NoReturn, Protocol

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import DetachedSocket
from callfs.backends.sidecars import Checksums
from callfs.errors import BadRequest, CallFSError, RequestTimeout
from callfs.runtime.deferreds import returns_deferred
from callfs.web.server.http.access_log import report_rejection
from callfs.web.server.http.context import Context
from callfs.web.server.http.exchange import REQUEST_ID_BYTES, Exchange
from callfs.web.server.http.front_end import Upgraded
from callfs.web.server.http.headers import header_fields, lower_case, static_fields
from callfs.web.server.http.idle_timer import IdleTimer, SlowReaderTimer
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.request_head import RequestHead
from callfs.web.server.http.response_body import SMALL_BODY_BYTES, ResponseHead, head_of, try_send_immediately
from callfs.web.server.http.sendfile import Pace

MAX_STREAMS = 100
"""The maximum number of concurrent requests. One that the client has reset counts until its exchange ends."""

MAX_ANSWERED_STREAMS = 1000
"""The maximum number of further exchanges that have sent their response, and wait for its acknowledgment."""

MAX_QUEUED_BYTES = 256 * 1024
"""The amount of queued response data at which the route has to wait, unless buffers have shrunk."""

QUANTUM_BYTES = 256 * 1024
"""The maximum number of bytes that a stream sends before yielding to the next stream."""

RESET_AFTER_SECONDS = 0.5
"""
The delay between a response and the reset that declines the rest of the request body (RFC 9113, section 8.1). If
both arrive together, curl 7.88 discards the unread response.
"""

_NO_CONTENT = 204


class ResetReason(enum.Enum):
    """The reason for a stream reset. Each HTTP version maps it to its own error code."""

    UNWANTED = enum.auto()
    """The response is complete, and the rest of the request is not needed."""
    FAILED = enum.auto()
    """The response cannot be completed."""
    CANCELLED = enum.auto()
    """The request was canceled, or the client stopped reading the response for too long."""
    REFUSED = enum.auto()
    """The request was not processed, so the client may safely retry it on another connection."""


class Connection(Protocol):
    """The interface that a stream needs from its connection."""

    peer_host: str

    def send_headers(self, stream_id: int, fields: list[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`."""

    def send_window(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent now."""

    def schedule(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` puts it at the front of the queue."""

    def reset(self, stream_id: int, reason: ResetReason) -> None:
        """Reset a stream."""

    def enlarge_window(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""

    def release_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""

    def release_connection_credit(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""

    async def wait_until_acked(self, stream_id: int) -> bool:
        """Wait until the client has acknowledged all data sent. Return false if it never will."""


class Stream:
    """
    One request and its response.

    A stream is both the :class:`callfs.web.server.http.exchange.ExchangeTransport` of its exchange and the source
    of the request body.

    :param connection: the connection that sends this stream's frames.
    :param has_body: whether more frames follow the request headers.
    """

    def __init__(self, connection: Connection, context: Context, stream_id: int, *, has_body: bool) -> None:
        self.id = stream_id
        self.peer_host = connection.peer_host
        self.secure = True
        self.bytes_sent = 0
        self.headers_sent = False
        self.was_aborted = False
        self.is_blocked = False
        """Whether the stream has data to send but is blocked by flow control."""

        self._connection = connection
        self._context = context
        self._head: RequestHead | None = None
        self._exchange: Exchange | None = None
        self._is_started = False
        self._declared_length: int | None = None
        self._received = 0
        self._request_ended = not has_body
        """Whether the client has ended the request."""
        self._has_body_failed = False
        self._fields: list[tuple[str, str]] | None = None
        self._queue: deque[memoryview] = deque()
        self._queued = 0
        self._remaining: int | None = None
        self._complete = False
        self._fully_sent = False
        self._closed = False
        self._drain_waiter: Deferred[None] | None = None
        self._sending_done: Deferred[None] = Deferred()
        self._read_timer = IdleTimer(context.clock, self._read_timed_out)
        self._write_timer = SlowReaderTimer(
            context.clock, self.abort, lambda: self.bytes_sent - self._queued, context.settings.min_read_rate
        )

    # Request.

    def begin_exchange(self, head: RequestHead) -> None:
        """Create the exchange. Call :meth:`start` after handling all events that arrived with the head."""
        self._head = head
        self._declared_length = head.body_length
        self._exchange = Exchange(self._context, self, head, BodyStream(head.body_length, self))

    def start(self) -> None:
        """Start handling the request."""
        if self._exchange is not None:
            self._is_started = True
            if not self._exchange.offer_to_short_path():
                self._exchange.start()

    def reject(self, error: CallFSError, path: str = "", method: str = "") -> None:
        """Send an error response for an unacceptable request. Other streams are unaffected."""
        request_id = self._context.token_bytes(REQUEST_ID_BYTES).hex()
        response = self._context.front_ends.refusal(error, request_id, method, path)
        try_send_immediately(self, head_of(response, request_id, ""))
        report_rejection(self._context, request_id, response.status, self.bytes_sent, self.peer_host, error.message)
        self.exchange_ended()

    def received(self, data: bytes, last: bool) -> None:
        """Handle request body data, discarding it if it is no longer needed."""
        self._request_ended = self._request_ended or last
        if self._fully_sent:
            self._connection.release_connection_credit(len(data))
            if last:
                self._end()
            return
        if self._exchange is None or self.discards_body:
            self.consumed(len(data))
            return
        self._received += len(data)
        body = self._exchange.body
        if self._declared_length is not None and self._received > self._declared_length:
            self.consumed(len(data))
            self._fail_body(BadRequest("the body is longer than its Content-Length"))
        elif last and self._declared_length is not None and self._received < self._declared_length:
            self.consumed(len(data))
            self._fail_body(BadRequest("the request ended before its body was complete"))
        else:
            body.received(data, last)

    @property
    def discards_body(self) -> bool:
        """Whether no route will read any more of the request body."""
        return self._exchange is None or self._has_body_failed or self._closed

    def _fail_body(self, error: CallFSError) -> None:
        self._has_body_failed = True
        if self._exchange is not None:
            self._exchange.body.fail(error)

    def lost(self) -> None:
        """Handle a reset by the client or the loss of the connection."""
        if not self._closed:
            self._close()
            if not self._is_started and self._exchange is not None:
                self._exchange.body.discard()
                self._exchange = None
            self._notify_exchange()

    def _notify_exchange(self) -> None:
        if self._exchange is not None:
            self._exchange.connection_lost()
        else:
            self._connection.stream_ended(self)

    # Implementation of callfs.web.server.http.request_body.BodySource.

    def body_requested(self) -> None:
        """Respond to ``Expect: 100-continue`` and enlarge the receive window, because the route needs the body."""
        if self._closed or self._request_ended or self._has_body_failed:
            return
        if self._head is not None and self._head.expects_continue and not self._received and not self.headers_sent:
            self._connection.send_headers(self.id, [(":status", "100")], False)
        self._connection.enlarge_window(self)

    def pause_body(self) -> None:
        """Do nothing. Flow control throttles the client."""

    def resume_body(self) -> None:
        """Do nothing; see :meth:`pause_body`."""

    def consumed(self, count: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        self._connection.release_credit(count, self.id)

    def set_waiting_for_body(self, waiting: bool) -> None:
        """Run the read timeout only while the route is waiting for data."""
        if waiting and not self._closed:
            self._read_timer.start(self._context.settings.read_timeout_seconds)
        elif not self._fully_sent:
            self._read_timer.stop()

    def _read_timed_out(self) -> None:
        if self._fully_sent:
            self._connection.reset(self.id, ResetReason.UNWANTED)
            self._end()
            return
        self._fail_body(RequestTimeout("timed out waiting for the request body"))

    # Implementation of callfs.web.server.http.response_body.ResponseStream.

    def begin(self, head: ResponseHead, first: bytes = b"") -> None:
        """Queue the headers and the start of the body."""
        response = head.response
        security = self._context.transport_security(True)
        alternative = self._context.alternative_service(True, self.peer_host)
        fields = [
            (":status", str(response.status)),
            ("date", self._context.date()),
            *lower_case(static_fields(response.policy, security, alternative)),
            ("x-request-id", head.request_id),
            *header_fields(response.headers),
        ]
        if head.length is not None and response.status != _NO_CONTENT:
            fields.append(("content-length", str(head.length)))
        self._remaining = head.length if head.has_body else 0
        self.headers_sent = True
        self._fields = fields
        self._enqueue(first)

    def write(self, data: bytes) -> None:
        """Queue more body data."""
        self._enqueue(data)
        self._connection.schedule(self)

    def _enqueue(self, data: bytes) -> None:
        if self._closed or not data:
            return
        self.bytes_sent += len(data)
        self._queued += len(data)
        if self._remaining is not None:
            self._remaining -= len(data)
        self._queue.append(memoryview(data))

    def drained(self) -> Deferred[None] | None:
        """Return a Deferred that fires when more data can be written, or ``None`` if it already can."""
        self._connection.schedule(self)
        if self._has_room or self._closed:
            return None
        self._drain_waiter = Deferred()
        return self._drain_waiter

    @property
    def _has_room(self) -> bool:
        return self._queued < min(MAX_QUEUED_BYTES, self._context.memory.buffer_bytes)

    def end(self) -> None:
        """Mark the body as complete. Reset the stream if the body does not match its declared length."""
        if self._remaining:
            self.abort()
            return
        self._complete = True
        self._connection.schedule(self, first=self.bytes_sent <= SMALL_BODY_BYTES)

    @returns_deferred
    async def wait_until_acked(self) -> bool:
        """Fire with true once the client has acknowledged the last byte, or with false if it never will."""
        await self._sending_done
        return self._fully_sent and await self._connection.wait_until_acked(self.id)

    def abort(self) -> None:
        """Reset the stream, so that the client cannot mistake a partial response for a complete one."""
        if self._closed:
            return
        self.was_aborted = True
        self._connection.reset(self.id, ResetReason.FAILED if self._exchange else ResetReason.CANCELLED)
        self._close()
        # Notify the exchange later, because it may be the caller.
        self._context.clock.callLater(0, self._notify_exchange)

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the connection accepts more data."""
        return self.bytes_sent

    def has_left(self) -> bool:
        """Return whether the stream is closed."""
        return self._closed

    def round_trip_seconds(self) -> float:
        """Return 0, because a reset never waits behind the body."""
        return 0.0

    def send_file(
        self, descriptor: int, start: int, length: int, checksums: Checksums | None, pace: Pace
    ) -> Deferred[int] | None:
        """Return ``None``, because framed output cannot use ``sendfile``."""
        return None

    def can_splice(self) -> bool:
        """Return false, because framed output cannot use ``splice``."""
        return False

    def send_socket(self, source: DetachedSocket, length: int, pace: Pace) -> Deferred[int] | None:
        """Return ``None``, because framed output cannot use ``splice``."""
        return None

    def hand_over(self, upgraded: Upgraded) -> NoReturn:
        """Raise, because only HTTP/1.1 has upgrades."""
        raise NotImplementedError

    def exchange_ended(self) -> None:
        """Handle the end of the exchange. Queued data is still sent."""
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.body.discard()
        if not self._complete:
            self.abort()
        self._connection.stream_ended(self)

    @property
    def is_finished(self) -> bool:
        """Whether the exchange has ended and nothing remains to be sent."""
        return self._closed and self._exchange is None

    @property
    def is_answered(self) -> bool:
        """Whether the stream was closed after its whole response, so that the client no longer counts it."""
        return self._closed and self._fully_sent

    # Output scheduling.

    def send_queued(self) -> bool:
        """Send up to :data:`QUANTUM_BYTES` from the queue, and return whether the stream can send more."""
        if self._closed or self._fully_sent or not self.headers_sent:
            return False
        self._send_fields()
        budget = QUANTUM_BYTES
        while self._queue and budget > 0:
            window = min(budget, self._connection.send_window(self.id))
            if window <= 0:
                self._wait_for_window()
                return False
            chunk = self._queue.popleft()
            if len(chunk) > window:
                self._queue.appendleft(chunk[window:])
                chunk = chunk[:window]
            budget -= len(chunk)
            self._queued -= len(chunk)
            last = self._complete and not self._queue
            self._connection.send_data(self.id, chunk, last)
            if last:
                self._all_sent()
        self._wake_writer()
        if self._complete and not self._queue and not self._fully_sent:
            self._connection.send_data(self.id, b"", True)
            self._all_sent()
        return bool(self._queue)

    def _send_fields(self) -> None:
        if self._fields is not None:
            fields, self._fields = self._fields, None
            ends = self._complete and not self._queue
            self._connection.send_headers(self.id, fields, ends)
            if ends:
                self._all_sent()

    def _wait_for_window(self) -> None:
        if not self.is_blocked:
            self.is_blocked = True
            self._write_timer.start(self._context.settings.write_timeout_seconds)
        self._wake_writer()

    def window_opened(self) -> None:
        """Unblock the stream because its send window has reopened."""
        self.is_blocked = False
        self._write_timer.stop()

    def _wake_writer(self) -> None:
        if self._has_room:
            waiter, self._drain_waiter = self._drain_waiter, None
            if waiter is not None and not waiter.called:
                waiter.callback(None)

    def _all_sent(self) -> None:
        self._fully_sent = True
        self._write_timer.stop()
        if not self._sending_done.called:
            self._sending_done.callback(None)
        if self._request_ended:
            self._end()
        else:
            self._read_timer.start(RESET_AFTER_SECONDS)

    def _end(self) -> None:
        self._close()
        self._connection.stream_ended(self)

    def _close(self) -> None:
        self._closed = True
        self.is_blocked = False
        self._queue.clear()
        self._queued = 0
        self._read_timer.close()
        self._write_timer.close()
        if not self._sending_done.called:
            self._sending_done.callback(None)


def has_room(streams: Collection[Stream]) -> bool:
    """Return whether a connection with these streams accepts another (RFC 9113, section 5.1.2)."""
    excess = len(streams) - MAX_STREAMS
    return excess < 0 or excess < min(MAX_ANSWERED_STREAMS, sum(stream.is_answered for stream in streams))
