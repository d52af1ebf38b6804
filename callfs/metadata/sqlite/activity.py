"""Detects whether a database may have changed, without querying it."""

from __future__ import annotations

import mmap
from types import TracebackType

COUNTER_BYTES = 8


class WriterActivity:
    """
    A sequence counter that the database's single writer increments before and after each commit.

    The counter is odd during a commit and never repeats a value. If a reader sees the same even value as at its
    last query, nothing has been committed since and no commit is about to become visible.

    :param descriptor: the memory that the node's processes share, of :data:`COUNTER_BYTES`. The caller may close it
        afterwards. Omit it for a single process.
    """

    def __init__(self, descriptor: int = -1) -> None:
        self._counter = memoryview(mmap.mmap(descriptor, COUNTER_BYTES)).cast("Q")

    def __enter__(self) -> None:
        """Mark the start of a commit. Called on the writer thread."""
        self._counter[0] += 1

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Mark the end of a commit, whether or not it succeeded."""
        self._counter[0] += 1

    def idle_sequence(self) -> int | None:
        """Return the counter, or ``None`` while a commit is in progress."""
        counter = self._counter[0]
        return None if counter % 2 else counter
