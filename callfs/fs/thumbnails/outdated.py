"""
Deletes the cached thumbnails whose file is gone or has other content, without looking at the others.

The cache notes where each thumbnail's file was when it was last looked up. A file can lose its content or its path
only through a change at that path or above it. A *pass* therefore has two steps:

1. Follow the change feed from the cache's cursor, and mark the entries at and below each changed path as unchecked.
2. Look up the files of the unchecked entries, which include the new ones. Delete each entry, or note its place.

Each lookup is later than the stored cursor, so no change is missed. If the feed has lost that cursor, all entries
become unchecked.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from callfs import paths
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, changed_paths, cursor_after_all, latest_cursor
from callfs.fs.thumbnails.cache import Cache
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.in_flight import map_in_order

CheckRunning = Callable[[], None]
"""A function that raises :class:`callfs.errors.ServiceUnavailable` if the node is stopping."""

MAX_BACKLOG = 200
"""The number of changes, or of unchecked entries, up to which no pass is needed before the next erasure."""
_PAGE_SIZE = 500
_CHANGES_PER_LOOKUP = 10
"""The number of changes that cost about as much as looking up one file."""


class UseCache(Protocol):
    """A function that calls a method of the cache in a thread."""

    def __call__[T](self, method: Callable[..., T], *args: object) -> Awaitable[T]: ...


class Pass:
    """One pass. The passes over a cache must not overlap."""

    def __init__(self, cache: Cache, use: UseCache, metadata: IMetadataStore, check_running: CheckRunning) -> None:
        self._cache = cache
        self._use = use
        self._metadata = metadata
        self._check_running = check_running

    async def is_due(self) -> bool:
        """Return whether the backlog exceeds :data:`MAX_BACKLOG`."""
        if not (count := await self._use(self._cache.count, MAX_BACKLOG + 1)):
            return False
        if (cursor := await self._cursor()) is None:
            return count > MAX_BACKLOG
        if abs((await latest_cursor(self._metadata)).position - cursor.position) > MAX_BACKLOG:
            return True
        return len(await self._use(self._cache.unchecked, "", MAX_BACKLOG + 1)) > MAX_BACKLOG

    async def run(self) -> None:
        """Delete the thumbnails that were outdated when the pass began."""
        end = await cursor_after_all(self._metadata)
        if not await self._follow_feed(end):
            await self._use(self._cache.mark_changed, [paths.ROOT], str(end))
        after_name = ""
        while page := await self._use(self._cache.unchecked, after_name, _PAGE_SIZE):
            found = await map_in_order([source for _, source in page], self._path_of)
            places = {name: path for (name, _), path in zip(page, found, strict=True) if path is not None}
            await self._use(self._cache.set_places, places)
            if outdated := [name for name, _ in page if name not in places]:
                await self._use(self._cache.remove, outdated)
            after_name = page[-1][0]
        await self._use(self._cache.remove, [])  # the write-ahead log can have evicted entries

    async def _cursor(self) -> Cursor | None:
        text = await self._use(self._cache.cursor)
        return Cursor.parse(text) if text else None

    async def _follow_feed(self, end: Cursor) -> bool:
        """Mark the entries that have changed. Return false if that is impossible, or dearer than checking all."""
        if (cursor := await self._cursor()) is None:
            return False
        lookups = (end.position - cursor.position) // _CHANGES_PER_LOOKUP
        if lookups > 0 and await self._use(self._cache.count, lookups) < lookups:
            return False
        with suppress(CursorExpired):
            async for changed, reached in changed_paths(self._metadata, cursor, end):
                self._check_running()
                await self._use(self._cache.mark_changed, changed, str(reached))
            return True
        return False

    async def _path_of(self, source: bytes | None) -> str | None:
        """Return the path of an entry's file, or ``None`` if the entry must be deleted."""
        self._check_running()
        inode_id, _, content_id = (source or b"").decode().partition(" ")
        file = await self._metadata.get_by_id(inode_id) if inode_id else None
        if file is None or file.content_id != content_id:
            return None
        # The files of a removed tree have no path, and the feed can truncate one that is too long.
        return file.path if file.path.startswith(paths.ROOT) and not paths.is_too_long(file.path) else None
