"""
Measures what the change feed and WebDAV locks cost, and how quickly a change reaches another node.

The CPU time is that of the daemon's processes, without a PostgreSQL or Redis server. Requires a git checkout.
"""

from __future__ import annotations

import contextlib
import resource
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.clients import send_request
from benchmarks.datasets import store_factory
from benchmarks.figures import Figure, Scale, compare, interleave
from benchmarks.raft_cluster import raft_cluster
from benchmarks.released import released_code
from benchmarks.servers import Server, daemon, server_of
from benchmarks.wrk import LoadGenerator, Run
from callfs.client import Client
from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon
from tests.support.raftcluster import running_raft_cluster

BEFORE_THE_FEED = "0828737"
STORES = ("sqlite", "postgres", "redis", "raft")
_MAX_COST = 1.1
_SECONDS = 1
_ROUNDS_FACTOR = 3
"""Single rounds vary by much more than the 10% that is to be detected."""
_LOCKERS = {f"locker{number}": f"key-of-locker-{number}-0123456789abcdef" for number in range(10)}
_LOCKS_PER_USER = 100
_LOCK = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
_WATCHERS = 1000


def cpu_ratio(
    name: str,
    ours: Callable[[], Run],
    theirs: Callable[[], Run],
    baseline: str,
    scale: Scale,
    limit: float = _MAX_COST,
) -> Figure:
    """Compare the server's CPU time per request under two loads."""
    runs = interleave(_ROUNDS_FACTOR * scale.load_rounds, {"ours": ours, "theirs": theirs})
    times = [run.server_microseconds for run in runs["ours"]], [run.server_microseconds for run in runs["theirs"]]
    return compare(name, limit, times, "us", baseline, at_most=True)


def measure_feed(directory: Path, scale: Scale, kinds: Sequence[str] = STORES) -> Iterator[Figure]:
    """Compare the CPU time of small requests with that of the last release without a feed, on each store."""
    released = {"PYTHONPATH": str(released_code(directory, BEFORE_THE_FEED))}
    for kind in kinds:
        with contextlib.ExitStack() as stack:
            new, old = (
                start_measured(kind, directory / f"{name}-{kind}", code, stack)
                for name, code in (("new", {}), ("old", released))
            )
            for method, send in (("GET", LoadGenerator.get), ("PUT", LoadGenerator.put)):
                loads = partial(send, new, _SECONDS), partial(send, old, _SECONDS)
                yield cpu_ratio(f"CPU per {method} of 1 KiB, {kind}", *loads, BEFORE_THE_FEED, scale)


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


def measure_bystanders(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the CPU time of a PUT on a node that has unrelated locks or watchers with that on one without."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    settings = {"auth": {"api_key_users": _LOCKERS}}
    for name, occupy in (("1,000 locks", _take_locks), (f"{_WATCHERS:,} idle watchers", _start_watchers)):
        with contextlib.ExitStack() as stack:
            busy, quiet = (
                stack.enter_context(daemon(directory / f"{occupy.__name__}{side}", settings))[0] for side in "12"
            )
            occupy(busy, stack)
            loads = [partial(LoadGenerator(node).put, _SECONDS) for node in (busy, quiet)]
            yield cpu_ratio(f"CPU per PUT with {name}", *loads, "none", scale)


def _take_locks(node: Daemon, _stack: contextlib.ExitStack) -> None:
    for user, key in _LOCKERS.items():
        server = Server(node.port, f"Authorization: Bearer {key}\r\n")
        for number in range(_LOCKS_PER_USER):
            send_request(server, "LOCK", f"/dav/{user}-{number}", _LOCK, "Timeout: Second-3600\r\n")


def _start_watchers(node: Daemon, stack: contextlib.ExitStack) -> None:
    server = server_of(node)
    connections = [stack.enter_context(server.connect()) for _ in range(_WATCHERS)]
    for number, connection in enumerate(connections):
        connection.sendall(server.head("GET", f"/v1/changes/idle/{number}?wait=300"))

    def check_still_waiting() -> None:
        for connection in connections:
            connection.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                raise SystemExit(f"a watcher stopped waiting: {connection.recv(1000)!r}")

    stack.callback(check_still_waiting)


def measure_latency(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the time from sending a PUT to one node until a waiting reader on another node has the change."""
    for kind in ("raft", "postgres", "redis"):
        (directory / kind).mkdir()
        start = (
            running_raft_cluster if kind == "raft" else partial(running_cluster, kind=kind, nodes=2, durable=True)
        )
        with start(directory / kind) as cluster:
            delays = sorted(_delays(*cluster.nodes[:2], 20 * scale.load_rounds))
        detail = f"median {delays[len(delays) // 2]:.0f} ms, {len(delays)} changes"
        p99 = delays[len(delays) * 99 // 100]
        yield Figure(f"change to another node, 99th percentile, {kind}", p99, 300, detail, at_most=True, unit="ms")


def _delays(writing: Daemon, reading: Daemon, count: int) -> Iterator[float]:
    """Write at an interval that is unrelated to the readers' polling, and yield each delay in milliseconds."""
    with (
        Client(writing.origin, writing.keys["alice"]) as writer,
        Client(reading.origin, reading.keys["alice"]) as reader,
        ThreadPoolExecutor(1) as thread,
    ):
        watch = reader.watch("/")
        arrivals = thread.submit(lambda: [time.perf_counter() for _ in zip(range(count), watch, strict=False)])
        sent = []
        for number in range(count):
            time.sleep(0.037)
            sent.append(time.perf_counter())
            writer.write(f"/{number}", bytes(1024))
        yield from (1e3 * (arrived - started) for started, arrived in zip(sent, arrivals.result(), strict=True))
