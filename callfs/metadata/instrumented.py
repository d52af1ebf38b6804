"""Counts and times the operations of a metadata store."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import is_settled
from callfs.runtime.interface_proxies import make_proxy
from callfs.telemetry import waits
from callfs.telemetry.waits import Cause, counted

_NOT_COUNTED = ("open", "close", "supports")


def instrumented_store(
    store: IMetadataStore, observe: Callable[[str, float], object], now_seconds: Callable[[], float]
) -> IMetadataStore:
    """
    Wrap a store so that it reports its operations.

    :param observe: called after each operation, successful or not, with its name and its duration in seconds. The
        name is the method name, or the tag of a command (``put_file``).
    :param now_seconds: a monotonic clock.
    """

    def call[R](name: str, method: Callable[..., Deferred[R]], *args: Any, **kwargs: Any) -> Deferred[R]:
        if name in _NOT_COUNTED:
            return method(*args, **kwargs)
        operation = args[0].__struct_config__.tag if name == "apply" else name
        started_at = now_seconds()
        deferred = method(*args, **kwargs)
        if is_settled(deferred):
            observe(operation, seconds := now_seconds() - started_at)
            if (own_waits := waits.current()) is not None:
                own_waits.note_blocked(Cause.METADATA, seconds)
            return deferred
        return counted(Cause.METADATA, deferred).addBoth(on_finished, operation, started_at)

    def on_finished[R](result: R, operation: str, started_at: float) -> R:
        observe(operation, now_seconds() - started_at)
        return result

    return make_proxy(store, call, IMetadataStore)
