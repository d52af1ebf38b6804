"""
Tells which subjects had a grant on a directory at an earlier position of the feed.

Entries do not record the grants of their ancestors, but every change of a directory's subjects is an entry itself.
The subjects at a position are therefore those before the next such entry, or else the current ones.
"""

from bisect import bisect_right
from collections.abc import Collection
from contextlib import suppress

from callfs.errors import CursorExpired
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, read_after
from callfs.grants import settings_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from callfs.runtime.deferreds import Mutex

_MAX_GAP = 10_000
"""The number of entries that no reader needs, above which a new log is started instead of reading them."""


class GrantLog:
    """
    The changes of subjects in a range of the feed. It only grows, so readers can share it.

    :ivar start: the position before the range.
    :ivar end: the last entry of the range.
    """

    def __init__(self, start: Cursor) -> None:
        self.start = start.position
        self.end = start
        self._changes: dict[str, list[tuple[int, tuple[str, ...]]]] = {}
        """The position of each change and the subjects before it, by directory ID and in order."""
        self._lock = Mutex()

    async def extend(self, metadata: IMetadataStore) -> None:
        """Read up to the end of the feed. Raises the errors of :func:`read_after`."""
        async with self._lock:
            while entries := await read_after(metadata, self.end, BATCH_ENTRIES):
                for entry in entries:
                    before, after = entry.value.before, entry.value.after
                    if before is not None and after is not None and before.subjects != after.subjects:
                        self._changes.setdefault(entry.value.inode_id, []).append(
                            (int(entry.name), before.subjects)
                        )
                self.end = cursor_of(entries[-1])
                if len(entries) < BATCH_ENTRIES:
                    break

    def subjects(self, directory: Inode, position: int) -> Collection[str]:
        """Return the subjects of a directory after an entry. Call :meth:`extend` after reading the directory."""
        changes = self._changes.get(directory.id, [])
        index = bisect_right(changes, position, key=lambda change: change[0])
        return changes[index][1] if index < len(changes) else settings_of(directory).grants


class GrantLogs:
    """The log that the readers of one process share, so that paging through the feed reads it only once more."""

    def __init__(self, metadata: IMetadataStore) -> None:
        self._metadata = metadata
        self._log: GrantLog | None = None

    async def since(self, cursor: Cursor) -> GrantLog:
        """Return a log from a cursor to the end of the feed. Raises the errors of :func:`read_after`."""
        log = self._log
        if log is not None and log.start <= cursor.position <= log.end.position + _MAX_GAP:
            with suppress(CursorExpired):
                await log.extend(self._metadata)
                return log
        log = self._log = GrantLog(cursor)
        await log.extend(self._metadata)
        return log
