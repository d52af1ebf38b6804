"""
One consistent backup of the metadata and of the content on all nodes' disks.

A lease pauses garbage collection from before the metadata export until the content has been fetched. The backup has
one copy of each replicated file and k shards of each erasure-coded file. Blobs are named by their SHA-256, so
relocating a file does not make the next backup fetch it again. An encrypted backup uses an HMAC of it instead.
"""

import os
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from functools import cached_property, partial
from itertools import islice
from pathlib import Path

from twisted.internet.defer import DeferredLock
from twisted.internet.task import LoopingCall

from callfs.backends.interfaces import BlobArchived, BlobDamaged, BlobMissing
from callfs.errors import CallFSError, ContentLost, ServiceUnavailable
from callfs.jobs.backup_lease import BACKUP_LEASES, RENEW_SECONDS, release_lease, renew_lease
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import INLINE, BlobRef, Inode, LocalPlacement, Placement, S3Placement
from callfs.offline.backup.downloads import Download, is_in_any
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.blob_tree import BlobTree, Digest, by_digest
from callfs.offline.catalog import File, Inventory, blobs_needed
from callfs.offline.generation import CLUSTER, history
from callfs.offline.reporting import CommandFailed
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.file_status import exists
from callfs.runtime.in_flight import map_in_order
from callfs.storage.context import StorageContext

SetLease = Callable[[str, bool], Awaitable[None]]
"""A function that renews (``True``) or releases (``False``) the lease with a name. It raises ``CallFSError``."""

_PAGE_SIZE = 1000
_CONCURRENT_FILES = 8
_CHUNK_BYTES = 1 << 20


class LeaseRefused(CommandFailed):
    """Garbage collection cannot be paused, for example because the daemon is not running."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"cannot pause garbage collection, so nothing was backed up: {reason}. To back up a stopped node, use "
            "--this-node"
        )
        self.reason = reason


class ClusterBackup(UnfinishedBackup):
    """
    The builder of one cluster backup.

    :param context: provides the open store, which may be read-only, and the backends and peers.
    :param directory: the directory that contains all backups.
    :param set_lease: writes the lease. By default it is written to the context's store.
    :ivar shares_node_backup: whether blobs may be linked from this node's own backup. That backup must not be
        linked to the data directory.
    :ivar lost: the paths of the files whose content is not in the backup.
    :ivar archived: the storage class of each file with an archived copy or shard, by path.
    :ivar damaged: the paths and locations of the copies and shards that are marked as damaged or proved to be.
    :ivar unreachable: the locations that did not respond.
    """

    def __init__(
        self, context: StorageContext, directory: Path, set_lease: SetLease | None = None, includes_s3: bool = False
    ) -> None:
        super().__init__(directory, None, CLUSTER)
        self.includes_s3 = includes_s3
        self.shares_node_backup = False
        self.lost: list[str] = []
        self.archived: dict[str, str] = {}
        self.damaged: list[tuple[str, Placement]] = []
        self.unreachable: set[Placement] = set()
        self._replaced: set[str] = set()
        self._context = context
        self._set_lease = set_lease or self._write_lease
        self._digest_locks: defaultdict[int, DeferredLock] = defaultdict(DeferredLock)

    @property
    def replaced(self) -> int:
        """The number of damaged blobs in the previous backup."""
        return len(self._replaced)

    async def create(self) -> Path:
        """
        Create the backup and return its path. It is complete unless :attr:`lost` has entries.

        :raises callfs.backends.localfs.backup_hold.BackupInProgress: another process uses the directory.
        :raises CommandFailed: the directory is unusable, or the store does not have the lease.
        :raises LeaseRefused: the lease cannot be acquired.
        :raises callfs.errors.CallFSError: the store is unavailable.
        :raises callfs.errors.KeysUnusable: the context lacks a key of the store.
        :raises OSError: the backup cannot be written.
        """
        context = self._context
        await self.confirm_keys(context.metadata, context.keys)
        with closing(self):
            # This can take hours, during which the nodes must be able to free space.
            await context.jobs.run(self._reuse_previous)
            async with self._lease():
                at = context.now()
                await self.export(context.metadata, at)
                await context.jobs.run(self._check_room, self._downloads())
                files = self.inventory.stored_files(self.includes_s3)
                while page := await context.jobs.run(lambda: list(islice(files, _PAGE_SIZE))):
                    await self._add_files(page)
            self.lost += self.inventory.damaged
            await self.check_encryption(context.metadata)
            path: Path = await context.jobs.run(self._publish, context.metadata.store_id, at)
            return path

    def _reuse_previous(self) -> None:
        """Collect the intact blobs of an interrupted backup, and those of the previous one that are due."""
        self._begin()
        for digest in self._prefetched.digests():
            leftover = self._prefetched.path(digest.id)
            is_inherited = not self._is_due(digest.id) and os.path.lexists(self._earlier[0].location(digest.id))
            if is_inherited or not self._prefetched.is_intact(digest):
                leftover.unlink()
        for previous in self._earlier[: self._has_same_key()]:
            for digest in previous.digests():
                if self._schedule.is_due(digest.id) and not exists(self._prefetched.path(digest.id)):
                    self._verify_previous(digest, self._prefetched)

    def _downloads(self) -> Iterator[Download]:
        """Yield the blobs that no earlier backup provides."""
        inventory, key = Inventory(self.unfinished, CLUSTER, self.keys), self.keys.number
        shared = self._node_backup if self.shares_node_backup else []
        for file in inventory.skim():
            is_only_in_s3 = inventory.is_only_in_s3(file)
            if file.content.placement == INLINE or (is_only_in_s3 and not self.includes_s3):
                continue
            trees = [self._prefetched, *shared, *(self._earlier if is_only_in_s3 else self._earlier[:1])]
            blobs = file.content.stored_blobs()
            absent = [
                blob
                for blob in blobs
                if not is_in_any(trees, blob, key) and not any(each.has(blob.id, blob.size) for each in shared)
            ]
            missing = blobs_needed(file.content) - (len(blobs) - len(absent))
            yield from (Download(blob, is_only_in_s3) for blob in absent[: max(0, missing)])

    def _has_same_key(self) -> bool:
        """Return whether there is a previous backup whose blobs have the names that they get in this one."""
        return bool(self._earlier) and self._earlier[0].key == self.keys.number

    def _verify_previous(self, digest: Digest, target: BlobTree) -> bool:
        """Add a blob of the previous backup to a tree if it is intact, and return whether it is."""
        if target.add_verified(digest, [self._earlier[0].path(digest.id)]):
            return True
        self._replaced.add(digest.id)
        self._schedule.note_damage()
        return False

    @asynccontextmanager
    async def _lease(self) -> AsyncIterator[None]:
        name = self._context.token_bytes(16).hex()

        @returns_deferred
        async def attempt(is_held: bool) -> None:
            # A lease that expires can only make content unavailable, and those files are reported.
            with suppress(CallFSError):
                await self._set_lease(name, is_held)

        try:
            await self._set_lease(name, True)
        except ServiceUnavailable as error:
            raise LeaseRefused(str(error)) from None
        renewal = LoopingCall(attempt, True)
        renewal.clock = self._context.clock
        renewal_ended = renewal.start(RENEW_SECONDS, now=False)
        try:
            # An older view of the metadata could reference blobs that were deleted before the lease began.
            if await BACKUP_LEASES.read(self._context.metadata, name) is None:
                raise CommandFailed(
                    "the metadata that this command reads is outdated, or is not the daemon's; use the daemon's "
                    "configuration and environment, and try again. Nothing was backed up"
                )
            yield
        finally:
            renewal.stop()
            await renewal_ended
            await attempt(False)

    async def _write_lease(self, name: str, is_held: bool) -> None:
        await (renew_lease if is_held else release_lease)(self._context.metadata, name, self._context.now())

    async def _add_files(self, files: list[File]) -> None:
        async def add(file: File) -> None:
            if not await self._add_file(file.inode, file.path):
                self.lost.append(file.path)

        # This ends only after all files in flight, so none is written after the directory is unlocked.
        await map_in_order(files, add, _CONCURRENT_FILES)

    async def _add_file(self, inode: Inode, path: str) -> bool:
        """Add enough blobs to restore a file, and return whether that was possible."""
        assert inode.blob is not None
        missing, marked = blobs_needed(inode.blob), damaged_ids(inode)
        candidates = sorted(inode.blob.stored_blobs(), key=lambda blob: (blob.id in marked, self._cost(blob)))
        self.damaged += [(path, blob.placement) for blob in candidates if blob.id in marked]
        for source in (
            partial(self._take_previous, bool(marked)),
            self._take_from_node_backup,
            self._take_earlier_object,
            self._fetch,
            self._take_earlier,
        ):
            for blob in list(candidates):
                # Files with the same content share a blob, which only one of them may add.
                async with self._digest_locks[blob.sha256[0]]:
                    is_present = self._blobs.has(blob.sha256.hex(), blob.size)
                    if not is_present and (is_present := await source(path, blob)):
                        self.saved.add(blob.size)
                if is_present:
                    candidates.remove(blob)
                    if not (missing := missing - 1):
                        return True
        return False

    def _cost(self, blob: BlobRef) -> tuple[bool, bool, bool]:
        """Rank a source: this node's disk, other nodes, S3, and last the locations that have failed."""
        is_remote = self._context.own_backend(blob.placement) is None
        return blob.placement in self.unreachable, not isinstance(blob.placement, LocalPlacement), is_remote

    async def _take_previous(self, is_endangered: bool, _path: str, blob: BlobRef) -> bool:
        """Take a blob from :meth:`_reuse_previous`, or one that is not due from the previous backup."""
        digest = by_digest(blob)

        def take() -> bool:
            if self._blobs.move_from(self._prefetched, digest.id):
                return True
            if self._is_due(digest.id) or not os.path.lexists(self._earlier[0].location(digest.id)):
                return False
            is_inherited = not is_endangered and self._inherit(digest.id, blob.size)
            return is_inherited or self._verify_previous(digest, self._blobs)

        is_taken: bool = await self._context.jobs.run(take)
        return is_taken

    @cached_property
    def _node_backup(self) -> list[BlobTree]:
        """The last backup of this node alone, if it precedes the first one of the cluster."""
        if self._earlier:
            return []
        context = self._context
        found = history(self._directory, context.settings.instance_id, context.metadata.store_id)
        return [self._tree_of(each) for each in list(found)[-1:]]

    async def _take_from_node_backup(self, _path: str, blob: BlobRef) -> bool:
        """Share a blob with the backups from before the cluster, so that their disk needs no room for another."""
        if not self.shares_node_backup or not self._node_backup:
            return False
        names = (blob.id, blob.sha256.hex())
        sources = [tree.path(name) for tree in self._node_backup for name in names]
        return await self._context.jobs.run(self._blobs.add_verified, by_digest(blob), sources) is not None

    async def _take_earlier_object(self, path: str, blob: BlobRef) -> bool:
        """Avoid the download of an object that only the previous backup has omitted."""
        return isinstance(blob.placement, S3Placement) and await self._take_earlier(path, blob)

    async def _take_earlier(self, _path: str, blob: BlobRef) -> bool:
        sources = [tree.path(blob.sha256.hex()) for tree in self._earlier[self._has_same_key() :]]
        return await self._context.jobs.run(self._blobs.add_verified, by_digest(blob), sources) is not None

    async def _fetch(self, path: str, blob: BlobRef) -> bool:
        """Download a blob, and add it if it is intact."""
        jobs = self._context.jobs
        try:
            with self._blobs.creating(blob.sha256.hex()) as file:
                with closing(await (await self._context.backend_at(blob.placement)).open(blob.id)) as reader:
                    offset = 0
                    while offset < reader.size and (chunk := await reader.read(offset, _CHUNK_BYTES)):
                        offset += len(chunk)
                        await jobs.run(file.write, chunk)
                await jobs.run(file.close)
                if await jobs.run(self._blobs.adopt, by_digest(blob), Path(file.name)):
                    return True
        except BlobMissing, BlobDamaged, ContentLost:
            pass
        except BlobArchived as error:
            self.archived[path] = error.storage_class
            return False
        except CallFSError:
            self.unreachable.add(blob.placement)
            return False
        self.damaged.append((path, blob.placement))
        return False
