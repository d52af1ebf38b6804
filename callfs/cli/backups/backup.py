"""``callfs backup``: the names and the bytes of one node, as they were at one instant, while its daemon serves."""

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

from callfs.backends.localfs.held import BackupUnderWay, deleted_blobs_held
from callfs.backends.localfs.identity import Identity, format_identity
from callfs.backends.localfs.root import RootFolder
from callfs.cli.backups.blob_tree import BlobTree, sync_disk
from callfs.cli.backups.generation import (
    ABOUT,
    BLOBS,
    IDENTITY,
    METADATA,
    UNFINISHED,
    About,
    blobs_of,
    generations,
)
from callfs.cli.metadata import CommandFailed, run_with_store
from callfs.cli.metadata_file import Batches, opened, written
from callfs.cli.options import config_option, config_path, loaded_configuration
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.errors import MetadataUnavailable
from callfs.metadata.copy_store import export_metadata
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import S3Placement
from callfs.runtime.file_owner import give_owner

_EARLY = "early"
"""Bytes that were gathered before it was known which of them have a name."""
_BOOT = "boot"
"""Says since when the machine has been up."""
_LOCK = f"{UNFINISHED}.lock"
"""Locked as long as a backup is being made. It is beside the folder, which SMB doesn't rename with a file open."""
_ATTEMPTS = 5


class Making:
    """
    Makes one backup: :meth:`gather`, then the names, then :meth:`collect` and :meth:`finish`. Its methods block.

    :param folder: where all backups are.
    :param root: the root folder; ``None`` on a node without a local disk.
    :param instance_id: this node.
    :ivar lost: the paths of files whose bytes aren't on the disk.
    :ivar rescued: how many of these blobs earlier backups have, and so this one, too.
    :ivar in_s3: how many files have all their bytes in S3.
    """

    def __init__(self, folder: Path, root: Path | None, instance_id: str) -> None:
        self.unfinished = folder / UNFINISHED
        self.names = self.unfinished / METADATA
        self.lost: list[str] = []
        self.rescued = 0
        self.in_s3 = 0
        self._lock: int | None = None
        self._folder = folder
        self._root = root
        self._instance_id = instance_id
        self._blobs = BlobTree(self.unfinished / BLOBS)
        self._early = BlobTree(self.unfinished / _EARLY)

    def gather(self) -> None:
        """
        Take the blobs that are there now: most will have a name, and the second look is quick then.

        :raises BackupUnderWay: another process makes a backup in this folder.
        """
        self._take_turn()
        self._begin()
        if self._root is None:
            return
        there = BlobTree(self._root / BLOBS)
        before = self._earlier[:1]
        for blob_id in there.ids():
            self._early.take(blob_id, [tree.path(blob_id) for tree in (*before, there)])

    def close(self) -> None:
        """Let others make backups in the folder."""
        if self._lock is not None:
            (self._folder / _LOCK).unlink(missing_ok=True)
            os.close(self._lock)
            self._lock = None

    @cached_property
    def _earlier(self) -> list[BlobTree]:
        """The blobs of this node's earlier backups, the newest first."""
        return [BlobTree(each / BLOBS) for each in reversed(generations(self._folder, self._instance_id))]

    def _take_turn(self) -> None:
        if not self._folder.exists():
            self._folder.mkdir(mode=0o700, parents=True)
            give_owner(self._folder, self._root or self._folder.parent)
        path = self._folder / _LOCK
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        if not _locked(lock, path):
            os.close(lock)
            raise BackupUnderWay(
                f"another backup is being made in {self._folder}: begin this one when that has ended"
            )
        self._lock = lock
        give_owner(path, self._folder)

    def _begin(self) -> None:
        _remove_links(self.unfinished)
        # Copies that a killed backup has left are whole, unless the machine went down before they were on the disk.
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        marker = self.unfinished / _BOOT
        if not marker.exists() or marker.read_text() != boot:
            with suppress(FileNotFoundError):
                shutil.rmtree(self.unfinished)
            self.unfinished.mkdir(mode=0o700)
            give_owner(self.unfinished, self._folder)
            marker.write_text(boot)
            give_owner(marker, self._folder)
        for blob_id in list(self._blobs.ids()):
            self._early.take(blob_id, [self._blobs.path(blob_id)])
        shutil.rmtree(self._blobs.folder, ignore_errors=True)

    def collect(self, held: Path | None) -> None:
        """
        Give each blob that a file has its place in the backup.

        :param held: where blobs are that were deleted since the names were written.
        """
        with opened(str(self.names)) as stream:
            batches = Batches(stream)
            while records := batches.next():
                for record in records:
                    if isinstance(record, InodeRecord) and record.inode.blob is not None:
                        stored = record.inode.blob.stored()
                        self.in_s3 += bool(stored) and all(isinstance(e.placement, S3Placement) for e in stored)
                        self._collect_blobs(record, held)

    def _collect_blobs(self, record: InodeRecord, held: Path | None) -> None:
        if self._root is None:
            return
        for each in blobs_of(record, self._instance_id):
            sources = [self._early.path(each.id), BlobTree(self._root / BLOBS).path(each.id)]
            sources += [] if held is None else [held / each.id]
            if not self._blobs.take(each.id, sources, each.size):
                self.lost.append(record.inode.path)
                # The backups that have it go one day, and it would go with them.
                earlier = [tree.path(each.id) for tree in self._earlier]
                self.rescued += self._blobs.take(each.id, earlier, each.size)

    def finish(self, store_id: str, identity: Identity | None, at: int) -> Path:
        """
        Make the backup durable, and give it its name.

        :param at: when it was begun.
        :return: where it is.
        """
        shutil.rmtree(self._early.folder, ignore_errors=True)
        about = About(instance_id=self._instance_id, store_id=store_id, at=at)
        (self.unfinished / ABOUT).write_bytes(msgspec.json.format(msgspec.json.encode(about)) + b"\n")
        if identity is not None:
            (self.unfinished / IDENTITY).write_bytes(format_identity(identity))
        for made in (ABOUT, IDENTITY, METADATA):
            with suppress(FileNotFoundError):
                give_owner(self.unfinished / made, self._folder)
        sync_disk(self.unfinished)
        name = datetime.fromtimestamp(at / 1_000_000, UTC).strftime("%Y-%m-%dT%H%M%SZ")
        taken = {generation.name for generation in generations(self._folder)}
        number = 1
        while (final := name if number == 1 else f"{name}-{number}") in taken:
            number += 1
        self.unfinished.rename(self._folder / final)
        (self._folder / final / _BOOT).unlink()
        sync_disk(self._folder)
        self.close()
        return self._folder / final


def _locked(descriptor: int, path: Path) -> bool:
    """Lock an open file; whether no other process has done so, or has just taken it away."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        # Some network file systems have no locks.
        return True
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(descriptor), path.stat())
    return False


def _remove_links(path: Path) -> None:
    """Remove the symbolic links in a tree: a backup makes none, and would write and delete where they lead."""
    if path.is_symlink():
        path.unlink()
    elif path.is_dir():
        for each in path.iterdir():
            _remove_links(each)


def drop_old(folder: Path, keep: int, instance_id: str) -> int:
    """Remove all backups of a node but the newest ``keep``; how many went."""
    old = generations(folder, instance_id)[:-keep]
    for generation in old:
        # Half of one must not be taken for a whole.
        going = generation.with_name(f"{generation.name}.going")
        generation.rename(going)
    for going in folder.glob("*.going"):
        shutil.rmtree(going, ignore_errors=True)
    return len(old)


@click.command()
@config_option
@click.option("--keep", type=click.IntRange(min=1), default=7, show_default=True, help="How many backups stay.")
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
def backup(folder: Path, keep: int) -> None:
    """
    Back this node up into a new folder in DIR, while its daemon serves.

    Each backup is whole by itself: all names, and the bytes on this node's disk. What the backup before has already
    is linked, not copied; so are the files of the root folder when DIR is on the same disk, which helps against
    mistakes, and not against the loss of the disk. What is in S3 stays there. Each node with a disk needs a backup
    of its own. Run it as the daemon's user.

    Exit status: 0 all is saved, 1 failure, or files whose bytes are lost, 2 wrong usage or configuration.
    """
    config: Config = loaded_configuration(config_path(), warn=False).config

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        async def in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
            return await deferToThreadPool(reactor, pool, function, *arguments)

        at = wall_clock()
        root = config.backend.localfs_root_path
        identity = None if root is None else RootFolder(root, secrets.token_bytes).identity()
        if root is not None and identity is None:
            raise CommandFailed(
                f"{root} isn't the root folder of a node that has run: is its disk mounted? Nothing was backed up"
            )
        await store.open(expected_id=None if identity is None else identity.store_id)
        instance_id = config.instance_discovery.instance_id
        making = Making(folder, root, instance_id)
        try:
            await in_thread(making.gather)
            with nullcontext() if root is None else deleted_blobs_held(root) as held:
                await _write_names(store, making)
                await in_thread(making.collect, held)
        except BackupUnderWay as error:
            raise CommandFailed(str(error)) from error
        done = await in_thread(making.finish, store.store_id, identity, at)
        dropped = await in_thread(drop_old, folder, keep, instance_id)
        click.echo(f"Backed up to {done}." + (f" {dropped} older removed." if dropped else ""))
        if making.in_s3:
            click.echo(f"{making.in_s3} files have their bytes in S3 alone, and those aren't in it.")
        if making.lost:
            rescued = (
                f". Earlier backups have the bytes of {making.rescued}, and so has this one: "
                "'callfs restore' brings them back"
            )
            raise CommandFailed(
                f"the bytes of {len(making.lost)} files aren't on the disk, {making.lost[0]} among them: "
                f"'callfs fsck' lists them{rescued if making.rescued else ''}. All else is saved"
            )

    run_with_store("backup", job, read_only=True)


async def _write_names(store: IMetadataStore, making: Making) -> None:
    """Write all names; a store that can't keep a view of an instant is asked again when something was changed."""
    for attempt in range(1, _ATTEMPTS + 1):
        making.names.unlink(missing_ok=True)
        try:
            with written(os.fspath(making.names)) as stream:
                await export_metadata(store, stream.write, wall_clock(), lambda _count: None)
            return
        except MetadataUnavailable:
            if attempt == _ATTEMPTS:
                raise
