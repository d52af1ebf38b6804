"""Hashes a stream in its own thread, while the reactor receives it and another thread writes it."""

from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

from callfs.errors import StartupError
from callfs.runtime.deferreds import Signal
from callfs.runtime.threads import WorkerThread

MAX_BATCHES = 4


class HashQueue:
    """
    A queue of batches that are hashed in order.

    Hashing is the slowest step of an upload. Unlike jobs in a pool, one thread goes on to the next batch without
    waiting for the reactor.

    :param update: adds one chunk to the hashes. It runs in the thread.
    """

    def __init__(self, update: Callable[[bytes], object], reactor: IReactorFromThreads) -> None:
        self._update = update
        self._thread = WorkerThread("callfs-hash", reactor)
        self._unfinished = 0
        self._progress = Signal()
        self._failure: Failure | None = None

    def add(self, chunks: Sequence[bytes]) -> bool:
        """
        Queue a batch. Call :meth:`wait_for_room` first, to limit memory use.

        :return: false if the system refuses a thread. The queue is then empty, and the caller hashes the batch.
        """
        try:
            hashed = self._thread.run(self._hash, chunks)
        except StartupError:
            return False
        self._unfinished += 1
        hashed.addBoth(self._finished)
        return True

    async def wait_for_room(self) -> None:
        """Wait until another batch may be added, or raise the error of an earlier one."""
        await self._wait(MAX_BATCHES - 1)

    async def drain(self) -> None:
        """Wait until all batches are hashed, or raise the error of one. The thread ends until the next batch."""
        await self._wait(0)
        self.close()

    def close(self) -> None:
        """Let the thread end after the queued batches."""
        self._thread.stop()

    async def _wait(self, limit: int) -> None:
        while self._unfinished > limit:
            await self._progress.wait()
        if self._failure is not None:
            self._failure.raiseException()

    def _hash(self, chunks: Sequence[bytes]) -> None:
        for chunk in chunks:
            self._update(chunk)

    def _finished(self, failure: Failure | None) -> None:
        self._failure = self._failure or failure
        self._unfinished -= 1
        self._progress.fire()
