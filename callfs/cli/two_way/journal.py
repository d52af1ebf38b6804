"""
Enters the outcome of recorded operations in the base. The same code runs after a batch and after a crash.

A local operation moves the file that it displaces to the staging directory, where it is examined. An operation on
the server counts only once the feed or a listing shows it, so that the base never gets ahead of the cursor. If the
outcome is unclear, the agreement on the path is voided, which at worst causes a conflict copy.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Container, Iterable

from callfs.cli.files.failures import Skipped
from callfs.cli.two_way.disk import STAGED, Disk
from callfs.cli.two_way.planning.values import (
    ABSENT,
    DIRECTORY,
    NO_BASE,
    NO_REMOTE,
    UNMEASURED,
    Action,
    BaseEntry,
    Operation,
    Subtrees,
    conflict_names,
    is_content,
    is_file,
)
from callfs.cli.two_way.state import State
from callfs.cli.two_way.trash import Trash, move_with_parents
from callfs.client import Change
from callfs.client.readers import LOCAL, PRIVATE

_UNRECORDED = (
    Action.MEASURE,
    Action.MKDIR_LOCAL,
    Action.MKDIR_REMOTE,
    Action.CONFLICT_LOCAL,
    Action.CONFLICT_REMOTE,
)


def staging_name(path: str) -> str:
    """Return the name that the file for a path has in the state directory."""
    return hashlib.sha256(path.encode()).hexdigest()[:32]


def needs_record(operation: Operation) -> bool:
    """Return whether an operation must be recorded. The others need no more than a comparison of both sides."""
    return operation.action not in _UNRECORDED


class Journal:
    """
    The maintainer of :attr:`State.pending`.

    :param on_conflict: called with a path and the name of its new conflict copy.
    """

    def __init__(self, state: State, disk: Disk, trash: Trash, on_conflict: Callable[[str, str], object]) -> None:
        self._state = state
        self._disk = disk
        self._trash = trash
        self._on_conflict = on_conflict

    def observe(self, change: Change, path: str, source: str | None) -> None:
        """Recognize a pending operation in the feed."""
        operation = self._state.pending.get(path)
        if operation is None or change.kind not in ("created", "modified", "moved"):
            return
        if operation.action is Action.UPLOAD:
            is_done = change.etag == operation.result
        else:
            is_done = operation.action is Action.MOVE_REMOTE and (source, change.etag or "") == (
                operation.source,
                operation.etag,
            )
        if is_done:
            self._state.pending.put(path, operation._replace(is_done=True))

    def settle_remote(self, withheld: Subtrees, running: Container[str]) -> None:
        """Settle the operations on the server, after a refresh. Those that are still running at some paths stay."""
        state, stale = self._state, Subtrees(self._state.stale)
        removed, moved_directories = set(), {}
        for operation in [each for each in state.pending.values() if each.action.is_remote]:
            if operation.path in running or any(map(stale.covers, operation.paths)):
                continue
            state.pending.put(operation.path, None)
            if operation.new == DIRECTORY:
                moved_directories[operation.source] = operation
                continue
            removed.add(operation.old)
            self._settle_remote_entry(operation, withheld)
        for path in [each for each in state.born_private if not (withheld.covers(each) or stale.covers(each))]:
            _, local, remote = state.trees.digests(path)
            if path not in state.base and is_file(local) and remote == state.born_private[path]:
                self._agree(path, remote, state.remote[path].is_private)
            state.born_private.put(path, None)
        if moved_directories:
            self._settle_directory_moves(moved_directories)
        self._keep_last_copies(
            removed, (each.digest for path, each in state.remote.items() if not stale.covers(path))
        )

    def settle_scan(self) -> None:
        """Check, after a scan, what the local operations before it have left."""
        state = self._state
        self._keep_last_copies(
            set(map(bytes.fromhex, state.displaced)), (each.digest for each in state.local.values())
        )
        state.displaced.replace({})

    def _settle_remote_entry(self, operation: Operation, withheld: Subtrees) -> None:
        state, entry = self._state, self._state.remote.get(operation.path, NO_REMOTE)
        if operation.action is not Action.UPLOAD:
            origin = operation.source or operation.path
            left = state.remote.get(origin)
            if left is None or left.etag != operation.etag or operation.is_done:
                state.void(origin)
        if not operation.new or not _has_happened(operation, entry.digest):
            return
        if operation.action is Action.UPLOAD and operation.readers == LOCAL and operation.path in withheld:
            # With a base entry, the user's new file would be removed as one that has become private.
            state.born_private.put(operation.path, operation.new)
            return
        self._agree(operation.path, operation.new, entry.is_private or operation.readers == PRIVATE)

    def _settle_directory_moves(self, moves: dict[str, Operation]) -> None:
        state, sources = self._state, Subtrees(moves)
        rows = [(path, entry, source) for path, entry in state.base.items() if (source := sources.root_of(path))]
        for path, entry, source in rows:
            target = moves[source].path + path[len(source) :]
            if moves[source].is_done:
                state.base.put(path, None)
            if moves[source].is_done or entry.digest == state.remote.get(target, NO_REMOTE).digest != ABSENT:
                state.base.put(target, entry)
                self._disk.note(target)

    def _keep_last_copies(self, removed: set[bytes], remaining: Iterable[bytes]) -> None:
        """
        Treat the other side's files as new if the sync has removed one side's last copy of their content.

        The removal may have relied on another copy, which a user or another device has just replaced or removed.

        :param remaining: the digests that this side still has.
        """
        if removed := set(filter(is_content, removed)):
            removed.difference_update(remaining)
        for path in (
            [path for path, entry in self._state.base.items() if entry.digest in removed] if removed else ()
        ):
            self._state.void(path)

    def _agree(self, path: str, digest: bytes, is_private: bool) -> None:
        self._state.base.put(path, BaseEntry(digest, is_private))
        self._disk.note(path)

    def settle_local(self, paths: Iterable[str], label: str, now: float) -> None:
        """
        Settle the local operations at some paths, and commit.

        :param label: the machine and time that conflict names contain.
        """
        state = self._state
        for operation in map(state.pending.get, paths):
            if operation is None or operation.action.is_remote:
                continue
            self._settle_local_entry(operation)
            if is_file(operation.old):
                state.displaced.put(operation.old.hex(), True)
                self._settle_displaced(operation, label, now)
            # A void entry without a local one stands for a file that the user may have renamed.
            vacated = operation.source or (operation.path if operation.action is Action.DELETE_LOCAL else "")
            if operation.is_done and vacated and self._digest(vacated) == ABSENT:
                state.base.put(vacated, None)
            state.pending.put(operation.path, None)
        state.commit()

    def _settle_local_entry(self, operation: Operation) -> None:
        state, path = self._state, operation.path
        found = operation.new if operation.is_done else self._digest(path)
        if found == operation.new and is_file(found) and found != UNMEASURED:
            self._agree(path, found, operation.readers == PRIVATE)
        elif path not in state.base and operation.new:  # it may have arrived, and the user may have changed it
            state.base.put(path, BaseEntry(ABSENT, operation.readers == PRIVATE))
        elif found != operation.old:
            state.void(path)
        if operation.source and (operation.is_done or self._digest(operation.source) != operation.new):
            state.void(operation.source)

    def _settle_displaced(self, operation: Operation, label: str, now: float) -> None:
        disk, state, path = self._disk, self._state, operation.path
        staged = f"{STAGED}/{staging_name(path)}"
        if (digest := self._digest(staged)) == ABSENT:
            return
        if digest == operation.new or (digest == operation.old and not disk.is_being_written(staged)):
            self._trash.add(staged, path, now)
            return
        # The user has changed the file since it was checked.
        is_private = operation.readers == PRIVATE or state.base.get(path, NO_BASE).is_private
        names = conflict_names(path, label)
        target = path if operation.action is Action.DELETE_LOCAL else next(names)
        while True:
            if target == path or not (target in state.base or target in state.remote):
                if is_private:
                    state.base.put(target, BaseEntry(ABSENT, is_private=True))
                state.commit()
                try:
                    move_with_parents(disk, staged, target)
                    break
                except FileExistsError:
                    pass
                except NotADirectoryError:  # a file has taken the name of its directory
                    names = conflict_names(target.partition("/")[0], label)
            target = next(names)
        if target != path:
            self._on_conflict(path, target)

    def _digest(self, path: str) -> bytes:
        try:
            entry = self._disk.status(path)
            if entry is None:
                return ABSENT
            return DIRECTORY if entry.digest == DIRECTORY else self._disk.digest(path)
        except (OSError, Skipped):
            return UNMEASURED


def _has_happened(operation: Operation, listed: bytes) -> bool:
    """Return whether the cursor covers an operation. A response does not prove that, because of restores."""
    return operation.is_done or listed == operation.new
