"""Several processes a node, where what they share is among the nodes: metadata in raft, locks in Redis."""

import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.acceptance.conftest import StartDaemon, shown_on_failure
from tests.acceptance.test_raft_history import SETTINGS, lived_through
from tests.acceptance.test_workers import workers
from tests.support.cluster import instance_of
from tests.support.daemon import Daemon, merged
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.redis import RedisServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

WORKERS = 2
awaited = partial(eventually, within_seconds=30)
"""What the machine has to do for it may take a while: ten processes share it with the users."""


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RaftCluster]:
    """Three daemons with two workers each, whose logs are short."""
    settings = merged(SETTINGS, {"server": {"workers": WORKERS}, "raft": {"snapshot_threshold": 20}})
    with running_raft_cluster(tmp_path, settings=settings) as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        yield cluster


def has_workers(node: Daemon, killed: set[int]) -> bool:
    """Whether all workers are there, and none of these."""
    found = set(workers(node))
    return len(found) == WORKERS and not found & killed


def installed(node: Daemon) -> int:
    """How often a node got the state from another one."""
    return sum(event.get("event") == "raft_snapshot_installed" for event in node.events())


def status_of(node: Daemon) -> dict[str, Any]:
    """What a node says of its log and its peers."""
    client = node.client()
    client.key = node.internal_secret
    status: dict[str, Any] = client.request("GET", "/v1/internal/raft/status").json()
    client.close()
    return status


def left_behind(cluster: RaftCluster, frozen: Daemon) -> None:
    """Wait until the other nodes have given up a frozen one, and then cut from their logs what it lacks."""
    others, name = cluster.others(frozen), instance_of(frozen)
    awaited(lambda: all(name not in status_of(node)["connected"] for node in others), what="the end of its links")
    end = max(status_of(node)["last_index"] for node in others)
    awaited(lambda: min(status_of(node)["first_index"] for node in others) > end, what="shorter logs")


def test_history(cluster: RaftCluster) -> None:
    """
    Workers are killed, then the main process of the leader; then a node freezes until the others have gone on
    without it, so that its workers find another state. What clients were told through all workers of all nodes
    could have happened one after the other.
    """

    def trouble() -> None:
        killed = {node: set(workers(node)) for node in cluster.nodes}
        for worker in set().union(*killed.values()):
            os.kill(worker, signal.SIGKILL)
        for node in cluster.nodes:
            awaited(partial(has_workers, node, killed[node]), what="the new workers")
        leader = cluster.leader()
        leader.kill()
        cluster.leader()
        leader.start()
        behind = cluster.followers()[0]
        before = installed(behind)
        behind.stop()
        left_behind(cluster, behind)
        behind.cont()
        awaited(lambda: installed(behind) > before, what="the state of another node")
        cluster.whole()

    lived_through(cluster, trouble)


def test_locks_in_redis(start_daemon: StartDaemon, redis: RedisServer) -> None:
    """Workers lock paths for all nodes, and give each lock back."""
    locks = {"type": "redis", "redis_addr": redis.address}
    daemon = start_daemon({"server": {"workers": WORKERS}, "dlm": locks})
    clients = [daemon.client() for _ in range(WORKERS)]
    for client in clients * 3:
        assert client.delete(client.stored("/f", b"content" * 100_000)).status == 204
    wanted = {f'{{operation="{operation}",status="success"}} 6.0' for operation in ("acquire", "release")}

    def counted() -> bool:
        """Whether all were taken and released; a client doesn't wait for the latter."""
        metrics = Client((daemon.host, daemon.metrics_port), None).request("GET", "/metrics").body.decode()
        return all(f"callfs_lock_operations_total{each}" in metrics for each in wanted)

    awaited(counted, what="as many releases as locks")
