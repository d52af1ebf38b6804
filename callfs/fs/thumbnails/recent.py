"""The small thumbnails that a process has recently served, which it can serve again without waiting."""

from twisted.internet.interfaces import IReactorTime

from callfs.fs.thumbnails.types import Thumbnail

MAX_BYTES = 8 << 20
"""Enough for about 400 tiles of a gallery."""
MAX_THUMBNAIL_BYTES = 128 << 10
KEEP_SECONDS = 3600.0
"""The time after which all are dropped. Their next use then tells the node's cache that they are still needed."""
_ENTRY_BYTES = 300


class RecentThumbnails:
    """
    A cache in memory, which evicts the least recently used thumbnail.

    A key names immutable content, and only a file that has this content leads to it. No entry can thus be outdated.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._entries: dict[str, Thumbnail] = {}
        self._bytes = 0
        self._expires_seconds = 0.0

    def get(self, key: str) -> Thumbnail | None:
        """Return the thumbnail with a key, if it is here."""
        self._expire()
        thumbnail = self._entries.pop(key, None)
        if thumbnail is not None:
            self._entries[key] = thumbnail
        return thumbnail

    def add(self, key: str, thumbnail: Thumbnail) -> None:
        """Keep a thumbnail, unless it is large or the node's cache has refused it."""
        self._expire()
        if not thumbnail.is_cached or len(thumbnail.data) > MAX_THUMBNAIL_BYTES or key in self._entries:
            return
        self._entries[key] = thumbnail
        self._bytes += len(thumbnail.data) + _ENTRY_BYTES
        while self._bytes > MAX_BYTES:
            self._bytes -= len(self._entries.pop(next(iter(self._entries))).data) + _ENTRY_BYTES

    def _expire(self) -> None:
        if (now := self._clock.seconds()) >= self._expires_seconds:
            self._entries, self._bytes, self._expires_seconds = {}, 0, now + KEEP_SECONDS
