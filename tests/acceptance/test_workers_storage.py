"""Several processes that serve one node, each with its own way to the bucket and to other nodes."""

import random
import secrets
from pathlib import Path

import pytest

from tests.acceptance.conftest import shown_on_failure
from tests.acceptance.test_workers import WORKERS, Overwriter, kill_under
from tests.support.cluster import Cluster, metadata_server
from tests.support.s3 import shared_server
from tests.support.waiting import eventually

PARTS = random.Random(3).randbytes(9 << 20)
"""More than one request takes."""


@pytest.mark.moto
@pytest.mark.postgres
def test_killed_under_writes(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """
    Workers that die with bytes on their way to S3 and to other nodes lose nothing that was acknowledged, and leave
    nothing half written there.
    """
    s3, server = shared_server(), metadata_server("postgres")
    settings = {
        "backend": {
            "s3_bucket_name": s3.bucket,
            "s3_key_prefix": f"workers/{secrets.token_hex(4)}/",
            "s3_endpoint": s3.endpoint,
            "s3_addressing": "path",
            "s3_access_key": s3.access_key,
            "s3_secret_key": s3.secret_key,
        },
        "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1},
    }
    cluster = Cluster(tmp_path, server, settings, nodes=0)
    try:
        server.start()
        node = cluster.add_node({"server": {"workers": WORKERS}})
        others = [cluster.add_node() for _ in range(2)]
        for each in cluster.nodes:
            shown_on_failure(request, each)
        cluster.start()
        writers = [Overwriter(node, "/large", "backend=s3", PARTS), Overwriter(node, "/coded", "erasure=true")]
        kill_under(writers, node, times=2, between=2)
        for other in others:
            assert other.blobs()
            eventually(lambda other=other: not [*(other.root / "staging").iterdir()], what="the end of half shards")
    finally:
        cluster.close()
        server.close()
