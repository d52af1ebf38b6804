"""Reads an open blob. Sequential reads share one response."""

from collections.abc import Callable

from twisted.internet.defer import Deferred, DeferredLock, DeferredSemaphore, fail, succeed
from zope.interface import implementer

from callfs.backends.interfaces import IRangeReader, ISuspendableReader
from callfs.backends.s3.errors import S3Fault, S3Unreachable
from callfs.backends.s3.objects import OpenObject, S3Objects
from callfs.errors import PeerUnavailable
from callfs.model import ByteRange
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.runtime.http.response_body import BodyFailed

FIRST_REQUEST_BYTES = 1 << 20
"""
How far sequential reads get before all the rest of the blob is requested, unless their range is known.

It covers a small blob completely, and wastes little if only a range of a large blob is read.
"""

_MAX_RESUME_ATTEMPTS = 4
_MAX_PARALLEL_READS = 4


class SequentialRead:
    """
    Serves sequential reads from one response. An interrupted response is resumed at the next byte.

    :param start: the offset of the first byte.
    :param end: the offset just past the last byte that will be read.
    :param opened: the first response, if it is already open.
    :ivar next_offset: the offset at which the next read starts.
    :ivar announced: the range that will be read, which is empty if it is unknown.
    """

    def __init__(
        self, objects: S3Objects, key: str, etag: str, start: int, end: int, opened: OpenObject | None = None
    ) -> None:
        self.next_offset = start
        self._objects = objects
        self._key = key
        self._etag = etag
        self._position = start
        self._end = end
        self._opened = opened
        self._order = DeferredLock()
        self._start = start
        self.announced = ByteRange(0, 0)
        self._closed = False

    @property
    def is_idle(self) -> bool:
        """Whether no read is in flight."""
        return self._position == self.next_offset

    @returns_deferred
    async def read(self, length: int) -> bytes:
        """
        Read the next ``length`` bytes, which must lie within the blob.

        :raises S3Fault: the read failed. All later reads fail too.
        """
        start = self.next_offset
        self.next_offset += length
        try:
            await self._order.acquire()
            try:
                return await self._read_exactly(start, length)
            finally:
                self._order.release()
        except BaseException:
            # After an incomplete read, the next one would return data from the wrong offset.
            self.close()
            raise

    def close(self) -> None:
        """Abort the response."""
        self._closed = True
        if self._opened is not None:
            self._opened.body.abort()

    async def _read_exactly(self, start: int, length: int) -> bytes:
        if self._position != start:
            raise S3Unreachable("the previous read did not finish")
        chunks: list[bytes] = []
        count = failed_attempts = 0
        while count < length:
            opened = await self._current_response(length - count)
            try:
                chunk = await opened.body.read(min(length - count, opened.end - self._position))
            except BodyFailed:
                chunk = b""
            if chunk:
                chunks.append(chunk)
                count += len(chunk)
                self._position += len(chunk)
                failed_attempts = 0
                continue
            # The response was interrupted or ended early.
            failed_attempts += 1
            opened.body.abort()
            self._opened = None
            if self._closed or failed_attempts > _MAX_RESUME_ATTEMPTS:
                raise S3Unreachable("the response was interrupted repeatedly")
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    async def _current_response(self, max_bytes: int) -> OpenObject:
        """Return the response that holds the next byte."""
        if self._closed:
            raise S3Unreachable("the reader is closed")
        if self._opened is not None and self._position < self._opened.end:
            return self._opened
        if self._opened is not None:
            # A server that sends more than it announced would otherwise be left blocked.
            self._opened.body.abort()
        end = min(max(self._position + max_bytes, self._read_ahead_end()), self._end)
        # The blob is open, so a client may already have received part of it and can no longer be sent an error.
        policy = self._objects.client.resume_policy
        opened = await self._objects.open(self._key, self._position, end, self._etag, policy)
        if self._closed or opened.end <= self._position:
            opened.body.abort()
            raise S3Unreachable("the reader is closed" if self._closed else "the blob is shorter than expected")
        self._opened = opened
        return opened

    def _read_ahead_end(self) -> int:
        """Return where the next request should end. An unknown range counts as short until it proves long."""
        if self.announced.start <= self._position < self.announced.end:
            return self.announced.end
        if self._position == self._start:
            return self._position
        if self._position < self._start + FIRST_REQUEST_BYTES:
            return self._start + FIRST_REQUEST_BYTES
        return self._end


@implementer(IRangeReader, ISuspendableReader)
class S3BlobReader:
    """
    A reader for a blob in S3.

    Sequential reads, as in a download, share one response, and a seek starts a new one. A read at another offset
    while reads are in flight gets its own request.

    :param opened: the response to the first request, or ``None`` for an empty blob.
    :param translate: logs an S3 error and returns the error to raise to the caller.
    """

    def __init__(
        self,
        objects: S3Objects,
        key: str,
        opened: OpenObject | None,
        *,
        translate: Callable[[S3Fault], Exception],
        on_closed: Callable[[S3BlobReader], None],
    ) -> None:
        self.size = 0 if opened is None else opened.size
        self._objects = objects
        self._key = key
        self._etag = "" if opened is None else opened.etag
        self._translate = translate
        self._on_closed = on_closed
        self._run: SequentialRead | None = None if opened is None else self._new_run(opened.start, opened)
        self._announced = ByteRange(0, 0)
        self._parallel = DeferredSemaphore(_MAX_PARALLEL_READS)
        self._parallel_runs: set[SequentialRead] = set()
        self._closed = False

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        if self._closed:
            return fail(ValueError("the reader is closed"))
        length = max(0, min(length, self.size - offset))
        if length == 0:
            return succeed(b"")
        return self._read(offset, length)

    def announce(self, span: ByteRange) -> None:
        self._announced = span

    def suspend(self) -> Suspension:
        if self._run is not None:
            self._run.close()
            self._run = None
        if not self._announced.length:
            self._announced = ByteRange(0, self.size)  # so that one request suffices for the rest
        return Suspension.CLOSED

    def fileno(self) -> int | None:
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`. In-flight reads fail."""
        if self._closed:
            return
        self._closed = True
        for run in [self._run, *self._parallel_runs]:
            if run is not None:
                run.close()
        self._on_closed(self)

    @returns_deferred
    async def _read(self, offset: int, length: int) -> bytes:
        run = self._run
        try:
            if run is not None and run.next_offset == offset:
                return await self._read_sequential(run, length)
            if run is None or run.is_idle:
                if run is not None:
                    run.close()
                self._run = run = self._new_run(offset)
                return await self._read_sequential(run, length)
            return await self._parallel.run(self._read_parallel, offset, length)
        except S3Fault as error:
            if self._closed:
                raise PeerUnavailable("The read was aborted.") from error
            raise self._translate(error) from error

    async def _read_sequential(self, run: SequentialRead, length: int) -> bytes:
        run.announced = self._announced
        try:
            return await run.read(length)
        except BaseException:
            if self._run is run:
                self._run = None
            raise

    @returns_deferred
    async def _read_parallel(self, offset: int, length: int) -> bytes:
        if self._closed:
            raise S3Unreachable("the reader is closed")
        run = SequentialRead(self._objects, self._key, self._etag, offset, offset + length)
        self._parallel_runs.add(run)
        try:
            return await run.read(length)
        finally:
            self._parallel_runs.discard(run)
            run.close()

    def _new_run(self, start: int, opened: OpenObject | None = None) -> SequentialRead:
        return SequentialRead(self._objects, self._key, self._etag, start, self.size, opened)
