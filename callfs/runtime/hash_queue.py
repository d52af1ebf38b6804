"""Hashes a stream in pool threads, while the reactor receives it and other threads write it."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence

from twisted.python.failure import Failure

from callfs.runtime.deferreds import Signal
from callfs.runtime.threads import ThreadRunner


class HashQueue:
    """
    A queue of batches that are hashed in order.

    Hashing is the slowest step of an upload. If the pool has threads to spare, the next batch therefore waits in
    one of them, and starts without a round trip through the reactor.

    :param update: adds one chunk to the hashes. It runs in a thread.
    """

    def __init__(self, update: Callable[[bytes], object], jobs: ThreadRunner) -> None:
        self._update = update
        self._jobs = jobs
        self._batches: deque[Sequence[bytes]] = deque()
        self._lock = threading.Lock()
        self._unfinished = 0
        self._progress = Signal()
        self._failure: Failure | None = None

    def add(self, chunks: Sequence[bytes]) -> None:
        """Queue a batch. Call :meth:`wait_for_room` first, to limit memory use."""
        self._batches.append(chunks)
        self._unfinished += 1
        self._jobs.run(self._hash_oldest).addBoth(self._finished)

    async def wait_for_room(self) -> None:
        """Wait until another batch may be added, or raise the error of an earlier one."""
        await self._wait(1 if self._jobs.has_spare_threads else 0)

    async def drain(self) -> None:
        """Wait until all batches are hashed, or raise the error of one."""
        await self._wait(0)

    async def _wait(self, limit: int) -> None:
        while self._unfinished > limit:
            await self._progress.wait()
        if self._failure is not None:
            self._failure.raiseException()

    def _hash_oldest(self) -> None:
        with self._lock:
            for chunk in self._batches.popleft():
                self._update(chunk)

    def _finished(self, failure: Failure | None) -> None:
        self._failure = self._failure or failure
        self._unfinished -= 1
        self._progress.fire()
