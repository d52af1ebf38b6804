"""``callfs backup``: a point-in-time backup of the metadata and content, taken while the daemons run."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from twisted.python.threadpool import ThreadPool

from callfs.cli.backups.creating import create_backup
from callfs.cli.backups.divergence import read_copy
from callfs.cli.backups.offsite import OffsiteBackup, refuse_remote
from callfs.cli.backups.order import Order
from callfs.cli.backups.pruning import planned_line, run_prune
from callfs.cli.backups.recording import is_scheduled
from callfs.cli.backups.verifying import run_verify
from callfs.cli.json_report import json_report
from callfs.cli.keys import command_keys, key_file_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.store_job import run_with_store
from callfs.config.schema import Config
from callfs.errors import CallFSError, StartupError
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.backup import space
from callfs.offline.backup.retention import DEFAULT_KEEP
from callfs.offline.generation import (
    CLUSTER,
    NoBackup,
    Periods,
    history,
    read_manifest,
)
from callfs.offline.lineage import read_lineage, restore_record, trial_record
from callfs.offline.offsite.transfer import DEFAULT_SHARES
from callfs.offline.saved_secrets import secrets_of
from callfs.offline.saved_settings import SettingsOrder
from callfs.runtime.file_status import exists
from callfs.runtime.threads import ThreadRunner


def _calendar_option[F: Callable[..., Any]](name: str, periods: str) -> Callable[[F], F]:
    text = f"Keep the last backup of each of the N latest {periods} that have one."
    return click.option(name, metavar="N", type=click.IntRange(min=1), help=text)


@click.command()
@config_option
@click.option(
    "--keep",
    metavar="N",
    type=click.IntRange(min=1),
    help=f"Keep the N newest backups. Defaults to {DEFAULT_KEEP}.",
)
@_calendar_option("--keep-daily", "days")
@_calendar_option("--keep-weekly", "weeks")
@_calendar_option("--keep-monthly", "months")
@click.option(
    "--prune",
    is_flag=True,
    help="Only remove the backups that the --keep options do not select. This works on a full disk.",
)
@click.option(
    "--verify", is_flag=True, help="Verify the backup DIR, or all backups in DIR, instead of creating one."
)
@click.option(
    "--verify-every",
    metavar="N",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Read each unchanged blob in one of every N backups, and check only its size in the others. New content "
    "and the metadata are always verified.",
)
@click.option(
    "--cluster/--this-node",
    default=None,
    help="Whether to save the content on the other nodes. The default is to save it. With --cluster, the command "
    "fails if this node's daemon is not running.",
)
@click.option(
    "--include-s3/--exclude-s3",
    default=None,
    help="Whether to save the content that is only in S3. The default is to save it.",
)
@click.option(
    "--include-secrets",
    is_flag=True,
    help="Save the secrets that links, S3 keys and webhooks need. A reader of the backup can then access the "
    "running server as its users.",
)
@click.option(
    "--include-settings",
    is_flag=True,
    help="Save all settings, secrets and TLS keys for 'callfs setup --restore'. They are always encrypted, with "
    "the key of the recovery file or else with that of the store.",
)
@click.option(
    "--offsite",
    metavar="FILE",
    help="Also send the backup to the restic repository whose variables are in FILE, and apply the --keep options "
    "there. With --prune, only the repository is pruned.",
)
@click.option(
    "--offsite-verify-every",
    metavar="N",
    type=click.IntRange(0, 256),
    help="Download and check 1/N of the repository's data after each backup. With 0, check only its structure. "
    f"Defaults to an explicit --verify-every, or else to {DEFAULT_SHARES}.",
)
@click.option(
    "--take-over",
    is_flag=True,
    help="Make this store the one that restores use, if another copy backs up to DIR or the repository too. This "
    "run removes no snapshot.",
)
@key_file_option
@json_report()
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False))
def backup(
    folder: str,
    keep: int | None,
    keep_daily: int | None,
    keep_weekly: int | None,
    keep_monthly: int | None,
    prune: bool,
    verify: bool,
    verify_every: int,
    cluster: bool | None,
    include_s3: bool | None,
    include_secrets: bool,
    include_settings: bool,
    offsite: str | None,
    offsite_verify_every: int | None,
    take_over: bool,
) -> None:
    """
    Back up the metadata, all nodes and the bucket to a new directory in DIR while the daemon is running.

    Each backup is self-contained: it has all metadata and all content, verified against their
    SHA-256. Content that the previous backup already has is hard-linked instead of copied. If DIR is on the same
    disk as the data directory, the content is hard-linked from there too; such a backup protects against mistakes,
    but not against damage or the loss of the disk. The parent of DIR must exist.

    With --verify-every, a backup reads only the new content and a rotating share of the rest. It still reads
    everything the first time, after damage was found, and if DIR has moved to another disk or has no hard links.

    With several nodes, run the command on one of them. It saves one copy or enough shards of every file, from
    whichever nodes are available, and pauses garbage collection meanwhile. It never hard-links from a data
    directory. A stopped node backs up only itself.

    If DIR has no room for the bucket or the other nodes, the command saves the rest and fails. It also does that
    if the backups in DIR have always omitted such content, until an option includes or excludes it.

    A backup is kept if any --keep option selects it. Without such an option, the command keeps the 7 newest
    backups and the last of 7 days, 4 weeks and 12 months, or more if the previous backup in DIR did. Dates are
    local, and weeks start on Monday.

    An old backup is also kept while it is the last one that has a file intact, and --prune keeps the newest
    verified one. Backups of other metadata stores are never removed. Old backups are removed after the new one is
    complete, or before if the disk is full.

    A store that does not continue the newest backup, such as a clone or a reverted snapshot, has diverged. It is
    still backed up, and removes only its own backups, but the command fails until --take-over.

    While encryption is enabled, all content and metadata in the backup are encrypted. The key file is never saved.

    Run the command as the daemon's user. --verify needs no node or configuration, only any keys of the backups. It
    skips a backup whose key is missing or wrong, and then exits with status 2.

    The JSON report has path, files, bytes, blobs, unread_blobs, omitted_s3_files, lost, removed_backups and
    diverged. --offsite adds snapshot, sent_files, sent_bytes and removed_snapshots. With --verify, the list backups
    has each one's path and intact.

    Exit status: 0 on success, 1 on failure, if the store has diverged or if the content of some files is missing,
    damaged or omitted without an option, 2 on a usage or configuration error.
    """
    directory = Path(folder)
    rules = {
        "--keep": keep,
        "--keep-daily": keep_daily,
        "--keep-weekly": keep_weekly,
        "--keep-monthly": keep_monthly,
    }
    given = [name for name, count in rules.items() if count]
    has_verify_every = (
        click.get_current_context().get_parameter_source("verify_every") is not ParameterSource.DEFAULT
    )
    if not (verify or prune) or not exists(directory):
        refuse_remote(folder)
    if offsite and verify:
        raise click.UsageError("--offsite cannot be combined with --verify; each backup checks the repository")
    # The unit passes an empty --offsite after 'callfs setup --no-offsite', and must still make its local backup.
    if offsite_verify_every is not None and offsite is None:
        raise click.UsageError("--offsite-verify-every requires --offsite")
    if verify and take_over:
        raise click.UsageError("--take-over cannot be combined with --verify, which makes no backup")
    if prune and (take_over or offsite_verify_every is not None):
        raise click.UsageError("--prune cannot be combined with --take-over or --offsite-verify-every")
    if prune and not given:
        raise click.UsageError("--prune requires a --keep option")
    if prune and (verify or has_verify_every or include_s3 or include_secrets or include_settings):
        raise click.UsageError("--prune cannot be combined with options for creating or verifying a backup")
    if verify:
        if given:
            raise click.UsageError(f"{given[0]} cannot be combined with --verify, which removes nothing")
        if has_verify_every:
            raise click.UsageError("--verify-every cannot be combined with --verify, which reads everything")
        if cluster is not None:
            option = "--cluster" if cluster else "--this-node"
            raise click.UsageError(f"{option} cannot be combined with --verify, which detects the kind of backup")
        if include_s3 is not None or include_secrets or include_settings:
            raise click.UsageError("--verify cannot be combined with options that select what is saved")
        sys.exit(run_verify(directory))
    loaded = load_configuration(config_path(), warn=False)
    if loaded.config.server.trial:
        raise click.UsageError("a trial makes no backups; to make it the real server, run 'callfs setup --promote'")
    config, keep, settings = loaded.config, keep or DEFAULT_KEEP, None
    if include_settings:
        # A restore must not take the rules of a backup by hand for those of the timer.
        saved_keep = keep if is_scheduled(directory) else 0
        settings = SettingsOrder(loaded, directory.absolute(), saved_keep, is_offsite=bool(offsite))
    if is_scheduled(directory) and not prune and loaded.path is not None and exists(trial_record(loaded.path)):
        take_over = True  # "callfs setup --promote" is making this backup
    remote = None
    if offsite:
        if offsite_verify_every is None:
            offsite_verify_every = verify_every if has_verify_every else DEFAULT_SHARES
        is_deferred = is_scheduled(directory) and loaded.path is not None and exists(restore_record(loaded.path))
        remote = OffsiteBackup(
            config,
            Path(offsite),
            offsite_verify_every,
            takes_over=take_over,
            is_deferred=is_deferred,
        )
    if remote is not None and remote.is_first:
        verify_every = 1
    node = config.instance_discovery.instance_id
    if prune and cluster is None:
        cluster = not history(directory, node) and bool(history(directory, CLUSTER))
    order = Order(
        directory=directory,
        instance_id=CLUSTER if cluster else node,
        keep=keep,
        periods=Periods(keep_daily or 0, keep_weekly or 0, keep_monthly or 0),
        has_own_rules=bool(given),
        all_nodes=cluster,
        verify_every=verify_every,
        include_s3=include_s3,
        secrets=secrets_of(config, include_secrets),
        keys=command_keys(config),
        settings=settings,
        offsite=remote,
        takes_over=take_over,
        omits_secrets=not (include_secrets or include_settings),
    )
    job = partial(create_backup, config, order)
    if prune:
        job = partial(_prune_directory, config, order) if remote is None else partial(_prune_repository, order)
    run_with_store("backup", job, read_only=True, needs_store=not prune)


async def _prune_directory(
    config: Config, order: Order, store: IMetadataStore, reactor: Any, pool: ThreadPool
) -> None:
    jobs, own = ThreadRunner(reactor, pool), None
    with suppress(CallFSError, StartupError, OSError):  # the node's record of its last backup then tells its line
        await store.open()
        copy = await read_copy(store, reactor, config, order.directory, order.instance_id)
        if copy.position.epochs and history(order.directory, order.instance_id, store.store_id):
            own = await jobs.run(planned_line, order, copy, store.store_id)
    sys.exit(await jobs.run(run_prune, config, order, own))


async def _prune_repository(order: Order, store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
    assert order.offsite is not None
    if not (series := list(space.series_of(order.directory, order.instance_id))):
        raise NoBackup(
            f"{order.directory} has no backups to prune; name the directory that directly contains them, and omit "
            "--cluster and --this-node"
        )
    try:
        await store.open(expected_id=read_manifest(series[-1]).store_id)
        installation = (await read_lineage(store)).id
    except CallFSError, StartupError, OSError:  # a full disk can be the cause, and the reason for pruning
        if (recorded := order.offsite.last_sender()) is None:
            raise
        installation = recorded
    rules = order.keep, order.periods, order.include_s3 is not False
    await ThreadRunner(reactor, pool).run(order.offsite.prune, series[-1], installation, *rules)
