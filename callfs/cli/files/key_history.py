"""Selects and destroys the history whose content one key wrote, for ``callfs trash empty --key``."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import asdict
from datetime import datetime

from callfs import paths
from callfs.cli.files.common import utc_time
from callfs.cli.files.failures import Failures, Skipped
from callfs.cli.files.remote_paths import RemotePath
from callfs.cli.files.undo import quoted
from callfs.cli.output import count_text
from callfs.client import ApiError, CallFSError, Client, Device, HistoryItem, Purged, Rollback
from callfs.client.parallel import run_all
from callfs.runtime.portable import quote


def select_items(
    client: Client, remote: RemotePath, key_id: str, since: datetime, failures: Failures
) -> list[HistoryItem]:
    """
    Return the versions and deleted files that a key wrote after a time, and that no repair needs.

    Those of a path are oldest first. The newest decides on them all, so it must outlast an interruption.
    """
    plan = _plan_rollback(client, remote, key_id, since, failures)
    unsettled, copies = {step.path for step in plan.steps}, 0
    has_losses = any(step.problem for step in plan.steps) or bool(plan.warnings)
    by_path = defaultdict[str, list[HistoryItem]](list)
    for item in client.history(remote.path, recursive=True):
        by_path[item.entry.path].append(item)
    # The plan says nothing about the files in a directory that somebody else has deleted.
    trees = {path for path, items in by_path.items() if any(each.entry.is_directory for each in items)}
    is_top_live = client.exists(remote.path)
    selected, spared, vanishing, directories = list[HistoryItem](), 0, 0, 0
    for path, items in by_path.items():
        items.sort(key=lambda item: item.retained_at)
        directories += sum(
            item.entry.is_directory and _is_key(item.device, key_id) and item.retained_at > since for item in items
        )
        own, newest = [item for item in items if _has_written(key_id, since, item)], items[-1]
        would_vanish = newest.kind == "deleted" and len(own) == len(items)
        is_changed_last = newest.kind != "deleted" and _is_key(newest.device, key_id)
        # The key may have run the rollback itself. An older file that the plan does not list has its original back.
        # A newer one has no original, so any of its versions may be the only good one.
        is_repaired = newest.first_written_at is not None and newest.first_written_at <= since and not plan.warnings
        is_repaired &= is_top_live and trees.isdisjoint(paths.ancestors(path))
        if path in unsettled or (is_changed_last and not is_repaired):
            if own:
                failures.add(Skipped(f"keeping {count_text(len(own), 'version')}"), path)
            spared += len(own)
        elif would_vanish and has_losses:
            copies += 1  # some clients rename a file by copying and deleting it
        else:
            selected += own
            vanishing += would_vanish
    if spared:
        failures.note(
            "a rollback has not returned those files to their content from before --since, so a version may be the "
            "only good copy; check them with 'callfs versions FILE', and destroy a bad one with "
            "'callfs trash empty FILE --version ID'"
        )
    if copies:
        text = (
            f"keeping {count_text(copies, 'deleted file')} that may be the only copy of what a rollback cannot "
            "restore; 'callfs trash empty FILE' destroys one"
        )
        failures.add(Skipped(text))
    if directories:
        text = (
            f"keeping {count_text(directories, 'directory', 'directories')} that this key deleted; "
            "'callfs trash empty PATH --version ID' destroys one with all its content"
        )
        failures.add(Skipped(text))
    if vanishing:
        failures.note(
            f"no version will remain of {count_text(vanishing, 'deleted file')}; if --since is too early, "
            "that includes good uploads"
        )
    return selected


def purge_items(client: Client, items: Sequence[HistoryItem], failures: Failures) -> Purged:
    """Destroy items, those of one path in their order, and return the totals. An error starts no later one."""
    counts, paths_by_error = Counter(purged=0, protected=0, denied=0), dict[ApiError, str]()

    def purge(item: HistoryItem) -> Purged:
        try:
            return client.purge(item.entry.path, item.version)
        except ApiError as error:
            paths_by_error[error] = item.entry.path
            raise

    try:
        for purged in run_all(purge, items, paths=lambda item: [item.entry.path]):
            counts.update(asdict(purged))
    except ApiError as error:
        failures.add(error, paths_by_error[error])
    return Purged(**counts)


def _plan_rollback(
    client: Client, remote: RemotePath, key_id: str, since: datetime, failures: Failures
) -> Rollback:
    """Return the dry run of a rollback. Refuse if it can repair anything, for it may need the items."""
    plan = client.rollback(remote.path, since, key_id=key_id, dry_run=True)
    if any(not (step.problem or step.kept) for step in plan.steps):
        raise CallFSError(
            "nothing was deleted, because changes of this key are not undone yet; first run: "
            f"callfs rollback {quoted(remote)} --key {quote(key_id)} --to {utc_time(since)}"
        )
    for text in (*plan.warnings, *(f"{step.path}: {step.problem}" for step in plan.steps if step.problem)):
        failures.note(f"a rollback reports: {text}")
    return plan


def _has_written(key_id: str, since: datetime, item: HistoryItem) -> bool:
    is_recent = item.written_at is not None and item.written_at > since
    return is_recent and _is_key(item.written_by, key_id) and not item.entry.is_directory


def _is_key(device: Device | None, key_id: str) -> bool:
    return device is not None and device.key_id == key_id
