"""Sends backups to a restic repository, and checks and expires them there."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from callfs.offline.generation import DAMAGE_MARK
from callfs.offline.offsite import messages
from callfs.offline.offsite.restic import Restic, ResticFailed
from callfs.offline.offsite.snapshots import Snapshot, describe, parse_snapshots, tags_for
from callfs.offline.reporting import SILENT, CommandFailed, Reporter
from callfs.runtime.file_status import exists

_MAX_SHARES = 256
"""The largest number of parts into which restic divides a check."""
DEFAULT_SHARES = 30


class RepositoryDamaged(CommandFailed):
    """A check has found missing or damaged data in the repository."""


class Sent(NamedTuple):
    """
    The result of sending a backup.

    :param read_files: the number of files that restic has read, because they were new or had changed.
    :param added_bytes: the size of the new data, before compression.
    """

    snapshot: Snapshot
    read_files: int
    added_bytes: int


def list_snapshots(restic: Restic, report: Reporter = SILENT) -> list[Snapshot]:
    """Return the snapshots of CallFS, and warn of those that cannot be read. This needs only read access."""
    listing, errors = _list_readable(restic)
    if skipped := _describe_skipped(restic, errors):
        report.warn(f"Warning: {skipped}.")
    return parse_snapshots(listing)


def list_for_restore(restic: Restic, wanted: str | None, report: Reporter) -> list[Snapshot]:
    """
    Return the snapshots from which a restore chooses.

    :param wanted: the snapshot that the user has named, or ``None`` for the newest.
    :raises CommandFailed: the newest is wanted, but it may be one that cannot be read.
    """
    if wanted is not None:
        return list_snapshots(restic, report)
    listing, errors = _list_readable(restic)
    snapshots = parse_snapshots(listing)
    if skipped := _describe_skipped(restic, errors):
        choices = f" To restore another, name it with --snapshot: {describe(snapshots)}" if snapshots else ""
        raise CommandFailed(f"{skipped}. Nothing was restored.{choices}")
    return snapshots


def has_unreadable_snapshots(restic: Restic) -> bool:
    """Return whether the listings lack a snapshot."""
    return bool(_describe_skipped(restic, _list_readable(restic)[1]))


def _describe_skipped(restic: Restic, errors: str) -> str:
    """Describe the snapshots that a listing lacks. Return nothing if it is complete."""
    if damage := _describe_damaged_snapshots(restic, errors):
        return f"{damage}. A damaged snapshot may be the newest"
    if re.search("ignoring|could not load", errors, re.IGNORECASE):
        return f"restic cannot read a snapshot, which may be the newest: {restic.summarize(errors)}"
    return ""


def _list_readable(restic: Restic) -> tuple[str, str]:
    """
    Return restic's list of the snapshots, and its messages about those that it lacks.

    An older restic skips a damaged snapshot. A newer one fails, and is then asked for the others by ID.
    """
    ids: list[str] = []
    errors = ""
    while True:
        try:
            return restic.run("snapshots", "--json", "--no-lock", *ids), errors + restic.warnings
        except ResticFailed as error:
            damaged = messages.damaged_snapshots(error.errors)
            if not damaged or (ids and not any(each.startswith(damaged) for each in ids)):
                raise
            errors += error.errors
        ids = [each for each in ids or _snapshot_ids(restic) if not each.startswith(damaged)]
        if not ids:
            return "[]", errors


def _snapshot_ids(restic: Restic) -> list[str]:
    return restic.run("list", "snapshots", "--no-lock", "--quiet").split()


def _describe_damaged_snapshots(restic: Restic, errors: str) -> str:
    """Name the snapshots whose files restic has reported as damaged, and the remedy. Return nothing if none is."""
    damaged = messages.damaged_snapshots(errors)
    ids = [each for each in _snapshot_ids(restic) if each.startswith(damaged)] if damaged else []
    # An older restic has no command that removes such a snapshot.
    return "; ".join(
        f"the snapshot {each[:8]} is damaged, so move the file snapshots/{each} out of the repository"
        for each in sorted(ids)
    )


def send(restic: Restic, generation: Path, new: Snapshot, parent: Snapshot | None) -> Sent:
    """
    Make a snapshot of a backup.

    :param new: provides the tags.
    :param parent: a snapshot whose unchanged files need not be read again.
    :raises CommandFailed: no complete snapshot was made.
    """
    # Each new hard link changes a blob's ctime. Its inode must count, because a repaired blob differs only in that.
    options = [
        "--json",
        "--quiet",
        "--ignore-ctime",
        f"--exclude={DAMAGE_MARK}",
        f"--tag={','.join(tags_for(new))}",
    ]
    # With "." as the source, the paths in all snapshots are equal, although each backup has its own directory.
    options.append(f"--parent={parent.id}" if parent else "--force")
    try:
        summary = _summary(restic.run("backup", *options, ".", cwd=generation))
    except ResticFailed as error:
        _discard(restic, _summary(error.output))  # restic saves a snapshot even if it could not read some files
        raise
    if not exists(generation):
        _discard(restic, summary)
        raise CommandFailed(f"{generation} was removed while it was being sent")
    if not summary.get("snapshot_id"):
        raise CommandFailed("'restic backup' did not report a snapshot")
    new = new._replace(id=summary["snapshot_id"])
    return Sent(new, summary["files_new"] + summary["files_changed"], summary["data_added"])


def _summary(output: str) -> dict[str, Any]:
    for line in reversed(output.splitlines()):
        with suppress(ValueError):
            if isinstance(message := json.loads(line), dict) and message.get("message_type") == "summary":
                return message
    return {}


def _discard(restic: Restic, summary: dict[str, Any]) -> None:
    if summary.get("snapshot_id") and not restic.repository.keeps_all:
        with suppress(CommandFailed):  # the first error matters more, and a restore verifies what it fetches
            restic.run("forget", summary["snapshot_id"])


def check(restic: Restic, number: int, shares: int) -> None:
    """
    Check the structure of the repository, and read back a share of its data.

    :param number: the number of checks that have passed so far, which selects the share.
    :param shares: the number of checks that together read all data, or 0 to read none.
    :raises RepositoryDamaged: something is missing or damaged.
    """
    shares = min(shares, _MAX_SHARES)
    options = [f"--read-data-subset={number % shares + 1}/{shares}"] if shares else []
    # The cache hides damage to the repository's metadata, so each round starts without it.
    if number % (shares or DEFAULT_SHARES):
        options.append("--with-cache")
    try:
        restic.run("check", *options)
    except ResticFailed as error:
        if messages.shows_damage(error.errors):
            causes = [_describe_damaged_snapshots(restic, error.errors)]
            if not causes[0] or messages.shows_damage_beyond_snapshots(error.errors):
                causes.append(str(error))
            raise RepositoryDamaged("; ".join(filter(None, causes))) from None
        raise


def remove(restic: Restic, snapshots: Sequence[Snapshot]) -> None:
    """Remove snapshots, and the data that no other snapshot needs."""
    if snapshots:
        restic.run("forget", "--quiet", "--prune", *(each.id for each in snapshots))


def make_room(restic: Restic, snapshots: Sequence[Snapshot]) -> None:
    """Like :func:`remove`, but also remove the remains of failed uploads, and start with what needs no space."""
    if snapshots:
        restic.run("forget", "--quiet", *(each.id for each in snapshots))
    restic.run("prune", "--quiet", "--max-repack-size=0")
    restic.run("prune", "--quiet")
