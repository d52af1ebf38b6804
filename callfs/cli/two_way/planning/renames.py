"""
Repeats the server's renames locally, so that excluded files and unsent edits move with their directory.

A *rename* maps a path of the base to the path that its entry now has on the server. The local entry moves there
together with its base entries, and the next round compares them as usual. If the new name is taken, as after a swap
or a change of case, its occupant first moves aside. A rename that cannot be repeated is dropped, and the files
then follow singly.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_BASE,
    NO_LOCAL,
    UNMEASURED,
    Action,
    Operation,
    Subtrees,
    Trees,
    is_same_entry,
)


def moved_path(path: str, source: str, target: str) -> str:
    """Return the path that an entry has after a move, which need not affect it."""
    return target + path[len(source) :] if path == source or path.startswith(f"{source}/") else path


def after_move(renames: Mapping[str, str], source: str, target: str) -> dict[str, str]:
    """Return the renames that change, or are added, when the server moves a directory."""
    changed = {old: moved_path(renames[old], source, target) for old in leading_into(renames, source)}
    directories = list(lineage(source))
    origins = {new: old for old, new in renames.items() if new in directories}
    for directory in directories:
        if directory in origins:
            return changed | {moved_path(source, directory, origins[directory]): target}
        if directory in renames:  # the known directory has left, so this is a new one
            return changed
    return changed | {source: target}


def leading_into(renames: Mapping[str, str], directory: str) -> list[str]:
    """Return the sources of the renames that end at or below a directory of the server."""
    prefix = f"{directory}/" if directory else ""
    return [old for old, new in renames.items() if new == directory or new.startswith(prefix)]


def renamed_here_too(trees: Trees, renames: Iterable[str]) -> dict[str, str]:
    """Return the local path of each renamed directory that the user has moved as well, by its path in the base."""
    sources = {
        base.identity: path
        for path in renames
        if (base := trees.base.get(path, NO_BASE)).digest == DIRECTORY
        and base.identity
        and not is_same_entry(base, trees.local.get(path, NO_LOCAL))
    }
    return {
        sources[entry.identity]: path
        for path in (trees.differences() if sources else ())
        if (entry := trees.local.get(path, NO_LOCAL)).identity in sources
    }


@dataclass(kw_only=True)
class Follower:
    """
    The planner of one round's renames. The first attributes are inputs.

    :ivar barred: the paths that no entry may leave or move to.
    :ivar unknown: the paths at which a rename has to wait.
    :ivar spellings: the local path that occupies a path of the server under another spelling.
    :ivar may_move: returns whether the excluded entries in a directory would still be excluded at another path.
    :ivar free_name: returns an unused name beside a path, which contains a reason.
    :ivar remaining: the renames that stay valid.
    :ivar moving: the paths at which nothing else may happen in this round.
    """

    trees: Trees
    barred: Subtrees
    unknown: Subtrees
    spellings: Mapping[str, str]
    may_move: Callable[[str, str], bool]
    free_name: Callable[[str, str], str]
    operations: list[Operation] = field(default_factory=list)
    remaining: dict[str, str] = field(default_factory=dict)
    moving: Subtrees = field(default_factory=Subtrees)

    def run(self, renames: Mapping[str, str]) -> None:
        """Plan the moves that are possible now, or else make room for them."""
        self.remaining = {source: target for source, target in renames.items() if self._is_valid(source, target)}
        sources, targets = Subtrees(self.remaining), Subtrees(self.remaining.values())
        obstacles, moved = Subtrees(), Subtrees()
        for source, target in sorted(self.remaining.items()):
            self.moving.update((source, target))
            if self._waits(source, target) or moved.covers(source):
                continue
            occupant = sources.root_of(parent(target)) or self._occupant(target)
            if occupant is not None:
                obstacles.add(occupant)
            elif not targets.covers(parent(target)):
                moved.add(source)
                self._move(source, target)
        for path in () if moved else sorted(obstacles):
            if not (obstacles.covers(parent(path)) or self.unknown.covers(path)):
                self._move(path, self._name_aside(path, sources))

    def _is_valid(self, source: str, target: str) -> bool:
        if source == target or self.barred.covers(source) or self.barred.covers(target):
            return False
        if self._waits(source, target):
            return bool(self.trees.base.get(source, NO_BASE).digest)
        occupant = self._occupant(target)
        return (
            target in self.trees.remote
            and self._is_synced(source)
            and self.may_move(source, target)
            and (occupant is None or self._may_move_aside(occupant))
        )

    def _waits(self, source: str, target: str) -> bool:
        return self.unknown.covers(source) or self.unknown.covers(target)

    def _occupant(self, path: str) -> str | None:
        return path if path in self.trees.local else self.spellings.get(path)

    def _is_synced(self, path: str) -> bool:
        """Return whether the local entry at a path is the one in the base, or a later version of that file."""
        base, local = self.trees.base.get(path, NO_BASE), self.trees.local.get(path, NO_LOCAL)
        if base.digest == DIRECTORY and base.identity:
            return is_same_entry(base, local)
        return bool(base.digest and local.digest)

    def _may_move_aside(self, path: str) -> bool:
        return self._is_synced(path) and self.may_move(path, self._name_aside(path, Subtrees()))

    def _name_aside(self, path: str, sources: Subtrees) -> str:
        """Return a free name. It lasts only if the server has deleted the entry, and something in it stays."""
        return self.free_name(path, "moving" if path in sources else "conflict")

    def _move(self, source: str, target: str) -> None:
        entry = self.trees.local[source]
        kind = DIRECTORY if entry.digest == DIRECTORY else UNMEASURED
        self.operations.append(Operation(Action.MOVE_LOCAL, target, source, kind, identity=entry.identity))
        self.moving.update((source, target))
