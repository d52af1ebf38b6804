"""Recognizes renamed files and directories, so that they keep their links and versions, and are not transferred."""

from collections.abc import Callable, Hashable, Iterator, Sequence

from callfs.cli.files.trees import lineage
from callfs.cli.two_way.planning.copies import identities
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_BASE,
    NO_LOCAL,
    Action,
    Operation,
    Subtrees,
    Trees,
    is_content,
)

_MOVES = {
    Action.DELETE_REMOTE: (Action.UPLOAD, Action.MOVE_REMOTE),
    Action.DELETE_LOCAL: (Action.DOWNLOAD, Action.MOVE_LOCAL),
}


def moved_directories(trees: Trees, paths: Sequence[str]) -> dict[str, str]:
    """
    Return the new path of each locally renamed directory, by its old path. Those that moved with it are omitted.

    Grants and links move too, so it must have the same identity, and must not have been emptied for another use.

    :param paths: the paths that differ and may be changed.
    """
    base, local, remote = trees
    arrived = {
        local[path].identity: path
        for path in paths
        if path not in remote and local.get(path, NO_LOCAL).digest == DIRECTORY and local[path].identity
    }
    candidates = {}
    for path in paths if arrived else ():
        agreed, _, there = trees.digests(path)
        if (
            agreed == there == DIRECTORY
            and (target := arrived.get(base[path].identity))
            and path not in lineage(target)
        ):
            candidates[path] = target
    moves = {}
    for path in paths if candidates else ():
        if path in base and is_content(base[path].digest):
            for source in candidates.keys() & lineage(path):
                if local.get(candidates[source] + path[len(source) :], NO_LOCAL).digest == base[path].digest:
                    moves[source] = candidates[source]
    sources = Subtrees(moves)
    return {source: target for source, target in moves.items() if not sources.covers(source.rpartition("/")[0])}


def with_file_moves(trees: Trees, operations: Sequence[Operation], unmovable: Subtrees) -> list[Operation]:
    """
    Replace each deletion and creation of the same content on one side with a move.

    Equal local files are interchangeable. On the server, each has its own links, grants and versions, so it moves
    only if the local file is the same one.
    """
    deletions = [
        each
        for each in operations
        if each.action in _MOVES and is_content(each.old) and not unmovable.covers(each.path)
    ]
    deleted = {(_MOVES[each.action][0], each.old) for each in deletions}
    creations = [each for each in operations if not each.old and (each.action, each.new) in deleted]
    moves: dict[str, Operation] = {}
    for key in (lambda path: path.rpartition("/")[2], lambda _: None):
        for deletion, creation in _pairs(trees, deletions, creations, key):
            action = _MOVES[deletion.action][1]
            etag = deletion.etag if action.is_remote else creation.etag
            move = creation._replace(action=action, source=deletion.path, etag=etag, size=0)
            moves[deletion.path] = moves[creation.path] = move
        deletions = [each for each in deletions if each.path not in moves]
        creations = [each for each in creations if each.path not in moves]
    return [each for each in operations if each.path not in moves] + list(dict.fromkeys(moves.values()))


def _pairs(
    trees: Trees, deletions: Sequence[Operation], creations: Sequence[Operation], key: Callable[[str], Hashable]
) -> Iterator[tuple[Operation, Operation]]:
    groups: dict[Hashable, list[Operation]] = {}
    for each in reversed(deletions):
        identity = trees.base.get(each.path, NO_BASE).identity if each.action.is_remote else None
        groups.setdefault((_MOVES[each.action][0], each.old, key(each.path), identity), []).append(each)
    for each in creations:
        known_as = identities([trees.local[each.path]]) - {0} if each.action.is_remote else [None]
        for identity in known_as:
            if sources := groups.get((each.action, each.new, key(each.path), identity)):
                yield sources.pop(), each
                break
