"""Reads the local tree. An entry that cannot be read is unknown, and never taken for deleted."""

import math
import sys
import time
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Skipped
from callfs.cli.files.trees import parent
from callfs.cli.two_way.actions import KEEPS_CHANGING
from callfs.cli.two_way.disk import DATABASE, STATE, Disk
from callfs.cli.two_way.exclusions import is_excluded
from callfs.cli.two_way.inotify import Inotify
from callfs.cli.two_way.planning.values import DIRECTORY, NO_LOCAL, LocalEntry, Subtrees
from callfs.cli.two_way.state import Table
from callfs.client import ContentChanged

_MIN_RESTING_BYTES = 16 * 2**20
_REST_PER_READ = 30
"""The ratio of the time between two reads of a large file that keeps changing to the time of one."""
_QUIET_SECONDS = 2


@dataclass
class Scan:
    """
    The findings of a scan, apart from the entries.

    :ivar errors: the entries that cannot be synced. Their descendants are unknown too.
    :ivar directories: the ctime of each directory, or ``None`` if a further change might not alter it.
    :ivar has_changes: whether an entry differs from the previous scan.
    :ivar is_full: whether it has read all entries, and not only those that are known to have changed.
    """

    disk: Disk
    errors: dict[str, Exception] = field(default_factory=dict)
    excluded: Subtrees = field(default_factory=Subtrees)
    directories: dict[str, int | None] = field(default_factory=dict)
    has_changes: bool = False
    is_full: bool = False

    def is_complete(self) -> bool:
        """Return whether no directory has changed since it was read. A move can hide an entry from a scan."""
        try:
            return self.is_full and all(
                (entry := self.disk.status(path)) is not None and entry.ctime == ctime
                for path, ctime in self.directories.items()
            )
        except OSError, Skipped:
            return False


class Scanner:
    """
    The maintainer of :attr:`State.local`. Only files whose inode, size or times have changed are read.

    :param events: names the entries that have changed. Without it, each scan is a full one.
    :ivar last_full: the monotonic time at which the last full scan ended, and its CPU time.
    :ivar retry_at: the monotonic time at which a file that the last scan has put off may have stopped changing.
    """

    def __init__(
        self, disk: Disk, entries: Table[LocalEntry], excludes: Excludes, events: Inotify | None = None
    ) -> None:
        self._disk = disk
        self._rests: dict[str, float] = {}
        """The monotonic time until which a large file is not read again while it changes."""
        self._new_walk = partial(_Walk, disk, entries, excludes, events, self._rests)
        self._events = events
        self._previous: Scan | None = None
        self._doubtful: set[str] = set()
        self.last_full = (0.0, 0.0)
        self.retry_at = math.inf

    def doubt(self, paths: Iterable[str]) -> None:
        """Make the next scan read some entries, even without an event."""
        if self._events is not None:
            self._doubtful.update(paths)

    def scan(self, *, is_full: bool = False) -> Scan:
        """Update the entries of the previous scan."""
        previous, doubtful, mount_points = self._previous, self._doubtful, self._disk.mount_points
        self._previous, self._doubtful = None, set()
        changed = None if self._events is None else self._events.take()
        self._disk.check()
        walk = self._new_walk()
        if is_full or previous is None or changed is None or mount_points != self._disk.mount_points:
            is_full = True
        else:
            is_full = not walk.read_some(previous, changed | doubtful)
        if is_full:
            cpu_before, has_changes, walk = time.thread_time(), walk.result.has_changes, self._new_walk()
            walk.read_all()
            walk.result.has_changes |= has_changes
            self.last_full = (time.monotonic(), time.thread_time() - cpu_before)
        walk.result.has_changes |= previous is not None and previous.errors.keys() != walk.result.errors.keys()
        self._previous, now = walk.result, time.monotonic()
        self.retry_at = now + _QUIET_SECONDS if walk.has_put_off else math.inf
        for path in [path for path, until in self._rests.items() if until < now]:
            del self._rests[path]
        return walk.result


class _Walk:
    def __init__(
        self,
        disk: Disk,
        entries: Table[LocalEntry],
        excludes: Excludes,
        events: Inotify | None,
        rests: dict[str, float],
    ) -> None:
        self._disk = disk
        self._entries = entries
        self._excludes = excludes
        self._events = events
        self._rests = rests
        self.has_put_off = False
        self.result = Scan(disk)
        self._seen: set[str] = set()
        self._stable_before = disk.stable_before()

    def read_all(self) -> None:
        self._read_trees(self._read(""))
        self._remove_unseen(self._entries)
        self.result.is_full = True
        if self._events is not None:
            self._events.retain(self.result.directories)

    def read_some(self, previous: Scan, changed: set[str]) -> bool:
        """Read some entries with their descendants, and those that have failed. Return false if that cannot do."""
        entries, result = self._entries, self.result
        nested = sorted(path for path in previous.excluded if path.endswith(f"/{STATE}"))
        changed = changed.union(previous.errors, (parent(path) for path in nested if self._has_sync(parent(path))))
        roots, names = Subtrees(changed), defaultdict[str, set[str]](set)
        for path in changed:
            directory, _, name = path.rpartition("/")
            # If the directory is new, it has an event too.
            if not roots.covers(directory) and (
                not directory or entries.get(directory, NO_LOCAL).digest == DIRECTORY
            ):
                names[directory].add(name)
        has_trees = any(entries.get(path, NO_LOCAL).digest == DIRECTORY for path in changed)
        result.excluded.update(
            (path for path in previous.excluded if not roots.covers(path))
            if has_trees
            else previous.excluded - roots
        )
        for directory in sorted(names):
            try:
                subdirectories = self._read(directory, names[directory])
            except OSError, Skipped:
                return False
            self._read_trees(subdirectories)
        self._remove_unseen(filter(roots.covers, entries) if has_trees else changed & entries.keys())
        return True

    def _has_sync(self, directory: str) -> bool:
        with suppress(OSError, Skipped):
            return self._disk.status(f"{directory}/{DATABASE}") is not None
        return True

    def _read_trees(self, waiting: list[str]) -> None:
        while waiting:
            directory = waiting.pop()
            try:
                waiting += self._read(directory)
            except (OSError, Skipped) as error:
                self._seen.remove(directory)
                self._fail(directory, error)

    def _remove_unseen(self, paths: Iterable[str]) -> None:
        self._disk.check()
        for path in [path for path in paths if path not in self._seen]:
            self._entries.put(path, None)
            self.result.has_changes = True

    def _read(self, directory: str, names: Collection[str] | None = None) -> list[str]:
        """Record the entries of a directory, or those with some names, and return the subdirectories among them."""
        if self._events is not None and names is None:
            self._events.watch(directory)
        ctime, children = self._disk.list(directory) if names is None else self._disk.list(directory, names)
        if directory and STATE in children and self._disk.status(f"{directory}/{DATABASE}"):
            raise Skipped("not synced, because it has a two-way sync of its own")
        result, subdirectories = self.result, []
        result.directories[directory] = ctime if self._is_stable(ctime) else None
        for name, found in children.items():
            path = sys.intern(f"{directory}/{name}" if directory else name)
            is_directory = not isinstance(found, Exception) and found.digest == DIRECTORY
            if isinstance(found, FileNotFoundError):
                continue
            if is_excluded(self._excludes, path, is_directory):
                result.excluded.add(path)
            elif not name.isascii() and name.encode(errors="replace").decode() != name:
                result.errors[path] = Skipped("not synced, because its name is not valid UTF-8")
            elif isinstance(found, Exception):
                self._fail(path, found)
            elif is_directory:
                identity = self._disk.identify(path, found)
                self._record(path, LocalEntry(DIRECTORY, found.inode, found.is_private, identity=identity))
                subdirectories.append(path)
            else:
                self._read_file(path, found)
        return subdirectories

    def _read_file(self, path: str, found: LocalEntry) -> None:
        known = self._entries.get(path)
        if known is not None and known[1:6] == found[1:6] and known.identity:
            self._seen.add(path)
            return
        found = found._replace(identity=self._disk.identify(path, found))
        known = self._by_inode.get(found.inode)  # a renamed directory changes no time of its files
        try:
            digest = known.digest if known is not None and known[1:6] == found[1:6] else self._digest(path, found)
        except (OSError, ContentChanged) as error:
            self._fail(path, error)
            return
        self._record(path, found._replace(digest=digest, ctime=found.ctime if self._is_stable(found.ctime) else 0))

    def _digest(self, path: str, found: LocalEntry) -> bytes:
        if self._events is None or found.size < _MIN_RESTING_BYTES:
            return self._disk.digest(path)
        began = time.monotonic()
        if began < self._rests.get(path, 0) and abs(time.time() - found.ctime / 10**9) < _QUIET_SECONDS:
            self.has_put_off = True
            raise ContentChanged(KEEPS_CHANGING)
        digest = self._disk.digest(path)
        self._rests[path] = began + _REST_PER_READ * (time.monotonic() - began)
        return digest

    def _fail(self, path: str, error: Exception) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):  # otherwise it has just been removed
            self.result.errors[path] = error.with_traceback(None)

    @cached_property
    def _by_inode(self) -> dict[int, LocalEntry]:
        return {entry.inode: entry for entry in self._entries.values()}

    def _is_stable(self, ctime: int) -> bool:
        fine, coarse = self._stable_before
        return ctime < (fine if ctime % 1_000_000_000 else coarse)

    def _record(self, path: str, entry: LocalEntry) -> None:
        self._seen.add(path)
        self.result.has_changes |= self._entries.get(path, ())[:2] != entry[:2]
        self._entries.put(path, entry)
