"""
Helpers for coroutines and Deferreds.

CallFS uses coroutines internally, returns Deferreds at boundaries, and shields commits from cancellation.
"""

import functools
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from typing import Any, Self

from twisted.internet.defer import CancelledError, Deferred, DeferredList, DeferredLock, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import CallFSError
from callfs.runtime.failure_log import log_failed
from callfs.telemetry.waits import Cause, counted


def returns_deferred[**P, T](function: Callable[P, Coroutine[Deferred[Any], Any, T]]) -> Callable[P, Deferred[T]]:
    """Decorate a coroutine function so that calling it starts it and returns a Deferred."""

    @functools.wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        return Deferred.fromCoroutine(function(*args, **kwargs))

    return wrapper


class Task[T]:
    """
    A coroutine that runs in its own context, as with :meth:`Deferred.fromCoroutine`, but without a Deferred.

    This is for the hot path of every request, where those Deferreds would cost a tenth of the time of a small
    write.

    :param on_done: called with the coroutine's return value or a Failure.
    """

    __slots__ = ("_awaited", "_context", "_on_done", "_work")

    def __init__(self, work: Coroutine[Deferred[Any], Any, T], on_done: Callable[[T | Failure], object]) -> None:
        self._work: Any = work
        self._on_done = on_done
        self._context = copy_context()
        self._awaited: Deferred[Any] | None = None
        self._resume(None)

    def cancel(self) -> None:
        """
        Cancel the Deferred that the coroutine is awaiting. Does nothing while it is running or after it has
        finished.
        """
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
            # A coroutine yields only Deferreds that have no result yet, so this callback does not run
            # synchronously.
            self._awaited = awaited
            awaited.addBoth(self._resume)
            return
        # The owner of this task often owns the callback too. Break that reference cycle, which only the garbage
        # collector could free.
        on_done, self._on_done = self._on_done, _ignore
        on_done(outcome)


def is_settled(deferred: Deferred[Any]) -> bool:
    """
    Return whether ``deferred`` already has a result, so that there is nothing to cancel or wait for.

    Page cache hits and other very fast operations complete synchronously. An extra callback or a wrapping Deferred
    would cost as much as the operation itself.
    """
    return deferred.called and not deferred.paused


def _ignore(_outcome: object) -> None:
    """Ignore an outcome that arrived after cancellation."""


def shielded[T](
    deferred: Deferred[T],
    on_late_result: Callable[[T], object] = _ignore,
    on_late_failure: Callable[[Failure], object] = _ignore,
) -> Deferred[T]:
    """
    Return a Deferred with the same result, whose cancellation does not propagate to ``deferred``.

    The work runs to completion. By default, a failure that occurs after cancellation is dropped. Cancellable
    callers must therefore clean up and log inside the shielded work, or in the two callbacks.

    :param on_late_result: called with a result that arrives after cancellation. Its return value becomes the result
        of ``deferred``.
    :param on_late_failure: called with a failure that arrives after cancellation.
    """
    outer: Deferred[T] = Deferred()

    def succeeded(result: T) -> object:
        if outer.called:
            return on_late_result(result)
        outer.callback(result)
        return None

    def failed(failure: Failure) -> object:
        if outer.called:
            return on_late_failure(failure)
        outer.errback(failure)
        return None

    deferred.addCallbacks(succeeded, failed)
    return outer


class Mutex(DeferredLock):
    """
    A ``DeferredLock`` for any number of waiters.

    Twisted's resumes the next waiter inside ``release``. A few dozen that finish without waiting, such as those
    that find a cached result, then overflow the stack and leave the lock held.
    """

    _releases = 0

    def acquire(self) -> Deferred[Self]:
        """Acquire the lock, and count any wait for the current request."""
        return counted(Cause.LOCK, super().acquire())

    def release(self) -> None:
        """Release the lock. A release by a waiter that is being resumed is left to the outermost call."""
        self._releases += 1
        if self._releases > 1:
            return
        while self._releases:
            try:
                super().release()
            finally:
                self._releases -= 1


class Signal:
    """A reusable event that wakes all current waiters each time it fires."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: list[Deferred[None]] = []

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires on the next call to :meth:`fire`."""
        waiter: Deferred[None] = Deferred(self._remove_waiter)
        self._waiters.append(waiter)
        return waiter

    def fire(self) -> None:
        """Wake the current waiters. A waiter that waits again is woken by the next call."""
        if self._waiters:
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                if not waiter.called:
                    waiter.callback(None)

    def _remove_waiter(self, waiter: Deferred[None]) -> None:
        if waiter in self._waiters:
            self._waiters.remove(waiter)


async def uninterrupted[T](
    work: Coroutine[Deferred[Any], Any, T], on_cancel: Callable[[], None] = lambda: None
) -> T:
    """
    Run a coroutine to its end, and raise a cancellation only then.

    Unlike with :func:`shielded`, the caller's cleanup cannot overtake the work.

    :param on_cancel: called at a cancellation, to ask the work to end early.
    """
    outcomes: list[T | Failure] = []
    ended, cancellation = Signal(), None

    def on_done(outcome: T | Failure) -> None:
        outcomes.append(outcome)
        ended.fire()

    Task(work, on_done)
    while not outcomes:
        try:
            await ended.wait()
        except CancelledError as error:
            cancellation = error
            on_cancel()
    (outcome,) = outcomes
    if cancellation is not None:
        if isinstance(outcome, Failure):
            _log_unattended(outcome)
        raise cancellation
    if isinstance(outcome, Failure):
        outcome.raiseException()
    return outcome


def with_timeout[T](
    deferred: Deferred[T], seconds: float, clock: IReactorTime, error: Callable[[], Exception]
) -> Deferred[T]:
    """
    Cancel ``deferred`` if it has no result after ``seconds``.

    :param error: creates the exception that the returned Deferred fails with on timeout.
    """

    def translate(result: T | Failure, _seconds: float) -> T | Failure:
        if isinstance(result, Failure) and result.check(CancelledError):
            return Failure(error())
        return result

    return deferred.addTimeout(seconds, clock, onTimeoutCancel=translate)


_log = Logger()


def release_if_cancelled[T](deferred: Deferred[T], release: Callable[[T], Deferred[None] | None]) -> Deferred[T]:
    """
    Return a Deferred with the same result, whose cancellation neither interrupts the work nor leaks the result.

    Some work cannot be interrupted, such as a thread that is opening a file. If the caller has cancelled by the
    time the work completes, the result is released: for example, a reader is closed, a staged blob is aborted, or a
    lease is released.

    :param deferred: the work in flight.
    :param release: called with a result that arrives after cancellation.
    """
    if is_settled(deferred):
        return deferred

    def release_failed(failure: Failure) -> None:
        log_failed(_log, "could not release the result of a cancelled operation", failure, event="late_result")

    outer = shielded(deferred, on_late_result=release)
    deferred.addErrback(release_failed)
    return outer


def _log_unattended(failure: Failure) -> None:
    if not failure.check(CallFSError):
        _log.failure("a change failed after its client had disconnected", failure, event="unattended_failed")


class BackgroundTasks:
    """
    Shields work from cancellation, tracks the work in flight, and logs failures that occur after cancellation.
    """

    def __init__(self) -> None:
        self._in_flight = 0
        self._idle = Signal()

    def shield[T](self, work: Deferred[T]) -> Deferred[T]:
        """
        Return a Deferred with the same result, whose cancellation does not propagate to ``work``.

        :param work: the work in flight. It must clean up after itself if it fails.
        """
        self._in_flight += 1
        outer: Deferred[T] = Deferred()
        work.addBoth(functools.partial(self._on_result, outer))
        return outer

    def run[T](self, work: Coroutine[Deferred[Any], Any, T]) -> Deferred[T]:
        """Start a coroutine, and :meth:`shield` it."""
        self._in_flight += 1
        outer: Deferred[T] = Deferred()
        Task(work, functools.partial(self._on_result, outer))
        return outer

    @property
    def is_idle(self) -> bool:
        """Whether no work is in flight."""
        return not self._in_flight

    def wait_idle(self) -> Deferred[None]:
        """Return a Deferred that fires when no work is in flight."""
        return self._idle.wait() if self._in_flight else succeed(None)

    def _on_result[T](self, outer: Deferred[T], result: T | Failure) -> None:
        """Deliver a result. One callback handles both success and failure, because every write takes this path."""
        if not outer.called:
            outer.callback(result)  # a Failure runs the errbacks
        elif isinstance(result, Failure):
            _log_unattended(result)
        self._in_flight -= 1
        if not self._in_flight:
            self._idle.fire()


class TaskGroup:
    """A group of coroutines that are cancelled together. Each must tolerate cancellation at any ``await``."""

    def __init__(self) -> None:
        self._running: set[Deferred[Any]] = set()
        self._stopped = False

    def run[T](self, work: Coroutine[Deferred[Any], Any, T]) -> Deferred[T]:
        """Start a coroutine. After :meth:`stop`, it is cancelled as soon as it first waits."""
        running = Deferred.fromCoroutine(work)
        if running.called:
            return running
        self._running.add(running)

        def on_done(result: Any) -> Any:
            self._running.discard(running)
            return result

        running.addBoth(on_done)
        if self._stopped:
            running.cancel()
        return running

    def stop(self) -> None:
        """Cancel all running coroutines."""
        self._stopped = True
        for running in list(self._running):
            running.cancel()


async def gather_all[T](work: Sequence[Deferred[T]]) -> list[T]:
    """Wait for all Deferreds, even if some fail, and then return their results or raise the first error."""
    outcomes: list[Any] = [outcome for _, outcome in await DeferredList(work, consumeErrors=True)]
    for outcome in outcomes:
        if isinstance(outcome, Failure):
            outcome.raiseException()
    return outcomes


MAX_CONCURRENT = 4
"""Maximum concurrency of background work, which must leave threads free for requests."""
