"""The plan that ``--dry-run`` prints."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TypeVar

from callfs.cli.two_way.planning.planner import Limits, Plan, plan
from callfs.cli.two_way.planning.values import DIRECTORY, Action, Operation, RemoteEntry, Subtrees, Trees

V = TypeVar("V")


def preview(trees: Trees, limits: Limits, label: str) -> Plan:
    """Return a plan that includes the operations that wait for a directory to be created or moved on the server."""
    done: list[Operation] = []
    while True:
        found = plan(trees, limits, label)
        steps = [each for each in found.operations if each.action.is_remote and each.new == DIRECTORY]
        if not steps:
            return replace(found, operations=done + found.operations)
        done += steps
        moves = {each.source: each.path for each in steps if each.source}
        created = {each.path: RemoteEntry(DIRECTORY) for each in steps if each.action is Action.MKDIR_REMOTE}
        trees = Trees(_moved(trees.base, moves), trees.local, _moved(trees.remote, moves) | created)
        withheld, excluded = (
            Subtrees(_moved(dict.fromkeys(paths), moves)) for paths in (limits.withheld, limits.excluded)
        )
        limits = replace(limits, withheld=withheld, excluded=excluded)


def _moved(entries: Mapping[str, V], moves: Mapping[str, str]) -> dict[str, V]:
    sources = Subtrees(moves)
    return {
        moves[source] + path[len(source) :] if (source := sources.root_of(path)) else path: entry
        for path, entry in entries.items()
    }
