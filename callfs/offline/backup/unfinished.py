"""The directory in which a backup is assembled, from locking it to giving it its final name."""

import errno
import fcntl
import os
import shutil
import threading
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path

import msgspec

from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.encryption.files import key_of, name_in
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError, KeysUnusable
from callfs.fs.changes.position import exported_record
from callfs.metadata.export.copy_store import export_metadata
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import NO_ENCRYPTION, Encryption
from callfs.offline.backup.concurrent_check import ConcurrentCheck
from callfs.offline.backup.downloads import Download, measure
from callfs.offline.backup.schedule import VerificationSchedule
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import Inventory
from callfs.offline.continuity import Copy, place
from callfs.offline.durability import sync_tree
from callfs.offline.generation import (
    IDENTITY,
    MANIFEST,
    METADATA,
    SECRETS,
    UNFINISHED,
    About,
    BackupEncryption,
    Periods,
    backups_of,
    generations,
    history,
    name_for,
    version_for,
)
from callfs.offline.keys import NO_KEYS, BackupKeys, confirm_backup, confirm_store, read_encryption
from callfs.offline.reporting import CommandFailed, Total
from callfs.offline.saved_secrets import SavedSecrets
from callfs.offline.saved_settings import SettingsOrder, settings_digest
from callfs.runtime.disk_check import DiskNotMounted, require_disk
from callfs.runtime.disk_space import free_bytes, is_disk_full_error
from callfs.runtime.durable_files import make_directories, sync_directory
from callfs.runtime.file_owner import copy_owner
from callfs.runtime.file_status import exists, is_directory, is_symlink, matching

_PREFETCH_DIRECTORY = "early"
"""The directory for blobs that are collected before the metadata export shows which ones are referenced."""
_LOCK = f"{UNFINISHED}.lock"
"""The lock file for a backup in progress. It is outside the directory, which SMB cannot rename with a file open."""


class NoRoom(OSError):
    """A backup's downloads, which need ``needed_bytes``, do not fit on its disk."""

    def __init__(self, directory: Path, needed_bytes: int) -> None:
        super().__init__(errno.ENOSPC, os.strerror(errno.ENOSPC), str(directory))
        self.needed_bytes = needed_bytes


class UnfinishedBackup:
    """
    The base class of the builders of backups. Its methods block, except the coroutines.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` if there is none.
    :param instance_id: this node's ID, or :data:`callfs.offline.generation.CLUSTER`.
    :ivar inventory: the files in the exported metadata. A subclass must scan it completely.
    :ivar keys: the keys of the backup, from :meth:`confirm_keys`.
    :ivar saved: the distinct blobs in the backup.
    :ivar unread: those among them that were linked from the previous backup after checking only their size.
    :ivar verify_every: the number of backups that together read all unchanged blobs.
    :ivar includes_s3: whether content that is only in S3 is saved too.
    :ivar excludes_s3: whether the owner has chosen to omit it.
    :ivar unsaved_s3_bytes: the room that this content would have needed, if it is omitted for lack of that.
    :ivar undecided: see :class:`About`, which gets ``s3`` only if the backup omits something there.
    :ivar is_stand_in: see :class:`About`.
    :ivar secrets: the secrets to save.
    :ivar settings: the request to save the settings too.
    :ivar settings_error: why that has failed, if it has. The backup is completed without them.
    :ivar keep: the number of newest backups that the rotation keeps.
    :ivar periods: its calendar rules.
    :ivar read_copy: reads what decides the backup's line. Without it, the backup has none.
    :ivar copy: its result, from just before the export.
    :ivar takes_over: whether the backup's line becomes the owner in any case.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        self.unfinished = directory / UNFINISHED
        self.metadata_file = self.unfinished / METADATA
        self.saved = Total("blob")
        self.unread = Total("unchanged blob")
        self.verify_every = 1
        self.includes_s3 = False
        self.excludes_s3 = False
        self.unsaved_s3_bytes = 0
        self.undecided: frozenset[str] = frozenset()
        self.is_stand_in = False
        self.secrets: SavedSecrets | None = None
        self.settings: SettingsOrder | None = None
        self.settings_error: Exception | None = None
        self.keep = 0
        self.periods = Periods()
        self.read_copy: Callable[[], Awaitable[Copy]] | None = None
        self.copy: Copy | None = None
        self.takes_over = False
        self._lock: int | None = None
        self._check = ConcurrentCheck(self.unfinished)
        self._counting = threading.Lock()
        self._directory = directory
        self._root = root
        self._instance_id = instance_id
        self._use(NO_ENCRYPTION, NO_KEYS)

    def _use(self, encryption: Encryption, keys: BackupKeys) -> None:
        self._encryption, self.keys = encryption, keys
        self.inventory = Inventory(self.unfinished, self._instance_id, keys)
        self.inventory.earlier_check = self._check.result
        self._blobs = keys.blobs(self.unfinished)
        self._prefetched = keys.blobs(self.unfinished, _PREFETCH_DIRECTORY)

    async def confirm_keys(self, store: IMetadataStore, keys: Keyring) -> None:
        """
        Encrypt the backup with the store's active key, if it has one. Call this first.

        :raises KeysUnusable: a key of the store is missing or wrong.
        """
        encryption = await confirm_store(keys, store)
        self._use(encryption, BackupKeys(keys, encryption.active))

    async def export(self, store: IMetadataStore, at: int) -> None:
        """
        Export the metadata.

        :raises CommandFailed: the store's keys have changed since :meth:`confirm_keys`.
        """

        def check(exported: Encryption) -> None:
            if exported != self._encryption:
                self._abandon()

        position = None
        if self.read_copy is not None:
            self.copy = await self.read_copy()
            position = exported_record(self.copy.position)
        with self.keys.create(self.metadata_file) as stream:

            def write(lines: bytes) -> None:
                stream.write(lines)
                if not self._encryption.fingerprints:
                    self._check.observe(lines)

            await export_metadata(store, write, at, lambda _count: None, None, check, position)

    async def check_encryption(self, store: IMetadataStore) -> None:
        """Raise :class:`CommandFailed` if this backup is plaintext, but encryption has been enabled meanwhile."""
        with suppress(CallFSError):  # the backup is true to its export, and must not depend on the store any longer
            if not self.keys.number and (await read_encryption(store)).active:
                self._abandon()

    def _abandon(self) -> None:
        if not self.keys.number:
            shutil.rmtree(self.unfinished, ignore_errors=True)
        raise CommandFailed(
            "the store's encryption was changed during the backup; run it again. Nothing was backed up"
        )

    def discard(self) -> None:
        """
        Remove the remains of an interrupted backup.

        :raises BackupInProgress: another process is creating a backup in this directory.
        """
        try:
            self._acquire_lock()
        except OSError as error:
            if not is_disk_full_error(error):  # without a lock file, no backup is in progress
                raise
        shutil.rmtree(self.unfinished, ignore_errors=True)
        self.close()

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
        return list(map(self._tree_of, reversed(history(self._directory, self._instance_id))))

    def _tree_of(self, generation: Path) -> BlobTree:
        try:
            return confirm_backup(self.keys.keyring, generation).blobs(generation)
        except KeysUnusable:
            return BlobTree(self.unfinished / "empty")  # its blobs would seem damaged, or be inherited unread

    def _is_due(self, name: str) -> bool:
        """Return whether a blob must be read, because of the schedule or because its key has changed."""
        stored = self._blobs.name_of(name)
        return self._schedule.is_due(stored) or self._earlier[0].name_of(name) != stored

    def _inherit(self, name: str, size: int) -> bool:
        """Link a blob from the previous backup without reading it, unless it is due or has the wrong size."""
        if self._is_due(name) or not self._earlier[0].has(name, size):
            return False
        if is_linked := self._blobs.link(name, self._earlier[0].location(name)):
            with self._counting:
                self.unread.add(size)
        return is_linked

    def _check_room(self, downloads: Iterable[Download]) -> None:
        """
        Leave out the content that is only in S3 if the disk has no room for all downloads.

        :raises NoRoom: it has no room for the others either.
        """
        if not os.statvfs(self.unfinished).f_blocks:
            return  # some FUSE file systems report no sizes
        sizes, free = measure(downloads), free_bytes(self.unfinished)
        if sizes.from_disks > free:
            raise NoRoom(self.unfinished, sizes.from_disks + sizes.from_s3)
        if sizes.from_disks + sizes.from_s3 > free:
            self.includes_s3, self.unsaved_s3_bytes = False, sizes.from_s3

    def _acquire_lock(self) -> None:
        try:
            require_disk(self._directory, self._root, remember=True)
        except DiskNotMounted as error:
            raise CommandFailed(f"{error}. Nothing was backed up") from None
        if not exists(self._directory):
            if not is_directory(self._directory.parent):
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
            if not is_directory(leftover):
                leftover.unlink()
            elif leftover != self._prefetched.directory:
                shutil.rmtree(leftover)
        usable = {*self.keys.keyring.confirmed, self.keys.number}  # plaintext only in a plaintext backup
        for leftover in matching(self._prefetched.directory, "*/*"):
            if key_of(name_in(leftover)) not in usable and not is_directory(leftover):
                leftover.unlink()
        self._schedule = VerificationSchedule(self._directory, self._instance_id, self.verify_every)

    def _publish(self, store_id: str, at: int) -> Path:
        """Make the backup durable, rename it to its final name, and return its path."""
        shutil.rmtree(self._prefetched.directory, ignore_errors=True)
        self._schedule.finish()
        earlier = history(self._directory, self._instance_id).values()
        fingerprints, entries = self._encryption.fingerprints, self.inventory.reader.counts.inodes
        if self.settings is not None:
            try:
                self.settings.save(self.unfinished, self.keys)
            except (CommandFailed, PermissionError) as error:
                self.settings_error = error
        about = About(
            instance_id=self._instance_id,
            store_id=store_id,
            at=at,
            sequence=1 + max((each.sequence for each in earlier), default=0),
            follows_at=max((each.at for each in earlier), default=0),
            includes_s3=self.includes_s3,
            excludes_s3=self.excludes_s3,
            undecided=tuple(sorted(self.undecided if self.inventory.in_s3 else self.undecided - {"s3"})),
            is_stand_in=self.is_stand_in,
            keep=self.keep,
            periods=self.periods,
            version=version_for(self._instance_id, bool(fingerprints)),
            metadata_crc32=None if self.inventory.damaged else self.inventory.crc32,
            settings_sha256=settings_digest(self.unfinished) or msgspec.UNSET,
            encryption=BackupEncryption(fingerprints, self.keys.number, entries) if fingerprints else msgspec.UNSET,
        )
        if self.copy is not None:
            about = place(about, self.copy, list(backups_of(self._directory, store_id).values()), self.takes_over)
        (self.unfinished / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(about)) + b"\n")
        if self.secrets is not None:
            with self.keys.create(self.unfinished / SECRETS) as file:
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
    if is_symlink(path):
        path.unlink()
    elif is_directory(path):
        for each in path.iterdir():
            remove_symlinks(each)
