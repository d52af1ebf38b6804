"""Puts off the deletions on the server whose files may only have been renamed or are being saved."""

from collections.abc import Collection, Mapping

from callfs.cli.files.trees import lineage
from callfs.cli.two_way import halts
from callfs.cli.two_way.disk import UnsupportedType
from callfs.cli.two_way.planning.planner import DELETIONS
from callfs.cli.two_way.planning.values import EMPTY, Action, Operation, Subtrees, is_content
from callfs.cli.two_way.state import State


def needs_second_look(operation: Operation) -> bool:
    """Return whether an operation may only reflect the middle of a save, so that two scans must agree on it."""
    is_truncation = operation.action is Action.UPLOAD and operation.new == EMPTY and bool(operation.old)
    return is_truncation or operation.action in (Action.DELETE_REMOTE, Action.MOVE_REMOTE)


def without_waiting(
    state: State, operations: list[Operation], errors: Mapping[str, Exception]
) -> tuple[list[Operation], dict[str, Exception]]:
    """
    Return the operations that can go ahead despite some errors, and a reason if any cannot.

    An entry that could not be uploaded holds up the deletion of its own content. If it is new, it holds up all.
    """
    deletions = [each for each in operations if each.action is Action.DELETE_REMOTE]
    if not (deletions and errors):
        return operations, {}
    new = next((path for path in _missing_on_server(state, errors) if _key(path) not in state.refused), None)
    failed = Subtrees(errors)
    names = {entry.digest: path for path, entry in state.local.items() if failed.covers(path)}
    waiting = [each for each in deletions if new is not None or (is_content(each.old) and each.old in names)]
    if not waiting:
        return operations, {}
    kept = {path for each in waiting for path in lineage(each.path)}
    reason = halts.deletions_wait(len(waiting), new or names[waiting[0].old])
    ready = [each for each in operations if each.action is not Action.DELETE_REMOTE or each.path not in kept]
    return ready, {waiting[0].path: reason}


def without_overtaking(operations: list[Operation], transfers: Collection[Operation]) -> list[Operation]:
    """Put off the deletions on either side whose files some unfinished transfers may bring under other names."""
    sides, contents = (
        {each.action.is_remote for each in transfers if not each.old},
        {each.new for each in transfers},
    )
    waiting = [
        each
        for each in operations
        if each.action in DELETIONS and (each.action.is_remote in sides or each.old in contents)
    ]
    kept = {path for each in waiting for path in lineage(each.path)}
    return [each for each in operations if each.action not in DELETIONS or each.path not in kept]


def remember_refused(state: State, errors: Mapping[str, Exception], *, are_deletions_waiting: bool) -> None:
    """Record the entries that could not be uploaded, so that they do not hold up later deletions."""
    keys = map(_key, _missing_on_server(state, errors))
    state.refused.replace({key: True for key in keys if key in state.refused or not are_deletions_waiting})


def _missing_on_server(state: State, errors: Mapping[str, Exception]) -> list[str]:
    return [
        path
        for path, error in errors.items()
        if path not in state.remote
        and not isinstance(error, UnsupportedType)
        and (path in state.local or path not in state.stale)  # a failed lookup is no failed upload
    ]


def _key(path: str) -> str:
    return path.encode(errors="backslashreplace").decode()
