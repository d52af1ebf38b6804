"""A semaphore that limits the concurrency of memory-intensive work across all processes of a node."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredSemaphore
from twisted.python.failure import Failure

from callfs.daemon.workers.channel import Channel
from callfs.runtime.deferreds import release_if_cancelled
from callfs.runtime.ipc import IpcHandlers

_ACQUIRE = "turn"
_RELEASE = "turn_over"


class RemoteSemaphore:
    """
    A worker's proxy for the semaphore, which requests each permit from the main process.

    :param channel: the channel to the main process.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def acquire(self) -> Deferred[Any]:
        """See :class:`callfs.storage.context.Semaphore`."""
        return release_if_cancelled(self._channel.call(_ACQUIRE), lambda _: self.release())

    def release(self) -> None:
        """See :class:`callfs.storage.context.Semaphore`."""
        self._channel.notify(_RELEASE)


class WorkerPermits:
    """
    The main process's record of the permits that one worker holds or is waiting for.

    :param semaphore: the node-wide semaphore.
    """

    def __init__(self, semaphore: DeferredSemaphore) -> None:
        self._semaphore = semaphore
        self._waiting: set[Deferred[Any]] = set()
        self._count = 0
        self.handlers: IpcHandlers = {_ACQUIRE: self._acquire, _RELEASE: self._release}

    def _acquire(self, _body: bytes) -> Deferred[bytes]:
        waiting = self._semaphore.acquire()
        self._waiting.add(waiting)
        return waiting.addCallbacks(lambda _: self._acquired(waiting), _ignore_cancellation)

    def _acquired(self, waiting: Deferred[Any]) -> bytes:
        self._waiting.discard(waiting)
        self._count += 1
        return b""

    def _release(self, _body: bytes) -> None:
        self._count -= 1
        self._semaphore.release()

    def lost(self) -> None:
        """Release all permits of a worker that has exited."""
        for waiting in self._waiting:
            waiting.cancel()
        while self._count:
            self._release(b"")


def _ignore_cancellation(failure: Failure) -> bytes:
    failure.trap(CancelledError)
    return b""
