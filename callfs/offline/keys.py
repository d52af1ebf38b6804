"""
The keys of a command. It confirms them against each store, data directory and backup before it changes anything.

All functions that confirm keys raise :class:`callfs.errors.KeysUnusable` if one is missing or wrong.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, NamedTuple

from callfs.encryption import files
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Fingerprints, Key, Keyring
from callfs.encryption.messages import context_of
from callfs.errors import KeysUnusable
from callfs.ids import key_number
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import Encryption, encryption_of
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import BLOBS, MANIFEST, NoBackup, read_identity, read_manifest
from callfs.offline.reporting import Reporter
from callfs.paths import ROOT
from callfs.runtime.file_status import exists


class LazyKeyring(Keyring):
    """
    A keyring that reads its file when a key is first needed, so that unencrypted data never depends on that file.

    :param find_path: returns the key file, or ``None`` if none is configured.
    :param advice: appended to the error if there is no key file.
    """

    def __init__(self, find_path: Callable[[], Path | None], advice: str = "") -> None:
        super().__init__()
        self._find_path = find_path
        self._advice = advice

    def check(self, fingerprints: Fingerprints, subject: str = "the store") -> None:
        """See :meth:`Keyring.check`."""
        if fingerprints and not self.loaded:
            self.path = self._find_path()
            try:
                self.loaded = load_keyring(self.path).loaded
            except KeysUnusable as error:
                raise KeysUnusable(f"{subject} needs encryption keys, but {error}") from error
        try:
            super().check(fingerprints, subject)
        except KeysUnusable as error:
            raise KeysUnusable(f"{error}{'' if self.path else self._advice}") from None


class BackupKeys(NamedTuple):
    """
    The confirmed keys of one backup, through which its files are read and written.

    :param number: the key of its metadata, its secrets and its otherwise unencrypted blobs, or 0.
    """

    keyring: Keyring = Keyring()
    number: int = 0

    def blobs(self, generation: Path, name: str = BLOBS) -> BlobTree:
        """Return the backup's blobs."""
        return BlobTree(generation / name, self.keyring, self.number)

    def open(self, path: Path) -> BinaryIO:
        """Open the plaintext of the metadata or the secrets."""
        return files.reader(path.open("rb"), *self._message(path))

    def read_at(self, path: Path, descriptor: int) -> files.ReadAt:
        """Return a function that reads any part of such a file, which is open."""
        return files.read_at(descriptor, *self._message(path))

    def create(self, path: Path) -> BinaryIO:
        """Create such a file, readable only by its owner."""
        return files.writer(open(path, "xb", opener=partial(os.open, mode=0o600)), *self._message(path))

    def _message(self, path: Path) -> tuple[Key | None, bytes]:
        return self.keyring.key(self.number) if self.number else None, context_of("backup", path.name)


NO_KEYS = BackupKeys()


def confirm_backup(keys: Keyring | None, generation: Path) -> BackupKeys:
    """
    Confirm the keys in the manifest of a backup.

    :raises NoBackup: the manifest is unreadable.
    """
    keys, manifest = keys or Keyring(), read_manifest(generation)
    keys.confirm(manifest.fingerprints, f"the backup {generation}")
    return BackupKeys(keys, manifest.key)


def confirm_directory(keys: Keyring, directory: Path | None) -> Fingerprints:
    """Confirm and return the keys that a data directory or a backup records, if it has a readable record."""
    with suppress(NoBackup):
        if directory is not None and exists(directory / MANIFEST):
            confirm_backup(keys, directory)
            return read_manifest(directory).fingerprints
        if directory is not None:
            keys.confirm(fingerprints := read_identity(directory).fingerprints, f"the data directory {directory}")
            return fingerprints
    return {}


async def read_encryption(store: IMetadataStore) -> Encryption:
    """Return the state of an open store."""
    return encryption_of((await store.get_chain(ROOT))[0])


async def confirm_store(keys: Keyring, store: IMetadataStore) -> Encryption:
    """Confirm the keys of an open store, and return its state."""
    keys.confirm((encryption := await read_encryption(store)).fingerprints)
    return encryption


def warn_of_plaintext(encryption: Encryption, root: Path | None, report: Reporter) -> None:
    """Warn if a data directory has plaintext blobs although its store encrypts them. This call blocks."""
    if encryption.on_disks and root and not all(map(key_number, BlobTree(root / BLOBS).ids())):
        report.warn(
            "Warning: some content is not encrypted yet. Run 'callfs encryption rewrite' when the node is up."
        )
