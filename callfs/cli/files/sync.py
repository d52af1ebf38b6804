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

from callfs.cli.files.failures import UsageFailure
from callfs.cli.files.transfer_pool import TransferPool
from callfs.cli.files.trees import Item, Warn, empty_if_missing, local_items, merge_trees, server_items
from callfs.client import ApiError, Client, FileNotFound
from callfs.client.bodies import Progress
from callfs.client.local_files import PARTIAL_SUFFIX
from callfs.client.values import from_microseconds

Report = Callable[[str, Item], object]
"""A callback for the start of each change. It receives the action (``copy`` or ``delete``) and the item."""


class SyncDirection(ABC):
    """
    The direction of a sync: which tree is the source and which is the target.

    :param directory: the local directory.
    :param root: the directory on the server, without a trailing slash. It is empty for the root.
    """

    def __init__(self, client: Client, directory: str, root: str) -> None:
        self.client = client
        self.directory = directory
        self.root = root

    def subdirectory(self, path: str) -> Self:
        """Return the same direction for a subdirectory of both trees."""
        return type(self)(self.client, os.path.join(self.directory, path), f"{self.root}/{path}")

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
    def copy_mtime(self, item: Item, target_item: Item) -> None:
        """Set the modification time of a target file with identical content to that of the source."""

    @abstractmethod
    def remove(self, item: Item) -> None:
        """Remove a file or a directory tree from the target."""

    def same_content(self, item: Item) -> bool:
        """Return whether the local and remote files have the same checksum."""
        hasher = hashlib.sha256()
        with self._local(item).open("rb", buffering=0) as file:
            buffer = memoryview(bytearray(256 * 1024))
            while count := file.readinto(buffer):
                hasher.update(buffer[:count])
        return self.client.stat(self._remote(item)).sha256 == hasher.digest()

    def _local(self, item: Item) -> Path:
        return Path(self.directory, item.path)

    def _remote(self, item: Item) -> str:
        return f"{self.root}/{item.path}"


class LocalToRemote(SyncDirection):
    """A sync from a local directory to a server."""

    def source(self, warn: Warn) -> Iterator[Item]:
        return local_items(self.directory, warn)

    def target(self, warn: Warn) -> Iterator[Item]:
        return empty_if_missing(server_items(self.client, self.root))

    def copy(self, item: Item, progress: Progress) -> None:
        self.client.upload(self._local(item), self._remote(item), progress=progress)

    def make_directory(self, item: Item) -> None:
        self.client.mkdir(self._remote(item))

    def copy_mtime(self, item: Item, target_item: Item) -> None:
        self.client.change(self._remote(item), mtime=from_microseconds(item.mtime), if_match=target_item.etag)

    def remove(self, item: Item) -> None:
        self.client.remove(self._remote(item), recursive=item.is_directory, if_match=item.etag)


class RemoteToLocal(SyncDirection):
    """A sync from a server to a local directory."""

    def source(self, warn: Warn) -> Iterator[Item]:
        return server_items(self.client, self.root, warn)

    def target(self, warn: Warn) -> Iterator[Item]:
        return empty_if_missing(local_items(self.directory, warn))

    def copy(self, item: Item, progress: Progress) -> None:
        self._local(item).parent.mkdir(parents=True, exist_ok=True)
        self.client.download(self._remote(item), self._local(item), progress=progress)

    def make_directory(self, item: Item) -> None:
        self._local(item).mkdir(parents=True, exist_ok=True)

    def copy_mtime(self, item: Item, target_item: Item) -> None:
        os.utime(self._local(item), ns=(item.mtime * 1000, item.mtime * 1000))

    def remove(self, item: Item) -> None:
        if item.is_directory:
            shutil.rmtree(self._local(item))
        else:
            self._local(item).unlink()


@dataclass
class SyncTotals:
    """The totals of what a sync has done, or would do in a dry run."""

    counts: Counter[str] = field(default_factory=Counter)
    bytes_copied: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, action: str, size: int = 0) -> None:
        """Count one action."""
        with self.lock:
            self.counts[action] += 1
            self.bytes_copied += size


class Synchronizer:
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
        self,
        direction: SyncDirection,
        pool: TransferPool,
        report: Report | None = None,
        *,
        delete: bool = False,
        dry_run: bool = False,
    ) -> None:
        self._direction = direction
        self._pool = pool
        self._on_change = report
        self._delete = delete
        self._dry_run = dry_run
        self._extraneous: list[Item] = []
        self._type_conflicts: list[tuple[Item, Item]] = []
        self._handled: set[str] = set()
        self._source_items = 0
        self.totals = SyncTotals()

    def run(self) -> None:
        """
        Compare the trees and start the transfers. Call :meth:`delete` after they have finished.

        :raises OSError: the local directory cannot be read.
        :raises callfs.client.CallFSError: the remote directory cannot be listed.
        """
        direction = self._direction
        for source_item, target_item in merge_trees(direction.source(self._warn), direction.target(self._warn)):
            self._source_items += source_item is not None and not source_item.skipped
            if self._handled and self._is_handled(source_item or target_item):
                continue
            if source_item is not None and source_item.skipped:
                # The source has this name, so the target's entries under it are not extraneous.
                self._handled.add(source_item.path)
                self._skip(source_item)
            elif source_item is None:
                assert target_item is not None
                if target_item.skipped:
                    continue
                self._extraneous.append(target_item)
                if target_item.is_directory:
                    self._handled.add(target_item.path)
            elif (
                target_item is not None
                and not target_item.skipped
                and source_item.is_directory != target_item.is_directory
            ):
                self._replace(source_item, target_item)
            elif source_item.is_directory:
                if target_item is None or target_item.skipped:
                    self._make_directory(source_item)
            elif target_item is None or target_item.skipped or source_item.size != target_item.size:
                self._copy(source_item)
            elif source_item.mtime != target_item.mtime:
                self._compare(source_item, target_item)
            else:
                self.totals.add("same")

    def delete(self, pool: TransferPool) -> None:
        """
        Delete the entries that exist only in the target, and replace those that have a conflicting type.

        :param pool: a new pool. The transfers of the first pool must have finished.
        """
        self._pool = pool
        if not self._delete or not (self._extraneous or self._type_conflicts):
            return
        if self._pool.failures:
            raise UsageFailure("nothing was deleted because of earlier errors")
        if not self._source_items:
            # An empty source is more likely an unmounted disk than a request to delete everything.
            raise UsageFailure("nothing was deleted because the source is empty")
        for item in self._extraneous:
            self._remove(item)
        for source_item, target_item in self._type_conflicts:
            if not self._remove(target_item):
                continue
            if source_item.is_directory:
                self._copy_directory(source_item)
            else:
                self._copy(source_item)

    def _copy_directory(self, directory: Item) -> None:
        self._make_directory(directory)
        for found in self._direction.subdirectory(directory.path).source(self._warn):
            item = replace(found, path=f"{directory.path}/{found.path}")
            if item.skipped:
                self._skip(item)
            elif item.is_directory:
                self._make_directory(item)
            else:
                self._copy(item)

    def _report(self, action: str, item: Item) -> None:
        if report := self._on_change:
            self._pool.meter.print_above(lambda: report(action, item))

    def _skip(self, item: Item) -> None:
        if not item.path.endswith(PARTIAL_SUFFIX):
            self._pool.report_skipped(item.path)

    def _is_handled(self, item: Item | None) -> bool:
        """Return whether an ancestor directory has already been handled as a whole."""
        path = "" if item is None else item.path
        return any(path[:index] in self._handled for index, character in enumerate(path) if character == "/")

    def _warn(self, error: Exception) -> None:
        self._pool.report_error(error)

    def _copy(self, item: Item) -> None:
        def transfer(progress: Progress) -> None:
            self._direction.copy(item, progress)
            self.totals.add("copied", item.size)

        self._report("copy", item)
        if self._dry_run:
            self.totals.add("copied", item.size)
        else:
            self._pool.submit(item.path, item.size, transfer)

    def _compare(self, source_item: Item, target_item: Item) -> None:
        def transfer(progress: Progress) -> None:
            if not self._direction.same_content(source_item):
                self._report("copy", source_item)
                if not self._dry_run:
                    self._direction.copy(source_item, progress)
                self.totals.add("copied", source_item.size)
                return
            progress(source_item.size)
            if not self._dry_run:
                self._direction.copy_mtime(source_item, target_item)
            self.totals.add("same")

        self._pool.submit(source_item.path, source_item.size, transfer)

    def _make_directory(self, item: Item) -> None:
        self._report("copy", item)
        if not self._dry_run:
            self._direction.make_directory(item)

    def _replace(self, source_item: Item, target_item: Item) -> None:
        """Handle a path that is a file in one tree and a directory in the other."""
        self._handled.add(source_item.path)
        if self._delete:
            self._type_conflicts.append((source_item, target_item))
        else:
            kind = "a directory" if target_item.is_directory else "a file"
            self._pool.report_error(
                FileExistsError(f"the target is {kind}; use --delete to replace it"), source_item.path
            )

    def _remove(self, item: Item) -> bool:
        """Remove an entry from the target. Return whether it is gone."""
        self._report("delete", item)
        try:
            if not self._dry_run:
                self._direction.remove(item)
        except (FileNotFound, FileNotFoundError):
            return True
        except (ApiError, OSError) as error:
            self._pool.report_error(error, item.path)
            return False
        self.totals.add("deleted")
        return True
