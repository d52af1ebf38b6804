"""Reads an open blob on another node."""

import os

from twisted.internet.defer import Deferred, DeferredLock, fail, succeed
from twisted.web.iweb import IResponse
from zope.interface import implementer

from callfs.backends.interfaces import BlobMissing, DetachedSocket, ISocketReader
from callfs.backends.peer.requests import VERIFIED_HEADER, VERIFY_HEADER, BlobExists, PeerSession
from callfs.backends.peer.responses import header
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from callfs.ids import key_number
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.http.errors import RequestFailed
from callfs.runtime.http.response_body import BodyFailed, BodyTimeout, ResponseBody

INITIAL_BUFFER_BYTES = 64 * 1024
"""Buffer limit before the first read, which may start at a different offset."""

MAX_BUFFER_BYTES = 1024 * 1024
"""Buffer limit. The chunk that crosses the limit is still buffered in full."""

_MAX_SKIP_BYTES = 1024 * 1024
"""Maximum distance to skip in a stream. Up to this, skipping is cheaper than a new request."""


def open_stream(peer: PeerSession, response: IResponse, position: int, length: int) -> ResponseBody:
    """
    Start receiving the body of a response.

    :param position: the offset in the blob at which the body starts.
    :param length: the expected length of the body.
    :raises callfs.errors.PeerUnavailable: the body has a different length.
    """
    if response.length != length:
        peer.discard_body(response)
        raise peer.report_bad_response(f"{response.length} bytes where {length} were expected")
    context = peer.context
    return ResponseBody(
        response,
        context.clock,
        context.timeout_seconds,
        buffer_bytes=_buffer_bytes(peer),
        first_bytes=min(INITIAL_BUFFER_BYTES, _buffer_bytes(peer)),
        position=position,
    )


def _buffer_bytes(peer: PeerSession) -> int:
    """Return the buffer limit. A paused download keeps this buffer, so it shrinks with those of transfers."""
    limit = peer.context.client.buffer_bytes()
    return MAX_BUFFER_BYTES if limit >= MAX_BUFFER_BYTES else limit // 2


class _DetachedBody:
    """
    A response body whose remainder the caller reads directly from the socket.

    :param descriptor: a duplicate of the socket, owned by this object. The original could be closed at any time and
        its number reused.
    :param expected: the range of the blob that the socket should deliver.
    """

    def __init__(self, stream: ResponseBody, descriptor: int, expected: range) -> None:
        self.expected = expected
        self._stream = stream
        self._descriptor = descriptor

    def stop(self) -> None:
        """Close the connection. Call this only once."""
        os.close(self._descriptor)
        self._stream.abort()


@implementer(ISocketReader)
class PeerReader:
    """
    A reader for a blob on another node. Sequential reads share one response, and a seek starts a new request.

    The peer keeps the blob open for as long as the first response lasts. Sequential reads and forward seeks
    therefore succeed even if the blob is deleted in the meantime, but a backward seek may fail.

    :param path: the URL path of the blob.
    :param stream: the body of the first response, unless that was an error.
    :param verify: the value of :data:`VERIFY_HEADER`, if the peer verifies this blob.
    """

    def __init__(
        self, peer: PeerSession, path: str, size: int, stream: ResponseBody | None, verify: str | None = None
    ) -> None:
        self.size = size
        self._peer = peer
        self._path = path
        self._verify = verify
        self._stream = stream
        self._stream_end = size
        self._is_single_chunk = False
        self._detached: _DetachedBody | None = None
        self._lock = DeferredLock()
        self._closed = False

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        if self._closed:
            return fail(_closed_error())
        length = max(0, min(length, self.size - offset))
        stream = self._stream
        if not length:
            return succeed(b"")
        if stream is not None:
            stream.buffer_bytes = _buffer_bytes(self._peer)
        if (
            not self._lock.locked
            and stream is not None
            and stream.position == offset
            and stream.buffered_bytes >= length
        ):
            return succeed(stream.read_nowait(length))
        return self._read(offset, length)

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`. Always returns ``None``, because the file is on another node."""
        return None

    def detach_socket(self, offset: int, length: int) -> DetachedSocket | None:
        stream = self._stream
        if self._closed or self._lock.locked or stream is None or stream.position != offset:
            return None
        if self._stream_end < offset + length or not stream.is_arriving or stream.buffered_bytes >= length:
            return None
        descriptor = self._peer.context.client.socket_paused_by(stream.pause)
        if descriptor is None:
            stream.read_nowait(0)
            return None
        buffered = stream.detach()
        expected = range(offset + len(buffered), offset + length)
        self._stream, self._detached = None, _DetachedBody(stream, descriptor, expected)
        return DetachedSocket(buffered, descriptor, self._peer.context.timeout_seconds)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._close_stream()

    @returns_deferred
    async def _read(self, offset: int, length: int) -> bytes:
        await self._lock.acquire()
        try:
            if self._closed:
                raise _closed_error()
            if self._detached is not None:
                self._close_detached(self._detached, offset)
            return await self._read_exactly(offset, length)
        except BaseException:
            # The position of the stream is now unknown.
            self._close_stream()
            raise
        finally:
            self._lock.release()

    def _close_detached(self, detached: _DetachedBody, offset: int) -> None:
        """
        Close a detached connection.

        If the caller now reads data that the connection should have delivered, the transfer failed. This is counted
        in the metrics but not by the circuit breaker, because a slow client can be the cause.
        """
        self._close_stream()
        if offset in detached.expected:
            self._peer.context.metrics.peer_failure(self._peer.instance_id, "cut")

    async def _read_exactly(self, offset: int, length: int) -> bytes:
        stream = await self._stream_at(offset)
        chunks: list[bytes] = []
        end = offset + length
        while offset < end:
            if offset == self._stream_end:
                stream = await self._stream_at(offset)
            try:
                chunk = await self._read_chunk(stream, end - offset)
            except BodyFailed as error:
                stream = await self._resume_after_disconnect(stream, error, offset)
                continue
            chunks.append(chunk)
            offset += len(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    async def _stream_at(self, offset: int) -> ResponseBody:
        """Return a stream positioned at ``offset``. Reuse the current one if it is at most a short skip away."""
        stream = self._stream
        if offset >= self._stream_end:
            stream = None
        if stream is not None and 0 <= offset - stream.position <= _MAX_SKIP_BYTES:
            return await self._skip_to(stream, offset)
        try:
            return await self._reopen(offset)
        except BlobMissing:
            if stream is None or offset < stream.position:
                raise self._deleted_error() from None
        return await self._skip_to(stream, offset)

    async def _skip_to(self, stream: ResponseBody, offset: int) -> ResponseBody:
        try:
            while stream.position < offset:
                await self._read_chunk(stream, min(offset - stream.position, _MAX_SKIP_BYTES))
        except BodyFailed as error:
            return await self._resume_after_disconnect(stream, error, offset)
        return stream

    async def _read_chunk(self, stream: ResponseBody, max_bytes: int) -> bytes:
        try:
            chunk = await stream.read(max_bytes)
        except BodyTimeout:
            raise self._peer.report_failure(
                RequestFailed("timeout", "it stalled in the middle of a blob")
            ) from None
        if not chunk:
            raise BodyFailed("the response ended early")
        return chunk

    async def _resume_after_disconnect(self, stream: ResponseBody, error: BodyFailed, offset: int) -> ResponseBody:
        """
        Resume after a disconnect that this node or a damaged chunk may have caused. Others are peer failures.

        A slow client makes this node pause the stream, and the peer eventually times out.

        A peer that finds damage in the middle of a response can only abort it, which may also drop intact data. A
        request for the next chunk alone tells the two apart, because the peer verifies it before responding.
        """
        if self._closed:
            raise _closed_error()
        chunk_end = min(offset - offset % CHUNK_BYTES + CHUNK_BYTES, self.size)
        is_checked = self._verify is not None or key_number(self._path.rpartition("/")[2]) > 0  # by decryption
        is_suspect = is_checked and not self._is_single_chunk
        if not is_suspect and not stream.was_paused_long:
            raise self._peer.report_failure(RequestFailed("cut", f"{error} in the middle of a blob"))
        try:
            return await self._reopen(offset, chunk_end if is_suspect else None)
        except BlobMissing:
            raise self._deleted_error() from None

    async def _reopen(self, offset: int, chunk_end: int | None = None) -> ResponseBody:
        """
        Request the blob starting at ``offset``. The previous stream is released only after this succeeds.

        :param chunk_end: the end of the chunk at ``offset``, to request only that chunk.
        :raises BlobMissing: the blob has been deleted.
        :raises callfs.backends.interfaces.BlobDamaged: the chunk at ``offset`` is damaged.
        """
        end = chunk_end or self.size
        headers = {"Range": f"bytes={offset}-{end - 1 if chunk_end else ''}"}
        if self._verify is not None:
            headers[VERIFY_HEADER] = self._verify
        try:
            response = await self._peer.request("read", "GET", self._path, headers)
        except BlobExists as error:
            raise self._peer.report_bad_response("unexpected conflict in response to a read") from error
        if response.code != 206 or header(response, "Content-Range") != f"bytes {offset}-{end - 1}/{self.size}":
            self._peer.discard_body(response)
            raise self._peer.report_bad_response("it returned a different range of the blob than requested")
        if self._verify is not None and header(response, VERIFIED_HEADER) is None:
            self._peer.discard_body(response)
            raise self._peer.report_bad_response("it no longer verifies the blob")
        stream = open_stream(self._peer, response, offset, end - offset)
        self._close_stream()
        if self._closed:
            stream.abort()
            raise _closed_error()
        self._stream, self._stream_end, self._is_single_chunk = stream, end, chunk_end is not None
        return stream

    def _deleted_error(self) -> PeerUnavailable:
        return PeerUnavailable(f"the content on node {self._peer.instance_id} was deleted during the read")

    def _close_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.abort()
        detached, self._detached = self._detached, None
        if detached is not None:
            detached.stop()


def _closed_error() -> ValueError:
    return ValueError("the reader is closed")
