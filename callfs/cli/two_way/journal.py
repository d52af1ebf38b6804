"""
Enters the outcome of recorded operations in the base. The same code runs after a batch and after a crash.

A local operation moves the file that it displaces to the staging directory, where it is examined. An operation on
the server counts only once the feed or a listing shows it, so that the base never gets ahead of the cursor. If the
outcome is unclear, the agreement on the path is voided, which at worst causes a conflict copy.
"""

import hashlib
from collections.abc import Callable, Container, Iterable, Mapping

from callfs.cli.files.failures import Skipped
from callfs.cli.two_way.disk import STAGED, Disk
from callfs.cli.two_way.planning.copies import identities, is_edit
from callfs.cli.two_way.planning.litter import is_litter
from callfs.cli.two_way.planning.renames import after_move, leading_into, moved_path, renamed_here_too
from callfs.cli.two_way.planning.values import (
    ABSENT,
    DIRECTORY,
    NO_BASE,
    NO_LOCAL,
    NO_REMOTE,
    UNMEASURED,
    Action,
    BaseEntry,
    LocalEntry,
    Operation,
    Subtrees,
    conflict_names,
    is_content,
    is_file,
)
from callfs.cli.two_way.state import State, Table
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
    The maintainer of :attr:`State.pending` and :attr:`State.renames`.

    :param on_conflict: called with a path and the name of its new conflict copy.
    """

    def __init__(self, state: State, disk: Disk, trash: Trash, on_conflict: Callable[[str, str], object]) -> None:
        self._state = state
        self._disk = disk
        self._trash = trash
        self._on_conflict = on_conflict

    def observe(self, change: Change, path: str, source: str | None) -> None:
        """Recognize a pending operation or a renamed directory in the feed."""
        if change.is_directory:
            self._track_renames(change.kind, path, source)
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

    def _track_renames(self, kind: str, path: str, source: str | None) -> None:
        renames = self._state.renames
        if kind == "moved" and path and source:
            for old, new in after_move(renames, source, path).items():
                renames.put(old, new)
        elif kind == "deleted" or (kind == "rescan" and not path):  # after a gap, the name may be another's
            for old in leading_into(renames, path):
                renames.put(old, None)

    def settle_remote(self, withheld: Subtrees, running: Container[str]) -> None:
        """Settle the operations on the server, after a refresh. Those that are still running at some paths stay."""
        state, stale = self._state, Subtrees(self._state.stale)
        removed: set[bytes] = set()
        overwritten: list[BaseEntry] = []
        moved_directories = {}
        for operation in [each for each in state.pending.values() if each.action.is_remote]:
            if operation.path in running or any(map(stale.covers, operation.paths)):
                continue
            state.pending.put(operation.path, None)
            if operation.moves_base:
                moved_directories[operation.source] = operation
                continue
            base = state.base.get(operation.path, NO_BASE)
            if operation.action is Action.UPLOAD and base.digest == operation.old:
                overwritten.append(base)
            else:
                removed.add(operation.old)
            self._settle_remote_entry(operation, withheld)
        for path in [each for each in state.born_private if not (withheld.covers(each) or stale.covers(each))]:
            _, local, remote = state.trees.digests(path)
            if path not in state.base and is_file(local) and remote == state.born_private[path]:
                self._agree(path, remote, state.remote[path].is_private, state.local[path].identity)
            state.born_private.put(path, None)
        if moved_directories:
            self._settle_directory_moves(moved_directories)
        # If both sides have renamed a directory, the server's name wins. Outer directories take inner ones along.
        while moves := renamed_here_too(state.trees, state.renames):
            source = min(moves)
            self._move_base({source: moves[source]})
        self._keep_server_copies(removed, overwritten, stale)

    def _keep_server_copies(self, removed: set[bytes], overwritten: list[BaseEntry], stale: Subtrees) -> None:
        """Protect the local copies of the content that the sync has deleted or overwritten on the server."""
        state = self._state
        digests = removed | {each.digest for each in overwritten}
        # A file on which the trees agree is still on the server, unless the server's tree is stale.
        paths = self._with_content(digests, state.base if stale else state.trees.differences())
        if not paths:
            return
        moved = identities(each for each in state.local.values() if each.digest in digests)
        removed = removed | {each.digest for each in overwritten if not is_edit(each, UNMEASURED, moved)}
        self._keep_last_copies(
            [path for path in paths if state.base[path].digest in removed or path not in state.remote],
            (each.digest for path, each in state.remote.items() if not stale.covers(path)),
        )

    def settle_scan(self) -> None:
        """Check, after a scan, what the local operations before it have left."""
        state = self._state
        moved = set(map(int, state.displaced_files))
        paths = [
            path
            for path in self._with_content(set(map(bytes.fromhex, state.displaced)), state.trees.differences())
            if not (moved and is_edit(state.base[path], state.local.get(path, NO_LOCAL).digest, moved))
        ]
        self._keep_last_copies(paths, (each.digest for each in state.local.values()))
        state.displaced.replace({})
        state.displaced_files.replace({})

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
        is_private = entry.is_private or operation.readers == PRIVATE
        self._agree(operation.path, operation.new, is_private, operation.identity)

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
        for source, operation in moves.items():
            if operation.is_done:
                _move_keys(state.renames, {source: operation.path})

    def _move_base(self, moves: Mapping[str, str]) -> None:
        """Move base entries and their descendants. The agreement on anything else at the new paths ends."""
        state, sources, targets = self._state, Subtrees(moves), Subtrees(moves.values())
        for path in [path for path in state.base if targets.covers(path) and not sources.covers(path)]:
            state.void(path)
            state.renames.put(path, None)
        _move_keys(state.base, moves)
        _move_keys(state.renames, moves)
        for target in targets:
            self._disk.note(target)

    def _with_content(self, digests: set[bytes], paths: Iterable[str]) -> list[str]:
        """Return the paths at which the base has any of some content."""
        digests = set(filter(is_content, digests))
        return [path for path in paths if self._state.base.get(path, NO_BASE).digest in digests] if digests else []

    def _keep_last_copies(self, paths: list[str], remaining: Iterable[bytes]) -> None:
        """
        Treat the other side's files as new if the sync has removed one side's last copy of their content.

        The removal may have relied on another copy, which a user or another device has just replaced or removed.

        :param paths: the paths at which the base has the removed content.
        :param remaining: the digests that this side still has.
        """
        kept = set(remaining) if paths else set()
        for path in paths:
            if self._state.base[path].digest not in kept:
                self._state.void(path)

    def _agree(self, path: str, digest: bytes, is_private: bool, identity: int) -> None:
        self._state.base.put(path, BaseEntry(digest, is_private, identity=identity))
        self._disk.note(path)

    def settle_local(self, paths: Iterable[str], label: str, now: float) -> None:
        """
        Settle the local operations at some paths, and commit.

        :param label: the machine and time that conflict names contain.
        """
        state, moves = self._state, {}
        for operation in map(state.pending.get, paths):
            if operation is None or operation.action.is_remote:
                continue
            if operation.moves_base:
                if operation.is_done or self._has_arrived(operation):
                    moves[operation.source] = operation.path
                state.pending.put(operation.path, None)
                continue
            self._settle_local_entry(operation)
            state.born_private.put(operation.path, None)  # a later file at that path is not the uploaded one
            if is_file(operation.old):
                state.displaced.put(operation.old.hex(), True)
                self._settle_displaced(operation, label, now)
            # A void entry without a local one stands for a file that the user may have renamed.
            vacated = operation.source or (operation.path if operation.action is Action.DELETE_LOCAL else "")
            if operation.is_done and vacated and self._digest(vacated) == ABSENT:
                state.base.put(vacated, None)
            state.pending.put(operation.path, None)
        if moves:
            self._move_base(moves)
            _move_keys(state.held, moves)
        state.commit()

    def _has_arrived(self, operation: Operation) -> bool:
        """Return whether an interrupted move has happened."""
        found = self._entry(operation.path)
        if operation.identity:
            return operation.identity in identities([found])
        return bool(found.digest) and not self._entry(operation.source).digest

    def _settle_local_entry(self, operation: Operation) -> None:
        state, path = self._state, operation.path
        found = operation.new if operation.is_done else self._digest(path)
        if found == operation.new and is_file(found) and found != UNMEASURED:
            self._agree(path, found, operation.readers == PRIVATE, self._entry(path).identity)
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
        is_expected = digest == operation.old or (is_litter(path) and is_file(digest))
        if digest == operation.new or (is_expected and not disk.is_being_written(staged)):
            for identity in identities([self._entry(staged)]) if operation.new else ():
                state.displaced_files.put(str(identity), True)
            self._trash.add(staged, path, digest, now)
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

    def _entry(self, path: str) -> LocalEntry:
        """Return a local entry with its identity, but without its digest."""
        try:
            entry = self._disk.status(path)
        except OSError, Skipped:
            return NO_LOCAL
        return NO_LOCAL if entry is None else entry._replace(identity=self._disk.identify(path, entry))

    def _digest(self, path: str) -> bytes:
        try:
            entry = self._disk.status(path)
            if entry is None:
                return ABSENT
            return DIRECTORY if entry.digest == DIRECTORY else self._disk.digest(path)
        except OSError, Skipped:
            return UNMEASURED


def _move_keys[V](table: Table[V], moves: Mapping[str, str]) -> None:
    """Move the rows at and below some paths."""
    sources = Subtrees(moves)
    rows = [(path, value, source) for path, value in table.items() if (source := sources.root_of(path))]
    for path, _, _ in rows:
        table.put(path, None)
    for path, value, source in rows:
        table.put(moved_path(path, source, moves[source]), value)


def _has_happened(operation: Operation, listed: bytes) -> bool:
    """Return whether the cursor covers an operation. A response does not prove that, because of restores."""
    return operation.is_done or listed == operation.new
