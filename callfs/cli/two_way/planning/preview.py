"""The plan that ``--dry-run`` prints."""

from collections.abc import Mapping
from dataclasses import replace

from callfs.cli.two_way.planning.planner import MKDIRS, Limits, Plan, plan
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    Action,
    LocalEntry,
    Operation,
    RemoteEntry,
    Subtrees,
    Trees,
)


def preview(trees: Trees, limits: Limits, label: str) -> Plan:
    """Return a plan that includes the operations that wait for a move, or for a new directory on the server."""
    done: list[Operation] = []
    while True:
        found = plan(trees, limits, label)
        steps = [each for each in found.operations if each.moves_base or each.action in MKDIRS]
        if not steps:
            return replace(found, operations=done + found.operations)
        done += steps
        here = {each.source: each.path for each in steps if each.action is Action.MOVE_LOCAL}
        there = {each.source: each.path for each in steps if each.action is Action.MOVE_REMOTE}
        local, remote = _moved(trees.local, here), _moved(trees.remote, there)
        local |= {each.path: LocalEntry(DIRECTORY, 0) for each in steps if each.action is Action.MKDIR_LOCAL}
        remote |= {each.path: RemoteEntry(DIRECTORY) for each in steps if each.action is Action.MKDIR_REMOTE}
        trees = Trees(_moved(trees.base, here | there), local, remote)
        targets = _moved({target: source for source, target in found.renames.items()}, there)
        limits = replace(
            limits,
            withheld=_moved_paths(limits.withheld, there),
            excluded=_moved_paths(limits.excluded, here | there),
            unknown=_moved_paths(limits.unknown, here),
            held=_moved_paths(limits.held, here),
            renames=_moved({source: target for target, source in targets.items()}, here | there),
        )


def _moved_paths(paths: Subtrees, moves: Mapping[str, str]) -> Subtrees:
    return Subtrees(_moved(dict.fromkeys(paths), moves))


def _moved[V](entries: Mapping[str, V], moves: Mapping[str, str]) -> dict[str, V]:
    sources = Subtrees(moves)
    return {
        moves[source] + path[len(source) :] if (source := sources.root_of(path)) else path: entry
        for path, entry in entries.items()
    }
