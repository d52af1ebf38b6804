"""Locks paths within one process."""

from collections import OrderedDict, deque
from collections.abc import Callable

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import ResourceLocked
from callfs.locks.interfaces import ILease, ILockService
from callfs.runtime.deferreds import returns_deferred


def _locked() -> ResourceLocked:
    return ResourceLocked("The path is in use by other requests. Try again.")


@implementer(ILease)
class _Lease:
    """A held lock on one key."""

    __slots__ = ("_service", "fencing", "key")

    def __init__(self, service: LocalLocks, key: str, fencing: int) -> None:
        self.key = key
        self.fencing = fencing
        self._service = service

    def release(self) -> Deferred[None]:
        self._service.release(self)
        return succeed(None)


class _Lock:
    """A key's holder and its queue of waiting acquisitions. It is discarded when the key becomes free."""

    __slots__ = ("holder", "waiting")

    def __init__(self, holder: _Lease) -> None:
        self.holder = holder
        self.waiting: OrderedDict[_Acquisition, None] = OrderedDict()


class _Acquisition:
    """A request for a set of keys, which are taken one at a time in sorted order."""

    def __init__(self, keys: tuple[str, ...], withdraw: Callable[[_Acquisition], None]) -> None:
        self.keys = keys
        self.result: Deferred[tuple[ILease, ...]] = Deferred(lambda _: withdraw(self))
        self.leases: list[_Lease] = []
        self.expiry: IDelayedCall | None = None

    def next_key(self) -> str | None:
        """Return the first key that is not held yet, or ``None`` if all are held."""
        return self.keys[len(self.leases)] if len(self.leases) < len(self.keys) else None


@implementer(ILockService)
class LocalLocks:
    """
    A lock service within this process that grants locks first come, first served.

    A release hands the lock directly to the next waiter. Waiters are notified in a loop rather than recursively, so
    a long queue cannot overflow the stack.

    :param clock: the clock used for wait timeouts.
    :param first_fencing: the first fencing token. It must exceed every token of an earlier process, as the start
        timestamp does.
    """

    def __init__(self, clock: IReactorTime, first_fencing: int = 1) -> None:
        self._clock = clock
        self._next_fencing = first_fencing
        self._locks: dict[str, _Lock] = {}
        self._ready: deque[_Acquisition] = deque()
        self._notifying = False
        self._closed = False

    def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """See :meth:`ILockService.acquire`. The leases are sorted by key."""
        if len(keys) == 1 and keys[0] not in self._locks and not self._closed:
            # Fast path for the common case: a single free key needs no acquisition state.
            return succeed((self._hold(keys[0]),))
        acquisition = _Acquisition(tuple(sorted(set(keys))), self._withdraw)
        if self._closed:
            acquisition.result.errback(Failure(_locked()))
        elif self._take(acquisition):
            acquisition.result.callback(tuple(acquisition.leases))
        elif wait_seconds <= 0:
            self._time_out(acquisition)
        else:
            acquisition.expiry = self._clock.callLater(wait_seconds, self._time_out, acquisition)
        return acquisition.result

    def check(self) -> Deferred[None]:
        return succeed(None)

    @returns_deferred
    async def close(self) -> None:
        self._closed = True
        locks, self._locks = self._locks, {}
        waiting = [acquisition for lock in locks.values() for acquisition in lock.waiting]
        for acquisition in waiting:
            self._cancel_timeout(acquisition)
            if not acquisition.result.called:
                acquisition.result.errback(Failure(_locked()))

    def release(self, lease: _Lease) -> None:
        """Release a lease and hand the key to the longest waiter. Do nothing if the lease is no longer held."""
        lock = self._locks.get(lease.key)
        if lock is None or lock.holder is not lease:
            return
        if not lock.waiting:
            del self._locks[lease.key]
            return
        acquisition, _ = lock.waiting.popitem(last=False)
        lock.holder = self._new_lease(lease.key)
        acquisition.leases.append(lock.holder)
        if self._take(acquisition):
            self._cancel_timeout(acquisition)
            self._ready.append(acquisition)
            self._notify()

    def _take(self, acquisition: _Acquisition) -> bool:
        """Take keys until one is busy, and queue for that one. Return whether all keys are held."""
        while (key := acquisition.next_key()) is not None:
            lock = self._locks.get(key)
            if lock is not None:
                lock.waiting[acquisition] = None
                return False
            acquisition.leases.append(self._hold(key))
        return True

    def _hold(self, key: str) -> _Lease:
        """Lock a key that is free."""
        lease = self._new_lease(key)
        self._locks[key] = _Lock(lease)
        return lease

    def _new_lease(self, key: str) -> _Lease:
        """Create a lease with the next fencing token."""
        lease = _Lease(self, key, self._next_fencing)
        self._next_fencing += 1
        return lease

    def _notify(self) -> None:
        """Fire the acquisitions that hold all of their keys."""
        if self._notifying:
            return
        self._notifying = True
        try:
            while self._ready:
                acquisition = self._ready.popleft()
                acquisition.result.callback(tuple(acquisition.leases))
        finally:
            self._notifying = False

    def _time_out(self, acquisition: _Acquisition) -> None:
        """Fail an acquisition that did not get all of its keys in time."""
        acquisition.expiry = None
        self._withdraw(acquisition)
        acquisition.result.errback(Failure(_locked()))

    def _withdraw(self, acquisition: _Acquisition) -> None:
        """Remove an acquisition from its queue and release the keys that it holds."""
        self._cancel_timeout(acquisition)
        key = acquisition.next_key()
        lock = None if key is None else self._locks.get(key)
        if lock is not None:
            lock.waiting.pop(acquisition, None)
        if acquisition in self._ready:
            self._ready.remove(acquisition)
        for lease in acquisition.leases:
            self.release(lease)

    def _cancel_timeout(self, acquisition: _Acquisition) -> None:
        if acquisition.expiry is not None:
            acquisition.expiry.cancel()
            acquisition.expiry = None
