"""``callfs restore``: restores a backup to an empty node or to a node whose disk was lost."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import click
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.backend import LocalBackend
from callfs.backends.localfs.identity import Identity, format_identity
from callfs.backends.localfs.root import DataDirectory
from callfs.cli.backups.blob_tree import BlobTree, sync_disk
from callfs.cli.backups.generation import (
    BLOBS,
    METADATA,
    About,
    NoBackup,
    blobs_of,
    read_identity,
    read_manifest,
    select_backup,
)
from callfs.cli.backups.stale_wal import move_stale_wal_aside
from callfs.cli.fsck.command import Disk, Options, Storage, check_all
from callfs.cli.metadata.commands import import_batches
from callfs.cli.metadata.export_file import Batches, open_input, validate_export
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobRef
from callfs.runtime.durable_files import replace_durably

_MARKER = "restoring"
"""The file that marks an unfinished restore. It holds the identity of the data directory that was backed up."""
_PAGE_SIZE = 1000
_CHECK_ONLY = Options(deep=False, repair=False, remove_lost=False, adopt_root=False, force=False, backend="localfs")


class RestoreTarget:
    """
    The data directory that a backup is restored to. Its methods block.

    :param path: the path of the data directory.
    :param identity: the identity that the directory had at backup time and will have again.
    """

    def __init__(self, path: Path, identity: Identity) -> None:
        self.root = DataDirectory(path, secrets.token_bytes)
        self._marker = path / _MARKER
        self._path = path
        self._identity = identity
        self._blobs = BlobTree(path / BLOBS)

    def begin(self) -> None:
        """
        Lock the directory and mark the restore as unfinished.

        :raises CommandFailed: the directory contains unrelated files.
        :raises callfs.errors.StartupError: the directory is in use or unusable.
        """
        self.root.lock()
        found = self.root.identity()
        if found == self._identity:
            return
        started = self._marker.exists() and self._marker.read_bytes() == format_identity(self._identity)
        if found is not None or (self.root.has_blobs() and not started):
            raise CommandFailed(
                f"{self._path} already contains other files; move them away or set backend.localfs_root_path to "
                "an empty directory. Nothing was changed"
            )
        replace_durably(self._marker, format_identity(self._identity))

    def abandon(self) -> None:
        """Remove the marker, leaving the directory as it was found. No blobs have been restored yet."""
        self._marker.unlink(missing_ok=True)

    def restore_blobs(self, blobs: Iterable[BlobRef], source: BlobTree, deep: bool) -> None:
        """
        Restore the blobs that are missing, skipping those that are incomplete in the backup.

        :param deep: whether to also read existing blobs and replace damaged ones.
        """
        for blob in blobs:
            self._blobs.add(blob.id, [source.path(blob.id)], blob.size)
            if deep:
                self._blobs.repair(blob.id, source.path(blob.id), blob.sha256)

    def finish(self) -> None:
        """Make the data durable, then write the directory's identity. A daemon does not use it until then."""
        sync_disk(self._path)
        replace_durably(self._path / "identity.json", format_identity(self._identity))
        self._marker.unlink(missing_ok=True)


@click.command()
@config_option
@click.option("--deep", is_flag=True, help="Also verify existing content and replace it if it is damaged.")
@click.argument("folder", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path))
def restore(folder: Path, deep: bool) -> None:
    """
    Restore this node from the backup DIR, or from the newest backup in DIR.

    Stop the daemon first, and run the command as the daemon's user. The metadata is restored into an empty store of
    any type, and the content into an empty data directory.

    If the store still has its metadata, or another node has already restored it, that metadata is kept and the
    content that it references is restored. In any other case the command fails without changing anything. If a
    restore is interrupted, run it again to resume.

    Exit status: 0 on success, 1 on failure or if the final check finds problems, 2 on a usage or configuration
    error.
    """
    config: Config = load_configuration(config_path(), warn=False).config

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        try:
            generation = select_backup(folder, config.instance_discovery.instance_id)
            manifest = read_manifest(generation)
            target = _target(config, generation, manifest)
        except NoBackup as error:
            raise CommandFailed(str(error)) from error
        metadata_file = str(generation / METADATA)
        with open_input(metadata_file) as stream:
            prescanned = await in_thread(validate_export, stream)
        if target is not None:
            await in_thread(target.begin)
        try:
            move_stale_wal_aside(config)
            await store.open(importing=True)
            if store.store_id == manifest.store_id:
                click.echo("The metadata store already has its metadata, which is kept.")
            else:
                with open_input(metadata_file) as stream:
                    retry_command = f"callfs restore {folder}"
                    await import_batches(
                        store, Batches(stream), reactor, pool, prescanned, again=True, retry_command=retry_command
                    )
            if target is None:
                click.echo(f"Restored the metadata from {generation}.")
                return
            source = BlobTree(generation / BLOBS)
            with open_input(metadata_file) as stream:
                blobs = _blobs(Batches(stream), manifest.instance_id)
                while page := await in_thread(lambda: list(islice(blobs, _PAGE_SIZE))):
                    referenced = await store.named_blobs([each.id for each in page])
                    await in_thread(
                        target.restore_blobs, [each for each in page if each.id in referenced], source, deep
                    )
            await in_thread(target.finish)
            click.echo(f"Restored {generation}.")
            if not await check_all(
                store, _storage(config, target, reactor, pool), config, replace(_CHECK_ONLY, deep=deep)
            ):
                raise CommandFailed("the final check found the problems listed above")
        except Conflict as error:
            if target is not None:
                target.abandon()
            raise CommandFailed(
                "the metadata store contains unrelated metadata; configure an empty store for this node. Nothing "
                "was changed"
            ) from error
        finally:
            if target is not None:
                target.root.unlock()

    run_with_store("restore", job, read_only=False)


def _blobs(batches: Batches, instance_id: str) -> Iterator[BlobRef]:
    """Yield all blobs that were on a node's disk at backup time. This call blocks."""
    while records := batches.next():
        for record in records:
            yield from blobs_of(record, instance_id)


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
