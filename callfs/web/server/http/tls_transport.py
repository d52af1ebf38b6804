"""
The server side of a TLS connection, as a transport on top of a TCP transport.

Twisted's TLS layer handles each 16 KiB record separately in Python, and copies it through several buffers. This one
encrypts many records per call and sends them to the socket immediately. OpenSSL itself never touches the socket, so
all unsent data waits in the TCP transport, which provides the back-pressure in both directions.

Each direction closes separately, as in plain TCP. The client's side ends with ``close_notify`` or with the end of
the TCP stream. Accepting the latter is safe, because HTTP detects a truncated message by its own framing.

Outgoing connections and Raft use Twisted's TLS layer.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from typing import Any

from OpenSSL import SSL
from twisted.internet.interfaces import IConsumer, IHalfCloseableProtocol, IPushProducer, ITransport
from zope.interface import implementer

from callfs.runtime.tcp import DirectWriter, buffered_bytes

_RECORD_BYTES = 16 * 1024

_SLICE_BYTES = 17 * _RECORD_BYTES
"""
The maximum amount of data per call to OpenSSL, whose output buffer keeps its largest size until the connection
closes. A chunk of a response body fits together with its HTTP framing.
"""

_MAX_OUTPUT_BYTES = _SLICE_BYTES + _RECORD_BYTES


@implementer(ITransport, IConsumer, IPushProducer)
class TLSTransport:
    """
    A transport that encrypts its output and decrypts the data passed to :meth:`dataReceived`.

    :param transport: the TCP transport.
    :param tls: a new TLS connection without a socket.
    :param build_protocol: creates the protocol after the handshake. It receives the ALPN result, or ``None`` if the
        client offered no protocol.
    """

    def __init__(self, transport: Any, tls: SSL.Connection, build_protocol: Callable[[bytes | None], Any]) -> None:
        self.transport = transport
        self.disconnecting = False
        self._tls = tls
        self._build_protocol = build_protocol
        self._protocol: Any = None
        self._output = DirectWriter(transport)
        self._read_closed = False
        self._write_closed = False
        tls.set_accept_state()

    # Events of the TCP transport.

    def dataReceived(self, data: bytes) -> None:
        """Continue the handshake, or pass all records that are now complete to the protocol."""
        if self._read_closed:
            return
        self._tls.bio_write(data)
        records: list[bytes] = []
        ended: SSL.Error | None = None
        try:
            if self._protocol is None:
                self._complete_handshake()
            while True:
                records.append(self._tls.recv(_RECORD_BYTES))
        except SSL.WantReadError:
            pass
        except SSL.Error as error:
            ended = error
        self._flush()
        if records and not self.disconnecting:
            self._protocol.dataReceived(b"".join(records))
        if isinstance(ended, SSL.ZeroReturnError):
            self.readConnectionLost()
        elif ended is not None:
            self._read_closed = self._write_closed = True
            self._close_now()

    def _complete_handshake(self) -> None:
        self._tls.do_handshake()
        self._protocol = self._build_protocol(self._tls.get_alpn_proto_negotiated() or None)
        self._protocol.makeConnection(self)

    def readConnectionLost(self) -> None:
        """Handle the end of the client's data."""
        if self._read_closed:
            return
        self._read_closed = True
        self.transport.pauseProducing()
        if self.disconnecting:
            self.transport.loseConnection()
        elif IHalfCloseableProtocol.providedBy(self._protocol):
            self._protocol.readConnectionLost()
        else:
            self._send_close_notify()
            self._close_now()

    def _close_now(self) -> None:
        """Close the TCP connection without waiting for a client that may never read the remaining output."""
        self.disconnecting = True
        if buffered_bytes(self.transport):
            self.transport.abortConnection()
        else:
            self.transport.loseConnection()

    def connectionLost(self, reason: Any) -> None:
        """Notify the protocol that the TCP connection has closed."""
        self._read_closed = self._write_closed = True
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connectionLost(reason)

    # Output.

    def write(self, data: bytes) -> None:
        """Encrypt and send data. After the sending side has closed, discard it."""
        if self._write_closed:
            if self.transport.producer is not None:
                # Otherwise the producer would go through its whole source before it learns of the closure.
                self.transport.producer.pauseProducing()
            return
        rest = memoryview(data)
        try:
            while rest:
                rest = rest[self._tls.send(rest[:_SLICE_BYTES]) :]
                self._flush()
        except SSL.Error:
            # OpenSSL cannot send while it waits for the rest of a key update, which a client could withhold.
            self.abortConnection()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        """Encrypt and send several chunks, in as few records as possible."""
        self.write(b"".join(data))

    def _flush(self) -> None:
        """Send the records that OpenSSL has produced."""
        try:
            while len(records := self._tls.bio_read(_MAX_OUTPUT_BYTES)) == _MAX_OUTPUT_BYTES:
                self._output.write(records)
        except SSL.WantReadError:
            return
        self._output.write(records)

    # Closing.

    def _send_close_notify(self) -> None:
        if not self._write_closed:
            self._write_closed = True
            # OpenSSL refuses this during the handshake.
            with contextlib.suppress(SSL.Error):
                self._tls.shutdown()
            self._flush()

    def loseWriteConnection(self) -> None:
        """Close the sending side once all output has been sent, and continue reading."""
        if not self._write_closed:
            self._send_close_notify()
            self.transport.unregisterProducer()
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """
        Close the sending side, and close the connection when the client does. The caller must enforce a timeout.

        Closing earlier would reset the connection if more data arrived, which can destroy output in flight.
        """
        if self.disconnecting:
            return
        self.disconnecting = True
        self.loseWriteConnection()
        if self._read_closed:
            self.transport.loseConnection()
        else:
            self.transport.resumeProducing()

    def abortConnection(self) -> None:
        """Reset the connection without ``close_notify``, so that the client can tell that output is missing."""
        self.disconnecting = self._read_closed = self._write_closed = True
        self.transport.abortConnection()

    # Back-pressure and properties, which are those of the TCP transport.

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """See ``IConsumer``."""
        self.transport.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        """See ``IConsumer``."""
        self.transport.unregisterProducer()

    def pauseProducing(self) -> None:
        """Stop reading, unless the connection is only waiting for the client to close it."""
        if not self.disconnecting:
            self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading."""
        if not self._read_closed:
            self.transport.resumeProducing()

    def stopProducing(self) -> None:
        """Close the connection."""
        self.loseConnection()

    def getPeer(self) -> Any:
        """Return the client's address."""
        return self.transport.getPeer()

    def getHost(self) -> Any:
        """Return the server's address."""
        return self.transport.getHost()

    def setTcpNoDelay(self, enabled: bool) -> None:
        """See ``ITCPTransport``."""
        self.transport.setTcpNoDelay(enabled)
