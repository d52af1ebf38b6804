"""
Helps with coroutines and Deferreds: await in a straight line, return a Deferred at a boundary, shield a commit.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from typing import Any, Generic, ParamSpec, TypeVar

from twisted.internet.defer import CancelledError, Deferred, gatherResults, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError
from callfs.runtime.failure_log import log_failed

P = ParamSpec("P")
T = TypeVar("T")


def returns_deferred(function: Callable[P, Coroutine[Deferred[Any], Any, T]]) -> Callable[P, Deferred[T]]:
    """Decorate a coroutine function so that calling it starts it and returns a Deferred."""

    @functools.wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        return Deferred.fromCoroutine(function(*args, **kwargs))

    return wrapper


class Task(Generic[T]):
    """
    Runs a coroutine in a context of its own, as :meth:`Deferred.fromCoroutine` does, but has no Deferred for it.

    It is for what every request passes: those Deferreds would be a tenth of a small write.

    :param ended: takes what the coroutine returns, or a Failure.
    """

    __slots__ = ("_awaited", "_context", "_ended", "_work")

    def __init__(self, work: Coroutine[Deferred[Any], Any, T], ended: Callable[[T | Failure], object]) -> None:
        self._work: Any = work
        self._ended = ended
        self._context = copy_context()
        self._awaited: Deferred[Any] | None = None
        self._resume(None)

    def cancel(self) -> None:
        """Cancel what the coroutine waits for; nothing happens while it runs, or after its end."""
        if self._awaited is not None:
            self._awaited.cancel()

    def _resume(self, result: object) -> None:
        self._awaited = None
        try:
            if isinstance(result, Failure):
                awaited = self._context.run(result.throwExceptionIntoGenerator, self._work)
            else:
                awaited = self._context.run(self._work.send, result)
        except StopIteration as end:
            outcome = end.value
        except BaseException:
            outcome = Failure()
        else:
            # Only a Deferred without a result is waited for, so this doesn't call back at once.
            self._awaited = awaited
            awaited.addBoth(self._resume)
            return
        # Whatever keeps this task is often what ``ended`` belongs to: a circle that only the collector would free.
        ended, self._ended = self._ended, _dropped
        ended(outcome)


def is_settled(deferred: Deferred[Any]) -> bool:
    """
    Say whether there is a result already, so that nothing can be cancelled and nothing has to be waited for.

    What is in the page cache or takes microseconds is answered at once; a callback more, or a Deferred around it,
    would cost as much as the answer.
    """
    return deferred.called and not deferred.paused


def _dropped(_outcome: object) -> None:
    """Drop an outcome that came after the cancellation."""


def shielded(
    deferred: Deferred[T],
    late: Callable[[T], object] = _dropped,
    failed_late: Callable[[Failure], object] = _dropped,
) -> Deferred[T]:
    """
    Return a Deferred with the same result, whose cancellation doesn't reach ``deferred``.

    The work goes on to its end. A failure that comes after the cancellation is dropped, so callers that
    can be cancelled put their clean-up and logging inside the shielded part, or into the last two parameters.

    :param late: takes a result that came after the cancellation; ``deferred`` has what it returns.
    :param failed_late: takes a failure that did.
    """
    outer: Deferred[T] = Deferred()

    def succeeded(result: T) -> object:
        if outer.called:
            return late(result)
        outer.callback(result)
        return None

    def failed(failure: Failure) -> object:
        if outer.called:
            return failed_late(failure)
        outer.errback(failure)
        return None

    deferred.addCallbacks(succeeded, failed)
    return outer


class Signal:
    """Wakes everything that waits for it, each time that it is fired."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: list[Deferred[None]] = []

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires the next time."""
        waiter: Deferred[None] = Deferred(self._forget)
        self._waiters.append(waiter)
        return waiter

    def fire(self) -> None:
        """Wake those that wait now; one of them that waits again is woken by the next call."""
        if self._waiters:
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                if not waiter.called:
                    waiter.callback(None)

    def _forget(self, waiter: Deferred[None]) -> None:
        if waiter in self._waiters:
            self._waiters.remove(waiter)


def with_timeout(
    deferred: Deferred[T], seconds: float, clock: IReactorTime, error: Callable[[], Exception]
) -> Deferred[T]:
    """
    Cancel ``deferred`` when it has no result after ``seconds``.

    :param error: makes the exception that the returned Deferred then fails with.
    """

    def translate(result: T | Failure, _seconds: float) -> T | Failure:
        if isinstance(result, Failure) and result.check(CancelledError):
            return Failure(error())
        return result

    return deferred.addTimeout(seconds, clock, onTimeoutCancel=translate)


_log = Logger()


def release_if_cancelled(deferred: Deferred[T], give_back: Callable[[T], Deferred[None] | None]) -> Deferred[T]:
    """
    Return a Deferred with the same result, whose cancellation neither interrupts the work nor loses the result.

    A thread that opens a file can't be called back; when the caller is gone by the time it is done, what it
    brings is given back instead: a reader closed, a staged blob aborted, a lease released.

    :param deferred: the work, on its way.
    :param give_back: takes a result that came too late.
    """
    if is_settled(deferred):
        return deferred

    def not_given_back(failure: Failure) -> None:
        log_failed(_log, "what nobody waited for could not be given back", failure, event="late_result")

    claim = shielded(deferred, late=give_back)
    deferred.addErrback(not_given_back)
    return claim


def _log_unattended(failure: Failure) -> None:
    if not failure.check(CallFSError):
        _log.failure("a change failed after its client had gone", failure, event="unattended_failed")


class BackgroundTasks:
    """Shields work from cancellation, knows what is under way, and logs failures after a cancellation."""

    def __init__(self) -> None:
        self._under_way = 0
        self._idle = Signal()

    def shield(self, work: Deferred[T]) -> Deferred[T]:
        """
        Return a Deferred with the same result, whose cancellation doesn't reach ``work``.

        :param work: on its way; it clears up behind itself when it fails.
        """
        self._under_way += 1
        outer: Deferred[T] = Deferred()
        work.addBoth(functools.partial(self._over, outer))
        return outer

    def run(self, work: Coroutine[Deferred[Any], Any, T]) -> Deferred[T]:
        """Start a coroutine, and :meth:`shield` it."""
        self._under_way += 1
        outer: Deferred[T] = Deferred()
        Task(work, functools.partial(self._over, outer))
        return outer

    def ended(self) -> Deferred[None]:
        """Return a Deferred that fires when nothing is under way."""
        return self._idle.wait() if self._under_way else succeed(None)

    def _over(self, outer: Deferred[T], result: T | Failure) -> None:
        """Hand a result on: one callback for all, because each write comes this way."""
        if not outer.called:
            outer.callback(result)  # a Failure becomes one
        elif isinstance(result, Failure):
            _log_unattended(result)
        self._under_way -= 1
        if not self._under_way:
            self._idle.fire()


class TaskGroup:
    """Runs coroutines, which all can be cancelled wherever they wait, and ends them together."""

    def __init__(self) -> None:
        self._all: set[Deferred[Any]] = set()
        self._stopped = False

    def run(self, work: Coroutine[Deferred[Any], Any, T]) -> Deferred[T]:
        """Begin; after :meth:`stop` it is cancelled as soon as it waits."""
        running = Deferred.fromCoroutine(work)
        if running.called:
            return running
        self._all.add(running)

        def ended(result: Any) -> Any:
            self._all.discard(running)
            return result

        running.addBoth(ended)
        if self._stopped:
            running.cancel()
        return running

    def stop(self) -> None:
        """Cancel everything."""
        self._stopped = True
        for running in list(self._all):
            running.cancel()


MAX_CONCURRENT = 4
"""How many at a time: background work must leave threads for requests."""


async def succeeded(things: Sequence[T], act: Callable[[T], Deferred[bool]]) -> list[T]:
    """
    Act on each of ``things``, :data:`MAX_CONCURRENT` at a time.

    :param act: never fails; says whether it succeeded.
    :return: those with which it succeeded.
    """
    done: list[T] = []
    for start in range(0, len(things), MAX_CONCURRENT):
        wave = things[start : start + MAX_CONCURRENT]
        outcomes = await gatherResults([act(thing) for thing in wave], consumeErrors=True)
        done += [thing for thing, outcome in zip(wave, outcomes, strict=True) if outcome]
    return done
