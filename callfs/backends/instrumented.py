"""A proxy that counts and times the operations of a backend."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import (
    IBlobBackend,
    ICopyingBackend,
    IJoiningBackend,
    IJoiningDisk,
    IRangeBackend,
    ISidecarBackend,
    IStagedBlob,
    IStagedFile,
    ISyncingBackend,
)
from callfs.backends.labels import ILabelingBackend
from callfs.runtime.deferreds import is_settled
from callfs.runtime.interface_proxies import make_proxy
from callfs.telemetry.waits import Cause, counted

Observe = Callable[[str, str, float], None]
"""Callback that receives the backend name, the operation and its duration in seconds, on success and on failure."""

_OPERATIONS = {
    "list_blobs": "list",
    "store": "commit",
    "sync": "commit",
    "open_range": "open",
    "join": "copy",
    "join_parts": "copy",
}
"""Metric labels for the methods that are not reported under their own name."""

# Individual writes are too small and too frequent to be worth measuring. Sidecars belong to other operations.
_NOT_COUNTED = ("write", "append_file", "close", "read_sidecar", "write_sidecar")


def instrumented_backend(backend: IBlobBackend, observe: Observe, now_seconds: Callable[[], float]) -> IBlobBackend:
    """
    Wrap a backend so that it reports its operations, including commits and aborts of staged blobs.

    Readers are not wrapped, because a read from the page cache is cheaper than timing it.

    :param now_seconds: a monotonic clock.
    """
    backend_name = backend.name

    def call[T](name: str, method: Callable[..., Deferred[T]], *args: Any, **kwargs: Any) -> Deferred[T]:
        if name in _NOT_COUNTED:
            return method(*args, **kwargs)
        operation = _OPERATIONS.get(name, name)
        started = now_seconds()
        deferred = method(*args, **kwargs)
        if is_settled(deferred):
            observe(backend_name, operation, now_seconds() - started)
        else:
            counted(Cause.STORAGE, deferred).addBoth(record, operation, started)
        return deferred.addCallback(instrumented_blob) if name == "stage" else deferred

    def record[T](result: T, operation: str, started: float) -> T:
        observe(backend_name, operation, now_seconds() - started)
        return result

    def instrumented_blob[T](staged: T) -> T:
        return make_proxy(staged, call, IStagedFile, IStagedBlob)

    return make_proxy(
        backend,
        call,
        IBlobBackend,
        ICopyingBackend,
        IJoiningBackend,
        IJoiningDisk,
        IRangeBackend,
        ILabelingBackend,
        ISidecarBackend,
        ISyncingBackend,
    )
