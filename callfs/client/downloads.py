"""Streaming downloads that resume after a dropped connection and verify the checksum."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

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

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

Fetch = Callable[[Mapping[str, str]], Response]
"""A function that requests the file with extra headers, retrying transient failures."""


MAX_RECONNECTS = 10
"""The maximum number of consecutive connections that may fail without delivering a byte."""


class DownloadStalled(ConnectionFailed):
    """The server responds but does not send the rest of one file, as when that part is damaged."""


class Download(io.RawIOBase):
    """
    The content of a file as a non-seekable binary stream.

    If the connection drops, the download reconnects and resumes at the same offset. The SHA-256 is verified once
    the whole file has been read.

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
    ) -> None:
        super().__init__()
        self._fetch = ask
        self._hash = hashlib.sha256()
        if start < 0 or (end is not None and end < start):
            raise ValueError(f"start={start} and end={end} are not a byte range; use 0 <= start <= end")
        # HTTP cannot express an empty range, so request one byte and leave it unread.
        last = None if end is None else max(end, start + 1)
        range_header = {} if start == 0 and end is None else {"Range": _range(start, last)}
        self._response = ask({**range_header, **(headers or {})})
        self.entry = from_headers(path, self._response.headers)
        if self.entry.is_directory:
            self._response.close()
            raise NotAFile(f"{self.entry.path} is a directory", code=NotAFile.code)
        # The server sends the whole file if it is empty or no longer matches If-Range.
        self._position = start if self._response.status == 206 else 0
        self._end = self.entry.size if end is None or self._response.status != 206 else min(end, self.entry.size)
        self._covers_whole_file = self._position == 0 and self._end == self.entry.size

    @property
    def position(self) -> int:
        """The file offset of the next byte to be read."""
        return self._position

    def begun_with(self, digest: hashlib._Hash) -> None:
        """
        Account for the bytes before :attr:`position`, so that the checksum of the whole file can be verified.

        :param digest: a SHA-256 object that has been fed exactly those bytes.
        """
        self._hash = digest
        self._covers_whole_file = self._end == self.entry.size

    def readable(self) -> bool:
        """Return ``True``."""
        return True

    def readall(self) -> bytes:
        """Read all remaining bytes."""
        buffer = bytearray(max(self._end - self._position, 0))
        view, offset = memoryview(buffer), 0
        while count := self.readinto(view[offset:]):
            offset += count
        return bytes(buffer)

    def readinto(self, buffer: WriteableBuffer) -> int:
        """
        Read the next bytes into a buffer.

        :return: the number of bytes read, or 0 at the end of the file.
        :raises ContentDamaged: the received bytes do not match the file's checksum.
        :raises ContentChanged: the connection dropped, and the file's content has since been replaced.
        :raises CallFSError: the download cannot be resumed.
        """
        view = memoryview(buffer).cast("B")
        if self._position >= self._end or not len(view):
            return 0
        view = view[: self._end - self._position]
        for _ in range(MAX_RECONNECTS):
            if count := self._read(view):
                break
            self._resume()
        else:
            raise DownloadStalled(f"cannot download {self.entry.path}: the connection keeps dropping", sent=True)
        self._position += count
        self._hash.update(view[:count])
        if self._position == self._end:
            self._finish()
        return count

    def close(self) -> None:
        """Release the connection."""
        # The finalizer also calls this method if the constructor failed before it had a response.
        if not self.closed and hasattr(self, "_response"):
            self._response.close()
        super().close()

    def _read(self, view: memoryview) -> int:
        try:
            return self._response.readinto(view)
        except ConnectionFailed:
            return 0

    def _resume(self) -> None:
        self._response.close()
        etag = self.entry.etag or ""
        try:
            response = self._fetch({"Range": _range(self._position, self._end), "If-Match": etag})
        except (PreconditionFailed, FileNotFound) as error:
            raise ContentChanged(f"{self.entry.path} was modified while it was being read") from error
        if response.status != 206:
            response.close()
            raise ContentChanged(
                f"cannot resume {self.entry.path}: the server sent the whole file instead of the requested range"
            )
        self._response = response

    def _finish(self) -> None:
        # Read the end of the body so that the connection can be reused.
        self._response.readinto(memoryview(bytearray(1)))
        self._response.close()
        expected = self.entry.sha256
        if self._covers_whole_file and expected is not None and self._hash.digest() != expected:
            raise ContentDamaged(f"{self.entry.path} was corrupted in transit: its SHA-256 does not match")


def _range(start: int, end: int | None) -> str:
    return f"bytes={start}-{'' if end is None else end - 1}"
