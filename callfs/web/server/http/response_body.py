"""Sending a response: the headers first, then the body with back-pressure."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, Protocol

import msgspec
from twisted.internet.defer import Deferred

from callfs.backends.interfaces import DetachedSocket, IBlobReader, ISocketReader, IVerifyingReader, prepare_read
from callfs.backends.sidecars import Checksums
from callfs.model import ByteRange
from callfs.runtime.transfer_memory import SMALL_BYTES, TRANSFER_BYTES, TransferMemory
from callfs.web.messages import BlobBody, Response, ResponseBody
from callfs.web.server.http.caching import CREDENTIAL_HEADERS, with_cache_headers

CHUNK_BYTES = 256 * 1024
SMALL_BODY_BYTES = 64 * 1024
"""A body up to this size is sent in the same write as the headers."""

_MIN_SPLICE_BYTES = 4 * 1024 * 1024
"""The minimum range size for splicing, which costs a new connection to the node that holds the blob."""

_READER_BYTES = 1024 * 1024
"""The buffers of a reader that fetches, decodes or decrypts its content."""

_BODYLESS_STATUSES = frozenset((204, 304))


class SourceFailed(Exception):
    """The source of a body produced the wrong number of bytes, so the response cannot be completed."""


class ClientDisconnected(Exception):
    """The connection closed while the response was being sent."""


class ResponseHead(msgspec.Struct, frozen=True):
    """
    The part of a response that precedes the body.

    :param length: the body length in bytes, or ``None`` if it is not known in advance.
    :param has_body: whether a body is sent (RFC 9110, section 6.4.1).
    :param id_header: see :attr:`callfs.web.server.http.front_end.FrontEnd.id_header`.
    """

    response: Response
    request_id: str
    length: int | None
    has_body: bool
    id_header: bytes = b""


class ResponseStream(Protocol):
    """The interface that a response needs from its connection. Writes to a closed connection are ignored."""

    def begin(self, head: ResponseHead, first: bytes = b"") -> None:
        """Send the headers and the start of the body in the same packet."""

    def write(self, data: bytes) -> None:
        """Send more body data."""

    def drained(self) -> Deferred[None] | None:
        """Return a Deferred that fires when more data can be written, or ``None`` if it already can."""

    def send_file(
        self, descriptor: int, start: int, length: int, checksums: Checksums | None
    ) -> Deferred[int] | None:
        """
        Send a range of a file with zero-copy I/O.

        :param checksums: the checksums that each chunk must match before any of it is sent.
        :return: a Deferred that fires with the number of bytes sent, which is less than ``length`` at end of file
            or at a damaged chunk, or ``None`` if the connection does not support this.
        :raises ClientDisconnected: the connection closed.
        """

    def can_splice(self) -> bool:
        """Return whether this connection supports :meth:`send_socket`."""

    def send_socket(self, source: DetachedSocket, length: int) -> Deferred[int] | None:
        """
        Forward data from a socket with zero-copy I/O.

        :return: a Deferred that fires with the number of bytes sent, which is less than ``length`` if the source
            stopped early, or ``None`` if the connection does not support this.
        :raises ClientDisconnected: the connection closed.
        """

    def end(self) -> None:
        """Mark the body as complete."""

    def wait_until_acked(self) -> Deferred[bool]:
        """Fire with true once the client has acknowledged the last byte, or with false if it never will."""


def is_bodyless(method: str, response: Response) -> bool:
    """Return whether the response must be sent without a body (RFC 9110, section 6.4.1)."""
    return method == "HEAD" or response.status in _BODYLESS_STATUSES


def head_of(
    response: Response,
    request_id: str,
    method: str,
    id_header: bytes = b"",
    credential_headers: str = CREDENTIAL_HEADERS,
) -> ResponseHead:
    """Build the head of a response."""
    has_body = not is_bodyless(method, response)
    length = response.content_length
    if length is None:
        length = _length(response.body, has_body)
    return ResponseHead(with_cache_headers(response, credential_headers), request_id, length, has_body, id_header)


def _length(body: ResponseBody, has_body: bool) -> int | None:
    """
    Return the body length in bytes, or ``None`` if it is unknown.

    For a response sent without its body, ``Content-Length`` is the length that the body would have had (RFC 9110,
    section 8.6). The header is omitted if that length is unknown.
    """
    if isinstance(body, bytes):
        return len(body) if body or has_body else None
    return body.length if isinstance(body, BlobBody) else None


def try_send_immediately(stream: ResponseStream, head: ResponseHead) -> bool:
    """Send the response if its body is small and in memory, and return whether it was sent."""
    body = head.response.body if head.has_body else b""
    if not isinstance(body, bytes) or len(body) > SMALL_BODY_BYTES:
        return False
    stream.begin(head, body)
    stream.end()
    return True


def memory_cost(response: Response) -> int:
    """Return the memory to reserve for streaming a response, or 0 if it is negligible."""
    body = response.body
    if not isinstance(body, BlobBody):
        return response.memory_bytes
    if body.length <= SMALL_BYTES:
        return 0
    return download_cost(body.reader)


def download_cost(reader: IBlobReader) -> int:
    """Return the memory to reserve for sending a reader's content."""
    return TRANSFER_BYTES if reader.fileno() is not None else TRANSFER_BYTES + _READER_BYTES


async def send(stream: ResponseStream, head: ResponseHead, memory: TransferMemory) -> None:
    """
    Stream a response with back-pressure.

    :raises SourceFailed: the body ended early. Once the headers are sent, the error cannot be reported to the
        client.
    """
    body = head.response.body
    if isinstance(body, BlobBody):
        await _send_blob(stream, head, body, memory)
    elif isinstance(body, bytes):
        stream.begin(head, body)
        await _wait_for_drain(stream)
    else:
        await _send_iterator(stream, head, body)
    stream.end()


async def prepare_body(body: BlobBody) -> None:
    """Announce the first range of a body to its reader. Call this before reading the body."""
    for part in body.parts:
        if isinstance(part, ByteRange):
            await prepare_read(body.reader, part.start, part.length)
            break


async def _send_blob(stream: ResponseStream, head: ResponseHead, body: BlobBody, memory: TransferMemory) -> None:
    # Open the source before sending the headers, so that a read failure can still set the status.
    await prepare_body(body)
    if body.length <= SMALL_BODY_BYTES:
        parts = [part if isinstance(part, bytes) else await _read(body.reader, part) for part in body.parts]
        stream.begin(head, parts[0] if len(parts) == 1 else b"".join(parts))
        return
    stream.begin(head)
    for part in body.parts:
        if isinstance(part, bytes):
            stream.write(part)
        elif part.length <= SMALL_BODY_BYTES:
            stream.write(await _read(body.reader, part))
        else:
            if len(body.parts) > 1:
                await prepare_read(body.reader, part.start, part.length)
            await _send_range(stream, body.reader, part, memory)
        await _wait_for_drain(stream)


async def _send_range(stream: ResponseStream, reader: IBlobReader, part: ByteRange, memory: TransferMemory) -> None:
    descriptor = reader.fileno()
    checksums = reader.checksums if IVerifyingReader.providedBy(reader) else None
    sending = None if descriptor is None else stream.send_file(descriptor, part.start, part.length, checksums)
    if sending is None:
        rest = await _splice_range(stream, reader, part)
    else:
        rest = ByteRange(part.start + await sending, part.end)
    # If zero-copy I/O stopped early, the reader continues from another copy or raises the reason.
    await _copy_range(stream, reader, rest, memory)


async def _splice_range(stream: ResponseStream, reader: IBlobReader, part: ByteRange) -> ByteRange:
    """
    Splice a range from a remote source to the client, if both support it.

    The first chunk is read normally. That positions the reader at the start of the range, or reveals that it cannot
    be read.

    :return: the range that remains to be sent, which the caller must read again.
    """
    if part.length < _MIN_SPLICE_BYTES or not stream.can_splice() or not ISocketReader.providedBy(reader):
        return part
    first = ByteRange(part.start, part.start + CHUNK_BYTES)
    stream.write(await _read(reader, first))
    await _wait_for_drain(stream)
    detached = reader.detach_socket(first.end, part.end - first.end)
    if detached is None:
        return ByteRange(first.end, part.end)
    stream.write(detached.buffered)
    await _wait_for_drain(stream)
    position = first.end + len(detached.buffered)
    sending = stream.send_socket(detached, part.end - position)
    return ByteRange(position + (await sending if sending is not None else 0), part.end)


async def _copy_range(stream: ResponseStream, reader: IBlobReader, part: ByteRange, memory: TransferMemory) -> None:
    """Copy a range to the stream, reading the next chunk while the previous one is being sent."""
    position = part.start
    data = b""
    while position < part.end or data:
        if len(data) > memory.buffer_bytes:
            await _write_in_slices(stream, data, memory.buffer_bytes)
        elif data:
            stream.write(data)
        # Reads are cheapest if they match the chunks that have checksums.
        length = min(CHUNK_BYTES - position % CHUNK_BYTES, part.end - position)
        data = await _read(reader, ByteRange(position, position + length)) if length else b""
        position += length
        await _wait_for_drain(stream)


async def _write_in_slices(stream: ResponseStream, data: bytes, slice_bytes: int) -> None:
    """Write data so that a client that stops reading pins only one copy of it, and no further chunk."""
    for start in range(0, len(data), slice_bytes):
        stream.write(data[start : start + slice_bytes])
        await _wait_for_drain(stream)


async def _send_iterator(stream: ResponseStream, head: ResponseHead, body: AsyncIterator[bytes]) -> None:
    remaining = head.length
    headers_sent = False
    async for data in body:
        if remaining is not None:
            remaining -= len(data)
            if remaining < 0:
                raise SourceFailed("the body is longer than its declared length")
        if headers_sent:
            stream.write(data)
        else:
            headers_sent = True
            stream.begin(head, data)
        await _wait_for_drain(stream)
    if remaining:
        raise SourceFailed("the body is shorter than its declared length")
    if not headers_sent:
        stream.begin(head)


async def _wait_for_drain(stream: ResponseStream) -> None:
    waiting = stream.drained()
    if waiting is not None:
        await waiting


async def _read(reader: IBlobReader, part: ByteRange) -> bytes:
    data = await reader.read(part.start, part.length)
    if len(data) != part.length:
        raise SourceFailed("the blob is shorter than its recorded size")
    return data


async def release(response: Response) -> None:
    """Release the resources held by a response body, whether or not it was sent. This never fails."""
    body: Any = response.body
    if isinstance(body, BlobBody):
        body.reader.close()
    elif not isinstance(body, bytes):
        close = getattr(body, "aclose", None)
        if close is not None:
            await close()
