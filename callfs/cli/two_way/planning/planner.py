"""
Decides the operation for each path that differs.

===========================================  ==============================================================
Case                                         Decision
===========================================  ==============================================================
Both sides are equal                         Record that in the base, and upload a file that is lost
One side has changed                         Repeat the change on the other side
One side has changed, the other has deleted  The change wins
Both have changed                            The local file takes a conflict name
A file and a directory have the same name    The file takes a conflict name
A directory was deleted                      Delete it with its litter, unless something else in it stays
Each side has removed a copy of a file       Keep the local copy, because each side may have only moved it
An entry has become private                  Upload any edit privately, and then delete the local copy
===========================================  ==============================================================

A decision takes one step, and the next round decides again. Paths are visited children first.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property

from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.planning.copies import last_copies
from callfs.cli.two_way.planning.litter import is_litter
from callfs.cli.two_way.planning.moves import moved_directories, with_file_moves
from callfs.cli.two_way.planning.renames import Follower, moved_path
from callfs.cli.two_way.planning.spellings import Spellings, find_spellings
from callfs.cli.two_way.planning.values import (
    ABSENT,
    DIRECTORY,
    EMPTY,
    NO_BASE,
    NO_LOCAL,
    NO_REMOTE,
    UNMEASURED,
    Action,
    BaseEntry,
    Operation,
    Subtrees,
    Trees,
    agreement,
    conflict_names,
    is_file,
)
from callfs.client.readers import LOCAL, PRIVATE

MKDIRS = (Action.MKDIR_REMOTE, Action.MKDIR_LOCAL)
DELETIONS = (Action.DELETE_REMOTE, Action.DELETE_LOCAL)


class Problem(Enum):
    """The reasons why a path that differs has no operation."""

    HELD = 1
    PRIVATE = 2
    NO_PARENT = 3
    COLLISION = 4


@dataclass(frozen=True, kw_only=True)
class Limits:
    """
    The paths to which the ordinary rules do not apply.

    :ivar excluded: ignored on both sides. They leave the base, so that ending an exclusion deletes nothing.
    :ivar unknown: unreadable, still changing, or failed in this pass. They keep their base entries.
    :ivar withheld: the private entries that are not synced.
    :ivar held: the local entries that must not become readable; see :mod:`~callfs.cli.two_way.planning.holds`.
    :ivar unmovable: the entries that the server does not move, so that they have to be uploaded again.
    :ivar is_complete: whether no entry can have been overlooked on either side.
    :ivar renames: see :mod:`~callfs.cli.two_way.planning.renames`.
    :ivar stays_excluded: returns whether an excluded entry would also be excluded at another path.
    :ivar name_key: see :attr:`callfs.cli.two_way.disk.Disk.name_key`.
    """

    excluded: Subtrees = field(default_factory=Subtrees)
    unknown: Subtrees = field(default_factory=Subtrees)
    withheld: Subtrees = field(default_factory=Subtrees)
    held: Subtrees = field(default_factory=Subtrees)
    unmovable: Subtrees = field(default_factory=Subtrees)
    is_complete: bool = True
    renames: Mapping[str, str] = field(default_factory=dict)
    stays_excluded: Callable[[str, str], bool] = lambda path, new_path: True
    name_key: Callable[[str], str] | None = None


@dataclass
class Plan:
    """
    The result of planning.

    :ivar operations: in an order in which they can be performed.
    :ivar base: the base entries to save before that. ``None`` deletes one.
    :ivar renames: the new value of :attr:`Limits.renames`, to save with them.
    :ivar needs_complete_view: whether a decision was put off because of :attr:`Limits.is_complete`.
    """

    operations: list[Operation] = field(default_factory=list)
    base: dict[str, BaseEntry | None] = field(default_factory=dict)
    renames: dict[str, str] = field(default_factory=dict)
    problems: dict[str, Problem] = field(default_factory=dict)
    needs_complete_view: bool = False


def plan(trees: Trees, limits: Limits, label: str) -> Plan:
    """
    Return the next steps toward equal sides.

    :param label: the machine and time that conflict names contain.
    """
    return _Planner(trees, limits, label).run()


class _Planner:
    def __init__(self, trees: Trees, limits: Limits, label: str) -> None:
        self._trees = trees
        self._limits = limits
        self._label = label
        self._plan = Plan()
        self._last_copies: set[str] = set()
        self._needed: set[str] = set()
        """The directories with a descendant that will exist on both sides."""
        self._occupied_locally: set[str] = set()
        """The directories with a local descendant that is left alone."""
        self._occupied_remotely: set[str] = set()
        self._litter: dict[str, list[str]] = {}
        """The litter of both sides, by directory."""

    def run(self) -> Plan:
        trees, limits = self._trees, self._limits
        differing = set(trees.differences())
        if limits.withheld:
            differing.update(path for path in trees.local if limits.withheld.covers(path))
        paths = sorted(differing, reverse=True)
        del differing
        spellings = find_spellings(trees, paths, limits.excluded, limits.name_key)
        moving = self._move_whole(paths, spellings)
        colliding = {*spellings.collisions, *spellings.pairs, *spellings.pairs.values()}
        for path in colliding:
            if path in spellings.collisions or not (moving.covers(path) or limits.unknown.covers(path)):
                self._plan.problems[path] = Problem.COLLISION
        moving.update(colliding)
        undecided = Subtrees((*limits.unknown, *colliding, *self._plan.renames))
        self._last_copies = last_copies(trees, paths, undecided, limits.withheld)
        for path in limits.excluded | limits.unknown | moving:
            if path in limits.excluded and self._is_removable_litter(path):
                self._litter.setdefault(parent(path), []).append(path)
                continue
            _add_ancestors(self._occupied_locally, path)
            _add_ancestors(self._occupied_remotely, path)
        for path in paths:
            if limits.excluded.covers(path):
                self._forget(path)
            elif limits.unknown.covers(path) or moving.covers(path):
                continue
            elif limits.withheld.covers(path):
                self._withdraw(path)
            else:
                self._decide(path)
        self._order()
        return self._plan

    def _move_whole(self, paths: Sequence[str], spellings: Spellings) -> Subtrees:
        """Plan the moves that take their base entries along. Return both ends, which the next round compares."""
        trees, limits = self._trees, self._limits
        moving = self._follow_renames(spellings)
        barred = Subtrees(limits.excluded | limits.unknown | limits.withheld | limits.unmovable)
        barred.update(moving, spellings.collisions)
        respelled = {local: remote for remote, local in spellings.pairs.items()}
        moves = moved_directories(trees, [path for path in paths if not barred.covers(path)])
        moves = {source: target for source, target in moves.items() if respelled.get(target, source) == source}
        barred.update(moves, moves.values())
        for local, remote in respelled.items():
            if trees.base.get(remote, NO_BASE).digest and not (barred.covers(local) or barred.covers(remote)):
                moves[remote] = local
        for source, target in moves.items():
            entry = trees.remote[source]
            kind = DIRECTORY if entry.digest == DIRECTORY else UNMEASURED
            self._plan.operations.append(Operation(Action.MOVE_REMOTE, target, source, kind, etag=entry.etag))
        for each in self._plan.operations:
            _add_ancestors(self._needed, each.path)
        return Subtrees((*moving, *moves, *moves.values()))

    def _follow_renames(self, spellings: Spellings) -> Subtrees:
        """Plan the local moves for the server's renames, and return the paths that must wait for them."""
        limits = self._limits
        renames, targets = dict(limits.renames), set(limits.renames.values())
        for remote, local in spellings.pairs.items():
            if remote not in targets:
                renames.setdefault(local, remote)
        if not renames:
            return Subtrees()
        follower = Follower(
            trees=self._trees,
            barred=Subtrees(limits.excluded | limits.withheld),
            unknown=Subtrees(limits.unknown | spellings.collisions),
            spellings=spellings.pairs,
            may_move=self._keeps_exclusions,
            free_name=self._free_name,
        )
        follower.run(renames)
        self._plan.operations += follower.operations
        self._plan.renames = follower.remaining
        return follower.moving

    def _keeps_exclusions(self, source: str, target: str) -> bool:
        """Return whether the excluded entries in a directory would not be uploaded after a move."""
        return all(
            self._limits.stays_excluded(path, moved_path(path, source, target))
            for path in self._limits.excluded
            if path.startswith(f"{source}/")
        )

    def _is_removable_litter(self, path: str) -> bool:
        remote = self._trees.remote.get(path, NO_REMOTE)
        return is_litter(path) and remote.digest != DIRECTORY and not remote.is_foreign

    def _decide(self, path: str) -> None:
        trees = self._trees
        base, local, remote = trees.digests(path)
        if not (local or remote):
            self._void(path)
            self._forget_if_complete(path)
            return
        if local == remote:
            self._plan.base[path] = agreement(trees.local[path], trees.remote[path])
            if trees.remote[path].is_lost:
                self._add(Action.UPLOAD, path)
            return
        if path in self._last_copies and self._limits.withheld:
            # Its original may have moved to a private name. As a new file, the next round can hold it.
            self._void(path)
            self._leave(path, None)
            self._plan.needs_complete_view = True
            return
        if base not in (local, remote) or path in self._last_copies:
            base = self._void(path)
        if local and local != base and self._is_held(path):
            self._leave(path, Problem.HELD)
            return
        if local == DIRECTORY:
            action = self._for_local_directory(path, base, remote)
        elif remote == DIRECTORY:
            action = self._for_remote_directory(path, base, local)
        else:
            action = _for_files(base, local, remote)
        if action is not None:
            self._add(action, path)
            if action not in DELETIONS or (local and remote):
                _add_ancestors(self._needed, path)

    def _is_held(self, path: str) -> bool:
        is_private_upload = path not in self._trees.remote and self._trees.base.get(path, NO_BASE).is_private
        return self._limits.held.covers(path) and not is_private_upload

    def _for_local_directory(self, path: str, base: bytes, remote: bytes) -> Action | None:
        if base == DIRECTORY and path not in self._needed:
            if path not in self._occupied_locally:
                return Action.DELETE_LOCAL
            if not remote:
                return None
        if not remote:
            return Action.MKDIR_REMOTE
        return Action.DELETE_REMOTE if remote == base else Action.CONFLICT_REMOTE

    def _for_remote_directory(self, path: str, base: bytes, local: bytes) -> Action | None:
        if base == DIRECTORY and path not in self._needed:
            if path not in self._occupied_remotely:
                return Action.DELETE_REMOTE
            if not local:
                return None
        if not local:
            return Action.MKDIR_LOCAL
        return Action.DELETE_LOCAL if local == base else Action.CONFLICT_LOCAL

    def _withdraw(self, path: str) -> None:
        """Decide for a path at or below a private entry."""
        trees = self._trees
        base, local, remote = trees.digests(path)
        if remote:
            _add_ancestors(self._occupied_remotely, path)
        if not local:
            self._forget_if_complete(path)
        elif path not in trees.base:  # it has never been synced, so it is not the sync's to remove
            self._leave(path, None if local in (remote, DIRECTORY) else Problem.PRIVATE)
        elif local == DIRECTORY:
            if path in self._occupied_locally:
                self._forget_if_complete(path)
            elif path not in self._needed:
                self._add(Action.DELETE_LOCAL, path)
        elif local in (base, remote) and path not in self._last_copies:
            self._add(Action.DELETE_LOCAL, path)
        elif local == remote:
            self._leave(path, None)
        else:
            self._upload_privately(path, self._void(path) if path in self._last_copies else base, remote)

    def _upload_privately(self, path: str, base: bytes, remote: bytes) -> None:
        entries, directory = self._trees.remote, parent(path)
        if any(entries.get(each, NO_REMOTE).is_foreign for each in lineage(directory)) or not self._has_directory(
            directory, on_server=True
        ):
            self._leave(path, Problem.PRIVATE)
            self._forget_if_complete(path)
            return
        if not remote:
            self._plan.base[path] = BaseEntry(ABSENT, is_private=True)
        is_edit = remote == base and is_file(remote) and not entries[path].is_foreign
        self._add(Action.UPLOAD if is_edit or not remote else Action.CONFLICT_LOCAL, path)
        _add_ancestors(self._needed, path)

    def _forget_if_complete(self, path: str) -> None:
        # The base entry can keep new files held. A disturbed scan may have missed the renamed copy.
        if self._limits.is_complete:
            self._forget(path)
        elif path in self._trees.base:
            self._plan.needs_complete_view = True

    def _forget(self, path: str) -> None:
        if path in self._trees.base:
            self._plan.base[path] = None

    def _void(self, path: str) -> bytes:
        """End the agreement on a path, so that no later return to its content passes for "unchanged"."""
        if path in self._trees.base:
            self._plan.base[path] = BaseEntry(ABSENT, self._trees.base[path].is_private)
        return ABSENT

    def _leave(self, path: str, problem: Problem | None) -> None:
        _add_ancestors(self._occupied_locally, path)
        if path in self._trees.remote:
            _add_ancestors(self._occupied_remotely, path)
        if problem is not None:
            self._plan.problems[path] = problem

    def _add(self, action: Action, path: str) -> None:
        trees = self._trees
        local, remote = trees.local.get(path, NO_LOCAL), trees.remote.get(path, NO_REMOTE)
        was_private = (self._plan.base.get(path) or trees.base.get(path, NO_BASE)).is_private
        if action in (Action.CONFLICT_LOCAL, Action.CONFLICT_REMOTE):
            target = self._free_name(path, "conflict")
            if action is Action.CONFLICT_LOCAL and (
                was_private or remote.is_private or self._limits.withheld.covers(path)
            ):
                self._plan.base[target] = BaseEntry(ABSENT, is_private=True)
            moved = remote if action.is_remote else local
            operation = Operation(action, target, path, moved.digest, etag=remote.etag)
        elif action.is_remote:
            readers = "" if remote.digest else PRIVATE if was_private else LOCAL if local.is_private else ""
            new, size = (ABSENT, 0) if action in DELETIONS else (local.digest, local.size)
            operation = Operation(
                action, path, "", new, remote.digest, remote.etag, readers, size, identity=local.identity
            )
        else:
            readers = PRIVATE if remote.is_private else ""
            new, size = (ABSENT, 0) if action in DELETIONS else (remote.digest, remote.size)
            operation = Operation(action, path, "", new, local.digest, remote.etag, readers, size)
        self._plan.operations.append(operation)
        if action in DELETIONS and operation.old == DIRECTORY:
            for litter in self._litter.get(path, ()):
                etag = trees.remote.get(litter, NO_REMOTE).etag
                self._plan.operations.append(Operation(action, litter, old=EMPTY, etag=etag))

    def _free_name(self, path: str, reason: str) -> str:
        """Return an unused name beside a path."""
        taken = (*self._trees, self._plan.base, self._limits.unknown)
        key = self._limits.name_key or str
        return next(
            name
            for name in conflict_names(path, self._label, reason)
            if all(name not in each for each in taken) and key(name) not in self._folded_names
        )

    @cached_property
    def _folded_names(self) -> set[str]:
        """The names like those of :meth:`_free_name` that the disk would not allow in another spelling."""
        if (key := self._limits.name_key) is None:
            return set()
        return {key(path) for path in (*self._trees.local, *self._trees.remote) if "(" in path}

    def _has_directory(self, path: str, *, on_server: bool) -> bool:
        return not path or self._trees.digests(path)[2 if on_server else 1] == DIRECTORY

    def _makes_room(self, operation: Operation, are_any_put_off: bool) -> bool:
        """Return whether an operation prepares a directory for operations of the next round."""
        if operation.action in DELETIONS:
            return (
                are_any_put_off and is_file(operation.old) and DIRECTORY in self._trees.digests(operation.path)[1:]
            )
        return operation.moves_base or (operation.new == DIRECTORY and are_any_put_off)

    def _order(self) -> None:
        """Sort the operations, and put off those whose directory cannot exist yet."""
        ready, put_off, created = [], [], set()
        for each in sorted(self._plan.operations, key=lambda each: each.path):
            directory = parent(each.path)
            if directory not in created and not self._has_directory(directory, on_server=each.action.is_remote):
                put_off.append(each.path)
                continue
            ready.append(each)
            # Writes into a directory that may be private wait for a listing, so that they can depend on that.
            if each.action is Action.MKDIR_LOCAL or (each.action is Action.MKDIR_REMOTE and not each.readers):
                created.add(each.path)
        ready = with_file_moves(self._trees, ready, Subtrees(self._limits.unmovable | self._limits.withheld))
        if any(self._makes_room(each, bool(put_off)) for each in ready):  # the next round may recognize more moves
            ready = [each for each in ready if each.action not in DELETIONS or self._makes_room(each, True)]
        if any(each.moves_base and each.action is Action.MOVE_LOCAL for each in ready):
            # A new file may have come out of that directory, so that the next round can move it instead.
            ready = [each for each in ready if each.action is not Action.DOWNLOAD or each.old]
        self._plan.operations = [
            *(each for each in ready if each.action in MKDIRS),
            *(each for each in ready if each.action not in MKDIRS and each.action not in DELETIONS),
            *(each for each in reversed(ready) if each.action in DELETIONS),
        ]
        if not ready:
            self._plan.problems |= dict.fromkeys(put_off, Problem.NO_PARENT)


def _for_files(base: bytes, local: bytes, remote: bytes) -> Action:
    if remote == base:
        return Action.UPLOAD if local else Action.DELETE_REMOTE
    if local and remote == UNMEASURED:
        return Action.MEASURE
    if local == base:
        return Action.DOWNLOAD if remote else Action.DELETE_LOCAL
    return Action.CONFLICT_LOCAL


def _add_ancestors(directories: set[str], path: str) -> None:
    while (path := parent(path)) and path not in directories:
        directories.add(path)
