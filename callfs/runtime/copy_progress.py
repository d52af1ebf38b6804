"""Reports the bytes that the kernel copies for a write, which never pass through the code that holds its turn."""

from contextvars import ContextVar

from callfs.runtime.fair_queue import Turn

_turn: ContextVar[Turn | None] = ContextVar("callfs_copying_turn", default=None)


def report_to(turn: Turn | None) -> None:
    """Set the turn that the copies of this coroutine count for."""
    _turn.set(turn)


def report(count: int) -> None:
    """Record that some bytes have been copied."""
    if (turn := _turn.get()) is not None:
        turn.moved_bytes += count
