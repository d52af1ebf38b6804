"""
Marks the work of a write whose permissions and quotas have not been checked yet.

Such a write may use free space, but must not purge history to get any.
"""

from contextvars import ContextVar

from callfs.errors import InsufficientStorage

_current: ContextVar[Unadmitted | None] = ContextVar("callfs_unadmitted", default=None)


class AdmissionRequired(InsufficientStorage):
    """An unadmitted write lacks space. Nothing was changed, so it can be admitted and repeated."""


class Unadmitted:
    """A block in which this coroutine, and the coroutines that it starts, must not reclaim space."""

    has_ended = False

    def __enter__(self) -> None:
        _current.set(self)

    def __exit__(self, *_: object) -> None:
        self.has_ended = True  # unlike a reset, this also reaches the background jobs that the write has woken


def may_reclaim() -> bool:
    """Return whether the caller may reclaim space. Ask before adding a callback, which runs in another context."""
    block = _current.get()
    return block is None or block.has_ended
