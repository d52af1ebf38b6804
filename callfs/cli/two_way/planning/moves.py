"""Recognizes renamed files and directories, so that they keep their links and versions, and are not transferred."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence

from callfs.cli.files.trees import lineage
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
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

    Inodes are reused, so a file must also be unchanged. Otherwise a new directory could inherit grants and links.

    :param paths: the paths that differ and may be changed.
    """
    base, local, remote = trees
    arrived = {
        local[path].inode: path
        for path in paths
        if path not in remote and local.get(path, NO_LOCAL).digest == DIRECTORY
    }
    candidates = {}
    for path in paths if arrived else ():
        agreed, _, there = trees.digests(path)
        if (
            agreed == there == DIRECTORY
            and (target := arrived.get(base[path].inode))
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


def with_file_moves(operations: Sequence[Operation], unmovable: Subtrees) -> list[Operation]:
    """Replace each deletion and creation of the same content on one side with a move."""
    deletions = [
        each
        for each in operations
        if each.action in _MOVES and is_content(each.old) and not unmovable.covers(each.path)
    ]
    deleted = {(_MOVES[each.action][0], each.old) for each in deletions}
    creations = [each for each in operations if not each.old and (each.action, each.new) in deleted]
    moves: dict[str, Operation] = {}
    for key in (lambda path: path.rpartition("/")[2], lambda _: None):
        for deletion, creation in _pairs(deletions, creations, key):
            action = _MOVES[deletion.action][1]
            etag = deletion.etag if action.is_remote else creation.etag
            move = creation._replace(action=action, source=deletion.path, etag=etag, size=0)
            moves[deletion.path] = moves[creation.path] = move
        deletions = [each for each in deletions if each.path not in moves]
        creations = [each for each in creations if each.path not in moves]
    return [each for each in operations if each.path not in moves] + list(dict.fromkeys(moves.values()))


def _pairs(
    deletions: Sequence[Operation], creations: Sequence[Operation], key: Callable[[str], Hashable]
) -> Iterator[tuple[Operation, Operation]]:
    groups: dict[Hashable, tuple[list[Operation], list[Operation]]] = {}
    for each in deletions:
        groups.setdefault((_MOVES[each.action][0], each.old, key(each.path)), ([], []))[0].append(each)
    for each in creations:
        groups.setdefault((each.action, each.new, key(each.path)), ([], []))[1].append(each)
    for sources, targets in groups.values():
        # Equal local files are interchangeable, but on the server each has its own links and versions.
        if sources and (not sources[0].action.is_remote or len(sources) == len(targets) == 1):
            yield from zip(sources, targets, strict=False)
