"""MinIO's health checks on the S3 port."""

import pytest

from tests.acceptance.s3_api.conftest import DOMAIN
from tests.support.ports import free_port
from tests.support.s3_api import RawS3, error_of, s3_endpoint
from tests.support.waiting import eventually

CHECKS = ("live", "ready", "cluster/read", "cluster")


def statuses(daemon, method="GET", signer=None):
    return [RawS3(daemon, signer)(method, f"/minio/health/{name}").status for name in CHECKS]


def test_a_ready_node(daemon):
    assert statuses(daemon) == statuses(daemon, "HEAD") == statuses(daemon, signer="alice") == [200] * 4


def test_other_requests_are_not_checks(daemon, raw, bucket):
    anonymous = RawS3(daemon, None)
    assert error_of(raw("PUT", "/minio/health/live", b"")) == (404, "NoSuchBucket")
    assert error_of(anonymous("GET", "/minio/health/other")) == (404, "NoSuchBucket")
    assert anonymous("GET", "/minio/health/live", None, {"Host": f"{bucket}.{DOMAIN}"}).status == 403
    assert error_of(anonymous("GET", "/minio/health/cluster?maintenance=true")) == (501, "NotImplemented")


def test_a_bucket_named_minio(start_s3):
    daemon = start_s3()
    raw = RawS3(daemon)
    assert raw("PUT", "/minio").status == raw("PUT", "/minio/health/live", b"content").status == 200
    assert raw("GET", "/minio/health/live").body == b"content"
    assert statuses(daemon) == [403] * 4
    assert raw("DELETE", "/minio/health/live").status == raw("DELETE", "/minio").status == 204
    assert raw("GET", "/minio/health/live").status == 200  # unlike an unsigned check, it waits for the store
    assert statuses(daemon) == [200] * 4


def test_a_node_that_is_starting(start_s3):
    redis = {"type": "redis", "redis_addr": f"127.0.0.1:{free_port()}"}
    daemon = start_s3({"metadata_store": redis}, start=False).launch()
    eventually(lambda: "store_awaited" in daemon.log_text(), what="the wait for the store")
    assert statuses(daemon) == [200, 503, 503, 503]
    assert RawS3(daemon)("GET", "/minio/health/live").status == 503  # it may be an object


def test_a_full_disk(start_s3):
    assert statuses(start_s3({"server": {"min_free_bytes": "1000TB"}})) == [200, 200, 200, 503]


def test_a_lost_disk(start_s3):
    daemon = start_s3({"server": {"workers": 2}})
    daemon.root.rename(daemon.folder / "unmounted")
    assert daemon.health().status == 503
    assert statuses(daemon) == [200, 503, 503, 503]


@pytest.mark.full
def test_mc_ready(daemon, mc):
    mc.alias("node", s3_endpoint(daemon), "alice", daemon.keys["alice"])
    assert "is ready" in mc("ready", "node")
    assert "is ready" in mc("ready", "--cluster-read", "node")
