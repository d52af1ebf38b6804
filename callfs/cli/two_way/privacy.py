"""
Finds the private entries that are not synced, and holds their possible local copies.

A local copy cannot stay private, because editors discard modes when they save or rename. An entry is therefore
withheld if it is private in a directory that other people can read.
"""

import zlib
from collections.abc import Callable, Mapping
from functools import partial

from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.listing import Listing, is_about_one_entry
from callfs.cli.two_way.planning.holds import replaced_on_server, updated_holds
from callfs.cli.two_way.planning.values import NO_BASE, RemoteEntry, Subtrees, is_file
from callfs.cli.two_way.scan import Scan
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.client import CallFSError
from callfs.client.parallel import run_all


def find_withheld(state: State, server: Server, listing: Listing, excluded: Subtrees, jobs: int) -> Subtrees:
    """
    Return the topmost withheld entries.

    If the readers of a directory cannot be looked up, its private entries get an error in ``listing``, so that
    they are neither synced nor removed. They count as withheld too, unless they were already synced as private.
    """
    private = sorted(path for path, entry in state.remote.items() if entry.is_private and not excluded.covers(path))
    directories = {parent(path) for path in private if not state.remote[path].is_foreign}
    answers = {directory: state.shared[directory] for directory in directories if directory in state.shared}
    # Links are not in the feed, so an answer is reused only while nothing is to be done in its directory.
    for path in state.trees.differences() if answers else ():
        if path in state.local and not excluded.covers(path):
            for directory in lineage(parent(path)):
                answers.pop(directory, None)
    asked = sorted(directories - answers.keys())
    errors: dict[str, CallFSError] = {}
    for directory, is_shared in zip(asked, run_all(partial(_ask, server), asked, jobs=jobs), strict=True):
        if isinstance(is_shared, CallFSError):
            errors[directory] = is_shared
            continue
        if is_shared is None:  # the next refresh discards this answer
            state.stale.put(directory, True)
        answers[directory] = is_shared is not False
    state.shared.replace(answers)
    withheld = Subtrees()
    for path in private:
        if withheld.covers(path):
            continue
        is_withheld = state.remote[path].is_foreign or answers.get(parent(path))
        if not is_withheld and parent(path) in errors:
            listing.fail(path, errors[parent(path)])
            is_withheld = path in state.withheld or not state.base.get(path, NO_BASE).is_private
        if is_withheld:
            withheld.add(path)
    return withheld


def _ask(server: Server, directory: str) -> bool | CallFSError | None:
    try:
        return server.is_shared(directory)
    except CallFSError as error:
        if not is_about_one_entry(error):
            raise
        error.add_note("it is private, and the readers of its directory are unknown")
        return error


def hold_copies(
    state: State,
    withheld: Subtrees,
    scanned: Scan,
    is_complete: bool,
    report: Callable[[str, bool], object],
) -> bool:
    """
    Update the held entries, and report the entries that are newly withheld. Return false if another round is due.

    :param is_complete: whether no entry can have been overlooked. Until then, no reason to hold is dropped.
    """
    checksums = _checksums(state.remote if withheld else {}, withheld)
    has_changed = any(state.withheld.get(path) != checksum for path, checksum in checksums.items())
    unknown = Subtrees((*scanned.errors, *scanned.excluded))
    unreadable = [path for path, error in scanned.errors.items() if isinstance(error, OSError)]
    held = updated_holds(state.trees, state.held, withheld, unknown, unreadable, has_changed)
    for path in sorted(withheld - state.withheld.keys()):
        report(path, not state.remote[path].is_foreign)
        state.withheld.put(path, -1)
    if has_changed and _awaits_replacement(state):  # the user can still change such a file
        checksums = {path: state.withheld[path] for path in checksums}
    if held == state.held and checksums == state.withheld:
        return True
    if not is_complete:
        state.held.replace(held | state.held)
        return False
    state.held.replace(held)
    state.withheld.replace(checksums)
    return True


def _awaits_replacement(state: State) -> bool:
    """Return whether a local file, whose original may have moved to a private name, has yet to be replaced."""
    return any(is_file(state.base[path].digest) for path in replaced_on_server(state.trees))


def _checksums(entries: Mapping[str, RemoteEntry], withheld: Subtrees) -> dict[str, int]:
    checksums = dict.fromkeys(withheld, 0)
    for path, entry in entries.items():
        if (root := withheld.root_of(path)) is not None:
            checksums[root] += zlib.crc32(f"{path}{entry.etag}".encode())
    return checksums
