"""
Tracks which peers seem to be unavailable, and probes them until they recover.

A peer is *suspected* after a connection failure, a timeout or a failed probe, and is then avoided for new content.
A probe is a ``HEAD`` of a blob that cannot exist. Each process that encounters the suspicion probes once a second.
"""

import hashlib
import mmap
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from functools import lru_cache
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import PeerUnavailable
from callfs.runtime.deferreds import with_timeout
from callfs.runtime.failure_log import log_failed

PROBE_TIMEOUT_SECONDS = 1.0
PROBE_INTERVAL_SECONDS = 1.0

_SLOTS = 16384
TABLE_BYTES = 8 * _SLOTS

_log = Logger()


class SuspicionTable:
    """
    The set of suspected nodes, in memory that the processes of a node share.

    A node's hash selects a slot, which holds that hash while the node is suspected. Each change is one aligned
    store, so no lock is needed. If two suspected nodes share a slot, it shows the one that failed last.

    :param descriptor: shared memory of :data:`TABLE_BYTES`. Omit it for a single process.
    """

    def __init__(self, descriptor: int = -1) -> None:
        self._slots = memoryview(mmap.mmap(descriptor, TABLE_BYTES)).cast("Q")

    def __contains__(self, instance_id: str) -> bool:
        code = _hash(instance_id)
        return self._slots[code % _SLOTS] == code

    def add(self, instance_id: str) -> None:
        """Add a node."""
        code = _hash(instance_id)
        self._slots[code % _SLOTS] = code

    def discard(self, instance_id: str) -> None:
        """Remove a node if it is present."""
        if instance_id in self:
            self._slots[_hash(instance_id) % _SLOTS] = 0


@lru_cache(maxsize=4096)
def _hash(instance_id: str) -> int:
    """Return a nonzero 64-bit hash that is the same in every process."""
    return int.from_bytes(hashlib.blake2b(instance_id.encode(), digest_size=8).digest()) or 1


class FailureDetector:
    """
    One process's view of the suspected nodes. It implements the probing methods of ``IPeers``.

    Every process that encounters a suspicion probes the node until its own probe succeeds. That closes its own
    circuit breaker, and no suspicion depends on a process that may exit.

    :param check: sends one probe without a timeout, and returns whether it succeeded.
    :param still_exists: called after a failed background probe. If it returns false, probing pauses until the
        suspicion is next encountered.
    """

    def __init__(
        self,
        clock: IReactorTime,
        table: SuspicionTable,
        check: Callable[[str], Deferred[bool]],
        still_exists: Callable[[str], Awaitable[bool]],
    ) -> None:
        self._clock = clock
        self._table = table
        self._check = check
        self._still_exists = still_exists
        self._waiters: dict[str, list[Deferred[bool]]] = {}
        self._watched: set[str] = set()
        self._tasks: set[Deferred[None]] = set()
        self._is_closed = False

    def probe(self, instance_id: str) -> Deferred[bool]:
        """Probe a node, or join the probe that is in flight. Cancellation affects only this caller."""
        if self._is_closed:
            return succeed(False)
        result: Deferred[bool] = Deferred()
        waiters = self._waiters.setdefault(instance_id, [])
        waiters.append(result)
        if len(waiters) == 1:
            self._start(self._probe(instance_id))
        return result

    def suspect(self, instance_id: str) -> None:
        """Mark a node as suspected."""
        if not self._is_closed:
            self._table.add(instance_id)
            self._watch(instance_id)

    def is_suspected(self, instance_id: str) -> bool:
        """Return whether any process suspects a node."""
        if instance_id not in self._table:
            return False
        self._watch(instance_id)
        return True

    def close(self) -> None:
        """Stop probing. Probes in flight return false."""
        self._is_closed = True
        for task in list(self._tasks):
            task.cancel()

    def _start(self, work: Coroutine[Deferred[Any], Any, None]) -> None:
        # An empty context, so that probes do not carry the ID and user of the request that happened to start them.
        task = Context().run(Deferred.fromCoroutine, work)
        self._tasks.add(task)
        task.addErrback(lambda failure: failure.trap(CancelledError))
        task.addCallback(lambda _: self._tasks.discard(task))

    async def _probe(self, instance_id: str) -> None:
        is_healthy = False
        try:
            check = self._check(instance_id)
            is_healthy = await with_timeout(check, PROBE_TIMEOUT_SECONDS, self._clock, TimeoutError)
        except PeerUnavailable, TimeoutError, CancelledError:
            pass
        except Exception as error:
            log_failed(_log, "could not probe node {node}", error, event="probe_failed", node=instance_id)
        if is_healthy:
            self._table.discard(instance_id)
        else:
            self.suspect(instance_id)
        for waiter in self._waiters.pop(instance_id):
            if not waiter.called:
                waiter.callback(is_healthy)

    def _watch(self, instance_id: str) -> None:
        if instance_id not in self._watched and not self._is_closed:
            self._watched.add(instance_id)
            self._start(self._probe_until_healthy(instance_id))

    async def _probe_until_healthy(self, instance_id: str) -> None:
        try:
            while not self._is_closed:
                await deferLater(self._clock, PROBE_INTERVAL_SECONDS)
                if await self.probe(instance_id) or self._is_closed or not await self._still_exists(instance_id):
                    return
        finally:
            self._watched.discard(instance_id)
