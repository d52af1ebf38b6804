"""
Measures renaming and removing large directories: ``python -m benchmarks.trees [sqlite|postgres|redis] [FILES]``.

Prints the time of each operation for a directory with FILES files (500,000 by default), compared with a directory
with 10. Then prints the latency of single creations while the removed directory is being purged, compared with an
idle store. The store is created under ``TMPDIR``, which should be on a disk.
"""

from __future__ import annotations

import secrets
import shutil
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from statistics import median, quantiles
from types import MappingProxyType
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from benchmarks.stores import create_command, direct_creator
from callfs.fs.maintenance.janitor import Janitor
from callfs.fs.settings import JanitorSettings
from callfs.metadata.commands import Move, Remove
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import Principal
from callfs.redis.access import RedisAccess
from callfs.telemetry.metrics import Metrics
from tests.support.postgres import running
from tests.support.redis import DURABLE, RedisServer

SMALL = 10
FILES_PER_DIRECTORY = 1_000
ROUNDS = 20
CREATES = 400
ALICE = Principal("alice")


def now() -> int:
    """Return the current timestamp in microseconds."""
    return time.time_ns() // 1000


async def fill(store: IMetadataStore, directory: str, count: int) -> None:
    """Create ``count`` files in a tree, with ``FILES_PER_DIRECTORY`` in each subdirectory."""
    create = direct_creator(store)
    for start in range(0, count, FILES_PER_DIRECTORY):
        names = range(start, min(start + FILES_PER_DIRECTORY, count))
        await gatherResults([create(f"{directory}/{start // FILES_PER_DIRECTORY}/{name}") for name in names])


async def rename(store: IMetadataStore, directory: str) -> float:
    """Return the median duration of a rename."""
    seconds = []
    for number in range(ROUNDS):
        names = (directory, f"{directory}-moved") if number % 2 == 0 else (f"{directory}-moved", directory)
        move = Move(
            at=now(), principal=ALICE, source=names[0], destination=names[1], parent_ids=(), garbage_not_before_at=0
        )
        started = time.perf_counter()
        await store.apply(move)
        seconds.append(time.perf_counter() - started)
    return median(seconds)


async def remove(store: IMetadataStore, directory: str) -> float:
    """Return the duration of a recursive removal."""
    command = Remove(at=now(), principal=ALICE, path=directory, garbage_not_before_at=now(), recursive=True)
    started = time.perf_counter()
    await store.apply(command)
    return time.perf_counter() - started


async def creates(store: IMetadataStore, directory: str, count: int) -> list[float]:
    """Create files one at a time and return the duration of each creation."""
    seconds = []
    for number in range(count):
        command = create_command(f"/{directory}/{number}", secrets.token_bytes)
        started = time.perf_counter()
        await store.apply(command)
        seconds.append(time.perf_counter() - started)
    return seconds


def p99(seconds: list[float]) -> float:
    """Return the 99th percentile."""
    return quantiles(seconds, n=100)[-1]


@asynccontextmanager
async def opened(store: IMetadataStore) -> AsyncIterator[IMetadataStore]:
    """Keep the store open for the duration of the ``async with`` block."""
    try:
        await store.open()
        yield store
    finally:
        await store.close()


@asynccontextmanager
async def sqlite(reactor: Any) -> AsyncIterator[IMetadataStore]:
    """Yield a SQLite store in a new file."""
    directory = Path(tempfile.mkdtemp(prefix="callfs-benchmark-"))
    pool = ThreadPool(0, 4)
    pool.start()
    store = SqliteStore(
        directory / "callfs.sqlite3",
        reactor=reactor,
        pool=pool,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=60,
    )
    try:
        async with opened(store):
            yield store
    finally:
        pool.stop()
        shutil.rmtree(directory)


@asynccontextmanager
async def postgres(reactor: Any) -> AsyncIterator[IMetadataStore]:
    """Yield a PostgreSQL store on a dedicated server."""
    with running(durable=True, autovacuum=True, shared_buffers="128MB") as server:
        store = PostgresStore(
            server.new_schema(),
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=60,
            pool_size=8,
        )
        async with opened(store):
            yield store


@asynccontextmanager
async def redis(reactor: Any) -> AsyncIterator[IMetadataStore]:
    """Yield a Redis store on a dedicated server."""
    server = RedisServer(**DURABLE).start()
    store = RedisStore(
        RedisAccess(server.address),
        reactor=reactor,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=60,
        pool_size=8,
    )
    try:
        async with opened(store):
            yield store
    finally:
        server.stop()


STORES: Mapping[str, Callable[[Any], AbstractAsyncContextManager[IMetadataStore]]] = MappingProxyType(
    {"sqlite": sqlite, "postgres": postgres, "redis": redis}
)


async def main(reactor: Any, name: str = "sqlite", files: str = "500000") -> None:
    """Run the benchmark on the named store. This is the entry point for ``react``."""
    async with STORES[name](reactor) as store:
        await measure(store, reactor, int(files))


async def measure(store: IMetadataStore, reactor: Any, files: int) -> None:
    """Fill a store, run all measurements and print the results."""
    janitor = Janitor(
        metadata=store,
        backends={},
        settings=JanitorSettings(instance_id="node-1"),
        now=now,
        clock=reactor,
        metrics=Metrics(),
    )
    try:
        await fill(store, "/large", files)
        for number in range(ROUNDS):
            await fill(store, f"/small{number}", SMALL)
        large, small = await rename(store, "/large"), await rename(store, "/small0")
        print(f"rename: {large * 1e3:.2f} vs. {small * 1e3:.2f} ms   ratio {large / small:.2f} (at most 1.5)")
        idle_p99 = p99(await creates(store, "alone", CREATES))
        small = median([await remove(store, f"/small{number}") for number in range(ROUNDS)])
        large = await remove(store, "/large")
        print(f"removal: {large * 1e3:.2f} vs. {small * 1e3:.2f} ms   ratio {large / small:.2f} (at most 1.5)")
        janitor.startService()
        started, during_purge = time.perf_counter(), []
        while (await store.statistics()).files > len(during_purge) + CREATES:
            during_purge += await creates(store, f"beside{len(during_purge)}", CREATES)
        seconds = time.perf_counter() - started
        print(
            f"creations during the purge, 99th percentile: {p99(during_purge) * 1e3:.1f} vs. {idle_p99 * 1e3:.1f} "
            f"ms   ratio {p99(during_purge) / idle_p99:.2f} (at most 3); purged after {seconds:.0f} s (at most "
            "600)"
        )
    finally:
        await janitor.stopService()


if __name__ == "__main__":
    react(lambda reactor, *arguments: Deferred.fromCoroutine(main(reactor, *arguments)), sys.argv[1:])
