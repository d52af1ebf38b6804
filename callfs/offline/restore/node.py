"""The restore of a node from its own backup."""

from contextlib import closing, nullcontext
from itertools import islice
from pathlib import Path

from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.model import BlobRef, LocalPlacement
from callfs.offline.catalog import File, FileBlob
from callfs.offline.generation import IDENTITY, About, NoBackup, read_identity
from callfs.offline.reporting import CommandFailed
from callfs.offline.restore.base import Restore
from callfs.offline.restore.target import NOTHING_RESTORED, PAGE_SIZE, RestoreTarget
from callfs.offline.store_files import move_stale_wal_aside
from callfs.runtime.file_status import exists
from callfs.runtime.quantities import count_text


class NodeRestore(Restore):
    """The restore of a node from its own backup. Blobs are hard-linked if possible."""

    async def run(self) -> None:
        """
        Restore the node and report the result.

        :raises CommandFailed: nothing was restored.
        """
        if self._options.nodes:
            raise CommandFailed(f"--nodes needs a cluster backup, but {self._generation} is that of one node")
        target = _target(self._config, self._generation, self._manifest, self._keys)
        self._place_on(self._inventory.instances)
        with nullcontext() if target is None else closing(target):
            if target is not None:
                await self._in_thread(target.begin)
            move_stale_wal_aside(self._config, self._report)
            await self._store.open(importing=True)
            await self._restore_metadata(target)
            if target is not None:
                await self._mark_encrypted(target)
                # In a store that has survived, encryption, tiering or a recall may have changed the IDs.
                await (self._restore_by_id if self.has_imported else self._restore_by_digest)(target)
                await self._in_thread(target.finish)
                self._report_result(target)
            elif self.has_imported:
                self._report.say(f"Restored the metadata from {self._generation}.")
                self._report.say(f"Recovered the metadata of {self._inventory.files}.")
            elif not self._bucket_needed_work:
                raise self._nothing_restored()

    def _require_importable(self) -> None:
        disks = sum(bool(each.root_id) for each in self._inventory.instances)
        if self._is_bucket_lost and self._inventory.uses_s3 and disks > 1:
            raise CommandFailed("only a cluster backup can restore the bucket's content to several nodes")

    async def _restore_by_id(self, target: RestoreTarget) -> None:
        """Restore the backup's blobs that the store references."""
        entries = self._own_blobs()
        while page := await self._in_thread(list, islice(entries, PAGE_SIZE)):
            referenced = await self._store.named_blobs([blob.id for _, blob in page])
            await self._in_thread(self._restore_blobs, target, [each for each in page if each[1].id in referenced])

    async def _restore_by_digest(self, target: RestoreTarget) -> None:
        """Restore the store's blobs whose content the backup has, possibly under the IDs from before a rewrite."""
        failed: list[tuple[File, BlobRef]] = []
        async for page in self._live_blobs():
            failed += await self._in_thread(self._restore_blobs, target, page)
        forms = await self._in_thread(self._content.forms_of, [file.content.sha256 for file, _ in failed])
        failed = await self._in_thread(
            target.restore_from_cluster, failed, self._content, self._options.deep, forms
        )
        own = LocalPlacement(self._instance_id)
        saved = {
            digest
            for digest, records in forms.items()
            if any(blob.placement == own for each in records for blob in each.inode.blob.stored_blobs())
        }
        # The final check reports the content that this backup never had.
        target.lost[:] = [FileBlob(file.path, blob) for file, blob in failed if file.content.sha256 in saved]

    def _restore_blobs(
        self, target: RestoreTarget, entries: list[tuple[File, BlobRef]]
    ) -> list[tuple[File, BlobRef]]:
        """Restore some blobs, and return those that the backup cannot provide."""
        source, deep, known = self.backup_keys.blobs(self._generation), self._options.deep, len(target.lost)
        target.restore_blobs([FileBlob(file.path, blob) for file, blob in entries], source, deep)
        # The backup may have the others in another form: as other shards, or as content from the bucket.
        lost = {each.blob.id for each in target.lost[known:]}
        failed = target.restore_from_cluster(
            [each for each in entries if each[1].id in lost], self._content, deep, {}
        )
        target.lost[known:] = [FileBlob(file.path, blob) for file, blob in failed]
        return failed

    def _nothing_restored(self) -> CommandFailed:
        if self._options.deep:
            return CommandFailed(f"{NOTHING_RESTORED}. To repair an inline file, start the daemon and use --path")
        return CommandFailed(
            f"{NOTHING_RESTORED}. To replace damaged content, use --deep, or start the daemon and use --path"
        )

    def _report_result(self, target: RestoreTarget) -> None:
        say, generation = self._report.say, self._generation
        if not (
            self.has_imported or target.is_new or target.restored.count or target.lost or self._bucket_needed_work
        ):
            raise self._nothing_restored()
        if not target.lost:
            say(f"Restored {generation}.")
        if self.has_imported:
            say(f"Recovered and verified the metadata of {self._inventory.files} and {target.restored}.")
        else:
            say("The metadata store already has its metadata, which is kept. Deleted files were not restored.")
            say(f"Recovered and verified {target.restored}.")
        for path, blob in target.lost:
            self._report.warn(f"{self.backup_keys.blobs(generation).describe_loss(blob.id)}: {path}")
        if target.lost:
            files = count_text(len({each.path for each in target.lost}), "file")
            self.problems.append(
                f"the content of {files} is missing or damaged in {generation}, as listed above, and was not "
                "restored. To take it from another backup, run the command again with that backup's directory"
            )


def changes_shape(config: Config, generation: Path) -> bool:
    """Return whether a node's backup is restored from a disk to a diskless node, or the reverse."""
    return exists(generation / IDENTITY) != (config.backend.localfs_root_path is not None)


def _target(config: Config, generation: Path, manifest: About, keys: Keyring) -> RestoreTarget | None:
    """Return the data directory to restore to, or ``None`` for a node without one."""
    instance_id = config.instance_discovery.instance_id
    root = config.backend.localfs_root_path
    is_diskless = root is None and not config.raft_metadata  # such a node may have any name
    if manifest.instance_id != instance_id and not is_diskless:
        raise NoBackup(
            f"{generation} is a backup of node {manifest.instance_id}, but this node is {instance_id}; set "
            f"instance_discovery.instance_id to {manifest.instance_id}, or specify a backup of this node"
        )
    if root is None:
        return None
    # Damage to a trial's blobs must not reach the original's backups. A download in the data directory is its own.
    may_link = not config.server.trial or generation.resolve().is_relative_to(root.resolve())
    return RestoreTarget(root, read_identity(generation), keys, may_link)
