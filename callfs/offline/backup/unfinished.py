"""The directory in which a backup is assembled, from locking it to giving it its final name."""

from __future__ import annotations

import fcntl
import os
import shutil
import threading
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import BinaryIO

import msgspec

from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.metadata.export.copy_store import export_metadata
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.backup.concurrent_check import ConcurrentCheck
from callfs.offline.backup.schedule import VerificationSchedule
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import Inventory
from callfs.offline.durability import sync_tree
from callfs.offline.generation import (
    BLOBS,
    CLUSTER,
    CLUSTER_VERSION,
    IDENTITY,
    MANIFEST,
    METADATA,
    NODE_VERSION,
    SECRETS,
    UNFINISHED,
    About,
    Periods,
    generations,
    history,
    name_for,
)
from callfs.offline.reporting import CommandFailed, Total
from callfs.offline.saved_secrets import SavedSecrets
from callfs.runtime.durable_files import make_directories, sync_directory
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.mounts import missing_mount

_PREFETCH_DIRECTORY = "early"
"""The directory for blobs that are collected before the metadata export shows which ones are referenced."""
_LOCK = f"{UNFINISHED}.lock"
"""The lock file for a backup in progress. It is outside the directory, which SMB cannot rename with a file open."""


class UnfinishedBackup:
    """
    The base class of the builders of backups. Its methods block, except :meth:`export`.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` if there is none.
    :param instance_id: this node's ID, or :data:`callfs.offline.generation.CLUSTER`.
    :ivar inventory: the files in the exported metadata. A subclass must scan it completely.
    :ivar saved: the distinct blobs in the backup.
    :ivar unread: those among them that were linked from the previous backup after checking only their size.
    :ivar verify_every: the number of backups that together read all unchanged blobs.
    :ivar includes_s3: whether content that is only in S3 is saved too.
    :ivar secrets: the secrets to save.
    :ivar periods: the calendar rules of the rotation, or ``None`` for those of the store's previous backup.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        self.unfinished = directory / UNFINISHED
        self.metadata_file = self.unfinished / METADATA
        self.inventory = Inventory(self.unfinished, instance_id)
        self.saved = Total("blob")
        self.unread = Total("unchanged blob")
        self.verify_every = 1
        self.includes_s3 = False
        self.secrets: SavedSecrets | None = None
        self.periods: Periods | None = None
        self._lock: int | None = None
        self._check = ConcurrentCheck(self.unfinished)
        self.inventory.earlier_check = self._check.result
        self._counting = threading.Lock()
        self._directory = directory
        self._root = root
        self._instance_id = instance_id
        self._blobs = BlobTree(self.unfinished / BLOBS)
        self._prefetched = BlobTree(self.unfinished / _PREFETCH_DIRECTORY)

    async def export(self, store: IMetadataStore, at: int) -> None:
        """Export the metadata."""
        with _create_private(self.metadata_file) as stream:

            def write(lines: bytes) -> None:
                stream.write(lines)
                self._check.observe(lines)

            await export_metadata(store, write, at, lambda _count: None)

    def close(self) -> None:
        """Release the lock on the backup directory."""
        self._check.close()
        if self._lock is not None:
            (self._directory / _LOCK).unlink(missing_ok=True)
            os.close(self._lock)
            self._lock = None

    @cached_property
    def _earlier(self) -> list[BlobTree]:
        """The blob trees of the earlier backups of this node or cluster, newest first."""
        return [BlobTree(each / BLOBS) for each in reversed(history(self._directory, self._instance_id))]

    def _inherit(self, name: str, size: int) -> bool:
        """Link a blob from the previous backup without reading it, unless it is due or has the wrong size."""
        if self._schedule.is_due(name) or not self._earlier[0].has(name, size):
            return False
        if is_linked := self._blobs.link(name, self._earlier[0].location(name)):
            with self._counting:
                self.unread.add(size)
        return is_linked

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
        """
        Lock and prepare the directory.

        :raises BackupInProgress: another process is creating a backup in this directory.
        :raises CommandFailed: the disk for the backups appears not to be mounted.
        """
        self._acquire_lock()
        remove_symlinks(self.unfinished)
        self.unfinished.mkdir(mode=0o700, exist_ok=True)
        copy_owner(self.unfinished, self._directory)
        # The blobs of an interrupted backup are reused. They are verified like all others, so a crash is harmless.
        for blob_id in self._blobs.names():
            self._prefetched.add_unverified(blob_id, [self._blobs.path(blob_id)])
        for leftover in self.unfinished.iterdir():
            if not leftover.is_dir():
                leftover.unlink()
            elif leftover != self._prefetched.directory:
                shutil.rmtree(leftover)
        self._schedule = VerificationSchedule(self._directory, self._instance_id, self.verify_every)

    def _publish(self, store_id: str, at: int) -> Path:
        """Make the backup durable, rename it to its final name, and return its path."""
        shutil.rmtree(self._prefetched.directory, ignore_errors=True)
        self._schedule.finish()
        earlier = history(self._directory, self._instance_id).values()
        inherited = next((each.periods for each in reversed(earlier) if each.store_id == store_id), Periods())
        about = About(
            instance_id=self._instance_id,
            store_id=store_id,
            at=at,
            sequence=1 + max((each.sequence for each in earlier), default=0),
            follows_at=max((each.at for each in earlier), default=0),
            includes_s3=self.includes_s3,
            version=CLUSTER_VERSION if self._instance_id == CLUSTER else NODE_VERSION,
            metadata_crc32=None if self.inventory.damaged else self.inventory.crc32,
            periods=self.periods or inherited,
        )
        (self.unfinished / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(about)) + b"\n")
        if self.secrets is not None:
            with _create_private(self.unfinished / SECRETS) as file:
                file.write(msgspec.json.encode(self.secrets) + b"\n")
        for filename in (SECRETS, MANIFEST, IDENTITY, METADATA):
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


def _create_private(path: Path) -> BinaryIO:
    return open(path, "xb", opener=partial(os.open, mode=0o600))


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


def remove_symlinks(path: Path) -> None:
    """Remove all symbolic links from a tree. A backup creates none, and would write and delete through them."""
    if path.is_symlink():
        path.unlink()
    elif path.is_dir():
        for each in path.iterdir():
            remove_symlinks(each)
