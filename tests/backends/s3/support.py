"""S3 backends on a real server."""

import itertools
import os
import sys
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.backends.s3.backend import S3Backend
from callfs.backends.s3.part_memory import PartMemory
from callfs.backends.s3.settings import S3Settings
from callfs.config.secret import Secret
from tests.backends.support import start_pool
from tests.support.faulty_s3 import FaultyS3
from tests.support.s3 import S3Server, shared_server

_numbers = itertools.count()


def wall_clock() -> int:
    """The instant."""
    return time.time_ns() // 1000


def new_prefix() -> str:
    """A prefix that no other test has."""
    return f"test-{os.getpid()}-{time.time_ns()}-{next(_numbers)}/"


def settings_for(server: S3Server, prefix: str | None = None, **changes: Any) -> S3Settings:
    """What an operator would set for a server."""
    given: dict[str, Any] = {
        "bucket": server.bucket,
        "key_prefix": new_prefix() if prefix is None else prefix,
        "access_key": Secret(server.access_key),
        "secret_key": Secret(server.secret_key),
        "region": server.region,
        "endpoint": server.endpoint,
        "server_side_encryption": server.encryption,
        "timeout_seconds": 20.0,
    }
    return S3Settings(**(given | changes))


def backend_of(
    case: TestCase,
    settings: S3Settings,
    now: Callable[[], int] = wall_clock,
    random: Callable[[], float] = lambda: 0.1,
    **options: Any,
) -> S3Backend:
    """A backend, closed at the end of the test."""
    given: dict[str, Any] = {"reactor": reactor, "clock": reactor, "pool": start_pool(case), "now": now}
    given["part_memory"] = PartMemory(options.get("clock", reactor), sys.maxsize, sys.maxsize)
    backend = S3Backend(settings, random=random, **(given | options))
    case.addCleanup(backend.close)
    return backend


async def names_nothing() -> bool:
    """What a metadata store without blobs on S3 says."""
    return False


def unread_bytes(reader: Any) -> int:
    """Return the number of bytes that an S3 reader has received but not yet returned."""
    runs = {reader._run, *reader._parallel_runs} - {None}
    return sum(run._opened.body.buffered_bytes for run in runs if run._opened is not None)


def unsent_bytes(staged: Any) -> int:
    """Return the number of bytes that a staged S3 blob holds in memory, either buffered or being uploaded."""
    return int(staged._buffer.size + staged._uploader.bytes_in_flight)


class HastyClock:
    """The reactor's clock, on which pauses between attempts are over at once; what is longer takes its time."""

    def __init__(self) -> None:
        self._ahead_seconds = 0.0

    def seconds(self) -> float:
        """The reactor's time, and all pauses so far."""
        return reactor.seconds() + self._ahead_seconds  # type: ignore[attr-defined,no-any-return]

    def callLater(self, seconds: float, function: Callable[..., object], *arguments: object) -> Any:
        """See :class:`twisted.internet.interfaces.IReactorTime`."""
        is_pause = seconds <= 5
        self._ahead_seconds += seconds if is_pause else 0
        return reactor.callLater(0 if is_pause else seconds, function, *arguments)  # type: ignore[attr-defined]

    def getDelayedCalls(self) -> list[Any]:
        """See :class:`twisted.internet.interfaces.IReactorTime`."""
        return list(reactor.getDelayedCalls())  # type: ignore[attr-defined]


@pytest.mark.moto
class FaultyServer:
    """
    To be mixed, first, with trial's ``TestCase``: a server that misbehaves as the test wants.

    :ivar prefix: of the test's backends.
    """

    faulty: FaultyS3
    server: S3Server
    prefix: str
    url: str

    async def begin(self: Any, tls: Any = None) -> None:
        """Start it, with a certificate if one is given."""
        self.prefix = new_prefix()
        self.server = shared_server(own=True)
        self.faulty = FaultyS3(urlsplit(self.server.endpoint).port)
        self.url = await self.faulty.listen(tls)
        self.addCleanup(self.faulty.close)

    def settings(self, **changes: Any) -> S3Settings:
        """What an operator would set for it."""
        return settings_for(self.server, self.prefix, **({"endpoint": self.url} | changes))

    def backend(self: Any, options: dict[str, Any] | None = None, **changes: Any) -> Any:
        """A backend on it, closed before it."""
        return backend_of(self, self.settings(**changes), **(options or {}))


def make_s3(
    case: TestCase, prefix: str | None = None, now: Callable[[], int] = wall_clock, **changes: Any
) -> S3Backend:
    """A backend on the shared server, below a prefix of its own unless one is given."""
    return backend_of(case, settings_for(shared_server(), prefix, **changes), now)
