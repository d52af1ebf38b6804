"""Measures how long a three-node cluster of the last release takes to serve again after an upgrade."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from benchmarks.figures import Figure, Scale
from benchmarks.raft_cluster import DEFAULT_SETTINGS
from benchmarks.wrk import LoadGenerator
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import Daemon
from tests.support.raftcluster import RaftCluster
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.waiting import eventually

_LOAD_SECONDS = 5
_PATIENCE_SECONDS = 120


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a start of all nodes with the new version to one with the old, until a write succeeds."""
    code = extract_release(directory)
    for kind in ("raft", "postgres"):
        with ExitStack() as stack:
            cluster = _old_cluster(kind, directory / kind, code, stack)
            files = _fill(cluster.nodes[0], scale.directory_entries)
            restart = _seconds_to_serve(cluster)
            for node in cluster.nodes:
                del node.environment["PYTHONPATH"]
            upgrade = _seconds_to_serve(cluster)
        detail = f"{upgrade:.1f} vs. {restart:.1f} s (a restart of {PREVIOUS_RELEASE}); {files:,} files"
        yield Figure(f"time to serve after an upgrade, {kind}", upgrade / restart, detail)


def _old_cluster(kind: str, directory: Path, code: Path, stack: ExitStack) -> Cluster:
    settings = DEFAULT_SETTINGS | {"limits": ROOMY_LIMITS}
    if kind == "raft":
        cluster: Cluster = RaftCluster(directory, settings)
    else:
        server = metadata_server(kind, durable=True)
        stack.callback(server.close)
        server.start()
        cluster = Cluster(directory, server, settings)
    stack.callback(cluster.close)
    for node in cluster.nodes:
        node.fresh, node.environment = True, {"PYTHONPATH": str(code)}
    cluster.start()
    cluster.nodes[0].keep_single_copies()
    return cluster


def _fill(node: Daemon, wanted: int) -> int:
    """Write at least this many files of 1 KiB, and return their number."""
    load, files = LoadGenerator(node), 0
    while files < wanted:
        files += round(load.put(_LOAD_SECONDS).rate * _LOAD_SECONDS)
    return files


def _seconds_to_serve(cluster: Cluster) -> float:
    """Stop all nodes, and return the time from their start to the first successful write on any of them."""
    for node in cluster.nodes:
        node.terminate()
    started = time.monotonic()
    for node in cluster.nodes:
        node.launch()
    eventually(lambda: any(map(_accepts_a_write, cluster.nodes)), within_seconds=_PATIENCE_SECONDS)
    seconds = time.monotonic() - started
    for node in cluster.nodes:
        node.wait_ready(_PATIENCE_SECONDS)
    return seconds


def _accepts_a_write(node: Daemon) -> bool:
    with suppress(OSError, EOFError):
        return node.client().put("/probe", b"probe").status in (200, 201)
    return False
