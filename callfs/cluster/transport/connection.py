"""
A connection between two peers: framing, keep-alive, and both sides of the protocol.

The dialer sends messages and requests. The acceptor sends the responses on the same connection. Each side detects
an unresponsive peer within ``idle_seconds``.
"""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.internet.protocol import connectionDone
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from callfs.cluster.interfaces import PeerIdentity
from callfs.cluster.transport.certificates import SubjectAltNames
from callfs.cluster.transport.frames import (
    Declined,
    Frame,
    FrameBuffer,
    FrameTooLong,
    MalformedFrame,
    Message,
    Ping,
    Pong,
    RequestFrame,
    ResponseFrame,
    add_length_prefix,
    decode,
    encode,
)
from callfs.cluster.transport.handshake import (
    ADDRESS_REFUSED,
    HANDSHAKE_FRAME_BYTES,
    Acceptor,
    Dialer,
    HandshakeRefused,
    encode_refusal,
)
from callfs.runtime.tcp import DirectWriter

MAX_PENDING_REQUESTS = 4096
"""The maximum number of in-flight requests per connection. Further requests are declined with ``busy``."""

OUTCOME_UNKNOWN = "failed"
"""The only decline reason that leaves it unknown whether the request takes effect."""

AllowsAddress = Callable[[bytes, str], Deferred[bool]]
"""A function that returns whether a secret is accepted from an IP address."""

_CHECKS_PER_IDLE_TIMEOUT = 4


class ConnectionDropped(Exception):
    """
    The reason this side closed a connection.

    :param reason: ``idle``, ``handshake_timeout``, ``malformed``, ``too_long``, ``replaced``, ``crowded`` or
        ``stopped``.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"the connection was dropped: {reason}")
        self.reason = reason


class RequestHandler(Protocol):
    """A handler for a peer's requests. It declines one by failing with :class:`RequestDeclined`."""

    def __call__(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]: ...


class RequestDeclined(Exception):
    """
    A request was declined. It had no effect, unless the reason is :data:`OUTCOME_UNKNOWN`.

    :param reason: the reason code.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"declined: {reason}")
        self.reason = reason


class PeerConnection(TwistedProtocol):
    """
    The base class of both sides, which handles framing and the idle timeout.

    :param idle_seconds: the idle timeout, which also limits the duration of the handshake.
    """

    transport: Any  # ITCPTransport and IConsumer

    def __init__(self, clock: IReactorTime, idle_seconds: float) -> None:
        self.peer: PeerIdentity | None = None
        self.dropped: Exception | None = None
        self._clock = clock
        self._idle_seconds = idle_seconds
        self._frames = FrameBuffer(HANDSHAKE_FRAME_BYTES)
        self._idle_checks = 0
        self._idle_loop: LoopingCall | None = None

    def connectionMade(self) -> None:
        """Start the idle timer."""
        self.transport.setTcpNoDelay(True)
        self._output = DirectWriter(self.transport)
        self._idle_loop = LoopingCall(self._check_idle)
        self._idle_loop.clock = self._clock
        self._idle_loop.start(self._idle_seconds / _CHECKS_PER_IDLE_TIMEOUT, now=False)
        self._idle_loop.starttime = 0.0  # all connections then share one wake-up

    def certificate_names(self) -> SubjectAltNames:
        """Return the names in the peer's certificate. This requires TLS."""
        certificate = self.transport.getPeerCertificate()
        return (
            SubjectAltNames()
            if certificate is None
            else SubjectAltNames.from_certificate(certificate.to_cryptography())
        )

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Stop the idle timer."""
        if self._idle_loop is not None and self._idle_loop.running:
            self._idle_loop.stop()

    def dataReceived(self, data: bytes) -> None:
        """Split the data into frames, and process them."""
        if self.peer is not None and self.dropped is None:
            self._idle_checks = 0
        try:
            for body in self._frames.feed(data):
                if self.dropped is not None:
                    return
                self._handle_body(body)
        except FrameTooLong:
            self.drop(ConnectionDropped("too_long"))
        except MalformedFrame:
            self.drop(ConnectionDropped("malformed"))

    def drop(self, reason: Exception) -> None:
        """Abort the connection. Only the first reason is recorded."""
        self.dropped = self.dropped or reason
        self.transport.abortConnection()

    def _handle_body(self, body: bytes) -> None:
        if self.peer is None:
            self._handle_handshake(body)
        else:
            self._handle_frame(decode(body))

    def _authenticated(self, peer: PeerIdentity) -> None:
        self.peer = peer
        self._idle_checks = 0
        self._frames.limit_bytes = FrameBuffer().limit_bytes

    def _check_idle(self) -> None:
        # Count checks instead of elapsed time, so that after this process stalls, buffered input is read first.
        self._idle_checks += 1
        if self._idle_checks > _CHECKS_PER_IDLE_TIMEOUT:
            self.drop(ConnectionDropped("idle" if self.peer is not None else "handshake_timeout"))
        elif self.peer is not None and self.dropped is None:
            self._send_keepalive()

    def _send(self, frame: Frame) -> None:
        if self.dropped is None:
            # Send immediately, because each entry incurs this latency twice before its caller gets a result.
            self._output.write(add_length_prefix(encode(frame)))

    def _handle_handshake(self, body: bytes) -> None:
        raise NotImplementedError

    def _handle_frame(self, frame: Frame) -> None:
        raise NotImplementedError

    def _send_keepalive(self) -> None:
        raise NotImplementedError


class OutgoingConnection(PeerConnection):
    """
    The dialing side of a connection, which sends messages and requests.

    :param handshake: creates the handshake for this connection.
    :param on_opened: called when both sides are authenticated.
    :param on_response: called with each :class:`ResponseFrame` and :class:`Declined`.
    :param on_writable: called with whether the write buffer can take more data.
    :param on_lost: called once, with the reason, when the connection is closed.
    """

    def __init__(
        self,
        clock: IReactorTime,
        idle_seconds: float,
        *,
        handshake: Callable[[PeerConnection], Dialer],
        on_opened: Callable[[OutgoingConnection], None],
        on_response: Callable[[ResponseFrame | Declined], None],
        on_writable: Callable[[bool], None],
        on_lost: Callable[[OutgoingConnection, Exception], None],
    ) -> None:
        super().__init__(clock, idle_seconds)
        self._handshake = handshake(self)
        self._on_opened = on_opened
        self._on_response = on_response
        self._has_sent = False
        self._on_writable = on_writable
        self._on_lost = on_lost

    def connectionMade(self) -> None:
        """Begin the handshake."""
        super().connectionMade()
        self.transport.registerProducer(self, True)
        self.transport.write(add_length_prefix(self._handshake.hello()))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report the reason to the owner."""
        super().connectionLost(reason)
        error = reason.value
        self._on_lost(self, self.dropped or (error if isinstance(error, Exception) else ConnectionDone()))

    def send(self, frame: Message | RequestFrame) -> None:
        """Send a frame. The caller must respect the back-pressure signaled by ``on_writable``."""
        self._has_sent = True
        self._send(frame)

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Notify the owner that the transport's buffer is full."""
        self._on_writable(False)

    def resumeProducing(self) -> None:
        """Notify the owner that the transport's buffer is empty."""
        self._on_writable(True)

    def stopProducing(self) -> None:
        """Do nothing: :meth:`connectionLost` follows."""

    def _handle_handshake(self, body: bytes) -> None:
        try:
            reply = self._handshake.received(body)
        except HandshakeRefused as error:
            self.drop(error)
            return
        if reply is not None:
            self.transport.write(add_length_prefix(reply))
        elif self._handshake.peer is not None:
            self._authenticated(self._handshake.peer)
            self._on_opened(self)

    def _handle_frame(self, frame: Frame) -> None:
        if isinstance(frame, ResponseFrame | Declined):
            self._on_response(frame)
        elif not isinstance(frame, Pong):
            raise MalformedFrame("received a frame that only a dialer may send")

    def _send_keepalive(self) -> None:
        if not self._has_sent:
            self._send(Ping())
        self._has_sent = False


class IncomingConnection(PeerConnection):
    """
    The accepting side of a connection, which receives messages and responds to requests.

    :param handshake: creates the handshake for this connection.
    :param allows_address: decides whether the secret that the peer has proven is accepted from its IP address.
    :param on_opened: called when both sides are authenticated.
    :param on_message: called with each message from the peer.
    :param on_request: handles the peer's requests.
    :param on_lost: called once when the connection is closed.
    """

    def __init__(
        self,
        clock: IReactorTime,
        idle_seconds: float,
        *,
        handshake: Callable[[PeerConnection], Acceptor],
        allows_address: AllowsAddress,
        on_opened: Callable[[IncomingConnection], None],
        on_message: Callable[[PeerIdentity, bytes], None],
        on_request: RequestHandler,
        on_lost: Callable[[IncomingConnection, Exception | None], None],
    ) -> None:
        super().__init__(clock, idle_seconds)
        self._handshake = handshake(self)
        self._on_opened = on_opened
        self._allows_address = allows_address
        self._has_proof = False
        self._on_message = on_message
        self._on_request = on_request
        self._on_lost = on_lost
        self._pending_requests = 0
        self._has_answered = False
        self._closed = False

    def connectionMade(self) -> None:
        """Wait for the dialer's first message."""
        super().connectionMade()
        self.transport.registerProducer(self, True)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Notify the owner."""
        super().connectionLost(reason)
        self._closed = True
        self._on_lost(self, self.dropped)

    def close(self, reason: Exception) -> None:
        """Ignore further input, and close once the output is sent. The idle timeout limits the wait."""
        if self.dropped is None:
            self.dropped = reason
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Pause reading while the peer is not reading its responses, so that they cannot pile up."""
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading."""
        self.transport.resumeProducing()

    def stopProducing(self) -> None:
        """Do nothing: :meth:`connectionLost` follows."""

    def _handle_handshake(self, body: bytes) -> None:
        if self._has_proof:
            raise MalformedFrame("received a frame before the handshake was answered")
        try:
            secret = self._handshake.proven_secret(body)
        except HandshakeRefused as error:
            self._refuse(error)
            return
        if secret is None:
            self._answer_handshake(body)
            return
        self._has_proof = True
        # The check may have to resolve names. The handshake's timeout limits the wait.
        self._allows_address(secret, self.transport.getPeer().host).addCallback(self._address_checked, body)

    def _address_checked(self, is_allowed: bool, proof: bytes) -> None:
        if self._closed or self.dropped is not None:
            return
        if is_allowed:
            self._answer_handshake(proof)
        else:
            self._refuse(HandshakeRefused(ADDRESS_REFUSED))

    def _refuse(self, error: HandshakeRefused) -> None:
        self.transport.write(add_length_prefix(encode_refusal(error)))
        self.close(error)

    def _answer_handshake(self, body: bytes) -> None:
        try:
            reply = self._handshake.received(body)
        except HandshakeRefused as error:
            self._refuse(error)
            return
        self.transport.write(add_length_prefix(reply))
        if self._handshake.peer is not None:
            self._authenticated(self._handshake.peer)
            self._on_opened(self)

    def _handle_frame(self, frame: Frame) -> None:
        assert self.peer is not None
        if isinstance(frame, Message):
            self._on_message(self.peer, frame.payload)
        elif isinstance(frame, RequestFrame):
            self._handle_request(self.peer, frame)
        elif not isinstance(frame, Ping):
            raise MalformedFrame("received a frame that only an acceptor may send")

    def _handle_request(self, peer: PeerIdentity, request: RequestFrame) -> None:
        if self._pending_requests >= MAX_PENDING_REQUESTS:
            self._send(Declined(request.number, "busy"))
            return
        self._pending_requests += 1

        def finished(result: bytes | Failure) -> None:
            self._pending_requests -= 1
            if self._closed or self.dropped is not None:
                return
            if not isinstance(result, Failure):
                self._send(ResponseFrame(request.number, result))
                return
            error = result.value
            self._send(
                Declined(request.number, error.reason if isinstance(error, RequestDeclined) else OUTCOME_UNKNOWN)
            )

        self._on_request(peer, request.payload).addBoth(finished)

    def _send_keepalive(self) -> None:
        # Every second check suffices, because the peer gives up only after five.
        self._has_answered = self._idle_checks <= 2 and not self._has_answered
        if self._has_answered:
            self._send(Pong())
