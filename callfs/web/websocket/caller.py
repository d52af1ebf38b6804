"""The client of a WebSocket, as the queues see it."""

from collections.abc import Iterator
from contextlib import contextmanager

from callfs.model import Principal
from callfs.runtime.requesters import Client, Requester, client_of
from callfs.runtime.tcp import has_peer_closed, round_trip_seconds, underlying_socket
lazy from callfs.web.websocket.connection import TransferConnection


class _Caller:
    """An implementation of :class:`callfs.runtime.requesters.Caller`."""

    def __init__(self, connection: TransferConnection, principal: Principal) -> None:
        self._connection = connection
        self._principal = principal
        self._socket = underlying_socket(connection.transport)

    def client(self) -> Client:
        return client_of(self._principal)

    def has_left(self) -> bool:
        return self._connection.has_input_ended or (self._socket is not None and has_peer_closed(self._socket))

    def moved_bytes(self) -> int:
        return sum(self._connection.progress())

    def round_trip_seconds(self) -> float:
        return round_trip_seconds(self._socket)


@contextmanager
def working_for(connection: TransferConnection, principal: Principal) -> Iterator[Requester]:
    """Make a connection's client the requester of this coroutine."""
    requester = Requester(connection.clock, _Caller(connection, principal))
    requester.enter()
    try:
        yield requester
    finally:
        requester.end()
