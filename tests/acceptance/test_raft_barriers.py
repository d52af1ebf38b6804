"""A download costs one read barrier in the whole cluster, including its authentication and any peer's part."""

import os
import sys
from statistics import median_low

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_permission_levels import call
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.s3_api import RawS3, s3_settings

pytestmark = pytest.mark.slow

CONTENT = os.urandom(100 * 1024)


def recording_cluster(folder, settings, nodes):
    cluster = RaftCluster(folder, settings, nodes)
    for node in cluster.nodes:
        node.launcher = (sys.executable, "-m", "tests.support.barrier_daemon")
        node.write_config(s3_settings(host=node.host))
    return cluster


def barriers_per_download(cluster, send, target):
    """Return the median, because background jobs also read occasionally."""

    def total():
        return sum(node.config_path.with_name("barriers").stat().st_size for node in cluster.nodes)

    counts = []
    for _ in range(21):
        before = total()
        assert send("GET", target).body == CONTENT
        counts.append(total() - before)
    return median_low(counts)


def test_a_download_needs_one_barrier(tmp_path):
    with running_raft_cluster(tmp_path, settings={"limits": ROOMY_LIMITS}, make=recording_cluster) as cluster:
        admin = cluster.nodes[0].client("carol")
        api_key = call(admin, "POST", "/v1/users", user="dana", is_restricted=False)["key"]
        s3_key = call(admin, "POST", "/v1/keys", user="dana", s3=True)
        signer = (s3_key["access_key_id"], s3_key["key"])
        s3 = RawS3(cluster.nodes[0], signer)
        assert s3("PUT", "/bucket").status == 200
        assert s3("PUT", "/bucket/file", CONTENT).status == 200
        assert {bool(node.blobs_of(CONTENT)) for node in cluster.nodes} == {True, False}
        counts = []
        for node in cluster.nodes:
            rest = Client(node.address, api_key)
            counts.append(barriers_per_download(cluster, rest.request, "/v1/files/bucket/file"))
            counts.append(barriers_per_download(cluster, RawS3(node, signer), "/bucket/file"))
            rest.close()
        assert counts == [1] * 6
