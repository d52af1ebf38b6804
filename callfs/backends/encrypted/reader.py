"""Reads ranges of an encrypted blob."""

from contextlib import suppress

from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import implementer

from callfs.backends import sidecars
from callfs.backends.interfaces import (
    BlobDamaged,
    ContentReader,
    IBlobReader,
    ICachedReader,
    ILazyReader,
    IRangeReader,
    ISuspendableReader,
    suspend_read,
)
from callfs.encryption.keys import Key
from callfs.encryption.messages import (
    CHUNK_BYTES,
    HEADER_BYTES,
    MessageDamaged,
    RangeDecryptor,
    decrypt,
    plaintext_size,
    stored_range,
)
from callfs.model import ByteRange
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.runtime.threads import JobRunner

_MAX_UNTHREADED_BYTES = 288 * 1024
"""Up to this size, decryption takes about 0.1 ms, which is less than passing the data to a thread."""


async def open_message(stored: IBlobReader, key: Key, context: bytes, jobs: JobRunner) -> IBlobReader:
    """
    Return a reader of a message's plaintext, which takes ownership of ``stored``.

    :raises BlobDamaged: the message has an impossible size, or is empty and damaged. Reads find other damage.
    """
    if (size := plaintext_size(stored.size)) is None:
        raise BlobDamaged
    if isinstance(stored, ContentReader) or not size:
        with suppress(MessageDamaged):  # the intact chunks of a damaged message stay readable
            content = decrypt(key, context, await stored.read(0, stored.size))
            stored.close()
            return ContentReader(content)
    if not size:
        raise BlobDamaged
    return _DecryptingReader(stored, size, key, context, jobs)


@implementer(ICachedReader, ILazyReader, IRangeReader, ISuspendableReader)
class _DecryptingReader:
    """A reader that authenticates the chunks that each read touches, and raises :class:`BlobDamaged` otherwise."""

    def __init__(self, stored: IBlobReader, size: int, key: Key, context: bytes, jobs: JobRunner) -> None:
        self.size = size
        self._stored = stored
        self._read_cached = stored.read_cached if ICachedReader.providedBy(stored) else None
        self._key = key
        self._context = context
        self._jobs = jobs
        self._decryptor: RangeDecryptor | None = None
        # The plaintext in which the next read probably starts, so that a stream need not go back.
        self._last_start, self._last = 0, b""
        self._closed = False

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        if self._closed:
            return fail(ValueError("the reader is closed"))
        end = min(offset + length, self.size)
        return self._read(offset, end) if offset < end else succeed(b"")

    @returns_deferred
    async def _read(self, offset: int, end: int) -> bytes:
        start = self._last_start
        head = self._last[offset - start : end - start] if offset >= start else b""
        offset += len(head)
        if offset == end:
            return head
        stored = stored_range(offset, end, self.size)
        try:
            if self._decryptor is None:
                header = await self._stored.read(0, HEADER_BYTES)
                self._decryptor = RangeDecryptor(self._key, self._context, header)
            data = await self._stored.read(stored[0], stored[1] - stored[0])
            if len(data) <= _MAX_UNTHREADED_BYTES:
                return head + self._select(self._decryptor.decrypt(stored, data), offset, end)
            return head + self._select(await self._jobs.run(self._decryptor.decrypt, stored, data), offset, end)
        except MessageDamaged:
            raise BlobDamaged from None

    def _select(self, chunks: bytes, offset: int, end: int) -> bytes:
        """Return a range from the chunks that cover it, and keep the last chunk if it has more."""
        start = offset - offset % CHUNK_BYTES
        if end - start < len(chunks):
            self._last_start = end - end % CHUNK_BYTES
            self._last = chunks[self._last_start - start :]
        return chunks[offset - start : end - start]

    def read_cached(self, offset: int, length: int) -> bytes:
        """See :meth:`ICachedReader.read_cached`. Damage is left for :meth:`read` to report."""
        end = min(offset + length, self.size)
        if self._read_cached is None or self._decryptor is None or end <= offset:
            return b""
        stored = stored_range(offset, end, self.size)
        try:
            chunks = self._decryptor.decrypt(stored, self._read_cached(stored[0], stored[1] - stored[0]))
        except MessageDamaged:
            return b""
        return self._select(chunks, offset, end)

    @returns_deferred
    async def prepare(self, offset: int, length: int) -> None:
        """See :meth:`ILazyReader.prepare`. This verifies as much as a peer requests to look for damage."""
        end = min(offset + length, offset - offset % sidecars.CHUNK_BYTES + sidecars.CHUNK_BYTES)
        data = await self.read(offset, end + -end % CHUNK_BYTES - offset)
        self._last_start, self._last = offset, data

    def announce(self, span: ByteRange) -> None:
        if IRangeReader.providedBy(self._stored):
            self._stored.announce(ByteRange(*stored_range(span.start, span.end, self.size)))

    def suspend(self) -> Suspension:
        self._last = b""
        return suspend_read(self._stored)

    def fileno(self) -> int | None:
        return None

    def close(self) -> None:
        self._closed, self._last = True, b""
        self._stored.close()
