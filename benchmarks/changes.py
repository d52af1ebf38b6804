"""Measures how quickly the change feed delivers a change to a reader on another node."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale
from callfs.client import Client
from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon
from tests.support.raftcluster import running_raft_cluster


def measure_latency(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the time from sending a PUT to one node until a waiting reader on another node has the change."""
    for kind in ("raft", "postgres", "redis"):
        (directory / kind).mkdir()
        start = (
            running_raft_cluster if kind == "raft" else partial(running_cluster, kind=kind, nodes=2, durable=True)
        )
        with start(directory / kind) as cluster:
            delays = sorted(_delays(*cluster.nodes[:2], 20 * scale.load_rounds))
        detail = f"median {delays[len(delays) // 2]:.0f} ms, {len(delays)} changes"
        p99 = delays[len(delays) * 99 // 100]
        yield Figure(f"change to another node, 99th percentile, {kind}", p99, detail, unit="ms")


def _delays(writing: Daemon, reading: Daemon, count: int) -> Iterator[float]:
    """Write at an interval that is unrelated to the readers' polling, and yield each delay in milliseconds."""
    with (
        Client(writing.origin, writing.keys["alice"]) as writer,
        Client(reading.origin, reading.keys["alice"]) as reader,
        ThreadPoolExecutor(1) as thread,
    ):
        watch = reader.watch("/")
        arrivals = thread.submit(lambda: [time.perf_counter() for _ in zip(range(count), watch, strict=False)])
        sent = []
        for number in range(count):
            time.sleep(0.037)
            sent.append(time.perf_counter())
            writer.write(f"/{number}", bytes(1024))
        yield from (1e3 * (arrived - started) for started, arrived in zip(sent, arrivals.result(), strict=True))
