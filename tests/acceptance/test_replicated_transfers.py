"""Replicated files of all sizes in a Raft cluster: their log entries, and their exchange with the last release."""

import re

import pytest

from tests.acceptance.readers.test_matrix import released_code  # noqa: F401
from tests.contract.backends import content
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster, raft_view, running_raft_cluster
from tests.support.s3_api import RawS3, s3_settings

pytestmark = pytest.mark.slow

SIZES = (5000, 64 * 1024, 100 * 1024, 256 * 1024, 300 * 1024)


def with_s3(*arguments):
    cluster = RaftCluster(*arguments)
    cluster.nodes[0].write_config(s3_settings())
    return cluster


def test_a_write_takes_one_entry(tmp_path):
    with running_raft_cluster(tmp_path, make=with_s3) as cluster:
        node = cluster.nodes[0]
        client, s3 = node.client(), RawS3(node)
        assert s3("PUT", "/bucket").status == 200

        def entries(send, target, data):
            before = raft_view(node)["applied_index"]
            assert send("PUT", target, data).status in (200, 201, 204)
            return raft_view(node)["applied_index"] - before

        for send, stem in (
            (client.request, "/v1/files/bucket/rest"),
            (client.request, "/dav/bucket/dav"),
            (s3, "/bucket/s3"),
        ):
            for size in (100 * 1024, 300 * 1024):
                for case in ("create", "overwrite"):
                    counts = [entries(send, f"{stem}-{size}-{each}", content(size)) for each in range(5)]
                    assert min(counts) == 1, (stem, size, case)  # background jobs add entries to some


@pytest.mark.full
def test_beside_the_release(tmp_path, released_code):  # noqa: F811
    def mixed(*arguments):
        cluster = RaftCluster(*arguments)
        cluster.nodes[0].fresh, cluster.nodes[0].environment = True, {"PYTHONPATH": str(released_code)}
        return cluster

    with running_raft_cluster(tmp_path, make=mixed) as cluster:
        clients = cluster.clients()
        for policy in ("replicated", "single"):  # single copies make each node read from both others
            if policy == "single":
                cluster.nodes[1].keep_single_copies()
            for number, writer in enumerate(clients * 3):
                for size in SIZES:
                    data = content(size, number)
                    path = writer.stored(f"/{policy}/{number}-{size}", data)
                    assert [reader.content(path) for reader in clients] == [data] * 3
        for node in cluster.nodes:
            metrics = Client((node.host, node.metrics_port), None).request("GET", "/metrics").body.decode()
            assert re.search(r"^callfs_peer_requests_total\S* [1-9]", metrics, re.MULTILINE)
            assert not re.search(r"^callfs_peer_failures_total\S* [1-9]", metrics, re.MULTILINE)
