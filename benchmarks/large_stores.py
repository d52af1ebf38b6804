"""Compares the cost of requests in a store with millions of files and in one with 10,000. Lower is better."""

import contextlib
import itertools
import os
import random
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from urllib.parse import quote

from benchmarks.clients import UnexpectedResponse, request_rate, send_request
from benchmarks.datasets import store_factory
from benchmarks.figures import FULL, MIB, Figure, Scale, compare, interleave_pair
from benchmarks.populate import (
    LARGE_DIRECTORY_FILES,
    OWNER,
    PROJECT_FILES,
    TOP,
    content_of,
    directory_of,
    path_of,
    populate,
)
from benchmarks.s3_api import S3Server
from benchmarks.servers import daemon, server_of
from benchmarks.subjects import NEW_CONFIGURATION, WITHOUT_SCRUB
from benchmarks.wrk import cpu_seconds
from tests.support.daemon import Daemon, merged
from tests.support.s3_api import s3_address, s3_settings
from tests.support.waiting import eventually

_FILES = {"sqlite": 10_000_000, "postgres": 2_000_000}
_QUICK_DIVISOR = 50
_BASELINE_FILES = 10_000
_SECONDS = 0.4
_PREPARED_REQUESTS = 6000
_PAGES_PER_ROUND = 5
_CONTENT = b"x" * 1024
_SETTINGS = merged(NEW_CONFIGURATION, WITHOUT_SCRUB)


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure SQLite and PostgreSQL. The full size needs about 7 GB of disk space, and as much page cache."""
    for kind, files in _FILES.items():
        yield from _measure(directory, kind, files if scale is FULL else files // _QUICK_DIVISOR, scale)


def _measure(directory: Path, kind: str, files: int, scale: Scale) -> Iterator[Figure]:
    with contextlib.ExitStack() as stack:
        stores = []
        for count in (files, _BASELINE_FILES):
            # Each store has its own database server, so that the large one cannot evict the other from a cache.
            (home := directory / f"{kind}-{count}").mkdir()
            factory = stack.enter_context(store_factory(kind, home))
            settings = s3_settings({**_SETTINGS, "metadata_store": factory.new()})
            node, _ = stack.enter_context(daemon(home / "node", settings))
            populate(node, count)
            stores.append(_Store(node, count, factory.size_bytes(settings["metadata_store"])))
        large, small = stores
        label, baseline = f"{files:,} files, {kind}", f"{_BASELINE_FILES:,} files"
        content = statistics.fmean(len(content_of(large.random_path())) for _ in range(10_000))
        detail = f"without {content:.0f} bytes of inline content; {large.size / 1e9:.2f} GB in all"
        yield Figure(f"metadata per file, {label}", large.size / files - content, detail, unit="bytes")
        seconds = [store.start() for store in stores]
        yield Figure(f"start, {label}", seconds[0], f"{seconds[1]:.1f} s with {baseline}", unit="s")
        costs: dict[str, Callable[[_Store], float]] = {
            "GET": _Store.get,
            "REST listing page": _Store.list_directory,
            "S3 listing page": _Store.list_keys,
            "PUT": _Store.put,  # last, because it adds files
        }
        if kind == "sqlite":
            times = interleave_pair(scale.rounds, large.get_uncached, small.get)
            yield compare(f"time per GET from outside the page cache, {label}", times, "us", baseline)
        for name, cost in costs.items():
            large.fill_page_cache(), small.fill_page_cache()
            cost(large), cost(small)
            times = interleave_pair(2 * scale.rounds, partial(cost, large), partial(cost, small))
            yield compare(f"time per {name}, {label}", times, "us", baseline)


class _Store:
    """A daemon with a filled store. The methods return microseconds per request, for random files."""

    def __init__(self, node: Daemon, files: int, size: int) -> None:
        self.size = size
        self._node = node
        self._files = files
        self._database = Path(node.settings["metadata_store"]["sqlite_path"])
        self._rest = server_of(node)
        self._s3 = S3Server(s3_address(node)[1], node.keys[OWNER])
        self._numbers = itertools.count()

    def start(self) -> float:
        """Return the seconds until the daemon has served a file. Then wait for the jobs that run at its start."""
        path, started = self.random_path(), time.perf_counter()
        self._node.start()
        if send_request(self._rest, "GET", f"/v1/files{quote(path)}") != content_of(path):
            raise UnexpectedResponse(f"{path} has the wrong content")
        seconds = time.perf_counter() - started
        eventually(self._is_idle, within_seconds=120, what="an idle daemon")
        return seconds

    def _is_idle(self) -> bool:
        before = cpu_seconds(self._node.pid)
        time.sleep(1)
        return cpu_seconds(self._node.pid) - before < 0.05

    def random_path(self) -> str:
        return path_of(random.randrange(self._files))

    def _load(self, request: Callable[[], bytes]) -> float:
        prepared = [request() for _ in range(_PREPARED_REQUESTS)]
        return 1e6 / request_rate(self._rest, itertools.chain(prepared, iter(request, None)), _SECONDS)

    def get(self) -> float:
        return self._load(lambda: self._rest.head("GET", f"/v1/files{quote(self.random_path())}"))

    def get_uncached(self) -> float:
        with self._database.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return self.get()

    def fill_page_cache(self) -> None:
        """Read an SQLite database. Some virtual machines evict idle pages even while memory is free."""
        if self._database.is_file():
            with self._database.open("rb", buffering=0) as file:
                while file.read(MIB):
                    pass

    def put(self) -> float:
        """Create files in random directories, which changes the most pages of the database."""

        def request() -> bytes:
            target = f"/v1/files{quote(self.random_path())}.{next(self._numbers)}"
            return self._rest.head("PUT", target, f"Content-Length: {len(_CONTENT)}\r\n") + _CONTENT

        return self._load(request)

    def list_directory(self) -> float:
        def page(directory: str) -> int:
            return send_request(self._rest, "GET", f"/v1/directories{quote(directory)}").count(b'"name":')

        return self._pages(page)

    def list_keys(self) -> float:
        def page(directory: str) -> int:
            target = f"{TOP}?list-type=2&start-after={quote(directory.removeprefix(f'{TOP}/'), safe='')}"
            return send_request(self._s3, "GET", target).count(b"<Key>")

        return self._pages(page)

    def _pages(self, count_entries: Callable[[str], int]) -> float:
        started = time.perf_counter()
        for _ in range(_PAGES_PER_ROUND):
            directory = directory_of(random.randrange(0, self._files, PROJECT_FILES))
            if (count := count_entries(directory)) != LARGE_DIRECTORY_FILES:
                raise UnexpectedResponse(f"the page of {directory} has {count} entries")
        return 1e6 * (time.perf_counter() - started) / _PAGES_PER_ROUND
