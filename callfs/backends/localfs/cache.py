"""An in-memory cache of small, recently read blobs."""

from __future__ import annotations

import os

MAX_CACHED_BLOB_BYTES = 16 * 1024
"""Maximum size of a cached blob."""

_MAX_TOTAL_BYTES = 8 * 1024 * 1024
_ENTRY_OVERHEAD_BYTES = 512


class BlobCache:
    """
    A cache of small blobs. An entry is valid as long as its file is unchanged.

    A single ``lstat`` replaces opening, reading and closing the file. It needs no disk access, because the kernel
    caches the directory entries of recently read files.
    """

    def __init__(self) -> None:
        self._entries: dict[str, tuple[str, tuple[int, ...], bytes]] = {}
        self._bytes = 0

    def get(self, blob_id: str) -> bytes | None:
        """Return the content of a blob, or ``None`` if it is not cached or its file was modified or removed."""
        entry = self._entries.get(blob_id)
        if entry is None:
            return None
        path, state, content = entry
        try:
            if _state(os.lstat(path)) == state:
                return content
        except OSError:
            pass  # the caller gets the error when it opens the file
        del self._entries[blob_id]
        self._bytes -= len(content) + _ENTRY_OVERHEAD_BYTES
        return None

    def put(self, path: str, status: os.stat_result, content: bytes) -> None:
        """
        Add a blob to the cache.

        :param path: the path of the blob's file. Its last component is the blob ID.
        :param status: the status of the file before it was read.
        """
        if self._bytes > _MAX_TOTAL_BYTES:
            self._entries.clear()
            self._bytes = 0
        blob_id = os.path.basename(path)
        if blob_id not in self._entries:
            self._entries[blob_id] = path, _state(status), content
            self._bytes += len(content) + _ENTRY_OVERHEAD_BYTES


def _state(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
