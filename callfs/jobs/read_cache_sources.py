"""
Tracks the paths from which the read cache's content came, so that an erasure does not check all of it.

A stored file can lose its content or its path only through a change at that path or above it. The tracker follows
the change feed, and forgets the sources that such a change affects. **Destroyed content therefore has no source**
once the tracker has caught up. The thumbnails have the same rule; see :mod:`callfs.fs.thumbnails.outdated`.

The sources are looked up in the background, and are kept only in memory. Until a file has one, as after a restart,
each erasure checks it.
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import batched

from callfs import paths
from callfs.backends.read_cache.interfaces import ICacheDirectory, ICacheThreads, blob_id_of
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, changed_paths, cursor_after_all
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import Mutex

_PAGE_SIZE = 100
"""An erasure waits for at most this many lookups."""
_MAX_LOOKUPS_PER_RUN = 10_000
_CHANGES_PER_LOOKUP = 10
"""The number of changes that cost about as much as looking up one source."""
_EXPIRED = Cursor(0, "")


class SourceTracker:
    """
    The maintainer of a cache's sources. Its methods raise the errors of the store and of the cache's disk.

    :param thread: the single thread in which ``directory`` is used.
    """

    def __init__(self, metadata: IMetadataStore, directory: ICacheDirectory, thread: ICacheThreads) -> None:
        self._metadata = metadata
        self._directory = directory
        self._thread = thread
        self._cursor: Cursor | None = None
        """No source is affected by a change up to here. It is ``None`` until the first source is looked up."""
        self._lock = Mutex()
        """Held from a lookup until its source is noted, so that the cursor cannot pass a change in between."""

    async def catch_up(self) -> None:
        """Forget the sources that have changed."""
        async with self._lock:
            if self._cursor is not None:
                await self._advance()

    async def look_up(self, should_stop: Callable[[], bool]) -> None:
        """Catch up, and look up some of the unknown sources."""
        if not self._directory.file_count:
            return
        async with self._lock:
            await self._advance()
        names = await self._thread.run(self._directory.without_source)
        for page in batched(names[:_MAX_LOOKUPS_PER_RUN], _PAGE_SIZE, strict=False):
            if should_stop():
                return
            async with self._lock:
                found = {blob_id: await self._path_of(blob_id) for blob_id in set(map(blob_id_of, page))}
                sources = {name: path for name in page if (path := found[blob_id_of(name)]) is not None}
                try:
                    await self._thread.run(self._directory.note_sources, sources)
                    await self._advance()  # the cursor then expires if the store loses a commit that a lookup saw
                except Exception:
                    self._cursor = _EXPIRED
                    raise

    async def _advance(self) -> None:
        end = await cursor_after_all(self._metadata)
        if self._cursor != end and not await self._follow_feed(end):
            await self._thread.run(self._directory.forget_sources, [paths.ROOT])
            self._cursor = end

    async def _follow_feed(self, end: Cursor) -> bool:
        """Forget the changed sources. Return false if that is impossible, or dearer than looking up all again."""
        if self._cursor is None:
            return False
        if end.position - self._cursor.position > self._directory.file_count * _CHANGES_PER_LOOKUP:
            return False
        with suppress(CursorExpired):
            async for changed, cursor in changed_paths(self._metadata, self._cursor, end):
                await self._thread.run(self._directory.forget_sources, changed)
                self._cursor = cursor
            return True
        return False

    async def _path_of(self, blob_id: str) -> str | None:
        """Return the path of a blob's file, or ``None`` if the feed would not report its changes."""
        file = await self._metadata.get_by_blob(blob_id)
        # The files of a removed tree have no path, and the feed can truncate one that is too long.
        if file is None or not file.path.startswith(paths.ROOT) or paths.is_too_long(file.path):
            return None
        return file.path
