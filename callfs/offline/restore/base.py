"""The steps that the restores of node backups and of cluster backups share."""

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.errors import Conflict, KeysUnusable, PeerUnavailable, S3Unusable
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import NO_ENCRYPTION
from callfs.model import BlobRef, Instance, LocalPlacement, Placement, S3Placement
from callfs.offline.backup.verify import check_origin
from callfs.offline.catalog import File, Inventory, needs_bucket
from callfs.offline.generation import OLDER_BACKUP_HINT, NoBackup, read_manifest
from callfs.offline.keys import confirm_backup, confirm_store
from callfs.offline.lineage import as_new_installation
from callfs.offline.new_store import NewStore, with_hold
from callfs.offline.reporting import CommandFailed, Environment
from callfs.offline.restore.bucket import BucketTarget, Entry
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.offline.restore.placement import NewPlacement
from callfs.offline.restore.target import PAGE_SIZE, UNRELATED_METADATA, RestoreTarget
from callfs.offline.source import seen_at_source
from callfs.runtime.in_flight import map_in_order
from callfs.runtime.quantities import count_text
from callfs.storage.display import former_path


@dataclass(frozen=True)
class RestoreOptions:
    """
    The choices of the operator.

    :param deep: whether to verify existing content, and replace it if it is damaged.
    :param nodes: the nodes onto which a cluster backup is restored, if not all of its own.
    :param is_bucket_lost: whether the bucket has lost its content. A new store with disks then gets it on those.
    """

    deep: bool = False
    nodes: frozenset[str] = frozenset()
    is_bucket_lost: bool = False


class Restore:
    """
    The base class for the restore of one stopped node.

    :param keys: the command's keys.
    :param bucket: the configured bucket, which gets the objects that it lacks.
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
        bucket: BucketTarget | None = None,
    ) -> None:
        self._bucket = bucket
        self._fills_bucket = False
        self._is_diskless = False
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
        return 0 if self._is_bucket_lost or self._fills_bucket else self._inventory.in_s3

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
        self._is_diskless = not any(each.root_id for each in nodes)
        if self._is_diskless:
            # Diskless nodes register when they start, and the former ones would be reported as down.
            self._placement = NewPlacement(nodes if self._config.raft_metadata else (), True, True)
        elif self._is_bucket_lost or set(nodes) != set(self._inventory.instances):
            self._placement = NewPlacement(nodes, not self._is_bucket_lost, self._has_bucket)

    def _own_blobs(self) -> Iterator[tuple[File, BlobRef]]:
        """Yield the blobs that belong on this node's disk according to the backup, each with its file."""
        return self._blobs_at(LocalPlacement(self._instance_id))

    def _blobs_at(self, placement: Placement) -> Iterator[tuple[File, BlobRef]]:
        for file in self._scan().blob_files():
            inode = file.inode if self._placement is None else self._placement.inode(file.inode)
            assert inode.blob is not None
            for blob in inode.blob.stored_blobs():
                if blob.placement == placement:
                    yield file, blob

    async def _live_blobs(self, in_bucket: bool = False) -> AsyncIterator[list[tuple[File, BlobRef]]]:
        """Yield pages of the blobs that the open store places on this node's disk, or in the bucket."""
        after, node = "", None if in_bucket else self._instance_id
        while listed := await self._store.list_blobs(after, PAGE_SIZE, node):
            blobs = [blob for blob, path in listed if path and isinstance(blob.placement, S3Placement) == in_bucket]
            files = await map_in_order(blobs, self._file_of)
            yield [(file, blob) for file, blob in zip(files, blobs, strict=True) if file is not None]
            after = listed[-1][0].id

    async def _file_of(self, blob: BlobRef) -> File | None:
        inode = await self._store.get_by_blob(blob.id)
        return None if inode is None else File(inode, await former_path(self._store, inode.path))

    async def _mark_encrypted(self, target: RestoreTarget) -> None:
        await self._in_thread(target.mark_encrypted, self._manifest.fingerprints | self.encryption.fingerprints)

    async def _restore_metadata(self, target: RestoreTarget | None) -> None:
        """Import the metadata, unless the open store already has it, and restore the bucket's objects."""
        new = NewStore(self._store, self._environment, f"callfs restore {self._generation}")
        try:
            if self._store.store_id == self._manifest.store_id:
                self.encryption = await confirm_store(self._keys, self._store)
                await self._repair_live_store()
                return
            self._require_importable()
            self._fills_bucket = await self._should_fill_bucket(is_live=False)
            await new.begin()
        except (Conflict, CommandFailed, KeysUnusable) as error:
            if target is not None:
                target.abandon()
            if isinstance(error, KeysUnusable):
                raise
            raise CommandFailed(UNRELATED_METADATA if isinstance(error, Conflict) else str(error)) from error
        if self._fills_bucket:  # no daemon uses the store before it is finished, so none finds objects missing
            await self._fill_bucket(self._saved_objects())
        records = as_new_installation(
            self._scan().records(), await self._in_thread(seen_at_source, self._generation)
        )
        if self._placement is not None:
            records = self._placement.records(records)
        has_blobs = target is not None and target.root.has_blobs()
        if has_blobs or self._has_bucket or self._inventory.in_s3 or len(self._inventory.instances) > 1:
            records = with_hold(records, self._environment.now(), self._config.backend.localfs_root_path)
        await new.fill(records, self._inventory.reader.counts.all)
        # The commands request copies in the original locations.
        await new.finish(
            self._manifest.store_id, self._inventory.reader.commands if self._placement is None else ()
        )
        self.encryption = await confirm_store(self._keys, self._store)
        self.has_imported = True
        self._report_metadata()

    def _require_importable(self) -> None:
        """Raise :class:`CommandFailed` if this kind of backup cannot start a new store with these options."""

    async def _repair_live_store(self) -> None:
        """Restore the bucket. Refuse options that change the placement, unless an earlier run has applied them."""
        advice = "needs an empty metadata store, but this one has its metadata. Nothing was changed"
        nodes = await self._store.instances()
        has_disks = any(each.root_id for each in nodes)
        # A restore onto one diskless node registers none.
        is_repeated = not has_disks and self._options.nodes == {self._instance_id}
        if self._options.nodes and not is_repeated and self._options.nodes != {each.id for each in nodes}:
            raise CommandFailed(f"--nodes {advice}")
        self._fills_bucket = await self._should_fill_bucket(is_live=True)
        if self._fills_bucket:
            await self._fill_bucket(self._live_blobs(in_bucket=True))
        if self._options.is_bucket_lost and has_disks and not self._bucket_needed_work:
            async for page in self._live_blobs(in_bucket=True):
                if page:
                    raise CommandFailed(
                        f"--bucket-lost {advice}. To repair the files of a running node, use --path"
                    )

    @property
    def _bucket_needed_work(self) -> bool:
        """Whether objects were restored, or could not be."""
        return self._bucket is not None and bool(self._bucket.restored.count or self.problems)

    async def _should_fill_bucket(self, is_live: bool) -> bool:
        """Decide whether the bucket gets the objects that it lacks. This changes nothing."""
        inventory, is_lost = self._inventory, self._options.is_bucket_lost
        if self._bucket is None or (is_lost and not is_live and not self._is_diskless):
            return False
        leaves_disks = not is_live and self._is_diskless and any(each.root_id for each in inventory.instances)
        has_objects = self._manifest.includes_s3 or not inventory.in_s3
        fills = is_lost or leaves_disks or (has_objects and inventory.uses_s3)
        if not (fills or inventory.in_s3):
            return False
        try:
            is_new = await self._bucket.is_new(self._manifest.store_id)
        except (PeerUnavailable, S3Unusable) as error:
            if fills and (is_lost or self._is_diskless):
                raise CommandFailed(f"cannot restore into the bucket: {error} Nothing was changed") from error
            if isinstance(error, S3Unusable) and inventory.in_s3 and not is_live:  # the daemon would not start
                raise CommandFailed(
                    f"cannot restore into the bucket: {error} If it is lost, use a backup that includes the "
                    "bucket. Then configure a new bucket, or restore to the disks with --bucket-lost. "
                    "Nothing was changed"
                ) from error
            return False  # the disks can still be restored, and the final check reports the bucket
        if is_new and not is_lost and (is_live or not has_objects):
            raise CommandFailed(
                "the configured bucket is new, and this backup may not have all the content of the former one. "
                "Configure that one or, if it is lost, add --bucket-lost. Nothing was changed"
            )
        return fills

    async def _saved_objects(self) -> AsyncIterator[list[Entry]]:
        entries = self._blobs_at(S3Placement())
        while page := await self._in_thread(list, islice(entries, PAGE_SIZE)):
            yield page

    async def _fill_bucket(self, pages: AsyncIterator[list[Entry]]) -> None:
        """Write the missing objects, and report the files that are unreadable without those that remain so."""
        bucket, fingerprints = self._bucket, self._manifest.fingerprints | self.encryption.fingerprints
        assert bucket is not None
        failed = await bucket.fill(self._manifest.store_id, fingerprints, pages, self._content, self._options.deep)
        if bucket.restored.count:
            self._report.say(f"Wrote {bucket.restored} to the bucket.")
        lost = sorted({file.path for file, _ in failed if self._is_diskless or needs_bucket(file.content)})
        for path in lost:
            self._report.warn(f"neither in S3 nor intact in the backup: {path}")
        if lost:
            self.problems.append(
                f"the content of {count_text(len(lost), 'file')} was not restored to the bucket, as listed above. "
                "An older backup may have it, such as the last one from before tiering. Run the command with "
                "--bucket-lost and that backup's directory"
            )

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
