"""Handoff of connections from the process that accepts them to the worker that serves them."""

import socket
import struct
from collections.abc import Callable, Iterator
from typing import Any

from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.web.server.site import CallFSSite, http1_channel

_MESSAGE = struct.Struct("=QB")
"""The numbers of a connection and of the listener that accepted it."""
_MAX_ACCEPT_BATCH = 32
"""Maximum number of new connections that a worker accepts before it returns to its existing ones."""


class HandoffSocket:
    """
    The socket pair over which connections are passed to one worker.

    :ivar worker_end: the worker's end. The main process also keeps it open, so that it can recover the connections
        that a dead worker never received.
    """

    def __init__(self) -> None:
        self._main_end, self.worker_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._main_end.setblocking(False)
        self.worker_end.setblocking(False)

    def send(self, connection: socket.socket, number: int, listener: int) -> bool:
        """
        Send a connection to the worker.

        :param number: identifies the connection in both processes.
        :param listener: the number of the site's listener that accepted the connection.
        :return: false if the worker's queue is full.
        """
        try:
            socket.send_fds(self._main_end, [_MESSAGE.pack(number, listener)], [connection.fileno()])
        except OSError:
            return False
        return True

    def close(self) -> Iterator[tuple[int, socket.socket]]:
        """
        Close both ends after the worker has exited. Yield the number and socket of each unreceived connection.
        """
        with self._main_end, self.worker_end:
            while True:
                try:
                    data, descriptors, _, _ = socket.recv_fds(self.worker_end, _MESSAGE.size, 1)
                except BlockingIOError:
                    return
                for descriptor in descriptors:
                    yield _MESSAGE.unpack(data)[0], socket.socket(fileno=descriptor)


def release(transport: Any) -> None:
    """Drop this process's reference to a connection that another process now owns."""
    # loseConnection would shut the connection down for the other process too.
    transport.stopReading()
    transport.stopWriting()
    transport.getHandle().close()


class HandoffConnection(Protocol):
    """
    The site's placeholder for a connection that another process serves.

    :param hand_over: passes the transport to the other process, and returns false if that is not possible.
    :param listener: the number of the site's listener that accepted the connection.
    :param serve_here: creates the protocol that serves the connection in this process instead. Its argument is the
        callback for the end of the connection.
    :param ended: called when the connection ends.
    """

    transport: Any

    def __init__(
        self,
        hand_over: Callable[[HandoffConnection, Any], bool],
        listener: int,
        serve_here: Callable[[Callable[[Any], object]], Any],
        ended: Callable[[Any], object],
    ) -> None:
        self.listener = listener
        self._hand_over = hand_over
        self._serve_here = serve_here
        self._ended = ended
        self._local_protocol: Any = None

    def makeConnection(self, transport: Any) -> None:
        """Hand the connection to a worker, or serve it in this process if that fails."""
        if not self._hand_over(self, transport):
            self.serve_here(transport)

    def serve_here(self, transport: Any) -> None:
        """Serve the connection in this process."""
        self._local_protocol = self._serve_here(lambda _: self.ended())
        transport.protocol = self._local_protocol
        self._local_protocol.makeConnection(transport)

    @property
    def is_http1(self) -> bool:
        """Whether this process serves the connection, and knows that it uses HTTP/1."""
        return http1_channel(self._local_protocol) is not None

    def ask_to_move(self, hand_over: Callable[[HandoffConnection, Any], bool]) -> None:
        """If :attr:`is_http1`, offer the connection to ``hand_over`` between two requests."""

        def take(transport: Any) -> bool:
            if is_taken := hand_over(self, transport):
                self._local_protocol = None
            return is_taken

        if (channel := http1_channel(self._local_protocol)) is not None:
            channel.ask_to_move(take)

    def ended(self) -> None:
        """Report that the connection has ended."""
        self._ended(self)

    def close_gracefully(self) -> None:
        """See :class:`callfs.web.server.http.tls_negotiator.SiteConnection`. A worker is notified separately."""
        if self._local_protocol is not None:
            self._local_protocol.close_gracefully()

    def abort(self) -> None:
        """
        See :class:`callfs.web.server.http.tls_negotiator.SiteConnection`. A worker enforces the same deadline
        itself.
        """
        if self._local_protocol is not None:
            self._local_protocol.abort()


@implementer(IReadDescriptor)
class ConnectionReceiver(Factory):
    """
    The receiver of connections from another process, which passes them to a site.

    :param source: the socket on which connections arrive.
    :param ended: called with the number of each connection when it ends.
    """

    noisy = False

    def __init__(
        self, source: socket.socket, site: CallFSSite, reactor: Any, ended: Callable[[int], object]
    ) -> None:
        self._source = source
        self._site = site
        self._reactor = reactor
        self._ended = ended
        self._numbers: dict[Any, int] = {}
        site.connection_ended = self._connection_ended

    def start(self) -> None:
        """Start receiving connections."""
        self._reactor.addReader(self)

    def fileno(self) -> int:
        """Return the descriptor that the reactor polls."""
        return self._source.fileno()

    def logPrefix(self) -> str:
        """Return the log prefix that the reactor requires."""
        return "arrivals"

    def connectionLost(self, reason: Failure) -> None:
        """Stop reading when the reactor closes this reader."""
        self._reactor.removeReader(self)

    def doRead(self) -> None:
        """Receive a batch of pending connections."""
        for _ in range(_MAX_ACCEPT_BATCH):
            try:
                data, descriptors, _, _ = socket.recv_fds(self._source, _MESSAGE.size, 1)
            except BlockingIOError:
                return
            if not data:
                self._reactor.removeReader(self)
                return
            number, self._current_listener = _MESSAGE.unpack(data)
            self._adopt(number, descriptors)

    def _adopt(self, number: int, descriptors: list[int]) -> None:
        # The descriptor is missing if this process has reached its limit on open files.
        if not descriptors:
            self._ended(number)
            return
        self._current_number = number
        with socket.socket(fileno=descriptors[0]) as connection:
            try:
                self._reactor.adoptStreamConnection(connection.fileno(), connection.family, self)
            except OSError:
                # The client has already disconnected.
                self._ended(number)

    def buildProtocol(self, addr: Any) -> Any:
        """Build the site's protocol for the connection that is being adopted."""
        protocol = self._site.buildProtocol(addr, self._current_listener)
        if protocol is None:
            self._ended(self._current_number)
        else:
            self._numbers[protocol] = self._current_number
        return protocol

    def _connection_ended(self, connection: Any) -> None:
        number = self._numbers.pop(connection, None)
        if number is not None:
            self._ended(number)
