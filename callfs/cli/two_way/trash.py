"""
The local trash, which keeps the files that a sync has replaced or deleted, in a directory for each day.

A file stays for 30 days. It is dropped earlier only if its row in :attr:`State.trashed` says that the server has
had its content and that it is not pinned. A file without a row, as after a crash, therefore stays.
"""

import errno
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count

from callfs.cli.files.failures import Skipped
from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way.disk import STATE, Disk
from callfs.cli.two_way.planning.litter import is_litter
from callfs.cli.two_way.state import State, Trashed

TRASH = f"{STATE}/trash"
_KEPT = timedelta(days=31)
"""The time from the start of a day until its directory is deleted."""
_NEWEST_VERSIONS = 3
"""The number of a file's versions that thinning keeps, in addition to the first of each day."""
_MAX_RESERVE = 2**30
_RESERVED_SHARE = 0.2
"""The disk is low if less than both of these is free."""


class Trash:
    """
    The maintainer of the trash, and of :attr:`State.trashed`. The caller commits.

    :param on_added: called with the former path and the location of each new file.
    :param on_freed: called with the number of bytes that were dropped because the disk was low.
    """

    def __init__(
        self,
        disk: Disk,
        state: State,
        *,
        on_added: Callable[[str, str], object] = lambda *_: None,
        on_freed: Callable[[int], object],
    ) -> None:
        self._disk = disk
        self._state = state
        self._on_added = on_added
        self._unthinned: set[str] = set()
        self._on_freed = on_freed

    def add(self, source: str, path: str, digest: bytes, now: float) -> None:
        """Keep a displaced file that was at a path."""
        state, entry = self._state, self._disk.status(source)
        location = move_to_trash(self._disk, source, path, now)
        is_uploaded = not (digest.hex() in state.unsent or is_litter(path))
        is_pinned = path in state.received and not state.received[path]
        if is_pinned:
            state.received.put(path, True)
        if entry is not None:
            row = Trashed(path, now, entry.inode, entry.size, entry.mtime, is_uploaded, is_pinned)
            state.trashed.put(location, row)
        self._unthinned.add(path)
        self._on_added(path, location)

    def pin(self, paths: Collection[str], since: float) -> None:
        """Keep the versions of some files that were displaced after a time, until :meth:`unpin`."""
        for location, row in list(self._state.trashed.items()):
            if row.path in paths and row.at >= since:
                self._state.trashed.put(location, row._replace(is_pinned=True))

    def unpin(self) -> None:
        """Let the ordinary rules apply to all files again."""
        for location, row in list(self._state.trashed.items()):
            self._state.trashed.put(location, row._replace(is_pinned=False))

    def thin(self) -> None:
        """Drop the intermediate versions of the files that were added since the last call."""
        paths, self._unthinned = self._unthinned, set()
        versions = defaultdict[str, list[tuple[float, str]]](list)
        for location, row in self._state.trashed.items() if paths else ():
            if row.path in paths:
                versions[row.path].append((row.at, location))
        for found in versions.values():
            days = set()
            for _, location in sorted(found)[:-_NEWEST_VERSIONS]:
                if _day_of(location) in days and _is_droppable(self._state.trashed[location]):
                    self._drop(location)
                days.add(_day_of(location))

    def room(self) -> int:
        """Return the number of bytes that can be written if the trash gives way."""
        return self._disk.space()[0] + sum(row.size for row in self._state.trashed.values() if _is_droppable(row))

    def make_room(self, size: int = 0) -> None:
        """Drop the oldest files while the disk is low, or would be after writing some bytes."""
        free, total = self._disk.space()
        reserve = min(_MAX_RESERVE, _RESERVED_SHARE * total)
        if free - size >= reserve:
            return
        lacking, freed = reserve - free + (size if size <= self.room() else 0), 0
        for _, location in sorted((row.at, key) for key, row in self._state.trashed.items() if _is_droppable(row)):
            if freed < lacking:
                freed += self._drop(location)
        if freed:
            self._on_freed(freed)

    def expire(self, now: float) -> None:
        """Delete the days that have expired. Those with pinned files only lose the other known files."""
        disk, rows = self._disk, self._state.trashed
        days = disk.list(TRASH)[1] if disk.status(TRASH) is not None else ()
        for day in (name for name in days if _has_expired(name, now)):
            locations = [location for location in rows if _day_of(location) == day]
            unpinned = [location for location in locations if not rows[location].is_pinned]
            if len(unpinned) == len(locations):
                disk.remove_tree(f"{TRASH}/{day}")
            for location in unpinned:
                self._drop(location)

    def _drop(self, location: str) -> int:
        """Delete a file unless it has changed since it was added. Return its size."""
        disk, row = self._disk, self._state.trashed[location]
        self._state.trashed.put(location, None)
        try:
            entry = disk.status(location)
            if entry is None or (entry.inode, entry.size, entry.mtime) != (row.inode, row.size, row.mtime):
                return 0
            disk.unlink(location)
        except OSError, Skipped:  # it stays until its day expires
            return 0
        with suppress(OSError):
            for directory in _directories_above(location):
                disk.rmdir(directory)
        return row.size


def _is_droppable(row: Trashed) -> bool:
    return row.is_uploaded and not row.is_pinned


def _day_of(location: str) -> str:
    return location.removeprefix(f"{TRASH}/").partition("/")[0]


def _directories_above(location: str) -> Iterable[str]:
    return (each for each in lineage(parent(location)) if each.startswith(f"{TRASH}/"))


def _has_expired(day: str, now: float) -> bool:
    try:
        return (datetime.strptime(day, "%Y-%m-%d").replace(tzinfo=UTC) + _KEPT).timestamp() < now
    except ValueError:
        return False


def move_to_trash(disk: Disk, source: str, path: str, now: float) -> str:
    """Move an entry to its former path in the trash, or to a numbered directory if that is taken. Return which."""
    day, numbers = f"{TRASH}/{datetime.fromtimestamp(now, UTC):%Y-%m-%d}", count(2)
    target = first = f"{day}/{path}"
    while True:
        try:
            move_with_parents(disk, source, target)
        except FileExistsError, NotADirectoryError:
            pass
        except OSError as error:
            if target != first or error.errno != errno.ENAMETOOLONG:
                raise
        else:
            return target
        # Later attempts use only the name, because the path may be too long here.
        target = f"{day}/{next(numbers)}/{path.rpartition('/')[2]}"


def move_with_parents(disk: Disk, source: str, target: str) -> None:
    """Move an entry to a free name, creating the directories on the way."""
    try:
        disk.move(source, target)
    except FileNotFoundError:
        for directory in [*lineage(parent(target))][-2::-1]:
            with suppress(FileExistsError):
                disk.mkdir(directory)
        disk.move(source, target)
