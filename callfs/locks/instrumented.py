"""Counts and times what is done with locks."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import ResourceLocked
from callfs.locks.interfaces import ILease, ILockService
from callfs.runtime.deferreds import is_settled, returns_deferred

T = TypeVar("T")
Observe = Callable[[str, str, float], None]
"""
Called with the operation (``acquire``, ``release``), its status (``success``, ``timeout``, ``cancelled``,
``error``), and how long it took in seconds.
"""


@implementer(ILease)
class _Lease:
    """Gives a lock back through what reports it."""

    __slots__ = ("_lease", "_release", "fencing", "key")

    def __init__(self, lease: ILease, release: Callable[[ILease], Deferred[None]]) -> None:
        self.key = lease.key
        self.fencing = lease.fencing
        self._lease = lease
        self._release = release

    def release(self) -> Deferred[None]:
        return self._release(self._lease)


@implementer(ILockService)
class InstrumentedLocks:
    """
    Locks that report their operations. Many writes take one, mostly a free one of this process: what is settled at
    once takes no callback, which would cost as much as the lock.

    :param active: called with how many leases are held whenever that changes.
    :param now_seconds: a clock that never goes back.
    """

    def __init__(
        self, locks: ILockService, observe: Observe, active: Callable[[int], None], now_seconds: Callable[[], float]
    ) -> None:
        self._locks = locks
        self._observe = observe
        self._active = active
        self._now_seconds = now_seconds
        self._held: set[ILease] = set()

    def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """See :meth:`ILockService.acquire`."""
        began = self._now_seconds()
        acquiring = self._locks.acquire(keys, wait_seconds)
        if is_settled(acquiring) and isinstance(acquiring.result, tuple):
            return succeed(self._held_by_caller(acquiring.result, began))
        return acquiring.addBoth(self._acquired, began)

    def _acquired(self, outcome: tuple[ILease, ...] | Failure, began: float) -> tuple[ILease, ...] | Failure:
        if isinstance(outcome, Failure):
            self._observe("acquire", _status(outcome), self._now_seconds() - began)
            return outcome
        return self._held_by_caller(outcome, began)

    def _held_by_caller(self, leases: tuple[ILease, ...], began: float) -> tuple[ILease, ...]:
        self._held.update(leases)
        self._active(len(self._held))
        self._observe("acquire", "success", self._now_seconds() - began)
        return tuple([_Lease(lease, self._release) for lease in leases])

    def _release(self, lease: ILease) -> Deferred[None]:
        if lease not in self._held:
            return succeed(None)
        self._held.discard(lease)
        self._active(len(self._held))
        began = self._now_seconds()
        releasing = lease.release()
        if is_settled(releasing) and releasing.result is None:
            self._released(None, began)
            return releasing
        return releasing.addBoth(self._released, began)

    def _released(self, outcome: T, began: float) -> T:
        status = "error" if isinstance(outcome, Failure) else "success"
        self._observe("release", status, self._now_seconds() - began)
        return outcome

    def check(self) -> Deferred[None]:
        """See :meth:`ILockService.check`."""
        return self._locks.check()

    @returns_deferred
    async def close(self) -> None:
        """See :meth:`ILockService.close`."""
        await self._locks.close()
        self._held.clear()
        self._active(0)


def _status(failure: Failure) -> str:
    """How an acquisition failed, in a word."""
    if failure.check(ResourceLocked):
        return "timeout"
    return "cancelled" if failure.check(CancelledError) else "error"
