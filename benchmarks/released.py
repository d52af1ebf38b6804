"""
Compares the CPU time of requests with that of the last release, to detect regressions. Lower is better.

The CPU time is that of the daemon's processes, without a PostgreSQL or Redis server. Requires a Git checkout and an
idle machine.
"""

import contextlib
import os
import shutil
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from operator import truediv
from pathlib import Path
from typing import Any

from benchmarks.clients import UnexpectedResponse, download, send_request, upload
from benchmarks.datasets import store_factory
from benchmarks.figures import GIB, Figure, Scale, compare, interleave
from benchmarks.large import make_source
from benchmarks.raft_cluster import raft_cluster
from benchmarks.s3_api import small_put_cost
from benchmarks.servers import USER, daemon, server_of
from benchmarks.subjects import CALLFS
from benchmarks.wrk import LoadGenerator, cpu_seconds
from callfs.client import Client
from tests.support.releases import PREVIOUS_RELEASE, extract_release
from tests.support.s3_api import s3_settings

_SECONDS = 1
_ROUNDS_PER_PAIR = 4

Load = Callable[[LoadGenerator], float]
"""A function that sends requests to a node, and returns the CPU time that they cost."""

_SMALL: dict[str, tuple[Load, str]] = {
    "GET of 1 KiB": (lambda node: node.get(_SECONDS, files=1000).server_microseconds, "us"),
    "PUT of 1 KiB": (lambda node: node.put(_SECONDS).server_microseconds, "us"),
}


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure small requests and large transfers on SQLite."""
    source = make_source(directory / "source", scale.large_bytes // 8)
    large = {
        "large upload": (partial(_upload, source), "ms/GiB"),
        "large download": (partial(_download, source), "ms/GiB"),
    }
    yield from _compare("sqlite", _SMALL | large, directory, extract_release(directory), scale)


def measure_gets(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Measure warm GETs to within about 1%, with both versions loaded at the same time on one core.

    The speed of a virtual core can halve from one second to the next, which alternating rounds do not cancel.
    """
    environments, pairs = versions(directory), []
    core = min(os.sched_getaffinity(0))
    for _ in range(scale.rounds):
        with contextlib.ExitStack() as stack:
            loads = []
            for name, environment in environments.items():
                stack.callback(shutil.rmtree, directory / name)
                load = start_measured("sqlite", directory / name, environment, stack, server={"workers": 1})
                load.get(_SECONDS, files=1000)
                os.sched_setaffinity(load.node.pid, {core})
                loads.append(load)
            threads = stack.enter_context(ThreadPoolExecutor(len(loads)))
            get = _SMALL["GET of 1 KiB"][0]
            new, old = zip(*(list(threads.map(get, loads)) for _ in range(_ROUNDS_PER_PAIR)), strict=True)
            pairs.append({"new": list(new), "old": list(old)})
    yield compare_pairs("CPU per GET of 1 KiB, on one core", pairs, "us")


def measure_puts(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure small PUTs through the REST API and the S3 API on SQLite."""
    loads: dict[str, tuple[Load, str]] = {
        "PUT of 1 KiB": _SMALL["PUT of 1 KiB"],
        "S3 PUT of 1 KiB": (lambda load: small_put_cost(load.node, _SECONDS), "us"),
    }
    yield from _compare("sqlite", loads, directory, extract_release(directory), scale, s3_settings)


def measure_overwrites(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure a device's overwrites in a share with versions, under each version's settings for a home server."""
    loads: dict[str, tuple[Load, str]] = {
        "overwrite with versions": (lambda load: load.overwrite("family", _SECONDS).server_microseconds, "us")
    }
    yield from _compare("sqlite", loads, directory, extract_release(directory), scale, prepare=_set_up_home)


def _set_up_home(version: str, load: LoadGenerator) -> None:
    node = load.node
    limits = {} if version == "new" else {"protect_fresh_history": True, "protect_history_for": "7d"}
    node.write_config({"limits": limits, "backend": {"inline_max_size": "auto"}})
    node.restart()
    with Client(node.origin, node.internal_secret) as admin:
        admin.add_user("dana", restricted=True, quota={"bytes": 50 * GIB})
        admin.create_share("/family", {"user:dana": "write"})
        admin.set_policy("/family", history={"keep": 7 * 86_400, "overwrites": True})
        node.keys[USER] = admin.create_key(user="dana", label="laptop").key
    load.overwrite("family", 2 * _SECONDS)


def measure_stores(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure small requests on the other metadata stores."""
    code = extract_release(directory)
    for kind in ("postgres", "redis", "raft"):
        yield from _compare(kind, _SMALL, directory, code, scale)


def _compare(
    kind: str,
    loads: dict[str, tuple[Load, str]],
    directory: Path,
    released: Path,
    scale: Scale,
    settings: Callable[[], dict[str, Any]] = dict,
    prepare: Callable[[str, LoadGenerator], None] | None = None,
) -> Iterator[Figure]:
    """
    Run each load in alternating rounds on several pairs of new nodes.

    A process is a few percent faster or slower for its whole life, depending on its memory layout and hash seed.
    More rounds on one pair would not reduce that error.
    """
    pairs: dict[str, list[dict[str, list[float]]]] = defaultdict(list)
    for number in range(scale.rounds):
        order = [("new", {}), ("old", {"PYTHONPATH": str(released)})]
        if number % 2:
            order.reverse()  # neither version always goes first
        with contextlib.ExitStack() as stack:
            nodes = {}
            for version, environment in order:
                stack.callback(shutil.rmtree, directory / version)
                nodes[version] = start_measured(kind, directory / version, environment, stack, **settings())
                if prepare is not None:
                    prepare(version, nodes[version])
            for name, (load, _) in loads.items():
                measures = {version: partial(load, node) for version, node in nodes.items()}
                pairs[name].append(interleave(_ROUNDS_PER_PAIR, measures))
    for name, (_, unit) in loads.items():
        yield compare_pairs(f"CPU per {name}, {kind}", pairs[name], unit)


def compare_pairs(title: str, pairs: list[dict[str, list[float]]], unit: str) -> Figure:
    """Return the figure for the rounds of several pairs of a ``new`` and an ``old`` node."""
    new, old = ([time for pair in pairs for time in pair[version]] for version in ("new", "old"))
    figure = compare(title, (new, old), unit, PREVIOUS_RELEASE)
    medians = sorted(statistics.median(map(truediv, pair["new"], pair["old"], strict=True)) for pair in pairs)
    return replace(figure, detail=f"{figure.detail}; pairs: {' '.join(f'{each:.2f}' for each in medians)}")


def _upload(source: Path, load: LoadGenerator) -> float:
    server = server_of(load.node)
    with contextlib.suppress(UnexpectedResponse):  # the first round has nothing to delete
        send_request(server, "DELETE", "/v1/files/big")
    return _milliseconds_per_gib(load, source.stat().st_size, lambda: upload(server, "/v1/files/big", source))


def _download(source: Path, load: LoadGenerator) -> float:
    server, size = server_of(load.node), source.stat().st_size
    return _milliseconds_per_gib(load, size, lambda: download(server, "/v1/files/big", size))


def _milliseconds_per_gib(load: LoadGenerator, size: int, transfer: Callable[[], object]) -> float:
    before = cpu_seconds(load.node.pid)
    transfer()
    return 1e3 * (cpu_seconds(load.node.pid) - before) * GIB / size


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


def versions(directory: Path) -> dict[str, dict[str, str]]:
    """Return the environment variables that select this version and the last release, by the version's name."""
    return {CALLFS: {}, PREVIOUS_RELEASE: {"PYTHONPATH": str(extract_release(directory))}}
