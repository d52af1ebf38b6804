"""The guards of the sync, each as a replacement in its source that removes it."""

import importlib
import inspect
from contextlib import contextmanager
from typing import NamedTuple

from tests.model.two_way import scenarios
from tests.model.two_way.memory import MemoryWorld
from tests.model.two_way.watching import WatchingWorld


class Guard(NamedTuple):
    """:ivar seed: a seed that fails without the guard, which only saves the search for one."""

    module: str
    old: str
    new: str
    seed: int = 0
    world: type = MemoryWorld


GUARDS = {
    "an upload replaces only the listed version": Guard(
        "server", "if_match=operation.etag or None,\n            sha256", "if_match=None,\n            sha256", 58
    ),
    "a new file replaces none": Guard("server", "overwrite=bool(operation.old)", "overwrite=True", 44),
    "an upload has the scanned content": Guard("server", "sha256=operation.new", "sha256=None", 851),
    "a download has the listed content": Guard("server", "if entry.etag != operation.etag:", "if False:", 1),
    "a deletion removes only the listed version": Guard(
        "server", "remove(path, if_match=operation.etag or None", "remove(path, if_match=None", 100
    ),
    "a deleted directory is not a file": Guard("server", '("/" if operation.old == DIRECTORY else "")', '""', 296),
    "a move takes only the listed version": Guard(
        "server",
        "if_match=operation.etag or None,\n            if_readable",
        "if_match=None,\n            if_readable",
        113,
    ),
    "a deleted entry is readable": Guard(
        "server", "or None, if_readable=True)", "or None, if_readable=False)", 1449
    ),
    "a moved entry is readable": Guard(
        "server", "if_readable=True,\n", "if_readable=False,\n", world=scenarios.PrivateBeforeMove
    ),
    "a revoked root stops the sync": Guard(
        "listing", "self._server.check_root()  # the feed", "pass  # the feed", 99
    ),
    "a restore stops the sync": Guard(
        "listing", 'settings.put("cursor", _REFUSED)', 'settings.put("cursor", None); continue', 115
    ),
    "a listing is repeated for concurrent changes": Guard(
        "listing",
        "self._keep_failed()\n            self._read_feed()",
        "self._read_feed()\n            self._keep_failed()",
        0,
    ),
    "the cursor covers the listing": Guard(
        "listing", " or self._epoch not in (None, page.epoch)", "", world=scenarios.RestoreAfterListing
    ),
    "the cursor covers an upload": Guard(
        "journal",
        "return operation.is_done or listed",
        "return operation.result or operation.is_done or listed",
        world=scenarios.RestoreAfterUpload,
    ),
    "a displaced file is examined": Guard("journal", "if digest == operation.new or (", "if True or (", 44),
    "the last copy survives a concurrent rename": Guard(
        "engine", "self._journal.settle_scan()", "pass", world=scenarios.RenameBeforeDeletion
    ),
    "the last copy survives concurrent deletions": Guard("journal", "removed.add(operation.old)", "pass", 1413),
    "operations are recorded first": Guard(
        "executor",
        "state.pending.put(each.path, each)\n        state.commit()",
        "state.pending.put(each.path, each)",
        1509,
    ),
    "the disk is flushed before the base": Guard("state", "            self._flush()\n", "", 20),
    "an unreadable entry is unknown": Guard(
        "engine", "Subtrees((*self._unsynced, *self._executor", "Subtrees((*self._executor", 46
    ),
    "the last copy survives deletions on both sides": Guard(
        "planning.copies",
        "if not (leaving and removable):",
        "if True:",
        world=scenarios.EqualFilesMovedAndRewritten,
    ),
    "a reused inode is another directory": Guard(
        "scan", "identity = self._disk.identify(path, found)\n", "identity = found.inode\n", 351
    ),
    "an equal file is another file": Guard(
        "scan", "identity=self._disk.identify(path, found))", "identity=found.size)", 99
    ),
    "litter goes with its directory": Guard(
        "planning.planner", "return is_litter(path) and", "return False and", 13
    ),
    "a renamed directory is moved whole": Guard(
        "journal", "renames.put(old, new)", "pass", world=scenarios.RenamedElsewhere
    ),
    "an interrupted move is recognized": Guard(
        "journal",
        "return operation.identity in identities([found])",
        "return False",
        16,
        world=scenarios.RespelledElsewhere,
    ),
    "the server's new spelling is a rename": Guard(
        "planning.planner", "renames.setdefault(local, remote)", "pass", world=scenarios.RespelledElsewhere
    ),
    "a new local spelling is a rename": Guard(
        "planning.planner", "moves[remote] = local", "pass", world=scenarios.RespelledHere
    ),
    "an edit leaves an equal file alone": Guard(
        "planning.copies", "or not is_edit(agreed", "or True or is_edit(agreed", world=scenarios.EqualFilesEdited
    ),
    "an uploaded edit leaves an equal file alone": Guard(
        "journal",
        "overwritten.append(base)",
        "removed.add(base.digest)",
        world=scenarios.EqualFilesEditedDuringPass,
    ),
    "a downloaded edit leaves an equal file alone": Guard(
        "journal", "if not (moved and", "if not (False and", world=scenarios.EqualFilesEditedWithoutRoom
    ),
    "a file that was moved away is not edited": Guard(
        "planning.copies", " and base.identity not in moved", "", world=scenarios.EqualFilesMovedAndRewritten
    ),
    "a file that was moved back is touched": Guard(
        "planning.copies", ".ctime in (0, trees.local[path].ctime)", "", world=scenarios.EqualFilesMovedBack
    ),
    "unsent content stays in the trash": Guard(
        "trash", "not (digest.hex() in state.unsent or", "not (False or", 57, world=WatchingWorld
    ),
    "pinned content stays in the trash": Guard("trash", " and not row.is_pinned\n", "\n", 107, world=WatchingWorld),
    "a question holds back the changes": Guard("brake", "waiting += outgoing", "pass", 3609, world=WatchingWorld),
    "a private entry is withheld": Guard("privacy", "withheld.add(path)", "pass", 1),
    "new files are held": Guard("planning.holds", "return bool(withheld) and any(", "return False and any(", 153),
    "new files are held after a move": Guard(
        "planning.holds", "or (has_withheld_changed and", "or (False and", 974
    ),
    "new files are held after a held one changes": Guard(
        "planning.holds", "or _has_held_changed(trees, held, unknown)", "", 2726
    ),
    "a hold outlasts a disturbed scan": Guard(
        "engine", "(not state.stale and scanned.is_complete())", "True", world=scenarios.RenameDuringScan
    ),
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
