"""Subscribes to lock releases in Redis, so that waiting nodes do not have to poll frequently."""

from collections.abc import Callable
from typing import Any

from twisted.application.internet import ClientService
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from txredisapi import SubscriberProtocol

from callfs.redis.access import RedisAccess
from callfs.redis.connection import retry_seconds
from callfs.runtime.tcp import keep_alive

_MIN_RETRY_SECONDS = 0.5


class _Subscriber(SubscriberProtocol):
    """A protocol that subscribes to one channel and forwards each message."""

    transport: Any

    def __init__(self, received: Callable[[str], None], access: RedisAccess, channel: str) -> None:
        super().__init__(charset=None, convertNumbers=False)  # type: ignore[no-untyped-call]
        self._received = received
        self._access = access
        self._channel = channel

    def connectionMade(self) -> Any:
        """Subscribe to the channel. Polling covers any releases that were published while disconnected."""
        keep_alive(self.transport)
        result = super().connectionMade()
        requests: list[Deferred[Any]] = []
        if login := self._access.auth_command():
            requests.append(self.execute_command(*login))  # type: ignore[no-untyped-call]
        requests.append(self.subscribe([self._channel]))  # type: ignore[no-untyped-call]
        for request in requests:
            request.addErrback(lambda _: self.transport.abortConnection())
        return result

    def messageReceived(self, pattern: Any, channel: Any, message: bytes) -> None:
        """Forward the key of a released lock. Called by txredisapi."""
        self._received(message.decode())


class _SubscriberFactory(Factory):
    noisy = False

    def __init__(self, *arguments: Any) -> None:
        self._arguments = arguments

    def buildProtocol(self, _address: Any) -> _Subscriber:
        protocol = _Subscriber(*self._arguments)
        protocol.factory = self
        return protocol


class ReleaseNotifications:
    """
    A persistent subscription to the channel of lock releases.

    :param channel: the channel on which released keys are published.
    :param received: called with each released key.
    """

    def __init__(
        self,
        access: RedisAccess,
        *,
        reactor: Any,
        connect_seconds: float,
        channel: str,
        received: Callable[[str], None],
    ) -> None:
        self._service = ClientService(
            access.endpoint(reactor, connect_seconds),
            _SubscriberFactory(received, access, channel),
            retryPolicy=lambda attempt: max(retry_seconds(attempt), _MIN_RETRY_SECONDS),
            clock=reactor,
        )

    def start(self) -> None:
        """Start connecting."""
        self._service.startService()

    def stop(self) -> Deferred[None]:
        """Disconnect."""
        return self._service.stopService()
