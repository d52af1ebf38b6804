"""Finds content in backups by its SHA-256, so that neither renames nor new blob IDs and keys matter."""

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from pathlib import Path
from typing import NamedTuple

from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.model import INLINE
from callfs.offline.catalog import Inventory
from callfs.offline.content import Chunks, ContentReader, ContentUnreadable
from callfs.offline.generation import CLUSTER, MANIFEST, NoBackup, generations, read_manifest
from callfs.offline.keys import confirm_backup
from callfs.runtime.file_status import is_file


class Found(NamedTuple):
    """
    Content that has proved to be intact.

    :param read: reads and verifies it again.
    """

    sha256: bytes
    size: int
    read: Callable[[], Chunks]


class BackupSearch:
    """
    One search, from the newest backup to the oldest. Its methods block.

    :param directories: backups, or directories of backups.
    :ivar gaps: the reason for each backup or directory that could not be searched.
    """

    def __init__(self, directories: Sequence[Path], keys: Keyring) -> None:
        self.gaps: list[str] = []
        self._directories = directories
        self._keys = keys
        self._searched: dict[str, set[str]] = {}

    def find(self, digests: Iterable[bytes]) -> Iterator[Found]:
        """Yield each wanted content that a backup has intact."""
        if not (wanted := set(digests)):
            return
        inventories = dict(self._inventories())
        # One reader for all of them, because the shards of a file may be in the backups of several nodes.
        reader, tried = ContentReader(list(inventories), keys=self._keys), set()
        for inventory in inventories.values():
            try:
                for file in inventory.all_files():
                    blob = file.content
                    if blob.sha256 not in wanted or blob.ids() in tried:
                        continue
                    try:
                        read = reader.read(file.record, lambda chunks: deque(chunks, 0))
                    except ContentUnreadable as error:
                        if error.read_errno is not None:
                            cause = os.strerror(error.read_errno)
                            self.gaps.append(f"the backup of {file.path} cannot be read: {cause}")
                        if blob.placement != INLINE:
                            tried.add(blob.ids())
                        continue
                    yield Found(blob.sha256, blob.size, read)
                    wanted.remove(blob.sha256)
                    if not wanted:
                        return
            except NoBackup as error:
                self.gaps.append(str(error))

    def expect(self, store_id: str, nodes: Set[str]) -> None:
        """After :meth:`find`, note a gap unless the backups were of this store, and covered these nodes."""
        if (searched := self._searched.get(store_id)) is None:
            self.gaps.append("no backup of this store was searched")
        elif CLUSTER not in searched:
            self.gaps += [f"no backup of node {each} was searched" for each in sorted(nodes - searched)]

    def _inventories(self) -> Iterator[tuple[Path, Inventory]]:
        for generation in sorted(self._backups(), key=lambda each: each.name, reverse=True):
            try:
                keys = confirm_backup(self._keys, generation)
                about = read_manifest(generation)
                self._searched.setdefault(about.store_id, set()).add(about.instance_id)
                yield generation, Inventory(generation, about.instance_id, keys)
            except (NoBackup, KeysUnusable) as error:
                self.gaps.append(str(error))

    def _backups(self) -> Iterator[Path]:
        for directory in self._directories:
            try:
                if is_file(directory / MANIFEST):
                    yield directory
                elif found := generations(directory):
                    yield from found
                else:
                    self.gaps.append(f"there is no backup in {directory}; check that its disk is mounted")
            except OSError as error:
                self.gaps.append(f"cannot read {directory}: {error.strerror}")
