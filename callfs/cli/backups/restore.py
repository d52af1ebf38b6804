"""``callfs restore``: restores a backup to an empty node or to a node whose disk was lost."""

from __future__ import annotations

import os
import secrets
from collections import deque
from collections.abc import Callable, Iterable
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
from callfs.cli.backups.blob_tree import BlobTree, is_intact
from callfs.cli.backups.durability import sync_tree
from callfs.cli.backups.generation import (
    BLOBS,
    METADATA,
    About,
    NoBackup,
    future_date_warnings,
    read_identity,
    read_manifest,
    select_backup,
)
from callfs.cli.backups.inventory import FileBlob, Inventory, Total
from callfs.cli.backups.stale_wal import move_stale_wal_aside
from callfs.cli.backups.verify import check_origin
from callfs.cli.fsck.command import Disk, Options, Storage, check_all
from callfs.cli.metadata.commands import import_batches
from callfs.cli.metadata.export_file import Batches, open_input
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import Conflict
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.durable_files import replace_durably, sync_directory

_MARKER = "restoring"
"""The file that marks an unfinished restore. It holds the identity of the data directory that was backed up."""
_NOTHING_RESTORED = (
    "nothing was restored: the metadata store already has its metadata, and none of the content that it references "
    "had to be taken from this backup. To recover deleted or overwritten files, restore the backup on a separate "
    "node with an empty store, and copy them from there. To replace damaged content, use --deep"
)
_PAGE_SIZE = 1000
_CHECK_ONLY = Options(deep=False, repair=False, remove_lost=False, adopt_root=False, force=False, backend="localfs")


class RestoreTarget:
    """
    The data directory that a backup is restored to. Its methods block.

    :param path: the path of the data directory.
    :param identity: the identity that the directory had at backup time and will have again.
    :ivar is_new: whether the directory had no identity, because it was empty or its restore was interrupted.
    :ivar restored: the blobs that were restored.
    :ivar lost: the blobs that are needed, but are missing or damaged in the backup.
    """

    def __init__(self, path: Path, identity: Identity) -> None:
        self.root = DataDirectory(path, secrets.token_bytes)
        self.is_new = False
        self.restored = Total("blob")
        self.lost: list[FileBlob] = []
        self._path = Path(os.path.realpath(path))
        self._marker = self._path / _MARKER
        self._identity = identity
        self._blobs = BlobTree(self._path / BLOBS)
        self._is_resumed = False
        self._descriptor: int | None = None

    def begin(self) -> None:
        """
        Lock the directory and mark the restore as unfinished.

        :raises CommandFailed: the directory contains unrelated files.
        :raises callfs.errors.StartupError: the directory is in use or unusable.
        """
        self.root.lock()
        found = self.root.identity()
        self.is_new = found is None
        self._is_resumed = self._marker.exists() and self._marker.read_bytes() == format_identity(self._identity)
        if found != self._identity and (found is not None or (self.root.has_blobs() and not self._is_resumed)):
            raise CommandFailed(
                f"{self._path} already contains other files; move them away or set backend.localfs_root_path to "
                "an empty directory. Nothing was changed"
            )
        replace_durably(self._marker, format_identity(self._identity))
        self._descriptor = os.open(self._marker, os.O_RDONLY | os.O_CLOEXEC)

    def abandon(self) -> None:
        """Leave the directory as it was found. No blobs have been restored yet."""
        if not self._is_resumed:
            self._marker.unlink(missing_ok=True)

    def restore_blobs(self, entries: Iterable[FileBlob], source: BlobTree, deep: bool) -> None:
        """
        Restore the blobs that are missing. A blob that is damaged in the backup is never restored.

        :param deep: whether to also read existing blobs and replace damaged ones.
        """
        for entry in entries:
            blob = entry.blob
            # After a power failure, a blob from an interrupted restore can have the right size but no content.
            must_read = deep or self._is_resumed
            if is_intact(self._blobs.path(blob.id), blob) if must_read else self._blobs.has(blob.id, blob.size):
                continue
            if self._blobs.add_verified(blob, [source.path(blob.id)]):
                self.restored.add(blob.size)
            else:
                self.lost.append(entry)

    def finish(self) -> None:
        """Make the data durable, then write the directory's identity. A daemon does not use it until then."""
        assert self._descriptor is not None
        if self._blobs.directory.exists() and (self.restored.count or self._is_resumed):
            sync_tree(self._blobs.directory, self._descriptor)
            sync_directory(str(self._path))
        replace_durably(self._path / "identity.json", format_identity(self._identity))
        self._marker.unlink(missing_ok=True)

    def close(self) -> None:
        """Unlock the directory."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        self.root.unlock()


@click.command()
@config_option
@click.option("--deep", is_flag=True, help="Also verify existing content and replace it if it is damaged.")
@click.argument("folder", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path))
def restore(folder: Path, deep: bool) -> None:
    """
    Restore this node from the backup DIR, or from the newest backup in DIR.

    Stop the daemon first, and run the command as the daemon's user. The metadata is restored into an empty store of
    any type, and the content into an empty data directory. Both are verified against their SHA-256.

    If the store still has its metadata, or another node has already restored it, that metadata is kept and only the
    missing content that it references is restored. Deleted files do not come back. In any other case the command
    fails without changing anything. If a restore is interrupted, run it again to resume.

    Exit status: 0 on success, 1 on failure, if nothing was restored or if some content is missing or damaged, 2 on
    a usage or configuration error.
    """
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
    target = _target(config, generation, manifest)
    inventory = Inventory(generation, manifest.instance_id)
    await in_thread(deque, inventory.blobs(), 0)  # verifies the whole export before anything is changed
    check_origin(generation, manifest, inventory)
    try:
        if target is not None:
            await in_thread(target.begin)
        move_stale_wal_aside(config)
        await store.open(importing=True)
        imports = store.store_id != manifest.store_id
        if imports:
            with open_input(str(generation / METADATA)) as stream:
                retry = f"callfs restore {directory}"
                await import_batches(
                    store, Batches(stream), reactor, pool, inventory.reader, again=True, retry_command=retry
                )
        if target is None:
            if not imports:
                raise CommandFailed(_NOTHING_RESTORED)
            click.echo(f"Restored the metadata from {generation}.")
            click.echo(f"Recovered the metadata of {inventory.files}.")
            return
        source = BlobTree(generation / BLOBS)
        entries = Inventory(generation, manifest.instance_id).blobs()
        while page := await in_thread(lambda: list(islice(entries, _PAGE_SIZE))):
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
        raise CommandFailed(
            "the metadata store contains unrelated metadata; configure an empty store for this node. Nothing was "
            "changed"
        ) from error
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
        raise CommandFailed(_NOTHING_RESTORED)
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
