"""The link to one peer: a connection that reconnects automatically, and its queue of outgoing frames."""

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
from callfs.cluster.transport.certificates import SubjectAltNames
from callfs.cluster.transport.connection import ConnectionDropped, OutgoingConnection, PeerConnection
from callfs.cluster.transport.frames import MAX_FRAME_BYTES, Declined, Message, RequestFrame, ResponseFrame
from callfs.cluster.transport.handshake import Dialer, HandshakeRefused
from callfs.cluster.transport.send_queue import SendQueue
from callfs.cluster.transport.tls import CertificateRefused, connection_error

_ENVELOPE_BYTES = 64
MAX_PAYLOAD_BYTES = MAX_FRAME_BYTES - _ENVELOPE_BYTES
"""The maximum payload of a message or a request."""


class RequestNotSent(Exception):
    """A request definitely did not reach the peer."""


class NoResponse(Exception):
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
    min_retry_seconds: float = 0.05
    max_retry_seconds: float = 1.0


class _OutgoingFactory(Factory):
    noisy = False

    def __init__(self, create: Callable[[], OutgoingConnection]) -> None:
        self._create = create

    def buildProtocol(self, _address: Any) -> OutgoingConnection:
        return self._create()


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
        on_opened: Callable[[PeerIdentity], None],
        on_failed: Callable[[Exception], None] = lambda _: None,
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
        self._on_opened = on_opened
        self._on_failed = on_failed
        self._outbox = SendQueue()
        self._pending_requests: dict[int, Deferred[bytes]] = {}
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

    def certificate_names(self) -> SubjectAltNames:
        """Return the names in the peer's certificate. This requires TLS and an open connection."""
        assert self._open is not None
        return self._open.certificate_names()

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
                self._latest.drop(ConnectionDropped("stopped"))
            elif self._attempt is not None:
                self._attempt.cancel()
            self._finish_stop()
        return self._stopped

    def reconnect(self) -> None:
        """Reconnect, because the information exchanged in the handshake has changed."""
        if self._latest is not None:
            self._latest.drop(ConnectionDropped("replaced"))

    def send(self, payload: bytes) -> bool:
        """Send a message. Return ``False`` if it was dropped."""
        if self._open is None or len(payload) > MAX_PAYLOAD_BYTES or not self._put(Message(payload)):
            self._observer.peer_message_lost(self.node_id)
            return False
        return True

    def request(self, payload: bytes, timeout_seconds: float) -> Deferred[bytes]:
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
        response: Deferred[bytes] = Deferred(lambda _: self._cancel_request(number))
        if self._open is None or len(payload) > MAX_PAYLOAD_BYTES or not self._put(RequestFrame(number, payload)):
            response.errback(RequestNotSent("the peer is currently unreachable"))
            return response
        self._pending_requests[number] = response
        timer = self._clock.callLater(timeout_seconds, self._time_out, number)

        def finished(result: bytes | Failure) -> bytes | Failure:
            if timer.active():
                timer.cancel()
            return result

        return response.addBoth(finished)

    def _put(self, frame: Message | RequestFrame) -> bool:
        if self._writable and not self._outbox and self._open is not None:
            self._open.send(frame)
            return True
        return self._outbox.put(frame)

    def _cancel_request(self, number: int) -> None:
        self._pending_requests.pop(number, None)
        self._outbox.withdraw(number)

    def _time_out(self, number: int) -> None:
        response = self._pending_requests.pop(number, None)
        if response is not None:
            withdrawn = self._outbox.withdraw(number)
            response.errback(
                RequestNotSent("the peer is too slow")
                if withdrawn
                else NoResponse("timed out waiting for a response")
            )

    # Connection management

    def _dial(self) -> None:
        self._retry = None
        attempt = self._attempt = self._endpoint.connect(_OutgoingFactory(self._create_connection))
        attempt.addCallbacks(self._on_tcp_connected, self._not_connected)

    def _on_tcp_connected(self, _protocol: object) -> None:
        self._attempt = None
        if self._stopped is not None and self._latest is not None:
            self._latest.drop(ConnectionDropped("stopped"))

    def _create_connection(self) -> OutgoingConnection:
        connection = self._latest = OutgoingConnection(
            self._clock,
            self._timing.idle_seconds,
            handshake=self._handshake,
            on_opened=self._connected,
            on_response=self._handle_response,
            on_writable=self._set_writable,
            on_lost=self._disconnected,
        )
        return connection

    def _not_connected(self, failure: Failure) -> None:
        self._attempt = None
        error = failure.value if isinstance(failure.value, Exception) else ConnectError()
        if self._stopped is None:
            self._on_failed(error)
        self._schedule_reconnect(error)

    def _connected(self, connection: OutgoingConnection) -> None:
        assert connection.peer is not None
        self._open = connection
        self._failures = 0
        self._last_error = ""
        self._report_connected(True)
        self._set_writable(True)
        self._on_opened(connection.peer)

    def _report_connected(self, connected: bool) -> None:
        if not self._is_probe:
            self._observer.peer_connected(self.node_id, connected)

    def _set_writable(self, writable: bool) -> None:
        self._writable = writable and self._open is not None
        while self._writable and self._open is not None:
            frame = self._outbox.take()
            if frame is None:
                return
            self._open.send(frame)

    def _handle_response(self, frame: ResponseFrame | Declined) -> None:
        response = self._pending_requests.pop(frame.number, None)
        if response is None:
            return
        if isinstance(frame, ResponseFrame):
            response.callback(frame.payload)
        else:
            response.errback(DeclinedByPeer(frame.reason))

    def _disconnected(self, connection: OutgoingConnection, reason: Exception) -> None:
        if connection is not self._latest:
            return  # A host may resolve to several addresses, and only the first to connect is used.
        self._latest = None
        reason = connection_error(reason)
        if self._open is connection:
            self._open = None
            self._writable = False
            self._report_connected(False)
        unsent = set(self._outbox.clear())
        pending, self._pending_requests = self._pending_requests, {}
        for number, response in pending.items():
            response.errback(
                RequestNotSent("the connection was lost")
                if number in unsent
                else NoResponse("the connection was lost")
            )
        if isinstance(reason, ConnectionDropped | HandshakeRefused) and reason.reason not in (
            "stopped",
            "replaced",
        ):
            self._observer.peer_refused(reason.reason)
        self._on_failed(reason)
        self._schedule_reconnect(reason, self._is_expected(connection, reason))

    def _is_expected(self, connection: OutgoingConnection, reason: Exception) -> bool:
        """
        Return whether a disconnect is expected and should not be logged.

        A node reconnects when it joins a cluster. That is normal unless the next attempt fails too.
        """
        if isinstance(reason, ConnectionDropped | HandshakeRefused):
            return reason.reason == "replaced"
        if connection.peer is None:
            return self._failures == 0
        return not connection.peer.cluster_id

    def _schedule_reconnect(self, reason: Exception, is_expected: bool = False) -> None:
        if self._stopped is not None:
            self._finish_stop()
            return
        if not is_expected and str(reason) != self._last_error and not self._is_probe:
            self._last_error = str(reason)
            is_refused = isinstance(reason, CertificateRefused)
            self._log.emit(
                LogLevel.warn if is_refused else LogLevel.info,
                "no raft connection to {node}: {reason}",
                event="raft_certificate_refused" if is_refused else "raft_peer_lost",
                node=self.node_id,
                reason=str(reason),
            )
        self._retry = self._clock.callLater(self._next_retry_delay(), self._dial)

    def _next_retry_delay(self) -> float:
        """
        Return the delay before the next attempt. Half of it is jitter, so that nodes do not redial in lockstep.
        """
        timing = self._timing
        max_delay = min(timing.min_retry_seconds * 2.0 ** min(self._failures, 30), timing.max_retry_seconds)
        self._failures += 1
        return max_delay * (0.5 + self._random() / 2)

    def _finish_stop(self) -> None:
        if (
            self._stopped is not None
            and not self._stopped.called
            and self._latest is None
            and self._attempt is None
        ):
            self._stopped.callback(None)
