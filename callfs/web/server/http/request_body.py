"""The buffer between a connection that pushes a request body and a route that pulls it."""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext
from typing import Protocol

from twisted.internet.defer import CancelledError, Deferred

from callfs.errors import BadRequest, CallFSError, Conflict, InternalError, PayloadTooLarge, RetryableError
from callfs.runtime.quantities import size_text
from callfs.runtime.requesters import ClientLeft, Requester
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.waits import Cause, Waits
from callfs.web.messages import Sender

HIGH_WATER_BYTES = 1024 * 1024
"""The connection is paused while at least this many bytes are buffered for the route."""

MAX_CHUNK_BYTES = 1024 * 1024
_SMALL_CHUNK_BYTES = 16 * 1024

SENDER_CHECK_SECONDS = 10.0
"""The time between checks of a long body's sender, so that a revoked key cannot go on filling the disk."""


class BodySource(Protocol):
    """The interface that a request body needs from its connection."""

    def body_requested(self) -> None:
        """Handle the route's first wait for the body by responding to ``Expect: 100-continue``."""

    def pause_body(self) -> None:
        """Stop reading the body, because the buffer is full."""

    def resume_body(self) -> None:
        """Resume reading the body."""

    def consumed(self, count: int) -> None:
        """Let the client send ``count`` more bytes, because that many were read by the route or discarded."""

    def set_waiting_for_body(self, waiting: bool) -> None:
        """Set whether the route is waiting for the client. The read timeout runs only while it is."""


class BodyStream:
    """
    A buffered request body, which implements :class:`callfs.web.messages.Body`.

    Data that arrives while the route is processing the previous chunk is coalesced into one chunk of up to 1 MiB. A
    fast route therefore gets data immediately, and a slow route gets large chunks.

    :param declared_length: the ``Content-Length``, or ``None`` if the body is chunked.
    :param source: the connection that supplies the body by calling :meth:`received` and :meth:`fail`.
    :param seconds: a monotonic clock.
    :ivar sender: if set, and the route had to wait for the body, the sender is authenticated again before the route
        gets the end of the body. A client can delay that end indefinitely, and its key may have been revoked since.
    :ivar requester: if set, and the request has waited in a queue, its client must still be there before the route
        gets the end of the body. A close is hidden behind the data that was sent before it.
    :ivar waits: if set, it counts the time in which the route waits for the client.
    :ivar memory: if set, the buffer shrinks as the transfers of the process become numerous.
    :ivar has_sender_changed: whether that yielded another principal, in which case :meth:`read` fails.
    """

    waits: Waits | None = None

    def __init__(
        self, declared_length: int | None, source: BodySource, seconds: Callable[[], float] = time.monotonic
    ) -> None:
        self.declared_length = declared_length
        self.complete = declared_length == 0
        self.bytes_received = 0
        self.sender: Sender | None = None
        self.requester: Requester | None = None
        self.memory: TransferMemory | None = None
        self._has_waited = False
        self.has_sender_changed = False
        self._source = source
        self._seconds = seconds
        self._check_due_seconds: float | None = None
        self._chunks: deque[bytes | bytearray] = deque()
        self._buffered = 0
        self._requested = False
        self._paused = False
        self._error: CallFSError | None = None
        self._waiter: Deferred[None] | None = None

    # Methods called by the connection.

    def received(self, data: bytes, last: bool) -> None:
        """Append data to the body. ``last`` marks the end of the body."""
        self.complete = last
        if data:
            self._append(data)
        if data or last:
            self._wake()

    def _append(self, data: bytes) -> None:
        self.bytes_received += len(data)
        self._buffered += len(data)
        last = self._chunks[-1] if self._chunks else None
        if last is not None and len(data) < _SMALL_CHUNK_BYTES and len(last) < MAX_CHUNK_BYTES - _SMALL_CHUNK_BYTES:
            # Coalesce tiny chunks, because a list of them would use many times their size in memory.
            if not isinstance(last, bytearray):
                last = self._chunks[-1] = bytearray(last)
            last += data
        else:
            self._chunks.append(data)
        if not self._paused and self._is_full():
            self._paused = True
            self._source.pause_body()

    def _is_full(self) -> bool:
        return self._buffered >= (HIGH_WATER_BYTES if self.memory is None else self.memory.queue_bytes)

    def fail(self, error: CallFSError) -> bool:
        """
        Fail an incomplete body and discard the buffered data.

        :return: whether the route was waiting for data and has therefore been notified.
        """
        if self.complete or self._error is not None:
            return False
        self._error = error
        waiting = self._waiter is not None
        self.discard()
        self._wake()
        return waiting

    def discard(self) -> None:
        """Discard the buffered data."""
        self._chunks.clear()
        discarded, self._buffered = self._buffered, 0
        if discarded:
            self._source.consumed(discarded)

    def close(self) -> None:
        """Free the buffer when the request has ended. Work that still reads gets an error, not a shorter body."""
        if self._chunks:
            self._error = self._error or BadRequest("the request ended before its body was read")
            self.discard()
        if not self._has_waited:
            self.sender = None  # it refers to the request, and only the garbage collector frees a cycle

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            self._source.set_waiting_for_body(False)
            waiter.callback(None)

    # Methods called by the route.

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self.sender is not None and not self.complete:
            self._check_sender_if_due(self.sender)
        while True:
            if self._error is not None:
                raise self._error
            # The declared length counts too, because a peer that is sent this body waits for nothing more.
            if self.complete or self.bytes_received == self.declared_length:
                if self._has_waited:
                    await self._reauthenticate()
                    continue
                if self.requester is not None and self.requester.has_waited:
                    await self._check_present(self.requester)
                    continue
            if self._chunks:
                return self._pop_chunk()
            if self.complete:
                raise StopAsyncIteration
            with nullcontext() if self.waits is None else self.waits.of(Cause.CLIENT):
                await self._wait()

    def read_if_buffered(self, max_bytes: int) -> bytes | None:
        is_unread = self._buffered == self.bytes_received
        if not (self.complete and is_unread and self._buffered <= min(max_bytes, MAX_CHUNK_BYTES)):
            return None
        return self._pop_chunk() if self._chunks else b""

    async def read(self, max_bytes: int) -> bytes:
        too_large = PayloadTooLarge(f"the body is longer than {size_text(max_bytes)}")
        if self.declared_length is not None and self.declared_length > max_bytes:
            raise too_large
        chunks = []
        size = 0
        async for chunk in self:
            size += len(chunk)
            if size > max_bytes:
                raise too_large
            chunks.append(chunk)
        # A streamed upload is not refused for this, because it commits with its user's current permissions.
        if self.has_sender_changed:
            raise Conflict("your permissions changed while the request was being sent; send it again")
        return b"".join(chunks)

    def _check_sender_if_due(self, sender: Sender) -> None:
        now = self._seconds()
        if self._check_due_seconds is None:
            self._check_due_seconds = now + SENDER_CHECK_SECONDS
        elif now >= self._check_due_seconds:
            self._check_due_seconds = now + SENDER_CHECK_SECONDS
            Deferred.fromCoroutine(self._fail_if_refused(sender))  # the body must not wait for a slow store

    async def _fail_if_refused(self, sender: Sender) -> None:
        try:
            await sender.authenticate()
        except RetryableError, InternalError:
            return  # the check at the end of the body decides
        except CallFSError as error:
            self.fail(error)

    async def _reauthenticate(self) -> None:
        if self.sender is not None:
            try:
                self.has_sender_changed = await self.sender.authenticate() != self.sender.principal
            except CallFSError as error:
                self._error = error
                self.discard()
        self._has_waited = False

    async def _check_present(self, requester: Requester) -> None:
        self.requester = None
        try:
            await requester.check_present_after_body()
        except ClientLeft as error:
            self._error = error
            self.discard()

    def request(self) -> None:
        """Respond to ``Expect: 100-continue``, once. Waiting for the body does this automatically."""
        if not self._requested:
            self._requested = True
            self._source.body_requested()

    async def _wait(self) -> None:
        self._has_waited = True
        self.request()
        waiter: Deferred[None] = Deferred()
        self._waiter = waiter
        self._source.set_waiting_for_body(True)
        try:
            await waiter
        except CancelledError:
            if self._waiter is waiter:
                self._waiter = None
                self._source.set_waiting_for_body(False)
            raise

    def _pop_chunk(self) -> bytes:
        chunks = [self._chunks.popleft()]
        size = len(chunks[0])
        while self._chunks and size + len(self._chunks[0]) <= MAX_CHUNK_BYTES:
            chunks.append(self._chunks.popleft())
            size += len(chunks[-1])
        self._buffered -= size
        self._source.consumed(size)
        if self._paused and not self._is_full():
            self._paused = False
            self._source.resume_body()
        first = chunks[0]
        return first if len(chunks) == 1 and isinstance(first, bytes) else b"".join(chunks)
