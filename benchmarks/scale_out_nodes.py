"""
Compares eight stateless nodes with one: their background requests, and their rate of writes. Needs MinIO.

One machine cannot show how CPU capacity scales. The database and the bucket are therefore delayed until each node
is limited by its connection pool. The result shows whether nodes wait for each other, not what PostgreSQL can
sustain. Two controls must hold: twice the clients make one node no faster, and the machine has CPU time to spare.
"""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import Figure, Scale
from benchmarks.servers import USER
from benchmarks.slow_writes import Writer, total_rate, warm_up
from benchmarks.stateless_cluster import QUOTA_USER, REPLACED_FILES, StatelessCluster, running_stores
from callfs.jobs import clock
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


_LIVENESS_SQL: Mapping[str, Callable[[RoundTrip], bool]] = {
    "heartbeat": lambda trip: trip.is_in_transaction_with("INSERT INTO callfs_fs_instances"),
    "lease": lambda trip: b"job/maintenance" in trip.parameters,
    "readiness": lambda trip: trip.is_in_transaction_with("current_setting('transaction_read_only')"),
    "rewind check": lambda trip: trip.is_in_transaction_with("ARRAY(SELECT id FROM callfs_fs_outcomes"),
}
"""The traffic that each node needs for itself, with its clock check. Everything else counts as maintenance."""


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
    """Report all background requests, and split them into maintenance and each node's own liveness traffic."""
    sql, bucket = zip(*at_once([partial(_background_requests, each) for each in (many, one)]), strict=True)
    yield from _split("SQL", "round trips", sql, [_sql_liveness(sql[0], _NODES), _sql_liveness(sql[1], 1)])
    liveness = [Counter(readiness=sum(map(_is_readiness_check, each))) for each in bucket]
    yield from _split("S3", "requests", bucket, liveness)
    # The garbage would hide a growth of the other requests.
    kinds = [
        Counter(request.kind for request in each if request.method != "DELETE" and not _is_readiness_check(request))
        for each in bucket
    ]
    title = "background S3, maintenance without DELETEs"
    yield _count_ratio(title, kinds[0].total(), kinds[1].total(), f"requests ({_compared(*kinds)})")


def _sql_liveness(trips: Sequence[RoundTrip], nodes: int) -> Counter[str]:
    found = Counter({kind: sum(map(matches, trips)) for kind, matches in _LIVENESS_SQL.items()})
    # Maintenance lists the nodes with the same statement, so the clock check's share follows from its interval.
    listings = sum(trip.is_in_transaction_with("FROM callfs_fs_instances ORDER BY") for trip in trips)
    found["clock"] = min(listings, nodes * int(_PERIOD_SECONDS / clock.INTERVAL_SECONDS))
    return found


def _is_readiness_check(request: BucketRequest) -> bool:
    return request.target.endswith("&max-keys=1&prefix=blobs%2F")


def _split(server: str, unit: str, requests: Sequence[Sized], liveness: Sequence[Counter[str]]) -> Iterator[Figure]:
    """Report a total and its two parts. Both sequences have the large cluster first."""
    (many, one), (own_many, own_one) = map(len, requests), (each.total() for each in liveness)
    yield _count_ratio(f"background {server}, all", many, one, unit)
    yield _count_ratio(f"background {server}, maintenance", many - own_many, one - own_one, unit)
    detail = f"{own_many:,} vs. {own_one:,} in {_PERIOD_SECONDS} s ({_compared(*liveness)})"
    per_node = (own_many - own_one) / (_NODES - 1)
    yield Figure(f"background {server}, liveness traffic per additional node", per_node, detail, unit)


def _compared(many: Counter[str], one: Counter[str]) -> str:
    return ", ".join(f"{name} {many[name]} vs. {one[name]}" for name in many | one)


def _background_requests(cluster: StatelessCluster) -> tuple[list[RoundTrip], list[BucketRequest]]:
    """Record a period without clients, in which the garbage of some replaced files becomes due."""
    time.sleep(_PERIOD_SECONDS)  # a new node assesses the cluster itself until the holder's assessment covers it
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
