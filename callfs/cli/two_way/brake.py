"""Stops a sync before it repeats a mass change. Files are counted across a day, or ``--watch`` would never stop."""

from __future__ import annotations

from collections.abc import Iterable

from callfs.cli.files.trees import lineage
from callfs.cli.two_way import halts
from callfs.cli.two_way.planning.values import UNMEASURED, Action, Operation, is_content, is_file
from callfs.cli.two_way.state import State

ALWAYS_ALLOWED = 10
NEVER_ALLOWED = 500
"""Between these numbers of files, the limit is a quarter of all."""
_DAY = 24 * 3600


def _key(state: State, operation: Operation) -> str | None:
    """Return the side and path of the data that an operation destroys, if any."""
    if operation.action is Action.DELETE_LOCAL and any(each in state.withheld for each in lineage(operation.path)):
        return None  # it has only become private
    if operation.action is Action.MEASURE or not (is_content(operation.old) or operation.old == UNMEASURED):
        return None
    return f"{'remote' if operation.action.is_remote else 'local'}:{operation.path}"


def check(state: State, operations: Iterable[Operation], now: float) -> None:
    """Raise a halt if the operations would exceed the limit on either side."""
    state.destroyed.replace({key: at for key, at in state.destroyed.items() if abs(now - at) < _DAY})
    planned = {
        key for key in (_key(state, each) for each in operations) if key is not None
    } - state.destroyed.keys()
    excess = {}
    for side in ("remote", "local"):
        prefix = f"{side}:"
        paths = {key.removeprefix(prefix) for key in (*planned, *state.destroyed) if key.startswith(prefix)}
        if len(paths) > ALWAYS_ALLOWED and any(key.startswith(prefix) for key in planned):
            spared = sum(is_file(each.digest) and path not in paths for path, each in state.base.items())
            if len(paths) > NEVER_ALLOWED or len(paths) > (len(paths) + spared) / 4:
                excess[side] = (len(paths), len(paths) + spared)
    if excess:
        raise halts.mass_change(excess.get("remote"), excess.get("local"))


def count(state: State, operation: Operation, now: float) -> None:
    """Count a successful operation."""
    if (key := _key(state, operation)) is not None:
        state.destroyed.put(key, now)
