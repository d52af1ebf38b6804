"""Detects whether a database may have changed, without querying it."""

from __future__ import annotations

import mmap
import os
from types import TracebackType

_NUMBER_BYTES = 8


class WriterActivity:
    """
    A sequence counter that the database's single writer increments before and after each commit.

    The counter is odd during a commit and never repeats a value. If a reader sees the same even value as at its
    last query, nothing has been committed since and no commit is about to become visible.

    :param descriptor: the file descriptor of the memory shared by the node's processes; see :func:`shared_memory`.
        Omit it for a single process.
    """

    def __init__(self, descriptor: int = -1) -> None:
        self._number = memoryview(mmap.mmap(descriptor, _NUMBER_BYTES)).cast("Q")

    def __enter__(self) -> None:
        """Mark the start of a commit. Called on the writer thread."""
        self._number[0] += 1

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Mark the end of a commit, whether or not it succeeded."""
        self._number[0] += 1

    def at_rest(self) -> int | None:
        """Return the counter, or ``None`` while a commit is in progress."""
        number = self._number[0]
        return None if number % 2 else number


def shared_memory() -> int:
    """Create the shared memory for a multi-process node and return its close-on-exec file descriptor."""
    descriptor = os.memfd_create("callfs-activity", os.MFD_CLOEXEC)
    os.ftruncate(descriptor, _NUMBER_BYTES)
    return descriptor
