"""Measures how long a three-node cluster of the last release takes to serve again after an upgrade."""

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.datasets import import_export_file, write_export
from benchmarks.figures import Figure, Scale
from benchmarks.raft_cluster import DEFAULT_SETTINGS
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.cluster import Cluster, metadata_server
from tests.support.daemon import Daemon, callfs
from tests.support.raftcluster import RaftCluster
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.waiting import eventually

_PER_DIRECTORY = 1000
_IMPORT_SECONDS = 900
_PATIENCE_SECONDS = 120


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a start of all nodes with the new version to one with the old, until a write succeeds."""
    code, files = extract_release(directory), scale.directory_entries
    for kind in ("raft", "postgres"):
        with ExitStack() as stack:
            cluster = _old_cluster(kind, directory / kind, code, stack)
            _start_with_files(kind, cluster, directory, files)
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
    return cluster


def _start_with_files(kind: str, cluster: Cluster, directory: Path, files: int) -> None:
    """Raft holds small files in its state, which the upgrade copies. With PostgreSQL, only their rows matter."""
    first = cluster.nodes[0]
    if kind == "raft":
        _write_files(source := directory / "source", files)
        cluster.start()
        _import(first, source)
    else:
        write_export(export := directory / "export.jsonl", files, _PER_DIRECTORY)
        import_export_file(first, export)
        cluster.start()
    first.keep_single_copies()


def _write_files(directory: Path, count: int) -> None:
    for number in range(count):
        path = directory / str(number // _PER_DIRECTORY) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(1024))


def _import(node: Daemon, source: Path) -> None:
    arguments = ("import", "-c", str(node.config_path), str(source), "/files")
    done = callfs(
        *arguments, environment=node.environment, folder=node.folder, timeout_seconds=_IMPORT_SECONDS, fresh=True
    )
    if done.returncode:
        raise UnexpectedResponse(done.stderr)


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
