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

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.interfaces import IHandshakeListener, IOpenSSLServerConnectionCreator, IReactorTime
from twisted.internet.protocol import Factory
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.web.http.idle_timer import IdleTimer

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


class TLSLayer:
    """
    A factory that wraps protocols in TLS.

    :param creator: creates the TLS state for each connection, using the current certificate.
    """

    def __init__(self, creator: IOpenSSLServerConnectionCreator, clock: IReactorTime) -> None:
        self._factory = TLSMemoryBIOFactory(creator, False, Factory(), clock)

    def wrap(self, protocol: TwistedProtocol) -> Any:
        """Return a protocol that terminates TLS and passes the plaintext to ``protocol``."""
        return self._factory.protocol(self._factory, protocol)


@implementer(IHandshakeListener)
class _HandshakeListener(TwistedProtocol):
    """A placeholder protocol that waits for the TLS handshake to complete."""

    def __init__(self, on_completed: Callable[[], None]) -> None:
        self._on_completed = on_completed

    def handshakeCompleted(self) -> None:
        """Report that Twisted has completed the handshake."""
        self._on_completed()


class TLSNegotiator(TwistedProtocol):
    """
    One connection to a TLS port.

    :param build_protocol: creates the application protocol after the handshake. It receives the ALPN result, or
        ``None`` if the client offered no protocol.
    :param build_plaintext_rejection: creates the protocol that responds to a client that sends plain HTTP.
    :param on_closed: called when the connection is lost.
    """

    # Reactor transports provide more methods than any single interface declares.
    transport: Any

    def __init__(
        self,
        tls: TLSLayer,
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

    def connectionMade(self) -> None:
        self._timer.start(HANDSHAKE_TIMEOUT_SECONDS)

    def dataReceived(self, data: bytes) -> None:
        if self._layer is None:
            self._open(data)
        self._layer.dataReceived(data)

    def _open(self, first: bytes) -> None:
        if first.startswith(TLS_RECORD):
            self._layer = self._tls.wrap(_HandshakeListener(self._handshake_completed))
        else:
            self._timer.stop()
            self._layer = self._protocol = self._build_plaintext_rejection(
                getattr(self.transport.getPeer(), "host", "")
            )
        self._layer.makeConnection(self.transport)

    def _handshake_completed(self) -> None:
        self._timer.stop()
        protocol = self._protocol = self._build_protocol(self._layer.negotiatedProtocol)
        self._layer.wrappedProtocol = protocol
        protocol.makeConnection(self._layer)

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
                # The TLS layer waits for the client's close_notify, although it need not (RFC 8446, section 6.1).
                # Clients that keep the connection pooled never send one.
                self.transport.loseConnection()
        else:
            self.abort()

    def abort(self) -> None:
        """See :class:`SiteConnection`."""
        if self._protocol is not None:
            self._protocol.abort()
        elif self.transport is not None:
            self.transport.abortConnection()
