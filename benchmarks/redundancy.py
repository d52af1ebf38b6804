"""
Measures replicated writes on three nodes that share one disk, with default settings.

Replicating a small write adds a metadata read, a request to a peer and a second file on disk.
"""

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
from benchmarks.servers import server_of
from benchmarks.wrk import LoadGenerator
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import Daemon

_STORES = ("raft", "postgres")
_SECONDS = 2
_WRITERS = 4
_WRITES_EACH = 50
_FROZEN_SIZES = (1024, 1024, 100 * 1024, 4 * MIB)


def _start(kind: str, directory: Path, stack: contextlib.ExitStack) -> list[Daemon]:
    """Start three nodes with a new store, and return them with the Raft leader first."""
    if kind == "raft":
        raft, _ = stack.enter_context(raft_cluster(directory, {}, {}, is_replicated=True))
        return [raft.leader(), *raft.followers()]
    server = stack.enter_context(contextlib.closing(metadata_server(kind, durable=True)))
    server.start()
    cluster = stack.enter_context(contextlib.closing(Cluster(directory, server)))
    for node in cluster.nodes:
        node.fresh = True
    cluster.start()
    return cluster.nodes


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare small and large PUTs with those of a cluster that keeps one copy."""
    source = make_source(directory / "source", scale.large_bytes // 4)
    for kind in _STORES:
        with contextlib.ExitStack() as stack:
            nodes = [_start(kind, directory / f"{name}-{kind}", stack)[0] for name in ("replicated", "single")]
            nodes[1].keep_single_copies()
            small = [partial(_small_rate, LoadGenerator(node)) for node in nodes]
            rates = interleave_pair(scale.rounds, *small)
            yield compare(f"replicated PUT of 1 KiB, {kind}", rates, "per s", "one copy")
            rates = interleave_pair(scale.rounds, *(partial(_large_rate, node, source) for node in nodes))
            yield compare(f"replicated large PUT, {kind}", rates, "MiB/s", "one copy")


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
            nodes = _start(kind, directory / name.replace(" ", "-"), stack)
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
        yield Figure(f"write with a frozen node, 99th percentile, {name}", p99, detail, unit="s")


def _write_times(node: Daemon, writer: int) -> list[float]:
    """Create and overwrite files of mixed sizes, and return the duration of each write."""
    chance, seconds = random.Random(writer), []
    for number in range(_WRITES_EACH):
        body = bytes(chance.choice(_FROZEN_SIZES))
        started = time.perf_counter()
        send_request(server_of(node), "PUT", f"/v1/files/{writer}/{number}", body)
        seconds.append(time.perf_counter() - started)
    return seconds
