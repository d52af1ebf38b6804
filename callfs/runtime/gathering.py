"""Delays work briefly, so that the work of many requests can be done in one batch."""

from __future__ import annotations

from collections.abc import Callable, Sized

from twisted.internet.interfaces import IReactorFromThreads

_MOST_TURNS = 8
"""Maximum number of reactor iterations to wait for more work, so that a steady trickle cannot stall a batch."""


class Gathering:
    """
    Delays a batch for as long as each reactor iteration adds more work, up to a limit.

    Clients that receive their responses together send their next requests within a few iterations of each other.
    All methods must be called on the reactor thread.

    :param pending: the queue of pending work.
    :param on_ready: called when no more work arrives, or the limit is reached.
    """

    def __init__(self, reactor: IReactorFromThreads, waiting: Sized, gathered: Callable[[], None]) -> None:
        self._reactor = reactor
        self._waiting = waiting
        self._gathered = gathered
        self._is_under_way = False

    def begin(self) -> None:
        """Start watching for more work from the next reactor iteration, unless already watching."""
        if not self._is_under_way:
            self._is_under_way = True
            self._reactor.callFromThread(self._look, len(self._waiting), _MOST_TURNS)

    def _look(self, seen: int, turns: int) -> None:
        """Check whether the queue has grown beyond ``seen``, its length one iteration ago."""
        count = len(self._waiting)
        if count > seen and turns:
            self._reactor.callFromThread(self._look, count, turns - 1)
        else:
            self._is_under_way = False
            self._gathered()
