"""Compares an idle Raft cluster of three nodes with the last release: its CPU time, its writes and its failover."""

import contextlib
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from benchmarks.clients import UnexpectedResponse, send_request
from benchmarks.figures import FULL, Figure, Scale, compare
from benchmarks.raft_cluster import DEFAULT_SETTINGS, raft_cluster
from benchmarks.servers import server_of
from benchmarks.wrk import cpu_seconds, process_tree
from tests.support.daemon import Daemon
from tests.support.raftcluster import RaftCluster
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_SETTLING_SECONDS = 62
"""The time in which a new cluster finishes its first jobs and its first checkpoint."""
_PERIOD_SECONDS = 60
"""A multiple of the intervals of all frequent jobs and of the checkpoints."""
_FAILOVERS_PER_ROUND = 4


@contextlib.contextmanager
def _clusters(directory: Path) -> Iterator[list[RaftCluster]]:
    """Run a cluster of the new version and one of the release, each with some files."""
    released = {"PYTHONPATH": str(extract_release(directory))}
    with contextlib.ExitStack() as stack:
        clusters = [
            stack.enter_context(raft_cluster(directory / name, DEFAULT_SETTINGS, environment, True))[0]
            for name, environment in (("new", {}), ("old", released))
        ]
        for cluster in clusters:
            for number in range(30):
                send_request(server_of(cluster.nodes[number % 3]), "PUT", f"/v1/files/{number}", bytes(20_000))
        yield clusters


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure both clusters during the same time. Writes are those that the kernel attributes to the processes."""
    seconds = _PERIOD_SECONDS * (2 if scale is FULL else 1)
    with _clusters(directory) as clusters:
        roles = [[cluster.leader(), *cluster.followers()] for cluster in clusters]
        time.sleep(_SETTLING_SECONDS)
        before = [[_counters(node) for node in nodes] for nodes in roles]
        time.sleep(seconds)
        after = [[_counters(node) for node in nodes] for nodes in roles]
        if [cluster.leader() for cluster in clusters] != [nodes[0] for nodes in roles]:
            raise UnexpectedResponse("the leader of an idle cluster changed")
    for index, (name, unit, factor) in enumerate((("CPU", "% of a core", 100), ("writes", "MB a day", 0.0864))):
        new, old = (
            [(end[index] - start[index]) * factor / seconds for start, end in zip(*pair, strict=True)]
            for pair in zip(before, after, strict=True)
        )
        yield compare(f"{name} of an idle Raft leader", (new[:1], old[:1]), unit, PREVIOUS_RELEASE)
        yield compare(f"{name} of an idle Raft follower", (new[1:], old[1:]), unit, PREVIOUS_RELEASE)


def _counters(node: Daemon) -> tuple[float, int]:
    """Return the CPU time and the bytes written of all of a node's processes."""
    counters = [Path(f"/proc/{pid}/io").read_text() for pid in process_tree(node.pid)]
    return cpu_seconds(node.pid), sum(int(each.partition("\nwrite_bytes:")[2].split()[0]) for each in counters)


def measure_failover(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the time from freezing an idle leader until a write succeeds. Election timeouts are random."""
    with _clusters(directory) as clusters, ThreadPoolExecutor(len(clusters)) as threads:
        rounds = range(scale.rounds * _FAILOVERS_PER_ROUND)
        new, old = threads.map(lambda cluster: [_failover_seconds(cluster, each) for each in rounds], clusters)
    figure = compare("Raft failover", ([statistics.mean(new)], [statistics.mean(old)]), "s", PREVIOUS_RELEASE)
    detail = f"{figure.detail.partition(';')[0]}; means of {len(new)}, slowest {max(new):.2f} vs. {max(old):.2f} s"
    yield replace(figure, detail=detail)


def _failover_seconds(cluster: RaftCluster, number: int) -> float:
    leader, follower = cluster.leader(), cluster.followers()[0]
    time.sleep(1 + number * 0.137 % 0.6)  # the leader becomes idle, and stops at any point between two heartbeats
    leader.stop()
    started = time.perf_counter()
    send_request(server_of(follower), "PUT", f"/v1/files/after/{number}", b"inline")
    seconds = time.perf_counter() - started
    cluster.whole()
    return seconds
