"""
A flow-control window, whose size follows its sender's speed and the process's memory for transfers.

A window limits both the data in flight and the memory that an upload occupies. Everything above its minimum is
spare memory of the :class:`callfs.runtime.transfer_memory.TransferMemory`. Credit cannot be revoked, so a window
shrinks by not renewing the credit for data that has been read.
"""

from collections.abc import Callable

from callfs.runtime.transfer_memory import TransferMemory

FAST_SECONDS = 0.5
"""If a whole window is read within this time, the window may be what limits its sender."""
SLOW_SECONDS = 2.0
"""If that takes longer than this, the sender does not need so large a window."""


class ReceiveWindow:
    """
    The accounts of one window. The protocol sends the increments that :meth:`announce` returns.

    :param minimum_bytes: the initial size, which is not counted as spare memory.
    :param seconds: a monotonic clock.
    :param may_idle: see :meth:`callfs.runtime.transfer_memory.TransferMemory.take_spare`.
    :ivar size: the sum of the sender's credit, the data that has not been read, and ``unannounced``.
    :ivar unannounced: credit that is held back, so that fewer updates are sent. It is negative while the sender
        still has credit from before :meth:`reset`.
    """

    def __init__(
        self, memory: TransferMemory, seconds: Callable[[], float], minimum_bytes: int, may_idle: bool = False
    ) -> None:
        self._may_idle = may_idle
        self.size = self._minimum_bytes = minimum_bytes
        self.unannounced = 0
        self._memory = memory
        self._seconds = seconds
        self._measured_since = seconds()
        self._measured_bytes = 0
        """The number of bytes that have been read since ``_measured_since``."""

    @property
    def spare_bytes(self) -> int:
        """The part of the size that is spare memory."""
        return self.size - self._minimum_bytes

    def open(self, size: int) -> int:
        """Grow to a size for a new upload, and return the growth. Among many transfers, it has to be earned."""
        self._measured_since, self._measured_bytes = self._seconds(), 0
        return self.grow(size - self.size) if self._memory.buffer_bytes >= size // 8 else 0

    def grow(self, count: int) -> int:
        """Grow by up to ``count`` bytes, and return the growth."""
        taken = self._memory.take_spare(count, self._may_idle)
        self.size += taken
        self.unannounced += taken
        return taken

    def release(self, count: int, *, was_read: bool = True) -> bool:
        """Record that bytes were read, or discarded. Return whether the sender has just proved to be fast."""
        now = self._seconds()
        elapsed = now - self._measured_since
        self.unannounced += count
        self._measured_bytes += count if was_read else 0
        if elapsed > SLOW_SECONDS and self._memory.is_short:
            self._shrink(min(count, self.spare_bytes))
        if self._measured_bytes < self.size:
            return False
        self._measured_since, self._measured_bytes = now, 0
        return elapsed <= FAST_SECONDS

    def announce(self, at_least: int = 0) -> int:
        """Return the credit to give to the sender now, which is 0 if less than ``at_least`` is held back."""
        if self.unannounced < at_least:
            return 0
        increment, self.unannounced = self.unannounced, 0
        return increment

    def reset(self) -> None:
        """Return all spare memory, because the upload has ended."""
        self._shrink(self.spare_bytes)

    def _shrink(self, count: int) -> None:
        if count:
            self.size -= count
            self.unannounced -= count
            self._memory.return_spare(count)
