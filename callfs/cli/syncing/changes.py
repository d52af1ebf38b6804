"""
Turns the source's changes into paths to compare, and repeats its moves in the target.

A batch compares paths in the source as it is now, which can be ahead of the changes read so far. If a directory was
moved meanwhile, the batch has missed its entries, or found those of its successor. A move therefore carries all
work along that is pending or that a later read has not confirmed, and that work is done again at the new path.

Repeating a move only saves the transfer. If it is impossible, both paths are compared with all their descendants.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from callfs.cli.files.failures import EXPECTED_ERRORS, is_fatal
from callfs.cli.files.selection import Selection
from callfs.cli.files.trees import Item, Tree, join, lineage, parent
from callfs.cli.syncing.state import TakenOver
from callfs.cli.syncing.task import Task
from callfs.runtime.portable import WINDOWS

_MAX_POSTPONED = 5000


@dataclass(frozen=True, slots=True)
class _Move:
    """
    A move to repeat in the target.

    :param is_stale: whether the target's entry may lack changes that the source's had before the move, or the
        source may have another entry at the new path by now.
    """

    old: str
    new: str
    is_stale: bool

    def after(self, old: str, new: str, is_done: bool) -> _Move:
        """Return this move as it is after a later one, which the target has repeated if ``is_done``."""

        def moved(path: str) -> str:
            return new + path[len(old) :] if _is_within(path, old) else path

        # The entry may have been changed in between, or is being replaced.
        is_affected = _is_within(self.new, old) or _is_within(self.new, new)
        if not (is_affected or _is_within(self.old, old)):
            return self
        is_stale = self.is_stale or is_affected
        return _Move(moved(self.old) if is_done else self.old, moved(self.new), is_stale)


class Changes:
    """
    The work that follows from the changes up to a cursor.

    :param prepare: creates a directory and its ancestors in the target, as private as they are in the source.
        Returns whether its entries must be private themselves, or ``None`` if it fails.
    :param save: saves the progress, with the given paths in addition to the pending ones.
    :param has_unread_change: returns whether a path or an ancestor may have changed after the cursor.
    :ivar due: the paths for the next batch.
    :ivar unconfirmed: the paths that were compared since the end of the feed was last reached.
    :ivar failed: the paths that wait for a retry.
    :ivar touched: the paths that have changed in the source since the last batch started.
    :ivar interrupted: the paths of the last batch that such changes have kept it from finishing.
    :ivar repeated: the paths at which the next batch makes up for those.
    """

    def __init__(
        self,
        task: Task,
        prepare: Callable[[str], bool | None],
        save: Callable[[Mapping[str, bool]], object],
        has_unread_change: Callable[[str], bool],
    ) -> None:
        self._task = task
        self._prepare = prepare
        self._save = save
        self._has_unread_change = has_unread_change
        self._postponed: list[_Move] = []
        """The moves whose entry or new directory is not known to be as private as its source yet."""
        self._postponed_paths = Selection()
        """At least their old and new paths, so that an unrelated move need not examine them all."""
        self._changed_later = Selection()
        """The paths that were modified or deleted while moves were postponed."""
        self._prepared: dict[str, bool | None] = {}
        self._vacated = Selection()
        """The old paths of the moves that the saved cursor has not passed."""
        self.due, self.unconfirmed, self.failed = Selection(), Selection(), Selection()
        self.touched, self.interrupted, self.repeated = Selection(), Selection(), Selection()

    def has_changed(self, path: str) -> bool:
        """Return whether an entry or one of its ancestors has changed since the last batch started."""
        return path in self.touched or self.touched.covers(path)

    def compare_again(self, path: str, paths: Mapping[str, bool]) -> None:
        """Record that a batch could not finish an entry, which is now at ``paths``."""
        self.interrupted.add(path, True)
        self.repeated.update(paths)
        self.due.update(paths)

    def pending(self) -> Selection:
        """Return the paths that a restart has to compare."""
        pending = Selection(self.due)
        pending.update(self.unconfirmed)
        pending.update(self.failed)
        return pending

    def add(self, kind: str, path: str, is_directory: bool) -> None:
        """Record a change other than a move."""
        if not self._task.options.ignored.covers(path, is_directory):
            # A new directory's entries have changes of their own, and may be moves.
            recursive = kind not in ("created", "modified", "attributes")
            # On Windows, making a directory private does not protect the descendants with permissions of their own.
            recursive |= WINDOWS and is_directory and kind == "attributes"
            self.due.add(path, recursive)
            self.touched.add(path, recursive)
            if self._postponed and kind != "created":
                self._changed_later.add(path, recursive)

    def add_move(self, old: str, new: str, is_directory: bool) -> None:
        """Record a move, and repeat it in the target if possible."""
        options, carried = self._task.options, Selection()
        for selection in (self.due, self.unconfirmed, self.failed):
            carried.update(selection.moved(old, new))
        if is_directory:
            self._prepared.clear()
        is_excluded = any(options.ignored.covers(path, is_directory) for path in (old, new))
        move = (
            _Move(old, new, is_stale=bool(carried)) if options.delete and old and new and not is_excluded else None
        )
        is_ready = parent(old) == parent(new) or not any(
            path in self.due or path in self.failed for path in lineage(parent(new))
        )
        is_done = False
        try:
            is_done = move is not None and is_ready and self._repeat(move)
        finally:
            # The cursor has passed the move, so this must happen even if an outage has interrupted it.
            if self._postponed_paths.overlaps(old) or self._postponed_paths.overlaps(new):
                self._postponed_paths.add(new, True)
                self._postponed = [
                    each.after(old, new, is_done) for each in self._postponed if not _is_within(each.old, new)
                ]
            if move is not None and not is_done and len(self._postponed) < _MAX_POSTPONED:
                self._postponed.append(move)
                self._postponed_paths.update({old: False, new: False})
            self.touched.update({old: True, new: True})
            self.due.discard(old)
            self.due.update(carried)
            if unconfirmed := self.unconfirmed.moved(old, new):
                self.compare_again(old, unconfirmed)
            # Patterns can match other descendants at the new path.
            self.due.update({old: True, new: not is_done or (is_directory and bool(options.excludes.patterns))})

    def finish(self) -> None:
        """Repeat the postponed moves, now that the end of the feed is reached and the source shows their places."""
        self._prepared.clear()
        # A restart must not repeat a move after something else has taken its old path.
        if self._vacated or self._postponed:
            self._save({})
        while self._postponed:
            self._repeat(self._postponed[0], is_postponed=True)
            del self._postponed[0]
        self._prepared.clear()
        self._postponed_paths, self._changed_later = Selection(), Selection()
        self._vacated, self.unconfirmed = Selection(), Selection()

    def _repeat(self, move: _Move, is_postponed: bool = False) -> bool:
        """Move an entry in the target. Return whether that was possible."""
        try:
            target = self._task.target_tree()
            if (item := _find(target, move.old)) is None or not item.is_copyable:
                return False
            if parent(move.old) != parent(move.new) and not self._make_safe(target, item, move, is_postponed):
                return False
            if self._would_unprotect(target, item, move):
                return False
            existing = _find(target, move.new)
            # A batch that was ahead of the feed may already have put the right entry there.
            if existing and (is_postponed or not existing.is_copyable or self.unconfirmed.overlaps(move.new)):
                return False
            self._move(target, item, move.new, existing)
        except EXPECTED_ERRORS as error:
            if is_fatal(error) or isinstance(error, TakenOver):
                raise
            return False  # the batch reports the error if it persists
        if self._task.report is not None:
            self._task.report("rename", replace(item, path=move.new))
        return True

    def _would_unprotect(self, target: Tree, item: Item, move: _Move) -> bool:
        """Return whether a move would take an excluded entry to a path at which it is deleted."""
        excludes = self._task.options.excludes
        if not (item.is_directory and any("/" in each.rstrip("/") or "**" in each for each in excludes.patterns)):
            return False
        errors: list[Exception] = []
        return any(
            each in excludes and not excludes.covers(move.new + each.path[len(move.old) :], each.is_directory)
            for each in target.walk(item, lambda error, _: errors.append(error))
        ) or bool(errors)

    def _make_safe(self, target: Tree, item: Item, move: _Move, is_postponed: bool) -> bool:
        """Prepare a move to another directory. Return false if it could make something more readable."""
        directory = parent(move.new)
        left = (path for path in lineage(parent(move.old)) if not _is_within(directory, path))
        leaves_private = any(target.stat(path).private for path in left)
        # The source may have removed confidential content before it moved the entry out of a private directory.
        if leaves_private and move.is_stale:
            return False
        may_be_exposed = leaves_private and self._task.options.keep_private and not item.private
        if may_be_exposed and not is_postponed:
            return False
        if directory not in self._prepared:
            self._prepared[directory] = self._prepare(directory)
        must_be_private = self._prepared[directory]
        if must_be_private is None or not target.can_move_between(parent(move.old), directory):
            return False
        if may_be_exposed and not self._copy_privacy(target, item, move.new):
            return False
        return not must_be_private or target.restrict(item)

    def _copy_privacy(self, target: Tree, item: Item, new: str) -> bool:
        """
        Make an entry private if its move has done so in the source. Return false if that is unknown or impossible.

        The feed does not report the new mode, so it is read from the source. That is valid only if the feed
        then has no later change to the entry or an ancestor.
        """
        if any(path in self._changed_later for path in lineage(new)):
            return False
        source = _find(self._task.source_tree(), new)
        if source is None or source.kind is not item.kind or self._has_unread_change(new):
            return False
        return not source.private or target.restrict(item)

    def _move(self, target: Tree, item: Item, new: str, existing: Item | None) -> None:
        aside = None
        if existing is not None:
            self.due.add(new, True)
            if existing.is_directory or item.is_directory:
                # A batch deletes it, with all the safeguards of a deletion.
                aside = join(parent(new), f"callfs-replaced-{os.urandom(8).hex()}")
                self.due.add(aside, True)
        if existing is not None or self._vacated.overlaps(new):  # see finish
            self._save({item.path: True, new: True})
            self._vacated = Selection()
        self._vacated.add(item.path, True)
        if existing is not None and aside is not None:
            target.move(existing, aside)
        target.move(item, new, None if aside else existing)
        target.flush()


def _find(tree: Tree, path: str) -> Item | None:
    """Return the entry with exactly this path."""
    directory, _, name = path.rpartition("/")
    return next((item for item in tree.lookup(directory, {name}) if item.path == path), None)


def _is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(join(directory, ""))
