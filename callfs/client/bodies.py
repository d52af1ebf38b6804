"""Request bodies: their size, their chunks, and whether they can be sent again."""

__lazy_modules__ = ["hashlib"]

import hashlib
import io
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import BinaryIO

from callfs.client import calls
from callfs.media_types import type_of_name

CHUNK_BYTES = 256 * 1024
DEFAULT_CONTENT_TYPE = "application/octet-stream"

Content = bytes | bytearray | memoryview | BinaryIO | Iterable[bytes]
Progress = Callable[[int], object]
"""A callback that receives the number of bytes just transferred. A negative count undoes bytes that are resent."""


class Body:
    """
    The body of a request.

    :param chunks: returns the content from its start. It is called only once unless the body is repeatable.
    :param size: the size in bytes, or ``None`` if it is not known in advance.
    :param repeatable: whether ``chunks`` can be called again.
    :param progress: called after each chunk is sent.
    :param sha256: the digest of a repeatable body, if it is known.
    :ivar started: whether reading of the body has started.
    """

    def __init__(
        self,
        chunks: Callable[[], Iterable[bytes]],
        size: int | None,
        *,
        repeatable: bool = True,
        progress: Progress | None = None,
        sha256: bytes | None = None,
    ) -> None:
        self._sha256 = sha256
        self._chunks = chunks
        self._progress = progress
        self.size = size
        self.repeatable = repeatable
        self.started = False
        self._reported = 0

    @cached_property
    def _sent_hash(self) -> hashlib._Hash:
        return hashlib.sha256()

    def digest(self) -> bytes:
        """
        Return the SHA-256 of the content.

        A repeatable body is read in full to compute it. For any other body, the digest covers the bytes sent so
        far.
        """
        if not self.repeatable:
            return self._sent_hash.digest()
        if self._sha256 is not None:
            return self._sha256
        hasher = hashlib.sha256()
        for chunk in self._chunks():
            hasher.update(chunk)
        self._sha256 = hasher.digest()
        return self._sha256

    def __iter__(self) -> Iterator[bytes]:
        """Yield the chunks to send."""
        self.started = True
        self.undo_progress()
        for chunk in self._chunks():
            if not self.repeatable:
                self._sent_hash.update(chunk)
            yield chunk
            self._report(len(chunk))

    def undo_progress(self) -> None:
        """Take back the bytes that were reported, because they are sent again."""
        self._report(-self._reported)

    def _report(self, count: int) -> None:
        # Track the total so that resent bytes are counted only once.
        self._reported += count
        if self._progress is not None and count:
            self._progress(count)


class RangedBody(Body):
    """
    A repeatable body of which any range can be read, so that it can be sent in several requests.

    :param read: returns the chunks of the range that has an offset and a size.
    """

    size: int

    def __init__(
        self,
        read: Callable[[int, int], Iterable[bytes]],
        size: int,
        progress: Progress | None = None,
        sha256: bytes | None = None,
    ) -> None:
        super().__init__(lambda: read(0, size), size, progress=progress, sha256=sha256)
        self._read = read
        self.progress = progress

    def part(self, offset: int, size: int, progress: Progress) -> Body:
        """Return a body with one range of the content."""
        return Body(lambda: self._read(offset, size), size, progress=progress)


EMPTY = Body(lambda: (), 0)


def body_of(content: Content, progress: Progress | None = None) -> Body:
    """
    Create a body from content supplied by the caller.

    :param content: bytes, a binary file or an iterable of chunks. A file is read from its current position.
    :raises TypeError: the content is text or has an unsupported type.
    """
    if isinstance(content, bytes | bytearray | memoryview):
        view = memoryview(content).cast("B")
        return RangedBody(lambda offset, size: _split(view[offset : offset + size]), len(view), progress)
    untyped: object = content
    if isinstance(untyped, str | io.TextIOBase):
        raise TypeError("the content must be bytes: encode the text, or open the file in binary mode")
    if not hasattr(content, "read"):
        if not isinstance(untyped, Iterable):
            raise TypeError(
                f"the content must be bytes, a binary file or an iterable of bytes, not {type(content).__name__}; "
                "to send a local file by its path, use upload()"
            )
        return Body(lambda: content, None, repeatable=False, progress=progress)
    file: BinaryIO = content  # type: ignore[assignment]
    if not (hasattr(file, "seekable") and file.seekable()):
        return Body(lambda: iter(lambda: file.read(CHUNK_BYTES), b""), None, repeatable=False, progress=progress)
    with calls.moving_file():
        start = file.tell()
        size = file.seek(0, io.SEEK_END) - start
    return part_of(file, start, size, progress)


def part_of(
    file: BinaryIO, start: int, size: int, progress: Progress | None = None, sha256: bytes | None = None
) -> RangedBody:
    """Create a body from a byte range of a seekable file."""
    return RangedBody(lambda offset, count: _read_range(file, start + offset, count), size, progress, sha256)


def _split(view: memoryview) -> Iterator[bytes]:
    for start in range(0, len(view), CHUNK_BYTES):
        yield bytes(view[start : start + CHUNK_BYTES])


def _read_range(file: BinaryIO, start: int, size: int) -> Iterator[bytes]:
    """Yield exactly ``size`` bytes from offset ``start``, even if the file grows in the meantime."""
    with calls.moving_file():
        file.seek(start)
    while size and (chunk := read_chunk(file.read, min(size, CHUNK_BYTES))):
        size -= len(chunk)
        yield chunk
    if size:
        raise EOFError("the file was truncated while it was being uploaded")


def read_chunk(read: Callable[[int], bytes], size: int = CHUNK_BYTES) -> bytes:
    """Read from a seekable file of the caller."""
    with calls.moving_file():
        return read(size)


def content_type_of(path: str) -> str:
    """Guess the content type from the file extension."""
    return type_of_name(path) or DEFAULT_CONTENT_TYPE
