"""Delays work briefly, so that the work of many requests can be done in one batch."""

from collections.abc import Callable, Sized

from twisted.internet.interfaces import IReactorFromThreads

_MAX_ITERATIONS = 8
"""Maximum number of reactor iterations to wait for more work, so that a steady trickle cannot stall a batch."""


class Batcher:
    """
    Delays a batch for as long as each reactor iteration adds more work, up to a limit.

    Clients that receive their responses together send their next requests within a few iterations of each other.
    All methods must be called on the reactor thread.

    :param pending: the queue of pending work.
    :param on_ready: called when no more work arrives, or the limit is reached.
    """

    def __init__(self, reactor: IReactorFromThreads, pending: Sized, on_ready: Callable[[], None]) -> None:
        self._reactor = reactor
        self._pending = pending
        self._on_ready = on_ready
        self._is_scheduled = False

    def schedule(self) -> None:
        """Start watching for more work from the next reactor iteration, unless already watching."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._reactor.callFromThread(self._poll, len(self._pending), _MAX_ITERATIONS)

    def _poll(self, seen: int, iterations_left: int) -> None:
        """Check whether the queue has grown beyond ``seen``, its length one iteration ago."""
        count = len(self._pending)
        if count > seen and iterations_left:
            self._reactor.callFromThread(self._poll, count, iterations_left - 1)
        else:
            self._is_scheduled = False
            self._on_ready()
