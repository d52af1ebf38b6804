"""Marks restores, rollbacks and changes to accounts, which may use the space that the store keeps for them."""

from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from functools import wraps
from typing import Any


class _Recovery:
    has_ended = False


_current: ContextVar[_Recovery | None] = ContextVar("callfs_recovery", default=None)


def recovering[**P, R](function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
    """Mark a coroutine function, and the coroutines that it starts, as a recovery."""

    @wraps(function)
    async def marked(*args: P.args, **kwargs: P.kwargs) -> R:
        _current.set(recovery := _Recovery())
        try:
            return await function(*args, **kwargs)
        finally:
            recovery.has_ended = True  # unlike a reset, this also reaches the work that it has woken

    return marked


def is_recovering() -> bool:
    """Return whether the caller is part of a recovery."""
    recovery = _current.get()
    return recovery is not None and not recovery.has_ended
