"""The files that the fsspec file system opens."""

import io
import sys
import tempfile
import threading
import warnings
from collections.abc import Buffer, Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Any, BinaryIO, cast

from fsspec.spec import AbstractBufferedFile

from callfs.client.downloads import Download

MAX_MEMORY_BYTES = 8 * 1024 * 1024
"""The size above which a file that is being written moves from memory to a temporary file."""


@dataclass
class _Seek:
    """A seek. Its target is ``None`` once a read has started there."""

    target: int | None


class Reader(AbstractBufferedFile):  # type: ignore[misc]
    """
    A :class:`~callfs.client.Download` with fsspec's interface. By default it adds no cache to the download's.

    DuckDB's threads seek and then read on one file without a lock. Each thread therefore keeps the target of its
    seek until it reads. A thread without a target reads at the shared position ``loc``. If a seek has set that
    position, the read uses up its target, so a file that is handed between threads has one position.
    """

    loc: int

    def __init__(self, fs: Any, path: str, download: Download, cache_type: str = "none", **options: Any) -> None:
        self._download = download
        # There are two locks, because a cache can wait for a range that a thread of its own fetches.
        self._cache_lock, self._download_lock = threading.Lock(), threading.Lock()
        self._position_lock = threading.RLock()  # never held during a request
        self._this_thread = threading.local()  # its attribute "seek" is the thread's last seek
        self._seek_at_loc = _Seek(None)
        # A pickled file is reopened with these options, and the entity tag keeps it on the same version.
        options |= {"size": download.entry.size, "etag": download.entry.etag}
        super().__init__(fs, path, cache_type=cache_type, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        with self._download_lock:
            self._download.seek(start)
            return self._download.read(max(end - start, 0))

    def _own_seek(self) -> _Seek | None:
        """Return this thread's last seek, unless a read has used it."""
        seek: _Seek | None = getattr(self._this_thread, "seek", None)
        return None if seek is None or seek.target is None else seek

    def _advance(self, end: int) -> None:
        """Record a read from :meth:`tell` up to ``end``. The caller holds the position lock."""
        (self._own_seek() or self._seek_at_loc).target = None
        self.loc, self._seek_at_loc = end, _Seek(None)

    def tell(self) -> int:
        """Return the position of this thread's next read."""
        with self._position_lock:
            seek = self._own_seek()
            return self.loc if seek is None or seek.target is None else seek.target

    def seek(self, loc: int, whence: int = io.SEEK_SET) -> int:
        """Change the position, and return the new one."""
        with self._position_lock:
            if whence == io.SEEK_CUR:
                loc, whence = self.tell() + int(loc), io.SEEK_SET
            target: int = super().seek(loc, whence)
            self._this_thread.seek = self._seek_at_loc = _Seek(target)
            return target

    def read(self, length: int | None = -1) -> bytes:
        """Read ``length`` bytes, or all remaining bytes."""
        length = -1 if length is None else int(length)  # NumPy's integers can overflow
        with self._position_lock:
            start = self.tell()
            end = max(start, self.size if length < 0 else min(start + length, self.size))
            self._advance(end)
        try:
            with self._cache_lock:
                if self.closed:
                    raise ValueError("I/O operation on closed file")
                content: bytes = self.cache._fetch(start, end) if start < end else b""
        except BaseException:
            self.seek(start)
            raise
        return content

    def readline(self, size: int | None = -1) -> bytes:
        """Read one line. The inherited method would read a block of several megabytes for each."""
        with self._download_lock:
            while True:
                start = self._download.seek(self.tell())
                line = self._download.readline(size)
                with self._position_lock:
                    if self.tell() == start:  # otherwise, another thread has claimed these bytes
                        self._advance(start + len(line))
                        return line

    def close(self) -> None:
        """Release the connection."""
        with self._cache_lock:
            super().close()
        if self.closed:  # fsspec's archive file systems can keep a file open
            self._download.close()


class Writer(io.BufferedIOBase):
    """
    A file that collects its content locally and is published in one write when it is closed.

    Nothing is published if the file is closed because of an exception, or is never closed.

    :param publish: writes the content to the server.
    :param autocommit: whether closing publishes the file. In a transaction, :meth:`commit` does that later.
    :ivar is_complete: whether the file was closed with all of its content.
    """

    mode = "wb"

    def __init__(self, path: str, publish: Callable[[BinaryIO], object], autocommit: bool) -> None:
        self.path = path
        self._publish = publish
        self._autocommit = autocommit
        self._lock = threading.RLock()
        self._spool = tempfile.SpooledTemporaryFile(MAX_MEMORY_BYTES)  # noqa: SIM115 - discard() closes it
        # A file that is opened in an exception handler is not closed because of that exception.
        self._earlier_error = sys.exception()
        self._is_abandoned = self.is_complete = False

    def writable(self) -> bool:
        """Return ``True``."""
        return True

    def seekable(self) -> bool:
        """Return ``True``."""
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Change the position, and return the new one."""
        with self._lock:
            return self._spool.seek(offset, whence)

    def write(self, data: Buffer) -> int:
        """Add bytes at the current position. If that fails, the file is discarded."""
        with self._lock:
            if self.closed:
                raise ValueError("I/O operation on closed file")
            try:
                return self._spool.write(data)
            except OSError:
                self.discard()
                raise

    def close(self) -> None:
        """
        Publish the file, unless an exception is being handled.

        ``io.TextIOWrapper``, ``fsspec.open`` and pandas call this method when an exception leaves their block.
        That looks the same as a call in an ``except`` clause, where returning would report a write that has not
        happened. The exception is therefore raised again.
        """
        with self._lock:
            self._close()

    def _close(self) -> None:
        if self.closed:
            return
        if self._is_abandoned:
            self.discard()
            warnings.warn(f"{self.path} was not written, because it was never closed", RuntimeWarning, stacklevel=1)
            return
        if (error := sys.exception()) is not None and error is not self._earlier_error:
            self.discard()
            error.add_note(f"{self.path} was not written, because it was closed during this exception")
            raise error
        self.is_complete = True
        if self._autocommit:
            self.commit()
        super().close()

    def commit(self) -> None:
        """Publish a file that has been closed."""
        if self._spool.closed:
            raise ValueError(f"cannot publish {self.path}: it has already been published or discarded")
        try:
            if not self.is_complete:  # a wrapper may still have a part of the content in its buffer
                raise ValueError(f"{self.path} was not written, because it was not closed in its transaction")
            self._spool.seek(0)
            self._publish(cast(BinaryIO, self._spool))
        finally:
            self.discard()

    def discard(self) -> None:
        """Close the file without publishing it."""
        with self._lock:
            super().close()
            self._spool.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            self._earlier_error = sys.exception()
            self.close()
        else:
            self.discard()

    def _dealloc_warn(self, _wrapper: object) -> None:
        """Mark the file as abandoned. The finalizer of ``io.TextIOWrapper`` calls this before :meth:`close`."""
        self._is_abandoned = True

    def __del__(self) -> None:
        self._dealloc_warn(self)
        self.close()


class Appender(Writer):
    """
    A :class:`Writer` that collects only the bytes to add to a file.

    It counts as seekable, because ``io.TextIOWrapper`` would otherwise write another byte order mark.

    :param start: the size of the stored file when it was opened.
    """

    mode = "ab"

    def __init__(self, path: str, publish: Callable[[BinaryIO], object], autocommit: bool, start: int) -> None:
        super().__init__(path, publish, autocommit)
        self._start = start

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        """Return the position, which cannot leave the end of the file."""
        with self._lock:
            end = self._start + self._spool.tell()
        if offset != (end if whence == io.SEEK_SET else 0):
            raise io.UnsupportedOperation(f"cannot seek in {self.path}, because it is open for appending")
        return end


class CompressingWriter(io.BufferedIOBase):
    """A compressor that also closes its :class:`Writer`. fsspec leaves that to the garbage collector."""

    def __init__(self, writer: Writer, compressor: BinaryIO) -> None:
        self._writer = writer
        self._compressor = compressor
        self._dealloc_warn = writer._dealloc_warn

    def writable(self) -> bool:
        """Return ``True``."""
        return True

    def write(self, data: Buffer) -> int:
        """Compress bytes."""
        with self._writer._lock:
            return self._compressor.write(data)

    def close(self) -> None:
        """See :meth:`Writer.close`."""
        with self._writer._lock:
            if self.closed:
                return
            super().close()
            try:
                self._compressor.close()
            except BaseException:
                self._writer.discard()
                raise
            self._writer.close()

    def __del__(self) -> None:
        self._dealloc_warn(self)
        self.close()
