"""
Compares ordinary S3 work on three nodes with Garage and the last release.

All three clusters keep two copies and sync them. CallFS is set up as the manual describes, so it uses TLS between
nodes and to clients. Garage encrypts the traffic between its nodes, but serves clients only over plain HTTP.

The rounds go to the nodes in turn, and the objects were uploaded through all of them. A third of the downloads
therefore come from a node without a copy, unless the content is inline.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from benchmarks.figures import Figure, Scale
from benchmarks.garage import GARAGE, garage_cluster
from benchmarks.released import versions
from benchmarks.s5cmd import Endpoint, transfers
from callfs.config.loader import load
from tests.support.forking import child_environment, die_with_parent
from tests.support.ports import free_port
from tests.support.waiting import eventually

_NODES = 3
_START_TIMEOUT_SECONDS = 120


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure uploads and downloads, with the same number of rounds on each node."""
    with contextlib.ExitStack() as stack:
        clusters = {
            name: stack.enter_context(callfs_cluster(directory / name, environment))
            for name, environment in versions(directory).items()
        }
        clusters[GARAGE] = stack.enter_context(garage_cluster(directory / GARAGE, _NODES))
        yield from transfers(clusters, ("4 KiB", "100 KiB", "4 MiB"), scale.rounds // _NODES * _NODES)


@contextlib.contextmanager
def callfs_cluster(directory: Path, environment: Mapping[str, str]) -> Iterator[Endpoint]:
    """Run a cluster that ``callfs cluster init`` and ``join`` create."""
    directory.mkdir()
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(_NODES)]
    with contextlib.ExitStack() as stack:
        nodes = {}
        for number, address in enumerate(addresses):
            name, s3_address = f"node-{number}", f"127.0.0.1:{free_port()}"
            arguments = ["join", f"https://{addresses[0]}"] if number else ["init"]
            arguments += ["--directory", name, "--node-id", name, "--zone", name, "--token-file", "token"]
            arguments += ["--address", address, "--raft-port", str(free_port())]
            variables = {**environment, "CALLFS_S3__LISTEN_ADDR": s3_address}
            nodes[f"https://{s3_address}"] = stack.enter_context(_node(directory / name, arguments, variables))
        first = directory / "node-0"
        config = load(first / "config.yaml", {}, first).config
        key = config.auth.api_key_users["admin"][0].reveal()
        endpoint = Endpoint(nodes, ("admin", key), config.raft.tls_ca_file)
        eventually(partial(endpoint.succeeds, "mb", "s3://bucket"), what="the bucket")
        yield endpoint


@contextlib.contextmanager
def _node(directory: Path, arguments: list[str], environment: Mapping[str, str]) -> Iterator[int]:
    """Run a ``callfs cluster`` command that starts a node in the foreground, and yield its process ID."""
    log = directory.with_suffix(".log")
    with log.open("wb") as output:
        child = subprocess.Popen(
            [sys.executable, "-m", "callfs", "cluster", *arguments],
            cwd=directory.parent,
            env=child_environment(environment),
            stdout=output,
            stderr=output,
            preexec_fn=die_with_parent,
        )

    def is_ready() -> bool:
        if child.poll() is not None:
            raise SystemExit(f"a node failed to start:\n{log.read_text()}")
        return "is ready. The cluster" in log.read_text()

    try:
        eventually(is_ready, within_seconds=_START_TIMEOUT_SECONDS, what="a ready node")
        yield child.pid
    finally:
        child.terminate()
        child.wait()
