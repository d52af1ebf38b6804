"""A stopped node's disk, as the source from which lost metadata is rebuilt."""

import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

import msgspec

from callfs.backends.labels import ShardLabel
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.labels import Label, read_label
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.localfs.sidecar_files import read_sidecar
from callfs.backends.sidecars import is_complete_sidecar
from callfs.config.schema import Config
from callfs.crc_digests import is_crc_digest
from callfs.encryption.files import open_blob_file
from callfs.encryption.keys import Fingerprints, Keyring
from callfs.model import Instance
from callfs.offline.blob_tree import BlobTree, hash_blob_file
from callfs.offline.keys import confirm_directory
from callfs.offline.reporting import CommandFailed

MAX_READ_BYTES = 16 << 20

_PAGE_SIZE = 1000
_PAGE_SECONDS = 5.0


class FoundBlob(msgspec.Struct, frozen=True):
    """
    The plaintext of a blob as it is on a disk.

    :param sha256: the digest of its current content, or zeros if it is unreadable.
    :param error: the reason why it is unreadable.
    :param matches_crc: whether its label has a CRC digest, and the content matches that.
    """

    id: str
    size: int
    modified_at: int
    sha256: bytes
    label: Label | None = None
    shard: ShardLabel | None = None
    error: str = ""
    matches_crc: bool = False


class BlobSource(Protocol):
    """A disk or the bucket. Its methods block, and raise ``OSError`` or ``CommandFailed``."""

    def survey(self, after: str, is_wanted: Callable[[str], bool] = bool) -> list[FoundBlob]:
        """Return the wanted blobs that follow the one with this ID, or an empty list after the last page."""

    def read(self, blob_id: str, offset: int, length: int) -> bytes:
        """Return a part of a blob."""

    def fingerprints(self) -> Fingerprints:
        """Return the keys that the blobs may be encrypted with."""


class NodeDisk(BlobSource, Protocol):
    """The disk of this node or another one."""

    instance: Instance

    def adopt(self, store_id: str) -> None:
        """Durably assign the data directory to a store."""

    def finish(self) -> None:
        """Report that the rebuild is complete."""


class LocalDisk:
    """The :class:`NodeDisk` of this node."""

    def __init__(self, root: DataDirectory, instance: Instance, keys: Keyring | None = None) -> None:
        self.instance = instance
        self.is_finished = False
        self.root = root
        self.blobs = BlobTree(root.path / "blobs", keys)

    def add_missing_sidecars(self) -> None:
        """Make :meth:`survey` store the sidecars that the blobs lack, since it reads them in full anyway."""
        self.blobs.layout = BlobLayout(self.root.path, DirectoryFsync())

    def survey(self, after: str, is_wanted: Callable[[str], bool] = bool) -> list[FoundBlob]:
        page, deadline = [], time.monotonic() + _PAGE_SECONDS
        for blob_id in filter(is_wanted, self.blobs.ids(after)):
            page.append(self._examine(blob_id))
            if len(page) == _PAGE_SIZE or time.monotonic() > deadline:
                break
        return page

    def _examine(self, blob_id: str) -> FoundBlob:
        path = self.blobs.path(blob_id)
        status, label, error = os.lstat(path), read_label(str(path), self.blobs.keys), ""
        try:
            chunks = None if self._has_sidecar(blob_id) else self.blobs.sidecar_hasher(blob_id)
            sha256 = hash_blob_file(path, self.blobs.keys, chunks=chunks)
            self.blobs.store_sidecar(blob_id, sha256, chunks)  # it is ignored unless the metadata gets this digest
            matches_crc = isinstance(label, Label) and self._matches_crc(blob_id, label)
        except OSError as failure:
            sha256, error, matches_crc = bytes(32), str(failure.strerror), False
        whole, shard = (None, label) if isinstance(label, ShardLabel) else (label, None)
        size, modified_at = self.blobs.size(blob_id), status.st_mtime_ns // 1000
        return FoundBlob(blob_id, size, modified_at, sha256, whole, shard, error, matches_crc)

    def _has_sidecar(self, blob_id: str) -> bool:
        """Return whether a blob has a sidecar. It must stay, because it locates any damage in the blob."""
        layout = self.blobs.layout
        return layout is not None and is_complete_sidecar(read_sidecar(layout, blob_id) or b"")

    def _matches_crc(self, blob_id: str, label: Label) -> bool:
        digest = label.sha256
        return is_crc_digest(digest) and hash_blob_file(self.blobs.path(blob_id), self.blobs.keys, digest) == digest

    def read(self, blob_id: str, offset: int, length: int) -> bytes:
        with open_blob_file(self.blobs.path(blob_id), self.blobs.keys) as read:
            return read(offset, length)

    def fingerprints(self) -> Fingerprints:
        return self.root.fingerprints()

    def adopt(self, store_id: str) -> None:
        self.root.adopt(store_id, self.instance.root_id, self.fingerprints())

    def finish(self) -> None:
        self.is_finished = True


@contextmanager
def locked_disk(config: Config, now: int, keys: Keyring | None = None) -> Iterator[LocalDisk]:
    """
    Lock this node's data directory for the duration of a block.

    :param keys: the keys to confirm, which are needed to read the blobs.
    :raises callfs.errors.KeysUnusable: a key of the directory is missing or wrong.
    :raises CommandFailed: there is no initialized data directory.
    :raises callfs.errors.StartupError: the directory is in use or unusable.
    """
    path = config.backend.localfs_root_path
    root = None if path is None else DataDirectory(path, secrets.token_bytes)
    identity = None if root is None else root.identity()
    if root is None or identity is None:
        raise CommandFailed("there is no data directory with files; check backend.localfs_root_path")
    if keys is not None:
        confirm_directory(keys, path)
    root.lock()
    try:
        instance_id = config.instance_discovery.instance_id
        yield LocalDisk(root, Instance(instance_id, identity.root_id, config.advertise_url, now), keys)
    finally:
        root.unlock()
