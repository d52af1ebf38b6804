"""Performs operations concurrently, in batches that are recorded first."""

from __future__ import annotations

import errno
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from typing import Protocol

from callfs.cli.files.common import LARGE_JOBS
from callfs.cli.files.failures import EXPECTED_ERRORS, ends_batch, is_busy
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.transfer_pool import MIN_LARGE_BYTES
from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.disk import INCOMING, STAGED, Disk
from callfs.cli.two_way.journal import needs_record, staging_name
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_REMOTE,
    UNMEASURED,
    Action,
    Operation,
    Subtrees,
)
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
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
from callfs.client.readers import PRIVATE

KEEPS_CHANGING = "it keeps changing; the next pass tries again"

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
        settle: Callable[[Iterable[str]], object],
        jobs: int,
    ) -> None:
        self._state = state
        self._disk = disk
        self._server = server
        self._observer = observer
        self._settle = settle
        self._jobs = jobs
        self._large_slots = threading.Semaphore(max(LARGE_JOBS, jobs // 4))
        self._attempts: dict[Action, Counter[str]] = {action: Counter() for action in Action}
        self._blocked = Subtrees()
        """The paths of the operations that have failed in this call. The empty path ends the call."""
        self._lacking_room: set[str] = set()
        self.errors: dict[str, Exception] = {}
        self.given_up = Subtrees()
        self.unmovable = Subtrees()

    def perform(self, operations: Sequence[Operation], on_success: Callable[[Operation], object]) -> bool:
        """
        Perform operations. An error costs only its entries, but a lost connection ends the call.

        :return: whether no operation is left for another attempt.
        """
        state, self._blocked = self._state, Subtrees()
        for size in filter(None, (each.size for each in operations)):
            self._observer.meter.add_file(size)
        for start in range(0, len(operations), _BATCH):
            batch = operations[start : start + _BATCH]
            for each in filter(needs_record, batch):
                state.pending.put(each.path, each)
            state.commit()
            try:
                for operation, outcome in run_all(
                    self._attempt, batch, paths=lambda each: each.paths, jobs=self._jobs
                ):
                    if self._record(operation, outcome):
                        on_success(operation)
            finally:
                self._settle([each.path for each in batch])
            if "" in self._blocked:
                return False
        return all(map(self.given_up.covers, self._blocked))

    def _attempt(self, operation: Operation) -> tuple[Operation, Operation | Moved | Exception | None]:
        if any(map(self._blocked.covers, operation.paths)):
            return operation, None
        size = operation.size
        try:
            with self._large_slots if size >= MIN_LARGE_BYTES else nullcontext():
                change = self._change_remote if operation.action.is_remote else self._change_local
                return operation, change(operation)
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

    def _record(self, operation: Operation, outcome: Operation | Moved | Exception | None) -> bool:
        """Process the outcome of an attempt in the main thread, and return whether it was a success."""
        state, path = self._state, operation.path
        if outcome is None:
            state.pending.put(path, None)
            return False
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
            return False
        self._observer.performed(operation)
        if operation.action is Action.DELETE_REMOTE:
            self._retry_for_room()
        if isinstance(outcome, Moved):
            self._observer.moved(operation, outcome)
            return True
        if operation.new == UNMEASURED and not operation.source:
            state.measured.put(operation.etag, outcome.new)
            state.remote.put(path, state.remote[path]._replace(digest=outcome.new))
        if needs_record(operation):
            state.pending.put(path, outcome)
        return True

    def without_repeated(self, operations: Sequence[Operation]) -> list[Operation]:
        """Give up the operations whose entries have changed again after each attempt, and return the others."""
        repeated = Subtrees()
        for each in operations:
            if self._attempts[each.action][each.path] >= _MAX_ATTEMPTS:
                self._give_up(each, ContentChanged(KEEPS_CHANGING))
                repeated.update(each.paths)
        return [each for each in operations if not any(map(repeated.covers, each.paths))]

    def _give_up(self, operation: Operation, error: Exception) -> None:
        if isinstance(error, ChecksumMismatch):
            error.add_note("a program is probably writing the file")
        self.errors[operation.path] = error
        self.given_up.update(operation.paths)

    def _retry_for_room(self) -> None:
        """Let the next round try the uploads again for which the server had no room."""
        while self._lacking_room:
            path = self._lacking_room.pop()
            del self.errors[path]
            self.given_up.discard(path)

    def _change_remote(self, operation: Operation) -> Operation | Moved:
        server, action = self._server, operation.action
        if action is Action.UPLOAD:
            self._check_unchanged(operation.path)
            source, progress = self._disk.locate(operation.path), self._observer.meter.add_bytes
            return operation._replace(
                result=server.upload(operation, source, self._private_above(operation), progress)
            )
        if action is Action.MKDIR_REMOTE:
            server.mkdir(operation.path, operation.readers, self._private_above(operation))
        elif action is Action.DELETE_REMOTE:
            server.remove(operation)
        else:
            return server.move(operation, self._private_above(operation))
        return operation

    def _private_above(self, operation: Operation) -> str | None:
        """Return the nearest private ancestor. If it has moved, a write would create it again as a shared one."""
        for directory in lineage(parent(operation.path)):
            if self._state.remote.get(directory, NO_REMOTE).is_private:
                return self._server.locate(directory)
        return self._server.private_root

    def _change_local(self, operation: Operation) -> Operation:
        disk, action, path = self._disk, operation.action, operation.path
        if action is Action.MEASURE:
            return operation._replace(new=self._server.measure(operation, self._observer.meter.add_bytes))
        if action is Action.DOWNLOAD:
            operation = self._download(operation)
        elif action is Action.MKDIR_LOCAL:
            disk.mkdir(path, is_private=operation.readers == PRIVATE)
        elif operation.source:
            self._check_unchanged(operation.source)
            disk.move(operation.source, path)
        elif operation.old == DIRECTORY:
            disk.rmdir(path)
        else:
            self._check_replaceable(path)
            disk.move(path, f"{STAGED}/{staging_name(path)}")
        return operation._replace(is_done=True)

    def _download(self, operation: Operation) -> Operation:
        disk, path = self._disk, operation.path
        incoming, staged = f"{INCOMING}/{staging_name(path)}", f"{STAGED}/{staging_name(path)}"
        if operation.old:
            self._check_replaceable(path)
        elif disk.status(path) is not None:  # this also fails for a name that the disk refuses
            raise ContentChanged(KEEPS_CHANGING)
        is_private = operation.readers == PRIVATE and disk.uses_modes
        self._server.download(
            operation, disk.locate(incoming), self._observer.meter.add_bytes, is_private=is_private
        )
        if operation.new == UNMEASURED:
            operation = operation._replace(new=disk.digest(incoming))
        disk.seal(incoming, path if operation.old else None, is_private=is_private)
        if operation.old:
            self._check_replaceable(path)
            disk.move(incoming, staged)  # whatever has that name is complete
            disk.exchange(staged, path)
        else:
            disk.move(incoming, path)
        return operation

    def _check_unchanged(self, path: str) -> None:
        found, scanned = self._disk.status(path), self._state.local[path]
        if found is None or (found.inode, found.size, found.mtime) != (scanned.inode, scanned.size, scanned.mtime):
            raise ContentChanged(KEEPS_CHANGING)

    def _check_replaceable(self, path: str) -> None:
        self._check_unchanged(path)
        if self._disk.is_being_written(path):
            raise BlockingIOError("a program has it open for writing; the server's change waits until it is closed")


def _is_full(error: Exception) -> bool:
    """Return whether an error says that there is no room. Smaller files and deletions can still succeed."""
    return isinstance(error, InsufficientStorage) or (
        is_local_error(error) and error.errno in (errno.ENOSPC, errno.EDQUOT)
    )
