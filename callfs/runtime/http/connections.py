"""Opens and aborts the connections of the HTTP client."""

import os
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
    ITCPTransport,
)
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.web.client import URI
from twisted.web.iweb import IAgentEndpointFactory, IPolicyForHTTPS
from zope.interface import implementer

from callfs.runtime.tcp import discard_unsent, freeze_receive_buffer, underlying_transport
from callfs.runtime.tls_endpoints import TLSEndpoint
from callfs.runtime.tls_hostnames import HostnameVerifier

_READ_BYTES = 256 * 1024
_MAX_HEADER_BYTES = 256 * 1024
_ATTEMPT_DELAY_SECONDS = 0.1


class _Connection(ProtocolWrapper):
    """
    A connection that always closes by aborting.

    The client closes a connection only when it needs nothing more from it. A graceful close would wait for the
    server to accept the remaining data or to finish the TLS shutdown, so an unresponsive server could keep the
    connection open indefinitely.
    """

    _tcp: Any
    _is_window_frozen = False

    def makeConnection(self, transport: Any) -> None:
        tcp = underlying_transport(transport)
        if ITCPTransport.providedBy(tcp):
            tcp.setTcpKeepAlive(True)
        self._tcp = tcp
        self._adapt_read_size()
        super().makeConnection(transport)  # type: ignore[no-untyped-call]

    def _adapt_read_size(self) -> None:
        # Read fewer, larger chunks. Per-chunk overhead accounts for half the time of a large download.
        size = self._tcp.bufferSize = min(_READ_BYTES, self.factory.connections.buffer_bytes())
        if (size < _READ_BYTES) != self._is_window_frozen:
            self._is_window_frozen = size < _READ_BYTES
            freeze_receive_buffer(self._tcp, self._is_window_frozen)

    def connectionMade(self) -> None:
        self.factory.connections.open.add(self)
        super().connectionMade()  # type: ignore[no-untyped-call]

    def dataReceived(self, data: bytes) -> None:
        protocol: Any = self.wrappedProtocol
        # Twisted has no public way to accept a header of over 16 KiB. Without the private name, that limit applies.
        if (parser := getattr(protocol, "_parser", None)) is not None:
            parser.MAX_LENGTH = _MAX_HEADER_BYTES
        self._adapt_read_size()
        protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:
        self.disconnecting = 1
        self.factory.connections.open.discard(self)
        discard_unsent(self._tcp)
        if self.wrappedProtocol is not None:
            super().connectionLost(reason)  # type: ignore[no-untyped-call]

    def pauseProducing(self) -> None:
        self.factory.connections.paused = self
        self.transport.pauseProducing()  # type: ignore[union-attr]

    def duplicate(self) -> int | None:
        """Duplicate the socket. Return ``None`` if it carries TLS records instead of the plain response."""
        transport: Any = self.transport
        is_plain_tcp = ITCPTransport.providedBy(transport)
        if not is_plain_tcp:
            return None
        try:
            return os.dup(transport.getHandle().fileno())
        except OSError:
            return None

    def loseConnection(self) -> None:
        if not self.disconnecting:
            self.disconnecting = 1
            self.transport.abortConnection()  # type: ignore[union-attr]

    def stopProducing(self) -> None:
        self.loseConnection()

    def abort(self) -> None:
        """Abort the connection, and notify its protocol immediately instead of in the next reactor iteration."""
        self.loseConnection()
        self.connectionLost(Failure(ConnectionAborted()))


class _WrappingFactory(WrappingFactory):
    protocol = _Connection
    noisy = False

    def __init__(self, factory: IProtocolFactory, connections: Connections) -> None:
        super().__init__(factory)  # type: ignore[no-untyped-call]
        self.connections = connections


@implementer(IStreamClientEndpoint)
class _Endpoint:
    def __init__(self, endpoint: IStreamClientEndpoint, connections: Connections) -> None:
        self._endpoint = endpoint
        self._connections = connections

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        return self._connections.connect(self._endpoint, protocolFactory)


@implementer(IAgentEndpointFactory)
class Connections:
    """
    An endpoint factory that caches one endpoint per origin and tracks the open connections.

    :param policy: the certificate verification policy.
    :param connect_seconds: the connection timeout.
    :param buffer_bytes: returns the size that one read should not exceed at the moment.
    :ivar open: all open connections.
    :ivar is_closed: whether :meth:`close` has been called.
    :ivar paused: the most recently paused connection.
    """

    def __init__(
        self,
        reactor: Any,
        policy: IPolicyForHTTPS,
        connect_seconds: float,
        buffer_bytes: Callable[[], int] = lambda: _READ_BYTES,
    ) -> None:
        self.buffer_bytes = buffer_bytes
        self.open: set[_Connection] = set()
        self.is_closed = False
        self.paused: _Connection | None = None
        self._policy = policy
        self._reactor = reactor
        self._connect_seconds = connect_seconds
        self._endpoints: dict[tuple[bytes, bytes, int], IStreamClientEndpoint] = {}
        self._attempts: set[Deferred[Any]] = set()

    def replace_policy(self, policy: IPolicyForHTTPS) -> None:
        """Use a different certificate verification policy for new connections."""
        self._policy = policy
        self._endpoints.clear()

    def socket_paused_by(self, pause: Callable[[], object]) -> int | None:
        """
        Duplicate the socket of the connection from which a response body is being read.

        A response does not expose its connection, but it can pause it. The connection is identified by observing
        which one is paused.

        :param pause: pauses the response synchronously.
        :return: a duplicate descriptor that the caller owns, or ``None`` if the connection is not plain TCP or the
            process is out of descriptors.
        """
        self.paused = None
        pause()
        connection, self.paused = self.paused, None
        return None if connection is None else connection.duplicate()

    def close(self) -> None:
        """Abort all connections and all connection attempts."""
        self.is_closed = True
        for attempt in list(self._attempts):
            attempt.cancel()
        for connection in list(self.open):
            connection.abort()

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        key = (uri.scheme, uri.host, uri.port)
        if key not in self._endpoints:
            self._endpoints[key] = _Endpoint(self._endpoint(uri), self)
        return self._endpoints[key]

    def connect(self, endpoint: IStreamClientEndpoint, factory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect to an endpoint."""
        connected: Deferred[Any] = endpoint.connect(_WrappingFactory(factory, self))
        self._attempts.add(connected)

        def on_done[T](result: T) -> T:
            self._attempts.discard(connected)
            return result

        connected.addBoth(on_done)
        return connected.addCallback(lambda connection: connection.wrappedProtocol)

    def _endpoint(self, uri: URI) -> IStreamClientEndpoint:
        host = uri.host.strip(b"[]").decode("ascii")
        plain = self.tcp_endpoint(host, uri.port)
        if uri.scheme != b"https":
            return plain
        creator = self._policy.creatorForNetloc(uri.host.strip(b"[]"), uri.port)
        return TLSEndpoint(HostnameVerifier(creator, host), plain)

    def tcp_endpoint(self, host: str, port: int) -> IStreamClientEndpoint:
        """Return a TCP endpoint. IP addresses bypass ``HostnameEndpoint``, which is slow to report a failure."""
        if isIPAddress(host):
            return TCP4ClientEndpoint(self._reactor, host, port, timeout=self._connect_seconds)
        if isIPv6Address(host):
            return TCP6ClientEndpoint(self._reactor, host, port, timeout=self._connect_seconds)
        return HostnameEndpoint(
            self._reactor, host, port, self._connect_seconds, attemptDelay=_ATTEMPT_DELAY_SECONDS
        )


def encode_url(url: str) -> bytes:
    """Encode a URL for sending. Non-ASCII text is percent-encoded, and existing escapes are preserved."""
    return (url if url.isascii() else quote(url, safe="%/:=&?~#+!$,;'@()*[]")).encode("ascii")
