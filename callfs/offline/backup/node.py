"""A point-in-time backup of the metadata and of one node's content, taken while the daemon runs."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property, partial
from itertools import filterfalse, islice
from pathlib import Path

from callfs.backends.localfs.identity import Identity, format_identity
from callfs.ids import slot_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef
from callfs.offline.backup.downloads import Download, is_in_any
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.backup.verify import is_disk_of
from callfs.offline.blob_tree import BlobTree, Digest, by_digest
from callfs.offline.catalog import File, FileBlob, Inventory
from callfs.offline.content import Chunks, ContentReader, ContentUnreadable, RemoteBlobs
from callfs.offline.generation import BLOBS, CLUSTER, IDENTITY, history
from callfs.offline.reporting import CommandFailed

_BUCKET_THREADS = 8
_BUCKET_PAGE_SIZE = 256


class BackupBuilder(UnfinishedBackup):
    """
    The builder of one node's backup. Its methods block.

    Call :meth:`confirm_keys`, :meth:`prefetch`, :meth:`export`, :meth:`retain`, :meth:`collect`,
    :meth:`check_encryption` and :meth:`finish`. Encrypted blobs are saved as they are. If the store has an active
    key, the others are encrypted with it before they reach the backup's directory.

    :param directory: the directory that contains all backups.
    :param root: the data directory, or ``None`` on a node without a local disk.
    :param instance_id: this node's ID.
    :ivar lost: the blobs that are missing or damaged on the node's disk or in the bucket.
    :ivar archived: the storage class of each of their files that is only archived, by path.
    :ivar rescued: the IDs of those blobs that were taken from earlier backups instead.
    :ivar replaced: the paths of files that are damaged in the previous backup, and were copied again.
    """

    def __init__(self, directory: Path, root: Path | None, instance_id: str) -> None:
        super().__init__(directory, root, instance_id)
        self.lost: list[FileBlob] = []
        self.archived: dict[str, str] = {}
        self.rescued: set[str] = set()
        self.replaced: list[str] = []

    def prefetch(self) -> None:
        """
        Link or copy the blobs that exist now. Most will be referenced, which makes the second pass fast.

        :raises BackupInProgress: another process is creating a backup in this directory.
        :raises CommandFailed: the disk for the backups appears not to be mounted.
        """
        self._begin()
        if self._root is None:
            return
        live = BlobTree(self._root / BLOBS)
        previous = self._earlier[:1]
        for blob_id in live.ids():
            name = self._prefetched.name_of(blob_id)
            trees = [tree for tree in previous if tree.name_of(blob_id) == name]
            if not slot_of(blob_id):  # a part must be copied, and its upload is likely to end first
                trees.append(live)
            self._prefetched.add_unverified(blob_id, [tree.location(blob_id) for tree in trees])

    def retain(self, held: Path) -> None:
        """
        Add the referenced blobs that :meth:`prefetch` missed. This is fast, because nothing is verified yet.

        :param held: the directory that retains the blobs deleted since the metadata export.
        :raises NoBackup: the export is damaged.
        """
        assert self._root is not None
        live = BlobTree(self._root / BLOBS)
        inventory = Inventory(self.unfinished, self._instance_id, self.keys)
        for file in inventory.skim():
            for blob in inventory.own_blobs(file):
                self._prefetched.add_unverified(blob.id, [live.location(blob.id), f"{held}/{blob.id}"])

    def collect(self) -> None:
        """
        Verify the exported metadata, and add every blob that it references to the backup.

        :raises NoBackup: the export is damaged.
        :raises CommandFailed: this node has content, but no data directory is configured.
        """
        live = None if self._root is None else BlobTree(self._root / BLOBS)
        for file in self.inventory.blob_files():
            for blob in self.inventory.own_blobs(file):
                if live is None:
                    raise CommandFailed(
                        f"node {self._instance_id} stores content, but backend.localfs_root_path is empty; use the "
                        "daemon's configuration and environment. Nothing was backed up"
                    )
                if self._inherit_own(file, blob) or self._collect_blob(FileBlob(file.path, blob), live):
                    self.saved.add(blob.size)

    def _inherit_own(self, file: File, blob: BlobRef) -> bool:
        """Add a blob without reading it, if it is not due and the node has neither lost it nor found it damaged."""
        if self._is_due(blob.id) or blob.id in damaged_ids(file.inode):
            return False
        return self._prefetched.has(blob.id, blob.size) and self._inherit(blob.id, blob.size)

    def _collect_blob(self, entry: FileBlob, live: BlobTree) -> bool:
        """Add a verified copy of one blob, and return whether there was an intact copy."""
        blob = entry.blob
        if self._blobs.adopt(blob, self._prefetched.location(blob.id)):
            return True
        on_node = [live.path(blob.id)]
        earlier = [tree.path(blob.id) for tree in self._earlier]
        was_damaged = self._check_previous(blob)
        if self._blobs.add_verified(blob, on_node):
            if was_damaged:
                self.replaced.append(entry.path)
            return True
        self.lost.append(entry)
        # Carry the blob forward. Otherwise it would be lost when the earlier backups are pruned.
        if self._blobs.add_verified(blob, earlier):
            self.rescued.add(blob.id)
            return True
        self._blobs.add_unverified(blob.id, [*on_node, self._prefetched.path(blob.id)], damaged=True)
        return False

    def _check_previous(self, blob: BlobRef | Digest) -> bool:
        """Return whether the previous backup has a damaged copy of a blob, and record it if so."""
        trees = self._earlier[:1]
        if is_damaged := any(
            os.path.lexists(each.location(blob.id)) and not each.is_intact(blob) for each in trees
        ):
            self._schedule.note_damage()
        return is_damaged

    def collect_from_bucket(self, bucket: RemoteBlobs) -> None:
        """Add the whole content of the files that are only in S3, if it fits. Call this right after the export."""
        self.includes_s3 = True
        self._check_room(self._downloads())
        if not self.includes_s3:
            return
        reader = ContentReader([] if self._root is None else [self._root], bucket, keys=self.keys.keyring)
        inventory = Inventory(self.unfinished, self._instance_id, self.keys)
        files = filter(inventory.is_only_in_s3, inventory.skim())

        def is_saved(file: File) -> bool:
            return self._blobs.has(by_digest(file.content).id, file.content.size)

        with ThreadPoolExecutor(_BUCKET_THREADS) as threads:
            while page := list(islice(files, _BUCKET_PAGE_SIZE)):
                # Files with the same content share a blob, so only one thread may handle them.
                groups: dict[bytes, list[File]] = {}
                for file in filterfalse(is_saved, page):
                    groups.setdefault(file.content.sha256, []).append(file)
                list(threads.map(partial(self._fetch, reader), groups.values()))
                for group in groups.values():
                    if is_saved(group[0]):
                        self.saved.add(group[0].content.size)
                    else:
                        self.lost += [FileBlob(each.path, each.content) for each in group]

    @cached_property
    def _with_objects(self) -> list[BlobTree]:
        """The trees that may have an object. The cluster's backups name them in the same way."""
        of_cluster = map(self._tree_of, reversed(history(self._directory, CLUSTER)))
        return [self._prefetched, *self._earlier, *of_cluster]

    def _downloads(self) -> Iterator[Download]:
        inventory = Inventory(self.unfinished, self._instance_id, self.keys)
        for file in filter(inventory.is_only_in_s3, inventory.skim()):
            if not is_in_any(self._with_objects, file.content, self.keys.number):
                yield Download(file.content, is_only_in_s3=True)

    def _fetch(self, reader: ContentReader, files: list[File]) -> None:
        """Add the content that some files have in common, from an earlier backup or else from the bucket."""
        digest = by_digest(files[0].content)

        def write(chunks: Chunks) -> None:
            with self._blobs.creating(digest.id) as target:
                target.writelines(chunks)
                target.close()
                self._blobs.adopt(digest, Path(target.name))

        if not any(damaged_ids(each.inode) for each in files) and self._inherit(digest.id, files[0].content.size):
            return
        sources = [each.path(digest.id) for each in self._with_objects]
        source = self._blobs.add_verified(digest, sources)
        was_damaged = source not in sources[:2] and self._check_previous(digest)
        if source is None:
            for file in files:
                with suppress(ContentUnreadable):
                    reader.read(file.record, write)
                    break
            else:
                return
        if was_damaged:
            self.replaced += [each.path for each in files]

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
        if identity is not None:
            (self.unfinished / IDENTITY).write_bytes(
                format_identity(identity.with_keys(self._encryption.fingerprints))
            )
        return self._publish(store_id, at)
