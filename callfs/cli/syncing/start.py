"""The checks before a sync from a server changes anything, and the start of ``--watch``."""

import os
from contextlib import suppress
from dataclasses import replace

from callfs.cli.files.excludes import ExcludeOptions, Excludes
from callfs.cli.files.failures import Failures, UsageFailure
from callfs.cli.files.remote_paths import RemotePath, canonical
from callfs.cli.files.selection import Selection
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.syncing.feed import Feed, SourceReplaced
from callfs.cli.syncing.follower import Follower
from callfs.cli.syncing.state import Session, store_of
from callfs.cli.syncing.task import Task
from callfs.client import AuthenticationFailed, ChangePage, FileNotFound, PermissionDenied, SyncState

_MAX_NAME = 1000


class SourceCheck:
    """
    The check of a single run that its source is the store from which the target was filled, and was not restored.

    A target on a server remembers the source of a run with ``--delete``. A local one needs ``--watch``.

    :raises callfs.cli.syncing.feed.SourceReplaced: the check has failed.
    """

    def __init__(self, task: Task) -> None:
        self._task, self._feed, self._store = task, _feed_of(task), store_of(task)
        self._saved: SyncState | None = None
        self._start: SyncState | None = None
        try:
            self._saved = self._store.load()
        except AuthenticationFailed:
            raise
        except PermissionError:  # a key that only appends
            pass
        if self._saved is not None and (task.options.delete or self._saved.source == self._feed.name[:_MAX_NAME]):
            _check_source(self._feed, self._saved)
            self._start = self._saved
        if isinstance(task.target, RemotePath):
            present = None
            with suppress(FileNotFound, PermissionDenied):  # the run itself reports a source that cannot be read
                present = self._feed.present()
            _check_overlap(task, task.target, present)
            self._start = None if present is None else _new_state(self._feed, present)

    def confirm(self) -> None:
        """Before the deletions, check that the source has not been replaced during the run, and remember it."""
        options = self._task.options
        if self._start is None or not options.delete or options.dry_run:
            return
        self._feed.read(self._start, limit=1)
        if isinstance(self._task.target, RemotePath) and not (self._saved and self._saved.is_watching):
            with suppress(FileNotFound, PermissionDenied):
                self._store.save(self._start, take_over=True)


def with_saved_excludes(task: Task, patterns: ExcludeOptions, failures: Failures) -> Task:
    """
    Return a task that also has the patterns with which its target follows its source, if it does.

    :raises UsageFailure: those patterns are another user's.
    """
    saved = None
    with suppress(PermissionError):  # the run itself reports a refused key, and one that only appends has no state
        saved = store_of(task).load()
    kept: list[str] = []
    if saved is not None and (saved.excludes or saved.has_hidden_excludes) and _may_be_source(task, saved):
        if saved.has_hidden_excludes:
            raise UsageFailure(
                "another user's --watch into this target excludes entries, and only that user can see the "
                "patterns; end them by running this command once with --forget, then repeat them with --exclude"
            )
        kept = saved.excludes
    applied = patterns.applied_to(kept, failures.note)
    if inherited := ", ".join(f"'{each}'" for each in applied if each not in patterns.added):
        failures.note(
            f"excluding {inherited}, as an earlier --watch did; add --drop-exclude PATTERN to include one, or end "
            "them all by running this command once with --forget"
        )
    return replace(task, options=replace(task.options, excludes=Excludes(applied)))


def _may_be_source(task: Task, saved: SyncState) -> bool:
    """Return whether a task reads the saved source. Under another URL, only the store's ID can rule that out."""
    feed = _feed_of(task)
    if saved.source == feed.name[:_MAX_NAME]:
        return True
    if not _has_same_path(feed, saved):
        return False
    store_id = None
    with suppress(FileNotFound, PermissionDenied):  # the run itself reports a source that cannot be read
        store_id = feed.present().store_id
    return store_id is None or saved.store_id in (None, store_id)


def start_watching(task: Task, failures: Failures) -> Follower:
    """Take the target over. A sync with a saved state starts even if its source is down."""
    feed, store = _feed_of(task), store_of(task)
    saved = store.load()
    if saved is not None and saved.is_watching and saved.source == feed.name[:_MAX_NAME]:
        state = replace(saved, session=os.urandom(8).hex(), lag_seconds=None)
    else:
        present = feed.present()
        if saved is not None:
            _check_source(feed, saved)
        state = replace(_new_state(feed, present), is_watching=True)
        if isinstance(task.target, RemotePath):
            _check_overlap(task, task.target, present)
        with TransferPool(1, failures) as pool:  # this creates the target, as private as the source
            task.start(task.target_tree(), pool, Selection({"": False}))
        if pool.has_errors:
            failures.exit()
    state = replace(state, excludes=list(task.options.excludes.patterns))
    store.save(state, take_over=True)
    if task.options.delete and (warning := _protection_warning(task)):
        failures.note(f"warning: {warning}")
    return Follower(task, feed, Session(store, state), failures)


def _check_source(feed: Feed, saved: SyncState) -> None:
    """Refuse another store than the saved one, and another directory than the one that a target follows."""
    feed.read(saved, limit=1)
    if saved.is_watching and not _has_same_path(feed, saved):
        raise SourceReplaced(f"the target follows {saved.source}, not {feed.name}")


def _has_same_path(feed: Feed, saved: SyncState) -> bool:
    return saved.source.split("/", 3)[3:] == feed.name[:_MAX_NAME].split("/", 3)[3:]


def _feed_of(task: Task) -> Feed:
    return Feed(task.servers.client(task.source), task.source.path)


def _new_state(feed: Feed, present: ChangePage) -> SyncState:
    return SyncState(
        session=os.urandom(8).hex(), source=feed.name[:_MAX_NAME], store_id=present.store_id, cursor=present.cursor
    )


def _check_overlap(task: Task, target: RemotePath, present: ChangePage | None) -> None:
    """Refuse a target that is the source, contains it or is inside it, under any URL of the same store."""
    paths = sorted(f"{canonical(each.path)}/" for each in (task.source, target))
    if not paths[1].startswith(paths[0]):
        return
    client = task.servers.client(target)
    is_same = client.url == task.servers.client(task.source).url
    if not is_same and present is not None and present.store_id is not None:
        with suppress(FileNotFound, PermissionDenied):
            is_same = client.changes(target.path, rescan=True).store_id == present.store_id
    if is_same:
        raise UsageFailure("SOURCE and TARGET overlap in the same store; check the servers with 'callfs login'")


def _protection_warning(task: Task) -> str | None:
    """Return what the target lacks to survive a source that deletes or overwrites everything."""
    risk = "so whoever controls the source can"
    if not isinstance(task.target, RemotePath):
        return f"{task.target} keeps no history, {risk} erase this copy; take snapshots of it, or sync to a server"
    client, path = task.servers.client(task.target), canonical(task.target.path) or "/"
    policy, top = client.policy(path), "/" + path.split("/")[1]
    problems = []
    if not policy.effective_history["firm"]:
        problems.append(
            f"{path} has no firm retention, {risk} erase this copy; run 'callfs policy set {top} --keep 30d "
            "--firm' on the target"
        )
    user = client.me()
    if "bytes" not in user.quota and all(each.get("bytes") is None for each in policy.effective_quotas.values()):
        problems.append(
            f"{user.user} has no quota on the target, {risk} fill its disk; run 'callfs user set {user.user} "
            "--quota SIZE' there"
        )
    return "; also, ".join(problems) or None
