"""Back-pressure for a coroutine that writes to a transport."""

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from callfs.runtime.deferreds import Signal


@implementer(IPushProducer)
class WriteFlowControl:
    """
    A push producer that tracks whether a transport's buffer is full.

    :param on_full: called when the buffer fills up.
    :param on_drained: called when the buffer is empty again, before any waiters are woken.
    """

    def __init__(self, on_full: Callable[[], None], on_drained: Callable[[], None]) -> None:
        self.is_full = False
        self._on_full = on_full
        self._on_drained = on_drained
        self._drained = Signal()
        self._closed = False

    def drained(self) -> Deferred[None] | None:
        """
        Return a Deferred that fires when the buffer drains or the connection closes, or ``None`` if not blocked.
        """
        if not self.is_full or self._closed:
            return None
        return self._drained.wait()

    def close(self) -> None:
        """Wake all waiters, because the connection has closed."""
        self._closed = True
        self._drained.fire()

    # Methods called by the transport.

    def pauseProducing(self) -> None:
        """Mark the buffer as full."""
        if not self.is_full:
            self.is_full = True
            self._on_full()

    def resumeProducing(self) -> None:
        """Mark the buffer as empty and wake all waiters."""
        if self.is_full:
            self.is_full = False
            self._on_drained()
            self._drained.fire()

    def stopProducing(self) -> None:
        """Do nothing. The writer learns of the lost connection from the protocol."""
