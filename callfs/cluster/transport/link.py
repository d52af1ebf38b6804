"""The link to one peer: a connection that reconnects automatically, and its queue of outgoing frames."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import IDelayedCall, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from callfs.cluster.interfaces import PeerIdentity
from callfs.cluster.transport.certificates import CertifiedNames
from callfs.cluster.transport.connection import Dropped, OutgoingConnection, PeerConnection
from callfs.cluster.transport.frames import MAX_FRAME_BYTES, Answer, Declined, Message, Question
from callfs.cluster.transport.handshake import Dialer, HandshakeRefused
from callfs.cluster.transport.send_queue import SendQueue
from callfs.cluster.transport.tls import CertificateRefused, connection_error

_ENVELOPE_BYTES = 64
MAX_PAYLOAD_BYTES = MAX_FRAME_BYTES - _ENVELOPE_BYTES
"""The maximum payload of a message or a request."""


class Unsent(Exception):
    """A request definitely did not reach the peer."""


class Unanswered(Exception):
    """A request may have reached the peer, but no response arrived."""


class DeclinedByPeer(Exception):
    """
    The peer declined a request.

    :param reason: the reason code. The request had no effect, unless the code is ``failed``.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"the peer declined: {reason}")
        self.reason = reason


class LinkObserver(Protocol):
    """Callbacks for connections and lost messages."""

    def peer_connected(self, node_id: str, connected: bool) -> None:
        """Report that a peer was connected or disconnected."""

    def peer_message_lost(self, node_id: str) -> None:
        """Report that a message to a peer was dropped."""

    def peer_refused(self, reason: str) -> None:
        """Report that either side refused or dropped a connection."""


@dataclass(frozen=True, kw_only=True)
class LinkTiming:
    """
    The timeouts and retry intervals of a link.

    :param connect_seconds: the connect timeout.
    :param idle_seconds: the idle timeout, which also limits the duration of the handshake.
    :param min_retry_seconds: the delay before the first attempt to reconnect. It doubles with each attempt.
    :param max_retry_seconds: the maximum delay between attempts.
    """

    connect_seconds: float = 2.0
    idle_seconds: float = 4.0
    shortest_retry_seconds: float = 0.05
    longest_retry_seconds: float = 1.0


class _Dialling(Factory):
    noisy = False

    def __init__(self, make: Callable[[], OutgoingConnection]) -> None:
        self._make = make

    def buildProtocol(self, _address: Any) -> OutgoingConnection:
        return self._make()


class PeerLink:
    """
    A persistent connection to one peer.

    :param node_id: the peer's ID, or an empty string for any node.
    :param endpoint: the peer's endpoint.
    :param handshake: creates the handshake for a new connection.
    :param random: returns a number from 0 to 1, used for jitter so that nodes do not redial in lockstep.
    :param on_opened: called with the peer's identity whenever a connection is authenticated.
    :param on_failed: called with the reason when an attempt fails or a connection ends.
    :param is_probe: whether the link only identifies the peer. If so, its connection state is not reported.
    """

    _log = Logger()

    def __init__(
        self,
        node_id: str,
        endpoint: IStreamClientEndpoint,
        *,
        clock: IReactorTime,
        timing: LinkTiming,
        handshake: Callable[[PeerConnection], Dialer],
        random: Callable[[], float],
        observer: LinkObserver,
        opened: Callable[[PeerIdentity], None],
        failed: Callable[[Exception], None] = lambda _: None,
        is_probe: bool = False,
    ) -> None:
        self.node_id = node_id
        self._is_probe = is_probe
        self._endpoint = endpoint
        self._clock = clock
        self._timing = timing
        self._handshake = handshake
        self._random = random
        self._observer = observer
        self._opened = opened
        self._failed = failed
        self._outbox = SendQueue()
        self._questions: dict[int, Deferred[bytes]] = {}
        self._number = 0
        self._open: OutgoingConnection | None = None
        self._latest: OutgoingConnection | None = None
        self._writable = False
        self._attempt: Deferred[Any] | None = None
        self._retry: IDelayedCall | None = None
        self._failures = 0
        self._stopped: Deferred[None] | None = None
        self._last_error = ""

    @property
    def peer(self) -> PeerIdentity | None:
        """The identity of the peer, while it is connected."""
        return None if self._open is None else self._open.peer

    @property
    def problem(self) -> str:
        """
        The reason the peer is not connected, for the operator. It is empty if connected, or if no error occurred.
        """
        return "" if self._open is not None else self._last_error

    def certified(self) -> CertifiedNames:
        """Return the names in the peer's certificate. This requires TLS and an open connection."""
        assert self._open is not None
        return self._open.certified()

    def start(self) -> None:
        """Start connecting."""
        self._dial()

    def stop(self) -> Deferred[None]:
        """Close the connection. Return a Deferred that fires once it is closed."""
        if self._stopped is None:
            self._stopped = Deferred()
            if self._retry is not None and self._retry.active():
                self._retry.cancel()
            if self._latest is not None:
                self._latest.drop(Dropped("stopped"))
            elif self._attempt is not None:
                self._attempt.cancel()
            self._finish_stop()
        return self._stopped

    def renew(self) -> None:
        """Reconnect, because the information exchanged in the handshake has changed."""
        if self._latest is not None:
            self._latest.drop(Dropped("replaced"))

    def send(self, payload: bytes) -> bool:
        """Send a message. Return ``False`` if it was dropped."""
        if self._open is None or len(payload) > MAX_PAYLOAD_BYTES or not self._put(Message(payload)):
            self._observer.peer_message_lost(self.node_id)
            return False
        return True

    def ask(self, payload: bytes, seconds: float) -> Deferred[bytes]:
        """
        Send a request, and return the response.

        :param timeout_seconds: how long to wait for the response.
        :return: the response. If the Deferred is canceled, a later response is discarded.
        :raises RequestNotSent: the request definitely did not reach the peer.
        :raises NoResponse: the request may have reached the peer.
        :raises DeclinedByPeer: the peer received the request and declined it.
        """
        self._number += 1
        number = self._number
        answer: Deferred[bytes] = Deferred(lambda _: self._forget(number))
        if self._open is None or len(payload) > MAX_PAYLOAD_BYTES or not self._put(Question(number, payload)):
            answer.errback(Unsent("the peer is currently unreachable"))
            return answer
        self._questions[number] = answer
        timer = self._clock.callLater(seconds, self._too_late, number)

        def ended(result: bytes | Failure) -> bytes | Failure:
            if timer.active():
                timer.cancel()
            return result

        return answer.addBoth(ended)

    def _put(self, frame: Message | Question) -> bool:
        if self._writable and not self._outbox and self._open is not None:
            self._open.send(frame)
            return True
        return self._outbox.put(frame)

    def _forget(self, number: int) -> None:
        self._questions.pop(number, None)
        self._outbox.withdraw(number)

    def _too_late(self, number: int) -> None:
        answer = self._questions.pop(number, None)
        if answer is not None:
            withdrawn = self._outbox.withdraw(number)
            answer.errback(
                Unsent("the peer is too slow") if withdrawn else Unanswered("timed out waiting for a response")
            )

    # Connection management

    def _dial(self) -> None:
        self._retry = None
        attempt = self._attempt = self._endpoint.connect(_Dialling(self._connection))
        attempt.addCallbacks(self._made, self._not_connected)

    def _made(self, _connection: object) -> None:
        self._attempt = None
        if self._stopped is not None and self._latest is not None:
            self._latest.drop(Dropped("stopped"))

    def _connection(self) -> OutgoingConnection:
        connection = self._latest = OutgoingConnection(
            self._clock,
            self._timing.idle_seconds,
            handshake=self._handshake,
            opened=self._connected,
            answered=self._answered,
            writable=self._set_writable,
            lost=self._disconnected,
        )
        return connection

    def _not_connected(self, failure: Failure) -> None:
        self._attempt = None
        error = failure.value if isinstance(failure.value, Exception) else ConnectError()
        if self._stopped is None:
            self._failed(error)
        self._again(error)

    def _connected(self, connection: OutgoingConnection) -> None:
        assert connection.peer is not None
        self._open = connection
        self._failures = 0
        self._last_error = ""
        self._tell(True)
        self._set_writable(True)
        self._opened(connection.peer)

    def _tell(self, connected: bool) -> None:
        if not self._is_probe:
            self._observer.peer_connected(self.node_id, connected)

    def _set_writable(self, writable: bool) -> None:
        self._writable = writable and self._open is not None
        while self._writable and self._open is not None:
            frame = self._outbox.take()
            if frame is None:
                return
            self._open.send(frame)

    def _answered(self, frame: Answer | Declined) -> None:
        answer = self._questions.pop(frame.number, None)
        if answer is None:
            return
        if isinstance(frame, Answer):
            answer.callback(frame.payload)
        else:
            answer.errback(DeclinedByPeer(frame.reason))

    def _disconnected(self, connection: OutgoingConnection, reason: Exception) -> None:
        if connection is not self._latest:
            return  # A host may resolve to several addresses, and only the first to connect is used.
        self._latest = None
        reason = connection_error(reason)
        if self._open is connection:
            self._open = None
            self._writable = False
            self._tell(False)
        unsent = set(self._outbox.clear())
        questions, self._questions = self._questions, {}
        for number, answer in questions.items():
            answer.errback(
                Unsent("the connection was lost") if number in unsent else Unanswered("the connection was lost")
            )
        if isinstance(reason, Dropped | HandshakeRefused) and reason.reason not in ("stopped", "replaced"):
            self._observer.peer_refused(reason.reason)
        self._failed(reason)
        self._again(reason, self._is_in_order(connection, reason))

    def _is_in_order(self, connection: OutgoingConnection, reason: Exception) -> bool:
        """
        Return whether a disconnect is expected and should not be logged.

        A node reconnects when it joins a cluster. That is normal unless the next attempt fails too.
        """
        if isinstance(reason, Dropped | HandshakeRefused):
            return reason.reason == "replaced"
        if connection.peer is None:
            return self._failures == 0
        return not connection.peer.cluster_id

    def _again(self, reason: Exception, is_in_order: bool = False) -> None:
        if self._stopped is not None:
            self._finish_stop()
            return
        if not is_in_order and str(reason) != self._last_error and not self._is_probe:
            self._last_error = str(reason)
            is_refused = isinstance(reason, CertificateRefused)
            self._log.emit(
                LogLevel.warn if is_refused else LogLevel.info,
                "no raft connection to {node}: {reason}",
                event="raft_certificate_refused" if is_refused else "raft_peer_lost",
                node=self.node_id,
                reason=str(reason),
            )
        self._retry = self._clock.callLater(self._pause_seconds(), self._dial)

    def _pause_seconds(self) -> float:
        """
        Return the delay before the next attempt. Half of it is jitter, so that nodes do not redial in lockstep.
        """
        timing = self._timing
        longest = min(timing.shortest_retry_seconds * 2.0 ** min(self._failures, 30), timing.longest_retry_seconds)
        self._failures += 1
        return longest * (0.5 + self._random() / 2)

    def _finish_stop(self) -> None:
        if (
            self._stopped is not None
            and not self._stopped.called
            and self._latest is None
            and self._attempt is None
        ):
            self._stopped.callback(None)
