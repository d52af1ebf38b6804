"""
A dedicated worker for a node's UDP port.

HTTP/3 uses so much CPU that it would delay the singleton components in the main process. The main process therefore
only opens the port and counts the connections, and another process does the I/O.

The port stays open for a replacement worker. The replacement cannot send a stateless reset (RFC 9000, section 10.3)
to its predecessor's clients, because aioquic generates the reset tokens randomly.
"""

import socket
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

import msgspec
from twisted.internet.protocol import DatagramProtocol

from callfs.daemon.workers.channel import Channel
from callfs.errors import MetadataUnavailable
from callfs.runtime.ipc import IpcHandlers
from callfs.web.server.site import CallFSSite
lazy from callfs.web.server.http3.connection import HTTP3Connection


class DelegatedPort(DatagramProtocol):
    """
    A UDP port that this process keeps open but does not read. Datagrams queue there for the worker that does.

    :param serve_here: creates the protocol that reads the port in this process if no worker can.
    """

    noisy = False

    def __init__(self, serve_here: Callable[[], DatagramProtocol]) -> None:
        self._serve_here = serve_here

    def serve_locally(self) -> None:
        """Fall back to reading the port in this process."""
        port: Any = self.transport
        port.protocol = self._serve_here()
        port.protocol.makeConnection(port)
        port.startReading()

    def startProtocol(self) -> None:
        """Schedule a stop of reading, because Twisted starts reading right after this call."""
        port: Any = self.transport
        port.reactor.callLater(0, port.stopReading)

    @property
    def socket(self) -> socket.socket:
        """The port's socket."""
        port: Any = self.transport
        return port.socket  # type: ignore[no-any-return]


class _RemoteConnection:
    """
    A placeholder :class:`callfs.web.server.http.tls_negotiator.SiteConnection` for a connection that a worker owns
    and closes.
    """

    def close_gracefully(self) -> None:
        """Do nothing: the worker is notified separately."""

    def abort(self) -> None:
        """Do nothing: the worker enforces the same deadline itself."""


class PortConnectionTracker:
    """
    The main process's count of the connections that a worker has on the UDP port.

    :param site: the site that enforces the connection limits.
    """

    def __init__(self, site: CallFSSite) -> None:
        self._site = site
        self._open: dict[int, _RemoteConnection] = {}
        self.handlers: IpcHandlers = {"admit": self._admit, "forget": self._forget}

    def _admit(self, data: bytes) -> bytes:
        number, address = msgspec.msgpack.decode(data, type=tuple[int, str])
        connection = _RemoteConnection()
        if not self._site.admit(connection, address):
            return b""
        self._open[number] = connection
        return b"admitted"

    def _forget(self, number: bytes) -> None:
        connection = self._open.pop(int(number), None)
        if connection is not None:
            self._site.unregister(connection)

    def lost(self) -> None:
        """Release all connections after the worker has exited."""
        while self._open:
            self._site.unregister(self._open.popitem()[1])


class RemoteAdmission:
    """
    A :class:`callfs.web.server.http3.endpoint.Admission` that admits connections and has the main process count
    them.

    The handshake does not wait for the main process. Its reply arrives before the client's first request, and a
    connection over the limit is closed at that point.
    """

    def __init__(self, site: CallFSSite, channel: Channel) -> None:
        self._site = site
        self._channel = channel
        self._counter = count()
        self._numbers: dict[HTTP3Connection, int] = {}

    def admit(self, connection: HTTP3Connection, address: str) -> bool:
        """Count a connection, and return whether it is within this process's limit."""
        if not self._site.admit(connection, address):
            return False
        number = self._numbers[connection] = next(self._counter)
        reply = self._channel.call("admit", msgspec.msgpack.encode((number, address)))
        reply.addCallbacks(
            partial(_refuse_unless_admitted, connection), lambda failure: failure.trap(MetadataUnavailable) and None
        )
        return True

    def unregister(self, connection: HTTP3Connection) -> None:
        """Stop counting a connection that has ended."""
        self._site.unregister(connection)
        number = self._numbers.pop(connection, None)
        if number is not None:
            self._channel.notify("forget", str(number).encode())


def _refuse_unless_admitted(connection: HTTP3Connection, admitted: bytes) -> None:
    if not admitted:
        connection.refuse()


def serve_port(
    port: socket.socket, site: CallFSSite, certificate: Callable[[], Any], reactor: Any, channel: Channel
) -> None:
    """
    Serve a site on a UDP port that the main process has opened.

    :param certificate: see :class:`callfs.web.server.http3.endpoint.Certificate`.
    """
    protocol = site.build_http3_protocol(certificate, RemoteAdmission(site, channel))
    reactor.adoptDatagramPort(port.fileno(), port.family, protocol)
