"""A three-node Raft cluster with a load generator for each node."""

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from benchmarks.wrk import LoadGenerator
from tests.support.daemon import WITH_HISTORY
from tests.support.raftcluster import RaftCluster, running_raft_cluster

LoadedCluster = tuple[RaftCluster, dict[str, LoadGenerator]]

DEFAULT_SETTINGS: dict[str, Any] = {
    "server": {"workers": "auto"},
    "backend": {"inline_max_size": "auto"},
    **WITH_HISTORY,
}
"""The settings in which a new configuration differs from that of a test."""


@contextlib.contextmanager
def raft_cluster(
    directory: Path,
    settings: Mapping[str, Any],
    environment: dict[str, str],
    is_replicated: bool = False,
) -> Iterator[LoadedCluster]:
    """
    Start a three-node cluster and yield it with a load generator for each node.

    :param is_replicated: whether to keep the default policy. Otherwise files have one copy.
    """

    def make(*arguments: Any) -> RaftCluster:
        cluster = RaftCluster(*arguments)
        for node in cluster.nodes:
            node.fresh, node.environment = True, environment
        return cluster

    directory.mkdir()
    with running_raft_cluster(directory, settings=settings, make=make) as cluster:
        if not is_replicated:
            cluster.leader().keep_single_copies()
        yield cluster, {node.host: LoadGenerator(node) for node in cluster.nodes}
