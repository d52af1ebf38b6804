"""Streams a request body as fast as the connection accepts it."""

from collections.abc import Callable, Iterable

from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.interfaces import IConsumer
from twisted.web.iweb import UNKNOWN_LENGTH, IBodyProducer
from zope.interface import implementer

from callfs.runtime.deferreds import Signal


@implementer(IBodyProducer)
class RequestBody:
    """
    A body producer that forwards written data to the connection that Twisted assigns to the request.

    :param length: the length in bytes. If ``None``, chunked encoding is used, and the final chunk marks the body as
        complete.
    :ivar started: fires when a connection is available, or when it is clear that there will be none.
    :ivar on_progress: called when data is written to the connection or accepted by it.
    """

    def __init__(self, length: int | None = None) -> None:
        self.length = UNKNOWN_LENGTH if length is None else length
        self.started: Deferred[None] = Deferred()
        self.on_progress: Callable[[], None] | None = None
        self._consumer: IConsumer | None = None
        self._finished: Deferred[None] = Deferred()
        self._writable = Signal()
        self._paused = False

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        self._consumer = consumer
        if not self.started.called:
            self.started.callback(None)
        # A callback of ``started`` may have just aborted the request, before there was anything to cancel.
        return self._finished if self._consumer is not None else fail(CancelledError())

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        self._writable.fire()

    def stopProducing(self) -> None:
        self.stop()

    def stop(self) -> None:
        """Discard all further writes."""
        self._consumer = None
        if not self.started.called:
            self.started.callback(None)
        self._writable.fire()

    def write(self, data: bytes) -> Deferred[None] | None:
        """
        Send non-empty ``data``. Return ``None`` if more can be written now, or else a Deferred that fires when it
        can.
        """
        if self._consumer is None:
            return None
        if self.on_progress is not None:
            self.on_progress()
        self._consumer.write(data)
        return self._writable.wait() if self._paused else None

    async def write_all(self, chunks: Iterable[bytes]) -> None:
        """Send the whole body once a connection is available. Return early if the connection ends."""
        await self.started
        for chunk in chunks:
            if self._consumer is None:
                return
            writable = self.write(chunk)
            if writable is not None:
                await writable
        self.end()

    def end(self) -> None:
        """Mark the body as complete."""
        if not self._finished.called:
            self._finished.callback(None)
