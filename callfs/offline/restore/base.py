"""The steps that the restores of node backups and of cluster backups share."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.errors import Conflict, KeysUnusable
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import NO_ENCRYPTION
from callfs.model import BlobRef, Instance, LocalPlacement, S3Placement
from callfs.offline.backup.verify import check_origin
from callfs.offline.catalog import File, Inventory
from callfs.offline.generation import OLDER_BACKUP_HINT, NoBackup, read_manifest
from callfs.offline.keys import confirm_backup, confirm_store
from callfs.offline.new_store import NewStore, with_hold
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.offline.restore.placement import NewPlacement
from callfs.offline.restore.target import PAGE_SIZE, UNRELATED_METADATA, RestoreTarget
from callfs.runtime.quantities import count_text
from callfs.storage.display import former_path


@dataclass(frozen=True)
class RestoreOptions:
    """
    The choices of the operator.

    :param deep: whether to verify existing content, and replace it if it is damaged.
    :param nodes: the nodes onto which a cluster backup is restored, if not all of its own.
    :param is_bucket_lost: whether the content that was in S3 is restored to the disks.
    """

    deep: bool = False
    nodes: frozenset[str] = frozenset()
    is_bucket_lost: bool = False


class Restore:
    """
    The base class for the restore of one stopped node.

    :param keys: the command's keys.
    :raises KeysUnusable: a key of the backup is missing or wrong.
    :ivar backup_keys: the confirmed keys of the backup.
    :ivar encryption: the state of the restored store, once that is known.
    :ivar has_imported: whether the metadata was restored, as opposed to kept.
    :ivar problems: why the result is incomplete. The details have been reported.
    """

    def __init__(
        self,
        store: IMetadataStore,
        environment: Environment,
        config: Config,
        generation: Path,
        options: RestoreOptions,
        keys: Keyring | None = None,
    ) -> None:
        self._keys = keys or Keyring()
        self.backup_keys = confirm_backup(self._keys, generation)
        self.encryption = NO_ENCRYPTION
        self.has_imported = False
        self.problems: list[str] = []
        self._store = store
        self._environment = environment
        self._in_thread = environment.in_thread
        self._report = environment.report
        self._config = config
        self._generation = generation
        self._options = options
        self._manifest = read_manifest(generation)
        self._inventory = self._scan()
        self._instance_id = config.instance_discovery.instance_id
        self._content = ClusterContent(generation, self._keys)
        self._has_bucket = config.backend.s3_bucket_name is not None
        self._is_bucket_lost = options.is_bucket_lost or (self._manifest.includes_s3 and not self._has_bucket)
        self._placement: NewPlacement | None = None

    @property
    def left_in_s3(self) -> int:
        """The number of the verified backup's files that are not restored, because the bucket should have them."""
        return 0 if self._is_bucket_lost else self._inventory.in_s3

    def _scan(self) -> Inventory:
        return Inventory(self._generation, self._manifest.instance_id, self.backup_keys)

    async def verify(self) -> None:
        """
        Verify the backup's metadata. Call this first. It changes nothing.

        :raises NoBackup: the backup is unusable.
        """
        try:
            await self._in_thread(deque, self._inventory.blob_files(), 0)
            check_origin(self._generation, self._manifest, self._inventory)
        except NoBackup as error:
            raise NoBackup(f"{error}. {OLDER_BACKUP_HINT}") from error

    def _place_on(self, nodes: Sequence[Instance]) -> None:
        """Choose the nodes of the restored store."""
        if self._is_bucket_lost or set(nodes) != set(self._inventory.instances):
            if not any(each.root_id for each in nodes):
                raise CommandFailed("no node has a data directory to restore the content to. Nothing was changed")
            self._placement = NewPlacement(nodes, not self._is_bucket_lost, self._has_bucket)

    def _own_blobs(self) -> Iterator[tuple[File, BlobRef]]:
        """Yield the blobs that belong on this node's disk according to the backup, each with its file."""
        for file in self._scan().blob_files():
            inode = file.inode if self._placement is None else self._placement.inode(file.inode)
            assert inode.blob is not None
            for blob in inode.blob.stored_blobs():
                if blob.placement == LocalPlacement(self._instance_id):
                    yield file, blob

    async def _live_blobs(self) -> AsyncIterator[list[tuple[File, BlobRef]]]:
        """Yield pages of the blobs that belong on this node's disk according to the open store."""
        after = ""
        while listed := await self._store.list_blobs(after, PAGE_SIZE, self._instance_id):
            files = [(await self._store.get_by_blob(blob.id), blob) for blob, path in listed if path]
            yield [
                (File(inode, await former_path(self._store, inode.path)), blob) for inode, blob in files if inode
            ]
            after = listed[-1][0].id

    async def _mark_encrypted(self, target: RestoreTarget) -> None:
        await self._in_thread(target.mark_encrypted, self._manifest.fingerprints | self.encryption.fingerprints)

    async def _restore_metadata(self, target: RestoreTarget | None) -> None:
        """Import the metadata, unless the open store already has it."""
        new = NewStore(self._store, self._environment, f"callfs restore {self._generation}")
        try:
            if self._store.store_id == self._manifest.store_id:
                self.encryption = await confirm_store(self._keys, self._store)
                await self._check_live_store()
                return
            await new.begin(required_feature=self._inventory.reader.required_feature)
        except (Conflict, CommandFailed, KeysUnusable) as error:
            if target is not None:
                target.abandon()
            if isinstance(error, KeysUnusable):
                raise
            raise CommandFailed(UNRELATED_METADATA if isinstance(error, Conflict) else str(error)) from error
        records = self._scan().records()
        if self._placement is not None:
            records = self._placement.records(records)
        has_blobs = target is not None and target.root.has_blobs()
        if has_blobs or self._has_bucket or self._inventory.in_s3 or len(self._inventory.instances) > 1:
            records = with_hold(records, self._environment.now(), self._config.backend.localfs_root_path)
        await new.fill(records, self._inventory.reader.counts.all)
        await new.finish(self._manifest.store_id)
        self.encryption = await confirm_store(self._keys, self._store)
        self.has_imported = True
        self._report_metadata()

    async def _check_live_store(self) -> None:
        """Refuse options that change the placement, unless an earlier run has applied them to this store."""
        advice = "needs an empty metadata store, but this one has its metadata. Nothing was changed"
        if self._options.nodes and self._options.nodes != {each.id for each in await self._store.instances()}:
            raise CommandFailed(f"--nodes {advice}")
        after = ""
        while self._options.is_bucket_lost and (page := await self._store.list_blobs(after, PAGE_SIZE)):
            if any(isinstance(blob.placement, S3Placement) for blob, _ in page):
                raise CommandFailed(f"--bucket-lost {advice}. To repair the files of a running node, use --path")
            after = page[-1][0].id

    def _report_metadata(self) -> None:
        inventory = self._inventory
        for path in inventory.damaged:
            self._report.warn(f"damaged (inline): {path}")
        if inventory.damaged:
            self.problems.append(
                f"the content of {count_text(len(inventory.damaged), 'inline file')} is damaged in the backup, as "
                "listed above. Start the node, and restore each from an older backup with --path"
            )
        if self.left_in_s3 and not self._has_bucket:
            self.problems.append(
                f"the content of {count_text(self.left_in_s3, 'file')} is only in S3, but no bucket is configured; "
                "set backend.s3_bucket_name"
            )
