"""
The sorted paths of the directories that may be a principal's entry points.

Finding them takes one query per grant, which every page of a listing would repeat. A process therefore keeps the
paths of principals with many grants for as long as the change feed shows that they are current. The paths are only
candidates: the caller checks the access to each one that it uses.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from callfs import paths
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, latest_cursor, read_after
from callfs.grants import subjects_of
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import SEPARATOR
from callfs.model import Principal
from callfs.runtime.in_flight import map_in_order

_MIN_CACHED_GRANTS = 16
_MAX_CACHED_PRINCIPALS = 64


class Candidates:
    """A sorted set of paths."""

    def __init__(self, found: Iterable[str]) -> None:
        self._paths = sorted(set(found))
        self._stops: dict[str, list[str]] = {}

    def within(self, directory: str) -> Iterator[str]:
        """Yield the paths at and below a directory, in order."""
        found, start = self._paths, paths.subtree_start(directory)
        index = bisect_left(found, directory)
        if directory != start and found[index : index + 1] == [directory]:
            yield directory
        index = bisect_left(found, start)
        while index < len(found) and found[index].startswith(start):
            yield found[index]
            index += 1

    def stops(self, directory: str, first: str) -> Iterator[str]:
        """Yield each entry of a directory that leads to a path, and that entry plus a slash, from ``first`` on."""
        stops: Sequence[str] | None = self._stops.get(directory)
        if stops is None:
            start = paths.subtree_start(directory)
            names = {each[len(start) :].partition("/")[0] for each in self.within(directory)} - {""}
            stops = sorted(start + name + suffix for name in names for suffix in ("", "/"))
            if stops:
                self._stops[directory] = stops
        return map(stops.__getitem__, range(bisect_left(stops, first), len(stops)))


_cache: dict[tuple[str, ...], tuple[Cursor, Candidates]] = {}
"""The candidates and the last feed entry that they reflect, by store, key path and subjects. Oldest first."""


async def candidates_of(metadata: IMetadataStore, principal: Principal) -> Candidates:
    """Return the path of the principal's key, and those of the directories with a grant for the principal."""
    subjects = subjects_of(principal)
    key = (metadata.store_id, principal.scope, *subjects)
    if key in _cache:
        cursor, candidates = _cache[key]
        with suppress(CursorExpired):
            entries = await read_after(metadata, cursor, BATCH_ENTRIES)
            if len(entries) < BATCH_ENTRIES and not any(_may_outdate(each.value) for each in entries):
                _remember(key, cursor_of(entries[-1]) if entries else cursor, candidates)
                return candidates
        _cache.pop(key, None)
    ids = await _directory_ids(metadata, subjects)
    start = None
    if len(ids) >= _MIN_CACHED_GRANTS:
        # The cursor must precede everything that is read, so read the grants again.
        start, ids = await latest_cursor(metadata), await _directory_ids(metadata, subjects)
    found = [] if principal.scope == paths.ROOT else [principal.scope]
    for directory in await map_in_order(ids, metadata.get_by_id):
        if directory is not None and paths.is_addressable(directory.path) and not paths.is_hidden(directory.path):
            found.append(directory.path)
    candidates = Candidates(found)
    if start is not None:
        _remember(key, start, candidates)
    return candidates


async def _directory_ids(metadata: IMetadataStore, subjects: Iterable[str]) -> set[str]:
    return {
        record.name.rpartition(SEPARATOR)[2]
        for subject in subjects
        async for record in SHARED.read_all(metadata, subject + SEPARATOR)
    }


def _remember(key: tuple[str, ...], cursor: Cursor, candidates: Candidates) -> None:
    _cache.pop(key, None)
    _cache[key] = cursor, candidates
    if len(_cache) > _MAX_CACHED_PRINCIPALS:
        del _cache[next(iter(_cache))]


def _may_outdate(change: Change) -> bool:
    """Return whether a change may have added, removed or moved a directory that has grants."""
    if change.kind in (ChangeKind.CREATE, ChangeKind.ATTRIBUTES):
        before, after = (() if state is None else state.subjects for state in (change.before, change.after))
        return before != after
    return change.is_directory
