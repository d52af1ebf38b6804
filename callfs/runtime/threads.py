"""Runs blocking functions, either in a thread pool or sequentially in a dedicated thread."""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Protocol

from twisted.internet.defer import Deferred, execute
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from callfs.errors import StartupError

LINGER_SECONDS = 0.2
"""How long a thread waits for another job before it returns to the pool. Stopping the pool waits this long too."""

_Job = tuple[Deferred[Any], Callable[[], Any]]


class JobRunner(Protocol):
    """A runner that executes slow functions in threads."""

    def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Run a function and return its result."""


def start_thread(name: str, target: Callable[..., object], *args: Any) -> threading.Thread:
    """
    Start a daemon thread that a component needs from its startup on.

    :raises StartupError: the system does not allow another thread.
    """
    thread = threading.Thread(target=target, args=args, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise _no_thread_error(name) from error
    return thread


def _no_thread_error(name: str | None) -> StartupError:
    return StartupError(
        f"the thread {name} can't start; raise the limit on tasks (pids.max, TasksMax or ulimit -u), or lower "
        "server.workers"
    )


class ResilientThreadPool(ThreadPool):
    """
    A thread pool that keeps working if the system refuses more threads, as under a container's ``pids.max``.

    The pool starts with one thread and grows on demand. If it cannot grow, work waits for the existing threads.

    :ivar is_starved: whether work may be waiting because a thread could not start.
    """

    def __init__(self, max_threads: int, name: str) -> None:
        super().__init__(1, max_threads, name)
        self.is_starved = False

    def start(self) -> None:
        """
        Start the pool and its first thread.

        :raises StartupError: the system does not allow another thread.
        """
        try:
            super().start()
        except RuntimeError as error:
            self._forget_unstarted()
            raise _no_thread_error(self.name) from error

    def callInThreadWithCallback(self, onResult: Any, func: Callable[..., Any], *args: Any, **kw: Any) -> None:
        """Run a function in a thread of the pool. This never fails for lack of threads."""
        try:
            super().callInThreadWithCallback(onResult, func, *args, **kw)
        except RuntimeError:
            self._forget_unstarted()
            self.is_starved = True
            # A pool that is at its maximum queues the work.
            maximum, self.max = self.max, 0
            super().callInThreadWithCallback(onResult, func, *args, **kw)
            self.max = maximum
        else:
            self.retry_growth()

    def retry_growth(self) -> None:
        """Start threads for the work that waits because the system refused them, if it now allows them."""
        if not self.is_starved:
            return
        try:
            for _ in range(min(self.q.qsize(), self.max - self.workers)):
                self.startAWorker()
        except RuntimeError:
            self._forget_unstarted()
        self.is_starved = self.q.qsize() > 0

    def _forget_unstarted(self) -> None:
        """Drop a thread that failed to start, because :meth:`stop` could not join it."""
        self.threads[:] = [thread for thread in self.threads if thread.ident is not None]


class SynchronousRunner:
    """A runner that calls functions synchronously, for tools that have nothing else to do in the meantime."""

    def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Run a function, and return its result."""
        return execute(function, *args, **kwargs)


class ThreadRunner:
    """
    Runs functions in the threads of a pool.

    Passing a job through the pool and its result back costs more than a short job itself, mostly in waiting for the
    GIL. A thread therefore lingers for the next job as long as jobs arrive quickly, and results that are ready at
    the same time are delivered to the reactor as a batch.

    :param pool: the thread pool. The runner may occupy all of its threads, so other users of the pool may have to
        wait.
    """

    def __init__(
        self, reactor: IReactorFromThreads, pool: ThreadPool, linger_seconds: float = LINGER_SECONDS
    ) -> None:
        self._reactor = reactor
        self._linger_seconds = linger_seconds
        self._pool = pool
        self._queued: deque[_Job] = deque()
        self._idle: deque[threading.Lock] = deque()
        self._in_flight = 0
        self._threads = 0
        self._completed: deque[tuple[Deferred[Any], Any]] = deque()
        self._delivery_due = False
        self._is_wake_due = False

    def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Run a function, and return its result. Cancelling the Deferred doesn't stop the thread."""
        result: Deferred[T] = Deferred()
        self._in_flight += 1
        self._queued.append((result, lambda: function(*args, **kwargs)))
        if not self._is_wake_due:
            self._is_wake_due = True
            self._reactor.callFromThread(self._wake)
        if self._in_flight > self._threads and self._threads < self._pool.max:
            self._threads += 1
            self._pool.callInThread(self._work)
        elif isinstance(self._pool, ResilientThreadPool):
            # The threads that this runner counts on may still be waiting in the pool.
            self._pool.retry_growth()
        return result

    def _wake(self) -> None:
        """
        Wake threads for the jobs queued in this reactor iteration. Woken earlier, they would stall it for the GIL.
        """
        self._is_wake_due = False
        with suppress(IndexError):
            for _ in range(len(self._queued)):
                # Wake the most recently idle thread. It responds fastest, and the others can time out.
                self._idle.pop().release()

    def _work(self) -> None:
        """Run jobs until none arrives within the linger time. Runs in a pool thread."""
        wake = threading.Lock()
        wake.acquire()
        while (job := self._next(wake)) is not None:
            deferred, function = job
            try:
                outcome: Any = function()
            except BaseException:
                outcome = Failure()
            self._completed.append((deferred, outcome))
            if not self._delivery_due:
                self._delivery_due = True
                self._reactor.callFromThread(self._deliver)
            # Drop all references to the job before waiting for the next one.
            del job, deferred, function, outcome
            if self._is_pool_starved():
                break
        self._reactor.callFromThread(self._on_thread_exit)

    def _is_pool_starved(self) -> bool:
        """Return whether threads must return to the pool after each job, so that its other users get a share."""
        return isinstance(self._pool, ResilientThreadPool) and self._pool.is_starved

    def _next(self, wake: threading.Lock) -> _Job | None:
        """
        Return the next job, or ``None`` if none arrives within the linger time. Runs in a pool thread.

        A ``SimpleQueue`` would wake a thread for each job at once; see :meth:`_wake`.

        :param wake: a held lock. The code that removes it from the idle list releases it exactly once.
        """
        while True:
            try:
                return self._queued.popleft()
            except IndexError:
                if self._is_pool_starved():
                    return None
                self._idle.append(wake)
            if self._queued:
                # A job arrived after the queue was checked but before this thread was listed as idle, so it woke no
                # thread.
                self._leave_idle(wake)
            elif not wake.acquire(timeout=self._linger_seconds) and self._leave_idle(wake):
                return None

    def _leave_idle(self, wake: threading.Lock) -> bool:
        """Remove this thread from the idle list, and return whether it was still listed. Runs in a pool thread."""
        try:
            self._idle.remove(wake)
        except ValueError:
            wake.acquire()
            return False
        return True

    def _on_thread_exit(self) -> None:
        """Account for a thread that has left, and start another if a job arrived while it was leaving."""
        self._threads -= 1
        if self._threads < min(self._in_flight, self._pool.max):
            self._threads += 1
            self._pool.callInThread(self._work)

    def _deliver(self) -> None:
        """
        Deliver results on the reactor thread.

        A job that finishes after the flag is cleared is either handled by this call or schedules another one.
        """
        self._delivery_due = False
        while self._completed:
            deferred, outcome = self._completed.popleft()
            self._in_flight -= 1
            if not deferred.called:
                deferred.callback(outcome)


_Call = tuple[Callable[[Any], None], Callable[[], Any]]
"""A callback that receives the result on the worker thread, and the function that produces the result."""


class PendingResult[T]:
    """
    Holds the result of threaded work until it is requested.

    This saves a reactor iteration if the work has finished by then, or if the result is never requested.

    :param reactor: delivers the result if the caller is already waiting for it.
    """

    def __init__(self, reactor: IReactorFromThreads) -> None:
        self._reactor = reactor
        self._lock = threading.Lock()
        self._done = False
        self._outcome: Any = None
        self._waiter: Deferred[T] | None = None

    def set_outcome(self, outcome: Any) -> None:
        """Store the result or Failure. Runs on the worker thread."""
        with self._lock:
            self._done, self._outcome, waiter = True, outcome, self._waiter
        if waiter is not None:
            self._reactor.callFromThread(_fire, waiter, outcome)

    def result(self) -> Deferred[T]:
        """Return a Deferred for the result. Call this only once, on the reactor thread."""
        waiter: Deferred[T] = Deferred()
        with self._lock:
            self._waiter = waiter
            done = self._done
        if done:
            waiter.callback(self._outcome)
        return waiter


class WorkerThread:
    """
    A dedicated thread that runs functions sequentially. All methods must be called on the reactor thread.

    Dispatching through a pool costs about as much as a small database change, and almost twice as much as
    dispatching to a dedicated thread.

    :param name: the name of the thread.
    :param reactor: delivers the results.
    """

    def __init__(self, name: str, reactor: IReactorFromThreads) -> None:
        self._name = name
        self._reactor = reactor
        self._queue: SimpleQueue[_Call | None] | None = None

    def run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        """Run a function after all earlier ones, and return its result. The first call starts the thread."""
        result: Deferred[T] = Deferred()
        self._put(lambda outcome: self._reactor.callFromThread(_fire, result, outcome), function, *args, **kwargs)
        return result

    def submit[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> PendingResult[T]:
        """Run a function like :meth:`run`, but deliver the result only when it is requested."""
        pending: PendingResult[T] = PendingResult(self._reactor)
        self._put(pending.set_outcome, function, *args, **kwargs)
        return pending

    def _put[**P, T](
        self, on_done: Callable[[Any], None], function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        if self._queue is None:
            queue: SimpleQueue[_Call | None] = SimpleQueue()
            start_thread(self._name, self._work, queue)
            self._queue = queue
        self._queue.put((on_done, lambda: function(*args, **kwargs)))

    def stop(self) -> None:
        """Let the thread exit once all queued work is done. A later call starts a new thread."""
        queue, self._queue = self._queue, None
        if queue is not None:
            queue.put(None)

    def _work(self, queue: SimpleQueue[_Call | None]) -> None:
        while (job := queue.get()) is not None:
            on_done, function = job
            try:
                outcome: Any = function()
            except BaseException:
                outcome = Failure()
            on_done(outcome)
            # Drop all references to the job before waiting for the next one.
            del job, on_done, function, outcome


def _fire(deferred: Deferred[Any], outcome: Any) -> None:
    if not deferred.called:
        deferred.callback(outcome)
