"""The guards of the sync, each as a replacement in its source that removes it."""

from __future__ import annotations

import importlib
import inspect
from contextlib import contextmanager
from typing import NamedTuple


class Guard(NamedTuple):
    """:ivar seed: a seed that fails without the guard, which only saves the search for one."""

    module: str
    old: str
    new: str
    seed: int = 0


GUARDS = {
    "an upload replaces only the listed version": Guard(
        "server", "if_match=operation.etag or None,\n            sha256", "if_match=None,\n            sha256"
    ),
    "a new file replaces none": Guard("server", "overwrite=bool(operation.old)", "overwrite=True"),
    "an upload has the scanned content": Guard("server", "sha256=operation.new", "sha256=None"),
    "a download has the listed content": Guard("server", "if entry.etag != operation.etag:", "if False:"),
    "a deletion removes only the listed version": Guard(
        "server", "remove(path, if_match=operation.etag or None", "remove(path, if_match=None"
    ),
    "a deleted directory is not a file": Guard("server", '("/" if operation.old == DIRECTORY else "")', '""'),
    "a move takes only the listed version": Guard(
        "server",
        "if_match=operation.etag or None,\n            if_readable",
        "if_match=None,\n            if_readable",
    ),
    "a deleted entry is readable": Guard("server", "or None, if_readable=True)", "or None, if_readable=False)"),
    "a moved entry is readable": Guard("server", "if_readable=True,\n", "if_readable=False,\n"),
    "a revoked root stops the sync": Guard("listing", "self._server.check_root()  # the feed", "pass  # the feed"),
    "a restore stops the sync": Guard(
        "listing", 'settings.put("cursor", _REFUSED)', 'settings.put("cursor", None); continue'
    ),
    "a listing is repeated for concurrent changes": Guard(
        "listing",
        "state.stale.replace({})\n            self._read_feed()",
        "self._read_feed()\n            state.stale.replace({})",
    ),
    "the cursor covers the listing": Guard("listing", "return epoch != later_epoch", "return False"),
    "the cursor covers an upload": Guard(
        "journal", "return operation.is_done or listed", "return operation.result or operation.is_done or listed"
    ),
    "a displaced file is examined": Guard("journal", "if digest == operation.new or (", "if True or ("),
    "the last copy survives a concurrent rename": Guard("engine", "self._journal.settle_scan()", "pass"),
    "a local deletion voids the base": Guard("journal", "elif found != operation.old:", "elif False:"),
    "the last copy survives concurrent deletions": Guard("journal", "removed.add(operation.old)", "pass"),
    "operations are recorded first": Guard(
        "executor",
        "state.pending.put(each.path, each)\n            state.commit()",
        "state.pending.put(each.path, each)",
    ),
    "the disk is flushed before the base": Guard("state", "            self._flush()\n", ""),
    "an unreadable entry is unknown": Guard(
        "engine", "Subtrees((*self._unsynced, *self._executor", "Subtrees((*self._executor"
    ),
    "the last copy survives deletions on both sides": Guard(
        "planning.planner", "if not (leaving and removable):", "if True:"
    ),
    "a conflict voids the base": Guard(
        "planning.planner", "            base = self._void(path)\n", "            base = ABSENT\n"
    ),
    "a private entry is withheld": Guard("privacy", "withheld.add(path)", "pass"),
    "new files are held": Guard("planning.holds", "return bool(withheld) and any(", "return False and any("),
    "new files are held after a move": Guard("planning.holds", "or (has_withheld_changed and", "or (False and"),
    "new files are held after a held one changes": Guard(
        "planning.holds", "or _has_held_changed(trees, held, unknown)", ""
    ),
    "a hold outlasts a disturbed scan": Guard("engine", "(not state.stale and scanned.is_complete())", "True"),
}


def _functions(namespace):
    for name, value in namespace.items():
        if inspect.isfunction(value):
            yield name, value
        elif inspect.isclass(value):
            yield from (
                (f"{name}.{each}", method) for each, method in vars(value).items() if inspect.isfunction(method)
            )


@contextmanager
def without(guard):
    """Swap the code of a module's functions, so that their importers are affected too."""
    module = importlib.import_module(f"callfs.cli.two_way.{guard.module}")
    source = inspect.getsource(module)
    assert source.count(guard.old) == 1, f"{guard.old!r} must occur once in {module.__file__}"
    changed = {"__name__": module.__name__}
    exec(compile(source.replace(guard.old, guard.new), module.__file__, "exec"), changed)
    replacements = dict(_functions(changed))
    originals = [(name, function, function.__code__) for name, function in _functions(vars(module))]
    try:
        for name, function, _ in originals:
            function.__code__ = replacements[name].__code__
        yield
    finally:
        for _, function, code in originals:
            function.__code__ = code
