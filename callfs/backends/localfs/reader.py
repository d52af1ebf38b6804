"""Reads an open blob on the local disk."""

import os

from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import implementer

from callfs.backends.interfaces import ICachedReader
from callfs.backends.localfs.disk import translate_read_error
from callfs.backends.localfs.system_calls import CachedReader
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.threads import ThreadRunner

INLINE_BYTES = 276 * 1024
"""The largest read on the reactor thread. It covers any 256 KiB of an encrypted blob, with their tags."""

_page_cache = CachedReader(INLINE_BYTES)


def read_cached_start(fd: int) -> bytes:
    """
    Return as much of the start of a file as is in the page cache, up to :data:`INLINE_BYTES`.

    :raises OSError: nothing is cached, or the file cannot be read in this way.
    """
    return _page_cache.read(fd, 0, INLINE_BYTES)


@implementer(ICachedReader)
class LocalBlobReader:
    """
    A reader for a file descriptor. Data in the page cache is read immediately, and the rest in a thread.

    :param path: the path of the file, for log messages.
    :param fd: the open file. The reader takes ownership of it.
    :param inline: whether to try the page cache (``preadv2`` with ``RWF_NOWAIT`` on Linux) before using a thread.
    :param start: the offset of the content in the file.
    """

    def __init__(
        self, path: str, fd: int, size: int, jobs: ThreadRunner, inline: bool = True, start: int = 0
    ) -> None:
        self._start = start
        self.size = size
        self._path = path
        self._fd = fd
        self._jobs = jobs
        self._active_reads = 0
        self._closed = False
        self._inline = inline

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        if self._closed:
            return fail(ValueError("the reader is closed"))
        length = max(0, min(length, self.size - offset))
        cached = self.read_cached(offset, length)
        if len(cached) == length:
            return succeed(cached)
        return shielded(self._read(offset, length, cached))

    def cached(self) -> bytes | None:
        """Return the whole content of a small blob if it is in the page cache, or ``None`` otherwise."""
        content = self.read_cached(0, self.size)
        return content if len(content) == self.size else None

    def fileno(self) -> int | None:
        return None if self._closed or self._start else self._fd

    def close(self) -> None:
        """
        See :meth:`IBlobReader.close`. The descriptor stays open during reads, since its number could be reused.
        """
        if not self._closed:
            self._closed = True
            self._close_unused()

    def _close_unused(self) -> None:
        if self._closed and self._active_reads == 0:
            os.close(self._fd)

    def read_cached(self, offset: int, length: int) -> bytes:
        """See :meth:`ICachedReader.read_cached`."""
        if not self._inline or length > INLINE_BYTES or self._closed:
            return b""
        try:
            return _page_cache.read(self._fd, self._start + offset, length)
        except BlockingIOError:
            return b""
        except OSError:
            self._inline = False  # unsupported file system or disk error; the threaded read will tell which
            return b""

    @returns_deferred
    async def _read(self, offset: int, length: int, head: bytes) -> bytes:
        self._active_reads += 1
        try:
            return await self._jobs.run(self._read_all, offset, length, head)
        except OSError as error:
            raise translate_read_error(error, "read", self._path) from error
        finally:
            self._active_reads -= 1
            self._close_unused()

    def _read_all(self, offset: int, length: int, head: bytes) -> bytes:
        """Read the rest of the range after ``head``. The result is short only at end of file. Runs in a thread."""
        chunks = [head] if head else []
        count = len(head)
        while count < length:
            chunk = os.pread(self._fd, length - count, self._start + offset + count)
            if not chunk:
                break
            chunks.append(chunk)
            count += len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)
