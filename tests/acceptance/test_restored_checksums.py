"""Every kind of recovery writes the chunk checksums, before any read or the scrubber could add them."""

import os
import shutil

import pytest

from callfs.backends.sidecars import CHUNK_BYTES, BlobHasher
from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_repair import rot
from tests.acceptance.test_restore_shapes import diskless
from tests.support.damage import flip, sidecar_path
from tests.support.startup import wait_for_jobs

CONTENT = os.urandom(5 * CHUNK_BYTES + 7)


def expected_sidecar():
    hasher = BlobHasher()
    hasher.update(CONTENT)
    return hasher.sidecar()


def sidecars(node):
    return [sidecar_path(blob).read_bytes() for blob in node.blobs_of(CONTENT)]


@pytest.fixture
def node(start_daemon):
    node = start_daemon()
    wait_for_jobs(node, "scrub")
    node.client().stored("/video", CONTENT)
    return node


@pytest.fixture
def backups(tmp_path):
    return str(tmp_path / "backups")


@pytest.mark.parametrize("options", [(), ("--cluster",)])
def test_a_whole_node(node, backups, options):
    succeeds(node, "backup", *options, backups)
    node.kill()
    shutil.rmtree(node.root)
    node.database.unlink()
    succeeds(node, "restore", backups)
    assert sidecars(node) == [expected_sidecar()]
    flip(node.blob_of(CONTENT), 3 * CHUNK_BYTES)
    client = node.start().client()
    client.get("/video", headers={"Range": f"bytes={3 * CHUNK_BYTES}-"}).refused(503, "CONTENT_LOST")
    assert client.get("/video", headers={"Range": "bytes=0-99"}).body == CONTENT[:100]


def test_a_deep_restore_adds_those_of_existing_blobs(node, backups):
    node.client().stored("/other", b"other")
    succeeds(node, "backup", backups)
    node.terminate()
    shutil.rmtree(node.root / "sums")
    node.blob_of(b"other").unlink()
    succeeds(node, "restore", "--deep", backups)
    assert sidecars(node) == [expected_sidecar()]


def test_one_path(node, backups):
    succeeds(node, "backup", backups)
    node.client().put("/video", b"garbage")
    before = set(node.blobs())
    succeeds(node, "restore", backups, "--path", "/video", "--overwrite")
    assert [sidecar_path(each).read_bytes() for each in set(node.blobs()) - before] == [expected_sidecar()]


def test_a_repair(node, backups):
    succeeds(node, "backup", backups)
    rot(node.blob_of(CONTENT))
    node.client().get("/video").refused(503, "CONTENT_LOST")
    succeeds(node, "repair", backups)
    assert sidecars(node) == [expected_sidecar()]


@pytest.mark.parametrize("is_missing", [True, False])
def test_a_rebuild_adds_missing_ones_and_keeps_those_that_locate_damage(node, is_missing):
    node.terminate()
    blob = node.blob_of(CONTENT)
    if is_missing:
        shutil.rmtree(node.root / "sums")
    else:
        flip(blob, 0)
    node.database.unlink()
    node.fsck("--rebuild-metadata")
    assert sidecar_path(blob).read_bytes() == expected_sidecar()


@pytest.mark.moto
def test_a_bucket(start_daemon, node, new_bucket, backups):
    succeeds(node, "backup", backups)
    bucket = new_bucket()
    succeeds(start_daemon(diskless(bucket), start=False), "restore", backups)
    s3, name = bucket.server.client(), bucket.server.bucket
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=name)["Contents"] if "sums/" in each["Key"]]
    assert expected_sidecar() in [s3.get_object(Bucket=name, Key=key)["Body"].read() for key in keys]
