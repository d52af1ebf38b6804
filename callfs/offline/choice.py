"""Selects the backup to restore from a directory, and names those that the restore passes over."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from callfs.offline.generation import (
    CLUSTER,
    MANIFEST,
    OLDER_BACKUP_HINT,
    About,
    NoBackup,
    backups_of,
    describe_size,
    future_date_warnings,
    generations,
    history,
    newest_by_store,
    read_manifest,
)
from callfs.offline.lines import Choice, choose, is_diverged, newest_of_owner
from callfs.offline.reporting import SILENT, Reporter
from callfs.runtime.file_status import is_file
from callfs.storage.findings import time_text


def select_backup(
    directory: Path,
    instance_id: str,
    now: int,
    store_id: str | None = None,
    report: Reporter = SILENT,
    option: str = "",
) -> Path:
    """
    Return the backup to restore: the directory itself if it is a backup, or else the newest one in it.

    :param instance_id: the node to restore. Its own backups and those of the cluster qualify. If there are none,
        another node's backup is returned.
    :param now: the current timestamp.
    :param store_id: see :func:`history`.
    :param report: is warned of the backups of other copies of the store.
    :param option: the command's option that takes the directory of a backup, if it is not an argument.
    :raises NoBackup: there is no backup, one that may be the newest cannot be read, or the backups that qualify
        are of several metadata stores or of two copies of which neither prevails.
    """
    if is_file(directory / MANIFEST):
        return directory
    newest = _newest(directory, instance_id, now, store_id)
    backups = backups_of(directory, read_manifest(newest).store_id)
    if newest not in backups:
        raise NoBackup(f"{newest} was removed meanwhile; run the command again")

    def path_of(about: About) -> Path:
        return next(path for path, each in backups.items() if each is about)

    def selector(about: About) -> str:
        return f"{option} {shlex.quote(str(path_of(about)))}".strip()

    choice = choose(backups[newest], comparable(backups[newest], list(backups.values()), instance_id))
    if choice.chosen is None:
        raise NoBackup(refusal(choice, selector))
    for warning in passed_over(choice, selector):
        report.warn(f"Warning: {warning}.")
    if choice.chosen.is_stand_in and (whole := [each for each in backups.values() if each.instance_id == CLUSTER]):
        report.warn(
            f"Warning: the newest backup is that of node {choice.chosen.instance_id} alone. To restore the "
            f"last one of the cluster instead, specify {selector(whole[-1])}."
        )
    return path_of(choice.chosen)


def _newest(directory: Path, instance_id: str, now: int, store_id: str | None) -> Path:
    """Return the owner's newest backup."""
    kinds = [history(directory, instance_id, store_id), history(directory, CLUSTER, store_id)]
    stores = {about.store_id: generation for kind in kinds for generation, about in kind.items()}
    if len(stores := stores or newest_by_store(directory)) > 1:
        choices = ", ".join(f"{each} ({describe_size(each)})" for each in stores.values())
        raise NoBackup(
            f"the backups in {directory} are of several metadata stores, as happens if a server starts empty after "
            f"losing its disk. Specify the directory of one backup. The newest of each store are: {choices}"
        )
    if not (found := generations(directory)):
        raise NoBackup(f"there is no completed backup in {directory}")
    newest_kind = _newest_kind(kinds)
    own = list(newest_kind)
    # A backup without a readable manifest has only its name, which proves it older only if the clock was right.
    is_in_order = bool(own) and own == sorted(own) and not future_date_warnings(directory, now)
    for generation in found[found.index(_head(newest_kind)) :] if is_in_order else found:
        try:
            read_manifest(generation)
        except NoBackup as error:
            raise NoBackup(f"{error}. {OLDER_BACKUP_HINT}") from error
    if not kinds[0]:
        # The machine may have another node's ID, such as that of the single server that has replaced a cluster.
        last = read_manifest(own[-1] if own else found[-1])
        successor = max(backups_of(directory, last.store_id).values(), key=lambda each: each.claim)
        if not own or successor.claim.term > newest_kind[_head(newest_kind)].claim.term:
            node = successor if successor.claim.term > last.claim.term else last
            return _head(history(directory, node.instance_id, last.store_id))
    return _head(newest_kind)


def _head(series: dict[Path, About]) -> Path:
    head = newest_of_owner(list(series.values()))
    return next(path for path, about in reversed(series.items()) if head is None or about is head)


def _newest_kind(kinds: Sequence[dict[Path, About]]) -> dict[Path, About]:
    """Return the node's series or the cluster's, whichever its owner has continued last."""
    ends = [(each[_head(each)], each) for each in kinds if each]
    if all(head.line is not None for head, _ in ends):
        return max(ends, key=lambda end: (end[0].claim, end[0].line and end[0].line.serial), default=(None, {}))[1]
    # The two kinds can be numbered separately, so only the clock tells which was created last.
    return max(ends, key=lambda end: end[0].at)[1]


def comparable(newest: About, backups: Sequence[About], node: str | None) -> list[About]:
    """Return the backups of a store without those that its other nodes have made of their own disks."""
    nodes = (newest.instance_id, node, CLUSTER)
    return [
        each
        for each in backups
        if each.instance_id in nodes
        or (each.line is not None and each.claim.installation != newest.claim.installation)
    ]


def refusal(choice: Choice, selector: Callable[[About], str]) -> str:
    """
    Return the message for a choice that the owner must make.

    :param selector: returns the words on the command line that select a backup.
    """
    lines = " or ".join(f"{selector(each)} ({_describe(each)})" for each in choice.others)
    return (
        "several copies of this store have been backed up since they diverged, and none of them has taken over or "
        f"is the only one that has changed. Nothing was restored. Specify {lines}"
    )


def passed_over(choice: Choice, selector: Callable[[About], str]) -> Iterator[str]:
    """Yield a warning for each backup that may have changes which the chosen one lacks."""
    for each in choice.others:
        yield (
            f"a backup from another copy or an abandoned state of this store is not restored ({_describe(each)}). "
            f"To restore that one instead, specify {selector(each)}"
        )


def _describe(backup: About) -> str:
    change = backup.position.change
    changed = f", last changed {time_text(change.at)}" if change is not None and change.at else ""
    maker = " by a server whose backups reported a divergence" if is_diverged(backup) else ""
    return f"made {time_text(backup.at)}{maker}{changed}"
