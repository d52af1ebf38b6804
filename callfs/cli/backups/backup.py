"""``callfs backup``: a point-in-time backup of one node's metadata and content, taken while its daemon runs."""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
from collections.abc import Callable
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Any

import click
import msgspec
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.backup_hold import BackupInProgress, hold_deleted_blobs
from callfs.backends.localfs.identity import Identity, format_identity
from callfs.backends.localfs.root import DataDirectory
from callfs.cli.backups.blob_tree import BlobTree, sync_disk
from callfs.cli.backups.generation import (
    BLOBS,
    IDENTITY,
    MANIFEST,
    METADATA,
    UNFINISHED,
    About,
    blobs_of,
    generations,
)
from callfs.cli.metadata.export_file import Batches, open_input, open_output
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.store_job import CommandFailed, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import MetadataUnavailable
from callfs.metadata.export.copy_store import export_metadata
from callfs.metadata.export.format import InodeRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import S3Placement
from callfs.runtime.file_owner import copy_owner

_PREFETCH_DIRECTORY = "early"
"""The directory for blobs that are collected before the metadata export shows which ones are referenced."""
_BOOT_ID_FILE = "boot"
"""The file that records the boot ID, so that a later run can detect a reboot."""
_LOCK = f"{UNFINISHED}.lock"
"""The lock file for a backup in progress. It is outside the directory, which SMB cannot rename with a file open."""
_MAX_ATTEMPTS = 5


class BackupBuilder:
    """
    The builder of one backup. Its methods block.

    Call :meth:`prefetch`, export the metadata, and then call :meth:`collect` and :meth:`finish`.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` on a node without a local disk.
    :param instance_id: this node's ID.
    :ivar lost: the paths of files whose content is missing from the disk.
    :ivar rescued: the number of those blobs that were taken from earlier backups instead.
    :ivar in_s3: the number of files whose content is stored only in S3.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        self.unfinished = directory / UNFINISHED
        self.metadata_file = self.unfinished / METADATA
        self.lost: list[str] = []
        self.rescued = 0
        self.in_s3 = 0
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
        """
        self._acquire_lock()
        self._begin()
        if self._root is None:
            return
        live = BlobTree(self._root / BLOBS)
        previous = self._earlier[:1]
        for blob_id in live.ids():
            self._prefetched.add(blob_id, [tree.path(blob_id) for tree in (*previous, live)])

    def close(self) -> None:
        """Release the lock on the backup directory."""
        if self._lock is not None:
            (self._directory / _LOCK).unlink(missing_ok=True)
            os.close(self._lock)
            self._lock = None

    @cached_property
    def _earlier(self) -> list[BlobTree]:
        """The blob trees of this node's earlier backups, newest first."""
        return [BlobTree(each / BLOBS) for each in reversed(generations(self._directory, self._instance_id))]

    def _acquire_lock(self) -> None:
        if not self._directory.exists():
            self._directory.mkdir(mode=0o700, parents=True)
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
        # Copies left by a killed backup are complete, unless the machine went down before they reached the disk.
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        marker = self.unfinished / _BOOT_ID_FILE
        if not marker.exists() or marker.read_text() != boot:
            with suppress(FileNotFoundError):
                shutil.rmtree(self.unfinished)
            self.unfinished.mkdir(mode=0o700)
            copy_owner(self.unfinished, self._directory)
            marker.write_text(boot)
            copy_owner(marker, self._directory)
        for blob_id in list(self._blobs.ids()):
            self._prefetched.add(blob_id, [self._blobs.path(blob_id)])
        shutil.rmtree(self._blobs.directory, ignore_errors=True)

    def collect(self, held: Path | None) -> None:
        """
        Add every blob that the exported metadata references to the backup.

        :param held: the directory that retains the blobs deleted since the metadata export.
        """
        with open_input(str(self.metadata_file)) as stream:
            batches = Batches(stream)
            while records := batches.next():
                for record in records:
                    if isinstance(record, InodeRecord) and record.inode.blob is not None:
                        stored = record.inode.blob.stored_blobs()
                        self.in_s3 += bool(stored) and all(isinstance(e.placement, S3Placement) for e in stored)
                        self._collect_blobs(record, held)

    def _collect_blobs(self, record: InodeRecord, held: Path | None) -> None:
        if self._root is None:
            return
        for each in blobs_of(record, self._instance_id):
            sources = [self._prefetched.path(each.id), BlobTree(self._root / BLOBS).path(each.id)]
            sources += [] if held is None else [held / each.id]
            if not self._blobs.add(each.id, sources, each.size):
                self.lost.append(record.inode.path)
                # Carry the blob forward. Otherwise it would be lost when the earlier backups are pruned.
                earlier = [tree.path(each.id) for tree in self._earlier]
                self.rescued += self._blobs.add(each.id, earlier, each.size)

    def finish(self, store_id: str, identity: Identity | None, at: int) -> Path:
        """
        Make the backup durable and rename it to its final name.

        :param at: the time at which the backup started.
        :return: the path of the backup.
        """
        shutil.rmtree(self._prefetched.directory, ignore_errors=True)
        about = About(instance_id=self._instance_id, store_id=store_id, at=at)
        (self.unfinished / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(about)) + b"\n")
        if identity is not None:
            (self.unfinished / IDENTITY).write_bytes(format_identity(identity))
        for filename in (MANIFEST, IDENTITY, METADATA):
            with suppress(FileNotFoundError):
                copy_owner(self.unfinished / filename, self._directory)
        sync_disk(self.unfinished)
        name = datetime.fromtimestamp(at / 1_000_000, UTC).strftime("%Y-%m-%dT%H%M%SZ")
        taken = {generation.name for generation in generations(self._directory)}
        number = 1
        while (final := name if number == 1 else f"{name}-{number}") in taken:
            number += 1
        self.unfinished.rename(self._directory / final)
        (self._directory / final / _BOOT_ID_FILE).unlink()
        sync_disk(self._directory)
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
    """Remove all but the newest ``keep`` backups of a node. Return the number removed."""
    old = generations(directory, instance_id)[:-keep]
    for generation in old:
        # Rename first, so that a partly deleted backup is not mistaken for a complete one.
        to_delete = generation.with_name(f"{generation.name}.going")
        generation.rename(to_delete)
    for to_delete in directory.glob("*.going"):
        shutil.rmtree(to_delete, ignore_errors=True)
    return len(old)


@click.command()
@config_option
@click.option("--keep", type=click.IntRange(min=1), default=7, show_default=True, help="Number of backups to keep.")
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def backup(folder: Path, keep: int) -> None:
    """
    Back up this node to a new directory in DIR while the daemon is running.

    Each backup is self-contained: it has all metadata and the content on this node's disk. Content that the
    previous backup already has is hard-linked instead of copied. If DIR is on the same disk as the data directory,
    the content is hard-linked from there too; such a backup protects against mistakes, but not against the loss of
    the disk.

    Content in S3 is not backed up. Each node with a disk needs its own backup. Run the command as the daemon's
    user.

    Exit status: 0 on success, 1 on failure or if the content of some files is lost, 2 on a usage or configuration
    error.
    """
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
                await in_thread(builder.collect, held)
        except BackupInProgress as error:
            raise CommandFailed(str(error)) from error
        done = await in_thread(builder.finish, store.store_id, identity, at)
        pruned = await in_thread(prune_backups, folder, keep, instance_id)
        click.echo(f"Backed up to {done}." + (f" Removed {pruned} older backup(s)." if pruned else ""))
        if builder.in_s3:
            click.echo(f"{builder.in_s3} files are stored only in S3; their content is not in the backup.")
        if builder.lost:
            rescued = (
                f". The content of {builder.rescued} of them was carried over from earlier backups, and 'callfs "
                "restore' recovers it"
            )
            raise CommandFailed(
                f"the content of {len(builder.lost)} files, including {builder.lost[0]}, is missing from the disk; "
                f"'callfs fsck' lists them{rescued if builder.rescued else ''}. Everything else was backed up"
            )

    run_with_store("backup", job, read_only=True)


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
