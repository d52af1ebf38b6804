"""Measures the rate of writes that each take a large part of the measured time, which wrk would misjudge."""

import secrets
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from benchmarks.stateless_cluster import CONTENT
from tests.support.daemon import Daemon


@dataclass(frozen=True)
class Writer:
    """A client that creates small files in one directory, one after the other."""

    node: Daemon
    user: str
    directory: str

    def warm_up(self) -> None:
        """Create the directory and a few files, so that the node prepares its SQL statements."""
        with closing(self.node.client(self.user)) as client:
            for _ in range(2):
                client.stored(self._new_path(), CONTENT)

    def rate(self, start: float, end: float) -> float:
        """
        Write from now until ``end``, and return the files per second since ``start``.

        A request that crosses either time counts in proportion, because responses can arrive in bursts.
        """
        files = 0.0
        with closing(self.node.client(self.user, timeout_seconds=120)) as client:
            while (sent := time.monotonic()) < end:
                client.stored(self._new_path(), CONTENT)
                answered = time.monotonic()
                files += max(0.0, min(answered, end) - max(sent, start)) / (answered - sent)
        return files / (end - start)

    def _new_path(self) -> str:
        return f"{self.directory}/{secrets.token_hex(8)}"


def warm_up(writers: Iterable[Writer]) -> None:
    """Warm up several writers at a time, so that all connections of a node's pool are used."""
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(Writer.warm_up, writers))


def total_rate(writers: list[Writer], ramp_seconds: float, seconds: float) -> float:
    """Run all writers, and return their files per second during ``seconds``, which follow ``ramp_seconds``."""
    start = time.monotonic() + ramp_seconds
    with ThreadPoolExecutor(len(writers)) as threads:
        return sum(threads.map(lambda writer: writer.rate(start, start + seconds), writers))
