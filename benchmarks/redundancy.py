"""
Measures replicated writes on three nodes that share one disk, with default settings. Requires a git checkout.

The baseline is the last release that stored a single copy.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks.clients import send_request, upload
from benchmarks.figures import MIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.raft_cluster import raft_cluster
from benchmarks.released import released_code
from benchmarks.servers import server_of
from benchmarks.wrk import LoadGenerator
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import Daemon

SINGLE_COPY = "0828737"
_STORES = ("raft", "postgres")
_SECONDS = 2
_WRITERS = 4
_WRITES_EACH = 50
_FROZEN_SIZES = (1024, 1024, 100 * 1024, 4 * MIB)


def _start(kind: str, directory: Path, environment: dict[str, str], stack: contextlib.ExitStack) -> list[Daemon]:
    """Start three nodes with a new store, and return them with the Raft leader first."""
    if kind == "raft":
        raft, _ = stack.enter_context(raft_cluster(directory, {}, environment, is_replicated=True))
        return [raft.leader(), *raft.followers()]
    server = stack.enter_context(contextlib.closing(metadata_server(kind, durable=True)))
    server.start()
    cluster = stack.enter_context(contextlib.closing(Cluster(directory, server)))
    for node in cluster.nodes:
        node.fresh, node.environment = True, environment
    cluster.start()
    return cluster.nodes


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare small and large PUTs with those of the baseline."""
    released = {"PYTHONPATH": str(released_code(directory, SINGLE_COPY))}
    source = make_source(directory / "source", scale.large_bytes // 4)
    for kind in _STORES:
        with contextlib.ExitStack() as stack:
            new, old = (
                _start(kind, directory / f"{name}-{kind}", code, stack)[0]
                for name, code in (("new", {}), ("old", released))
            )
            small = [partial(_small_rate, LoadGenerator(node)) for node in (new, old)]
            rates = interleave_pair(scale.rounds, *small)
            yield compare(f"replicated PUT of 1 KiB, {kind}", 0.5, rates, "per s", SINGLE_COPY)
            rates = interleave_pair(scale.rounds, *(partial(_large_rate, node, source) for node in (new, old)))
            yield compare(f"replicated large PUT, {kind}", 0.4, rates, "MiB/s", SINGLE_COPY)


def _small_rate(load: LoadGenerator) -> float:
    return load.put(_SECONDS).rate


def _large_rate(node: Daemon, source: Path) -> float:
    return upload(server_of(node), f"/v1/files/large/{time.time_ns()}", source) / MIB


def measure_frozen(directory: Path, _scale: Scale) -> Iterator[Figure]:
    """Measure the latency of writes that start when a node freezes. With Raft, it is a follower or the leader."""
    for kind, frozen, name in (
        ("postgres", 2, "postgres"),
        ("raft", 2, "raft follower"),
        ("raft", 0, "raft leader"),
    ):
        with contextlib.ExitStack() as stack:
            nodes = _start(kind, directory / name.replace(" ", "-"), {}, stack)
            victim = nodes.pop(frozen)
            for number, node in enumerate(nodes):
                _write_times(node, number)  # opens the connections to the peers
            victim.stop()
            stack.callback(victim.cont)
            with ThreadPoolExecutor(_WRITERS) as threads:
                writers = [threads.submit(_write_times, nodes[each % 2], each) for each in range(_WRITERS)]
                seconds = sorted(each for writer in writers for each in writer.result())
        detail = f"median {seconds[len(seconds) // 2]:.2f} s, slowest {seconds[-1]:.2f} s, {len(seconds)} writes"
        p99 = seconds[len(seconds) * 99 // 100]
        yield Figure(f"write with a frozen node, 99th percentile, {name}", p99, 3, detail, at_most=True, unit="s")


def _write_times(node: Daemon, writer: int) -> list[float]:
    """Create and overwrite files of mixed sizes, and return the duration of each write."""
    chance, seconds = random.Random(writer), []
    for number in range(_WRITES_EACH):
        body = bytes(chance.choice(_FROZEN_SIZES))
        started = time.perf_counter()
        send_request(server_of(node), "PUT", f"/v1/files/{writer}/{number}", body)
        seconds.append(time.perf_counter() - started)
    return seconds
