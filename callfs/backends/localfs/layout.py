"""
Finds and lists blobs below a root folder: ``blobs/<2>/<id>``, ``staging/<id>``, ``aside/<id>``.

``<2>`` are the id's last two characters, so that blobs spread over 1,024 folders.
Everything here is for threads and raises ``OSError``.
"""

from __future__ import annotations

import heapq
import os
import re
import stat
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from twisted.logger import Logger

from callfs.backends.interfaces import BlobStat
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.ids import is_blob_id
from callfs.runtime.durable_files import make_folder

_SHARD = re.compile(r"[0-9a-hjkmnp-tv-z]{2}")

_IDS_AHEAD = 10_000
"""So many ids of a folder are known at a time: each look at it reads the names of all, whatever a page has."""


class BlobFolders:
    """
    Knows the folders of one root.

    :param root: exists already: an unmounted disk must not be mistaken for an empty one.
    """

    _log = Logger()

    def __init__(self, root: Path, folder_sync: DirectoryFsync) -> None:
        self.root = str(root)
        self.blobs = str(root / "blobs")
        self.staging = str(root / "staging")
        self.aside = str(root / "aside")
        self.growing = str(root / "uploads")
        self._sync = folder_sync
        self._lock = threading.Lock()
        self._made = False
        self._had_blobs = os.path.isdir(self.blobs)
        self._durable_shards: set[str] = set()
        # Where the last page ended, and what comes next there.
        self._ahead: tuple[tuple[str, str], list[str]] = ("", ""), []

    def make(self) -> None:
        """Make the three folders, durably, when called for the first time."""
        if not self._made:
            self._make()

    def _make(self) -> None:
        with self._lock:
            if self._made:
                return
            for path in (self.blobs, self.staging, self.aside):
                make_folder(path)
                if not stat.S_ISDIR(os.lstat(path).st_mode):
                    raise NotADirectoryError(20, "not a folder", path)
            self._sync.sync(self.root)
            self._made = True

    def are_away(self) -> bool:
        """Say whether blobs were here and their folder isn't any more, as when its disk is unmounted."""
        return (self._made or self._had_blobs) and not os.path.isdir(self.blobs)

    def staged_path(self, blob_id: str) -> str:
        """Return where a blob is while it is written."""
        return f"{self.staging}/{blob_id}"

    def blob_path(self, blob_id: str) -> str:
        """Return where a committed blob is."""
        return f"{self.blobs}/{blob_id[-2:]}/{blob_id}"

    def shard_path(self, blob_id: str) -> str:
        """Return the folder of a committed blob."""
        return f"{self.blobs}/{blob_id[-2:]}"

    def aside_path(self, blob_id: str) -> str:
        """Return where the sweep puts a blob before it is deleted."""
        return f"{self.aside}/{blob_id}"

    def make_shard(self, blob_id: str) -> None:
        """
        Make the folder of a blob, durably.

        That it exists isn't enough: another thread may have made it and not have synced its parent yet.
        """
        shard = blob_id[-2:]
        if shard in self._durable_shards:
            return
        make_folder(f"{self.blobs}/{shard}")
        self._sync.sync(self.blobs)
        self._durable_shards.add(shard)

    def publish(self, path: str, blob_id: str) -> str:
        """
        Give a file its place among the committed blobs; the folder that it goes to is to be synced.

        :return: where it is now.
        """
        target = self.blob_path(blob_id)
        self.make_shard(blob_id)
        try:
            os.rename(path, target)
        except FileNotFoundError:
            # An operator tidied up: an empty folder that was known to be there has gone.
            self._durable_shards.discard(blob_id[-2:])
            self.make_shard(blob_id)
            os.rename(path, target)
        return target

    def link(self, path: str, blob_id: str) -> None:
        """Give a file a second name, among the committed blobs; the folder of that name is to be synced."""
        self.make_shard(blob_id)
        try:
            os.link(path, self.blob_path(blob_id))
        except FileNotFoundError:
            self._durable_shards.discard(blob_id[-2:])
            self.make_shard(blob_id)
            os.link(path, self.blob_path(blob_id))

    def list_blobs(self, after: str, limit: int) -> list[BlobStat]:
        """List a page of the committed blobs, by folder, then by id. Their number makes no difference to memory."""
        page: list[BlobStat] = []
        for shard in self._shards(after[-2:]):
            last = after if shard == after[-2:] else ""
            page += self._page(f"{self.blobs}/{shard}", shard, last, limit - len(page), self.blob_path)
            if len(page) >= limit:
                break
        return page

    def list_set_aside(self, after: str, limit: int) -> list[BlobStat]:
        """List a page of what is in ``aside``, by id."""
        return self._page(self.aside, "", after, limit, self.aside_path)

    def _page(self, folder: str, shard: str, after: str, limit: int, path: Callable[[str], str]) -> list[BlobStat]:
        """What is in a folder; less than ``limit`` only at its end, whatever goes meanwhile."""
        page: list[BlobStat] = []
        while len(page) < limit and (ids := self._next_ids(folder, shard, after, limit - len(page))):
            after = ids[-1]
            page += [found for each in ids if (found := _stat_listed(each, path(each))) is not None]
        return page

    def stat(self, blob_id: str) -> BlobStat:
        """Return size and time of a committed blob."""
        return _stat(blob_id, self.blob_path(blob_id))

    def _shards(self, first: str) -> list[str]:
        """The names of the folders of committed blobs, in order, from ``first``."""
        try:
            with os.scandir(self.blobs) as entries:
                names = [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        except FileNotFoundError:
            if self._made:
                raise
            return []
        return sorted(name for name in names if _SHARD.fullmatch(name) and name >= first)

    def _next_ids(self, folder: str, shard: str, after: str, limit: int) -> list[str]:
        """The first ids in a folder that come after one. A list that goes on mostly finds them known."""
        place, ids = self._ahead
        if not after or place != (folder, after):
            ids = heapq.nsmallest(max(limit, _IDS_AHEAD), self._ids(folder, shard, after))
        found, rest = ids[:limit], ids[limit:]
        self._ahead = ((folder, found[-1]), rest) if rest else (("", ""), [])
        return found

    def _ids(self, folder: str, shard: str, after: str) -> Iterator[str]:
        """The ids of the blobs in a folder that come after one, in no order."""
        foreign = 0
        try:
            with os.scandir(folder) as entries:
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
                "{count} files in {folder} are no blobs and ignored",
                event="foreign_files_ignored",
                count=foreign,
                folder=folder,
            )

    def old_files(self, folder: str, before_at: int) -> Iterator[str]:
        """List the ids in ``staging`` or ``aside`` not modified since the instant."""
        try:
            with os.scandir(folder) as entries:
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
    """Size and time of a blob's file."""
    found = os.lstat(path)
    if not stat.S_ISREG(found.st_mode):
        raise FileNotFoundError(2, "not a regular file", blob_id)
    return BlobStat(id=blob_id, size=found.st_size, modified_at=found.st_mtime_ns // 1000)


def _stat_listed(blob_id: str, path: str) -> BlobStat | None:
    """As :func:`_stat`; ``None`` when it went since it was listed."""
    try:
        return _stat(blob_id, path)
    except FileNotFoundError:
        return None
