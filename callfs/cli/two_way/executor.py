"""Performs operations concurrently, in batches that are recorded first."""

import errno
import threading
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import accumulate
from typing import Protocol, cast

from callfs.cli.files.common import LARGE_JOBS
from callfs.cli.files.failures import EXPECTED_ERRORS, ends_batch, is_busy
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.transfer_pool import MIN_LARGE_BYTES
from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.actions import KEEPS_CHANGING, Actions, Premises
from callfs.cli.two_way.background import Background
from callfs.cli.two_way.brake import Brake
from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.journal import needs_record
from callfs.cli.two_way.planning.values import (
    NO_LOCAL,
    NO_REMOTE,
    UNMEASURED,
    Action,
    Operation,
    Subtrees,
)
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.cli.two_way.trash import Trash
from callfs.client import (
    ChecksumMismatch,
    Conflict,
    ConnectionFailed,
    ContentChanged,
    DirectoryNotEmpty,
    InsufficientStorage,
    Moved,
    OutcomeUnknown,
    PreconditionFailed,
)
from callfs.client.errors import is_local_error
from callfs.client.parallel import run_all

_BATCH = 1000
_MAX_ATTEMPTS = 3
_OUTDATED = (
    PreconditionFailed,
    ContentChanged,
    ChecksumMismatch,
    EOFError,
    DirectoryNotEmpty,
    FileNotFoundError,
    FileExistsError,
    NotADirectoryError,
    IsADirectoryError,
    OutcomeUnknown,
    ConnectionFailed,
)
"""The errors after which the next round looks again."""


class Observer(Protocol):
    """The receiver of a sync's progress."""

    meter: ProgressMeter

    def performed(self, operation: Operation) -> None:
        """Report a successful operation."""

    def moved(self, operation: Operation, result: Moved) -> None:
        """Report how a move on the server has changed the readers."""

    def withheld(self, path: str, is_own: bool) -> None:
        """Report a private entry that is not synced."""

    def trashed(self, path: str, location: str) -> None:
        """Report a file that a resolution has moved to the local trash."""

    def freed(self, size: int) -> None:
        """Report that the local trash has given way."""


class Executor:
    """
    The operations of one pass.

    :param settle: settles the local operations at some paths, and commits.
    :ivar errors: the reason why each operation that is given up for this pass has failed, by its path.
    :ivar given_up: those paths, and the sources of those operations.
    :ivar unmovable: the sources of the moves that the server does not support.
    """

    def __init__(
        self,
        state: State,
        disk: Disk,
        server: Server,
        observer: Observer,
        trash: Trash,
        brake: Brake,
        settle: Callable[[Iterable[str]], object],
        jobs: int,
    ) -> None:
        self._state = state
        self._disk = disk
        self._server = server
        self._observer = observer
        self._trash = trash
        self._brake = brake
        self._settle = settle
        self._actions = Actions(disk, server, lambda count: observer.meter.add_bytes(count))
        self._jobs = jobs
        self._large_slots = threading.Semaphore(max(LARGE_JOBS, jobs // 4))
        self._attempts: dict[Action, Counter[str]] = {action: Counter() for action in Action}
        self._blocked = Subtrees()
        """The paths of the operations that have failed in this call. The empty path ends the call."""
        self._lacking_room: set[str] = set()
        self.errors: dict[str, Exception] = {}
        self.given_up = Subtrees()
        self.unmovable = Subtrees()

    def perform(self, operations: Sequence[Operation]) -> bool:
        """
        Perform operations. An error costs only its entries, but a lost connection ends the call.

        :return: whether no operation is left for another attempt.
        """
        self._blocked = Subtrees()
        for size in filter(None, (each.size for each in operations)):
            self._observer.meter.add_file(size)
        for batch in self._batches(operations):
            self._prepare(batch)
            try:
                for operation, outcome in run_all(
                    self._attempt, batch, paths=lambda each: each.paths, jobs=self._jobs
                ):
                    self._record(operation, outcome)
            finally:
                self._settle([each.path for each in batch])
            if "" in self._blocked:
                return False
        return all(map(self.given_up.covers, self._blocked))

    def _batches(self, operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
        """Split operations. Replaced files give way only after their batch, so its downloads should fit at once."""
        start = 0
        while batch := operations[start : start + _BATCH]:
            sizes = list(accumulate(map(_local_size, batch)))
            if sizes[-1] and sizes[-1] > self._disk.space()[0]:
                batch = batch[: bisect(sizes, self._trash.room()) or None]
            yield batch
            start += len(batch)

    def _prepare(self, operations: Sequence[Operation]) -> None:
        """Make room for operations, and record them."""
        state = self._state
        if size := sum(map(_local_size, operations)):
            self._trash.make_room(size)
        for each in filter(needs_record, operations):
            state.pending.put(each.path, each)
        state.commit()

    def start(self, background: Background) -> None:
        """Start the transfers whose turn it is. Later rounds change the state, so they get what they need of it."""
        if operations := background.take_next():
            self._prepare(operations)
        for each in operations:
            background.start(each, partial(self._transfer, each, self._premises(each)))

    def _transfer(self, operation: Operation, premises: Premises) -> Operation | Exception:
        try:
            outcome = self._actions.perform(operation, premises)
        except EXPECTED_ERRORS as error:
            if ends_batch(error) and not (_is_full(error) or isinstance(error, ConnectionFailed)):
                raise
            return error.with_traceback(None)
        return cast(Operation, outcome)

    def collect(self, background: Background) -> list[tuple[Operation, bool]]:
        """Process the transfers that have ended. Return each with whether it was a success."""
        finished = background.take_finished()
        for operation, outcome in finished:
            if isinstance(outcome, Exception):
                background.record(operation, _with_advice(outcome), is_final=not isinstance(outcome, _OUTDATED))
            else:
                background.record(operation, None)
                self._record(operation, outcome)
        if finished:
            self._settle([operation.path for operation, _ in finished])
        return [(operation, not isinstance(outcome, Exception)) for operation, outcome in finished]

    def _premises(self, operation: Operation) -> Premises:
        state = self._state
        directories = lineage(parent(operation.path)) if operation.action.is_remote else ()
        private = next((each for each in directories if state.remote.get(each, NO_REMOTE).is_private), None)
        return Premises(
            scanned=state.local.get(operation.source or operation.path, NO_LOCAL),
            private_above=self._server.private_root if private is None else self._server.locate(private),
        )

    def _attempt(self, operation: Operation) -> tuple[Operation, Operation | Moved | Exception | None]:
        if any(map(self._blocked.covers, operation.paths)):
            return operation, None
        size = operation.size
        try:
            with self._large_slots if size >= MIN_LARGE_BYTES else nullcontext():
                return operation, self._actions.perform(operation, self._premises(operation))
        except EXPECTED_ERRORS as error:
            if isinstance(error, ConnectionFailed) and not error.is_busy:
                self._blocked.add("")
            elif ends_batch(error) and not _is_full(error):
                raise
            self._blocked.update(operation.paths)
            return operation, error.with_traceback(None)
        finally:
            if size:
                self._observer.meter.finish_file()

    def _record(self, operation: Operation, outcome: Operation | Moved | Exception | None) -> None:
        """Process the outcome of an attempt in the main thread."""
        state, path = self._state, operation.path
        if outcome is None:
            state.pending.put(path, None)
            return
        self._attempts[operation.action][path] += 1
        is_last = self._attempts[operation.action][path] >= _MAX_ATTEMPTS
        if isinstance(outcome, Exception):
            if operation.action is Action.MOVE_REMOTE and type(outcome) is Conflict:  # as in a versioned bucket
                self.unmovable.add(operation.source)
            elif is_busy(outcome):  # the client has already waited for it; the next pass tries again
                self._give_up(operation, outcome)
            elif is_last or not (isinstance(outcome, _OUTDATED) or getattr(outcome, "errno", 0) == errno.ENOTEMPTY):
                self._give_up(operation, outcome)
                if operation.action is Action.UPLOAD and isinstance(outcome, InsufficientStorage) and not is_last:
                    self._lacking_room.add(path)
            return
        self._observer.performed(operation)
        self._brake.count(operation)
        if operation.action is Action.DELETE_REMOTE:
            self._retry_for_room()
        if isinstance(outcome, Moved):
            self._observer.moved(operation, outcome)
            return
        if operation.new == UNMEASURED and not operation.source:
            state.measured.put(operation.etag, outcome.new)
            if state.remote.get(path, NO_REMOTE).etag == operation.etag:
                state.remote.put(path, state.remote[path]._replace(digest=outcome.new))
        if needs_record(operation):
            state.pending.put(path, outcome)

    def without_repeated(self, operations: Sequence[Operation]) -> list[Operation]:
        """Give up the operations whose entries have changed again after each attempt, and return the others."""
        repeated = Subtrees()
        for each in operations:
            if self._attempts[each.action][each.path] >= _MAX_ATTEMPTS:
                self._give_up(each, ContentChanged(KEEPS_CHANGING))
                repeated.update(each.paths)
        return [each for each in operations if not any(map(repeated.covers, each.paths))]

    def _give_up(self, operation: Operation, error: Exception) -> None:
        self.errors[operation.path] = _with_advice(error)
        self.given_up.update(operation.paths)

    def _retry_for_room(self) -> None:
        """Let the next round try the uploads again for which the server had no room."""
        while self._lacking_room:
            path = self._lacking_room.pop()
            del self.errors[path]
            self.given_up.discard(path)


def _local_size(operation: Operation) -> int:
    return operation.size if operation.action is Action.DOWNLOAD else 0


def _with_advice(error: Exception) -> Exception:
    if isinstance(error, ChecksumMismatch):
        error.add_note("a program is probably writing the file")
    return error


def _is_full(error: Exception) -> bool:
    """Return whether an error says that there is no room. Smaller files and deletions can still succeed."""
    return isinstance(error, InsufficientStorage) or (
        is_local_error(error) and error.errno in (errno.ENOSPC, errno.EDQUOT)
    )
