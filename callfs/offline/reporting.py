"""How an offline operation reports its results."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

from callfs.runtime.quantities import count_text, size_text


class CommandFailed(Exception):
    """A command failed. The message gives the cause and the remedy."""


class Reporter:
    """The receiver of an operation's messages. This base class discards them. Any thread may call it."""

    def say(self, message: str) -> None:
        """Report a result."""

    def warn(self, message: str) -> None:
        """Report a problem."""

    @contextmanager
    def progress(self, label: str, total: int | None) -> Iterator[Callable[[int], None]]:
        """Provide a function that takes the number of steps completed since its last call."""
        yield lambda _count: None


SILENT = Reporter()


class Environment(NamedTuple):
    """
    The services that an operation on a store gets from its caller.

    :param in_thread: calls a blocking function.
    :param now: returns the current wall-clock timestamp.
    """

    in_thread: Callable[..., Awaitable[Any]]
    now: Callable[[], int]
    report: Reporter = SILENT


@dataclass
class Total:
    """A number of files or blobs, and their combined size in bytes."""

    noun: str
    count: int = 0
    size: int = 0

    def add(self, size: int) -> None:
        """Count one more."""
        self.count += 1
        self.size += size

    def __str__(self) -> str:
        return f"{count_text(self.count, self.noun)} ({size_text(self.size)})"
