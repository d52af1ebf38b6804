"""``callfs backup``: a point-in-time backup of the metadata and content, taken while the daemons run."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.localfs.backup_hold import BackupInProgress, hold_deleted_blobs
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.peer.tls import UnusableCertificates
from callfs.cli.connect import connect
from callfs.cli.exporting.services import Services
from callfs.cli.files.common import F
from callfs.cli.json_report import json_report, record, record_error, record_item
from callfs.cli.keys import command_keys, key_file_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, os_error_text
from callfs.cli.store_job import FAILURE_STATUS, TERMINAL, format_error, run_with_store, status_for
from callfs.client.daemon import DaemonFailure
from callfs.config.loader import load
from callfs.config.rules import has_peers
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_command_disk, build_peer_clients, build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable, ServiceUnavailable
from callfs.jobs.backup_lease import RENEW_SECONDS
from callfs.jobs.health.last_backup import LastBackup, read_backups, record_backup, record_failure
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import LocalPlacement, Placement
from callfs.offline.backup.cluster import ClusterBackup
from callfs.offline.backup.node import BackupBuilder
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.backup.verify import verify_backups
from callfs.offline.catalog import Inventory
from callfs.offline.generation import (
    CLUSTER,
    DAMAGE_MARK,
    NoBackup,
    Periods,
    future_date_warnings,
    generations,
    larger_predecessor,
    other_store_warnings,
    read_identity,
    read_manifest,
)
from callfs.offline.keys import confirm_directory
from callfs.offline.reporting import CommandFailed, Total
from callfs.offline.saved_secrets import SavedSecrets, omitted_secrets_note, secrets_of
from callfs.offline.saved_settings import SettingsOrder
from callfs.runtime.threads import ThreadRunner
from callfs.storage.context import StorageContext
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics

DEFAULT_KEEP = 7


@dataclass(frozen=True)
class _Order:
    """
    The options of one backup.

    :param periods: the calendar rules, or ``None`` to continue with those of the previous backup.
    """

    directory: Path
    keep: int
    periods: Periods | None
    verify_every: int
    include_s3: bool | None
    secrets: SavedSecrets
    keys: Keyring
    settings: SettingsOrder | None

    def configure(self, builder: UnfinishedBackup) -> None:
        builder.secrets, builder.verify_every, builder.periods = self.secrets, self.verify_every, self.periods
        builder.settings = self.settings


def _calendar_option(name: str, periods: str) -> Callable[[F], F]:
    text = f"Keep the last backup of each of the N latest {periods} that have one."
    return click.option(name, metavar="N", type=click.IntRange(min=1), help=text)


@click.command()
@config_option
@click.option(
    "--keep",
    metavar="N",
    type=click.IntRange(min=1),
    help=f"Keep the N newest backups. Defaults to {DEFAULT_KEEP} if no --keep option is given.",
)
@_calendar_option("--keep-daily", "days")
@_calendar_option("--keep-weekly", "weeks")
@_calendar_option("--keep-monthly", "months")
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
    "--cluster", is_flag=True, help="Back up the content of all nodes. This node's daemon must be running."
)
@click.option(
    "--include-s3/--exclude-s3",
    default=None,
    help="Whether to save content that is only in S3. With neither option it is not saved, but an older backup "
    "that has it is kept if any backup was made with --include-s3.",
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
@key_file_option
@json_report()
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def backup(
    folder: Path,
    keep: int | None,
    keep_daily: int | None,
    keep_weekly: int | None,
    keep_monthly: int | None,
    verify: bool,
    verify_every: int,
    cluster: bool,
    include_s3: bool | None,
    include_secrets: bool,
    include_settings: bool,
) -> None:
    """
    Back up this node, or the whole cluster, to a new directory in DIR while the daemon is running.

    Each backup is self-contained: it has all metadata and the content on this node's disk, verified against their
    SHA-256. Content that the previous backup already has is hard-linked instead of copied. If DIR is on the same
    disk as the data directory, the content is hard-linked from there too; such a backup protects against mistakes,
    but not against the loss of the disk. The parent of DIR must exist.

    With --verify-every, a backup reads only the new content and a rotating share of the rest. It still reads
    everything the first time, after damage was found, and if DIR has no hard links.

    With several nodes, use --cluster on one of them. It saves one copy or enough shards of every file, from
    whichever nodes are available, and pauses garbage collection meanwhile. It never hard-links from a data
    directory.

    A backup is kept if any --keep option selects it. Without such an option, the daily, weekly and monthly rules of
    the previous backup in DIR still apply. An old backup is also kept while it is the last one that has a file
    intact. Backups of other metadata stores are never removed.

    While encryption is enabled, all content and metadata in the backup are encrypted. The key file is never saved.

    Run the command as the daemon's user. --verify needs no node or configuration, only any keys of the backups.

    Exit status: 0 on success, 1 on failure or if the content of some files is missing or damaged, 2 on a usage or
    configuration error.
    """
    rules = {
        "--keep": keep,
        "--keep-daily": keep_daily,
        "--keep-weekly": keep_weekly,
        "--keep-monthly": keep_monthly,
    }
    given = [name for name, count in rules.items() if count]
    if verify:
        if given:
            raise click.UsageError(f"{given[0]} cannot be combined with --verify, which removes nothing")
        if click.get_current_context().get_parameter_source("verify_every") is not ParameterSource.DEFAULT:
            raise click.UsageError("--verify-every cannot be combined with --verify, which reads everything")
        if cluster:
            raise click.UsageError("--cluster cannot be combined with --verify, which detects the kind of backup")
        if include_s3 is not None or include_secrets or include_settings:
            raise click.UsageError("--verify cannot be combined with options that select what is saved")
        sys.exit(_verify(folder))
    loaded = load_configuration(config_path(), warn=False)
    config, keep, settings = loaded.config, keep or (1 if given else DEFAULT_KEEP), None
    if include_settings:
        if cluster or has_peers(config):
            raise click.UsageError("--include-settings is for a single node; use --include-secrets")
        settings = SettingsOrder(loaded, folder.absolute(), keep, is_offsite=False)
    order = _Order(
        directory=folder,
        keep=keep,
        # Otherwise one backup by hand would remove the monthly backups of the timer.
        periods=Periods(keep_daily or 0, keep_weekly or 0, keep_monthly or 0) if given else None,
        verify_every=verify_every,
        include_s3=include_s3,
        secrets=secrets_of(config, include_secrets),
        keys=command_keys(config),
        settings=settings,
    )

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        at = wall_clock()
        root = config.backend.localfs_root_path
        identity = None if root is None else DataDirectory(root, secrets.token_bytes).identity()
        if root is not None and identity is None:
            raise CommandFailed(
                f"{root} is not an initialized data directory; check that its disk is mounted. Nothing was backed "
                "up"
            )
        await store.open(expected_id=None if identity is None else identity.store_id)
        instance_id = config.instance_discovery.instance_id
        builder = BackupBuilder(folder, root, instance_id)
        order.configure(builder)
        await builder.confirm_keys(store, order.keys)

        def collect_from_bucket() -> None:
            with ExitStack() as stack:
                builder.collect_from_bucket(Services(config, reactor, pool, stack, order.keys))

        try:
            await in_thread(builder.prefetch)
            with nullcontext() if root is None else hold_deleted_blobs(root) as held:
                await builder.export(store, wall_clock())
                if held is not None:
                    await in_thread(builder.retain, held)
            if include_s3:
                await in_thread(collect_from_bucket)
            # Verification can take hours, during which the node must be able to free space.
            await in_thread(builder.collect)
        except BackupInProgress as error:
            raise CommandFailed(str(error)) from error
        except NoBackup as error:
            raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
        await builder.check_encryption(store)
        generation = await in_thread(builder.finish, store.store_id, identity, at)
        _report(builder, generation)
        if not (lost := {each.path for each in builder.lost}.union(builder.inventory.damaged)):
            _record(config, generation, builder.inventory)
        record(lost=sorted(lost))
        await in_thread(_rotate, generation, instance_id, order)
        if lost:
            raise CommandFailed(
                f"the content of {count_text(len(lost), 'file')} is missing or damaged, as listed above. "
                "Everything else was backed up"
                + (". 'callfs restore --deep' recovers intact copies" if builder.rescued else "")
            )
        if builder.settings_error is not None:
            raise CommandFailed(
                f"the files were backed up, but not the settings: {format_error(builder.settings_error)}"
            )

    async def recording_failure(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        try:
            confirm_directory(order.keys, config.backend.localfs_root_path)
            await (_back_up_cluster(store, reactor, pool, config, order) if cluster else job(store, reactor, pool))
        except Exception as error:
            if not isinstance(error.__cause__, BackupInProgress):
                with suppress(OSError):
                    record_failure(config, folder, format_error(error) or type(error).__name__)
            raise
        if not (include_secrets or include_settings):
            click.echo(omitted_secrets_note(config))

    run_with_store("backup", recording_failure, read_only=True)


def _rotate(created: Path, instance_id: str, order: _Order) -> None:
    excludes_s3 = order.include_s3 is False
    pruned = prune_backups(
        created.parent,
        order.keep,
        instance_id,
        created=created,
        excludes_s3=excludes_s3,
        report=TERMINAL,
        keys=order.keys,
    )
    record(removed_backups=pruned)
    if pruned:
        click.echo(f"Removed {pruned} older backup(s).")
    if read_manifest(created).key:
        _report_exposures(created.parent, order.keys)


def _report_exposures(directory: Path, keys: Keyring) -> None:
    """Report what undermines the encryption of the backups in a directory."""
    plaintext = []
    for generation in generations(directory):
        with suppress(NoBackup):
            plaintext += [] if read_manifest(generation).key else [generation.name]
    if plaintext:
        click.echo(
            f"Note: {directory} also has {count_text(len(plaintext), 'unencrypted backup')}, up to "
            f"{plaintext[-1]}. Such backups stay valid and readable until the rotation or you remove them.",
            err=True,
        )
    if keys.path is not None and keys.path.resolve().is_relative_to(directory.resolve()):
        click.echo(f"Warning: the key file {keys.path} is stored with the backups; move it elsewhere.", err=True)


def _record(config: Config, generation: Path, inventory: Inventory) -> None:
    """Record a complete and verified backup for the status."""
    about = read_manifest(generation)
    if (lost := larger_predecessor(generation)) is not None:
        click.echo(f"Warning: the status ignores this backup until {lost} is restored or moved away.", err=True)
        return
    last = LastBackup(
        at=about.at,
        store_id=about.store_id,
        scope="cluster" if about.instance_id == CLUSTER else "node",
        destination=str(generation.absolute()),
        omits_s3=bool(inventory.in_s3) and not about.includes_s3,
    )
    try:
        record_backup(config, last)
    except OSError as error:
        click.echo(f"Warning: the status will not show this backup: {os_error_text(error)}", err=True)


def _record_if_newest(config: Config | None, generation: Path, inventory: Inventory) -> None:
    """Record a verified backup if it is this node's and no later one is recorded."""
    if config is None or config.backend.localfs_root_path is None:
        return
    with suppress(NoBackup):
        about, store_id = read_manifest(generation), read_identity(config.backend.localfs_root_path).store_id
        scope = {CLUSTER: "cluster", config.instance_discovery.instance_id: "node"}.get(about.instance_id)
        latest = max((each.at for each in read_backups(config, store_id) if each.scope == scope), default=0)
        if scope and about.store_id == store_id and latest < about.at <= wall_clock():
            _record(config, generation, inventory)


def _report_saved(generation: Path, builder: UnfinishedBackup) -> None:
    inventory, saved, unread = builder.inventory, builder.saved, builder.unread
    record(
        path=str(generation.absolute()),
        files=inventory.files.count,
        bytes=inventory.files.size,
        blobs=saved.count,
        unread_blobs=unread.count,
        omitted_s3_files=0 if builder.includes_s3 else inventory.in_s3,
        removed_backups=0,
    )
    click.echo(f"Backed up to {generation}.")
    verified = Total(saved.noun, saved.count - unread.count, saved.size - unread.size)
    click.echo(f"Saved and verified the metadata of {inventory.files} and {verified}.")
    if unread.count:
        click.echo(f"Also saved {unread}, of which only the size was checked.")
        if (generation / DAMAGE_MARK).exists():
            click.echo("Warning: damage was found, so the next backup will read all content.", err=True)
    about = read_manifest(generation)
    if inventory.in_s3 and not about.includes_s3:
        files = count_text(inventory.in_s3, "file")
        click.echo(f"The content of {files} is stored only in S3 and is not in the backup; see --include-s3.")
    for path in inventory.damaged:
        click.echo(f"damaged (inline): {path}", err=True)
    others = other_store_warnings(generation.parent, about.store_id)
    for warning in (*future_date_warnings(generation.parent, wall_clock()), *others):
        click.echo(warning, err=True)


def _report(builder: BackupBuilder, generation: Path) -> None:
    _report_saved(generation, builder)
    if sum(each.root_id is not None for each in builder.inventory.instances) > 1:
        click.echo(
            "Warning: this is not a backup of the cluster. It has only this node's content, and the backups of "
            "different nodes do not fit together. Use 'callfs backup --cluster'.",
            err=True,
        )
    for path in builder.replaced:
        click.echo(f"Warning: damaged in the previous backup, so it was copied again: {path}", err=True)
    if builder.replaced:
        click.echo("Older backups keep that damage. 'callfs backup --verify' shows which.", err=True)
    for path in sorted(set(builder.inventory.marked) - {each.path for each in builder.lost}):
        click.echo(f"Warning: intact in the backup, but marked as damaged on this node: {path}", err=True)
    tree = builder.keys.blobs(generation)
    for path, blob in builder.lost:
        is_rescued = blob.id in builder.rescued
        state = "intact copy kept from an earlier backup" if is_rescued else tree.describe_loss(blob.id)
        click.echo(f"{state}: {path}", err=True)


def _verify(directory: Path) -> int:
    """Run ``--verify``, and return the exit status."""
    config = None
    if config_path() is not None:
        with suppress(ConfigurationError):
            config = load(config_path(), os.environ, Path.cwd()).config

    def show(generation: Path, is_intact: bool = False) -> None:
        record_item("backups", path=str(generation.absolute()), intact=is_intact)

    def on_intact(generation: Path, inventory: Inventory) -> None:
        show(generation, is_intact=True)
        _record_if_newest(config, generation, inventory)

    status = FAILURE_STATUS
    try:
        if verify_backups(directory, wall_clock(), TERMINAL, on_intact, show, command_keys(config)):
            return 0
        problem = "the problems listed above were found; check the disk, restore any files that the server "
        problem += "has lost from an older backup, and create a new backup"
    except (NoBackup, KeysUnusable) as error:
        problem, status = str(error), status_for(error)
    except OSError as error:
        problem = os_error_text(error)
    click.echo(f"callfs backup: {problem}", err=True)
    record_error(problem)
    return status


async def _back_up_cluster(
    store: IMetadataStore, reactor: Any, pool: ThreadPool, config: Config, order: _Order
) -> None:
    jobs, metrics, root = ThreadRunner(reactor, pool), Metrics(), config.backend.localfs_root_path

    async def set_lease(name: str, is_held: bool) -> None:
        # Only the daemon can write to a Raft store while it runs.
        body = {"name": name, "held": is_held, "at": wall_clock()}
        try:
            await jobs.run(connect(config, timeout_seconds=RENEW_SECONDS).post, "/v1/internal/backup-lease", body)
        except DaemonFailure as failure:
            raise ServiceUnavailable(
                f"cannot pause garbage collection, so nothing was backed up: {failure}"
            ) from None

    await store.open()
    backends: dict[str, IBlobBackend] = {}
    if root is not None:
        backends[LOCAL_BACKEND] = build_command_disk(root, reactor, pool, wall_clock, order.keys)
    if (bucket := build_shared_bucket(config, reactor, pool, metrics, wall_clock, keys=order.keys)) is not None:
        bucket.gate.open_gate()  # the bucket is only read, and everything that is read is verified
        backends[S3_BACKEND] = bucket.blobs
    clients = build_peer_clients(config, reactor, pool, metrics, store.instances)
    context = StorageContext(
        metadata=store,
        backends=backends,
        peers=clients.peers,
        settings=EngineSettings(instance_id=config.instance_discovery.instance_id),
        now=wall_clock,
        clock=reactor,
        token_bytes=secrets.token_bytes,
        metrics=metrics,
        jobs=jobs,
        keys=order.keys,
    )
    builder = ClusterBackup(context, order.directory, set_lease, bool(order.include_s3))
    order.configure(builder)
    try:
        clients.configure_tls(config)
        generation = await builder.create()
    except (BackupInProgress, UnusableCertificates) as error:
        raise CommandFailed(str(error)) from error
    except NoBackup as error:
        raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
    finally:
        await clients.peers.close()
        for backend in backends.values():
            await backend.close()
    _report_saved(generation, builder)
    _report_cluster_problems(builder)
    record(lost=sorted(set(builder.lost)))
    if builder.lost:
        raise CommandFailed(
            f"the content of {count_text(len(builder.lost), 'file')} is not in the backup, as listed above. "
            "Everything else was backed up, and no older backup was removed"
        )
    _record(config, generation, builder.inventory)
    await jobs.run(_rotate, generation, CLUSTER, order)


def _report_cluster_problems(builder: ClusterBackup) -> None:
    def name(placement: Placement) -> str:
        return f"node {placement.instance_id}" if isinstance(placement, LocalPlacement) else "S3"

    for each in sorted(map(name, builder.unreachable)):
        click.echo(f"Warning: some content could not be read from {each}.", err=True)
    if builder.replaced:
        click.echo(f"Warning: the previous backup has {count_text(builder.replaced, 'damaged blob')}.", err=True)
    for path, placement in dict.fromkeys(builder.damaged):
        click.echo(f"Warning: a copy or shard on {name(placement)} is missing or damaged: {path}", err=True)
    for path in sorted(set(builder.lost) - set(builder.inventory.damaged)):
        click.echo(f"missing: {path}", err=True)
