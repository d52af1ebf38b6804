"""Synchronizes a directory on a server with a local directory, in either direction."""

from __future__ import annotations

import hashlib
import os
import shutil
import threading
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from callfs.cli.files.crew import Crew
from callfs.cli.files.outcome import UsageFailure
from callfs.cli.files.trees import Item, Warn, if_there, local_items, server_items, side_by_side
from callfs.client import ApiError, Client, FileNotFound
from callfs.client.bodies import Progress
from callfs.client.local_files import ENDING
from callfs.client.values import moment

Report = Callable[[str, Item], object]
"""A callback for the start of each change. It receives the action (``copy`` or ``delete``) and the item."""


class Way(ABC):
    """
    The direction of a sync: which tree is the source and which is the target.

    :param directory: the local directory.
    :param root: the directory on the server, without a trailing slash. It is empty for the root.
    """

    def __init__(self, client: Client, folder: str, root: str) -> None:
        self.client = client
        self.folder = folder
        self.root = root

    def inside(self, path: str) -> Self:
        """Return the same direction for a subdirectory of both trees."""
        return type(self)(self.client, os.path.join(self.folder, path), f"{self.root}/{path}")

    @abstractmethod
    def source(self, warn: Warn) -> Iterator[Item]:
        """Walk the source tree."""

    @abstractmethod
    def target(self, warn: Warn) -> Iterator[Item]:
        """Walk the target tree. Yield nothing if it does not exist."""

    @abstractmethod
    def copy(self, item: Item, progress: Progress) -> None:
        """Copy a file, preserving its modification time."""

    @abstractmethod
    def make_directory(self, item: Item) -> None:
        """Create a directory in the target."""

    @abstractmethod
    def take_time(self, item: Item, theirs: Item) -> None:
        """Set the modification time of a target file with identical content to that of the source."""

    @abstractmethod
    def remove(self, item: Item) -> None:
        """Remove a file or a directory tree from the target."""

    def same_content(self, item: Item) -> bool:
        """Return whether the local and remote files have the same checksum."""
        found = hashlib.sha256()
        with self._local(item).open("rb", buffering=0) as file:
            buffer = memoryview(bytearray(256 * 1024))
            while count := file.readinto(buffer):
                found.update(buffer[:count])
        return self.client.stat(self._remote(item)).sha256 == found.digest()

    def _local(self, item: Item) -> Path:
        return Path(self.folder, item.path)

    def _remote(self, item: Item) -> str:
        return f"{self.root}/{item.path}"


class Upward(Way):
    """A sync from a local directory to a server."""

    def source(self, warn: Warn) -> Iterator[Item]:
        return local_items(self.folder, warn)

    def target(self, warn: Warn) -> Iterator[Item]:
        return if_there(server_items(self.client, self.root))

    def copy(self, item: Item, progress: Progress) -> None:
        self.client.upload(self._local(item), self._remote(item), progress=progress)

    def make_directory(self, item: Item) -> None:
        self.client.mkdir(self._remote(item))

    def take_time(self, item: Item, theirs: Item) -> None:
        self.client.change(self._remote(item), mtime=moment(item.mtime), if_match=theirs.etag)

    def remove(self, item: Item) -> None:
        self.client.remove(self._remote(item), recursive=item.is_directory, if_match=item.etag)


class Downward(Way):
    """A sync from a server to a local directory."""

    def source(self, warn: Warn) -> Iterator[Item]:
        return server_items(self.client, self.root, warn)

    def target(self, warn: Warn) -> Iterator[Item]:
        return if_there(local_items(self.folder, warn))

    def copy(self, item: Item, progress: Progress) -> None:
        self._local(item).parent.mkdir(parents=True, exist_ok=True)
        self.client.download(self._remote(item), self._local(item), progress=progress)

    def make_directory(self, item: Item) -> None:
        self._local(item).mkdir(parents=True, exist_ok=True)

    def take_time(self, item: Item, theirs: Item) -> None:
        os.utime(self._local(item), ns=(item.mtime * 1000, item.mtime * 1000))

    def remove(self, item: Item) -> None:
        if item.is_directory:
            shutil.rmtree(self._local(item))
        else:
            self._local(item).unlink()


@dataclass
class Tally:
    """The totals of what a sync has done, or would do in a dry run."""

    counts: Counter[str] = field(default_factory=Counter)
    bytes_copied: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, what: str, size: int = 0) -> None:
        """Count one action."""
        with self.lock:
            self.counts[what] += 1
            self.bytes_copied += size


class Synchronisation:
    """
    One sync run.

    Files with the same size and modification time are assumed to be identical. If only the time differs, their
    checksums are compared, and the time is corrected if they match. Entries that exist only in the target are
    deleted last, and only if there were no errors.

    :param report: called for each change, or ``None`` for no reports.
    :param delete: whether to delete target entries that are not in the source or that have a conflicting type.
    :param dry_run: whether to only report what would be done.
    """

    def __init__(
        self, way: Way, crew: Crew, report: Report | None = None, *, delete: bool = False, dry_run: bool = False
    ) -> None:
        self._way = way
        self._crew = crew
        self._reported = report
        self._delete = delete
        self._dry_run = dry_run
        self._only_there: list[Item] = []
        self._in_the_way: list[tuple[Item, Item]] = []
        self._covered: set[str] = set()
        self._source_items = 0
        self.tally = Tally()

    def run(self) -> None:
        """
        Compare the trees and start the transfers. Call :meth:`delete` after they have finished.

        :raises OSError: the local directory cannot be read.
        :raises callfs.client.CallFSError: the remote directory cannot be listed.
        """
        way = self._way
        for mine, theirs in side_by_side(way.source(self._warn), way.target(self._warn)):
            self._source_items += mine is not None and not mine.left_out
            if self._covered and self._is_covered(mine or theirs):
                continue
            if mine is not None and mine.left_out:
                # The source has this name, so the target's entries under it are not extraneous.
                self._covered.add(mine.path)
                self._leave_out(mine)
            elif mine is None:
                assert theirs is not None
                if theirs.left_out:
                    continue
                self._only_there.append(theirs)
                if theirs.is_directory:
                    self._covered.add(theirs.path)
            elif theirs is not None and not theirs.left_out and mine.is_directory != theirs.is_directory:
                self._replace(mine, theirs)
            elif mine.is_directory:
                if theirs is None or theirs.left_out:
                    self._make_directory(mine)
            elif theirs is None or theirs.left_out or mine.size != theirs.size:
                self._copy(mine)
            elif mine.mtime != theirs.mtime:
                self._compare(mine, theirs)
            else:
                self.tally.add("same")

    def delete(self, crew: Crew) -> None:
        """
        Delete the entries that exist only in the target, and replace those that have a conflicting type.

        :param pool: a new pool. The transfers of the first pool must have finished.
        """
        self._crew = crew
        if not self._delete or not (self._only_there or self._in_the_way):
            return
        if self._crew.failures:
            raise UsageFailure("nothing was deleted because of earlier errors")
        if not self._source_items:
            # An empty source is more likely an unmounted disk than a request to delete everything.
            raise UsageFailure("nothing was deleted because the source is empty")
        for item in self._only_there:
            self._remove(item)
        for mine, theirs in self._in_the_way:
            if not self._remove(theirs):
                continue
            if mine.is_directory:
                self._copy_folder(mine)
            else:
                self._copy(mine)

    def _copy_folder(self, folder: Item) -> None:
        self._make_directory(folder)
        for found in self._way.inside(folder.path).source(self._warn):
            item = replace(found, path=f"{folder.path}/{found.path}")
            if item.left_out:
                self._leave_out(item)
            elif item.is_directory:
                self._make_directory(item)
            else:
                self._copy(item)

    def _report(self, what: str, item: Item) -> None:
        if report := self._reported:
            self._crew.meter.above(lambda: report(what, item))

    def _leave_out(self, item: Item) -> None:
        if not item.path.endswith(ENDING):
            self._crew.left_out(item.path)

    def _is_covered(self, item: Item | None) -> bool:
        """Return whether an ancestor directory has already been handled as a whole."""
        path = "" if item is None else item.path
        return any(path[:place] in self._covered for place, sign in enumerate(path) if sign == "/")

    def _warn(self, error: Exception) -> None:
        self._crew.failed(error)

    def _copy(self, item: Item) -> None:
        def transfer(progress: Progress) -> None:
            self._way.copy(item, progress)
            self.tally.add("copied", item.size)

        self._report("copy", item)
        if self._dry_run:
            self.tally.add("copied", item.size)
        else:
            self._crew.do(item.path, item.size, transfer)

    def _compare(self, mine: Item, theirs: Item) -> None:
        def transfer(progress: Progress) -> None:
            if not self._way.same_content(mine):
                self._report("copy", mine)
                if not self._dry_run:
                    self._way.copy(mine, progress)
                self.tally.add("copied", mine.size)
                return
            progress(mine.size)
            if not self._dry_run:
                self._way.take_time(mine, theirs)
            self.tally.add("same")

        self._crew.do(mine.path, mine.size, transfer)

    def _make_directory(self, item: Item) -> None:
        self._report("copy", item)
        if not self._dry_run:
            self._way.make_directory(item)

    def _replace(self, mine: Item, theirs: Item) -> None:
        """Handle a path that is a file in one tree and a directory in the other."""
        self._covered.add(mine.path)
        if self._delete:
            self._in_the_way.append((mine, theirs))
        else:
            kind = "a directory" if theirs.is_directory else "a file"
            self._crew.failed(FileExistsError(f"the target is {kind}; use --delete to replace it"), mine.path)

    def _remove(self, item: Item) -> bool:
        """Remove an entry from the target. Return whether it is gone."""
        self._report("delete", item)
        try:
            if not self._dry_run:
                self._way.remove(item)
        except (FileNotFound, FileNotFoundError):
            return True
        except (ApiError, OSError) as error:
            self._crew.failed(error, item.path)
            return False
        self.tally.add("deleted")
        return True
