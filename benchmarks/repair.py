"""
Compares the CPU time of scrubbing and of repair with the last release, summed over three Raft nodes.

The repair rebuilds all copies of a node whose blobs were lost, from the moment that it starts to look for them. It
also reports wall times, for sizing. The scrubber's rate limit is lifted; repair has none.
"""

import hashlib
import json
import os
import random
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clients import UnexpectedResponse, send_request
from benchmarks.figures import GIB, MIB, Figure, Scale, compare
from benchmarks.raft_cluster import DEFAULT_SETTINGS, raft_cluster
from benchmarks.servers import Server, server_of
from benchmarks.wrk import cpu_seconds
from callfs.ids import is_blob_id
from tests.support.daemon import Daemon
from tests.support.releases import PREVIOUS_RELEASE, extract_release

_SMALL_BYTES = 20_000
_LARGE_BYTES = 32 * MIB
_SETTINGS = DEFAULT_SETTINGS | {"erasure": {"scrub_rate": "1024GiB"}}
_ROUTES = "/v1/internal/redundancy"
_POLL_SECONDS = 0.2
_TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class _Cost:
    """The cost of one job: its CPU time on all nodes, its wall time, and the copies that it handled."""

    cpu_seconds: float
    seconds: float
    copies: int

    @property
    def cpu_milliseconds_each(self) -> float:
        return 1e3 * self.cpu_seconds / self.copies


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Scrub and repair copies of 20 KB in both versions."""
    released = {"PYTHONPATH": str(extract_release(directory))}
    new, old = (
        _scrub_and_repair(directory / name, environment, scale.small_files // 5, _SMALL_BYTES)
        for name, environment in (("new", {}), ("old", released))
    )
    for job in new:
        times = [new[job].cpu_milliseconds_each], [old[job].cpu_milliseconds_each]
        yield compare(f"CPU to {job} a copy of 20 KB", times, "ms", PREVIOUS_RELEASE)
    for job, cost in new.items():
        minutes = cost.seconds / cost.copies * 1e6 / 60
        yield Figure(f"time to {job} a million copies of 20 KB", minutes, _detail(cost), "min")


def measure_large(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Scrub and repair large copies."""
    costs = _scrub_and_repair(directory / "new", {}, scale.large_bytes // _LARGE_BYTES, _LARGE_BYTES)
    for job, cost in costs.items():
        seconds = cost.seconds * GIB / (cost.copies * _LARGE_BYTES)
        yield Figure(f"time to {job} 1 GiB of large copies", seconds, _detail(cost), "s")


def _detail(cost: _Cost) -> str:
    return f"scaled from {cost.copies:,} copies in {cost.seconds:.1f} s, with three nodes on one machine"


def _scrub_and_repair(directory: Path, environment: dict[str, str], files: int, size: int) -> dict[str, _Cost]:
    with raft_cluster(directory, _SETTINGS, environment, is_replicated=True) as (cluster, _):
        nodes, victim = cluster.nodes, cluster.followers()[0]

        def store(number: int) -> None:
            target = f"/v1/files/photos/{number % 50}/{number}"
            send_request(
                server_of(nodes[number % len(nodes)]), "PUT", target, random.Random(number).randbytes(size)
            )

        with ThreadPoolExecutor(48 if size < MIB else 2) as threads:
            list(threads.map(store, range(files)))
        _wait(lambda: _is_healthy(victim))
        before = _digests(nodes)
        scrub = _scrub(nodes, before.total())
        lost = _blobs(victim)
        for blob in lost:
            blob.unlink()
        repair = _cost(nodes, [victim], lambda: len(_blobs(victim)) >= len(lost) and _is_healthy(victim), len(lost))
        if _digests(nodes) != before:
            raise UnexpectedResponse("the repair did not restore every copy")
        return {"scrub": scrub, "repair": repair}


def _scrub(nodes: list[Daemon], copies: int) -> _Cost:
    started = time.time()
    finished = 'callfs_job_last_finished_timestamp_seconds{name="scrub"}'
    expected_bytes = _bytes_read(nodes) + sum(blob.stat().st_size for node in nodes for blob in _blobs(node))

    def is_done() -> bool:
        return _bytes_read(nodes) >= expected_bytes and all(_metric(node, finished) > started for node in nodes)

    return _cost(nodes, nodes, is_done, copies)


def _cost(nodes: list[Daemon], scrubbing: list[Daemon], is_done: Callable[[], bool], copies: int) -> _Cost:
    """Evict the blobs from the page cache, start the scrubber on some nodes, and wait for the result."""
    os.sync()
    for blob in (blob for node in nodes for blob in _blobs(node)):
        with blob.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    cpu_before, started = sum(cpu_seconds(node.pid) for node in nodes), time.perf_counter()
    for node in scrubbing:
        _post(node, "scrub")
    _wait(is_done)
    return _Cost(sum(cpu_seconds(node.pid) for node in nodes) - cpu_before, time.perf_counter() - started, copies)


def _wait(is_done: Callable[[], bool]) -> None:
    """Poll until a condition holds. It should ask the nodes only when their work is probably done."""
    started = time.monotonic()
    while not is_done():
        if (seconds := time.monotonic() - started) > _TIMEOUT_SECONDS:
            raise UnexpectedResponse("the job did not finish")
        time.sleep(max(_POLL_SECONDS, seconds / 30))


def _post(node: Daemon, route: str) -> bytes:
    server = Server(node.port, f"Authorization: Bearer {node.internal_secret}\r\n", node.host)
    return send_request(server, "POST", f"{_ROUTES}/{route}", b"{}", "Content-Type: application/json\r\n")


def _is_healthy(node: Daemon) -> bool:
    return bool(json.loads(_post(node, "status"))["state"] == "ok")


def _metric(node: Daemon, sample: str) -> float:
    text = send_request(Server(node.metrics_port, host=node.host), "GET", "/metrics").decode()
    found = re.search(rf"^{re.escape(sample)} (\S+)", text, re.MULTILINE)
    return float(found[1]) if found else 0.0


def _bytes_read(nodes: list[Daemon]) -> int:
    counters = [Path(f"/proc/{node.pid}/io").read_text() for node in nodes]
    return sum(int(each.partition("\nread_bytes:")[2].split()[0]) for each in counters)


def _blobs(node: Daemon) -> list[Path]:
    return [path for path in (node.root / "blobs").rglob("*") if is_blob_id(path.name)]


def _digests(nodes: list[Daemon]) -> Counter[bytes]:
    return Counter(hashlib.sha256(blob.read_bytes()).digest() for node in nodes for blob in _blobs(node))
