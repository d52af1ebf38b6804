"""
Compares the CPU time of small requests with that of the last release, to detect regressions. Lower is better.

The CPU time is that of the daemon's processes, without a PostgreSQL or Redis server. The ratios vary by about 0.04
between runs on an idle machine. Requires a Git checkout.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.datasets import store_factory
from benchmarks.figures import Figure, Scale, compare, interleave
from benchmarks.raft_cluster import raft_cluster
from benchmarks.servers import daemon
from benchmarks.wrk import LoadGenerator, Run

RELEASE, RELEASE_COMMIT = "0.3.0", "8672942f"

_STORES = ("sqlite", "postgres", "redis", "raft")
_SECONDS = 1
_ROUNDS_FACTOR = 3
"""Single rounds vary by much more than the differences that are to be detected."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure GETs and PUTs of 1 KiB on each metadata store."""
    released = {"PYTHONPATH": str(released_code(directory, RELEASE_COMMIT))}
    for kind in _STORES:
        with contextlib.ExitStack() as stack:
            new, old = (
                start_measured(kind, directory / f"{name}-{kind}", code, stack)
                for name, code in (("new", {}), ("old", released))
            )
            for method, send in (("GET", LoadGenerator.get), ("PUT", LoadGenerator.put)):
                loads = partial(send, new, _SECONDS), partial(send, old, _SECONDS)
                yield cpu_ratio(f"CPU per {method} of 1 KiB, {kind}", *loads, RELEASE, scale)


def cpu_ratio(name: str, ours: Callable[[], Run], theirs: Callable[[], Run], baseline: str, scale: Scale) -> Figure:
    """Compare the server's CPU time per request under two loads."""
    runs = interleave(_ROUNDS_FACTOR * scale.load_rounds, {"ours": ours, "theirs": theirs})
    times = [run.server_microseconds for run in runs["ours"]], [run.server_microseconds for run in runs["theirs"]]
    return compare(name, times, "us", baseline)


def start_measured(
    kind: str, directory: Path, environment: dict[str, str], stack: contextlib.ExitStack, **settings: Any
) -> LoadGenerator:
    """Start a node with a new store, or a Raft cluster, of which the leader is measured."""
    if kind == "raft":
        cluster, loads = stack.enter_context(raft_cluster(directory, settings, environment))
        return loads[cluster.leader().host]
    directory.mkdir()
    settings["metadata_store"] = stack.enter_context(store_factory(kind, directory)).new()
    return LoadGenerator(stack.enter_context(daemon(directory / "node", settings, environment))[0])


def released_code(directory: Path, commit: str) -> Path:
    """Extract a released version into a new subdirectory of ``directory`` and return its path."""
    code = directory / "released"
    code.mkdir()
    archive = subprocess.run(["git", "archive", commit], check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", str(code)], input=archive, check=True)
    return code
