"""
Seekable downloads that resume after a dropped connection and verify the checksum.

A sequential read is one streaming request. A read after a seek requests a range of at least one block, and each
range that follows on from the previous one is twice as long. All ranges are conditional on the file's entity tag.
Small reads are served from a cache of recent blocks.
"""

__lazy_modules__ = ["hashlib"]

import errno
import hashlib
import io
import operator
import os
import threading
from collections import deque
from collections.abc import Buffer, Callable, Mapping
from contextlib import suppress

from callfs.client.connections import Response
from callfs.client.errors import (
    ConnectionFailed,
    ContentChanged,
    ContentDamaged,
    FileNotFound,
    NotAFile,
    PreconditionFailed,
)
from callfs.client.values import Entry, from_headers

type _Hash = hashlib._Hash
"""Only the stubs have that class. As an alias, it does not break :func:`inspect.signature`."""

Fetch = Callable[[Mapping[str, str]], Response]
"""A function that requests the file with extra headers, retrying transient failures."""


MAX_RECONNECTS = 10
"""The maximum number of consecutive connections that may fail without delivering a byte."""
BLOCK_BYTES = 64 * 1024

_CACHED_BLOCKS = 16
_MAX_SKIP_BYTES = 4 * BLOCK_BYTES
"""The distance up to which a forward seek reads through the open response instead of replacing it."""
_MAX_RECEIVED_BYTES = 512 * 1024
"""The most that is received before it is hashed. The server refills the socket in the meantime."""
_PEEK_BYTES = 1024
_READ1_BYTES = 256 * 1024


class DownloadStalled(ConnectionFailed):
    """The server responds but does not send the rest of one file, as when that part is damaged."""


class _Buffer(io.BytesIO):
    """The result of a read. If that fails, the traceback holds views of it."""

    def close(self) -> None:
        """Do nothing. The garbage collector calls this before it releases those views, which would be an error."""


class Download(io.RawIOBase):
    """
    One version of a file's content, as a seekable binary file. It needs no further buffering.

    A read returns fewer bytes than requested only at the end. If the connection drops, the download reconnects and
    resumes at the same offset. The SHA-256 is verified once the whole file has been read in order.

    If the file is replaced or deleted, a read either continues with the old content or raises
    :class:`ContentChanged`. A part that was opened with ``start`` or ``end`` behaves like a file of its own:
    :meth:`seek` and :meth:`tell` count from ``start``.

    Threads share the position. Each call is atomic, but a seek and the following read are two calls.

    :ivar entry: the file's metadata.
    """

    entry: Entry

    def __init__(
        self,
        path: str,
        ask: Fetch,
        start: int = 0,
        end: int | None = None,
        headers: Mapping[str, str] | None = None,
        entry: Entry | None = None,
    ) -> None:
        super().__init__()
        self._lock = threading.RLock()
        # The open response delivers the file offsets from _offset to _limit. Only the process _pid may read it.
        self._response: Response | None = None
        self._offset = self._limit = 0
        self._pid = os.getpid()
        self._fetch = ask
        # The length of the last range that a read has requested.
        self._range_bytes = 0
        # The most recently received blocks, with their file offsets.
        self._blocks: deque[tuple[int, bytes]] = deque(maxlen=_CACHED_BLOCKS)
        # The hash covers the first _hashed bytes of the file.
        self._hash, self._hashed = hashlib.sha256(), 0
        if start < 0 or (end is not None and end < start):
            raise ValueError(f"start={start} and end={end} are not a byte range; use 0 <= start <= end")
        if entry is None:
            # HTTP cannot express an empty range, so request one byte and leave it unread.
            last = None if end is None else max(end, start + 1)
            range_header = {} if start == 0 and end is None else {"Range": _range(start, last)}
            self._response = ask({**range_header, **(headers or {})})
            entry = from_headers(path, self._response.headers)
            if self._response.status != 206:  # the file is empty or no longer matches If-Range
                start, end = 0, None
        if entry.is_directory:
            self._release()
            raise NotAFile(f"{entry.path} is a directory", code=NotAFile.code)
        self.entry = entry
        self._start = self._position = start
        self._end = entry.size if end is None else min(end, entry.size)
        if self._response is not None:
            self._offset, self._limit = start, self._end
        if self._start == self._end:
            self._release()

    @property
    def position(self) -> int:
        """The file offset of the next byte to be read."""
        return self._position

    def begun_with(self, digest: _Hash) -> None:
        """
        Account for the bytes before :attr:`position`, so that the checksum of the whole file can be verified.

        :param digest: a SHA-256 object that has been fed exactly those bytes.
        """
        self._hash, self._hashed = digest, self._position

    def readable(self) -> bool:
        """Return ``True``."""
        return True

    def seekable(self) -> bool:
        """Return ``True``."""
        return True

    def tell(self) -> int:
        """Return the current position."""
        with self._lock:
            self._check_open()
            return self._position - self._start

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Change the position, and return the new one. Nothing is requested until the next read."""
        with self._lock:
            origins = {io.SEEK_SET: 0, io.SEEK_CUR: self.tell(), io.SEEK_END: self._end - self._start}
            if whence not in origins:
                raise ValueError(f"whence={whence} is invalid; use 0, 1 or 2")
            if (target := origins[whence] + operator.index(offset)) < 0:
                # This is the error of a local file, which zipfile and others expect from a file that is too short.
                raise OSError(errno.EINVAL, f"cannot seek before the start of {self.entry.path}")
            self._position = self._start + target
            return target

    def read(self, size: int | None = -1) -> bytes:
        """Read ``size`` bytes, or all remaining bytes."""
        return self._read(size)

    def readall(self) -> bytes:
        """Read all remaining bytes."""
        return self._read(None)

    def read1(self, size: int = -1) -> bytes:
        """Read some of the next bytes. Unlike :meth:`read`, this delivers all that arrived before a failure."""
        with self._lock:
            view = memoryview(bytearray(self._available(_READ1_BYTES if size < 0 else size)))
            return bytes(view[: self._read_some(view)]) if view else b""

    def readline(self, size: int | None = -1) -> bytes:
        """Read one line, or at most ``size`` bytes of it."""
        with self._lock:
            return super().readline(size)

    def readinto(self, buffer: Buffer) -> int:
        """
        Fill a buffer with the next bytes. After an error, the position is unchanged.

        :return: the number of bytes read, or 0 at the end of the file.
        :raises ContentDamaged: the received bytes do not match the file's checksum.
        :raises ContentChanged: a new request was needed, and the file has since been replaced or deleted.
        :raises CallFSError: the download cannot be resumed.
        """
        view = memoryview(buffer).cast("B")
        with self._lock:
            size, start = self._available(len(view)), self._position
            try:
                while (count := self._position - start) < size:
                    self._read_some(view[count:size])
            except BaseException:
                self._position = start
                raise
            return size

    def peek(self, size: int = 0) -> bytes:
        """Return some of the next bytes without advancing. ``readline`` and iteration use this method."""
        with self._lock:
            if not self._available(1):
                return b""
            while not (cached := self._cached()):
                self._reach(1)
                self._receive_block()
            return bytes(cached[: max(size, _PEEK_BYTES)])

    def close(self) -> None:
        """Release the connection, after any read of another thread."""
        with self._lock:
            self._release()
            self._blocks.clear()
            super().close()

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")

    def _available(self, size: int | None) -> int:
        """Return the number of bytes that a read of this size returns."""
        self._check_open()
        rest = max(self._end - self._position, 0)
        return rest if size is None or size < 0 else min(size, rest)

    def _read(self, size: int | None) -> bytes:
        with self._lock:
            # Unlike a bytearray, this neither clears its memory first nor is copied at the end.
            buffer = _Buffer(bytes(self._available(size)))
            with buffer.getbuffer() as view:
                self.readinto(view)
        return buffer.getvalue()

    def _read_some(self, view: memoryview) -> int:
        """Read at least one byte. The view must not extend beyond the end."""
        while not (cached := self._cached()):
            self._reach(len(view))
            if self._offset == self._position and len(view) >= BLOCK_BYTES:
                count = self._receive(view[:_MAX_RECEIVED_BYTES])
                break
            self._receive_block()
        else:
            count = min(len(view), len(cached))
            view[:count] = cached[:count]
        if self._position <= self._hashed < self._position + count:
            self._hash.update(view[self._hashed - self._position : count])
            self._hashed = self._position + count
        self._verify()
        self._position += count
        return count

    def _verify(self) -> None:
        expected = self.entry.sha256
        if self._hashed == self.entry.size and expected is not None and self._hash.digest() != expected:
            raise ContentDamaged(f"{self.entry.path} was corrupted in transit: its SHA-256 does not match")

    def _cached(self) -> memoryview | None:
        """Return the rest of a cached block that contains the position."""
        for offset, block in reversed(self._blocks):
            if offset <= self._position < offset + len(block):
                return memoryview(block)[self._position - offset :]
        return None

    def _reach(self, size: int) -> None:
        """Choose the range to receive next for a read of this size, unless the current one reaches it soon."""
        position = self._position
        if self._offset <= position < min(self._limit, self._offset + _MAX_SKIP_BYTES):
            return
        if self._limit - self._offset <= BLOCK_BYTES and self._response is not None and self._pid == os.getpid():
            with suppress(ConnectionFailed):
                self._response.read()  # this is cheaper than a new connection
        self._release()
        if not self._limit and not position:
            start, length = 0, self._end  # a file that is first read at its start is probably read in full
        elif self._limit <= position < self._limit + BLOCK_BYTES:
            start, length = position, max(2 * self._range_bytes, BLOCK_BYTES)
        else:
            # An aligned block also serves small reads just before this one.
            start = position if size >= BLOCK_BYTES else max(position - position % BLOCK_BYTES, self._start)
            length = BLOCK_BYTES
        self._offset, self._limit = start, min(max(start + length, position + size), self._end)
        self._range_bytes = self._limit - start

    def _receive_block(self) -> None:
        offset, view = self._offset, memoryview(bytearray(min(BLOCK_BYTES, self._limit - self._offset)))
        self._blocks.append((offset, bytes(view[: self._receive(view)])))

    def _receive(self, view: memoryview) -> int:
        """Receive at least one byte of the current range, requesting the rest of it as often as necessary."""
        if self._pid != os.getpid():
            self._release()
            self._pid = os.getpid()
        for _ in range(MAX_RECONNECTS):
            # Keep the response only once the offset is up to date, since an interrupt can lose received bytes.
            response, self._response = self._response or self._request(), None
            count = 0
            try:
                with suppress(ConnectionFailed):
                    count = response.readinto(view[: self._limit - self._offset])
                    self._offset += count
                    if self._offset == self._limit:
                        # Read the end of the body so that the connection can be reused.
                        response.readinto(memoryview(bytearray(1)))
                    elif count:
                        self._response = response
            finally:
                if self._response is None:
                    response.close()
            if count:
                return count
        raise DownloadStalled(f"cannot download {self.entry.path}: the connection keeps dropping", sent=True)

    def _request(self) -> Response:
        etag = self.entry.etag or ""
        try:
            response = self._fetch({"Range": _range(self._offset, self._limit), "If-Match": etag})
        except (PreconditionFailed, FileNotFound) as error:
            raise ContentChanged(f"{self.entry.path} was modified while it was being read") from error
        if response.headers.get("ETag") != etag:  # the path is now a directory, or a cache ignores If-Match
            response.close()
            raise ContentChanged(f"{self.entry.path} was modified while it was being read")
        if response.status != 206:
            response.close()
            raise ContentChanged(
                f"cannot resume {self.entry.path}: the server sent the whole file instead of the requested range"
            )
        return response

    def _release(self) -> None:
        response, self._response = self._response, None
        if response is not None:
            response.close()


def _range(start: int, end: int | None) -> str:
    return f"bytes={start}-{'' if end is None else end - 1}"
