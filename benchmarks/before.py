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
from typing import Any

from benchmarks.clients import answered, download, upload
from benchmarks.figures import GIB, Figure, Scale, compared, in_turns
from benchmarks.large import make_source
from benchmarks.released import released_code
from benchmarks.servers import Server, daemon
from benchmarks.wrk import Load, Run
from tests.support.raftcluster import RaftCluster, running_raft_cluster

_TARGET = "/v1/files/big"
_RELEASED = "released version"
_INLINE = {"backend": {"inline_max_size": "16KiB"}}


def measure_large(folder: Path, scale: Scale) -> Iterator[Figure]:
    """Upload a large file to an unused path, then download it, one transfer at a time."""
    released = {"PYTHONPATH": str(released_code(folder))}
    source = make_source(folder / "source", scale.large_bytes)
    with contextlib.ExitStack() as stack:

        def started(name: str, workers: int, environment: dict[str, str] | None = None) -> Server:
            settings = {} if environment else {"server": {"workers": workers}}
            return stack.enter_context(daemon(folder / name, settings, environment))[1]

        servers = {0: started("old", 1, released), 1: started("one", 1), 2: started("two", 2)}
        for server in servers.values():
            upload(server, _TARGET, source)

        def put(server: Server) -> float:
            answered(server, "DELETE", _TARGET)
            os.sync()
            return upload(server, _TARGET, source) / GIB

        def get(server: Server) -> float:
            return download(server, _TARGET, scale.large_bytes) / GIB

        for what, transfer in (("upload", put), ("download", get)):
            rates = in_turns(scale.rounds, {each: partial(transfer, server) for each, server in servers.items()})
            for workers, processes in ((1, "one process"), (2, "2 workers")):
                name = f"one large {what}, {processes}"
                yield compared(name, 1.0, (rates[workers], rates[0]), "GiB/s", _RELEASED)


def measure_raft(folder: Path, scale: Scale) -> Iterator[Figure]:
    """
    Measure 1 KiB PUTs on the leader and on a follower.

    The content is stored on disk first, then inline in the metadata, which is replicated to all three nodes.
    """
    seconds = max(1, round(2 * scale.load_seconds))
    released = {"PYTHONPATH": str(released_code(folder))}
    with _cluster(folder / "old", {}, released) as old:
        kinds = {"": {}, ", 2 workers": {"server": {"workers": 2}}, " stored inline": _INLINE}
        for number, (where, settings) in enumerate(kinds.items()):
            with _cluster(folder / f"new{number}", settings, {}) as new:
                yield from _raft_puts(where, new, old, scale.rounds, seconds)


@contextlib.contextmanager
def _cluster(
    folder: Path, settings: Mapping[str, Any], environment: dict[str, str]
) -> Iterator[tuple[RaftCluster, dict[str, Load]]]:
    """Start a three-node cluster and yield it with a load generator for each node."""

    def make(*arguments: Any) -> RaftCluster:
        cluster = RaftCluster(*arguments)
        for node in cluster.nodes:
            node.fresh, node.environment = True, environment
        return cluster

    folder.mkdir()
    with running_raft_cluster(folder, settings=settings, make=make) as cluster:
        yield cluster, {node.host: Load(node) for node in cluster.nodes}


def _raft_puts(
    what: str,
    new: tuple[RaftCluster, dict[str, Load]],
    old: tuple[RaftCluster, dict[str, Load]],
    rounds: int,
    seconds: int,
) -> Iterator[Figure]:
    def at_leader(cluster: RaftCluster, loads: Mapping[str, Load]) -> Run:
        return loads[cluster.leader().host].put(seconds)

    def at_follower(cluster: RaftCluster, loads: Mapping[str, Load]) -> Run:
        return loads[cluster.followers()[0].host].put(seconds)

    places: dict[str, Callable[[RaftCluster, Mapping[str, Load]], Run]] = {
        "Raft leader": at_leader,
        "Raft follower": at_follower,
    }
    for where, put in places.items():
        found = in_turns(rounds, {"new": partial(put, *new), "old": partial(put, *old)})
        rates = [run.rate for run in found["new"]], [run.rate for run in found["old"]]
        slowest = [run.slowest_ms for run in found["new"]], [run.slowest_ms for run in found["old"]]
        name = f"PUT of 1 KiB{what}, {where}"
        yield compared(name, 3, rates, "requests/s", _RELEASED)
        yield compared(f"{name}, 99th percentile", 1, slowest, "ms", _RELEASED, at_most=True)
