"""Measures the read cache with MinIO at a distance of 40 ms, beside a node without it and the node's own disk."""

import contextlib
import itertools
import os
import random
import shutil
import socket
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse, download, request_rate
from benchmarks.figures import MIB, Figure, Scale, compare, interleave_pair
from benchmarks.servers import USER, Server, daemon
from benchmarks.subjects import MINIO_KEY, Subject, minio, public_bucket
from benchmarks.wrk import get_rate
from tests.support.counting_proxies import BucketProxy
from tests.support.slow_link import slow_link

_LATENCY_SECONDS = 0.04
_SMALL_BYTES = 100 * 1024
_SMALL_NAMES = [f"small-{number}" for number in range(1200)]
_LARGE_BYTES = 64 * MIB
_DOWNLOADS = 8

_VIDEO_BYTES = 256 * MIB
_VIEWERS = 20
_SEEKS = 10
_WATCHED_BYTES = (MIB // 2, 4 * MIB)
"""The range of the amounts that a viewer reads before it seeks again."""


@dataclass(frozen=True)
class _Node:
    """A node that stores ``/s3`` in the bucket, and ``/localfs`` on its disk."""

    server: Server
    key: str
    cache: Path

    def subject(self, backend: str) -> Subject:
        return Subject(self.server.port, f"/v1/files/{backend}", None, {"Authorization": f"Bearer {self.key}"})

    def store(self, backend: str, names: list[str], size: int) -> None:
        self.subject(backend).store([f"{name}?backend={backend}" for name in names], os.urandom(size))

    def empty_cache(self) -> None:
        time.sleep(0.2)  # until the last blocks are written
        shutil.rmtree(self.cache, ignore_errors=True)


@contextlib.contextmanager
def _node(directory: Path, endpoint: str, has_cache: bool) -> Iterator[_Node]:
    cache = directory.with_name(f"{directory.name}-cache")
    backend = {
        "s3_bucket_name": "bucket",
        "s3_key_prefix": f"{directory.name}/",
        "s3_endpoint": endpoint,
        "s3_access_key": USER,
        "s3_secret_key": MINIO_KEY,
    }
    settings = {"backend": backend | ({"s3_cache_path": str(cache)} if has_cache else {})}
    with daemon(directory, settings) as (node, server):
        yield _Node(server, node.keys[USER], cache)


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure first and repeated downloads, and the traffic of a video."""
    with contextlib.ExitStack() as stack:
        _, bucket = stack.enter_context(minio(directory / "minio"))
        public_bucket(Subject(bucket.port))
        proxy = stack.enter_context(contextlib.closing(BucketProxy(bucket.port)))
        cached = stack.enter_context(_node(directory / "cached", proxy.endpoint, has_cache=True))
        plain = stack.enter_context(_node(directory / "plain", proxy.endpoint, has_cache=False))
        for node, backend in ((cached, "s3"), (cached, "localfs"), (plain, "s3")):
            node.store(backend, _SMALL_NAMES, _SMALL_BYTES)
            node.store(backend, ["large"], _LARGE_BYTES)
        for node in (cached, plain):
            node.store("s3", ["video"], _VIDEO_BYTES)
        proxy.delay_seconds = _LATENCY_SECONDS
        yield from _first_reads(cached, plain, scale)
        yield from _repeated_reads(cached, proxy, scale)
        cached.empty_cache()
        ours, theirs = (_video_traffic(node, proxy) for node in (cached, plain))
        detail = f"{_VIEWERS} viewers seek {_SEEKS} times each; {theirs:.2f} without the cache"
        yield Figure("bucket traffic of a video, relative to its size", ours, detail)
        yield _first_read_over_link(directory, bucket.port, scale)


def _first_reads(cached: _Node, plain: _Node, scale: Scale) -> Iterator[Figure]:
    def small(node: _Node) -> float:
        node.empty_cache()
        requests = (node.server.head("GET", f"/v1/files/s3/{name}") for name in _SMALL_NAMES)
        return request_rate(node.server, requests, 1.0)  # 32 connections cannot exhaust the names in that time

    for name, unit, rate in (("100 KiB", "requests/s", small), ("64 MiB", "MiB/s", _first_large_read)):
        rates = interleave_pair(scale.load_rounds, partial(rate, cached), partial(rate, plain))
        yield compare(f"first GET of {name}", rates, unit, "no cache")


def _first_large_read(node: _Node) -> float:
    node.empty_cache()
    return download(node.server, "/v1/files/s3/large", _LARGE_BYTES) / MIB


def _first_read_over_link(directory: Path, bucket_port: int, scale: Scale) -> Figure:
    """Measure with a limited bandwidth. With latency alone, the cores of a small machine are the limit."""
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(slow_link(bucket_port, round(1000 * _LATENCY_SECONDS), megabits=1000))
        endpoint = f"http://127.0.0.1:{port}"
        cached = stack.enter_context(_node(directory / "far-cached", endpoint, has_cache=True))
        plain = stack.enter_context(_node(directory / "far-plain", endpoint, has_cache=False))
        for node in (cached, plain):
            node.store("s3", ["large"], _LARGE_BYTES)
        rates = interleave_pair(scale.rounds, partial(_first_large_read, cached), partial(_first_large_read, plain))
    return compare("first GET of 64 MiB at 1 Gbit/s", rates, "MiB/s", "no cache")


def _repeated_reads(node: _Node, proxy: BucketProxy, scale: Scale) -> Iterator[Figure]:
    def small(backend: str) -> float:
        return get_rate(node.subject(backend), _SMALL_NAMES, 1)

    def large(backend: str) -> float:
        rates = [download(node.server, f"/v1/files/{backend}/large", _LARGE_BYTES) for _ in range(_DOWNLOADS)]
        return statistics.harmonic_mean(rates) / MIB

    with ThreadPoolExecutor(32) as threads:
        list(threads.map(lambda name: download(node.server, f"/v1/files/s3/{name}", 1), [*_SMALL_NAMES, "large"]))
    proxy.wait_until_quiet()
    measures: dict[tuple[str, str], Callable[[str], float]] = {
        ("100 KiB", "requests/s"): small,
        ("64 MiB", "MiB/s"): large,
    }
    with proxy.recording() as requests:
        for (name, unit), rate in measures.items():
            rates = interleave_pair(scale.load_rounds, partial(rate, "s3"), partial(rate, "localfs"))
            yield compare(f"cached GET of {name}", rates, unit, "own disk")
    count = sum(request.is_for_content and request.kind == "GET" for request in requests)
    yield Figure("requests to the bucket for cached GETs", count, "in all rounds", "requests")


def _video_traffic(node: _Node, proxy: BucketProxy) -> float:
    """Return the bytes that the bucket sends while viewers start a video and seek in it, relative to its size."""

    def view(viewer: int) -> None:
        chosen = random.Random(viewer)
        for start in itertools.chain([0], (chosen.randrange(_VIDEO_BYTES) for _ in range(_SEEKS))):
            _watch(node.server, start, min(chosen.randrange(*_WATCHED_BYTES), _VIDEO_BYTES - start))

    with proxy.recording() as requests, ThreadPoolExecutor(_VIEWERS) as threads:
        list(threads.map(view, range(_VIEWERS)))
        proxy.wait_until_quiet()
    return sum(request.received_bytes for request in requests) / _VIDEO_BYTES


def _watch(server: Server, start: int, length: int) -> None:
    """Request all the rest of the video and leave early, as a browser does."""
    with server.connect() as connection:
        connection.sendall(server.head("GET", "/v1/files/s3/video", f"Range: bytes={start}-\r\n"))
        received = connection.recv(length, socket.MSG_WAITALL)
    if not received.startswith(b"HTTP/1.1 206"[:length]):
        raise UnexpectedResponse(f"GET of the video from {start}: {received[:200]!r}")
