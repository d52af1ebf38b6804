"""Replicated files of all sizes in a Raft cluster: their log entries, and their exchange between the nodes."""

import re

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.cluster.transport.certificates import Authority
from tests.contract.backends import content
from tests.support.cluster import instance_of
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster, raft_view, running_raft_cluster
from tests.support.s3_api import RawS3, s3_settings

pytestmark = pytest.mark.slow

SIZES = (5000, 64 * 1024, 100 * 1024, 256 * 1024, 300 * 1024)


def with_s3(*arguments):
    cluster = RaftCluster(*arguments)
    cluster.nodes[0].write_config(s3_settings())
    return cluster


def metrics_of(node):
    return Client((node.host, node.metrics_port), None).request("GET", "/metrics").body.decode()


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
def test_each_node_reads_what_the_others_store(tmp_path):
    with running_raft_cluster(tmp_path) as cluster:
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
            metrics = metrics_of(node)
            assert re.search(r"^callfs_peer_requests_total\S* [1-9]", metrics, re.MULTILINE)
            assert not re.search(r"^callfs_peer_failures_total\S* [1-9]", metrics, re.MULTILINE)


class TLSCluster(RaftCluster):
    """A cluster with verified TLS for clients, peer transfers and Raft."""

    def __init__(self, folder, *arguments):
        super().__init__(folder, *arguments)
        authority, peers = Authority(folder, "raft"), folder / "peers.pem"
        peers.write_text("".join(node.cert_path.read_text() for node in self.nodes))
        for node in self.nodes:
            certificate, key = authority.certificate(instance_of(node), f"IP:{node.host}")
            key.chmod(0o600)
            raft = {
                "tls_cert_file": str(certificate),
                "tls_key_file": str(key),
                "tls_ca_file": str(authority.ca_file),
            }
            node.write_config({"raft": raft, "backend": {"internal_proxy_ca_file": str(peers)}})

    def _daemon(self, number, folder, settings):
        return Daemon(folder, settings, host=f"127.0.0.{number}", secure=True)


def test_a_rolling_restart_with_tls(tmp_path):
    with running_raft_cluster(tmp_path, settings={"limits": ROOMY_LIMITS}, make=TLSCluster) as cluster:
        cluster.whole()
        old = {f"/old/{size}": content(size) for size in (100, *SIZES)}
        for path, data in old.items():
            cluster.nodes[0].client().stored(path, data)
        leader = cluster.leader()
        first, last = cluster.others(leader)
        for step, node in enumerate((first, leader, last)):  # the second step is an election
            node.restart()
            cluster.whole()
            clients = cluster.clients()
            for number, writer in enumerate(clients):
                assert {path: writer.content(path) for path in old} == old
                for size in (*SIZES, 3 * 1024 * 1024):
                    data = content(size, 3 * step + number)
                    assert writer.put("/file", data).status in (200, 201, 204)
                    assert [reader.content("/file") for reader in clients] == [data] * 3
