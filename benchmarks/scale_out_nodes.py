"""
Compares eight stateless nodes with one: their background requests, and their rate of writes. Needs MinIO.

One machine cannot show how CPU capacity scales. The database and the bucket are therefore delayed until each node
is limited by its connection pool. The result shows whether nodes wait for each other, not what PostgreSQL can
sustain. Two controls must hold: twice the clients make one node no faster, and the machine has CPU time to spare.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import Figure, Scale
from benchmarks.servers import USER
from benchmarks.slow_writes import Writer, total_rate, warm_up
from benchmarks.stateless_cluster import QUOTA_USER, REPLACED_FILES, StatelessCluster, running_stores
from tests.support.cluster import at_once, instance_of
from tests.support.counting_proxies import BucketRequest, RoundTrip

_NODES = 8
_POOL_SIZE = 3
"""Two of these connections may write. The default pool would need thrice the delay for the same CPU load."""
_DELAY_SECONDS = 0.12
"""It limits a node to about five writes per second."""
_WRITERS_PER_NODE = 16
_RAMP_SECONDS = 4
_PERIOD_SECONDS = 60
"""A multiple of the intervals of all frequent jobs. Statistics, inventories and sweeps are rarer."""
_SETTINGS = {"metadata_store": {"pool_size": _POOL_SIZE}, "backend": {"garbage_delay": "25s"}}


def _is_heartbeat(trip: RoundTrip) -> bool:
    return trip.is_in_transaction_with("INSERT INTO callfs_instances")


_SQL_KINDS: Mapping[str, Callable[[RoundTrip], bool]] = {
    "all": lambda trip: True,
    "heartbeats": _is_heartbeat,
    "other writes": lambda trip: trip.is_in_transaction_with("BEGIN") and not _is_heartbeat(trip),
    "reads and polls": lambda trip: not trip.is_in_transaction_with("BEGIN"),
}
_BUCKET_KINDS: Mapping[str, Callable[[BucketRequest], bool]] = {
    "all": lambda request: True,
    f"garbage of {REPLACED_FILES} files": lambda request: request.is_for_content,
    "checks and listings": lambda request: not request.is_for_content,
}


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the clusters during the same time. A third cluster, of one node, gets twice the clients."""
    with (
        running_stores(directory) as stores,
        closing(StatelessCluster(stores, _NODES, _SETTINGS)) as many,
        closing(StatelessCluster(stores, 1, _SETTINGS)) as one,
        closing(StatelessCluster(stores, 1, _SETTINGS)) as control,
    ):
        yield from _maintenance(many, one)
        yield from _writes("writes", USER, many, one, control, scale)
        at_once([cluster.set_quota for cluster in (many, one, control)])
        yield from _writes("writes with a quota", QUOTA_USER, many, one, control, scale)


def _maintenance(many: StatelessCluster, one: StatelessCluster) -> Iterator[Figure]:
    """Report all background requests, and their parts. Some parts necessarily grow with the number of nodes."""
    sql, bucket = zip(*at_once([partial(_background_requests, each) for each in (many, one)]), strict=True)
    for kind, matches in _SQL_KINDS.items():
        yield _count_ratio(f"background SQL, {kind}", *(sum(map(matches, each)) for each in sql), "round trips")
    for kind, matches in _BUCKET_KINDS.items():
        counts = [Counter(request.kind for request in each if matches(request)) for each in bucket]
        methods = ", ".join(f"{name} {counts[0][name]} vs. {counts[1][name]}" for name in counts[0] | counts[1])
        yield _count_ratio(f"background S3, {kind}", *(each.total() for each in counts), f"requests ({methods})")


def _background_requests(cluster: StatelessCluster) -> tuple[list[RoundTrip], list[BucketRequest]]:
    """Record a period without clients, in which the garbage of some replaced files becomes due."""
    cluster.write_files()
    cluster.write_files()
    with cluster.sql.recording() as round_trips, cluster.bucket.recording() as requests:
        before = cluster.garbage_count()
        time.sleep(_PERIOD_SECONDS)
    if (before, after := cluster.garbage_count()) != (REPLACED_FILES, 0):
        raise UnexpectedResponse(f"the garbage queue went from {before} to {after}, not from {REPLACED_FILES} to 0")
    return round_trips, requests


def _count_ratio(title: str, many: int, one: int, unit: str) -> Figure:
    detail = f"{many:,} vs. {one:,} {unit} in {_PERIOD_SECONDS} s"
    return Figure(f"{title}, {_NODES} nodes vs. 1", many / one if one else float("nan"), detail)


def _writes(
    title: str, user: str, many: StatelessCluster, one: StatelessCluster, control: StatelessCluster, scale: Scale
) -> Iterator[Figure]:
    """Create files as one user, so that all nodes share the same quota if there is one."""
    loads = {
        many: _writers(many, user, _WRITERS_PER_NODE),
        one: _writers(one, user, _WRITERS_PER_NODE),
        control: _writers(control, user, 2 * _WRITERS_PER_NODE),
    }
    for cluster, writers in loads.items():
        warm_up(writers)
        cluster.sql.delay_seconds = cluster.bucket.delay_seconds = _DELAY_SECONDS
    times = _RAMP_SECONDS, 6 * scale.seconds
    measurements = [partial(total_rate, writers, *times) for writers in loads.values()]
    many_rate, one_rate, control_rate, cores = at_once([*measurements, partial(_busy_cores, *times)])
    for cluster in loads:
        cluster.sql.delay_seconds = cluster.bucket.delay_seconds = 0

    conditions = f"{1e3 * _DELAY_SECONDS:.0f} ms of delay, {_POOL_SIZE} connections per node"
    detail = f"{many_rate:.1f} vs. {one_rate:.1f} files/s; {conditions}"
    yield Figure(f"{title}, {_NODES} nodes vs. 1", many_rate / one_rate, detail)
    detail = f"{control_rate:.1f} vs. {one_rate:.1f} files/s; about 1 if the node is saturated"
    yield Figure(f"{title}, 1 node with twice the clients", control_rate / one_rate, detail)
    yield Figure(f"{title}, CPU load of the machine", cores, f"of {os.cpu_count()}", "cores")


def _writers(cluster: StatelessCluster, user: str, per_node: int) -> list[Writer]:
    """Return writers that each have their own directory."""
    return [
        Writer(node, user, f"/{user}-{instance_of(node)}-{number}")
        for node in cluster.nodes
        for number in range(per_node)
    ]


def _busy_cores(ramp_seconds: float, seconds: float) -> float:
    time.sleep(ramp_seconds)
    before = _machine_cpu_seconds()
    time.sleep(seconds)
    return (_machine_cpu_seconds() - before) / seconds


def _machine_cpu_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")
