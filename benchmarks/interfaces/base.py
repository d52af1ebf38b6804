"""The operations that the interfaces have in common, and their timing."""

import contextlib
import hashlib
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.sftp_servers import Cost
from benchmarks.wrk import cpu_seconds
from tests.support.daemon import Daemon

OPERATIONS = ("store", "read", "list", "copy", "delete")


@dataclass(frozen=True)
class Files:
    """
    Files with random content.

    :param directory: the local directory that contains them and nothing else.
    :param contents: their contents, by name.
    """

    directory: Path
    contents: dict[str, bytes]

    @classmethod
    def create(cls, directory: Path, count: int, size: int) -> Files:
        """Write the files to a new directory."""
        directory.mkdir()
        contents = {f"{number:05}.bin": os.urandom(size) for number in range(count)}
        for name, content in contents.items():
            (directory / name).write_bytes(content)
        return cls(directory, contents)

    @cached_property
    def digests(self) -> dict[str, bytes]:
        """The SHA-256 digests, by name."""
        return {name: hashlib.sha256(content).digest() for name, content in self.contents.items()}

    def check_contents(self, contents: Iterable[bytes]) -> None:
        """Raise :class:`UnexpectedResponse` unless these are the files' contents, in order."""
        if list(contents) != list(self.contents.values()):
            raise UnexpectedResponse("the content differs from what was stored")

    def check_names(self, names: Iterable[str]) -> None:
        """Raise :class:`UnexpectedResponse` unless these are the files' names or paths."""
        if sorted(name.rpartition("/")[2] for name in names) != list(self.contents):
            raise UnexpectedResponse("the names differ from what was stored")


class Stopwatch:
    """
    The timer of an operation's requests. Their preparation and verification are left out.

    :param pids: the processes whose CPU time counts, with their descendants.
    :ivar cost: that of the last block.
    """

    def __init__(self, pids: Sequence[int]) -> None:
        self.cost = Cost(0, 0)
        self._pids = pids

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Time a block."""
        cpu_before, started = sum(map(cpu_seconds, self._pids)), time.perf_counter()
        yield
        self.cost = Cost(time.perf_counter() - started, sum(map(cpu_seconds, self._pids)) - cpu_before)


class Interface(contextlib.ExitStack):
    """
    A client of one interface, which is closed like any exit stack.

    A subclass has a method for each of the :data:`OPERATIONS` that its interface offers. The method takes the
    :class:`Files` and an existing directory on the server, and runs the stopwatch once. ``copy`` copies each file
    to the existing directory ``<directory>-copy``. ``read`` and ``list`` verify what they receive.
    """

    def __init__(self, node: Daemon, stopwatch: Stopwatch) -> None:
        super().__init__()
        self.node = node
        self.stopwatch = stopwatch

    def offers(self, operation: str) -> bool:
        """Return whether the interface has an operation."""
        return hasattr(self, operation)

    def run(self, operation: str, files: Files, directory: str) -> Cost:
        """Run an operation, and return its cost."""
        method: Callable[[Files, str], None] = getattr(self, operation)
        method(files, directory)
        return self.stopwatch.cost
