"""
Keeps several requests in flight, so that work on many entries does not wait for one round trip after another.

:class:`Pool` bounds the threads. :func:`run_all` uses it for a sequence of entries, and :class:`ReadAhead` for the
walk of a tree. Both deliver their results in the order of a plain loop, in the caller's thread.
"""

__lazy_modules__ = ["concurrent.futures", "queue"]

import bisect
import heapq
import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from types import TracebackType
from typing import Any, Self

from callfs.client import calls

IN_FLIGHT = 16
"""The default number of entries that are worked on at once."""

FEW_AHEAD = 4 * IN_FLIGHT
"""The number of results that may wait for their turn if each can be large, as a listing can."""

_MANY_AHEAD = 1024
_MAX_ENTRIES_AHEAD = 50_000


class Pool:
    """
    A bounded number of threads for calls of the client.

    Leaving the ``with`` block waits for the calls. An interruption, such as Ctrl-C, first cancels them.
    """

    def __init__(self, jobs: int = IN_FLIGHT) -> None:
        self._executor = ThreadPoolExecutor(jobs, thread_name_prefix="callfs-pool")
        self._call = calls.Call()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None and not isinstance(error, Exception):
            self.cancel()
        self.close()

    def submit[R](self, function: Callable[[], R]) -> Future[R]:
        """Queue a call. Calls start in the order in which they were queued."""
        context = copy_context()
        if calls.current.get() is None:  # a nested pool is canceled with the call that it works for
            context.run(calls.current.set, self._call)
        return self._executor.submit(context.run, function)

    def cancel(self) -> None:
        """End the waits of the calls, so that they send nothing more."""
        self._call.cancel()

    def close(self) -> None:
        """Wait for all calls."""
        self._executor.shutdown()


def run_all[T, R](
    function: Callable[[T], R],
    items: Iterable[T],
    *,
    paths: Callable[[T], Iterable[str]] = lambda _: (),
    jobs: int = IN_FLIGHT,
    max_ahead: int = _MANY_AHEAD,
) -> Iterator[R]:
    """
    Call a function for each item concurrently, and yield the results in the order of the items.

    After an exception, no later item starts. The results of those that had started are yielded, and then the
    exception of the earliest item is raised.

    :param paths: returns the paths that an item's call changes or depends on. The call waits for the earlier ones
        that have the same path, an ancestor or a descendant. The outcome is therefore that of a plain loop.
    :param max_ahead: the maximum number of items that have been taken, but whose results have not been yielded.
    """
    if jobs == 1 or (isinstance(items, Sized) and len(items) <= 1):
        yield from map(function, items)
        return
    with Pool(jobs) as pool:
        yield from _Schedule(pool, jobs, max_ahead).results(
            (partial(function, item), paths(item)) for item in items
        )


class _Task:
    """
    One call of :func:`run_all`.

    :ivar blockers: the number of unfinished earlier tasks with related paths.
    :ivar followers: the later tasks that count this one among their blockers.
    :ivar outcome: the finished call.
    """

    def __init__(self, number: int, call: Callable[[], Any], paths: set[str], ancestors: set[str]) -> None:
        self.number = number
        self.call = call
        self.paths = paths
        self.ancestors = ancestors
        self.blockers = 0
        self.followers: list[_Task] = []
        self.outcome: Future[Any] | None = None


class _Schedule:
    """The state of one :func:`run_all`. Only the caller's thread changes it."""

    def __init__(self, pool: Pool, jobs: int, max_ahead: int) -> None:
        self._pool = pool
        self._jobs = jobs
        self._max_ahead = max_ahead
        self._taken = 0
        self._window: deque[_Task] = deque()
        """The tasks whose results have not been yielded, in order."""
        self._ready: deque[_Task] = deque()
        self._running = 0
        self._finished: SimpleQueue[tuple[_Task, Future[Any]]] = SimpleQueue()
        self._at: dict[str, set[_Task]] = {}
        """The unfinished tasks by each of their paths."""
        self._below: dict[str, set[_Task]] = {}
        """The unfinished tasks by each ancestor of their paths."""
        self._failure: tuple[int, BaseException] | None = None
        """The number and the exception of the earliest task that has failed."""

    def results[R](self, work: Iterator[tuple[Callable[[], R], Iterable[str]]]) -> Iterator[R]:
        """Run the calls, each of which comes with its paths, and yield their results."""
        has_more = True
        while True:
            while not self._finished.empty():
                self._finish_one()
            self._start_ready()
            if has_more and self._has_room():
                has_more = self._take(work)
            elif self._window and (self._window[0].outcome is not None or not self._running):
                outcome = self._window.popleft().outcome
                if outcome is not None and outcome.exception() is None:
                    yield outcome.result()
            elif self._running:
                self._finish_one()
            elif self._failure is not None:
                raise self._failure[1]
            else:
                return

    def _has_room(self) -> bool:
        return self._failure is None and self._running < self._jobs and len(self._window) < self._max_ahead

    def _take[R](self, work: Iterator[tuple[Callable[[], R], Iterable[str]]]) -> bool:
        """Add the next task. Return false if there is none."""
        self._taken += 1
        try:
            call, given = next(work)
        except StopIteration:
            return False
        except Exception as error:
            self._fail(self._taken, error)
            return False
        paths = {path.rstrip("/") for path in given}
        task = _Task(self._taken, call, paths, {each for path in paths for each in _ancestors(path)})
        blockers = {other for path in task.paths | task.ancestors for other in self._at.get(path, ())}
        blockers.update(other for path in task.paths for other in self._below.get(path, ()))
        for other in blockers:
            other.followers.append(task)
        task.blockers = len(blockers)
        for index, path in self._index_entries(task):
            index.setdefault(path, set()).add(task)
        self._window.append(task)
        if not blockers:
            self._ready.append(task)
        return True

    def _index_entries(self, task: _Task) -> list[tuple[dict[str, set[_Task]], str]]:
        return [(self._at, path) for path in task.paths] + [(self._below, path) for path in task.ancestors]

    def _start_ready(self) -> None:
        while self._ready and self._running < self._jobs:
            task = self._ready.popleft()
            if self._failure is None or task.number < self._failure[0]:
                self._running += 1
                self._pool.submit(task.call).add_done_callback(partial(_announce, self._finished, task))

    def _finish_one(self) -> None:
        """Wait until a call has ended, and release the tasks that waited for it."""
        task, outcome = self._finished.get()
        task.outcome = outcome
        self._running -= 1
        if (error := outcome.exception()) is not None:
            self._fail(task.number, error)
        for index, path in self._index_entries(task):
            index[path].remove(task)
            if not index[path]:
                del index[path]
        for follower in task.followers:
            follower.blockers -= 1
            if not follower.blockers:
                self._ready.append(follower)

    def _fail(self, number: int, error: BaseException) -> None:
        if self._failure is None or number < self._failure[0]:
            self._failure = (number, error)


def _announce[T, R](queue: SimpleQueue[tuple[T, Future[R]]], subject: T, outcome: Future[R]) -> None:
    queue.put((subject, outcome))


def _ancestors(path: str) -> Iterator[str]:
    while path:
        yield (path := path.rpartition("/")[0])


class ReadAhead[T]:
    """
    A source of the children of a tree's nodes, which requests them before a walk asks for them.

    Leaving the ``with`` block cancels the requests that the walk has not needed.

    :param children: returns a node's children. Any thread may call it, but only after the call for the parent.
    :param select: returns those of one node's children that are worth a call in advance.
    :param key: returns a node's unique position in the walk.
    :param jobs: the number of concurrent calls. With 1, nothing is requested in advance.
    """

    def __init__(
        self,
        children: Callable[[T], Sequence[T]],
        select: Callable[[Sequence[T]], Iterable[T]],
        key: Callable[[T], Any],
        jobs: int = IN_FLIGHT,
    ) -> None:
        self._children = children
        self._select = select
        self._key = key
        self._jobs = jobs
        self._pool = Pool(jobs)
        self._numbers = itertools.count()
        self._waiting: list[tuple[Any, int, T]] = []
        """A heap of the selected nodes whose calls have not started, by key."""
        self._started: list[Any] = []
        """The sorted keys of the calls that have started, until the walk takes or passes them."""
        self._running: set[Any] = set()
        self._finished: SimpleQueue[tuple[Any, Future[Sequence[T]]]] = SimpleQueue()
        self._outcomes: dict[Any, Future[Sequence[T]]] = {}
        self._entries = 0
        """The number of children in :attr:`_outcomes`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._pool.cancel()
        self._pool.close()

    def children(self, node: T) -> Sequence[T]:
        """Return a node's children, or raise the exception of its call."""
        key = self._key(node)
        while self._waiting and self._waiting[0][0] <= key:
            heapq.heappop(self._waiting)
        while key in self._running or not self._finished.empty():
            self._finish_one()
        outcome = self._outcomes.get(key)
        while self._started and self._started[0] <= key:
            if (passed := self._outcomes.pop(self._started.pop(0), None)) is not None:
                self._entries -= len(_found_by(passed))
        self._start_waiting()
        if outcome is not None:
            return outcome.result()
        found = self._children(node)
        self._discover(found)
        return found

    def _discover(self, found: Sequence[T]) -> None:
        for child in self._select(found) if found and self._jobs > 1 else ():
            heapq.heappush(self._waiting, (self._key(child), next(self._numbers), child))
        self._start_waiting()

    def _start_waiting(self) -> None:
        while self._waiting and len(self._running) < self._jobs and self._entries < _MAX_ENTRIES_AHEAD:
            # Only the calls before a node count, so that distant results cannot hold up the next ones.
            position = bisect.bisect(self._started, self._waiting[0][0])
            if position >= FEW_AHEAD:
                return
            key, _, node = heapq.heappop(self._waiting)
            self._started.insert(position, key)
            self._running.add(key)
            call = self._pool.submit(partial(self._children, node))
            call.add_done_callback(partial(_announce, self._finished, key))

    def _finish_one(self) -> None:
        key, outcome = self._finished.get()
        self._running.remove(key)
        if self._started and key >= self._started[0]:  # otherwise the walk has skipped the node
            self._outcomes[key] = outcome
            self._entries += len(_found_by(outcome))
            self._discover(_found_by(outcome))


def _found_by[T](outcome: Future[Sequence[T]]) -> Sequence[T]:
    return () if outcome.exception() is not None else outcome.result()
