"""Reads the local tree. An entry that cannot be read is unknown, and never taken for deleted."""

from __future__ import annotations

import sys
from dataclasses import dataclass, field
from functools import cached_property

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Skipped
from callfs.cli.two_way.disk import DATABASE, STATE, Disk
from callfs.cli.two_way.exclusions import is_excluded
from callfs.cli.two_way.planning.values import DIRECTORY, LocalEntry, Subtrees
from callfs.cli.two_way.state import Table


@dataclass
class Scan:
    """
    The findings of a scan, apart from the entries.

    :ivar errors: the entries that cannot be synced. Their descendants are unknown too.
    :ivar directories: the ctime of each directory, or ``None`` if a further change might not alter it.
    :ivar has_changes: whether an entry differs from the previous scan.
    """

    disk: Disk
    errors: dict[str, Exception] = field(default_factory=dict)
    excluded: Subtrees = field(default_factory=Subtrees)
    directories: dict[str, int | None] = field(default_factory=dict)
    has_changes: bool = False

    def is_complete(self) -> bool:
        """Return whether no directory has changed since it was read. A move can hide an entry from a scan."""
        try:
            return all(
                (entry := self.disk.status(path)) is not None and entry.ctime == ctime
                for path, ctime in self.directories.items()
            )
        except (OSError, Skipped):
            return False


def scan(disk: Disk, entries: Table[LocalEntry], excludes: Excludes) -> Scan:
    """Update the entries of the previous scan. Only files whose inode, size or times have changed are read."""
    return _Scanner(disk, entries, excludes).run()


class _Scanner:
    def __init__(self, disk: Disk, entries: Table[LocalEntry], excludes: Excludes) -> None:
        self._disk = disk
        self._entries = entries
        self._excludes = excludes
        self._result = Scan(disk)
        self._seen: set[str] = set()
        self._stable_before = disk.stable_before()

    def run(self) -> Scan:
        self._disk.check()
        waiting = [""]
        while waiting:
            directory = waiting.pop()
            try:
                waiting += self._read(directory)
            except (OSError, Skipped) as error:
                if not directory:
                    raise
                self._seen.remove(directory)
                self._fail(directory, error)
        self._disk.check()
        for path in [path for path in self._entries if path not in self._seen]:
            self._entries.put(path, None)
            self._result.has_changes = True
        return self._result

    def _read(self, directory: str) -> list[str]:
        """Record the entries of a directory, and return its subdirectories."""
        ctime, children = self._disk.list(directory)
        if directory and STATE in children and self._disk.status(f"{directory}/{DATABASE}"):
            raise Skipped("not synced, because it has a two-way sync of its own")
        result, subdirectories = self._result, []
        result.directories[directory] = ctime if self._is_stable(ctime) else None
        for name, found in children.items():
            path = sys.intern(f"{directory}/{name}" if directory else name)
            is_directory = not isinstance(found, Exception) and found.digest == DIRECTORY
            if is_excluded(self._excludes, path, is_directory):
                result.excluded.add(path)
            elif not name.isascii() and name.encode(errors="replace").decode() != name:
                result.errors[path] = Skipped("not synced, because its name is not valid UTF-8")
            elif isinstance(found, Exception):
                self._fail(path, found)
            elif is_directory:
                self._record(path, LocalEntry(DIRECTORY, found.inode, found.is_private))
                subdirectories.append(path)
            else:
                self._read_file(path, found)
        return subdirectories

    def _read_file(self, path: str, found: LocalEntry) -> None:
        known = self._entries.get(path)
        if known is not None and known[1:] == found[1:]:
            self._seen.add(path)
            return
        known = self._by_inode.get(found.inode)  # a renamed directory changes no time of its files
        try:
            digest = known.digest if known is not None and known[1:] == found[1:] else self._disk.digest(path)
        except OSError as error:
            self._fail(path, error)
            return
        self._record(path, found._replace(digest=digest, ctime=found.ctime if self._is_stable(found.ctime) else 0))

    def _fail(self, path: str, error: Exception) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):  # otherwise it has just been removed
            self._result.errors[path] = error.with_traceback(None)

    @cached_property
    def _by_inode(self) -> dict[int, LocalEntry]:
        return {entry.inode: entry for entry in self._entries.values()}

    def _is_stable(self, ctime: int) -> bool:
        fine, coarse = self._stable_before
        return ctime < (fine if ctime % 1_000_000_000 else coarse)

    def _record(self, path: str, entry: LocalEntry) -> None:
        self._seen.add(path)
        self._result.has_changes |= self._entries.get(path, ())[:2] != entry[:2]
        self._entries.put(path, entry)
