"""
A connection between two peers: framing, keep-alive, and both sides of the protocol.

The dialer sends messages and requests. The acceptor sends the responses on the same connection. Each side detects
an unresponsive peer within ``idle_seconds``.
"""

from __future__ import annotations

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
from callfs.cluster.transport.certificates import CertifiedNames
from callfs.cluster.transport.frames import (
    Answer,
    Declined,
    Frame,
    FrameBuffer,
    FrameTooLong,
    Malformed,
    Message,
    Ping,
    Pong,
    Question,
    decode,
    encode,
    framed,
)
from callfs.cluster.transport.handshake import HANDSHAKE_FRAME_BYTES, Acceptor, Dialer, HandshakeRefused, refusal
from callfs.runtime.tcp import send_now

MAX_OPEN_QUESTIONS = 4096
"""The maximum number of in-flight requests per connection. Further requests are declined with ``busy``."""

UNSURE = "failed"
"""The only decline reason that leaves it unknown whether the request takes effect."""

_LOOKS_PER_IDLE_TIME = 4


class Dropped(Exception):
    """
    The reason this side closed a connection.

    :param reason: ``idle``, ``handshake_timeout``, ``malformed``, ``too_long``, ``replaced``, ``crowded`` or
        ``stopped``.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"the connection was dropped: {reason}")
        self.reason = reason


class Asked(Protocol):
    """A handler for a peer's requests. It declines one by failing with :class:`RequestDeclined`."""

    def __call__(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]: ...


class DeclinedQuestion(Exception):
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
        self._silent_looks = 0
        self._watch_loop: LoopingCall | None = None

    def connectionMade(self) -> None:
        """Start the idle timer."""
        self.transport.setTcpNoDelay(True)
        self._watch_loop = LoopingCall(self._look)
        self._watch_loop.clock = self._clock
        self._watch_loop.start(self._idle_seconds / _LOOKS_PER_IDLE_TIME, now=False)

    def certified(self) -> CertifiedNames:
        """Return the names in the peer's certificate. This requires TLS."""
        shown = self.transport.getPeerCertificate()
        return CertifiedNames() if shown is None else CertifiedNames.of(shown.to_cryptography())

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Stop the idle timer."""
        if self._watch_loop is not None and self._watch_loop.running:
            self._watch_loop.stop()

    def dataReceived(self, data: bytes) -> None:
        """Split the data into frames, and process them."""
        if self.peer is not None:
            self._silent_looks = 0
        try:
            for body in self._frames.feed(data):
                if self.dropped is not None:
                    return
                self._take(body)
        except FrameTooLong:
            self.drop(Dropped("too_long"))
        except Malformed:
            self.drop(Dropped("malformed"))

    def drop(self, reason: Exception) -> None:
        """Abort the connection. Only the first reason is recorded."""
        if self.dropped is None:
            self.dropped = reason
            self.transport.abortConnection()

    def _take(self, body: bytes) -> None:
        if self.peer is None:
            self._greet(body)
        else:
            self._open_frame(decode(body))

    def _proven(self, peer: PeerIdentity) -> None:
        self.peer = peer
        self._silent_looks = 0
        self._frames.limit_bytes = FrameBuffer().limit_bytes

    def _look(self) -> None:
        # Count checks instead of elapsed time, so that after this process stalls, buffered input is read first.
        self._silent_looks += 1
        if self._silent_looks > _LOOKS_PER_IDLE_TIME:
            self.dropped = self.dropped or Dropped("idle" if self.peer is not None else "handshake_timeout")
            self.transport.abortConnection()
        elif self.peer is not None:
            self._show_life()

    def _send(self, frame: Frame) -> None:
        self.transport.write(framed(encode(frame)))
        # Flush immediately, because each entry incurs this latency twice before its caller gets a result.
        send_now(self.transport)

    def _greet(self, body: bytes) -> None:
        raise NotImplementedError

    def _open_frame(self, frame: Frame) -> None:
        raise NotImplementedError

    def _show_life(self) -> None:
        raise NotImplementedError


class OutgoingConnection(PeerConnection):
    """
    The dialing side of a connection, which sends messages and requests.

    :param handshake: creates the handshake for this connection.
    :param on_opened: called when both sides are authenticated.
    :param on_response: called with each :class:`Answer` and :class:`Declined`.
    :param on_writable: called with whether the write buffer can take more data.
    :param on_lost: called once, with the reason, when the connection is closed.
    """

    def __init__(
        self,
        clock: IReactorTime,
        idle_seconds: float,
        *,
        handshake: Callable[[PeerConnection], Dialer],
        opened: Callable[[OutgoingConnection], None],
        answered: Callable[[Answer | Declined], None],
        writable: Callable[[bool], None],
        lost: Callable[[OutgoingConnection, Exception], None],
    ) -> None:
        super().__init__(clock, idle_seconds)
        self._handshake = handshake(self)
        self._opened = opened
        self._answered = answered
        self._writable = writable
        self._lost = lost

    def connectionMade(self) -> None:
        """Begin the handshake."""
        super().connectionMade()
        self.transport.registerProducer(self, True)
        self.transport.write(framed(self._handshake.first()))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report the reason to the owner."""
        super().connectionLost(reason)
        why = reason.value
        self._lost(self, self.dropped or (why if isinstance(why, Exception) else ConnectionDone()))

    def send(self, frame: Message | Question) -> None:
        """Send a frame. The caller must respect the back-pressure signaled by ``on_writable``."""
        self._send(frame)

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Notify the owner that the transport's buffer is full."""
        self._writable(False)

    def resumeProducing(self) -> None:
        """Notify the owner that the transport's buffer is empty."""
        self._writable(True)

    def stopProducing(self) -> None:
        """Do nothing: :meth:`connectionLost` follows."""

    def _greet(self, body: bytes) -> None:
        try:
            reply = self._handshake.received(body)
        except HandshakeRefused as error:
            self.drop(error)
            return
        if reply is not None:
            self.transport.write(framed(reply))
        elif self._handshake.peer is not None:
            self._proven(self._handshake.peer)
            self._opened(self)

    def _open_frame(self, frame: Frame) -> None:
        if isinstance(frame, Answer | Declined):
            self._answered(frame)
        elif not isinstance(frame, Pong):
            raise Malformed("received a frame that only a dialer may send")

    def _show_life(self) -> None:
        self._send(Ping())


class IncomingConnection(PeerConnection):
    """
    The accepting side of a connection, which receives messages and responds to requests.

    :param handshake: creates the handshake for this connection.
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
        opened: Callable[[IncomingConnection], None],
        message: Callable[[PeerIdentity, bytes], None],
        asked: Asked,
        lost: Callable[[IncomingConnection, Exception | None], None],
    ) -> None:
        super().__init__(clock, idle_seconds)
        self._handshake = handshake(self)
        self._opened = opened
        self._message = message
        self._asked = asked
        self._lost = lost
        self._questions = 0
        self._gone = False

    def connectionMade(self) -> None:
        """Wait for the dialer's first message."""
        super().connectionMade()
        self.transport.registerProducer(self, True)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Notify the owner."""
        super().connectionLost(reason)
        self._gone = True
        self._lost(self, self.dropped)

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Pause reading while the peer is not reading its responses, so that they cannot pile up."""
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading."""
        self.transport.resumeProducing()

    def stopProducing(self) -> None:
        """Do nothing: :meth:`connectionLost` follows."""

    def _greet(self, body: bytes) -> None:
        try:
            reply = self._handshake.received(body)
        except HandshakeRefused as error:
            # If the peer does not read the refusal, the handshake timeout aborts the connection.
            self.dropped = error
            self.transport.write(framed(refusal(error)))
            self.transport.unregisterProducer()
            self.transport.loseConnection()
            return
        self.transport.write(framed(reply))
        if self._handshake.peer is not None:
            self._proven(self._handshake.peer)
            self._opened(self)

    def _open_frame(self, frame: Frame) -> None:
        assert self.peer is not None
        if isinstance(frame, Message):
            self._message(self.peer, frame.payload)
        elif isinstance(frame, Question):
            self._answer(self.peer, frame)
        elif not isinstance(frame, Ping):
            raise Malformed("received a frame that only an acceptor may send")

    def _answer(self, peer: PeerIdentity, question: Question) -> None:
        if self._questions >= MAX_OPEN_QUESTIONS:
            self._send(Declined(question.number, "busy"))
            return
        self._questions += 1

        def ended(result: bytes | Failure) -> None:
            self._questions -= 1
            if self._gone or self.dropped is not None:
                return
            if not isinstance(result, Failure):
                self._send(Answer(question.number, result))
                return
            error = result.value
            self._send(Declined(question.number, error.reason if isinstance(error, DeclinedQuestion) else UNSURE))

        self._asked(peer, question.payload).addBoth(ended)

    def _show_life(self) -> None:
        if self._silent_looks == 1:
            self._send(Pong())
