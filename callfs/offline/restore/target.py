"""The data directory that a backup is restored to."""

import os
import secrets
from collections.abc import Iterable, Mapping
from pathlib import Path

from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.identity import Identity, UnreadableIdentity, format_identity, parse_identity
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.root import DataDirectory
from callfs.encryption.keys import Fingerprints, Keyring
from callfs.metadata.export_format import InodeRecord
from callfs.model import BlobRef
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import File, FileBlob
from callfs.offline.durability import sync_tree
from callfs.offline.generation import BLOBS
from callfs.offline.reporting import CommandFailed, Total
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.runtime.durable_files import replace_durably, sync_directory
from callfs.runtime.file_owner import intended_owner
from callfs.runtime.file_status import exists

NOTHING_RESTORED = (
    "nothing was restored: the metadata store already has its metadata, and none of the content that it references "
    "had to be taken from this backup. To recover deleted or overwritten files, first try 'callfs trash ls' and "
    "'callfs versions'. Otherwise restore the backup on a separate node with an empty store, and copy them from "
    "there"
)
UNRELATED_METADATA = (
    "the metadata store contains unrelated metadata; configure an empty store for this node. Nothing was changed"
)
PAGE_SIZE = 1000
_MARKER = "restoring"
"""The file that marks an unfinished restore. It holds the identity of the data directory that was backed up."""


class RestoreTarget:
    """
    The data directory that a backup is restored to. Its methods block.

    :param path: the path of the data directory.
    :param identity: the identity that the directory had at backup time and will have again.
    :param keys: the confirmed keys of the blobs to restore.
    :param may_link: whether the blobs may be hard links into the backup.
    :ivar is_new: whether the directory had no identity, because it was empty or its restore was interrupted.
    :ivar restored: the blobs that were restored.
    :ivar lost: the blobs that are needed, but are missing or damaged in the backup.
    """

    def __init__(self, path: Path, identity: Identity, keys: Keyring | None = None, may_link: bool = True) -> None:
        self.root = DataDirectory(path, secrets.token_bytes)
        self.is_new = False
        self.restored = Total("blob")
        self.lost: list[FileBlob] = []
        self._path = Path(os.path.realpath(path))
        self._marker = self._path / _MARKER
        self._identity = identity
        self._blobs = BlobTree(self._path / BLOBS, keys, owner=intended_owner(self._path))
        self._blobs.may_link = may_link
        self._blobs.layout = BlobLayout(self._path, DirectoryFsync())
        self._is_resumed = False
        self._descriptor: int | None = None

    def begin(self) -> None:
        """
        Lock the directory and mark the restore as unfinished.

        :raises CommandFailed: the directory contains unrelated files.
        :raises callfs.errors.StartupError: the directory is in use or unusable.
        """
        self.root.lock()
        found = self.root.identity()
        self.is_new = found is None
        self._is_resumed = self._identity.is_same_directory(self._read_marker())
        is_same = self._identity.is_same_directory(found)
        if not is_same and (found is not None or (self.root.has_blobs() and not self._is_resumed)):
            raise CommandFailed(
                f"{self._path} already contains other files; move them away or set backend.localfs_root_path to "
                "an empty directory. Nothing was changed"
            )
        if found is not None:
            # The directory may hold blobs under keys that are newer than the backup.
            self._identity = self._identity.with_keys(found.fingerprints)
        replace_durably(self._marker, format_identity(self._identity))
        self._descriptor = os.open(self._marker, os.O_RDONLY | os.O_CLOEXEC)

    def _read_marker(self) -> Identity | None:
        try:
            return parse_identity(self._marker.read_bytes())
        except FileNotFoundError, UnreadableIdentity:
            return None

    def mark_encrypted(self, fingerprints: Fingerprints) -> None:
        """Record the keys of the blobs to restore, before the directory gets any."""
        if fingerprints:
            self._identity = self._identity.with_keys(fingerprints)
            if not self.is_new:
                self.root.mark_encrypted(fingerprints)

    def abandon(self) -> None:
        """Leave the directory as it was found. No blobs have been restored yet."""
        if not self._is_resumed:
            self._marker.unlink(missing_ok=True)

    def restore_blobs(self, entries: Iterable[FileBlob], source: BlobTree, deep: bool) -> None:
        """
        Restore the blobs that are missing. A blob that is damaged in the backup is never restored.

        :param deep: whether to also read existing blobs and replace damaged ones.
        """
        for entry in entries:
            blob = entry.blob
            if self._has(blob, deep):
                continue
            if self._blobs.add_verified(blob, [source.path(blob.id)]):
                self.restored.add(blob.size)
            else:
                self.lost.append(entry)

    def restore_from_cluster(
        self,
        entries: Iterable[tuple[File, BlobRef]],
        source: ClusterContent,
        deep: bool,
        forms: Mapping[bytes, list[InodeRecord]],
    ) -> list[tuple[File, BlobRef]]:
        """
        Like :meth:`restore_blobs`, but return the blobs that the backup cannot provide.

        :param forms: other forms of the content to try, from :meth:`ClusterContent.forms_of`.
        """
        failed = []
        for file, blob in entries:
            if self._has(blob, deep):
                continue
            assert file.inode.blob is not None
            if source.restore(file, blob, self._blobs, forms.get(file.inode.blob.sha256, ())):
                self.restored.add(blob.size)
            else:
                failed.append((file, blob))
        return failed

    def _has(self, blob: BlobRef, deep: bool) -> bool:
        # After a power failure, a blob from an interrupted restore can have the right size but no content.
        must_read = deep or self._is_resumed
        return self._blobs.confirm(blob) if must_read else self._blobs.has(blob.id, blob.size)

    def finish(self) -> None:
        """Make the data durable, then write the directory's identity. A daemon does not use it until then."""
        assert self._descriptor is not None
        if exists(self._blobs.directory) and (self.restored.count or self._is_resumed):
            sync_tree(self._blobs.directory, self._descriptor)
            sync_directory(str(self._path))
        replace_durably(self._path / "identity.json", format_identity(self._identity))
        self._marker.unlink(missing_ok=True)

    def close(self) -> None:
        """Unlock the directory."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        self.root.unlock()
