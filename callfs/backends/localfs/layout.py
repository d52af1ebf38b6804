"""
Locates and lists blobs in a data directory: ``blobs/<2>/<id>``, ``staging/<id>`` and ``aside/<id>``.

``<2>`` is the last two characters of the ID, which spreads blobs over 1,024 shard directories. ``aside`` is the
quarantine, and ``sums/<2>/<id>`` is a blob's sidecar. File operations in this module block and raise ``OSError``.
"""

import heapq
import os
import re
import secrets
import stat
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from twisted.logger import Logger

from callfs.backends.interfaces import BlobStat
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.ids import content_range, is_blob_id
from callfs.runtime.durable_files import make_directory
from callfs.runtime.file_status import is_directory

_SHARD = re.compile(r"[0-9a-hjkmnp-tv-z]{2}")

_PREFETCH_IDS = 10_000
"""Number of IDs prefetched from a directory. Every scan reads all of its entries, regardless of the page size."""


class BlobLayout:
    """
    The directory layout of one data directory.

    :param root: the data directory. It must already exist, so that an unmounted disk is not mistaken for an empty
        one.
    :param run: text that is the same in all processes of a node, and changes with each start.
    """

    _log = Logger()

    def __init__(self, root: Path, directory_sync: DirectoryFsync, run: str = "") -> None:
        self.run = run or secrets.token_hex(8)
        self.root = str(root)
        self.blobs = str(root / "blobs")
        self.staging = str(root / "staging")
        self.quarantine = str(root / "aside")
        self.sidecars = str(root / "sums")
        self.uploads = str(root / "uploads")
        self._sync = directory_sync
        self._lock = threading.Lock()
        self._created = False
        self._had_blobs = is_directory(self.blobs)
        self._durable_shards: set[str] = set()
        # The directory and ID at which the last page ended, and the IDs that follow it.
        self._prefetched: tuple[tuple[str, str], list[str]] = ("", ""), []

    def create(self) -> None:
        """Create the blob, staging and quarantine directories durably. Only the first call has any effect."""
        if not self._created:
            self._create()

    def _create(self) -> None:
        with self._lock:
            if self._created:
                return
            for path in (self.blobs, self.staging, self.quarantine):
                make_directory(path)
                if not stat.S_ISDIR(os.lstat(path).st_mode):
                    raise NotADirectoryError(20, "not a directory", path)
            self._sync.sync(self.root)
            self._created = True

    def is_missing(self) -> bool:
        """Return whether the blob directory existed earlier and is now out of reach, as on an unmounted disk."""
        return (self._created or self._had_blobs) and not os.path.isdir(self.blobs)

    def staged_path(self, blob_id: str) -> str:
        """Return the path of a blob that is being written."""
        return f"{self.staging}/{blob_id}"

    def blob_path(self, blob_id: str) -> str:
        """Return the path of a committed blob."""
        return f"{self.blobs}/{blob_id[-2:]}/{blob_id}"

    def shard_path(self, blob_id: str) -> str:
        """Return the shard directory of a committed blob."""
        return f"{self.blobs}/{blob_id[-2:]}"

    def sidecar_path(self, blob_id: str) -> str:
        """Return the path of a blob's sidecar. It stays there while the blob is quarantined."""
        return f"{self.sidecars}/{blob_id[-2:]}/{blob_id}"

    def quarantine_path(self, blob_id: str) -> str:
        """Return the path of a blob that the orphan sweep has quarantined."""
        return f"{self.quarantine}/{blob_id}"

    def create_shard(self, blob_id: str) -> None:
        """
        Create a blob's shard directory durably.

        An existence check is not enough, because another thread may have created the directory without syncing its
        parent yet.
        """
        shard = blob_id[-2:]
        if shard in self._durable_shards:
            return
        make_directory(f"{self.blobs}/{shard}")
        self._sync.sync(self.blobs)
        self._durable_shards.add(shard)

    def publish(self, path: str, blob_id: str) -> str:
        """
        Rename a file to the path of a committed blob. The caller must sync the shard directory.

        :return: the new path.
        """
        target = self.blob_path(blob_id)
        self.create_shard(blob_id)
        try:
            os.rename(path, target)
        except FileNotFoundError:
            # The shard directory existed earlier, but an operator removed it while it was empty.
            self._durable_shards.discard(blob_id[-2:])
            self.create_shard(blob_id)
            os.rename(path, target)
        return target

    def link(self, path: str, blob_id: str) -> None:
        """Hard-link a file to the path of a committed blob. The caller must sync the shard directory."""
        self.create_shard(blob_id)
        try:
            os.link(path, self.blob_path(blob_id))
        except FileNotFoundError:
            self._durable_shards.discard(blob_id[-2:])
            self.create_shard(blob_id)
            os.link(path, self.blob_path(blob_id))

    def list_blobs(self, after: str, limit: int) -> list[BlobStat]:
        """
        List a page of committed blobs, by shard and then by ID. Memory use is independent of the number of blobs.
        """
        page: list[BlobStat] = []
        for shard in self._shards(after[-2:]):
            last = after if shard == after[-2:] else ""
            page += self._page(f"{self.blobs}/{shard}", shard, last, limit - len(page), self.blob_path)
            if len(page) >= limit:
                break
        return page

    def list_quarantined(self, after: str, limit: int) -> list[BlobStat]:
        """List a page of quarantined blobs, by ID."""
        return self._page(self.quarantine, "", after, limit, self.quarantine_path)

    def _page(
        self, directory: str, shard: str, after: str, limit: int, path: Callable[[str], str]
    ) -> list[BlobStat]:
        """List a page of one directory. Only the last page is short, even if blobs are deleted concurrently."""
        page: list[BlobStat] = []
        while len(page) < limit and (ids := self._next_ids(directory, shard, after, limit - len(page))):
            after = ids[-1]
            page += [found for each in ids if (found := _stat_listed(each, path(each))) is not None]
        return page

    def stat(self, blob_id: str) -> BlobStat:
        """Return the size and modification time of a committed blob."""
        return _stat(blob_id, self.blob_path(blob_id))

    def _shards(self, first: str) -> list[str]:
        """Return the sorted names of the shard directories, starting at ``first``."""
        try:
            with os.scandir(self.blobs) as entries:
                names = [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        except FileNotFoundError:
            if self._created:
                raise
            return []
        return sorted(name for name in names if _SHARD.fullmatch(name) and name >= first)

    def _next_ids(self, directory: str, shard: str, after: str, limit: int) -> list[str]:
        """Return the next IDs after ``after`` in a directory. A continued listing usually finds them prefetched."""
        cursor, ids = self._prefetched
        if not after or cursor != (directory, after):
            ids = heapq.nsmallest(max(limit, _PREFETCH_IDS), self._ids(directory, shard, after))
        found, rest = ids[:limit], ids[limit:]
        self._prefetched = ((directory, found[-1]), rest) if rest else (("", ""), [])
        return found

    def _ids(self, directory: str, shard: str, after: str) -> Iterator[str]:
        """Yield the IDs in a directory that are greater than ``after``, in arbitrary order."""
        foreign = 0
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    name = entry.name
                    if not (is_blob_id(name) and name.endswith(shard) and entry.is_file(follow_symlinks=False)):
                        foreign += 1
                    elif name > after:
                        yield name
        except FileNotFoundError:
            return
        if foreign:
            self._log.warn(
                "ignoring {count} files in {folder} that are not blobs",
                event="foreign_files_ignored",
                count=foreign,
                folder=directory,
            )

    def old_files(self, directory: str, before_at: int) -> Iterator[str]:
        """Yield the IDs in the staging or quarantine directory that were last modified before ``before_at``."""
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    if is_blob_id(entry.name) and entry.is_file(follow_symlinks=False):
                        try:
                            modified_at = entry.stat(follow_symlinks=False).st_mtime_ns // 1000
                        except FileNotFoundError:
                            continue
                        if modified_at < before_at:
                            yield entry.name
        except FileNotFoundError:
            return


def _stat(blob_id: str, path: str) -> BlobStat:
    """Return the size and modification time of a blob's file."""
    status = os.lstat(path)
    if not stat.S_ISREG(status.st_mode):
        raise FileNotFoundError(2, "not a regular file", blob_id)
    _, size = content_range(blob_id, status.st_size)
    return BlobStat(id=blob_id, size=size, modified_at=status.st_mtime_ns // 1000)


def _stat_listed(blob_id: str, path: str) -> BlobStat | None:
    """Call :func:`_stat`, but return ``None`` if the file was deleted after it was listed."""
    try:
        return _stat(blob_id, path)
    except FileNotFoundError:
        return None
