"""
Compares the current version with the released one.

Measures large files with one and two workers, and small files on three Raft nodes. Requires a git checkout. Large
files are transferred over plain sockets because ``wrk`` would hold the whole body in memory.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.clients import download, send_request, upload
from benchmarks.figures import GIB, Figure, Scale, compare, interleave
from benchmarks.large import make_source
from benchmarks.raft_cluster import INLINE, LoadedCluster, raft_cluster
from benchmarks.released import released_code
from benchmarks.servers import Server, daemon
from benchmarks.wrk import LoadGenerator, Run
from tests.support.raftcluster import RaftCluster

_TARGET = "/v1/files/big"
_RELEASED = "released version"


def measure_large(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Upload a large file to an unused path, then download it, one transfer at a time."""
    released = {"PYTHONPATH": str(released_code(directory))}
    source = make_source(directory / "source", scale.large_bytes)
    with contextlib.ExitStack() as stack:

        def start_daemon(name: str, workers: int, environment: dict[str, str] | None = None) -> Server:
            settings = {} if environment else {"server": {"workers": workers}}
            return stack.enter_context(daemon(directory / name, settings, environment))[1]

        servers = {0: start_daemon("old", 1, released), 1: start_daemon("one", 1), 2: start_daemon("two", 2)}
        for server in servers.values():
            upload(server, _TARGET, source)

        def put(server: Server) -> float:
            send_request(server, "DELETE", _TARGET)
            os.sync()
            return upload(server, _TARGET, source) / GIB

        def get(server: Server) -> float:
            return download(server, _TARGET, scale.large_bytes) / GIB

        for direction, transfer in (("upload", put), ("download", get)):
            rates = interleave(scale.rounds, {each: partial(transfer, server) for each, server in servers.items()})
            for workers, processes in ((1, "one process"), (2, "2 workers")):
                name = f"one large {direction}, {processes}"
                yield compare(name, 1.0, (rates[workers], rates[0]), "GiB/s", _RELEASED)


def measure_raft(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Measure 1 KiB PUTs on the leader and on a follower.

    The content is stored on disk first, then inline in the metadata, which is replicated to all three nodes.
    """
    seconds = max(1, round(2 * scale.load_seconds))
    released = {"PYTHONPATH": str(released_code(directory))}
    with raft_cluster(directory / "old", {}, released) as old:
        variants = {"": {}, ", 2 workers": {"server": {"workers": 2}}, " stored inline": INLINE}
        for number, (variant, settings) in enumerate(variants.items()):
            with raft_cluster(directory / f"new{number}", settings, {}) as new:
                yield from _raft_puts(variant, new, old, scale.rounds, seconds)


def _raft_puts(
    variant: str,
    new: LoadedCluster,
    old: LoadedCluster,
    rounds: int,
    seconds: int,
) -> Iterator[Figure]:
    def at_leader(cluster: RaftCluster, loads: Mapping[str, LoadGenerator]) -> Run:
        return loads[cluster.leader().host].put(seconds)

    def at_follower(cluster: RaftCluster, loads: Mapping[str, LoadGenerator]) -> Run:
        return loads[cluster.followers()[0].host].put(seconds)

    roles: dict[str, Callable[[RaftCluster, Mapping[str, LoadGenerator]], Run]] = {
        "Raft leader": at_leader,
        "Raft follower": at_follower,
    }
    for role, put in roles.items():
        runs = interleave(rounds, {"new": partial(put, *new), "old": partial(put, *old)})
        rates = [run.rate for run in runs["new"]], [run.rate for run in runs["old"]]
        p99 = [run.p99_ms for run in runs["new"]], [run.p99_ms for run in runs["old"]]
        name = f"PUT of 1 KiB{variant}, {role}"
        yield compare(name, 3, rates, "requests/s", _RELEASED)
        yield compare(f"{name}, 99th percentile", 1, p99, "ms", _RELEASED, at_most=True)
