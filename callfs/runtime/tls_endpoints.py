"""
Runs the protocols of a factory or a client endpoint over :class:`callfs.runtime.tls_transport.TLSTransport`.

Protocols see the same events as with Twisted's TLS layer:

- A protocol is connected before the handshake, so its own timeouts cover the handshake.
- Its output is held, and its producer paused, until the peer's certificate has been verified.
- A TLS error becomes the reason for the lost connection. Without ``close_notify``, that reason is never
  ``ConnectionDone``, because the data may have been truncated.

Only streaming producers are supported.
"""

from typing import Any

from OpenSSL import SSL
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IPushProducer,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.runtime.tls_transport import TLSTransport


@implementer(IPushProducer)
class _Producer:
    """A proxy that drops repeated pauses and resumptions, because some producers count them."""

    def __init__(self, producer: IPushProducer) -> None:
        self._producer = producer
        self._is_paused = False

    def pauseProducing(self) -> None:
        if not self._is_paused:
            self._is_paused = True
            self._producer.pauseProducing()

    def resumeProducing(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._producer.resumeProducing()

    def stopProducing(self) -> None:
        self._producer.stopProducing()


class _HoldingTransport(TLSTransport):
    """A transport that accepts output during a handshake, and sends it afterward."""

    def __init__(self, transport: Any, tls: SSL.Connection, protocol: IProtocol) -> None:
        super().__init__(transport, tls, lambda _: None)
        self.protocol = protocol
        self._held: list[bytes] = []
        self._closes_after_held = False

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        if self._held and self.is_established:
            self._send_held()

    def _send_held(self) -> None:
        held, self._held = self._held, []
        self.writeSequence(held)
        if self._held or self._write_closed:
            return
        if self._closes_after_held:
            self.loseConnection()
        elif self.transport.producer is not None and not self.transport.producerPaused:
            self.transport.producer.resumeProducing()

    def write(self, data: bytes) -> None:
        if self._write_closed or (self.is_established and not self._held):
            super().write(data)
        else:
            self._write_blocked(data)

    def _write_blocked(self, data: bytes) -> None:
        self._held.append(data)
        self._pause_producer()

    def loseConnection(self) -> None:
        if self._held:
            self._closes_after_held = True
        else:
            super().loseConnection()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming, "a pull producer cannot be paused during the handshake"
        self.transport.producerPaused = False  # Twisted keeps the state of the previous producer
        super().registerProducer(_Producer(producer), streaming)

    def getPeerCertificate(self) -> Any:
        """See ``ISSLTransport``."""
        return self._tls.get_peer_certificate()


class _TLSProtocol(Protocol):
    """
    The protocol of the TCP connection.

    Twisted's connection creators receive it, and use ``factory.wrappedFactory`` and :meth:`failVerification`.
    """

    factory: Any
    transport: Any
    protocol: IProtocol

    def __init__(self, factory: TLSFactory) -> None:
        self.factory = factory
        self._tls = factory.new_connection(self)
        self._refusal: Failure | None = None

    def connectionMade(self) -> None:
        # Each write is sent immediately, so Nagle's algorithm would delay a body that follows its headers.
        self.transport.setTcpNoDelay(True)
        self._layer = _HoldingTransport(self.transport, self._tls, self.protocol)
        self.protocol.makeConnection(self._layer)
        self._layer.advance()

    def dataReceived(self, data: bytes) -> None:
        self._layer.dataReceived(data)

    def failVerification(self, reason: Failure) -> None:
        """Abort the connection, because the certificate is for another host."""
        self._refusal = reason
        self._layer.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        ended_by = self._layer.ended_by
        if self._refusal is not None:
            reason = self._refusal
        elif ended_by is None:
            if reason.check(ConnectionDone):
                reason = Failure(ConnectionLost())
        elif not isinstance(ended_by, SSL.ZeroReturnError):
            reason = Failure(ended_by)
        self._layer.connectionLost(reason)
        del self._layer, self._tls  # OpenSSL's buffers would otherwise wait for the garbage collector


class TLSFactory(Factory):
    """
    A factory that adds TLS to the protocols of another one.

    :param creator: an ``IOpenSSLClientConnectionCreator`` or an ``IOpenSSLServerConnectionCreator``.
    """

    noisy = False

    def __init__(self, creator: Any, factory: IProtocolFactory, *, is_client: bool) -> None:
        self.wrappedFactory = factory
        self._creator = creator
        self._is_client = is_client

    def buildProtocol(self, addr: Any) -> _TLSProtocol | None:
        # An error here fails the connection attempt, before there is a protocol that would wait for its events.
        wrapper = _TLSProtocol(self)
        if (protocol := self.wrappedFactory.buildProtocol(addr)) is None:
            return None
        wrapper.protocol = protocol
        return wrapper

    def new_connection(self, protocol: _TLSProtocol) -> SSL.Connection:
        """Create the OpenSSL connection for a TCP connection."""
        tls: SSL.Connection
        if self._is_client:
            tls = self._creator.clientConnectionForTLS(protocol)
            tls.set_connect_state()
        else:
            tls = self._creator.serverConnectionForTLS(protocol)
            tls.set_accept_state()
        return tls


@implementer(IStreamClientEndpoint)
class TLSEndpoint:
    """An endpoint that adds TLS to a TCP endpoint."""

    def __init__(self, creator: IOpenSSLClientConnectionCreator, endpoint: IStreamClientEndpoint) -> None:
        self._creator = creator
        self._endpoint = endpoint

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        connected: Deferred[Any] = self._endpoint.connect(
            TLSFactory(self._creator, protocolFactory, is_client=True)
        )
        return connected.addCallback(lambda tls: tls.protocol)
