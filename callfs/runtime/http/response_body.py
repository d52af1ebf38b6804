"""Receives a response body with back-pressure."""

from collections import deque
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.iweb import IResponse

from callfs.runtime.deferreds import Signal, with_timeout

_LONG_PAUSE_SECONDS = 5.0


class BodyFailed(Exception):
    """The rest of the body cannot be received. The message gives the reason."""


class BodyTimeout(BodyFailed):
    """No data arrived within the inactivity timeout."""

    def __init__(self) -> None:
        super().__init__("timed out waiting for data")


class ResponseBody(Protocol):
    """
    A buffer between a response and its single reader. It pauses the connection while the buffer is full.

    :param response: the response. Delivery of its body starts immediately.
    :param inactivity_seconds: how long the server may send nothing while the reader is waiting.
    :param buffer_bytes: the buffer limit. The chunk that crosses the limit is still buffered in full.
    :param first_bytes: the buffer limit before the first read, since the reader may want to start at another
        offset.
    :param position: the offset of the body's first byte in the full content.
    :ivar buffer_bytes: the buffer limit from the next read on.
    :ivar position: the offset of the next byte to be read.
    :ivar was_paused_long: whether the last pause was so long that the server may have timed out.
    """

    transport: Any

    def __init__(
        self,
        response: IResponse,
        clock: IReactorTime,
        inactivity_seconds: float,
        *,
        buffer_bytes: int,
        first_bytes: int | None = None,
        position: int = 0,
    ) -> None:
        self.position = position
        self.was_paused_long = False
        self._remaining: float = response.length if isinstance(response.length, int) else float("inf")
        self._clock = clock
        self._inactivity_seconds = inactivity_seconds
        self.buffer_bytes = buffer_bytes
        self._limit_bytes = buffer_bytes if first_bytes is None else first_bytes
        self._chunks: deque[bytes] = deque()
        self._buffered = 0
        self._paused_at: float | None = None
        self._is_complete = False
        self._may_be_truncated = False
        self._failure = ""
        self._changed = Signal()
        response.deliverBody(self)

    # Methods called by Twisted.

    def dataReceived(self, data: bytes) -> None:
        if self._failure:
            return
        self._chunks.append(data)
        self._remaining -= len(data)
        self._buffered += len(data)
        if self._buffered >= self._limit_bytes and self._paused_at is None:
            self.pause()
        self._changed.fire()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self._failure:
            # If the response has no length, the end of the connection marks the end of the body.
            self._is_complete = reason.check(ResponseDone, PotentialDataLoss) is not None
            self._may_be_truncated = reason.check(PotentialDataLoss) is not None
            self._failure = "" if self._is_complete else "the connection ended"
        self._paused_at = None
        self._changed.fire()

    # Methods called by the reader.

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes received but not yet read."""
        return self._buffered

    @property
    def is_arriving(self) -> bool:
        """Whether more of the body is expected."""
        return self._remaining > 0 and not self._is_complete and not self._failure

    async def read(self, max_bytes: int) -> bytes:
        """
        Return up to ``max_bytes`` as soon as any data is available, or ``b""`` at the end of the body.

        :raises BodyTimeout: no data arrived within the inactivity timeout.
        :raises BodyFailed: the body was truncated. All data before that point has been returned.
        """
        while not self._chunks:
            if self._is_complete:
                return b""
            if self._failure:
                raise BodyFailed(self._failure)
            self._resume()
            await with_timeout(self._changed.wait(), self._inactivity_seconds, self._clock, BodyTimeout)
        return self.read_nowait(max_bytes)

    def read_nowait(self, max_bytes: int) -> bytes:
        """Return up to ``max_bytes`` of buffered data without waiting."""
        taken: list[bytes] = []
        size = 0
        while self._chunks and size < max_bytes:
            chunk = self._chunks.popleft()
            if len(chunk) > max_bytes - size:
                self._chunks.appendleft(chunk[max_bytes - size :])
                chunk = chunk[: max_bytes - size]
            taken.append(chunk)
            size += len(chunk)
        self._buffered -= size
        self.position += size
        self._limit_bytes = self.buffer_bytes
        self._resume()
        return taken[0] if len(taken) == 1 else b"".join(taken)

    async def read_all(self, max_bytes: int, expected_bytes: int = 0) -> bytes:
        """
        Read a short body completely. If that fails, abort the connection.

        :param expected_bytes: the length below which a body that ends with its connection counts as truncated. Omit
            it only for a format that reveals a missing end, such as XML.
        :raises BodyFailed: the body was truncated or is longer than ``max_bytes``.
        """
        chunks: list[bytes] = []
        size = 0
        try:
            while chunk := await self.read(max_bytes + 1):
                chunks.append(chunk)
                size += len(chunk)
                if size > max_bytes:
                    raise BodyFailed(f"the body is longer than {max_bytes} bytes")
        except BaseException:
            self.abort()
            raise
        if self._may_be_truncated and size < expected_bytes:
            raise BodyFailed(f"the connection ended after {size} of {expected_bytes} bytes")
        return b"".join(chunks)

    def pause(self) -> None:
        """Stop receiving until the buffered data has been read."""
        if self._paused_at is None:
            self._paused_at = self._clock.seconds()
        self.transport.pauseProducing()

    def detach(self) -> bytes:
        """
        Return the buffered data. The caller reads the rest from the socket and calls :meth:`abort` to close it.
        """
        chunks = list(self._chunks)
        self._chunks.clear()
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def abort(self) -> None:
        """Discard the rest of the body. The connection is reused only if the whole body has arrived."""
        self._chunks.clear()
        self._buffered = 0
        if self.is_arriving:
            self._failure = "the transfer was aborted"
            self.transport.loseConnection()
        self._changed.fire()

    def _resume(self) -> None:
        if self._paused_at is not None and self._buffered <= self._limit_bytes // 2:
            self.was_paused_long = self._clock.seconds() - self._paused_at >= _LONG_PAUSE_SECONDS
            self._paused_at = None
            self.transport.resumeProducing()
