"""
Lets a write wait for memory without holding what its caller has opened or claimed for it.

The cost of a write is known only once it has been placed, and a copy has opened its source by then. If the write
must wait, it therefore unwinds its caller, which runs again when the turn has been granted. That also repeats all
checks against the current state.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from callfs.runtime.deferreds import is_settled
from callfs.runtime.fair_queue import Turn
from callfs.runtime.requesters import Client
from callfs.runtime.transfer_memory import TransferMemory


class MustWait(Exception):
    """The write has queued for memory, and has neither read nor changed anything."""


@dataclass
class _Attempts:
    """
    The state of :func:`repeat_after_wait`.

    :param reserving: the place in the queue that the first attempt has left.
    :param turn: its result, until the second attempt takes it.
    """

    may_unwind: bool = True
    reserving: Deferred[Turn] | None = None
    turn: Turn | None = None


_current: ContextVar[_Attempts | None] = ContextVar("callfs_write_attempts", default=None)


async def repeat_after_wait[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """
    Run a function that makes one write. If that must wait for memory, run the function again after the wait.

    :param attempt: it must release what it holds if the write raises :class:`MustWait`.
    :raises callfs.errors.ServerBusy: see :meth:`callfs.runtime.fair_queue.FairQueue.acquire`.
    """
    attempts = _Attempts()
    _current.set(attempts)
    try:
        try:
            return await attempt()
        except MustWait:
            pass
        assert attempts.reserving is not None
        reserving, attempts.reserving = attempts.reserving, None
        attempts.turn = await reserving
        return await attempt()
    finally:
        attempts.may_unwind = False
        if attempts.reserving is not None:  # the first attempt failed while it was unwinding
            attempts.reserving.addCallbacks(Turn.release, lambda _: None).cancel()
        if attempts.turn is not None:
            attempts.turn.release()
            attempts.turn = None


async def reserve(memory: TransferMemory, client: Client, cost: int, may_wait: bool, is_unread: bool) -> Turn:
    """
    Reserve the memory of a write.

    :param is_unread: whether nothing of the body has been consumed, so that the write can be repeated.
    :raises MustWait: only inside :func:`repeat_after_wait`.
    """

    async def acquire() -> Turn:
        return await memory.reserve(client, "upload", cost, may_wait)

    attempts = _current.get()
    if attempts is not None and attempts.turn is not None:
        turn, attempts.turn = attempts.turn, None
        memory.queue.force(turn, max(cost, turn.cost))  # the placement can have changed
        return turn
    if attempts is None or not (attempts.may_unwind and is_unread):
        return await acquire()
    attempts.may_unwind = False
    reserving = Deferred.fromCoroutine(acquire())
    if is_settled(reserving):
        return await reserving
    attempts.reserving = reserving
    raise MustWait
