"""Records the results of backups for the status."""

import os
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import replace

from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.cli.output import os_error_text
from callfs.cli.store_job import format_error
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import CallFSError
from callfs.jobs.health.arrays import is_on_other_disk
from callfs.jobs.health.last_backup import (
    LastBackup,
    S3Choice,
    place_of,
    read_backups,
    record_backup,
    record_directory,
    record_failure,
)
from callfs.jobs.health.stored_backups import store_backup, store_failure
from callfs.metadata.interfaces import IMetadataStore
from callfs.migrations.backups import undecided_parts
from callfs.offline.catalog import Inventory
from callfs.offline.generation import (
    BLOBS,
    CLUSTER,
    MANIFEST,
    METADATA,
    About,
    NoBackup,
    history,
    larger_predecessor,
    read_identity,
    read_manifest,
)
from callfs.offline.lines import is_diverged, rivals
from callfs.offline.reporting import CommandFailed
from callfs.runtime.clock import system_clock
from callfs.runtime.file_status import exists


class BackupFailed(CommandFailed):
    """A failure whose remedy is known. ``cause`` is a stable name that differs for each kind of remedy."""

    def __init__(self, cause: str, reason: str, next_step: str) -> None:
        super().__init__(f"{reason}; {next_step}")
        self.cause = cause
        self.reason = reason
        self.next_step = next_step


def record_exception(config: Config, directory: Path, error: Exception) -> None:
    """Record why a backup has failed, if possible."""
    if isinstance(error.__cause__, BackupInProgress):
        return
    reason, next_step, cause = format_error(error) or type(error).__name__, "", ""
    if isinstance(error, BackupFailed):
        reason, next_step, cause = error.reason, error.next_step, error.cause
    with suppress(OSError):
        record_failure(config, directory, reason, next_step, cause=cause, is_scheduled=is_scheduled(directory))


def is_scheduled(directory: Path) -> bool:
    """Return whether ``callfs-backup.service`` has started this backup."""
    return os.environ.get("BACKUP_DIRECTORY") == str(directory)


def record_success(config: Config, generation: Path, inventory: Inventory) -> LastBackup | None:
    """Record a complete and verified backup for the status, and return the record unless it is ignored."""
    about = read_manifest(generation)
    if (lost := larger_predecessor(generation)) is not None:
        click.echo(f"Warning: the status ignores this backup until {lost} is restored or moved away.", err=True)
        return None
    last = LastBackup(
        at=about.at,
        store_id=about.store_id,
        scope="cluster" if about.instance_id == CLUSTER else "node",
        destination=str(generation.absolute()),
        omits_s3=bool(inventory.in_s3) and not about.includes_s3,
        s3_choice=_s3_choice(about, inventory),
        files_elsewhere=inventory.elsewhere,
        is_scheduled=is_scheduled(generation.parent),
        place=place_of(generation),
        entries=tuple(name for name in (MANIFEST, METADATA, BLOBS) if exists(generation / name)),
        node=config.instance_discovery.instance_id,
    )
    try:
        record_backup(config, last, is_scheduled=last.is_scheduled)
    except OSError as error:
        click.echo(f"Warning: the status will not show this backup: {os_error_text(error)}", err=True)
    return last


def _s3_choice(about: About, inventory: Inventory) -> S3Choice:
    if about.excludes_s3:
        return "exclude"
    is_omitted = inventory.in_s3 and not about.includes_s3
    return "default" if is_omitted or "s3" in undecided_parts(about, about.instance_id == CLUSTER) else "include"


async def record_in_store(
    config: Config, store: IMetadataStore, directory: Path, outcome: LastBackup | Exception | None
) -> None:
    """Record a backup or its failure in the metadata store, if this node has no disk to record it on."""
    if record_directory(config) is not None or outcome is None:
        return
    try:
        if isinstance(outcome, LastBackup):
            await store_backup(store, replace(outcome, is_external=is_on_other_disk(directory, ())), system_clock())
        elif not isinstance(outcome.__cause__, BackupInProgress):
            reason = format_error(outcome) or type(outcome).__name__
            await store_failure(store, str(Path.cwd() / directory), reason, system_clock())
    except (CallFSError, UnicodeError) as error:
        click.echo(f"Warning: the status will not show the outcome of this backup: {error}", err=True)


def record_if_newest(config: Config | None, generation: Path, inventory: Inventory) -> None:
    """Record a verified backup if it is this node's and no later one is recorded."""
    if config is None or config.backend.localfs_root_path is None:
        return
    with suppress(NoBackup):
        about, store_id = read_manifest(generation), read_identity(config.backend.localfs_root_path).store_id
        scope = {CLUSTER: "cluster", config.instance_discovery.instance_id: "node"}.get(about.instance_id)
        latest = max((each.at for each in read_backups(config, store_id) if each.scope == scope), default=0)
        series = list(history(generation.absolute().parent, about.instance_id, store_id).values())
        if is_diverged(about) or rivals(about, series):
            return  # another copy of the store may have made it
        if scope and about.store_id == store_id and latest < about.at <= wall_clock():
            record_success(config, generation, inventory)
