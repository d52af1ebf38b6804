"""An HTTP client with a connection pool."""

import sys
from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.web.client import Agent, HTTPConnectionPool
from twisted.web.http_headers import Headers
from twisted.web.iweb import IPolicyForHTTPS, IResponse

from callfs.runtime.http.connections import Connections, encode_url
from callfs.runtime.http.errors import ClientClosed, RequestFailed, explain, was_cancelled
from callfs.runtime.http.request_body import RequestBody
from callfs.runtime.http.short_requests import ShortRequests

_IDLE_SECONDS = 15
"""
How long an idle connection stays in the pool.

Servers eventually close idle connections, and reusing one at that moment wastes an attempt. CallFS nodes keep
theirs open for longer than this (``server.read_timeout``).
"""


class _InactivityTimer:
    """A timer that cancels a request if it makes no progress for too long."""

    def __init__(self, clock: IReactorTime, seconds: float, response: Deferred[Any]) -> None:
        self.has_expired = False
        self._seconds = seconds
        self._response = response
        self._call = clock.callLater(seconds, self._expire)

    def reset(self) -> None:
        """Restart the timer, because the request made progress."""
        if self._call.active():
            self._call.reset(self._seconds)

    def stop(self) -> None:
        """Stop the timer, because the response has arrived or the request has failed."""
        if self._call.active():
            self._call.cancel()

    def _expire(self) -> None:
        self.has_expired = True
        self._response.cancel()


class HttpClient:
    """
    An HTTP/1.1 client. It does not follow redirects or store cookies, and it requests uncompressed bodies.

    :param clock: the clock used for inactivity timeouts.
    :param policy: the certificate verification policy.
    :param connect_seconds: the connection timeout.
    :param idle_connections: the maximum number of idle connections kept per server.
    :param retry_stale: whether to resend a request without a body if a pooled connection turns out to be closed.
    :param buffer_bytes: returns the size that one read from a connection should not exceed at the moment.
    :ivar short: a faster way to send requests whose bodies are in memory.
    """

    def __init__(
        self,
        reactor: Any,
        clock: IReactorTime,
        *,
        policy: IPolicyForHTTPS,
        connect_seconds: float,
        idle_connections: int,
        retry_stale: bool,
        buffer_bytes: Callable[[], int] = lambda: sys.maxsize,
    ) -> None:
        self._reactor = reactor
        self._clock = clock
        self._pool = HTTPConnectionPool(reactor)
        self._pool.maxPersistentPerHost = idle_connections
        self._pool.cachedConnectionTimeout = _IDLE_SECONDS
        self._pool.retryAutomatically = retry_stale
        self._connections = Connections(reactor, policy, connect_seconds, buffer_bytes)
        self._agent = Agent.usingEndpointFactory(reactor, self._connections, self._pool)
        self.short = ShortRequests(clock, self._connections, _IDLE_SECONDS)
        self._pending: set[Deferred[IResponse]] = set()

    async def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: RequestBody | None = None,
        inactivity_seconds: float | None = None,
    ) -> IResponse:
        """
        Send a request.

        :param url: the absolute URL.
        :param inactivity_seconds: the time without progress after which the request fails. If ``None``, the caller
            must enforce a timeout.
        :return: the response, as soon as its headers have arrived. The caller must consume the body.
        :raises RequestFailed: no response arrived.
        :raises ClientClosed: the client was closed during the request.
        """
        request_headers = Headers({name: [value] for name, value in headers.items()})
        request_headers.setRawHeaders("Accept-Encoding", ["identity"])
        try:
            response: Deferred[IResponse] = self._agent.request(
                method.encode("ascii"), encode_url(url), request_headers, body
            )
        except ValueError as error:
            raise RequestFailed("connection", "its endpoint isn't a URL") from error
        timer = None if inactivity_seconds is None else _InactivityTimer(self._clock, inactivity_seconds, response)
        if timer is not None and body is not None:
            body.on_progress = timer.reset
        self._pending.add(response)
        try:
            return await response
        except Exception as error:
            if response not in self._pending:
                raise ClientClosed from error
            if timer is not None and timer.has_expired:
                raise RequestFailed("timeout", "the request timed out") from error
            if was_cancelled(error):
                raise CancelledError from error
            raise explain(error) from error
        finally:
            self._pending.discard(response)
            if timer is not None:
                timer.stop()

    def replace_policy(self, policy: IPolicyForHTTPS) -> None:
        """Use a different certificate verification policy for new connections."""
        self._connections.replace_policy(policy)

    def socket_paused_by(self, pause: Callable[[], object]) -> int | None:
        """Duplicate a socket. See :meth:`Connections.socket_paused_by`."""
        return self._connections.socket_paused_by(pause)

    def abort(self) -> None:
        """Abort all connections. In-flight requests and bodies fail immediately."""
        for response in list(self._pending):
            self._pending.discard(response)
            response.cancel()
        self._connections.close()

    async def close(self) -> None:
        """Abort all connections, and wait until they are closed."""
        self.abort()
        # A connection whose response has just ended returns to the pool in this reactor iteration.
        await deferLater(self._reactor, 0)
        await self._pool.closeCachedConnections()
