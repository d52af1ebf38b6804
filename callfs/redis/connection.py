"""Connects to a Redis server, sends commands, and times out replies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from OpenSSL import SSL
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory, connectionDone
from twisted.python.failure import Failure
from txredisapi import RedisError, RedisProtocol, ResponseError

from callfs.redis.errors import Refused, Unanswered
from callfs.runtime.tcp import keep_alive, send_now

_RETRY_SECONDS = 0.05
_LONGEST_RETRY_SECONDS = 2.0

Argument = bytes | str | int
ConnectionEvent = Callable[["Connection"], None]


class Connection(RedisProtocol):
    """A connection to a Redis server. Bulk replies are returned as bytes and never converted to numbers."""

    transport: Any

    def __init__(self, clock: IReactorTime, made: ConnectionEvent, lost: ConnectionEvent) -> None:
        super().__init__(charset=None, convertNumbers=False)  # type: ignore[no-untyped-call]
        self._clock = clock
        self._made = made
        self._lost = lost
        self.waiting = 0
        self.heard_at = 0.0
        self.tls_error = ""

    def connectionMade(self) -> Any:
        """Enable keepalives and report the new connection. Called by Twisted."""
        keep_alive(self.transport)
        made = super().connectionMade()
        self._made(self)
        return made

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report the lost connection and fail all pending commands. Called by Twisted."""
        if isinstance(reason.value, SSL.Error):
            details = reason.value.args[0] if reason.value.args else ()
            self.tls_error = ", ".join(str(detail[-1]) for detail in details) or "the server does not support TLS"
        self._lost(self)
        super().connectionLost(reason)  # type: ignore[no-untyped-call]

    def ask(self, request: tuple[Argument, ...], seconds: float) -> Deferred[Any]:
        """
        Send a request.

        :param seconds: the timeout for the reply.
        :return: a Deferred that fires with the reply. If it is canceled, the reply is discarded on arrival.
        :raises callfs.redis.errors.Refused: the server replied with an error.
        :raises callfs.redis.errors.Unanswered: the connection broke, or the reply timed out.
        """
        answer: Deferred[Any] = Deferred()
        if not self.waiting:
            self.heard_at = self._clock.seconds()
        self.waiting += 1
        timer = self._clock.callLater(max(seconds, 0.0), self._too_late, answer)

        def ended(reply: Any) -> None:
            self.waiting -= 1
            self.heard_at = self._clock.seconds()
            if timer.active():
                timer.cancel()
            if not answer.called:
                answer.callback(reply if not isinstance(reply, Failure) else _meaning(reply))

        maybeDeferred(self.execute_command, *request).addBoth(ended)
        if self.waiting == 1:
            # Concurrent requests share a packet, but a lone request is flushed immediately. A lock release is thus
            # sent before the client gets its response, and a node that dies right after responding leaves nothing
            # locked.
            send_now(self.transport)
        return answer

    def _build_command(self, *words: Argument, **_options: Any) -> bytes:
        """
        Encode a command. This replaces txredisapi's method, which takes a third of the time of a short script call.
        """
        parts = [word if type(word) is bytes else str(word).encode() for word in words]
        return b"*%d\r\n%b" % (len(parts), b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in parts]))

    def silent_seconds(self) -> float:
        """Return how long the server has been silent while a reply is pending, or 0 if none is pending."""
        return self._clock.seconds() - self.heard_at if self.waiting else 0.0

    def _too_late(self, answer: Deferred[Any]) -> None:
        if not answer.called:
            answer.errback(Unanswered("timed out waiting for a reply"))


def _meaning(failure: Failure) -> Failure:
    if failure.check(ResponseError):
        return Failure(Refused(str(failure.value)))
    if failure.check(RedisError):
        return Failure(Unanswered("the connection broke"))
    return failure


class Connections(Factory):
    """The connection factory for ``ClientService``."""

    noisy = False

    def __init__(self, clock: IReactorTime, made: ConnectionEvent, lost: ConnectionEvent) -> None:
        self._clock = clock
        self._made = made
        self._lost = lost

    def buildProtocol(self, _address: Any) -> Connection:
        connection = Connection(self._clock, self._made, self._lost)
        connection.factory = self
        return connection


def retry_seconds(attempt: int) -> float:
    """
    Return the delay before the next connection attempt. It starts short, to detect a restarted server quickly.
    """
    return min(_RETRY_SECONDS * 1.5 ** min(attempt, 20), _LONGEST_RETRY_SECONDS)
