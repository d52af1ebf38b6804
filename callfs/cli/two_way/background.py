"""The large transfers of ``--watch``. They outlast a pass, so that later small changes overtake them."""

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import NamedTuple, Protocol

from callfs.cli.files.common import LARGE_JOBS
from callfs.cli.files.transfer_pool import MIN_LARGE_BYTES
from callfs.cli.two_way.planning.values import Operation, Subtrees

MIN_BYTES = 256 * 1024
_MAX_ATTEMPTS = 3
_RETRY_SECONDS = 60
_SIZE_RATIO = 8
"""A transfer does not wait for those that are more than this many times larger."""

Outcome = Operation | Exception


class Transfer(Protocol):
    """A function that runs on another thread."""

    def done(self) -> bool:
        """Return whether it has ended."""

    def result(self) -> Outcome:
        """Return its result, or raise its exception."""

    def cancel(self) -> None:
        """Make it end soon, with an error as its result unless it succeeds first."""


class _Failure(NamedTuple):
    operation: Operation
    error: Exception
    attempts: int
    at: float


class Background:
    """
    The queue of large transfers, smallest first. Only the sync's own thread may call it.

    :param start: runs a function on another thread.
    """

    def __init__(
        self, jobs: int, start: Callable[[Callable[[], Outcome]], Transfer], seconds: Callable[[], float]
    ) -> None:
        self._jobs = jobs
        self._start = start
        self._seconds = seconds
        self._queue: list[Operation] = []
        """The next transfer is the last."""
        self._running: dict[Operation, Transfer] = {}
        self._failures: dict[str, _Failure] = {}

    def __len__(self) -> int:
        return len(self._queue) + len(self._running)

    def __iter__(self) -> Iterator[Operation]:
        return chain(self._queue, self._running)

    @property
    def running(self) -> list[Operation]:
        """The transfers whose outcome has not been taken."""
        return list(self._running)

    @property
    def errors(self) -> dict[str, Exception]:
        """The reason for each transfer that keeps failing, also while it is tried again."""
        return {path: each.error for path, each in self._failures.items() if each.attempts >= _MAX_ATTEMPTS}

    def assign(self, operations: Iterable[Operation]) -> None:
        """Replace the queue with the transfers of the latest plan."""
        operations = sorted(operations, key=lambda each: (each.size, each.path), reverse=True)
        paths = {each.path for each in (*self._running, *operations)}
        self._failures = {path: each for path, each in self._failures.items() if path in paths}
        self._queue = list(filter(self._is_due, operations))

    def _is_due(self, operation: Operation) -> bool:
        failure = self._failures.get(operation.path)
        if failure is None or failure.attempts < _MAX_ATTEMPTS or failure.operation != operation:
            return True
        return abs(self._seconds() - failure.at) >= _RETRY_SECONDS

    def retry(self) -> None:
        """Let the next plan start the failed transfers again."""
        self._failures = {path: each._replace(at=-math.inf) for path, each in self._failures.items()}

    def cancel(self, directories: Subtrees) -> None:
        """End the running transfers below some directories."""
        for operation, transfer in self._running.items():
            if directories.covers(operation.path):
                transfer.cancel()

    def take_next(self) -> list[Operation]:
        """Remove the transfers that can start now from the queue."""
        taken: list[Operation] = []
        while self._queue:
            size = self._queue[-1].size
            limit = self._jobs if size < MIN_LARGE_BYTES else min(self._jobs, max(LARGE_JOBS, self._jobs // 4))
            if sum(each.size <= _SIZE_RATIO * size for each in (*self._running, *taken)) >= limit:
                break
            taken.append(self._queue.pop())
        return taken

    def start(self, operation: Operation, transfer: Callable[[], Outcome]) -> None:
        """Run a transfer from :meth:`take_next`."""
        self._running[operation] = self._start(transfer)

    def take_finished(self) -> list[tuple[Operation, Outcome]]:
        """Return the transfers that have ended. An exception that one has raised, not returned, is raised here."""
        finished = [each for each, transfer in self._running.items() if transfer.done()]
        return [(each, self._running.pop(each).result()) for each in finished]

    def record(self, operation: Operation, error: Exception | None, *, is_final: bool = False) -> None:
        """
        Remember how a transfer has ended.

        :param is_final: whether another attempt would fail too for now.
        """
        earlier = self._failures.pop(operation.path, None)
        if error is not None:
            attempts = _MAX_ATTEMPTS if is_final else 1 + (earlier.attempts if earlier else 0)
            self._failures[operation.path] = _Failure(operation, error, attempts, self._seconds())
