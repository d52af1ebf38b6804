"""The server factory, which accepts connections up to a limit and closes them at shutdown."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IAddress, IDelayedCall, IOpenSSLServerConnectionCreator, IProtocol
from twisted.internet.protocol import DatagramProtocol, Factory
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.auth.rate_limit import client_key
from callfs.errors import CallFSError, UpgradeWaiting
from callfs.ids import TokenBytes
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics
from callfs.web.application import Application
from callfs.web.server.http.channel import Channel
from callfs.web.server.http.context import Context, SiteSettings
from callfs.web.server.http.front_end import Authenticate, FrontEnd, FrontEnds
from callfs.web.server.http.refusal import RefusedConnection, too_many_connections, wrong_scheme
from callfs.web.server.http.short_path import ShortPath
from callfs.web.server.http.tls_negotiator import HTTP_2, ApplicationProtocol, SiteConnection, TLSNegotiator
from callfs.web.server.http2.connection import HTTP2Connection
lazy from callfs.web.server.http3.endpoint import Admission, Endpoint

MAX_REFUSED = 64
"""The maximum number of refused connections that receive an error response at once. The rest are just closed."""


_MAX_CLIENT_SHARE = 0.9
"""The fraction of all connections that one client may hold, so that it cannot lock out the others."""

_log = Logger()

Handoff = Callable[[int, Callable[[Callable[[Any], object]], Any], Callable[[Any], object]], Any]
"""
A factory for the local proxy of a connection that another process serves.

It takes three arguments: the number of the listener that accepted the connection, a function that builds a protocol
to serve the connection locally (given a close callback), and the callback to call when the connection closes.
"""


BuildConnection = Callable[[bool, Callable[[Any], object]], Any]
"""A factory for a listener's connections. It takes whether to refuse the client, and the close callback."""


def _ignore_close(_connection: object) -> None:
    """Do nothing. The :class:`TLSNegotiator` reports when its connection closes."""


@dataclass(frozen=True)
class _Listener:
    """The front ends and the certificate of one port."""

    context: Context
    tls: IOpenSSLServerConnectionCreator | None


class _ListenerFactory(Factory):
    """The factory for an additional port of a site."""

    noisy = False

    def __init__(self, site: CallFSSite, listener: int) -> None:
        self._site = site
        self._listener = listener

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:  # type: ignore[override]
        """See :meth:`CallFSSite.buildProtocol`."""
        return self._site.buildProtocol(addr, self._listener)


class CallFSSite(Factory):
    """
    A site that serves resources over HTTP/1.0 and HTTP/1.1 and, with TLS, HTTP/2.

    :param resources: objects with a Klein app in ``router``; see :mod:`callfs.web.routing`.
    :param settings: the initial limits. Assign to :attr:`settings` to change them at run time.
    :param authenticate: returns the principal for a request's credentials and the required access level.
    :param reactor: the reactor used for timeouts and for watching sockets.
    :param now: returns the current wall-clock timestamp, for the ``Date`` header.
    :param pool: the thread pool for ``sendfile``, which the caller starts and stops. Without one, files are copied.
    :param token_bytes: the source of randomness for request IDs.
    :param front_ends: the protocols to serve. The last one receives the requests that no other claims.
    :param log: the logger for access events.
    :param tls: creates the TLS state for each connection. Without it, the site serves plain HTTP.
    :param short_path: answers the reads of small files that need no wait.
    :param complete_error: see :class:`callfs.web.server.http.context.Context`.
    :ivar handoff: if set, passes the connections that this site accepts and counts to another process.
    :ivar connection_ended: called with each connection that closes.
    :ivar http_listeners: the ``tls`` of each listener that serves HTTP, by the listener's number.
    """

    noisy = False

    def __init__(
        self,
        resources: Sequence[object],
        *,
        settings: SiteSettings,
        authenticate: Authenticate,
        metrics: Metrics,
        reactor: Any,
        now: Callable[[], int],
        pool: ThreadPool | None,
        token_bytes: TokenBytes,
        front_ends: Sequence[FrontEnd],
        log: Logger | None = None,
        tls: IOpenSSLServerConnectionCreator | None = None,
        memory: TransferMemory,
        short_path: ShortPath | None = None,
        complete_error: Callable[[CallFSError, str], CallFSError] | None = None,
    ) -> None:
        served = FrontEnds(front_ends[:-1], front_ends[-1])
        self._context = Context(
            front_ends=served,
            application=Application(resources, served.routes, served.shortcuts),
            settings=settings,
            authenticate=authenticate,
            metrics=metrics,
            clock=reactor,
            now=now,
            pool=pool,
            token_bytes=token_bytes,
            log=log or Logger(namespace="callfs.access"),
            memory=memory,
            short_path=short_path,
            complete_error=complete_error,
        )
        self._listeners = [_Listener(self._context, tls)]
        self._builders: list[BuildConnection] = [partial(_build_local_connection, self._listeners[0])]
        self._open: dict[SiteConnection, str] = {}
        self._by_client: Counter[str] = Counter()
        self._refused: set[SiteConnection] = set()
        self._stopped: Deferred[None] | None = None
        self._deadline: IDelayedCall | None = None
        self.handoff: Handoff | None = None
        self.http_listeners = {0: tls}
        self.connection_ended: Callable[[Any], object] = _ignore_close

    def add_listener(self, front_end: FrontEnd | None, tls: IOpenSSLServerConnectionCreator | None) -> Factory:
        """
        Return the factory for another port, on which ``front_end`` receives all requests.

        The port shares the site's limits, readiness and shutdown. All processes of a node must add the same
        listeners in the same order.

        :param front_end: ``None`` for the front ends of the main port.
        """
        front_ends = self._context.front_ends if front_end is None else FrontEnds((), front_end)
        context = replace(self._context, front_ends=front_ends)
        self._listeners.append(_Listener(context, tls))
        self.http_listeners[len(self._builders)] = tls
        self.settings = self._context.settings
        return self.add_protocol(partial(_build_local_connection, self._listeners[-1]))

    def add_protocol(self, build: BuildConnection) -> Factory:
        """Like :meth:`add_listener`, for any protocol whose connections are a :class:`SiteConnection`."""
        self._builders.append(build)
        return _ListenerFactory(self, len(self._builders) - 1)

    @property
    def settings(self) -> SiteSettings:
        """The limits. A new timeout takes effect the next time its timer starts."""
        return self._context.settings

    @settings.setter
    def settings(self, settings: SiteSettings) -> None:
        self._context.settings = settings
        for listener in self._listeners[1:]:
            # HTTP/3 serves only the main listener's front ends.
            listener.context.settings = replace(settings, alternative_service="")

    @property
    def ready(self) -> bool:
        """Whether startup is complete. Until then, requests other than ``/health`` wait and then receive 503."""
        return self._context.ready

    @ready.setter
    def ready(self, ready: bool) -> None:
        for listener in self._listeners:
            listener.context.ready = ready
        if ready:
            self._context.starting.fire()

    @property
    def upgrade_wait(self) -> UpgradeWaiting | None:
        """The nodes for whose upgrade the startup waits. Requests then receive 503 with their names, at once."""
        return self._context.upgrade_wait

    @upgrade_wait.setter
    def upgrade_wait(self, waiting: UpgradeWaiting | None) -> None:
        for listener in self._listeners:
            listener.context.upgrade_wait = waiting

    @property
    def connection_count(self) -> int:
        """The number of open connections, including those that another process serves."""
        return len(self._open)

    def ask_to_reconnect(self) -> None:
        """Ask the clients of this process's HTTP/1 connections to reconnect after their next response."""
        for connection in self._open:
            if (channel := http1_channel(connection)) is not None:
                channel.ask_to_reconnect()

    def buildProtocol(self, addr: IAddress | None, listener: int = 0) -> IProtocol | None:  # type: ignore[override]
        """Build the protocol that serves or refuses a new connection to a listener. The main one has number 0."""
        client = client_key(getattr(addr, "host", ""))
        refuse = self._context.closing or self._is_full(client)
        if refuse:
            self._context.metrics.connection_refused()
            if len(self._refused) >= MAX_REFUSED:
                return None
        connection = self._build_connection(listener, refuse)
        connection.factory = self
        if refuse:
            self._refused.add(connection)
        else:
            self._register(connection, client)
        return connection  # type: ignore[no-any-return]

    def _register(self, connection: SiteConnection, client: str) -> None:
        self._open[connection] = client
        self._by_client[client] += 1
        self._context.metrics.connections(1)

    def build_http3_protocol(
        self, certificate: Callable[[], Any], admission: Admission | None = None
    ) -> DatagramProtocol:
        """
        Return a protocol that serves this site over HTTP/3.

        :param certificate: see :class:`callfs.web.server.http3.endpoint.Certificate`.
        :param admission: if given, counts the connections in place of this site.
        :return: the protocol for a UDP port, which must stay open until :meth:`stop` completes.
        """
        return Endpoint(self._context, admission or self, certificate)

    def admit(self, connection: SiteConnection, address: str) -> bool:
        """Register a non-TCP connection if the limits allow it, and return whether they do."""
        client = client_key(address)
        if self._context.closing or self._is_full(client):
            self._context.metrics.connection_refused()
            return False
        self._register(connection, client)
        return True

    def unregister(self, connection: SiteConnection) -> None:
        """Unregister a closed connection."""
        self._connection_ended(connection)

    def _is_full(self, client: str) -> bool:
        """Return whether the connection limit has been reached, either overall or for this client."""
        settings = self._context.settings
        if len(self._open) >= settings.max_connections:
            return True
        max_per_client = settings.max_connections * _MAX_CLIENT_SHARE
        if self._by_client[client] < max_per_client:
            return False
        return bool(client) and not settings.trusted_proxies.is_trusted(client)

    def _build_connection(self, listener: int, refuse: bool) -> Any:
        build_local = partial(self._builders[listener], refuse)
        if refuse or self.handoff is None:
            return build_local(self._connection_ended)
        return self.handoff(listener, build_local, self._connection_ended)

    def _connection_ended(self, connection: SiteConnection) -> None:
        self._refused.discard(connection)
        client = self._open.pop(connection, None)
        if client is not None:
            self._by_client[client] -= 1
            if not self._by_client[client]:
                del self._by_client[client]
            self._context.metrics.connections(-1)
        self.connection_ended(connection)
        if not self._open:
            self._all_ended()

    def stop(self, timeout_seconds: float) -> Deferred[None]:
        """
        Close all connections: idle ones now, and busy ones after their exchange. Abort the rest after the timeout.

        The caller must stop listening first.

        :return: a Deferred that fires when no connections remain.
        """
        for listener in self._listeners:
            listener.context.closing = True
        self._context.starting.fire()
        for connection in tuple(self._open):
            connection.close_gracefully()
        if not self._open:
            return succeed(None)
        self._stopped = Deferred()
        self._deadline = self._context.clock.callLater(timeout_seconds, self._abort_all)
        return self._stopped

    def _abort_all(self) -> None:
        self._deadline = None
        for connection in (*self._open, *self._refused):
            connection.abort()

    def _all_ended(self) -> None:
        stopped, self._stopped = self._stopped, None
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        if stopped is not None:
            stopped.callback(None)


def http1_channel(connection: object) -> Channel | None:
    """Return the protocol of a site's connection, if that is known to be HTTP/1."""
    protocol = connection.application_protocol if isinstance(connection, TLSNegotiator) else connection
    return protocol if isinstance(protocol, Channel) else None


def _build_local_connection(listener: _Listener, refuse: bool, on_closed: Callable[[Any], object]) -> Any:
    context = listener.context
    if listener.tls is None:
        return _build_http1_protocol(context, refuse, on_closed)
    return TLSNegotiator(
        listener.tls,
        context.clock,
        build_protocol=partial(_build_negotiated_protocol, context, refuse),
        build_plaintext_rejection=partial(_reject_plain_http, context),
        on_closed=on_closed,
    )


def _build_http1_protocol(
    context: Context, refuse: bool, on_closed: Callable[[Any], object], secure: bool = False
) -> ApplicationProtocol:
    if refuse:
        return RefusedConnection(context, on_closed, too_many_connections(), secure=secure)
    return Channel(context, on_closed, secure=secure)


def _build_negotiated_protocol(context: Context, refuse: bool, protocol: bytes | None) -> ApplicationProtocol:
    if protocol == HTTP_2:
        return HTTP2Connection(context, too_many_connections if refuse else None)
    return _build_http1_protocol(context, refuse, _ignore_close, secure=True)


def _reject_plain_http(context: Context, client_address: str) -> ApplicationProtocol:
    _log.warn(
        "{client_address} sent plain HTTP to an HTTPS port", event="wrong_scheme", client_address=client_address
    )
    return RefusedConnection(context, _ignore_close, wrong_scheme())
