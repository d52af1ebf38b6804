"""Least-connections load balancing across the workers. It runs in the main process."""

import socket
from collections.abc import Iterator
from itertools import count
from typing import Any

from twisted.internet.protocol import Factory
from twisted.internet.tcp import Connection

from callfs.daemon.workers.connections import HandoffConnection, HandoffSocket, release
from callfs.runtime.ipc import IpcHandlers

_REASSIGN_RETRY_SECONDS = 0.02


class WorkerConnections:
    """
    The connections that are assigned to one worker.

    :ivar source: the socket on which the worker receives them.
    :ivar total: the number that it was ever sent.
    """

    def __init__(self) -> None:
        self._handoff = HandoffSocket()
        self._open: dict[int, HandoffConnection] = {}
        self.total = 0
        self.source = self._handoff.worker_end
        self.handlers: IpcHandlers = {"ended": self._ended}

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: HandoffConnection, handle: socket.socket, number: int) -> bool:
        """Send a connection to the worker. Return false if its queue is full."""
        if not self._handoff.send(handle, number, connection.listener):
            return False
        self._open[number] = connection
        self.total += 1
        return True

    def _ended(self, number: bytes) -> None:
        self._open.pop(int(number)).ended()

    def lost(self) -> Iterator[tuple[HandoffConnection, socket.socket]]:
        """Handle the worker's exit: yield the connections that it never received, and mark the others as ended."""
        for number, handle in self._handoff.close():
            yield self._open.pop(number), handle
        for connection in self._open.values():
            connection.ended()


class ConnectionBalancer:
    """
    A load balancer that assigns connections to the running workers.

    :param reactor: schedules the retries of reassignments.
    :param is_on_demand: whether workers come and go. Ties then favour the oldest worker, so that a trickle of
        connections does not keep all of them from resting.
    """

    def __init__(self, reactor: Any, is_on_demand: bool) -> None:
        self._reactor = reactor
        self._is_on_demand = is_on_demand
        self._serving: list[WorkerConnections] = []
        self._numbers = count()
        self._stopping = False

    @property
    def has_empty_worker(self) -> bool:
        """Whether a worker has no connections."""
        return any(len(worker) == 0 for worker in self._serving)

    def add_worker(self, worker: WorkerConnections) -> None:
        """Start assigning connections to a worker."""
        self._serving.append(worker)

    def withdraw_worker(self, worker: WorkerConnections) -> None:
        """Stop assigning connections to a worker."""
        if worker in self._serving:
            self._serving.remove(worker)

    def remove_worker(self, worker: WorkerConnections) -> None:
        """Remove a worker that has exited, whether or not it ever served."""
        self.withdraw_worker(worker)
        for connection, handle in worker.lost():
            self._reassign(connection, handle)

    def stop(self) -> None:
        """Stop reassigning connections."""
        self._stopping = True

    def hand_over(self, connection: HandoffConnection, transport: Any) -> bool:
        """Pass a connection to a worker. Return false if it has to be served in this process instead."""
        if not isinstance(transport, Connection) or not self._assign(connection, transport.getHandle()):
            return False
        release(transport)
        return True

    def _assign(self, connection: HandoffConnection, handle: socket.socket) -> bool:
        """Send a connection to the worker that has the fewest. Return whether that succeeded."""
        worker = min(self._serving, key=len, default=None)
        if worker is None or not worker.add(connection, handle, next(self._numbers)):
            return False
        if not self._is_on_demand:
            # Move the worker to the end, so that ties are broken round-robin.
            self._serving.remove(worker)
            self._serving.append(worker)
        return True

    def _reassign(self, connection: HandoffConnection, handle: socket.socket) -> None:
        """Reassign a connection that its worker never received, retrying until another worker is available."""
        if self._stopping or self._assign(connection, handle):
            handle.close()
            if self._stopping:
                connection.ended()
        elif self._is_on_demand:
            self._accept_again(connection, handle)
        else:
            self._reactor.callLater(_REASSIGN_RETRY_SECONDS, self._reassign, connection, handle)

    def _accept_again(self, connection: HandoffConnection, handle: socket.socket) -> None:
        """Treat a connection as new, because no replacement for its worker starts by itself."""
        with handle:
            try:
                factory = Factory.forProtocol(lambda: connection)
                self._reactor.adoptStreamConnection(handle.fileno(), handle.family, factory)
            except OSError:  # the client has already disconnected
                connection.ended()
