"""``callfs policy recall``, with real daemons and a real bucket."""

import json
import os

import pytest

from callfs.client import Client
from tests.support.manual import block
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3 import shared_server
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.tiering import EAGER, bucket_settings, findings, objects, remove_bucket, run
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.timeout(180)]


def delete_objects(keys):
    for key in keys:
        shared_server().client().delete_object(Bucket=shared_server().bucket, Key=key)


def pin(node, path, content):
    assert node.client().request("PUT", f"/v1/files{path}?backend=s3", content).status == 201


def test_every_version_outlives_the_bucket(start_daemon):
    node = start_daemon(bucket_settings(garbage_delay=0), launcher=EAGER)
    alice, old = node.client(), {f"/archive/{name}": os.urandom(300_000) for name in ("a", "b", "tree/c", "d")}
    for path, content in old.items():
        alice.stored(path, content)
    assert "backups" not in run(node, "policy set /archive --s3-after 1s --dry-run")
    assert "backups" not in run(node, "policy set /archive --s3-after 1s --keep 1d --overwrites")
    eventually(lambda: not node.blobs(), within_seconds=60, what="the tiering")
    with Client(node.origin, node.keys["alice"]) as client:
        client.write("/archive/a", b"second")
        client.write("/archive/a", b"third")
        client.remove("/archive/b")
        client.remove("/archive/tree", recursive=True)
    pin(node, "/pinned", b"pinned")

    for path in ("/", "/archive"):
        assert "callfs policy set /archive --s3-after never" in run(node, f"policy recall {path}", 5)
    unset, recall = block("policies", "policy recall").splitlines()
    assert "callfs policy recall /archive" in run(node, unset)
    assert "Nothing was changed" in run(node, "policy recall / --dry-run")
    assert not node.blobs_of(old["/archive/d"])
    assert "only in a recall of /" in run(node, recall)
    assert [len(node.blobs_of(each)) for each in (old["/archive/d"], b"pinned")] == [1, 0]
    assert "No file or version needs the bucket" in run(node, "policy recall /")
    assert len(objects(node)) >= 5  # earlier backups refer to them

    run(node, "policy set / --survive 2")  # this walks the history, which has kept its s3_after
    run(node, "redundancy status --wait 25")
    assert json.loads(run(node, "policy recall / --dry-run --json"))["files"] == 0
    delete_objects(objects(node))
    remove_bucket(node)
    node.restart()
    with Client(node.origin, node.keys["alice"]) as client:
        versions = [client.read("/archive/a", version=each.version) for each in client.history("/archive/a")]
        assert versions == [b"second", old.pop("/archive/a")]
        for path in ("/archive/b", "/archive/tree"):
            client.restore(path, next(client.history(path)).version)
        expected = old | {"/archive/a": b"third", "/pinned": b"pinned"}
        assert {path: client.read(path) for path in expected} == expected
    assert "Clean" in run(node, "fsck --deep")
    assert "s3_unconfigured" not in findings(node)


def test_parts_shards_and_replicas_return_once_no_setting_sends_them_back(start_daemon):
    node = start_daemon(s3_settings(bucket_settings(default_backend="s3", garbage_delay=0)))
    upload = {"Bucket": new_bucket(s3 := s3_client(node)), "Key": "joined"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    assert "backend.default_backend" in run(node, "policy recall /", 5)

    replicas = {"replication_enabled": True, "replica_backend": "s3", "require_replica_success": True}
    node.write_config({"backend": {"default_backend": "localfs"}, "ha": replicas})
    node.write_config({"erasure": {"enabled": True, "shard_backend": "s3"}})
    node.restart().client().stored("/replicated", b"replicated")
    assert node.client().request("PUT", "/v1/files/coded?data_shards=2&parity_shards=1", b"coded").status == 201
    assert "ha.replica_backend and erasure.shard_backend" in run(node, "policy recall /", 5)
    assert len(objects(node)) == 5

    del node.settings["ha"], node.settings["erasure"]
    node.write_config()
    assert "Recalled 3 files" in run(node.restart(), "policy recall / --keep-old 0")
    eventually(lambda: not objects(node), within_seconds=30, what="the deletion of the objects")
    s3_client(node).complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    paths = f"/{upload['Bucket']}/joined", "/replicated", "/coded"
    assert [node.client().content(each) for each in paths] == [b"part", b"replicated", b"coded"]


def test_a_missing_object_costs_one_file(start_daemon):
    node = start_daemon(bucket_settings())
    pin(node, "/lost", b"lost")
    delete_objects(objects(node))
    pin(node, "/other", b"other")
    assert node.client().request("POST", "/v1/recall/", b"{}", {"Content-Type": "application/json"}).status == 403
    assert "does not exist" in run(node, "policy recall /nowhere", 3)
    assert "is a file" in run(node, "policy recall /other", 1)
    for _ in range(2):
        assert run(node, "policy recall /", 1).count("not recalled: /lost: ") == 1
    assert node.blobs_of(b"other")


@pytest.mark.root
def test_nothing_moves_unless_all_fits_beside_the_history(start_on_disk, disk):
    node = start_on_disk(bucket_settings())
    run(node, "policy set / --keep 1d --purgeable")
    node.client().delete(node.client().stored("/deleted", os.urandom(12 << 20)))
    for number in range(8):  # each page of three would fit
        pin(node, f"/{number}", os.urandom(1 << 20))
    for options in ("--dry-run", ""):
        assert "/7: it does not fit" in run(node, f"policy recall / {options}", 1)
    assert disk.free_bytes() > 11 << 20
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.purge("/deleted", next(admin.history("/deleted")).version)
    eventually(lambda: disk.free_bytes() > 20 << 20, within_seconds=30, what="the space of the history")
    assert "Recalled 8 files" in run(node, "policy recall /")


def test_a_cluster_gives_each_file_the_redundancy_of_its_policy(tmp_path):
    files = {"/whole/file": os.urandom(50_000), "/coded/file": os.urandom(50_000)}
    with running_raft_cluster(tmp_path, settings=bucket_settings() | {"server": {"workers": 1}}) as cluster:
        asked, other = cluster.followers()
        for path, content in files.items():
            pin(asked, path, content)
        run(asked, "policy set /coded --shards 2+1 --shards-from 1KiB")
        run(asked, "redundancy status --wait 25")
        other.write_config({"backend": {"default_backend": "s3"}})
        other.restart()
        assert "backend.default_backend" in run(asked, "policy recall /", 5)
        other.write_config({"backend": {"default_backend": "localfs"}})
        other.restart()
        run(asked, "redundancy status --wait 25")

        assert "Recalled 2 files" in run(asked, "policy recall /")
        assert sorted(len(node.blobs()) for node in cluster.nodes) == [1, 2, 2]
        delete_objects(objects(asked))
        asked, other = cluster.followers()
        other.kill()
        assert {path: asked.client().content(path) for path in files} == files
