"""Connects to a Redis server, sends commands, and times out replies."""

from collections.abc import Callable
from typing import Any

from OpenSSL import SSL
from service_identity import CertificateError
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory, connectionDone
from twisted.python.failure import Failure
from txredisapi import RedisError, RedisProtocol, ResponseError

from callfs.redis.errors import Refused, Unanswered
from callfs.runtime.tcp import keep_alive, send_now

_RETRY_SECONDS = 0.05
_MAX_RETRY_SECONDS = 2.0

Argument = bytes | str | int
ConnectionEvent = Callable[["Connection"], None]


class Connection(RedisProtocol):
    """A connection to a Redis server. Bulk replies are returned as bytes and never converted to numbers."""

    transport: Any

    def __init__(self, clock: IReactorTime, on_connected: ConnectionEvent, on_lost: ConnectionEvent) -> None:
        super().__init__(charset=None, convertNumbers=False)  # type: ignore[no-untyped-call]
        self._clock = clock
        self._on_connected = on_connected
        self._on_lost = on_lost
        self.pending_replies = 0
        self.last_activity_at = 0.0
        self.tls_error = ""

    def connectionMade(self) -> Any:
        """Enable keepalives and report the new connection. Called by Twisted."""
        keep_alive(self.transport)
        result = super().connectionMade()
        self._on_connected(self)
        return result

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report the lost connection and fail all pending commands. Called by Twisted."""
        if isinstance(reason.value, SSL.Error):
            details = reason.value.args[0] if reason.value.args else ()
            self.tls_error = ", ".join(str(detail[-1]) for detail in details) or "the server does not support TLS"
        elif isinstance(reason.value, CertificateError):
            self.tls_error = "the server's certificate has no valid subjectAltName"
        self._on_lost(self)
        super().connectionLost(reason)  # type: ignore[no-untyped-call]

    def send_request(self, request: tuple[Argument, ...], seconds: float) -> Deferred[Any]:
        """
        Send a request.

        :param seconds: the timeout for the reply.
        :return: a Deferred that fires with the reply. If it is canceled, the reply is discarded on arrival.
        :raises callfs.redis.errors.Refused: the server replied with an error.
        :raises callfs.redis.errors.Unanswered: the connection broke, or the reply timed out.
        """
        result: Deferred[Any] = Deferred()
        if not self.pending_replies:
            self.last_activity_at = self._clock.seconds()
        self.pending_replies += 1
        timer = self._clock.callLater(max(seconds, 0.0), self._on_timeout, result)

        def on_reply(reply: Any) -> None:
            self.pending_replies -= 1
            self.last_activity_at = self._clock.seconds()
            if timer.active():
                timer.cancel()
            if not result.called:
                result.callback(reply if not isinstance(reply, Failure) else _translate_failure(reply))

        maybeDeferred(self.execute_command, *request).addBoth(on_reply)
        if self.pending_replies == 1:
            # Concurrent requests share a packet, but a lone request is flushed immediately. A lock release is thus
            # sent before the client gets its response, and a node that dies right after responding leaves nothing
            # locked.
            send_now(self.transport)
        return result

    def _build_command(self, *args: Argument, **_options: Any) -> bytes:
        """
        Encode a command. This replaces txredisapi's method, which takes a third of the time of a short script call.
        """
        parts = [arg if type(arg) is bytes else str(arg).encode() for arg in args]
        return b"*%d\r\n%b" % (len(parts), b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in parts]))

    def silent_seconds(self) -> float:
        """Return how long the server has been silent while a reply is pending, or 0 if none is pending."""
        return self._clock.seconds() - self.last_activity_at if self.pending_replies else 0.0

    def _on_timeout(self, result: Deferred[Any]) -> None:
        if not result.called:
            result.errback(Unanswered("timed out waiting for a reply"))


def _translate_failure(failure: Failure) -> Failure:
    if failure.check(ResponseError):
        return Failure(Refused(str(failure.value)))
    if failure.check(RedisError):
        return Failure(Unanswered("the connection broke"))
    return failure


class ConnectionFactory(Factory):
    """The connection factory for ``ClientService``."""

    noisy = False

    def __init__(self, clock: IReactorTime, on_connected: ConnectionEvent, on_lost: ConnectionEvent) -> None:
        self._clock = clock
        self._on_connected = on_connected
        self._on_lost = on_lost

    def buildProtocol(self, _address: Any) -> Connection:
        connection = Connection(self._clock, self._on_connected, self._on_lost)
        connection.factory = self
        return connection


def retry_seconds(attempt: int) -> float:
    """
    Return the delay before the next connection attempt. It starts short, to detect a restarted server quickly.
    """
    return min(_RETRY_SECONDS * 1.5 ** min(attempt, 20), _MAX_RETRY_SECONDS)
