"""
A UDP endpoint that routes datagrams to their connections and accepts new connections.

=================================  ==========================================================================
Datagram                           Action
=================================  ==========================================================================
has a known connection ID          passed to that connection, regardless of its source address
has an unsupported QUIC version    answered with a Version Negotiation packet (RFC 9000, section 6)
is a client's Initial packet       starts a connection; if many handshakes are pending, the client must first
                                   validate its address with a Retry packet (section 8.1.2)
anything else                      dropped
=================================  ==========================================================================
"""

import logging
import secrets
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from aioquic.buffer import Buffer
from aioquic.quic.configuration import SMALLEST_MAX_DATAGRAM_SIZE, QuicConfiguration
from aioquic.quic.connection import TRANSPORT_CLOSE_FRAME_CAPACITY
from aioquic.quic.crypto import CryptoPair
from aioquic.quic.packet import (
    QuicErrorCode,
    QuicFrameType,
    QuicHeader,
    QuicPacketType,
    encode_quic_retry,
    encode_quic_version_negotiation,
    pull_quic_header,
)
from aioquic.quic.packet_builder import QuicPacketBuilder
from aioquic.quic.retry import QuicRetryTokenHandler
from cryptography import x509
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger

from callfs.web.server.http.context import Context
from callfs.web.server.http3.connection import ALPN, HTTP3Connection
from callfs.web.server.http3.datagrams import Address, Datagram, DatagramSender, receive, report_local_addresses
from callfs.web.server.http3.quic import CONNECTION_WINDOW_BYTES, INITIAL_WINDOW_BYTES, ServerQuicConnection
from callfs.web.server.streams.stream import MAX_STREAMS

MAX_PENDING_HANDSHAKES = 100
"""The number of pending handshakes at which new clients must first validate their address."""

IDLE_TIMEOUT_SECONDS = 60.0
RECEIVE_BUFFER_BYTES = 4 * 1024 * 1024
_ID_BYTES = 8

_log = Logger()


class Certificate(Protocol):
    """The certificate and private key that the server presents to clients."""

    chain: Sequence[x509.Certificate]
    """The certificate chain, starting with the server's certificate."""

    key: Any


class Admission(Protocol):
    """The interface that an endpoint uses to enforce the site's connection limit."""

    def admit(self, connection: HTTP3Connection, address: str) -> bool:
        """Register a connection if the limits allow it, and return whether they do."""

    def unregister(self, connection: HTTP3Connection) -> None:
        """Unregister a closed connection."""


class Endpoint(DatagramProtocol):
    """
    One UDP port of a site.

    :param certificate: returns the current certificate. It is called for each new connection.
    """

    noisy = False

    def __init__(self, context: Context, admission: Admission, certificate: Callable[[], Certificate]) -> None:
        # Silence aioquic's logger, which does not belong in our log and would write to standard error.
        logging.getLogger("quic").setLevel(logging.CRITICAL + 1)
        self._context = context
        self._admission = admission
        self._certificate = certificate
        self._retry = QuicRetryTokenHandler()
        self._connections: dict[bytes, HTTP3Connection] = {}
        self._ids: dict[HTTP3Connection, set[bytes]] = {}
        self._woken: dict[HTTP3Connection, None] = {}
        self._refused_id = b""
        self._processing: HTTP3Connection | None = None
        self._process_call: IDelayedCall | None = None
        self._sender: DatagramSender | None = None

    # Datagram protocol.

    def startProtocol(self) -> None:
        """Configure the socket once the port is open."""
        udp: socket.socket = self.transport.socket  # type: ignore[union-attr]
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        report_local_addresses(udp)
        self._sender = DatagramSender(udp)
        # Twisted's port reads with recvfrom, which cannot report the local address.
        self.transport.doRead = partial(self._read, udp)  # type: ignore[union-attr]

    def stopProtocol(self) -> None:
        """Stop sending once the port is closed."""
        self._sender = None

    def _read(self, udp: socket.socket) -> None:
        for data, address in receive(udp):
            try:
                self._datagram_received(data, address)
            except Exception:
                # The reactor would close the port.
                _log.failure("an HTTP/3 datagram could not be processed", event="http3_failed")

    def _datagram_received(self, data: bytes, address: Address) -> None:
        """Pass a datagram to its connection, starting a new connection if appropriate."""
        try:
            header = pull_quic_header(Buffer(data=data), host_cid_length=_ID_BYTES)
        except ValueError:
            return
        connection = self._connections.get(header.destination_cid) or self._accept(header, len(data), address)
        if connection is not None:
            self._run_isolated(connection, lambda: connection.receive(data, address))

    def _run_isolated(self, connection: HTTP3Connection, step: Callable[[], None]) -> None:
        """Run a step for one connection, so that an exception affects no other connection."""
        try:
            step()
        except Exception:
            _log.failure("an HTTP/3 connection failed", event="http3_failed")
            connection.abandon()

    # Connections.

    def _accept(self, header: QuicHeader, size: int, address: Address) -> HTTP3Connection | None:
        versions = self._configuration().supported_versions
        if header.version is not None and header.version not in versions:
            if header.packet_type is not QuicPacketType.VERSION_NEGOTIATION and size >= SMALLEST_MAX_DATAGRAM_SIZE:
                offer = encode_quic_version_negotiation(
                    source_cid=header.destination_cid,
                    destination_cid=header.source_cid,
                    supported_versions=versions,
                )
                self.send([(offer, address)])
            return None
        if header.packet_type is not QuicPacketType.INITIAL or size < SMALLEST_MAX_DATAGRAM_SIZE:
            return None
        original_id = self._validate_token(header, address)
        if original_id is None and self._is_busy():
            self._send_retry(header, address)
            return None
        connection = None
        if header.destination_cid != self._refused_id:
            connection = self._new_connection(header.destination_cid, original_id, address)
        if connection is None:
            # A client's first flight can span several datagrams.
            self._refused_id = header.destination_cid
            self.send([(refusal_packet(header), address)])
        return connection

    def _validate_token(self, header: QuicHeader, address: Address) -> bytes | None:
        """
        Return the client's original destination connection ID if its Retry token is valid, else ``None``.

        An invalid token is not an error, because another server may have issued it.
        """
        try:
            return self._retry.validate_token(
                address=address,
                destination_cid=header.destination_cid,
                token=header.token,
                now=self._context.clock.seconds(),
            )
        except ValueError:
            return None

    def _is_busy(self) -> bool:
        return sum(not connection.is_established for connection in self._ids) >= MAX_PENDING_HANDSHAKES

    def _send_retry(self, header: QuicHeader, address: Address) -> None:
        source_id = secrets.token_bytes(_ID_BYTES)
        token = self._retry.create_token(
            address=address,
            original_destination_connection_id=header.destination_cid,
            retry_source_connection_id=source_id,
            now=self._context.clock.seconds(),
        )
        assert header.version is not None
        retry = encode_quic_retry(
            version=header.version,
            source_cid=source_id,
            destination_cid=header.source_cid,
            original_destination_cid=header.destination_cid,
            retry_token=token,
        )
        self.send([(retry, address)])

    def _new_connection(
        self, destination_id: bytes, original_id: bytes | None, address: Address
    ) -> HTTP3Connection | None:
        quic = ServerQuicConnection(
            MAX_STREAMS,
            configuration=self._configuration(),
            original_destination_connection_id=original_id or destination_id,
            retry_source_connection_id=None if original_id is None else destination_id,
        )
        connection = HTTP3Connection(self._context, self, quic, address)
        if not self._admission.admit(connection, address[0]):
            connection.abandon()
            return None
        self._ids[connection] = set()
        self.id_issued(destination_id, connection)
        self.id_issued(quic.host_cid, connection)
        return connection

    def _configuration(self) -> QuicConfiguration:
        certificate = self._certificate()
        return QuicConfiguration(
            is_client=False,
            alpn_protocols=[ALPN],
            certificate=certificate.chain[0],
            certificate_chain=list(certificate.chain[1:]),
            private_key=certificate.key,
            connection_id_length=_ID_BYTES,
            idle_timeout=IDLE_TIMEOUT_SECONDS,
            max_data=CONNECTION_WINDOW_BYTES,
            max_stream_data=INITIAL_WINDOW_BYTES,
        )

    # Methods called by connections.

    def wake(self, connection: HTTP3Connection) -> None:
        """Schedule :meth:`HTTP3Connection.process`, unless it is running and will send the output anyway."""
        if connection is not self._processing:
            self._woken[connection] = None
            if self._process_call is None:
                self._process_call = self._context.clock.callLater(0, self._process_woken)

    def _process_woken(self) -> None:
        self._process_call = None
        woken, self._woken = self._woken, {}
        for connection in woken:
            self._processing = connection
            self._run_isolated(connection, connection.process)
        self._processing = None

    def id_issued(self, connection_id: bytes, connection: HTTP3Connection) -> None:
        """Route datagrams with this connection ID to the connection."""
        self._connections[connection_id] = connection
        self._ids[connection].add(connection_id)

    def id_retired(self, connection_id: bytes) -> None:
        """Stop routing a connection ID that the client has retired."""
        connection = self._connections.pop(connection_id, None)
        if connection is not None:
            self._ids[connection].discard(connection_id)

    def send(self, datagrams: Sequence[Datagram]) -> None:
        """Send datagrams."""
        if self._sender is not None:
            self._sender.send(datagrams)

    def connection_ended(self, connection: HTTP3Connection) -> None:
        """Unregister a closed connection."""
        for connection_id in self._ids.pop(connection, ()):
            self._connections.pop(connection_id, None)
        self._admission.unregister(connection)


def refusal_packet(header: QuicHeader) -> bytes:
    """
    Build the CONNECTION_REFUSED packet for a connection that was never set up (RFC 9000, section 5.2.2).

    :param header: the header of the client's Initial packet, whose connection ID determines the keys.
    """
    assert header.version is not None
    keys = CryptoPair()
    keys.setup_initial(cid=header.destination_cid, is_client=False, version=header.version)
    builder = QuicPacketBuilder(
        host_cid=header.destination_cid,
        is_client=False,
        max_datagram_size=SMALLEST_MAX_DATAGRAM_SIZE,
        peer_cid=header.source_cid,
        version=header.version,
    )
    builder.start_packet(QuicPacketType.INITIAL, keys)
    frame = builder.start_frame(QuicFrameType.TRANSPORT_CLOSE, capacity=TRANSPORT_CLOSE_FRAME_CAPACITY)
    frame.push_uint_var(QuicErrorCode.CONNECTION_REFUSED)
    frame.push_uint_var(QuicFrameType.PADDING)
    frame.push_uint_var(0)
    return builder.flush()[0][0]
