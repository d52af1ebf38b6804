"""``callfs restore``: restores a backup to an empty node or to a node whose disk was lost."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import click
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.backend import LocalBackend
from callfs.cli.backups.cluster_restore import ClusterRestore
from callfs.cli.exporting.command import data_dir_option, path_option
from callfs.cli.exporting.from_backup import restore_path
from callfs.cli.fsck.command import Disk, Options, Storage, check_all
from callfs.cli.metadata.commands import import_batches
from callfs.cli.metadata.export_file import Batches, open_input
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text
from callfs.cli.store_job import TERMINAL, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.backup.verify import check_origin
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import Inventory
from callfs.offline.generation import (
    BLOBS,
    CLUSTER,
    METADATA,
    About,
    NoBackup,
    future_date_warnings,
    read_identity,
    read_manifest,
    select_backup,
)
from callfs.offline.reporting import CommandFailed, Total
from callfs.offline.restore.target import NOTHING_RESTORED, PAGE_SIZE, UNRELATED_METADATA, RestoreTarget
from callfs.offline.store_files import move_stale_wal_aside
from callfs.paths import ROOT

_CHECK_ONLY = Options(deep=False, repair=False, remove_lost=False, adopt_root=False, force=False, backend="localfs")


@click.command()
@config_option
@click.option("--deep", is_flag=True, help="Also verify existing content and replace it if it is damaged.")
@path_option
@click.option(
    "--to",
    metavar="DIRECTORY",
    type=click.Path(file_okay=False, readable=False, path_type=Path),
    help="Write ordinary files to this directory. No node or configuration is needed.",
)
@click.option(
    "--overwrite", is_flag=True, help="With --path: replace files in the node that differ from the backup."
)
@data_dir_option
@click.argument("folder", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path))
def restore(
    folder: Path, deep: bool, path: str | None, to: Path | None, overwrite: bool, data_dirs: Sequence[Path]
) -> None:
    """
    Restore this node, or some files, from the backup DIR or from the newest backup in DIR.

    --path restores one file or directory into the running node, with its owners, modes, times and attributes. --to
    writes that path, or all files, to a local directory instead and overwrites nothing. It reads content that is
    only in S3 if -c is given.

    Without these options, the whole node is restored. Stop the daemon first, and run the command as the daemon's
    user. The metadata is restored into an empty store of any type, and the content into an empty data directory.
    Both are verified against their SHA-256.

    To restore a cluster, run the command on every node with the same cluster backup. Each node gets its own copies
    and shards.

    If the store still has its metadata, or another node has already restored it, that metadata is kept and only the
    missing content that it references is restored. Deleted files do not come back. In any other case the command
    fails without changing anything. If a restore is interrupted, run it again to resume.

    Exit status: 0 on success, 1 on failure, if some content is missing or damaged or if nothing was restored from
    the backup of a single node, 2 on a usage or configuration error. With --path or --to, also 3 if the path is not
    in the backup, 4 if access is denied, 5 if files already exist, and 6 if the node is not running.
    """
    if overwrite and (path is None or to is not None):
        raise click.UsageError("--overwrite requires --path, and cannot be combined with --to")
    if path is not None or to is not None:
        if deep:
            raise click.UsageError("--deep cannot be combined with --path or --to, which always verify content")
        restore_path(folder, path or ROOT, to, overwrite, data_dirs)
        return
    if data_dirs:
        raise click.UsageError("--data-dir requires --path or --to")
    config: Config = load_configuration(config_path(), warn=False).config

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        try:
            await _restore(store, reactor, pool, config, folder, deep)
        except NoBackup as error:
            raise CommandFailed(str(error)) from error

    run_with_store("restore", job, read_only=False)


async def _restore(
    store: IMetadataStore, reactor: Any, pool: ThreadPool, config: Config, directory: Path, deep: bool
) -> None:
    async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
        return await deferToThreadPool(reactor, pool, function, *arguments)

    generation = select_backup(directory, config.instance_discovery.instance_id, wall_clock())
    for warning in future_date_warnings(directory, wall_clock()):
        click.echo(warning, err=True)
    manifest = read_manifest(generation)
    target = None if manifest.instance_id == CLUSTER else _target(config, generation, manifest)
    inventory = Inventory(generation, manifest.instance_id)
    await in_thread(deque, inventory.blobs(), 0)  # verifies the whole export before anything is changed
    check_origin(generation, manifest, inventory)

    async def restore_metadata() -> bool:
        """Import the metadata unless the open store already has it, and return whether it was imported."""
        if store.store_id == manifest.store_id:
            return False
        with open_input(str(generation / METADATA)) as stream:
            retry = f"callfs restore {directory}"
            await import_batches(
                store, Batches(stream), reactor, pool, inventory.reader, again=True, retry_command=retry
            )
        return True

    if manifest.instance_id == CLUSTER:
        await ClusterRestore(store, in_thread, config, generation, inventory).run(restore_metadata, deep)
        return
    try:
        if target is not None:
            await in_thread(target.begin)
        move_stale_wal_aside(config, TERMINAL)
        await store.open(importing=True)
        imports = await restore_metadata()
        if target is None:
            if not imports:
                raise CommandFailed(NOTHING_RESTORED)
            click.echo(f"Restored the metadata from {generation}.")
            click.echo(f"Recovered the metadata of {inventory.files}.")
            return
        source = BlobTree(generation / BLOBS)
        entries = Inventory(generation, manifest.instance_id).blobs()
        while page := await in_thread(lambda: list(islice(entries, PAGE_SIZE))):
            referenced = await store.named_blobs([each.blob.id for each in page])
            await in_thread(
                target.restore_blobs, [each for each in page if each.blob.id in referenced], source, deep
            )
        await in_thread(target.finish)
        _report(target, generation, inventory.files if imports else None)
        if not await check_all(
            store, _storage(config, target, reactor, pool), config, replace(_CHECK_ONLY, deep=deep)
        ):
            raise CommandFailed("the final check found the problems listed above")
    except Conflict as error:
        if target is not None:
            target.abandon()
        raise CommandFailed(UNRELATED_METADATA) from error
    finally:
        if target is not None:
            target.close()


def _report(target: RestoreTarget, generation: Path, imported: Total | None) -> None:
    """
    Print what was restored.

    :param imported: the files whose metadata was restored, or ``None`` if the store kept its own.
    :raises CommandFailed: nothing was restored, or some content could not be.
    """
    if imported is None and not (target.is_new or target.restored.count or target.lost):
        raise CommandFailed(NOTHING_RESTORED)
    if not target.lost:
        click.echo(f"Restored {generation}.")
    if imported is None:
        click.echo("The metadata store already has its metadata, which is kept. Deleted files were not restored.")
        click.echo(f"Recovered and verified {target.restored}.")
    else:
        click.echo(f"Recovered and verified the metadata of {imported} and {target.restored}.")
    source = BlobTree(generation / BLOBS)
    for path, blob in target.lost:
        click.echo(f"{source.describe_loss(blob.id)}: {path}", err=True)
    if target.lost:
        files = count_text(len({each.path for each in target.lost}), "file")
        raise CommandFailed(
            f"the content of {files} is missing or damaged in {generation}, as listed above, and was not restored. "
            "To take it from another backup, run the command again with that backup's directory"
        )


def _target(config: Config, generation: Path, manifest: About) -> RestoreTarget | None:
    """Return the data directory to restore to, or ``None`` for a node without one."""
    instance_id = config.instance_discovery.instance_id
    if manifest.instance_id != instance_id:
        raise NoBackup(
            f"{generation} is a backup of node {manifest.instance_id}, but this node is {instance_id}; set "
            f"instance_discovery.instance_id to {manifest.instance_id}, or specify a backup of this node"
        )
    root = config.backend.localfs_root_path
    if not (generation / BLOBS).exists() and not (generation / "identity.json").exists():
        return None
    if root is None:
        raise NoBackup(
            f"{generation} contains files, but backend.localfs_root_path is empty, so there is no data directory "
            "to restore them to"
        )
    return RestoreTarget(root, read_identity(generation))


def _storage(config: Config, target: RestoreTarget, reactor: Any, pool: ThreadPool) -> Storage:
    assert config.backend.localfs_root_path is not None
    blobs = LocalBackend(
        config.backend.localfs_root_path, reactor=reactor, pool=pool, now=wall_clock, min_free_bytes=0
    )
    return Storage(Disk(target.root, blobs), None)
