"""An in-memory cache of small, recently read blobs."""

from __future__ import annotations

import os

MOST_BYTES = 16 * 1024
"""Maximum size of a cached blob."""

_MOST_IN_ALL = 8 * 1024 * 1024
_ENTRY_BYTES = 512


class RecentBlobs:
    """
    A cache of small blobs. An entry is valid as long as its file is unchanged.

    A single ``lstat`` replaces opening, reading and closing the file. It needs no disk access, because the kernel
    caches the directory entries of recently read files.
    """

    def __init__(self) -> None:
        self._kept: dict[str, tuple[str, tuple[int, ...], bytes]] = {}
        self._bytes = 0

    def get(self, blob_id: str) -> bytes | None:
        """Return the content of a blob, or ``None`` if it is not cached or its file was modified or removed."""
        kept = self._kept.get(blob_id)
        if kept is None:
            return None
        path, state, content = kept
        try:
            if _state(os.lstat(path)) == state:
                return content
        except OSError:
            pass  # the caller gets the error when it opens the file
        del self._kept[blob_id]
        self._bytes -= len(content) + _ENTRY_BYTES
        return None

    def keep(self, path: str, found: os.stat_result, content: bytes) -> None:
        """
        Add a blob to the cache.

        :param path: the path of the blob's file. Its last component is the blob ID.
        :param status: the status of the file before it was read.
        """
        if self._bytes > _MOST_IN_ALL:
            self._kept.clear()
            self._bytes = 0
        blob_id = os.path.basename(path)
        if blob_id not in self._kept:
            self._kept[blob_id] = path, _state(found), content
            self._bytes += len(content) + _ENTRY_BYTES


def _state(found: os.stat_result) -> tuple[int, ...]:
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
