"""Sending a response: the headers first, then the body with back-pressure."""

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Protocol

import msgspec
from twisted.internet.defer import Deferred

from callfs.backends.interfaces import DetachedSocket, IBlobReader, ISocketReader, IVerifyingReader, prepare_read
from callfs.backends.sidecars import Checksums
from callfs.model import ByteRange
from callfs.runtime.downloads import Suspendable
from callfs.runtime.transfer_memory import READER_BYTES, SMALL_BYTES, TRANSFER_BYTES
from callfs.web.messages import BlobBody, Response, ResponseBody
from callfs.web.server.http.caching import CREDENTIAL_HEADERS, with_cache_headers
from callfs.web.server.http.paced_output import CHUNK_BYTES, PacedOutput, SourceFailed, read_exactly
from callfs.web.server.http.sendfile import Pace

SMALL_BODY_BYTES = 64 * 1024
"""A body up to this size is sent in the same write as the headers."""

_MIN_SPLICE_BYTES = 4 * 1024 * 1024
"""The minimum range size for splicing, which costs a new connection to the node that holds the blob."""

_BODYLESS_STATUSES = frozenset((204, 304))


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
        self, descriptor: int, start: int, length: int, checksums: Checksums | None, pace: Pace
    ) -> Deferred[int] | None:
        """
        Send a range of a file from a thread, bypassing the transport.

        :param checksums: the checksums that each chunk must match before any of it is sent.
        :return: a Deferred that fires with the number of bytes sent, which is less than ``length`` at end of file
            or at a damaged chunk, or ``None`` if the connection does not support this.
        :raises ClientDisconnected: the connection closed.
        """

    def can_splice(self) -> bool:
        """Return whether this connection supports :meth:`send_socket`."""

    def send_socket(self, source: DetachedSocket, length: int, pace: Pace) -> Deferred[int] | None:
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
        return 0 if response.memory is None else response.memory.running_bytes
    if body.length <= SMALL_BYTES:
        return 0
    return TRANSFER_BYTES if body.reader.fileno() is not None else TRANSFER_BYTES + READER_BYTES


def suspendable(
    response: Response, output: PacedOutput, acked_bytes: Callable[[], int], may_wait: bool
) -> Suspendable:
    """Return the means to suspend a response that has a :func:`memory_cost`."""
    if isinstance(response.body, BlobBody):
        return Suspendable(partial(output.suspend, response.body.reader), acked_bytes, may_wait=may_wait)
    assert response.memory is not None
    return Suspendable(response.memory.suspend, acked_bytes, response.memory.suspended_bytes, may_wait)


async def send(
    stream: ResponseStream, head: ResponseHead, output: PacedOutput, on_begin: Callable[[], None]
) -> None:
    """
    Stream a response with back-pressure.

    :param on_begin: called when the headers are sent.
    :raises SourceFailed: the body ended early. Once the headers are sent, the error cannot be reported to the
        client.
    """

    def begin(first: bytes) -> None:
        stream.begin(head, first)
        on_begin()

    body = head.response.body
    if isinstance(body, BlobBody):
        await _send_blob(stream, begin, body, output)
    elif isinstance(body, bytes):
        begin(body)
    else:
        await _send_iterator(begin, head.length, body, output)
    await output.flush()
    stream.end()


async def prepare_body(body: BlobBody) -> None:
    """Announce the first range of a body to its reader. Call this before reading the body."""
    for part in body.parts:
        if isinstance(part, ByteRange):
            await prepare_read(body.reader, part.start, part.length)
            break


async def _send_blob(
    stream: ResponseStream, begin: Callable[[bytes], None], body: BlobBody, output: PacedOutput
) -> None:
    # Open the source before sending the headers, so that a read failure can still set the status.
    await prepare_body(body)
    if body.length <= SMALL_BODY_BYTES:
        parts = [part if isinstance(part, bytes) else await read_exactly(body.reader, part) for part in body.parts]
        begin(parts[0] if len(parts) == 1 else b"".join(parts))
        return
    begin(b"")
    for part in body.parts:
        await output.proceed()
        if isinstance(part, bytes):
            stream.write(part)
        elif part.length <= SMALL_BODY_BYTES:
            stream.write(await read_exactly(body.reader, part))
        else:
            if len(body.parts) > 1:
                await prepare_read(body.reader, part.start, part.length)
            await _send_range(stream, body.reader, part, output)


async def _send_range(stream: ResponseStream, reader: IBlobReader, part: ByteRange, output: PacedOutput) -> None:
    descriptor = reader.fileno()
    checksums = reader.checksums if IVerifyingReader.providedBy(reader) else None
    sending = (
        None
        if descriptor is None
        else stream.send_file(descriptor, part.start, part.length, checksums, output.proceed)
    )
    if sending is None:
        rest = await _splice_range(stream, reader, part, output)
    else:
        rest = ByteRange(part.start + await sending, part.end)
    # If the transfer stopped early, the reader continues from another copy or raises the reason.
    await output.copy(reader, rest)


async def _splice_range(
    stream: ResponseStream, reader: IBlobReader, part: ByteRange, output: PacedOutput
) -> ByteRange:
    """
    Splice a range from a remote source to the client, if both support it.

    The first chunk is read normally. That positions the reader at the start of the range, or reveals that it cannot
    be read.

    :return: the range that remains to be sent, which the caller must read again.
    """
    if part.length < _MIN_SPLICE_BYTES or not stream.can_splice() or not ISocketReader.providedBy(reader):
        return part
    if output.memory.has_small_buffers:
        return part  # a paused download would keep its pipe
    first = ByteRange(part.start, part.start + CHUNK_BYTES)
    stream.write(await read_exactly(reader, first))
    await output.proceed()
    detached = reader.detach_socket(first.end, part.end - first.end)
    if detached is None:
        return ByteRange(first.end, part.end)
    stream.write(detached.buffered)
    await output.proceed()
    position = first.end + len(detached.buffered)
    sending = stream.send_socket(detached, part.end - position, output.proceed)
    return ByteRange(position + (await sending if sending is not None else 0), part.end)


async def _send_iterator(
    begin: Callable[[bytes], None], remaining: int | None, body: AsyncIterator[bytes], output: PacedOutput
) -> None:
    headers_sent = False
    async for data in body:
        if remaining is not None:
            remaining -= len(data)
            if remaining < 0:
                raise SourceFailed("the body is longer than its declared length")
        if headers_sent:
            await output.write(data)
        else:
            headers_sent = True
            begin(data)
            await output.proceed()
    if remaining:
        raise SourceFailed("the body is shorter than its declared length")
    if not headers_sent:
        begin(b"")


async def release(response: Response) -> None:
    """Release the resources held by a response body, whether or not it was sent. This never fails."""
    body: Any = response.body
    if isinstance(body, BlobBody):
        body.reader.close()
    elif not isinstance(body, bytes):
        close = getattr(body, "aclose", None)
        if close is not None:
            await close()
