"""
A TLS connection, as a transport on top of a TCP transport.

Twisted's TLS layer handles each 16 KiB record separately in Python, and copies it through several buffers. This one
encrypts many records per call and sends them to the socket immediately. OpenSSL itself never touches the socket, so
all unsent data waits in the TCP transport, which provides the back-pressure in both directions.

Each direction closes separately, as in plain TCP. The peer's side ends with ``close_notify`` or with the end of
the TCP stream. Accepting the latter is safe for messages with their own framing, such as HTTP requests.

The transport can lend its encryption to a thread that writes to the socket itself; see :meth:`TLSTransport.lend`.

The HTTP server uses this transport directly. Raft and the HTTP client use it through ``tls_endpoints.py``.
"""

import contextlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from OpenSSL import SSL
from twisted.internet.interfaces import IConsumer, IHalfCloseableProtocol, IPushProducer, ITransport
from zope.interface import implementer

from callfs.runtime.tcp import DirectWriter, buffered_bytes, discard_unsent
from callfs.runtime.tls_records import BUFFER_BYTES, SLICE_BYTES, RecordLayer

_MAX_POSTPONED_BYTES = 16 * 1024
"""The input after which reading stops during a loan. Until then, reading reveals at once that the peer has left."""


@implementer(ITransport, IConsumer, IPushProducer)
class TLSTransport:
    """
    A transport that encrypts its output and decrypts the data passed to :meth:`dataReceived`.

    :param transport: the TCP transport.
    :param tls: a new TLS connection without a socket, in the accept or the connect state.
    :param on_established: called after the handshake, with the ALPN result or ``None``.
    :ivar protocol: the receiver of the decrypted data. The owner sets it no later than in ``on_established``.
    :ivar is_established: whether the handshake has completed.
    :ivar ended_by: the TLS error that ended the connection, which is ``ZeroReturnError`` for ``close_notify``.
    """

    def __init__(self, transport: Any, tls: SSL.Connection, on_established: Callable[[bytes | None], None]) -> None:
        self.transport = transport
        self.disconnecting = False
        self.protocol: Any = None
        self.is_established = False
        self.ended_by: SSL.Error | None = None
        self._tls = tls
        self._records = RecordLayer(tls)
        self._on_established = on_established
        self._output = DirectWriter(transport)
        self._read_closed = False
        self._write_closed = False
        self._is_paused = False
        self._postponed: list[Callable[[], None]] | None = None
        """The calls that wait for the end of a loan, in order, or ``None`` if the record layer is not lent."""
        self._postponed_bytes = 0

    # Events of the TCP transport.

    def dataReceived(self, data: bytes) -> None:
        """Process data from the peer."""
        if self._postponed is not None:
            self._postponed.append(partial(self.dataReceived, data))
            self._postponed_bytes += len(data)
            if self._postponed_bytes >= _MAX_POSTPONED_BYTES:
                self.transport.pauseProducing()
        elif not self._read_closed:
            self._records.add_input(data)
            self.advance()

    def advance(self) -> None:
        """Start or continue the handshake, or pass all records that are now complete to the protocol."""
        content: list[bytes] = []
        ended: SSL.Error | None = None
        try:
            if not self.is_established:
                self._complete_handshake()
            self._records.decrypt(content)
        except SSL.WantReadError:
            pass
        except SSL.Error as error:
            ended = self.ended_by = error.with_traceback(None)
        self._flush()
        if content and not self.disconnecting:
            self.protocol.dataReceived(b"".join(content))
        if isinstance(ended, SSL.ZeroReturnError):
            self.readConnectionLost()
        elif ended is not None:
            self._read_closed = self._write_closed = True
            self._close_now()

    def _complete_handshake(self) -> None:
        self._tls.do_handshake()
        self.is_established = True
        self._on_established(self._tls.get_alpn_proto_negotiated() or None)

    def readConnectionLost(self) -> None:
        """Handle the end of the peer's data."""
        if self._read_closed or self._postpone(self.readConnectionLost):
            return
        self._read_closed = True
        self.transport.pauseProducing()
        if self.disconnecting:
            self.transport.loseConnection()
        elif IHalfCloseableProtocol.providedBy(self.protocol):
            self.protocol.readConnectionLost()
        else:
            self._send_close_notify()
            self._close_now()

    def _close_now(self) -> None:
        """Close the TCP connection without waiting for a peer that may never read the remaining output."""
        self.disconnecting = True
        if buffered_bytes(self.transport):
            self.transport.abortConnection()
        else:
            self.transport.loseConnection()

    def connectionLost(self, reason: Any) -> None:
        """Notify the protocol that the TCP connection has closed."""
        self._read_closed = self._write_closed = True
        self._postponed = None
        del self._tls, self._records  # their buffers must not wait for the garbage collector
        discard_unsent(self.transport)
        protocol, self.protocol = self.protocol, None
        if protocol is not None:
            protocol.connectionLost(reason)

    # Output.

    def write(self, data: bytes) -> None:
        """Encrypt and send data. After the sending side has closed, discard it."""
        if self._write_closed:
            # Otherwise the producer would go through its whole source before it learns of the closure.
            self._pause_producer()
            return
        if self._postponed is not None:
            self._postponed.append(partial(self.write, data))
            return
        rest = memoryview(data)
        try:
            while rest:
                room = SLICE_BYTES
                while rest and room:  # repeats only without encrypt_whole_buffers, as with Twisted's contexts
                    sent = self._records.encrypt(rest[:room])
                    rest, room = rest[sent:], room - sent
                self._flush()
        except SSL.WantReadError:
            self._flush()
            self._write_blocked(bytes(rest))
        except SSL.Error as error:
            self.ended_by = self.ended_by or error.with_traceback(None)
            self.abortConnection()

    def _write_blocked(self, _data: bytes, /) -> None:
        """Give up, because OpenSSL waits for the rest of a handshake message, which a client could withhold."""
        self.abortConnection()

    def _pause_producer(self) -> None:
        if self.transport.producer is not None:
            self.transport.producer.pauseProducing()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        """Encrypt and send several chunks, in as few records as possible."""
        self.write(b"".join(data))

    def _flush(self) -> None:
        """Send the records that OpenSSL has produced."""
        while records := self._records.take_output():
            self._output.write(records)
            if len(records) < BUFFER_BYTES:
                break

    # Lending.

    def lend(self) -> RecordLayer | None:
        """
        Give the caller the exclusive use of the record layer, and of the socket's sending side.

        Until :meth:`take_back`, input, output and an orderly close are postponed. An abort or a lost connection
        takes effect at once, because neither uses the record layer. A borrower that fails must abort.

        :return: ``None`` if earlier output is still buffered, or if the sending side has closed.
        """
        assert self._postponed is None, "the record layer is already lent"
        if self._write_closed or buffered_bytes(self.transport):
            return None
        self._postponed, self._postponed_bytes = [], 0
        return self._records

    def take_back(self, unsent: bytes) -> None:
        """
        End a loan, and make the postponed calls.

        :param unsent: the output that the borrower has taken from the record layer, but not written to the socket.
        """
        postponed, self._postponed = self._postponed, None
        if postponed is None or self._write_closed:
            return
        self.transport.write(unsent)
        if self._postponed_bytes >= _MAX_POSTPONED_BYTES and not self._is_paused:
            self.resumeProducing()
        for call in postponed:
            call()

    def _postpone(self, call: Callable[[], None]) -> bool:
        """Postpone a call if the record layer is lent, and return whether it is."""
        if self._postponed is not None:
            self._postponed.append(call)
        return self._postponed is not None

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
        if not self._write_closed and not self._postpone(self.loseWriteConnection):
            self._send_close_notify()
            self.transport.unregisterProducer()
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """
        Close the sending side, and close the connection when the peer does. The caller must enforce a timeout.

        Closing earlier would reset the connection if more data arrived, which can destroy output in flight.
        """
        if self.disconnecting or self._postpone(self.loseConnection):
            return
        self.disconnecting = True
        self.loseWriteConnection()
        if self._read_closed:
            self.transport.loseConnection()
        else:
            self.transport.resumeProducing()

    def abortConnection(self) -> None:
        """Reset the connection without ``close_notify``, so that the peer can tell that output is missing."""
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
        """Stop reading, unless the connection is only waiting for the peer to close it."""
        self._is_paused = True
        if not self.disconnecting:
            self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading."""
        self._is_paused = False
        if not self._read_closed:
            self.transport.resumeProducing()

    def stopProducing(self) -> None:
        """Close the connection."""
        self.loseConnection()

    def getPeer(self) -> Any:
        """Return the peer's address."""
        return self.transport.getPeer()

    def getHost(self) -> Any:
        """Return the local address."""
        return self.transport.getHost()

    def setTcpNoDelay(self, enabled: bool) -> None:
        """See ``ITCPTransport``."""
        self.transport.setTcpNoDelay(enabled)
