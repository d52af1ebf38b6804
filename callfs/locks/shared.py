"""Gives a node's workers access to the lock service of its main process."""

from itertools import count

import msgspec
from twisted.internet.defer import CancelledError, Deferred, DeferredList, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.errors import CallFSError, MetadataUnavailable, ResourceLocked
from callfs.locks.interfaces import QUOTA_PREFIX, ILease, ILockService
from callfs.runtime.ipc import IpcCall, IpcHandlers


class _AcquireRequest(msgspec.Struct, frozen=True, array_like=True):
    """A worker's request to acquire locks. ``number`` identifies the acquisition in both processes."""

    number: int
    keys: tuple[str, ...]
    wait_seconds: float


class _AcquireResponse(msgspec.Struct, frozen=True, array_like=True):
    """
    The response to an acquisition request.

    :param leases: the key and fencing token of each lease.
    :param refusal: the error message if the acquisition failed, otherwise empty.
    :param is_locked: whether it failed because other requests hold the locks.
    """

    leases: tuple[tuple[str, int], ...]
    refusal: str = ""
    is_locked: bool = False


_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(_AcquireRequest).decode
_decode_response = msgspec.msgpack.Decoder(_AcquireResponse).decode
_decode_lease = msgspec.msgpack.Decoder(tuple[int, str]).decode
_decode_number = msgspec.msgpack.Decoder(int).decode


class WorkerLockHandler:
    """
    The main process's side of one worker's locks.

    :param locks: the node's lock service.
    :ivar handlers: the handlers for the requests that :class:`SharedLocks` sends.
    """

    def __init__(self, locks: ILockService) -> None:
        self._locks = locks
        self._acquiring: dict[int, Deferred[tuple[ILease, ...]]] = {}
        self._held: dict[int, dict[str, ILease]] = {}
        self.handlers: IpcHandlers = {
            "lock": self._acquire,
            "unlock": self._release,
            "leave_lock": self._cancel,
            "unlock_all": lambda _: self.release_all(),
            "check_locks": self._check,
        }

    def _acquire(self, data: bytes) -> Deferred[bytes]:
        request = _decode_request(data)
        acquiring = self._locks.acquire(request.keys, request.wait_seconds)
        self._acquiring[request.number] = acquiring
        return acquiring.addBoth(self._acquired, request.number)

    def _acquired(self, outcome: tuple[ILease, ...] | Failure, number: int) -> bytes:
        self._acquiring.pop(number, None)
        if not isinstance(outcome, Failure):
            if outcome:
                self._held[number] = {lease.key: lease for lease in outcome}
            return _encode(_AcquireResponse(tuple((lease.key, lease.fencing) for lease in outcome)))
        outcome.trap(CallFSError, CancelledError)
        is_locked = outcome.check(ResourceLocked) is not None
        return _encode(_AcquireResponse((), getattr(outcome.value, "message", "cancelled"), is_locked))

    def _release(self, data: bytes) -> Deferred[None]:
        number, key = _decode_lease(data)
        held = self._held.get(number, {})
        lease = held.pop(key, None)
        if not held:
            self._held.pop(number, None)
        return succeed(None) if lease is None else lease.release()

    def _cancel(self, data: bytes) -> None:
        """Cancel an acquisition. Its response may already be in flight, so also release any leases that it got."""
        number = _decode_number(data)
        acquiring = self._acquiring.get(number)
        if acquiring is not None:
            acquiring.cancel()
        for lease in self._held.pop(number, {}).values():
            lease.release()

    def _check(self, _body: bytes) -> Deferred[bytes]:
        """Respond with the reason why locks are unavailable, or with an empty body if they are available."""
        return self._locks.check().addCallbacks(lambda _: b"", _encode_reason)

    def release_all(self) -> Deferred[None]:
        """Release all of the worker's locks and cancel its acquisitions, because it is stopping or has died."""
        for acquiring in list(self._acquiring.values()):
            acquiring.cancel()
        held, self._held = self._held, {}
        releasing = [lease.release() for leases in held.values() for lease in leases.values()]
        return DeferredList(releasing, consumeErrors=True).addCallback(lambda _: None)


@implementer(ILease)
class _Lease:
    """A lock that the main process's service holds on behalf of this worker."""

    def __init__(self, call: IpcCall, number: int, key: str, fencing: int) -> None:
        self.key = key
        self.fencing = fencing
        self._call = call
        self._number = number
        self._released = False

    def release(self) -> Deferred[None]:
        if self._released:
            return succeed(None)
        self._released = True
        return self._call("unlock", _encode((self._number, self.key))).addCallback(lambda _: None)


@implementer(ILockService)
class SharedLocks:
    """
    The lock service of a worker. If the worker dies, its locks are released.

    :param call: sends a request to the main process.
    """

    def __init__(self, call: IpcCall) -> None:
        self._call = call
        self._numbers = count(1)
        self._acquiring: dict[int, Deferred[tuple[ILease, ...]]] = {}
        self._closed = False

    def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """See :meth:`ILockService.acquire`."""
        if self._closed:
            return fail(_locked())
        number = next(self._numbers)
        acquired: Deferred[tuple[ILease, ...]] = Deferred(lambda _: self._cancel(number))
        self._acquiring[number] = acquired
        self._call("lock", _encode(_AcquireRequest(number, keys, wait_seconds))).addBoth(self._on_response, number)
        return acquired

    def _cancel(self, number: int) -> None:
        del self._acquiring[number]
        self._call("leave_lock", _encode(number)).addErrback(lambda failure: failure.trap(MetadataUnavailable))

    def _on_response(self, body: bytes | Failure, number: int) -> None:
        acquired = self._acquiring.pop(number, None)
        if acquired is None:
            return
        if isinstance(body, Failure):
            acquired.errback(body)
            return
        response = _decode_response(body)
        if response.refusal:
            acquired.errback(
                ResourceLocked(response.refusal) if response.is_locked else MetadataUnavailable(response.refusal)
            )
        else:
            acquired.callback(tuple(_Lease(self._call, number, key, fencing) for key, fencing in response.leases))

    def check(self) -> Deferred[None]:
        """See :meth:`ILockService.check`."""
        return self._call("check_locks", b"").addCallback(_raise_if_unavailable)

    def close(self) -> Deferred[None]:
        """See :meth:`ILockService.close`. The main process's service keeps running."""
        if self._closed:
            return succeed(None)
        self._closed = True
        waiting, self._acquiring = self._acquiring, {}
        for acquired in waiting.values():
            acquired.errback(_locked())
        return self._call("unlock_all", b"").addCallback(lambda _: None)


@implementer(ILockService)
class LocalWorkerLocks:
    """
    The lock service of a worker with ``dlm.type: local``. Only quota locks are worth a call to the main process.

    :param own: the locks within this process.
    :param shared: the locks of the main process.
    """

    def __init__(self, own: ILockService, shared: ILockService) -> None:
        self._own = own
        self._shared = shared

    def acquire(self, keys: tuple[str, ...], wait_seconds: float) -> Deferred[tuple[ILease, ...]]:
        """See :meth:`ILockService.acquire`."""
        for key in keys:
            if key.startswith(QUOTA_PREFIX):
                return self._shared.acquire(keys, wait_seconds)
        return self._own.acquire(keys, wait_seconds)

    def check(self) -> Deferred[None]:
        """See :meth:`ILockService.check`."""
        return self._own.check()

    def close(self) -> Deferred[None]:
        """See :meth:`ILockService.close`."""
        return self._own.close().addCallback(lambda _: self._shared.close())


def _encode_reason(failure: Failure) -> bytes:
    failure.trap(MetadataUnavailable)
    return str(failure.value).encode()


def _raise_if_unavailable(reason: bytes) -> None:
    if reason:
        raise MetadataUnavailable(reason.decode())


def _locked() -> ResourceLocked:
    return ResourceLocked("The path is in use by other requests. Try again.")
