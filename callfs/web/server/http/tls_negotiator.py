"""
Connection setup on a TLS port: inspect the first byte, run the handshake, then select the protocol.

===========  ======================  ==========================================================
State        Incoming data           Outcome
===========  ======================  ==========================================================
new          a TLS record            the handshake starts
new          anything else           a plain HTTP error response that says to use HTTPS
handshake    TLS                     the protocol negotiated by ALPN (RFC 7301) takes over
open         passed to the protocol  the connection eventually closes
===========  ======================  ==========================================================

A connection that is not open within :data:`HANDSHAKE_TIMEOUT_SECONDS` is closed.
"""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.interfaces import IHalfCloseableProtocol, IOpenSSLServerConnectionCreator, IReactorTime
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.runtime.arrivals import follow_arrivals
from callfs.runtime.tls_transport import TLSTransport
from callfs.web.server.http.idle_timer import IdleTimer

HANDSHAKE_TIMEOUT_SECONDS = 10.0

TLS_RECORD = b"\x16"
"""
The first byte of every TLS connection: a handshake record (RFC 8446, section 5.1). No HTTP method starts with it.
"""

HTTP_1 = b"http/1.1"
HTTP_2 = b"h2"


class SiteConnection(Protocol):
    """The interface that a site uses to control a connection."""

    def close_gracefully(self) -> None:
        """Close the connection for shutdown: now if it is idle, otherwise after its in-flight requests."""

    def abort(self) -> None:
        """Close the connection immediately."""


class ApplicationProtocol(SiteConnection, Protocol):
    """The Twisted protocol that serves an established connection."""

    @property
    def is_idle(self) -> bool:
        """Whether no request or response is in flight."""

    def makeConnection(self, transport: Any) -> None:
        """Attach the protocol to a transport."""

    def dataReceived(self, data: bytes) -> None:
        """Handle incoming data."""

    def connectionLost(self, reason: Failure) -> None:
        """Handle the loss of the connection."""


@implementer(IHalfCloseableProtocol)
class TLSNegotiator(TwistedProtocol):
    """
    One connection to a TLS port.

    :param tls: creates the TLS state for the connection, using the current certificate.
    :param build_protocol: creates the application protocol after the handshake. It receives the ALPN result, or
        ``None`` if the client offered no protocol.
    :param build_plaintext_rejection: creates the protocol that responds to a client that sends plain HTTP.
    :param on_closed: called when the connection is lost.
    """

    # Reactor transports provide more methods than any single interface declares.
    transport: Any

    def __init__(
        self,
        tls: IOpenSSLServerConnectionCreator,
        clock: IReactorTime,
        *,
        build_protocol: Callable[[bytes | None], ApplicationProtocol],
        build_plaintext_rejection: Callable[[str], ApplicationProtocol],
        on_closed: Callable[[TLSNegotiator], object],
    ) -> None:
        self._tls = tls
        self._build_protocol = build_protocol
        self._build_plaintext_rejection = build_plaintext_rejection
        self._on_closed = on_closed
        self._layer: Any = None
        self._protocol: ApplicationProtocol | None = None
        self._timer = IdleTimer(clock, self.abort)

    @property
    def application_protocol(self) -> ApplicationProtocol | None:
        """The protocol that serves the connection, or ``None`` before the end of the handshake."""
        return self._protocol

    def connectionMade(self) -> None:
        follow_arrivals(self.transport)  # a request can arrive together with the end of the handshake
        self._timer.start(HANDSHAKE_TIMEOUT_SECONDS)

    def dataReceived(self, data: bytes) -> None:
        if self._layer is None:
            self._open(data)
        self._layer.dataReceived(data)

    def _open(self, first: bytes) -> None:
        if first.startswith(TLS_RECORD):
            tls = self._tls.serverConnectionForTLS(None)  # type: ignore[arg-type]
            tls.set_accept_state()
            self._layer = TLSTransport(self.transport, tls, self._handshake_completed)
        else:
            self._timer.stop()
            self._layer = self._protocol = self._build_plaintext_rejection(
                getattr(self.transport.getPeer(), "host", "")
            )
            self._layer.makeConnection(self.transport)

    def _handshake_completed(self, negotiated: bytes | None) -> None:
        self._timer.stop()
        self._layer.protocol = self._protocol = self._build_protocol(negotiated)
        self._protocol.makeConnection(self._layer)

    def readConnectionLost(self) -> None:
        """Handle the end of the client's TCP stream."""
        if isinstance(self._layer, TLSTransport):
            self._layer.readConnectionLost()
        else:
            self.transport.loseConnection()

    def writeConnectionLost(self) -> None:
        """Ignore Twisted's notification that our own half-close took effect."""

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._timer.close()
        if self._layer is not None:
            self._layer.connectionLost(reason)
        self._on_closed(self)

    def close_gracefully(self) -> None:
        """See :class:`SiteConnection`."""
        if self._protocol is not None:
            is_idle = self._protocol.is_idle
            self._protocol.close_gracefully()
            if is_idle:
                # The TLS layer waits for the client to close, which a client with a connection pool may never do.
                self.transport.loseConnection()
        else:
            self.abort()

    def abort(self) -> None:
        """See :class:`SiteConnection`."""
        if self._protocol is not None:
            self._protocol.abort()
        elif self.transport is not None:
            self.transport.abortConnection()
