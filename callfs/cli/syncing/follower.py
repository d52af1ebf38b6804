"""The loop of ``callfs sync --watch``: it reads changes, compares their paths in batches, and retries failures."""

import hashlib
import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

from callfs.cli.files.failures import (
    EXPECTED_ERRORS,
    AmbiguousExclusion,
    Failures,
    UsageFailure,
    error_line,
    format_error,
    is_fatal,
)
from callfs.cli.files.selection import Selection
from callfs.cli.files.sync import Synchronizer
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import is_relative, lineage
from callfs.cli.syncing.changes import Changes
from callfs.cli.syncing.drift import Drift
from callfs.cli.syncing.feed import REFUSED, Feed, SourceReplaced, SourceRestored
from callfs.cli.syncing.state import Session, TakenOver
from callfs.cli.syncing.task import Task
from callfs.client import (
    ApiError,
    AuthenticationFailed,
    Conflict,
    ConnectionFailed,
    ContentChanged,
    FileNotFound,
    NotADirectory,
    NotAFile,
    OutcomeUnknown,
    PermissionDenied,
    PreconditionFailed,
    Unavailable,
)
from callfs.client.retries import GATEWAY_STATUSES

POLL_SECONDS = 10.0
BATCH_SECONDS = 0.1
"""The shortest time between the starts of two batches. Each has a fixed cost, which its changes share."""
MAX_RETRY_SECONDS = 60.0
_MAX_OUTAGE_DELAY_SECONDS = 10.0
_SAVE_SECONDS = 1.0
_MAX_CHECKPOINT = 12_000
_MAX_SAVED_PATHS = 256
_MAX_TEXT = 1000
_MAX_ERRORS = 500
_MAX_QUEUED = 256
"""Enough to keep the transfers busy. A process that runs for months keeps the memory of its longest queue."""
_MAX_REMEMBERED_NOTES = 1000
_RACES = (FileNotFound, NotADirectory, NotAFile, ContentChanged, Conflict, PreconditionFailed, FileNotFoundError)
"""The errors that a concurrent change of the source can cause."""


class _Collected(Failures):
    """The errors of a batch. They are not printed at once, because the next changes can explain them."""

    def __init__(self, follower: Follower) -> None:
        super().__init__("sync")
        self._follower = follower
        self.errors: list[tuple[Exception, str]] = []
        self.has_overflowed = False

    def add(self, error: Exception, label: str = "") -> None:
        if len(self.errors) < _MAX_ERRORS or is_fatal(error):
            self.errors.append((error, label))
        else:
            self.has_overflowed = True

    def raise_fatal(self) -> None:
        """Raise the error that has aborted the batch, if there is one."""
        for error, _ in self.errors:
            if is_fatal(error):
                raise error

    def note(self, text: str) -> None:
        self._follower.note_once(text)


class Follower:
    """
    A sync that follows the changes of its source.

    A deletion waits for the next read of the feed, because an entry may be missing only because it was moved. As in
    a single run, nothing is deleted while an entry cannot be copied, or while the source has no files.
    """

    def __init__(self, task: Task, feed: Feed, session: Session, failures: Failures) -> None:
        self._task = task
        self._feed = feed
        self._session = session
        self._failures = failures
        self._position = session.state
        """The cursor up to which :attr:`_changes` has the changes, and the store that it belongs to."""
        self._changes = Changes(task, self._prepare, self._save, self._has_unread_change)
        self._notes: set[str] = set()
        self._problem = ""
        """The first error of the paths that wait for a retry."""
        self._has_errors = False
        """Whether one of those paths prevents deletions."""
        self._retry_delay = 0.0
        self._retry_seconds = 0.0
        self._is_current = False
        self._owed: tuple[Selection, float | None] = (Selection(), None)
        """The paths that the last batch has left to the next one, and its start unless it has failed."""
        paths, cursor = self._checkpoint()
        self._changes.due.update(paths)
        self._drift = None
        if not isinstance(task.target, str):
            self._drift = Drift(task.servers.client(task.target), task.target.path, cursor)

    def run(self) -> NoReturn:
        """Follow the source until an error occurs that waiting cannot fix."""
        delay = 0.0
        with self._session.heartbeat():
            while True:
                try:
                    with self._task.naming_refusals():
                        self.step()
                    delay = 0.0
                except EXPECTED_ERRORS as error:
                    self._is_current, text = False, format_error(error)
                    cursor = REFUSED if isinstance(error, SourceRestored) else self._session.state.cursor
                    with suppress(*EXPECTED_ERRORS):
                        self._session.save(
                            cursor=cursor, problem=text[:_MAX_TEXT], needs_action=not _is_outage(error)
                        )
                    if not _is_outage(error):
                        raise
                    self.note_once(f"{text}; retrying")
                    time.sleep(delay := min(2 * delay or 0.5, _MAX_OUTAGE_DELAY_SECONDS))

    def step(self, may_pause: bool = True) -> bool:
        """
        Read the next changes, and run one batch if there is work. Return whether there was.

        :param may_pause: whether to wait for changes, and for the time of a retry.
        """
        changes = self._changes
        for change in () if self._drift is None else self._drift.read():
            changes.add(*change)
        wait = min(POLL_SECONDS, self._retry_seconds - time.monotonic()) if changes.failed else POLL_SECONDS
        may_wait = (
            may_pause and not (changes.due or changes.unconfirmed) and (self._is_current or bool(changes.failed))
        )
        self._read(max(0.0, wait) if may_wait else 0.0)
        started = time.monotonic()
        is_retry = bool(changes.failed) and (started >= self._retry_seconds or not may_pause)
        if is_retry:
            changes.due.update(changes.failed)
            changes.failed, self._problem, self._has_errors = Selection(), "", False
        had_failures, has_work = bool(changes.failed), bool(changes.due)
        if has_work:
            self._run_batch()
        if changes.failed and not had_failures:
            self._retry_delay = min(2 * self._retry_delay or 1.0, MAX_RETRY_SECONDS)
            # A retry that takes long must leave time for the other changes.
            now = time.monotonic()
            self._retry_seconds = now + max(self._retry_delay, (now - started) * is_retry)
        self._note_result(started)
        if (has_work and not changes.due) or time.monotonic() - self._session.saved_seconds >= _SAVE_SECONDS:
            self._save()
        if may_pause:
            time.sleep(max(0.0, started + BATCH_SECONDS - time.monotonic()))
        return has_work

    def note_once(self, text: str) -> None:
        """Print a message, unless it was printed since the target last caught up."""
        if text not in self._notes:
            if len(self._notes) >= _MAX_REMEMBERED_NOTES:
                self._notes.clear()
            self._notes.add(text)
            self._failures.note(text)

    def _note_result(self, started: float) -> None:
        """Advance the time up to which the target has all changes, if a step that started then permits it."""
        changes, (owed, earlier) = self._changes, self._owed
        is_late = any(owed.overlaps(path) or path in owed for path in changes.interrupted)
        current = earlier if changes.interrupted else started
        self._owed = changes.repeated, None if changes.failed else started
        changes.interrupted, changes.repeated = Selection(), Selection()
        if changes.failed:
            self._is_current = False
        if changes.failed or is_late or current is None:
            return
        self._session.current_seconds, self._retry_delay = current, 0.0
        if not self._is_current:
            self._is_current = True
            self._notes.clear()
            self._save()
            self._failures.note(f"the target is up to date; watching {self._feed.name}")

    def _read(self, wait_seconds: float) -> None:
        """Pass all changes up to the end of the feed on."""
        has_more = True
        while has_more:
            page = self._feed.read(self._position, wait_seconds)
            self._position = replace(self._position, store_id=page.store_id or self._position.store_id)
            for change in page.changes:
                path = self._feed.relative(change.path)
                old = None if change.old_path is None else self._feed.relative(change.old_path)
                self._position = replace(self._position, cursor=change.cursor)
                if change.kind == "rescan" and not change.user:
                    self._failures.note(
                        "the source cannot list all changes since the last sync; comparing everything"
                    )
                if old is None:
                    self._changes.add(change.kind, path, change.is_directory)
                else:
                    self._changes.add_move(old, path, change.is_directory)
            self._position = replace(self._position, cursor=page.cursor)
            has_more, wait_seconds = page.more, 0.0
        self._changes.finish()

    def _run_batch(self) -> None:
        changes, collected = self._changes, _Collected(self)
        selection = changes.unconfirmed = changes.due
        changes.due, changes.touched = Selection(), Selection()
        try:
            with TransferPool(self._task.jobs, collected, _MAX_QUEUED) as pool:
                target = self._task.target_tree()
                synchronizer = self._task.start(target, pool, selection)
                pool.drain()
                target.flush()  # the next read can save the position
                collected.raise_fatal()
                self._read(0.0)
                self._has_errors |= self._settle(collected, synchronizer, selection) and pool.has_errors
                pool.has_errors = self._has_errors
                self._delete(synchronizer, collected)
        except EXPECTED_ERRORS as error:
            if _is_outage(error) or isinstance(
                error, AmbiguousExclusion | AuthenticationFailed | SourceReplaced | TakenOver
            ):
                changes.due.update(selection)
                raise
            self._fail(format_error(error), selection)
            self._has_errors = True
            if isinstance(error, PermissionDenied) and self._task.options.keep_private:
                self._hide_target()

    def _hide_target(self) -> None:
        """Make the target private, like any other copy whose source is closed to the sync."""
        with suppress(*EXPECTED_ERRORS):
            target = self._task.target_tree()
            target.restrict(target.stat(""))

    def _delete(self, synchronizer: Synchronizer, collected: _Collected) -> None:
        """Carry out the deletions of a batch. Those of paths that have changed again are left to the next batch."""
        changes, options = self._changes, self._task.options
        spared = {path for path in synchronizer.deletions() if changes.has_changed(path)}
        synchronizer.spare(spared)
        for path in spared:
            changes.compare_again(path, {path: True})
        if paths := dict.fromkeys(synchronizer.deletions(), True):
            changes.unconfirmed.update(paths)  # replacing an entry of another type reads the source again
            self._save()  # this fails if another process has the target
            try:
                synchronizer.delete(options.allow_empty or self._feed.has_files(options.ignored))
            except UsageFailure as refusal:
                self._fail(str(refusal), paths)
            collected.raise_fatal()
            self._settle(collected, synchronizer, paths)

    def _settle(self, collected: _Collected, synchronizer: Synchronizer, selection: Mapping[str, bool]) -> bool:
        """Report and retry the errors that no later change explains. Return whether there are any."""
        has_failed = collected.has_overflowed
        for error, label in collected.errors:
            path = synchronizer.error_paths.get(error)
            if path is not None and isinstance(error, _RACES) and self._changes.has_changed(path):
                self._changes.compare_again(path, {path: True})
            else:
                self._fail(error_line(error, label), selection if path is None else {path: True})
                has_failed = True
        if collected.has_overflowed:
            self._fail(f"more than {_MAX_ERRORS} entries have failed", selection)
        collected.errors, collected.has_overflowed = [], False
        return has_failed

    def _fail(self, text: str, paths: Mapping[str, bool]) -> None:
        self.note_once(text)
        self._problem = self._problem or text
        self._changes.failed.update(paths)

    def _prepare(self, directory: str) -> bool | None:
        """See :class:`~callfs.cli.syncing.changes.Changes`."""
        collected = _Collected(self)
        with TransferPool(1, collected) as pool:
            synchronizer = self._task.start(self._task.target_tree(), pool, Selection({directory: False}))
        return None if collected.errors else synchronizer.is_exposed.get(directory)

    def _has_unread_change(self, path: str) -> bool:
        """See :class:`~callfs.cli.syncing.changes.Changes`."""
        page = self._feed.read(self._position)
        changed = {self._feed.relative(change.path) for change in page.changes}
        return page.more or not changed.isdisjoint(lineage(path))

    def _save(self, more: Mapping[str, bool] | None = None) -> None:
        pending, limit = self._changes.pending(), _MAX_SAVED_PATHS
        pending.update(more or {})
        start = self._settings(), self._drift and self._drift.cursor
        while len(text := json.dumps([*start, pending.summary(limit)])) > _MAX_CHECKPOINT:
            limit //= 2
        self._session.save(
            cursor=self._position.cursor,
            store_id=self._position.store_id,
            checkpoint=text,
            problem=self._problem[:_MAX_TEXT],
            needs_action=bool(self._problem),
        )

    def _checkpoint(self) -> tuple[Mapping[str, bool], str | None]:
        """Return the paths that were pending at the saved cursor, and the position in the target's own feed."""
        # A local directory may have been changed since the state was saved. --checksum asks to compare all files.
        if not isinstance(self._task.target, str) and not self._task.options.checksum:
            with suppress(ValueError, TypeError, AttributeError):
                settings, cursor, paths = json.loads(self._session.state.checkpoint)
                if settings == self._settings() and all(map(is_relative, paths)):
                    return dict(paths.items()), cursor
        return {"": True}, None

    def _settings(self) -> str:
        """Return a digest of the options that decide what the target should contain."""
        options = self._task.options
        settings = (
            self._feed.root,
            options.delete,
            options.keep_private,
            self._task.share,
            options.excludes.patterns,
        )
        return hashlib.sha256(json.dumps(settings).encode()).hexdigest()[:16]


def _is_outage(error: Exception) -> bool:
    """Return whether an error ends without anybody's help when a server or the network is back."""
    is_gateway = isinstance(error, ApiError) and not error.code and error.status in GATEWAY_STATUSES
    return is_gateway or isinstance(error, ConnectionFailed | Unavailable | OutcomeUnknown)
