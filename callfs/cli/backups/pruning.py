"""Removes old backups: after a new one, when the disk is full, and for ``callfs backup --prune``."""

from dataclasses import replace
from pathlib import Path

import click

from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.cli.backups.divergence import Diverged, divergence_text, namer
from callfs.cli.backups.order import Order
from callfs.cli.backups.recording import is_scheduled
from callfs.cli.backups.report import report_exposures
from callfs.cli.json_report import record, record_error
from callfs.cli.output import os_error_text
from callfs.cli.store_job import FAILURE_STATUS, TERMINAL, format_error
from callfs.config.schema import Config
from callfs.jobs.health.last_backup import read_backups, record_shortage
from callfs.offline.backup import space
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.continuity import Copy, place
from callfs.offline.generation import (
    CLUSTER,
    About,
    NoBackup,
    backups_of,
    history,
    read_identity,
    read_manifest,
)
from callfs.offline.lines import acting_as, is_diverged
from callfs.offline.reporting import CommandFailed


def rotate(config: Config, order: Order, created: Path) -> int:
    """Apply the rules after a new backup, and return the number of removed ones."""
    removed = _remove(config, order, created, read_manifest(created).store_id, [])
    if read_manifest(created).key:
        report_exposures(order.directory, order.keys)
    _check_room(config, order)
    return removed


def planned_line(order: Order, copy: Copy, store_id: str) -> About:
    """Return the manifest with the line that a store's next backup would have."""
    planned = About(instance_id=order.instance_id, store_id=store_id, at=0)
    return place(planned, copy, list(backups_of(order.directory, store_id).values()))


def prune(config: Config, order: Order, own: About | None = None) -> int:
    """
    Apply the rules without a new backup, and return the number of removed ones. This needs no free space.

    :param own: the manifest that has the store's line. It defaults to the line of the store's recorded backup.
    """
    UnfinishedBackup(order.directory, config.backend.localfs_root_path, order.instance_id).discard()
    store_id = None
    if (root := config.backend.localfs_root_path) is not None:
        store_id = read_identity(root).store_id
    # The newest backup may lack content, unlike a recorded one.
    recorded = [Path(each.destination) for each in read_backups(config)]
    return _remove(config, order, None, store_id, recorded, own or _recorded_line(config, order, store_id))


def _recorded_line(config: Config, order: Order, store_id: str | None = None) -> About | None:
    """Return the manifest that has the line of the last backup which this node has recorded in the directory."""
    if (series := history(order.directory, order.instance_id, store_id)) and store_id is None:
        series = history(order.directory, order.instance_id, list(series.values())[-1].store_id)
    if not series:
        return None
    lines = {path.resolve(): about.line for path, about in series.items()}
    recorded = sorted(read_backups(config), key=lambda each: -each.at)
    line = next(filter(None, (lines.get(Path(each.destination).resolve()) for each in recorded)), None)
    return acting_as(list(series.values()), None if line is None else line.number)


def run_prune(config: Config, order: Order, own: About | None = None) -> int:
    """Run ``--prune``, and return the exit status. See :func:`prune`."""
    try:
        if not space.series_of(order.directory, order.instance_id):
            raise NoBackup(
                f"{order.directory} has no backups to prune; name the directory that directly contains them, and "
                "omit --cluster and --this-node"
            )
        record(removed_backups=(removed := prune(config, order, own)))
        if not removed:
            click.echo("No backup was removed.")
        if order.instance_id != CLUSTER and space.series_of(order.directory, CLUSTER):
            click.echo("Only this node's own backups were pruned. For those of the cluster, add --cluster.")
        click.echo(f"The disk of {order.directory} has {space.describe(order.directory)}.")
        if own is not None and is_diverged(own):
            backups = backups_of(order.directory, own.store_id)
            reason = divergence_text(own, list(backups.values()), namer(backups))
            raise Diverged(f"{reason}. Only the backups that this server has made since then were pruned")
    except (BackupInProgress, CommandFailed, NoBackup, OSError) as error:
        click.echo(f"callfs backup: {format_error(error)}", err=True)
        record_error(format_error(error))
        return FAILURE_STATUS
    _check_room(config, order)
    return 0


def advise_after_pruning(config: Config, order: Order, needed: int = 0) -> space.Advice:
    """Return the step that makes more room, without counting on the backups that have just been held back."""
    if order.is_stand_in:
        # The cluster's backups usually take most of the disk, and a stand-in's rotation never removes them.
        advice = _advise_on_series(config, replace(order, instance_id=CLUSTER), needed)
        if advice.kind == "prune":
            return advice
    return _advise_on_series(config, order, needed)


def _advise_on_series(config: Config, order: Order, needed: int) -> space.Advice:
    directory, own = order.directory.absolute(), _recorded_line(config, order)
    held = space.held_back(directory, order.instance_id, order.keep, order.periods, own)
    return space.advise(directory, order.instance_id, needed, held, own)


def _remove(
    config: Config,
    order: Order,
    created: Path | None,
    store_id: str | None,
    spared: list[Path],
    own: About | None = None,
) -> int:
    has_grown = order.instance_id == CLUSTER and is_scheduled(order.directory)
    removed = prune_backups(
        order.directory,
        order.keep,
        order.instance_id,
        created=created,
        own=own,
        store_id=store_id,
        periods=order.periods,
        spared=spared,
        excludes_s3=order.include_s3 is False,
        continued=config.instance_discovery.instance_id if has_grown else None,
        report=TERMINAL,
        keys=order.keys,
    )
    if removed:
        click.echo(f"Removed {removed} older backup(s).")
    return removed


def _check_room(config: Config, order: Order) -> None:
    """Warn, also in the status, if the next backups may not fit."""
    directory, text, next_step, kind = order.directory.absolute(), "", "", ""
    try:
        if space.is_filling_up(directory, order.instance_id):
            text = f"the backup disk of {directory} is filling up ({space.describe(directory)})"
            kind, next_step = advise_after_pruning(config, order)
            click.echo(f"Warning: {text}; {next_step}.", err=True)
        record_shortage(config, directory, text, next_step, kind)
    except OSError as error:
        click.echo(f"Warning: the status will not show the room for backups: {os_error_text(error)}", err=True)
