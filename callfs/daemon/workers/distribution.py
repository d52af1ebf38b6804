"""Least-connections load balancing across the workers. It runs in the main process."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from itertools import count
from typing import Any

from twisted.internet.tcp import Connection

from callfs.daemon.workers.connections import HandedOver, Way, release
from callfs.runtime.other_processes import Answers

_GIVE_AGAIN_SECONDS = 0.02


class ConnectionsOfWorker:
    """
    The connections that are assigned to one worker.

    :ivar source: the socket on which the worker receives them.
    """

    def __init__(self) -> None:
        self._way = Way()
        self._open: dict[int, HandedOver] = {}
        self.source = self._way.exit
        self.answers: Answers = {"ended": self._ended}

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: HandedOver, handle: socket.socket, number: int) -> bool:
        """Send a connection to the worker. Return false if its queue is full."""
        if not self._way.send(handle, number):
            return False
        self._open[number] = connection
        return True

    def _ended(self, number: bytes) -> None:
        self._open.pop(int(number)).ended()

    def lost(self) -> Iterator[tuple[HandedOver, socket.socket]]:
        """Handle the worker's exit: yield the connections that it never received, and mark the others as ended."""
        for number, handle in self._way.close():
            yield self._open.pop(number), handle
        for connection in self._open.values():
            connection.ended()


class Distribution:
    """
    A load balancer that assigns connections to the running workers.

    :param reactor: schedules the retries of reassignments.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._serving: list[ConnectionsOfWorker] = []
        self._numbers = count()
        self._stopping = False

    def include(self, worker: ConnectionsOfWorker) -> None:
        """Start assigning connections to a worker."""
        self._serving.append(worker)

    def lost(self, worker: ConnectionsOfWorker) -> None:
        """Remove a worker that has exited, whether or not it ever served."""
        if worker in self._serving:
            self._serving.remove(worker)
        for connection, handle in worker.lost():
            self._give_again(connection, handle)

    def stop(self) -> None:
        """Stop reassigning connections."""
        self._stopping = True

    def hand_over(self, connection: HandedOver, transport: Any) -> bool:
        """Pass a connection to a worker. Return false if it has to be served in this process instead."""
        if not isinstance(transport, Connection) or not self._give(connection, transport.getHandle()):
            return False
        release(transport)
        return True

    def _give(self, connection: HandedOver, handle: socket.socket) -> bool:
        """Send a connection to the worker that has the fewest. Return whether that succeeded."""
        worker = min(self._serving, key=len, default=None)
        if worker is None or not worker.add(connection, handle, next(self._numbers)):
            return False
        # Move the worker to the end, so that ties are broken round-robin.
        self._serving.remove(worker)
        self._serving.append(worker)
        return True

    def _give_again(self, connection: HandedOver, handle: socket.socket) -> None:
        """Reassign a connection that its worker never received, retrying until another worker is available."""
        if self._stopping or self._give(connection, handle):
            handle.close()
            if self._stopping:
                connection.ended()
        else:
            self._reactor.callLater(_GIVE_AGAIN_SECONDS, self._give_again, connection, handle)
