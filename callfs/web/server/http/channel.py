"""
An HTTP/1 connection, which reads and dispatches requests one at a time and in order.

=========  ==========================  =============================================  ==========================
State      Incoming data               Timeout                                        Next state
=========  ==========================  =============================================  ==========================
HEAD       the next request head       read timeout, for the whole head once begun    BODY or BUSY
BODY       the current request body    read timeout, while the route awaits data      BUSY, once it is complete
BUSY       buffered, up to 64 KiB      none, because the server is working            HEAD, LINGER or CLOSED
LINGER     discarded                   2 s in total                                   CLOSED
UPGRADED   passed to the new protocol  set by that protocol                           CLOSED
CLOSED     discarded
=========  ==========================  =============================================  ==========================

In every state, the write timeout runs while the transport's send buffer is full.

A request with a small body starts when that has arrived, or after a brief grace period. If the body is complete
before the sender is authenticated, nothing has to be checked a second time.
"""

import enum
import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from twisted.internet.interfaces import IDelayedCall, IHalfCloseableProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import BadRequest, CallFSError, RequestTimeout
from callfs.fs.write.spec import MAX_COLLECTED_BYTES
from callfs.runtime.arrivals import BufferedArrivals, follow_arrivals, was_reset
from callfs.runtime.tcp import (
    buffered_bytes,
    has_peer_closed,
    round_trip_seconds,
    set_survives_reset,
    underlying_transport,
)
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.web.server.http.access_log import report_rejection
from callfs.web.server.http.context import Context
from callfs.web.server.http.exchange import REQUEST_ID_BYTES, Exchange
from callfs.web.server.http.framing import BodyDecoder, FixedLengthDecoder
from callfs.web.server.http.front_end import Upgraded
from callfs.web.server.http.idle_timer import IdleTimer
from callfs.web.server.http.parser import HTTP1Head, find_head, make_decoder, parse_head
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.response_body import head_of
from callfs.web.server.http.tls_negotiator import TLS_RECORD
from callfs.web.server.http.writer import CONTINUE, ResponseWriter

_log = Logger()

BODY_GRACE_SECONDS = 0.1
"""How long a request waits for its small body before it starts without it. Arriving data does not extend this."""

_READ_BYTES = 64 * 1024
_BODY_READ_BYTES = 256 * 1024
_MAX_PIPELINED_BYTES = 64 * 1024
_EMPTY_LINES = re.compile(rb"(?:\r\n)+")
_READING_METHODS = ("GET", "HEAD")
_WRITING_METHODS = ("PUT", "DELETE")
"""ffmpeg sends these without reading the responses. Its close is then a reset, which must not discard them."""


class State(enum.Enum):
    """The connection state, which determines how incoming bytes are handled; see the module docstring."""

    HEAD = enum.auto()
    BODY = enum.auto()
    BUSY = enum.auto()
    LINGER = enum.auto()
    UPGRADED = enum.auto()
    CLOSED = enum.auto()


# Each request checks the state about twenty times, and looking up an enum member is slow.
_HEAD, _BODY, _BUSY, _LINGER, _UPGRADED, _CLOSED = State


def _is_streamed_upload(head: HTTP1Head) -> bool:
    return head.method == "PUT" and head.body_length is None and not head.expects_continue


@implementer(IHalfCloseableProtocol)
class Channel(ResponseWriter):
    """
    One HTTP/1 connection of a site.

    :param on_closed: called when the connection is lost.
    :param secure: whether the connection uses TLS.
    """

    def __init__(self, context: Context, on_closed: Callable[[Channel], object], *, secure: bool = False) -> None:
        super().__init__(context)
        self.secure = secure
        self._on_closed = on_closed
        self._state = _HEAD
        self._input = b""
        self._arrivals = BufferedArrivals()
        self._searched = 0
        self._advancing = False
        self._reading = True
        self._read_closed = False
        self._body_paused = False
        self._should_reconnect = False
        self._take: Callable[[Any], bool] | None = None
        self._is_moving = False
        self._has_pipelined = False
        self._is_writing = True
        self._head: HTTP1Head | None = None
        self._decoder: BodyDecoder | None = None
        self._exchange: Exchange | None = None
        self._delayed_start: IDelayedCall | None = None
        self._upgraded: Upgraded | None = None
        self._read_timer = IdleTimer(context.clock, self._read_timed_out)

    # Connection lifecycle.

    def connectionMade(self) -> None:
        super().connectionMade()
        follow_arrivals(self.transport)
        set_survives_reset(self.transport, self._is_writing)
        self._read_timer.start(self._context.settings.read_timeout_seconds)

    def connectionLost(self, reason: Failure | None = None) -> None:
        super().connectionLost(reason)
        self._state = _CLOSED
        self._read_timer.close()
        self._input = b""
        exchange, self._exchange = self._exchange, None
        if self._upgraded is not None:
            self._upgraded.protocol.connectionLost(reason)  # type: ignore[arg-type]
        if exchange is not None:
            if self._upgraded is not None:
                exchange.upgrade_ended()
            else:
                exchange.connection_lost()
                if self._end_grace():
                    exchange.start()  # only logs the request
        self._on_closed(self)

    def readConnectionLost(self) -> None:
        """
        Handle a half-close by the client. It may still be reading, so a complete request still gets a response.
        """
        self._read_closed = True
        self._reading = False
        if self._state is _BODY and was_reset(self.transport):
            self.transport.abortConnection()
        elif self._state is _BODY and self._exchange is not None:
            self._exchange.body_truncated()
            if self._end_grace():
                self._exchange.start()
        elif self._state is _UPGRADED:
            self._upgraded_read_lost()
        elif self._state is not _BUSY:
            self._close()
        elif self._exchange is not None:
            self._exchange.half_closed()

    def _upgraded_read_lost(self) -> None:
        """Forward a half-close to the upgraded protocol, or close the connection if it does not support that."""
        assert self._upgraded is not None
        protocol = self._upgraded.protocol
        if IHalfCloseableProtocol.providedBy(protocol):
            protocol.readConnectionLost()
        else:
            self.transport.loseConnection()

    def writeConnectionLost(self) -> None:
        """Ignore Twisted's notification that our own half-close took effect."""

    @property
    def is_idle(self) -> bool:
        """Whether the last response has finished and no new request has started."""
        return self._state is _HEAD and not self._input

    def close_gracefully(self) -> None:
        """Close the connection for shutdown: now if it is idle, otherwise after the current exchange."""
        if self.is_idle:
            self._close()

    def ask_to_reconnect(self) -> None:
        """
        Send ``Connection: close`` in the next response, unless the client has already pipelined another request.

        Closing is left to the client. ffmpeg ignores the header, and would lose its next upload without an error.
        """
        self._should_reconnect = True

    def ask_to_move(self, take: Callable[[Any], bool]) -> None:
        """
        Offer the transport to another process after the next response. The state of TLS cannot move.

        :param take: returns whether it has taken the transport. In that case, ``on_closed`` is never called.
        """
        if self._plain_socket is None:
            self.ask_to_reconnect()
        else:
            self._take = take

    def _move(self, take: Callable[[Any], bool]) -> None:
        self._is_moving = False
        self._flush_pending_response()
        transport = self.transport
        is_done = self.is_idle and not (buffered_bytes(transport) or transport.disconnecting or self._read_closed)
        if is_done and not self._context.closing and take(transport):
            self._on_closed = lambda _: None
            self.connectionLost()
        else:
            self._update_reading()

    # Input.

    def dataReceived(self, data: bytes) -> None:
        self._arrivals.received += len(data)
        if self._state is _BODY:
            self._feed(data)
        elif self._state is _UPGRADED:
            assert self._upgraded is not None
            self._upgraded.protocol.dataReceived(data)
        elif self._state in (_HEAD, _BUSY):
            is_first = self._state is _HEAD and not self._input
            if is_first and data.startswith(TLS_RECORD):
                self._reject_tls()
                return
            self._input += data
            self._advance()
            if is_first and self._state is _HEAD and self._input:
                # The rest of the head must arrive within one read timeout of its first byte.
                self._read_timer.start(self._context.settings.read_timeout_seconds)
        if self._input:
            self._arrivals.remember(self.transport, len(self._input))

    def _advance(self) -> None:
        """Process buffered requests until one is incomplete or has to wait."""
        if self._advancing:
            return
        self._advancing = True
        try:
            while self._state is _HEAD and self._input and not self.blocked and self._parse_next_head():
                pass
        finally:
            self._advancing = False
        if self._state is _HEAD and self._read_closed and not self.blocked:
            self._close()
        self._update_reading()

    def _parse_next_head(self) -> bool:
        """Parse a request head from the buffer and start its exchange. Return whether an exchange was started."""
        if self._input.startswith(b"\r\n") and (empty_lines := _EMPTY_LINES.match(self._input)) is not None:
            # RFC 9112, section 2.2: ignore empty lines before a request.
            self._input, self._searched = self._input[empty_lines.end() :], 0
        try:
            size = find_head(self._input, self._searched)
            if size is None:
                self._searched = len(self._input)
                return False
            head = parse_head(self._input[:size])
        except CallFSError as error:
            self._reject(error)
            return False
        rest, self._input, self._searched = self._input[size:], b"", 0
        self._begin_exchange(head, rest)
        return True

    def _begin_exchange(self, head: HTTP1Head, rest: bytes) -> None:
        self._read_timer.stop()
        self._head = head
        # A client that has fetched a large file tends to fetch another, which the short path would find in vain.
        may_be_short = self.bytes_sent <= SMALL_BYTES or head.method == "HEAD"
        self.reset_response(head.http_1_1)
        if self._held and not _is_streamed_upload(head):
            self._held.send_all()
        body = BodyStream(head.body_length, self)
        exchange = self._exchange = Exchange(self._context, self, head, body)
        if (head.method in _WRITING_METHODS) != self._is_writing:
            self._is_writing = not self._is_writing
            set_survives_reset(self.transport, self._is_writing)
        if head.method not in _READING_METHODS:
            exchange.note_arrival(self._arrivals.arrival_of(self.transport, len(head.raw) + len(rest)))
        if body.complete:
            self._state = _BUSY
            self._input = rest
            if self._read_closed:
                exchange.half_closed()
        elif head.body_length == len(rest):
            # A small body arrives together with its head.
            self._state = _BUSY
            body.received(rest, True)
        else:
            self._state = _BODY
            self._body_paused = False
            self._decoder = make_decoder(head.body_length)
            if head.body_length is None or head.body_length > _READ_BYTES:
                self._adapt_read_size()
            if rest:
                self._feed(rest)
            if self._read_closed and not body.complete:
                exchange.body_truncated()
        if body.complete and self._has_socket:
            if not (may_be_short and exchange.offer_to_short_path(None if rest else id(self))):
                self._context.batcher.start(exchange.start)
        elif self._has_socket and self._is_small_body_coming(head):
            self._delayed_start = self._context.clock.callLater(BODY_GRACE_SECONDS, exchange.start)
        else:
            exchange.start()

    def _is_small_body_coming(self, head: HTTP1Head) -> bool:
        if head.body_length is None or head.expects_continue or self._read_closed:
            return False
        # A resumable upload keeps the bytes that arrived before its connection was cut.
        return head.body_length <= MAX_COLLECTED_BYTES and "upload-offset" not in head.headers

    def _end_grace(self) -> bool:
        """Stop waiting for a small body. Return whether the exchange has yet to be started."""
        call, self._delayed_start = self._delayed_start, None
        if call is None or not call.active():
            return False
        call.cancel()
        return True

    def _feed(self, data: bytes) -> None:
        assert self._exchange is not None
        if self._decoder is None:
            # The body was malformed.
            return
        body = self._exchange.body
        try:
            content, rest = self._decoder.feed(data)
        except BadRequest as error:
            # The framing is lost. Report the error to the route; the connection closes after its response.
            self._decoder = None
            self.pause_body()
            body.fail(error)
            return
        complete = self._decoder.complete
        if complete:
            self._state = _BUSY
            self._decoder = None
            self._input = rest
            underlying_transport(self.transport).bufferSize = _READ_BYTES
            if self._end_grace():
                self._context.batcher.start(self._exchange.start)
        else:
            self._adapt_read_size()
        body.received(content, complete)

    def _adapt_read_size(self) -> None:
        memory = self._context.memory
        # While uploads are few, one read may fill the queue. OpenSSL would keep a buffer of that size for good,
        # and that many tiny chunks would stall the reactor.
        is_cheap = isinstance(self._decoder, FixedLengthDecoder) and not self.secure
        wanted = max(_BODY_READ_BYTES, memory.queue_bytes) if is_cheap else _BODY_READ_BYTES
        underlying_transport(self.transport).bufferSize = min(wanted, memory.read_bytes)

    def _update_reading(self) -> None:
        if self._state is _HEAD:
            should_read = not (self.blocked or self._is_moving)
        elif self._state is _BODY:
            should_read = not self._body_paused
        elif self._state is _BUSY:
            should_read = len(self._input) < _MAX_PIPELINED_BYTES
        else:
            should_read = self._state is _LINGER
        if should_read != self._reading and not self._read_closed and self._state not in (_CLOSED, _UPGRADED):
            self._reading = should_read
            if should_read:
                self.transport.resumeProducing()
            else:
                self.transport.pauseProducing()

    # Implementation of callfs.web.server.http.request_body.BodySource.

    def body_requested(self) -> None:
        """Respond to ``Expect: 100-continue``, unless the client has already started sending the body."""
        assert self._head is not None
        assert self._exchange is not None
        if self._head.expects_continue and self._exchange.body.bytes_received == 0 and not self.headers_sent:
            self.write_raw(CONTINUE)

    def pause_body(self) -> None:
        """Stop reading the body."""
        self._body_paused = True
        self._update_reading()

    def resume_body(self) -> None:
        """Resume reading the body."""
        self._body_paused = False
        self._update_reading()

    def consumed(self, count: int) -> None:
        """Do nothing. TCP flow control throttles the client while reading is paused."""

    def set_waiting_for_body(self, waiting: bool) -> None:
        """Run the read timeout only while the route is waiting for data."""
        if waiting and self._state is _BODY:
            self._read_timer.start(self._context.settings.read_timeout_seconds)
        else:
            self._read_timer.stop()

    # The client's presence.

    def has_left(self) -> bool:
        """Return whether the client has closed its side, which goes unnoticed while reading is paused."""
        return self._read_closed or (self._socket is not None and has_peer_closed(self._socket))

    def round_trip_seconds(self) -> float:
        """Return the connection's round-trip time, or 0 if it is unknown."""
        return round_trip_seconds(self._socket)

    # Transitions after a request.

    def must_close(self) -> bool:
        """Return whether the connection must close after the response that is about to start."""
        if self._head is None or self._exchange is None:
            return True
        return not self._head.keep_alive or self._context.closing or not self._exchange.body.complete

    def should_reconnect(self) -> bool:
        """See :meth:`ask_to_reconnect`."""
        return self._should_reconnect and not self._input

    def should_hold(self, status: int) -> bool:
        """Return whether a client has shown that it streams uploads without waiting for their responses."""
        if not (self._held or (self._input.lstrip(b"\r\n") and status < HTTPStatus.MULTIPLE_CHOICES)):
            return False
        return self._head is not None and _is_streamed_upload(self._head) and not self.close_after

    def input_progress(self) -> int | None:
        return self._arrivals.received if self._reading and self._state is not _BUSY else None

    def exchange_ended(self) -> None:
        exchange, self._exchange = self._exchange, None
        head, self._head = self._head, None
        self._decoder = self._delayed_start = None
        if self._state is _CLOSED or exchange is None or head is None:
            return
        if not self.complete:
            self.abort()
        elif not self.close_after:
            self._next_request()
        elif self._read_closed or (exchange.body.complete and not head.keep_alive and not self._input):
            self._close()
        else:
            exchange.body.discard()
            self._linger()

    def _next_request(self) -> None:
        self._state = _HEAD
        self._read_timer.start(self._context.settings.read_timeout_seconds)
        if self._input or self._read_closed or not self._reading or self.blocked:
            self._has_pipelined |= bool(self._input)
            self._advance()
        # A pipelining client could reset the connection on its way, and the other process could then not adopt it.
        if self._take is not None and self.is_idle and not self._has_pipelined:
            # The response may still wait for its batch. Until that is sent, the next request must stay unread.
            self._context.clock.callLater(0, self._move, self._take)
            self._take, self._is_moving = None, True
            self._update_reading()
        if self._context.closing:
            # The response head may have been sent before shutdown began, without "Connection: close".
            self.close_gracefully()

    def on_drained(self) -> None:
        """Start any pipelined request that was waiting for the send buffer to drain."""
        self._advance()

    def hand_over(self, upgraded: Upgraded) -> None:
        assert self._head is not None
        self._state = _UPGRADED
        self._upgraded = upgraded
        self._read_timer.stop()
        self.unregister_producer()
        if not self._reading and not self._read_closed:
            self._reading = True
            self.transport.resumeProducing()
        data, self._input = self._head.raw + self._input, b""
        upgraded.protocol.makeConnection(self.transport)
        upgraded.protocol.dataReceived(data)
        if self._read_closed:
            self._upgraded_read_lost()

    def _reject_tls(self) -> None:
        """Reject a TLS handshake in plain HTTP. Clients show the message or at least report a plain HTTP reply."""
        _log.warn(
            "{client_address} sent a TLS handshake to a plain HTTP port",
            event="wrong_scheme",
            client_address=self.peer_host,
        )
        self._reject(BadRequest("this port speaks plain HTTP, not TLS: begin the URL with http://"))

    def _reject(self, error: CallFSError) -> None:
        """Send an error response for an unparsable request, then close the connection."""
        self._input = b""
        self._read_timer.stop()
        self.reset_response(http_1_1=True)
        request_id = self._context.token_bytes(REQUEST_ID_BYTES).hex()
        response = self._context.front_ends.refusal(error, request_id)
        self.begin(head_of(response, request_id, ""), response.body if isinstance(response.body, bytes) else b"")
        self.end()
        report_rejection(self._context, request_id, response.status, self.bytes_sent, self.peer_host, error.message)
        self._linger()

    def _linger(self) -> None:
        """
        Start a lingering close, which discards incoming data for a short time.

        Closing with unread data would reset the connection, and a reset can destroy the response in flight (RFC
        9112, section 9.6).
        """
        self._state = _LINGER
        self._input = b""
        self.half_close()
        self._update_reading()
        self._read_timer.start(self._context.settings.linger_seconds)

    def _close(self) -> None:
        """Close the connection once all output has been sent."""
        if self._state is not _CLOSED:
            self._state = _CLOSED
            self._read_timer.stop()
            self.close_when_sent()

    def _read_timed_out(self) -> None:
        if self._state is _BODY and self._exchange is not None:
            self._exchange.body.fail(RequestTimeout("timed out waiting for the request body"))
        elif self._state is _HEAD and self._input and self.blocked:
            # Reading is paused because the client is not reading its responses. The write timeout covers that.
            self._read_timer.start(self._context.settings.read_timeout_seconds)
        elif self._state is _HEAD and self._input:
            self._reject(RequestTimeout("timed out waiting for the request headers"))
        else:
            self._close()
