"""A lock that is held by one request at a time, and that a newer request can take over."""

from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime

from callfs.errors import ResourceLocked
from callfs.runtime.deferreds import with_timeout

TAKEOVER_TIMEOUT_SECONDS = 0.7
"""How long a request waits for the previous one to stop. Clients should get a response within a second."""


class _Holder:
    """The work of one request that holds or awaits the lock."""

    def __init__(self, preemptible: bool) -> None:
        self.is_preempted = False
        self._preemptible = preemptible
        self.work: Deferred[Any] | None = None

    def preempt(self) -> None:
        """Cancel the work if it is preemptible."""
        self.is_preempted = self._preemptible
        if self._preemptible and self.work is not None:
            self.work.cancel()


class TakeoverLock:
    """
    A lock that a new request can take over from the previous one, whose client may have disconnected long ago.

    :param clock: the clock used for timeouts.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._lock = DeferredLock()
        self._newest: _Holder | None = None

    @property
    def is_free(self) -> bool:
        """Whether no request holds the lock."""
        return not self._lock.locked

    async def run[T](
        self,
        work: Callable[[], Coroutine[Deferred[Any], Any, T]],
        preemptible: bool = False,
        timeout_seconds: float = TAKEOVER_TIMEOUT_SECONDS,
    ) -> T:
        """
        Preempt the current holder, then run ``work`` while holding the lock.

        :param preemptible: whether the work waits for its client. If so, a newer request cancels it.
        :param timeout_seconds: how long to wait for the previous request to stop.
        :raises callfs.errors.ResourceLocked: a newer request arrived, or the previous one did not stop in time.
        """
        holder, previous = _Holder(preemptible), self._newest
        self._newest = holder
        if previous is not None:
            previous.preempt()
        await with_timeout(self._lock.acquire(), timeout_seconds, self._clock, _busy)
        try:
            if holder.is_preempted:
                raise _taken_over()
            holder.work = Deferred.fromCoroutine(work())
            return await holder.work  # type: ignore[no-any-return]
        except CancelledError:
            if holder.is_preempted:
                raise _taken_over() from None
            raise
        finally:
            holder.work = None
            if self._newest is holder:
                self._newest = None
            self._lock.release()


def _busy() -> ResourceLocked:
    return ResourceLocked("another request is using this upload; retry shortly")


def _taken_over() -> ResourceLocked:
    return ResourceLocked("another request has resumed this upload; retry shortly")
