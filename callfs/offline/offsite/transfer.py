"""Sends backups to a restic repository, checks and expires them there, and fetches one back."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from callfs.offline.durability import sync_tree
from callfs.offline.generation import DAMAGE_MARK, name_for, read_manifest
from callfs.offline.offsite.restic import Restic, ResticFailed
from callfs.offline.offsite.snapshots import Snapshot, parse_snapshots, series_of, tags_for
from callfs.offline.reporting import CommandFailed
from callfs.runtime.durable_files import sync_directory
from callfs.runtime.quantities import size_text

_MAX_SHARES = 256
"""The largest number of parts into which restic divides a check."""
_FETCHING = "fetching"
_DAMAGE = re.compile("repository contains errors|LoadIndex returned errors")
_OUTAGE = re.compile("dial tcp|connection (reset|refused|lost|closed)|timeout|timed out|unavailable", re.IGNORECASE)
"""Restic's verdict is the same for a failed download as for damage."""


class RepositoryDamaged(CommandFailed):
    """A check has found missing or damaged data in the repository."""


class Sent(NamedTuple):
    """
    The result of sending a backup.

    :param series: the snapshots of the backup's store and node. The last one is new.
    :param read_files: the number of files that restic has read, because they were new or had changed.
    :param added_bytes: the size of the new data, before compression.
    """

    series: list[Snapshot]
    read_files: int
    added_bytes: int


def list_snapshots(restic: Restic) -> list[Snapshot]:
    """Return the snapshots of CallFS. This needs only read access."""
    return parse_snapshots(restic.run("snapshots", "--json", "--no-lock"))


def send(restic: Restic, generation: Path, is_complete: bool = True, has_own_rules: bool = True) -> Sent:
    """
    Make a snapshot of a backup.

    :param has_own_rules: whether the backup's calendar rules replace those of the previous snapshot.
    :raises CommandFailed: no complete snapshot was made.
    """
    about = read_manifest(generation)
    series = series_of(about, list_snapshots(restic))
    about = replace(about, sequence=1 + max((each.about.sequence for each in series), default=0))
    if series and not has_own_rules:
        about = replace(about, periods=series[-1].about.periods)
    # Each new hard link changes a blob's ctime. Its inode must count, because a repaired blob differs only in that.
    options = [
        "--json",
        "--quiet",
        "--ignore-ctime",
        f"--exclude={DAMAGE_MARK}",
        f"--tag={','.join(tags_for(about, is_complete))}",
    ]
    # With "." as the source, the paths in all snapshots are equal, although each backup has its own directory.
    options.append(f"--parent={series[-1].id}" if series else "--force")
    try:
        summary = _summary(restic.run("backup", *options, ".", cwd=generation))
    except ResticFailed as error:
        _discard(restic, _summary(error.output))  # restic saves a snapshot even if it could not read some files
        raise
    if not generation.exists():
        _discard(restic, summary)
        raise CommandFailed(f"{generation} was removed while it was being sent")
    if not summary.get("snapshot_id"):
        raise CommandFailed("'restic backup' did not report a snapshot")
    new = Snapshot(summary["snapshot_id"], about, is_complete)
    return Sent([*series, new], summary["files_new"] + summary["files_changed"], summary["data_added"])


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
    :raises RepositoryDamaged: something is missing or damaged.
    """
    shares = min(shares, _MAX_SHARES)
    options = [f"--read-data-subset={number % shares + 1}/{shares}"]
    if number % shares:  # the cache hides damage to the repository's metadata, so each round starts without it
        options.append("--with-cache")
    try:
        restic.run("check", *options)
    except ResticFailed as error:
        if _DAMAGE.search(error.errors) and not _OUTAGE.search(error.errors):
            raise RepositoryDamaged(str(error)) from None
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


def fetch(restic: Restic, snapshot: Snapshot, directory: Path) -> Path:
    """
    Download a snapshot into an existing directory, and return the new backup. This needs only read access.

    :raises CommandFailed: it does not fit or cannot be read. Nothing is left behind.
    """
    partial, final = directory.absolute() / _FETCHING, directory / name_for(snapshot.about.at)
    if final.exists():
        raise CommandFailed(f"{final} already exists; restore that backup, or move it away")
    shutil.rmtree(partial, ignore_errors=True)
    statistics = restic.run("stats", "--json", "--no-lock", snapshot.id)
    size, free = json.loads(statistics.splitlines()[-1])["total_size"], shutil.disk_usage(directory).free
    if size > free:
        raise CommandFailed(
            f"the backup needs {size_text(size)}, but {directory} has only {size_text(free)} free; make room, or "
            "name a larger disk with --backup-dir"
        )
    partial.mkdir(mode=0o700)
    descriptor = os.open(partial, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        restic.run("restore", "--quiet", "--no-lock", f"--target={partial}", snapshot.id)
        sync_tree(partial, descriptor)
        partial.rename(final)
    finally:
        os.close(descriptor)
        shutil.rmtree(partial, ignore_errors=True)
    sync_directory(os.path.realpath(directory))
    return final
