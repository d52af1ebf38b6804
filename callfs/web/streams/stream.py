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

from __future__ import annotations

from collections import deque
from typing import Protocol

from twisted.internet.defer import Deferred

from callfs.errors import BadRequest, CallFSError, RequestTimeout
from callfs.runtime.deferreds import returns_deferred
from callfs.web.http.access_log import report_refusal
from callfs.web.http.context import Context
from callfs.web.http.exchange import REQUEST_ID_BYTES, Exchange, error_as_response
from callfs.web.http.headers import header_fields, lower_case, static_fields
from callfs.web.http.idle_timer import IdleTimer, ReaderTimer
from callfs.web.http.request_body import BodyStream
from callfs.web.http.request_head import RequestHead
from callfs.web.http.response_body import SMALL_BODY_BYTES, ResponseHead, head_of, send_at_once
from callfs.web.streams.framed import Framed
from callfs.web.streams.reset import Reset

MAX_STREAMS = 100
"""The maximum number of concurrent requests. Each counts until its exchange ends, even if the client reset it."""

QUEUE_BYTES = 256 * 1024
"""The amount of queued response data at which the route has to wait."""

TURN_BYTES = 64 * 1024
"""The maximum number of bytes that a stream sends before yielding to the next stream."""

RESET_AFTER_SECONDS = 0.5
"""
The delay between a response and the reset that declines the rest of the request body (RFC 9113, section 8.1). If
both arrive together, curl 7.88 discards the unread response.
"""

_NO_LENGTH = 204


class Connection(Protocol):
    """The interface that a stream needs from its connection."""

    peer_host: str

    def send_headers(self, stream_id: int, fields: list[tuple[str, str]], is_last: bool) -> None:
        """Send the headers of an interim or final response."""

    def send_data(self, stream_id: int, data: bytes | memoryview, is_last: bool) -> None:
        """Send data, which must fit within :meth:`send_window`."""

    def credit(self, stream_id: int) -> int:
        """Return the maximum number of bytes that can be sent in the next frame."""

    def has_data(self, stream: Stream, first: bool = False) -> None:
        """Schedule a stream for sending. ``first`` puts it at the front of the queue."""

    def reset(self, stream_id: int, why: Reset) -> None:
        """Reset a stream."""

    def widen(self, stream: Stream) -> None:
        """Enlarge a stream's receive window, unless too many streams already have a large one."""

    def give_credit(self, count: int, stream_id: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""

    def throw_away(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""

    def stream_ended(self, stream: Stream) -> None:
        """Remove a stream once its exchange has ended and its send queue is closed."""

    async def all_taken(self, stream_id: int) -> bool:
        """Wait until the client has acknowledged all data sent. Return false if it never will."""


class Stream(Framed):
    """
    One request and its response.

    A stream is both the :class:`callfs.web.http.exchange.ExchangeTransport` of its exchange and the source of the
    request body.

    :param connection: the connection that sends this stream's frames.
    :param has_body: whether more frames follow the request headers.
    """

    def __init__(self, connection: Connection, context: Context, stream_id: int, *, has_body: bool) -> None:
        self.id = stream_id
        self.peer_host = connection.peer_host
        self.secure = True
        self.bytes_sent = 0
        self.begun = False
        self.was_cut = False
        self.is_waiting = False
        """Whether the stream has data to send but is blocked by flow control."""

        self._connection = connection
        self._context = context
        self._head: RequestHead | None = None
        self._exchange: Exchange | None = None
        self._is_started = False
        self._declared: int | None = None
        self._received = 0
        self._request_over = not has_body
        self._fields: list[tuple[str, str]] | None = None
        self._queue: deque[memoryview] = deque()
        self._queued = 0
        self._owed: int | None = None
        self._complete = False
        self._sent_whole = False
        self._closed = False
        self._room: Deferred[None] | None = None
        self._out: Deferred[None] = Deferred()
        self._read_timer = IdleTimer(context.clock, self._read_expired)
        self._write_timer = ReaderTimer(
            context.clock, self.abort, lambda: self.bytes_sent - self._queued, context.settings.slowest_reader
        )

    # Request.

    def begin_exchange(self, head: RequestHead) -> None:
        """Create the exchange. Call :meth:`start` after handling all events that arrived with the head."""
        self._head = head
        self._declared = head.body_length
        self._exchange = Exchange(self._context, self, head, BodyStream(head.body_length, self))

    def start(self) -> None:
        """Start handling the request."""
        if self._exchange is not None:
            self._is_started = True
            self._exchange.start()

    def refuse(self, error: CallFSError) -> None:
        """Send an error response for an unacceptable request. Other streams are unaffected."""
        request_id = self._context.token_bytes(REQUEST_ID_BYTES).hex()
        response = error_as_response(error)
        send_at_once(self, head_of(response, request_id, ""))
        report_refusal(self._context, request_id, response.status, self.bytes_sent, self.peer_host)
        self.exchange_ended()

    def received(self, data: bytes, last: bool) -> None:
        """Handle request body data, discarding it if it is no longer needed."""
        if self._sent_whole:
            self._connection.throw_away(len(data))
            self._request_over = self._request_over or last
            if last:
                self._end()
            return
        if self._exchange is None or self._request_over:
            self.taken(len(data))
            return
        self._received += len(data)
        body = self._exchange.body
        if self._declared is not None and self._received > self._declared:
            self.taken(len(data))
            self._end_body(BadRequest("the body is longer than its Content-Length"))
        elif last and self._declared is not None and self._received < self._declared:
            self.taken(len(data))
            self._end_body(BadRequest("the request ended before its body was complete"))
        else:
            self._request_over = last
            body.received(data, last)

    def request_ended(self) -> None:
        """Handle the end of the request."""
        if not self._request_over:
            self.received(b"", True)

    def _end_body(self, error: CallFSError) -> None:
        self._request_over = True
        if self._exchange is not None:
            self._exchange.body.fail(error)

    def lost(self) -> None:
        """Handle a reset by the client or the loss of the connection."""
        if not self._closed:
            self._close()
            if not self._is_started and self._exchange is not None:
                self._exchange.body.discard()
                self._exchange = None
            self._tell_exchange()

    def _tell_exchange(self) -> None:
        if self._exchange is not None:
            self._exchange.connection_lost()
        else:
            self._connection.stream_ended(self)

    # Implementation of callfs.web.http.request_body.BodySource.

    def ask_for_body(self) -> None:
        """Respond to ``Expect: 100-continue`` and enlarge the receive window, because the route needs the body."""
        if self._closed or self._request_over:
            return
        if self._head is not None and self._head.expects_continue and not self._received and not self.begun:
            self._connection.send_headers(self.id, [(":status", "100")], False)
        self._connection.widen(self)

    def pause_body(self) -> None:
        """Do nothing. Flow control throttles the client."""

    def resume_body(self) -> None:
        """Do nothing; see :meth:`pause_body`."""

    def taken(self, count: int) -> None:
        """Return ``count`` bytes of flow-control credit to the client."""
        self._connection.give_credit(count, self.id)

    def wait_for_body(self, waiting: bool) -> None:
        """Run the read timeout only while the route is waiting for data."""
        if waiting and not self._closed:
            self._read_timer.start(self._context.settings.read_timeout_seconds)
        elif not self._sent_whole:
            self._read_timer.stop()

    def _read_expired(self) -> None:
        if self._sent_whole:
            self._connection.reset(self.id, Reset.UNWANTED)
            self._end()
            return
        self._end_body(RequestTimeout("timed out waiting for the request body"))

    # Implementation of callfs.web.http.response_body.ResponseStream.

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
        if head.length is not None and response.status != _NO_LENGTH:
            fields.append(("content-length", str(head.length)))
        self._owed = head.length if head.has_body else 0
        self.begun = True
        self._fields = fields
        self._enqueue(first)

    def write(self, data: bytes) -> None:
        """Queue more body data."""
        self._enqueue(data)
        self._connection.has_data(self)

    def _enqueue(self, data: bytes) -> None:
        if self._closed or not data:
            return
        self.bytes_sent += len(data)
        self._queued += len(data)
        if self._owed is not None:
            self._owed -= len(data)
        self._queue.append(memoryview(data))

    def drained(self) -> Deferred[None] | None:
        """Return a Deferred that fires when more data can be written, or ``None`` if it already can."""
        self._connection.has_data(self)
        if self._queued < QUEUE_BYTES or self._closed:
            return None
        self._room = Deferred()
        return self._room

    def end(self) -> None:
        """Mark the body as complete. Reset the stream if the body does not match its declared length."""
        if self._owed:
            self.abort()
            return
        self._complete = True
        self._connection.has_data(self, first=self.bytes_sent <= SMALL_BODY_BYTES)

    @returns_deferred
    async def taken_whole(self) -> bool:
        """Fire with true once the client has acknowledged the last byte, or with false if it never will."""
        await self._out
        return self._sent_whole and await self._connection.all_taken(self.id)

    def abort(self) -> None:
        """Reset the stream, so that the client cannot mistake a partial response for a complete one."""
        if self._closed:
            return
        self.was_cut = True
        self._connection.reset(self.id, Reset.FAILED if self._exchange else Reset.CANCELLED)
        self._close()
        # Notify the exchange later, because it may be the caller.
        self._context.clock.callLater(0, self._tell_exchange)

    def exchange_ended(self) -> None:
        """Handle the end of the exchange. Queued data is still sent."""
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.body.discard()
        if not self._complete:
            self.abort()
        self._connection.stream_ended(self)

    @property
    def is_over(self) -> bool:
        """Whether the exchange has ended and nothing remains to be sent."""
        return self._closed and self._exchange is None

    # Output scheduling.

    def take_turn(self) -> bool:
        """Send up to :data:`QUANTUM_BYTES` from the queue, and return whether the stream can send more."""
        if self._closed or self._sent_whole or not self.begun:
            return False
        self._send_fields()
        credit = TURN_BYTES
        while self._queue and credit > 0:
            room = min(credit, self._connection.credit(self.id))
            if room <= 0:
                self._wait_for_credit()
                return False
            piece = self._queue.popleft()
            if len(piece) > room:
                self._queue.appendleft(piece[room:])
                piece = piece[:room]
            credit -= len(piece)
            self._queued -= len(piece)
            last = self._complete and not self._queue
            self._connection.send_data(self.id, piece, last)
            if last:
                self._all_sent()
        self._make_room()
        if self._complete and not self._queue and not self._sent_whole:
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

    def _wait_for_credit(self) -> None:
        if not self.is_waiting:
            self.is_waiting = True
            self._write_timer.start(self._context.settings.write_timeout_seconds)
        self._make_room()

    def credit_came(self) -> None:
        """Unblock the stream because its send window has reopened."""
        self.is_waiting = False
        self._write_timer.stop()

    def _make_room(self) -> None:
        if self._queued < QUEUE_BYTES:
            room, self._room = self._room, None
            if room is not None and not room.called:
                room.callback(None)

    def _all_sent(self) -> None:
        self._sent_whole = True
        self._write_timer.stop()
        if not self._out.called:
            self._out.callback(None)
        if self._request_over:
            self._end()
        else:
            self._read_timer.start(RESET_AFTER_SECONDS)

    def _end(self) -> None:
        self._close()
        self._connection.stream_ended(self)

    def _close(self) -> None:
        self._closed = True
        self.is_waiting = False
        self._queue.clear()
        self._queued = 0
        self._read_timer.close()
        self._write_timer.close()
        if not self._out.called:
            self._out.callback(None)
