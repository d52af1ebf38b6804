"""
Searches a directory tree in an SQL store, in the order of :mod:`callfs.metadata.sql.walk`.

A row costs far more in Python than in the database. The database therefore returns the names in a directory as one
string, and the traversal takes one step per directory instead of one per entry. Whole rows are read only for the
names that match, and the database applies the other criteria to those. There is no index for writes to maintain.
"""

import itertools
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from heapq import heappop, heappush, nsmallest
from itertools import islice, takewhile
from typing import Any, Protocol

from callfs import paths
from callfs.metadata.search import Criteria, Found, Search
from callfs.metadata.sql.rows import inode_from_row, unpack_id
from callfs.metadata.sql.walk import Entry, pending_siblings
from callfs.metadata.system_attributes import TAG_PREFIX
from callfs.model import Inode, InodeType
from callfs.permissions import OTHERS_MAY_READ, may_read_entry

_FIRST_NAMES = 256
"""The number of names in the first read of a directory."""
_MAX_NAMES = 2048
_ROWS_PER_QUERY = 1000

Names = tuple[str | None, str | None]
"""
A part of a directory as two slash-separated lists, of which an empty one is ``None``.

The first has the names of all entries, in order. The second has three items per subdirectory: its name, its ID, and
:data:`IS_CLOSED`.
"""
IS_CLOSED = f"CASE WHEN mode & {OTHERS_MAY_READ} = 0 AND owner <> CAST(? AS text) THEN 'closed' ELSE '' END"
"""An SQL expression for a directory. Its parameter is ``Search.user``."""

Condition = tuple[str, tuple[Any, ...]]
"""An SQL condition on inode ``i`` and its blob ``b``, and its parameters."""
_ALWAYS: Condition = ("TRUE", ())

Upcoming = Callable[[], Iterator[str]]
"""A function that yields the IDs of the directories that will probably be read next, from their start."""


class Source(Protocol):
    """The queries of a search. They must share one snapshot."""

    def names(self, directory_id: str, after_name: str, limit: int, upcoming: Upcoming) -> Names:
        """Return the first ``limit`` entries of a directory that sort after a name."""

    def named(self, directory_id: str, names: Sequence[str]) -> Sequence[Entry]:
        """Return the entries with the given names from an ancestor of the position where the search resumes."""

    def rows(self, names: Mapping[str, Sequence[str]], condition: Condition) -> Iterable[Sequence[Any]]:
        """Return the inode rows that meet a condition, in any order, given some names by directory ID."""


class _Directory:
    """
    A cursor over one directory.

    :ivar is_open: see :class:`callfs.metadata.search.Search`.
    :ivar after: the last name that was read.
    :ivar names: the names that were read last if any of them has to wait for a subdirectory, of which the first
        ``done`` have been examined.
    :ivar pending: a heap of the subdirectories to enter, by the name and slash at which their contents sort.
    """

    __slots__ = ("after", "done", "id", "is_complete", "is_open", "names", "parent", "path", "pending")

    def __init__(self, parent: _Directory | None, path: str, directory_id: str, is_open: bool) -> None:
        self.parent = parent
        self.path = path
        self.id = directory_id
        self.is_open = is_open
        self.after = ""
        self.names: list[str] = []
        self.done = 0
        self.is_complete = False
        self.pending: list[tuple[str, str, bool]] = []

    def read(self, source: Source, step: Search) -> _Run | None:
        """Read the next names. Return them, unless subdirectories may sort among them and they are in ``names``."""
        limit = min(_MAX_NAMES if self.after else _FIRST_NAMES, step.max_examined + 1) if self.is_open else 1
        names, subdirectories = source.names(self.id, self.after, limit, self.next_siblings)
        count = names.count("/") + 1 if names else 0
        self.is_complete = count < limit
        if not names:
            return None
        self.after = names[names.rfind("/") + 1 :]
        if subdirectories:
            items = iter(subdirectories.split("/"))
            for name, inode_id, closed in zip(items, items, items, strict=True):
                heappush(self.pending, (name + "/", inode_id, bool(closed)))
        if not self.pending:
            return self, names, count
        self.names, self.done = names.split("/"), 0
        return None

    def enter(
        self, source: Source, name: str, directory_id: str, is_closed: bool, step: Search
    ) -> _Directory | None:
        """Return the cursor over a subdirectory, or ``None`` if its contents are skipped."""
        path = paths.join(self.path, name)
        is_open = (self.is_open and not is_closed) or step.is_readable(path, directory_id)
        if paths.is_too_long(path) or (self.is_open and not is_open and not step.may_have_grants(path)):
            return None
        if self.is_open and not is_open:
            is_open = may_read_entry(step.principal, _read(source, [(self, name)])[self.id, name])
        return _Directory(self, path, directory_id, is_open)

    def next_siblings(self) -> Iterator[str]:
        """Yield the IDs of the directories that follow this one in its parent, as far as they are open."""
        pending = self.parent.pending if self.parent is not None and self.parent.is_open else []
        if pending and not pending[0][2]:
            following = nsmallest(_FIRST_NAMES, pending)
            yield from (each[1] for each in takewhile(lambda each: not each[2], following))


_Place = tuple[_Directory, str]
"""The directory and name of an entry."""
_Run = tuple[_Directory, str, int]
"""Consecutive entries of one directory: their slash-separated names, and their number."""


def search(source: Source, top: tuple[str, str], after_path: str, step: Search) -> Found:
    """
    Take one step of a search.

    :param top: the path and ID of the directory to search.
    """
    start = paths.subtree_start(top[0])
    after_path = after_path if after_path.startswith(start) and after_path != start else ""
    directories: list[_Directory] = []
    lists: list[str] = []
    starts: list[int] = []
    examined, is_finished = 0, False
    for directory, names, count in _runs(source, _resume(source, top, after_path, step), step):
        room = step.max_examined - examined
        if room:
            directories.append(directory)
            lists.append(names if count <= room else "/".join(names.split("/")[:room]))
            starts.append(examined)
            examined += min(count, room)
        if count > room or not directory.is_open:
            break
    else:
        is_finished = True
    split = cache(lambda run: lists[run].split("/"))

    def place(index: int) -> _Place:
        run = bisect_right(starts, index) - 1
        return directories[run], split(run)[index - starts[run]]

    # The last entry is read in any case, because the next step continues there. It may be in a hidden directory.
    end = examined if is_finished else examined - 1
    candidates = takewhile(end.__gt__, _candidates(step.criteria, directories, lists, starts))
    matches = dict(islice(_matches(source, ((each, place(each)) for each in candidates), step), step.max_matches))
    if len(matches) == step.max_matches:
        examined, is_finished = max(matches) + 1, False
    last = [] if is_finished or examined - 1 in matches else [place(examined - 1)]
    ancestors = _ancestors([*map(place, matches), *last], after_path)
    entries = {inode.path: inode for inode in (*matches.values(), *_read(source, [*ancestors, *last]).values())}
    return Found([entries[path] for path in sorted(entries)], examined - len(entries), is_finished)


def _candidates(
    criteria: Criteria, directories: Sequence[_Directory], lists: Sequence[str], starts: Sequence[int]
) -> Iterator[int]:
    """Yield the indexes of the entries whose names may match, given each run's directory, names and first index."""
    if criteria.path_query is not None:
        for directory, names, start in zip(directories, lists, starts, strict=True):
            yield from (start + index for index in criteria.path_query.select(directory.path, names))
    elif criteria.name_filters:
        yield from criteria.name_filters[0].select(lists)
    else:
        yield from itertools.count()


def _resume(source: Source, top: tuple[str, str], after_path: str, step: Search) -> _Directory:
    """Return the cursor over the deepest directory that was being read when ``after_path`` was examined."""
    directory, start = _Directory(None, *top, step.is_readable(*top)), paths.subtree_start(top[0])
    names = after_path[len(start) :].split("/") if after_path else []
    for depth, name in enumerate(names, 1):
        is_last = depth == len(names)
        directory.after = name if is_last else name + "/"
        inside = None
        for entry in source.named(directory.id, [*pending_siblings(name), name]):
            if entry.is_directory:
                mode, owner = entry.row[4:6]
                is_closed = not mode & OTHERS_MAY_READ and step.user not in (None, owner)
                if entry.name == name and not is_last:
                    inside = directory.enter(source, name, unpack_id(entry.id), is_closed, step)
                else:
                    heappush(directory.pending, (entry.name + "/", unpack_id(entry.id), is_closed))
        if inside is None:
            break
        directory = inside
    return directory


def _runs(source: Source, directory: _Directory | None, step: Search) -> Iterator[_Run]:
    """Yield the names of all remaining entries in path order."""
    while directory is not None:
        names, done, pending = directory.names, directory.done, directory.pending
        end = bisect_left(names, pending[0][0], done) if pending else len(names)
        if end > done:
            directory.done = end
            yield directory, "/".join(names[done:end]), end - done
        elif done == len(names) and not directory.is_complete:
            if run := directory.read(source, step):
                yield run
        elif pending:
            key, directory_id, is_closed = heappop(pending)
            directory = directory.enter(source, key[:-1], directory_id, is_closed, step) or directory
        else:
            directory = directory.parent


def _matches(source: Source, candidates: Iterator[tuple[int, _Place]], step: Search) -> Iterator[tuple[int, Inode]]:
    """Yield the index and inode of each candidate that meets all criteria."""
    condition, size = _condition(step.criteria), min(step.max_matches, _ROWS_PER_QUERY)
    while batch := list(islice(candidates, size)):
        inodes = _read(source, [place for _, place in batch], condition)
        for index, (directory, name) in batch:
            inode = inodes.get((directory.id, name))
            if inode is not None and step.criteria.matches(step.principal, inode):
                yield index, inode
        size = min(2 * size, _ROWS_PER_QUERY)


def _condition(criteria: Criteria) -> Condition:
    """Return a condition that all matches meet."""
    tests = {
        "i.is_directory = ?": None if criteria.type is None else criteria.type is InodeType.DIRECTORY,
        "b.size >= ?": criteria.min_size,
        "b.size <= ?": criteria.max_size,
        "i.mtime >= ?": criteria.modified_after,
        "i.mtime < ?": criteria.modified_before,
        "i.headers LIKE ?": f'%"{TAG_PREFIX}%' if criteria.tags else None,
    }
    given = {test: value for test, value in tests.items() if value is not None}
    return (" AND ".join(given), tuple(given.values())) if given else _ALWAYS


def _ancestors(places: Iterable[_Place], after_path: str) -> list[_Place]:
    """Return those ancestors of some entries that this step has examined."""
    found: dict[str, _Place] = {}
    for directory, _ in places:
        while directory.parent is not None and directory.path > after_path and directory.id not in found:
            found[directory.id] = directory.parent, paths.name(directory.path)
            directory = directory.parent
    return list(found.values())


def _read(source: Source, places: Sequence[_Place], condition: Condition = _ALWAYS) -> dict[tuple[str, str], Inode]:
    """Return the inodes that meet a condition, by directory ID and name."""
    names: dict[str, list[str]] = defaultdict(list)
    for directory, name in places:
        names[directory.id].append(name)
    parents = {directory.id: directory.path for directory, _ in places}
    rows = ((unpack_id(row[1]), row) for row in (source.rows(names, condition) if places else ()))
    return {(parent, row[2]): inode_from_row(row, paths.join(parents[parent], row[2])) for parent, row in rows}
