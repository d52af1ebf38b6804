"""``callfs backup``: a point-in-time backup of one node's metadata and content, taken while its daemon runs."""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import click
import msgspec
from click.core import ParameterSource
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.backup_hold import BackupInProgress, hold_deleted_blobs
from callfs.backends.localfs.identity import Identity, format_identity
from callfs.backends.localfs.root import DataDirectory
from callfs.cli.backups.blob_tree import BlobTree, is_intact
from callfs.cli.backups.durability import sync_tree
from callfs.cli.backups.generation import (
    BLOBS,
    IDENTITY,
    MANIFEST,
    METADATA,
    UNFINISHED,
    About,
    NoBackup,
    future_date_warnings,
    generations,
    history,
    name_for,
)
from callfs.cli.backups.inventory import FileBlob, Inventory, Total
from callfs.cli.backups.verify import is_disk_of, verify_backups
from callfs.cli.metadata.export_file import open_output
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text, os_error_text
from callfs.cli.store_job import FAILURE_STATUS, CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import MetadataUnavailable
from callfs.metadata.export.copy_store import export_metadata
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.durable_files import make_directories, sync_directory, sync_path
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.mounts import missing_mount

_PREFETCH_DIRECTORY = "early"
"""The directory for blobs that are collected before the metadata export shows which ones are referenced."""
_LOCK = f"{UNFINISHED}.lock"
"""The lock file for a backup in progress. It is outside the directory, which SMB cannot rename with a file open."""
_MAX_ATTEMPTS = 5


class BackupBuilder:
    """
    The builder of one backup. Its methods block.

    Call :meth:`prefetch`, export the metadata, and then call :meth:`retain`, :meth:`collect` and :meth:`finish`.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` on a node without a local disk.
    :param instance_id: this node's ID.
    :ivar inventory: the files in the exported metadata.
    :ivar saved: the blobs in the backup, all of which were verified.
    :ivar lost: the blobs that are missing or damaged on the node's disk.
    :ivar rescued: the IDs of those blobs that were taken from earlier backups instead.
    :ivar replaced: the paths of files that are damaged in the previous backup, and were copied again.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        self.unfinished = directory / UNFINISHED
        self.metadata_file = self.unfinished / METADATA
        self.inventory = Inventory(self.unfinished, instance_id)
        self.saved = Total("blob")
        self.lost: list[FileBlob] = []
        self.rescued: set[str] = set()
        self.replaced: list[str] = []
        self._lock: int | None = None
        self._directory = directory
        self._root = root
        self._instance_id = instance_id
        self._blobs = BlobTree(self.unfinished / BLOBS)
        self._prefetched = BlobTree(self.unfinished / _PREFETCH_DIRECTORY)

    def prefetch(self) -> None:
        """
        Link or copy the blobs that exist now. Most will be referenced, which makes the second pass fast.

        :raises BackupInProgress: another process is creating a backup in this directory.
        :raises CommandFailed: the disk for the backups appears not to be mounted.
        """
        self._acquire_lock()
        self._begin()
        if self._root is None:
            return
        live = BlobTree(self._root / BLOBS)
        previous = self._earlier[:1]
        for blob_id in live.ids():
            self._prefetched.add_unverified(blob_id, [tree.path(blob_id) for tree in (*previous, live)])

    def close(self) -> None:
        """Release the lock on the backup directory."""
        if self._lock is not None:
            (self._directory / _LOCK).unlink(missing_ok=True)
            os.close(self._lock)
            self._lock = None

    @cached_property
    def _earlier(self) -> list[BlobTree]:
        """The blob trees of this node's earlier backups, newest first."""
        return [BlobTree(each / BLOBS) for each in reversed(history(self._directory, self._instance_id))]

    def _acquire_lock(self) -> None:
        if mount_point := missing_mount([self._directory]):
            raise CommandFailed(
                f"{mount_point} is in /etc/fstab but is not mounted; mount it. Nothing was backed up"
            )
        if not self._directory.exists():
            if not self._directory.parent.is_dir():
                raise CommandFailed(
                    f"{self._directory.parent} does not exist; check that its disk is mounted, or create it. "
                    "Nothing was backed up"
                )
            make_directories(self._directory)
            copy_owner(self._directory, self._root or self._directory.parent)
        path = self._directory / _LOCK
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        if not _try_lock(lock, path):
            os.close(lock)
            raise BackupInProgress(
                f"another backup is in progress in {self._directory}; try again when it has finished"
            )
        self._lock = lock
        copy_owner(path, self._directory)

    def _begin(self) -> None:
        _remove_symlinks(self.unfinished)
        self.unfinished.mkdir(mode=0o700, exist_ok=True)
        copy_owner(self.unfinished, self._directory)
        # The blobs of an interrupted backup are reused. They are verified like all others, so a crash is harmless.
        for blob_id in list(self._blobs.ids()):
            self._prefetched.add_unverified(blob_id, [self._blobs.path(blob_id)])
        for leftover in self.unfinished.iterdir():
            if not leftover.is_dir():
                leftover.unlink()
            elif leftover != self._prefetched.directory:
                shutil.rmtree(leftover)

    def retain(self, held: Path) -> None:
        """
        Add the referenced blobs that :meth:`prefetch` missed. This is fast, because nothing is verified yet.

        :param held: the directory that retains the blobs deleted since the metadata export.
        :raises NoBackup: the export is damaged.
        """
        assert self._root is not None
        live = BlobTree(self._root / BLOBS)
        for _, blob in Inventory(self.unfinished, self._instance_id).blobs():
            self._prefetched.add_unverified(blob.id, [live.path(blob.id), held / blob.id])

    def collect(self) -> None:
        """
        Verify the exported metadata, and add a verified copy of every blob that it references to the backup.

        :raises NoBackup: the export is damaged.
        :raises CommandFailed: this node has content, but no data directory is configured.
        """
        for each in self.inventory.blobs():
            if self._root is None:
                raise CommandFailed(
                    f"node {self._instance_id} stores content, but backend.localfs_root_path is empty; use the "
                    "daemon's configuration and environment. Nothing was backed up"
                )
            if self._collect_blob(each, BlobTree(self._root / BLOBS)):
                self.saved.add(each.blob.size)

    def _collect_blob(self, entry: FileBlob, live: BlobTree) -> bool:
        """Add one blob, and return whether there was an intact copy."""
        blob = entry.blob
        if self._blobs.take(blob, self._prefetched):
            return True
        on_node = [live.path(blob.id)]
        earlier = [tree.path(blob.id) for tree in self._earlier]
        if self._blobs.add_verified(blob, on_node):
            if earlier and os.path.lexists(earlier[0]) and not is_intact(earlier[0], blob):
                self.replaced.append(entry.path)
            return True
        self.lost.append(entry)
        # Carry the blob forward. Otherwise it would be lost when the earlier backups are pruned.
        if self._blobs.add_verified(blob, earlier):
            self.rescued.add(blob.id)
            return True
        self._blobs.add_unverified(blob.id, [*on_node, self._prefetched.path(blob.id)], damaged=True)
        return False

    def finish(self, store_id: str, identity: Identity | None, at: int) -> Path:
        """
        Make the backup durable and rename it to its final name.

        :param at: the time at which the backup started.
        :return: the path of the backup.
        :raises CommandFailed: the data directory belongs to another node than the configured one.
        """
        if identity is not None and not is_disk_of(self._instance_id, identity, self.inventory):
            raise CommandFailed(
                f"{self._root} is not the data directory of node {self._instance_id}; use the daemon's "
                "configuration and environment, including instance_discovery.instance_id. Nothing was backed up"
            )
        shutil.rmtree(self._prefetched.directory, ignore_errors=True)
        earlier = history(self._directory, self._instance_id).values()
        about = About(
            instance_id=self._instance_id,
            store_id=store_id,
            at=at,
            sequence=1 + max((each.sequence for each in earlier), default=0),
            follows_at=max((each.at for each in earlier), default=0),
        )
        (self.unfinished / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(about)) + b"\n")
        if identity is not None:
            (self.unfinished / IDENTITY).write_bytes(format_identity(identity))
        for filename in (MANIFEST, IDENTITY, METADATA):
            with suppress(FileNotFoundError):
                copy_owner(self.unfinished / filename, self._directory)
        assert self._lock is not None
        sync_tree(self.unfinished, self._lock)
        name = name_for(at)
        taken = {generation.name for generation in generations(self._directory)}
        number = 1
        while (final := name if number == 1 else f"{name}-{number}") in taken:
            number += 1
        self.unfinished.rename(self._directory / final)
        sync_directory(os.path.realpath(self._directory))
        self.close()
        return self._directory / final


def _try_lock(descriptor: int, path: Path) -> bool:
    """Lock an open file. Return false if another process holds the lock or has just removed the file."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        # Some network file systems do not support locks.
        return True
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(descriptor), path.stat())
    return False


def _remove_symlinks(path: Path) -> None:
    """Remove all symbolic links from a tree. A backup creates none, and would write and delete through them."""
    if path.is_symlink():
        path.unlink()
    elif path.is_dir():
        for each in path.iterdir():
            _remove_symlinks(each)


def prune_backups(directory: Path, keep: int, instance_id: str) -> int:
    """
    Remove all but the ``keep`` most recently created backups of a node, and return the number removed.

    :raises OSError: a backup could not be removed.
    """
    for leftover in directory.glob("*.going"):
        # It may belong to another node, which may be removing it right now.
        shutil.rmtree(leftover, ignore_errors=True)
    found = list(history(directory, instance_id))
    old, kept = found[:-keep], found[-keep:]
    if old and len(kept) > 1:
        _repair_from(old, kept[0], kept[-1], instance_id)
    for generation in old:
        # Rename first, so that a partly deleted backup is not mistaken for a complete one.
        to_delete = generation.rename(generation.with_name(f"{generation.name}.going"))
        sync_directory(os.path.realpath(directory))
        with suppress(FileNotFoundError):
            shutil.rmtree(to_delete)
    return len(old)


def _repair_from(old: list[Path], oldest_kept: Path, newest: Path, instance_id: str) -> None:
    """Repair a backup from those about to be removed, which may have the last intact copy of a deleted file."""
    tree, verified = BlobTree(oldest_kept / BLOBS), BlobTree(newest / BLOBS)
    _remove_symlinks(tree.directory)
    with suppress(NoBackup):
        for _, blob in Inventory(oldest_kept, instance_id).blobs():
            path = tree.path(blob.id)
            if verified.has(blob.id, blob.size) or is_intact(path, blob):
                continue
            if tree.add_verified(blob, [BlobTree(each / BLOBS).path(blob.id) for each in old]):
                for each in (path, *path.parents[:3]):
                    sync_path(each)


@click.command()
@config_option
@click.option("--keep", type=click.IntRange(min=1), default=7, show_default=True, help="Number of backups to keep.")
@click.option(
    "--verify", is_flag=True, help="Verify the backup DIR, or all backups in DIR, instead of creating one."
)
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def backup(folder: Path, keep: int, verify: bool) -> None:
    """
    Back up this node to a new directory in DIR while the daemon is running.

    Each backup is self-contained: it has all metadata and the content on this node's disk, verified against their
    SHA-256. Content that the previous backup already has is hard-linked instead of copied. If DIR is on the same
    disk as the data directory, the content is hard-linked from there too; such a backup protects against mistakes,
    but not against the loss of the disk. The parent of DIR must exist.

    Content in S3 is not backed up. Each node with a disk needs its own backup. Run the command as the daemon's
    user. --verify changes nothing and needs no node or configuration.

    Exit status: 0 on success, 1 on failure or if the content of some files is missing or damaged, 2 on a usage or
    configuration error.
    """
    if verify:
        if click.get_current_context().get_parameter_source("keep") is not ParameterSource.DEFAULT:
            raise click.UsageError("--keep cannot be combined with --verify, which removes nothing")
        sys.exit(_verify(folder))
    config: Config = load_configuration(config_path(), warn=False).config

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
        try:
            await in_thread(builder.prefetch)
            with nullcontext() if root is None else hold_deleted_blobs(root) as held:
                await _write_metadata(store, builder)
                if held is not None:
                    await in_thread(builder.retain, held)
            # Verification can take hours, during which the node must be able to free space.
            await in_thread(builder.collect)
        except BackupInProgress as error:
            raise CommandFailed(str(error)) from error
        except NoBackup as error:
            raise CommandFailed(f"{error}. Nothing was backed up; run 'callfs fsck --deep'") from error
        _report(builder, await in_thread(builder.finish, store.store_id, identity, at))
        if pruned := await in_thread(prune_backups, folder, keep, instance_id):
            click.echo(f"Removed {pruned} older backup(s).")
        if builder.lost:
            files = count_text(len({each.path for each in builder.lost}), "file")
            raise CommandFailed(
                f"the content of {files} is missing or damaged on this node's disk, as listed above. Everything "
                "else was backed up"
                + (". 'callfs restore --deep' recovers intact copies" if builder.rescued else "")
            )

    run_with_store("backup", job, read_only=True)


def _report(builder: BackupBuilder, generation: Path) -> None:
    click.echo(f"Backed up to {generation}.")
    click.echo(f"Saved and verified the metadata of {builder.inventory.files} and {builder.saved}.")
    if builder.inventory.in_s3:
        files = count_text(builder.inventory.in_s3, "file")
        click.echo(f"The content of {files} is stored only in S3 and is not in the backup.")
    for warning in future_date_warnings(generation.parent, wall_clock()):
        click.echo(warning, err=True)
    for path in builder.replaced:
        click.echo(f"Warning: damaged in the previous backup, so it was copied again: {path}", err=True)
    tree = BlobTree(generation / BLOBS)
    for path, blob in builder.lost:
        is_rescued = blob.id in builder.rescued
        state = "intact copy kept from an earlier backup" if is_rescued else tree.describe_loss(blob.id)
        click.echo(f"{state}: {path}", err=True)


def _verify(directory: Path) -> int:
    """Run ``--verify``, and return the exit status."""
    try:
        if verify_backups(directory, wall_clock()):
            return 0
        problem = "the problems listed above were found; check the disk, and create a new backup"
    except NoBackup as error:
        problem = str(error)
    except OSError as error:
        problem = os_error_text(error)
    click.echo(f"callfs backup: {problem}", err=True)
    return FAILURE_STATUS


async def _write_metadata(store: IMetadataStore, builder: BackupBuilder) -> None:
    """Export the metadata. Retry if the store cannot provide a consistent snapshot and was modified meanwhile."""
    for attempt in range(1, _MAX_ATTEMPTS + 1):
        builder.metadata_file.unlink(missing_ok=True)
        try:
            with open_output(os.fspath(builder.metadata_file)) as stream:
                await export_metadata(store, stream.write, wall_clock(), lambda _count: None)
            return
        except MetadataUnavailable:
            if attempt == _MAX_ATTEMPTS:
                raise
