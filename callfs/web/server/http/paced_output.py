"""Writes a body as fast as its client reads, and holds little while the client does not."""

from collections.abc import Awaitable, Callable

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import IBlobReader, suspend_read
from callfs.model import ByteRange
from callfs.runtime.downloads import Download, Suspension
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.waits import Cause, counted

CHUNK_BYTES = 256 * 1024
"""The size of a read. Reads are cheapest if they match the chunks that have checksums."""


class SourceFailed(Exception):
    """The source of a body produced the wrong number of bytes, so the response cannot be completed."""


class PacedOutput:
    """
    The output of one download, over HTTP or a WebSocket.

    :param drained: returns a Deferred that fires when more data can be written, or ``None`` if it already can.
    :param unit_bytes: a larger write of :meth:`copy` is a multiple of this size, unless it ends a chunk.
    :ivar download: set if the download has a turn, which it can then lose and regain between two writes.
    """

    def __init__(
        self,
        memory: TransferMemory,
        write: Callable[[bytes], None],
        drained: Callable[[], Deferred[None] | None],
        unit_bytes: int = CHUNK_BYTES,
    ) -> None:
        self.memory = memory
        self.download: Download | None = None
        self._write = write
        self._drained = drained
        self._unit_bytes = unit_bytes
        self._chunk_start, self._chunk = 0, b""

    def suspend(self, reader: IBlobReader) -> Suspension:
        """Release the buffers of a reader, and the content that can be read from it again for free."""
        if reader.fileno() is not None:
            self._chunk = b""
        return suspend_read(reader)

    def close(self) -> None:
        """Free the buffer now. The download refers to this object, and so can the traceback of an error."""
        self._chunk, self.download = b"", None

    async def flush(self) -> None:
        """Wait until more data can be written. Unlike :meth:`proceed`, this may leave the download suspended."""
        if (blocked := self._drained()) is not None:
            await (blocked if self.download is None else self.download.wait_for_client(blocked))

    async def proceed(self, blocked: Awaitable[None] | None = None) -> None:
        """
        Wait until more data can be read and written.

        :param blocked: the wait for the client, if the caller bypasses the transport.
        """
        if blocked is None:
            blocked = self._drained()
        download = self.download
        if blocked is not None:
            await (blocked if download is None else download.wait_for_client(blocked))
        if download is not None and not download.may_continue:
            await download.resume()

    async def write(self, data: bytes) -> None:
        """Write data in pieces, so that a client that stops reading pins only one copy of it."""
        size = self.memory.buffer_bytes
        for start in range(0, len(data), size):
            self._write(data[start : start + size])
            await self.proceed()

    async def copy(self, reader: IBlobReader, part: ByteRange) -> None:
        """
        Write a range of a reader's content.

        :raises SourceFailed: the content ended early.
        """
        position, self._chunk = part.start, b""
        while position < part.end:
            await self.proceed()
            if not self._chunk:
                await self._read_chunk(reader, position, part.end)
            start = position - self._chunk_start
            size = self.memory.buffer_bytes
            if size > self._unit_bytes:
                size -= size % self._unit_bytes
            end = min(start + size, len(self._chunk))
            self._write(self._chunk[start:end])
            position += end - start
            if end == len(self._chunk):
                self._chunk = b""
                if position < part.end and not self.memory.has_small_buffers:
                    await self._read_chunk(reader, position, part.end)  # while the previous one is being sent

    async def _read_chunk(self, reader: IBlobReader, position: int, end: int) -> None:
        size = CHUNK_BYTES
        if self.memory.has_small_buffers and reader.fileno() is None:
            size = 1 << (self.memory.buffer_bytes.bit_length() - 1)  # this content is not dropped by a suspension
        length = min(size - position % size, end - position)
        self._chunk_start, self._chunk = (
            position,
            await read_exactly(reader, ByteRange(position, position + length)),
        )


async def read_exactly(reader: IBlobReader, part: ByteRange) -> bytes:
    """Read a range of a reader's content, or raise :class:`SourceFailed`."""
    data = await counted(Cause.STORAGE, reader.read(part.start, part.length))
    if len(data) != part.length:
        raise SourceFailed("the blob is shorter than its recorded size")
    return data
