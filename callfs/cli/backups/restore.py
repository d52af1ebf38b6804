"""``callfs restore``: restores a backup to an empty node or to a node whose disk was lost."""

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from twisted.python.threadpool import ThreadPool

from callfs.cli.backups.from_repository import RemoteBackup
from callfs.cli.backups.restore_checks import access_problems, bucket_problems, report_encryption
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.unused_store import is_unstarted_cluster, remove_unused
from callfs.cli.exporting.command import data_dir_option, path_option
from callfs.cli.exporting.from_backup import restore_path
from callfs.cli.files.undo import history_hint
from callfs.cli.fsck.command import Options, check_all, list_unclaimed, select_storage
from callfs.cli.json_report import json_report, record
from callfs.cli.keys import command_keys, key_file_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.running_daemon import running_pid
from callfs.cli.store_job import RECORDED_WARNINGS, TERMINAL, job_environment, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.daemon.storage import build_shared_bucket
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.choice import select_backup
from callfs.offline.generation import (
    CLUSTER,
    MANIFEST,
    About,
    NoBackup,
    future_date_warnings,
    generations,
    other_store_warnings,
    read_identity,
    read_manifest,
)
from callfs.offline.keys import confirm_directory
from callfs.offline.reporting import CommandFailed
from callfs.offline.restore.base import RestoreOptions
from callfs.offline.restore.bucket import BucketTarget
from callfs.offline.restore.cluster import ClusterRestore
from callfs.offline.restore.node import NodeRestore, changes_shape
from callfs.offline.salvage.survey import locked_disk
from callfs.offline.saved_secrets import add_secrets, read_secrets, secret_problems
from callfs.offline.store_files import has_not_joined, is_made_by_init
from callfs.paths import ROOT
from callfs.runtime.file_owner import preserve_ownership
from callfs.runtime.file_status import is_file
from callfs.storage.placement.rules import S3_BACKEND
from callfs.telemetry.metrics import Metrics

_TAKEOVER_NOTE = (
    "This installation's first backup takes over the original's directory or repository, unless the original has "
    "backed up further changes by then. If this is a test, make none."
)
_CHECK_ONLY = Options(deep=False, repair=False, remove_lost=False, adopt_root=False, force=False, backend="localfs")


class _BackupDirectory(click.Path):
    """The argument DIR, which users can mistake for the path of the file that they want back."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if ctx is not None and isinstance(ctx.params.get("offsite"), Path):
            return click.Path(file_okay=False, path_type=Path).convert(value, param, ctx)
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter as error:
            self.fail(f"{error.message} DIR is a backup on this machine.\n{history_hint(str(value))}", param, ctx)


@click.command()
@config_option
@click.option("--deep", is_flag=True, help="Also verify existing content and replace it if it is damaged.")
@path_option
@click.option("--search", is_flag=True, help="With --path: use the newest backup in DIR that has the path.")
@click.option(
    "--to",
    metavar="DIRECTORY",
    type=click.Path(file_okay=False, readable=False, path_type=Path),
    help="Write ordinary files to this directory. No node or configuration is needed.",
)
@click.option(
    "--overwrite",
    "--force",
    is_flag=True,
    help="With --path: replace files in the node that differ from the backup.",
)
@data_dir_option
@key_file_option
@click.option(
    "--nodes",
    metavar="ID,...",
    help="Restore a cluster backup onto only these of its nodes, or onto this node alone whatever its ID.",
)
@click.option(
    "--bucket-lost",
    is_flag=True,
    help="Restore the content that was in S3 to the disks. Without disks, or if the store has its metadata, "
    "restore it to the configured bucket.",
)
@click.option(
    "--secrets/--no-secrets",
    "with_secrets",
    default=None,
    help="Whether to add the secrets in the backup to the configuration file. This is the default only after "
    "'callfs cluster init --no-start'.",
)
@click.option(
    "--offsite",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Restore from the restic repository whose variables are in FILE. DIR then receives the download.",
)
@click.option("--snapshot", metavar="ID", help="With --offsite: the snapshot to restore, instead of the newest.")
@click.option("--allow-damage", is_flag=True, help="With --offsite: continue if some files are damaged there.")
@click.argument("folder", metavar="DIR", type=_BackupDirectory(exists=True, file_okay=False, path_type=Path))
@json_report()
def restore(
    folder: Path,
    deep: bool,
    path: str | None,
    search: bool,
    to: Path | None,
    overwrite: bool,
    data_dirs: Sequence[Path],
    nodes: str | None,
    bucket_lost: bool,
    with_secrets: bool | None,
    offsite: Path | None,
    snapshot: str | None,
    allow_damage: bool,
) -> None:
    """
    Restore this node, or some files, from the backup DIR or from the newest backup in DIR.

    If two copies of the store have been backed up, the command uses the one that took over, or else the only one
    that has changed, and names the other. Otherwise it lists both, and restores nothing. The JSON report has such
    names in its list warnings.

    A recently deleted or overwritten file needs no backup: see 'callfs trash restore' and 'callfs versions'.

    --path restores one file or directory into the running node, with its owners, modes, times and attributes. --to
    writes that path, or all files, to a local directory instead and overwrites nothing. It reads content that is
    only in S3 if -c is given.

    Without these options, the whole node is restored. Stop the daemon first, and run the command as root or as
    the daemon's user. The metadata is restored into an empty store of any type, and the content into an empty
    data directory. Both are verified against their SHA-256. On a new machine, use 'callfs setup --restore'.

    With SQLite, or after 'callfs cluster init --no-start', a cluster backup is restored onto this node alone.
    Otherwise, run the same command on every node. Each node gets its own copies and shards.

    The configured bucket gets the objects that it lacks, if the backup has all content. On a node without a data
    directory, it also gets the content that was on disks.

    If the store still has its metadata, or another node has already restored it, that metadata is kept and only the
    missing content that it references is restored. Deleted files do not come back. In any other case the command
    fails without changing anything. If a restore is interrupted, run it again to resume.

    With --offsite, an interrupted download resumes, and stays in DIR as an ordinary backup. --path and --to
    download only the metadata and the content that they need, and remove it once they have succeeded.

    Exit status: 0 on success, 1 on failure, if some content is missing, damaged or in an unreachable bucket or if
    nothing was restored from the backup of a single node, 2 on a usage or configuration error. With --path or --to,
    also 3 if the path is not in the backup, 4 if access is denied, 5 if files already exist, and 6 if the node is
    not running.
    """
    if offsite is None and (snapshot is not None or allow_damage):
        raise click.UsageError("--snapshot and --allow-damage require --offsite")
    remote = None if offsite is None else RemoteBackup(offsite, snapshot, folder)
    if search and path is None:
        raise click.UsageError("--search requires --path")
    if overwrite and (path is None or to is not None):
        raise click.UsageError("--overwrite requires --path, and cannot be combined with --to")
    if path is not None or to is not None:
        if deep:
            raise click.UsageError("--deep cannot be combined with --path or --to, which always verify content")
        if nodes is not None or bucket_lost or with_secrets is not None:
            raise click.UsageError("--nodes, --bucket-lost and --secrets cannot be combined with --path or --to")
        if allow_damage:
            raise click.UsageError("--path and --to always continue after a damaged file; omit --allow-damage")
        with ExitStack() as stack:
            if remote is not None:
                folder = stack.enter_context(remote.fetching_path(path or ROOT, search, to is None))
            restore_path(folder, path or ROOT, to, overwrite, data_dirs, search)
        return
    if data_dirs:
        raise click.UsageError("--data-dir requires --path or --to")
    try:
        loaded = load_configuration(config_path(), warn=False)
    except SystemExit:
        # This machine is no node. A path such as /home/NAME can exist both here and on the server.
        with suppress(OSError):
            if not (remote or is_file(folder / MANIFEST) or generations(folder)):
                click.echo(f"There is no backup in {folder}.\n{history_hint(str(folder))}", err=True)
        raise
    keys = command_keys(loaded.config)
    if remote is not None:
        folder = remote.fetch_all(loaded.config, allow_damage)
    options = RestoreOptions(deep, frozenset(() if nodes is None else nodes.split(",")), bucket_lost)

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        config: Config = loaded.config
        generation = select_backup(
            folder, config.instance_discovery.instance_id, wall_clock(), None, RECORDED_WARNINGS
        )
        manifest = read_manifest(generation)
        record(backup=str(generation))
        for warning in (
            *future_date_warnings(folder, wall_clock()),
            *other_store_warnings(folder, manifest.store_id),
        ):
            click.echo(warning, err=True)
        if (pid := running_pid(config)) is not None:
            raise CommandFailed(
                f"the daemon is running, or another CallFS process (pid {pid}); stop it first. Nothing was changed"
            )
        is_cluster = manifest.instance_id == CLUSTER or changes_shape(config, generation)
        environment, target = job_environment(reactor, pool), None
        if (bucket := build_shared_bucket(config, reactor, pool, Metrics(), wall_clock, keys=keys)) is not None:
            bucket.gate.open_gate()  # the restore claims the bucket before it writes
            target = None if config.server.trial else BucketTarget(bucket.bucket, bucket.blobs, environment)
        operation = (ClusterRestore if is_cluster else NodeRestore)(
            store, environment, config, generation, options, keys, target
        )
        _confirm_target(config, manifest, keys)
        await operation.verify()
        if with_secrets or (with_secrets is None and is_made_by_init(config) and is_unstarted_cluster(config)):
            if (
                saved := read_secrets(generation, operation.backup_keys)
            ) is None or not saved.single_use_link_secret:
                TERMINAL.warn("Warning: the backup has no secrets, so its links need the original configuration.")
            config = add_secrets(loaded, generation, TERMINAL, operation.backup_keys)
        _remove_unused_store(config, manifest.store_id)
        try:
            with preserve_ownership(config.data_paths()):
                await operation.run()
        finally:
            if bucket is not None:
                await bucket.blobs.close()
        if operation.has_imported and not config.server.trial:
            TERMINAL.say(_TAKEOVER_NOTE)
        report_encryption(config, operation, keys)
        problems = [*operation.problems, *access_problems(config)]
        if config.backend.localfs_root_path is not None and not has_not_joined(config):
            storage = select_storage(reactor, pool, config, _CHECK_ONLY, keys)
            if not (is_cluster or problems):
                if not await check_all(store, storage, config, replace(_CHECK_ONLY, deep=deep)):
                    problems.append("the final check found the problems listed above")
            else:
                await list_unclaimed(store, storage, config)
        if operation.left_in_s3 and config.backend.s3_bucket_name is not None and not has_not_joined(config):
            storage = select_storage(reactor, pool, config, replace(_CHECK_ONLY, backend=S3_BACKEND), keys)
            problems += await bucket_problems(store, storage, config, manifest.includes_s3, wall_clock)
        if operation.has_imported and with_secrets is not False:
            problems += await secret_problems(store, config, generation, operation.backup_keys, wall_clock())
        if problems:
            raise CommandFailed(". Also, ".join(problems))

    run_with_store("restore", job, read_only=False)


def _confirm_target(config: Config, backup: About, keys: Keyring) -> None:
    """Confirm the keys of a data directory that has survived. The daemon cannot use it without them."""
    if (root := config.backend.localfs_root_path) is None:
        return
    try:
        with suppress(NoBackup):
            if read_identity(root).store_id == backup.store_id:
                confirm_directory(keys, root)
    except KeysUnusable as error:
        if backup.fingerprints:
            raise
        raise KeysUnusable(
            f"{error}. This backup needs no key if the data directory and the store are empty"
        ) from None


def _remove_unused_store(config: Config, store_id: str) -> None:
    """Remove the empty SQLite store that a service creates if it starts on a new disk."""
    if config.raft_metadata or config.backend.localfs_root_path is None:
        return
    with suppress(NoBackup, SetupFailed):
        if read_identity(config.backend.localfs_root_path).store_id != store_id:
            with locked_disk(config, wall_clock()):
                remove_unused(config)
            click.echo("Removed the empty store that the daemon had created.")
