"""Counts and times lock operations."""

from collections.abc import Callable

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import ResourceLocked
from callfs.locks.interfaces import ILease, ILockService
from callfs.runtime.deferreds import is_settled, returns_deferred

Observe = Callable[[str, str, float], None]
"""
A callback that receives the operation (``acquire``, ``release``), its status (``success``, ``timeout``,
``cancelled``, ``error``) and its duration in seconds.
"""


@implementer(ILease)
class _Lease:
    """A lease wrapper that routes its release through the instrumented service."""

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
    A lock service wrapper that reports each operation.

    Many writes take a lock, usually an uncontended one in this process. An operation that completes synchronously
    is therefore recorded without adding a callback, which would cost as much as the lock itself.

    :param active: called with the number of held leases whenever that number changes.
    :param now_seconds: a monotonic clock.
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
            return succeed(self._record_acquired(acquiring.result, began))
        return acquiring.addBoth(self._acquired, began)

    def _acquired(self, outcome: tuple[ILease, ...] | Failure, began: float) -> tuple[ILease, ...] | Failure:
        if isinstance(outcome, Failure):
            self._observe("acquire", _status(outcome), self._now_seconds() - began)
            return outcome
        return self._record_acquired(outcome, began)

    def _record_acquired(self, leases: tuple[ILease, ...], began: float) -> tuple[ILease, ...]:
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

    def _released[T](self, outcome: T, began: float) -> T:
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
    """Return the status label for a failed acquisition."""
    if failure.check(ResourceLocked):
        return "timeout"
    return "cancelled" if failure.check(CancelledError) else "error"
