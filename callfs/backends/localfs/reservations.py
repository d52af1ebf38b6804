"""Counts the disk space that the processes of a node have reserved."""

import mmap

SLOT_BYTES = 24
_MODULUS = 1 << 64


class ReservationTable:
    """
    A table with one slot per process, in memory that they share.

    A slot holds three running totals modulo 2^64: the bytes ever reserved, released and refunded. Only its own
    process writes to it, so no lock is shared, and a killed process cannot block the others. That process must
    serialize its changes.

    :param descriptor: the shared memory, with :data:`SLOT_BYTES` per process. Omit it for a single process.
    :param slot: the zero-based index of this process's slot.
    """

    def __init__(self, descriptor: int = -1, slot: int = 0) -> None:
        totals = memoryview(mmap.mmap(descriptor, SLOT_BYTES if descriptor < 0 else 0)).cast("Q")
        self._reserved, self._released, self._refunded = totals[::3], totals[1::3], totals[2::3]
        self._slot = slot

    def reserve(self, count: int) -> None:
        """Add to this process's reservations."""
        self._reserved[self._slot] = (self._reserved[self._slot] + count) % _MODULUS

    def release(self, count: int) -> None:
        """Subtract from this process's reservations."""
        self._released[self._slot] = (self._released[self._slot] + count) % _MODULUS

    def refund(self, count: int) -> None:
        """Record that space which was once reserved does not stay occupied."""
        self._refunded[self._slot] = (self._refunded[self._slot] + count) % _MODULUS

    def refunded(self) -> int:
        """Return the total of all refunds."""
        return sum(self._refunded)

    def release_slot(self, slot: int) -> None:
        """Release all reservations of a process that has exited."""
        self._released[slot] = self._reserved[slot]

    def mark(self) -> int:
        """Return a value that identifies the present moment for :meth:`held_since`."""
        return sum(self._released)

    def held_since(self, mark: int) -> int:
        """Return the bytes that are reserved now, plus those that were released after ``mark``."""
        return (sum(self._reserved) - mark) % _MODULUS
