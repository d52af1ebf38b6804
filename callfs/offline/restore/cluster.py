"""The restore of a node from a cluster backup."""

import hashlib
from collections.abc import AsyncIterator, Container, Sequence
from itertools import islice

from callfs.backends.localfs.identity import VERSION, Identity
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, Instance
from callfs.offline.catalog import File, blobs_needed
from callfs.offline.generation import CLUSTER, NoBackup
from callfs.offline.reporting import CommandFailed
from callfs.offline.restore.base import Restore
from callfs.offline.restore.target import PAGE_SIZE, RestoreTarget
from callfs.offline.store_files import has_not_joined, is_made_by_init, move_stale_wal_aside
from callfs.runtime.quantities import count_text


class ClusterRestore(Restore):
    """
    The restore of one node from a cluster backup, or from the backup of a node of another shape.

    If the store has its metadata, it determines which blobs the node needs. Otherwise the backup does.
    """

    _is_live = False

    async def run(self) -> None:
        """Restore the node and report the result."""
        config, store_id, deep = self._config, self._manifest.store_id, self._options.deep
        is_offline = has_not_joined(config)
        if not is_offline:
            move_stale_wal_aside(config, self._report)
            await self._store.open(importing=True)
            self._is_live = self._store.store_id == store_id
        nodes = await self._store.instances() if self._is_live else self._choose_nodes(is_offline)
        target = self._target(nodes)
        failed: list[tuple[File, BlobRef]] = []
        forms: dict[bytes, list[InodeRecord]] = {}
        try:
            if target is not None:
                await self._in_thread(target.begin)
            if not is_offline:
                await self._restore_metadata(target)
            if target is not None:
                await self._mark_encrypted(target)
                async for page in self._needed_blobs():
                    failed += await self._in_thread(target.restore_from_cluster, page, self._content, deep, {})
                # A file may have been recoded since the backup. Finding its earlier form takes another scan.
                digests = [file.content.sha256 for file, _ in failed]
                forms = await self._in_thread(self._content.forms_of, digests)
                failed = await self._in_thread(target.restore_from_cluster, failed, self._content, deep, forms)
                await self._in_thread(target.finish)
        finally:
            if target is not None:
                target.close()
        if self.has_imported:
            self._report.say(f"Recovered and verified the metadata of {self._inventory.files}.")
        elif is_offline:
            self._report.say(
                "This node gets the metadata when it joins the cluster; start it and run 'callfs cluster join'."
            )
        else:
            self._report.say(
                "The metadata store already has its metadata, which is kept. Deleted files were not restored."
            )
        has_written = self._bucket_needed_work or (target is not None and (target.is_new or target.restored.count))
        if not (self.has_imported or failed or has_written):
            hint = "" if deep or target is None else " To also replace damaged content, use --deep."
            self._report.say(f"Node {self._instance_id} already has all its content.{hint}")
            return
        if target is not None:
            self._report.say(f"Recovered and verified {target.restored}.")
        self._report_failed(failed, forms)
        if not self.problems:
            self._report.say(f"Restored node {self._instance_id} from {self._generation}.")
        others = sorted(each.id for each in nodes if each.root_id and each.id != self._instance_id)
        if self.has_imported and others:
            self._report.say(f"Some files are unreadable until you run the same command on {', '.join(others)}.")

    def _choose_nodes(self, is_offline: bool) -> Sequence[Instance]:
        """Choose and return the nodes of the restored store."""
        config, own, names = self._config, self._instance_id, self._options.nodes
        known = {each.id: each for each in self._inventory.instances}
        # SQLite cannot be shared, and the other nodes of a new cluster join it empty.
        is_sqlite = config.metadata_store.type == "sqlite" and not config.raft_metadata
        has_disk = config.backend.localfs_root_path is not None
        is_new_shape = self._manifest.instance_id != CLUSTER or all(
            bool(each.root_id) != has_disk for each in known.values()
        )
        if self._inventory.elsewhere:
            raise CommandFailed(
                f"{self._generation} lacks the content of other nodes, so it can only be restored onto a node like "
                "its own; check backend.localfs_root_path, or use a backup of the cluster. Nothing was changed"
            )
        if not names and (is_sqlite or ((is_new_shape or is_made_by_init(config)) and not is_offline)):
            names = frozenset([own])
        if names == {own} and not has_disk:
            nodes = [Instance(own, None, config.advertise_url, self._manifest.at)]
        elif names == {own}:
            # The ID must be the same if the restore is resumed.
            root_id = hashlib.sha256(f"{self._manifest.store_id} {own}".encode()).hexdigest()[:32]
            root_id = (known[own].root_id if own in known else None) or root_id
            nodes = [Instance(own, root_id, config.advertise_url, self._manifest.at)]
        elif is_sqlite:
            raise CommandFailed(f"a SQLite store has only one node, so --nodes must be {own}. Nothing was changed")
        elif names and not (own in names and names <= known.keys()):
            raise CommandFailed(
                f"--nodes must be {own} alone, or some nodes of the backup ({', '.join(sorted(known))}) that "
                "include this one. Nothing was changed"
            )
        else:
            nodes = [known[name] for name in sorted(names or known)]
        self._place_on(nodes)
        return nodes

    def _target(self, instances: Sequence[Instance]) -> RestoreTarget | None:
        """Return the data directory with the identity that the store expects, or ``None`` if none is needed."""
        root_ids = {each.id: each.root_id for each in instances}
        if self._instance_id not in root_ids:
            if self._config.backend.localfs_root_path is None and not self._config.raft_metadata:
                return None  # a diskless node may have any name
            raise NoBackup(
                f"{self._generation} is a backup of the nodes {', '.join(sorted(root_ids))}, but this node is "
                f"{self._instance_id}; set instance_discovery.instance_id to the node that this one replaces, or "
                f"restore everything onto this node with --nodes {self._instance_id}"
            )
        root, root_id = self._config.backend.localfs_root_path, root_ids[self._instance_id]
        if root_id is None:
            return None
        if root is None:
            raise NoBackup(f"node {self._instance_id} had a data directory, but backend.localfs_root_path is empty")
        identity = Identity(store_id=self._manifest.store_id, root_id=root_id, version=VERSION)
        return RestoreTarget(root, identity, self._keys)

    async def _needed_blobs(self) -> AsyncIterator[list[tuple[File, BlobRef]]]:
        if not self._is_live:
            entries = self._own_blobs()
            while page := await self._in_thread(list, islice(entries, PAGE_SIZE)):
                yield page
            return
        async for page in self._live_blobs():
            yield page

    def _report_failed(self, failed: list[tuple[File, BlobRef]], backed_up: Container[bytes]) -> None:
        """
        Report the blobs that were not restored.

        :param backed_up: the digests of the files that the backup should have.
        """
        failed_ids = {blob.id for _, blob in failed}
        problems, left = {}, 0
        for file, _ in failed:
            inode = file.inode
            assert inode.blob is not None
            usable = {each.id for each in inode.blob.stored_blobs()} - failed_ids - damaged_ids(inode)
            if inode.blob.sha256 in backed_up:
                problems[file.path] = "missing or damaged in the backup"
            elif len(usable) < blobs_needed(inode.blob):
                problems[file.path] = "written after the backup, and lost with the disk"
            else:
                left += 1
        if left:
            self._report.say(
                f"Not restored: {count_text(left, 'blob')} written after the backup. The daemons rebuild them from "
                "the other nodes; 'callfs redundancy status' shows the progress."
            )
        for path, problem in problems.items():
            self._report.warn(f"{problem}: {path}")
        if problems:
            self.problems.append(
                f"the content of {count_text(len(problems), 'file')} was not restored, as listed above. Everything "
                "else was. To take it from another backup, run the command again with that backup's directory"
            )
