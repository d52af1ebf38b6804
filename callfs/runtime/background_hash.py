"""The SHA-256 of a stream, computed in a second thread while the first one produces or parses the data."""

import hashlib
import threading

_BLOCK_BYTES = 1 << 20


class BackgroundSha256:
    """A running SHA-256. It holds at most two blocks of data, and needs no closing."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self._pending = bytearray()
        self._thread: threading.Thread | None = None

    def update(self, data: bytes) -> None:
        """Add data."""
        self._pending += data
        if len(self._pending) >= _BLOCK_BYTES:
            self._wait()
            self._thread = threading.Thread(target=self._hash.update, args=(self._pending,), name="callfs-hash")
            self._pending = bytearray()
            self._thread.start()

    def hexdigest(self) -> str:
        """Return the digest of the data so far."""
        self._wait()
        self._hash.update(self._pending)
        self._pending = bytearray()
        return self._hash.hexdigest()

    def _wait(self) -> None:
        if self._thread is not None:
            self._thread.join()
