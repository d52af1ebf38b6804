"""A complete backup restores into a new bucket, onto nodes without disks, and back onto a disk."""

import os
import shutil
import socket
from pathlib import Path

import pytest

from callfs.offline.generation import generations
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_encrypted_backups import KINDS, SETTINGS, served, with_key_file, write_files
from tests.acceptance.test_encryption import MARKER
from tests.acceptance.test_salvage import call
from tests.support.daemon import callfs_begun, merged
from tests.support.encryption import enable
from tests.support.postgres import shared_server as postgres_server
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.slow]


@pytest.fixture
def backups(tmp_path):
    return str(tmp_path / "backups")


def diskless(bucket, **backend):
    store = {"type": "postgres", "dsn": postgres_server().new_schema()}
    return bucket.settings(localfs_root_path="", **backend) | {"metadata_store": store}


def check(node, files):
    succeeds(node, "fsck", "--deep")
    assert served(node.start(), files) == files

    def problems():
        findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
        return [
            each for each in findings if each["needs_action"] and each["subject_kind"] in ("redundancy", "node")
        ]

    eventually(lambda: not problems(), within_seconds=30, what="a calm status")
    for path, content in files.items():
        assert node.client().put(path, content).status == 200


@pytest.mark.parametrize(("kind", "is_encrypted"), [("node", True), ("cluster", False)])
def test_from_a_disk_to_a_bucket_and_back(start_daemon, new_bucket, tmp_path, backups, kind, is_encrypted):
    node, keys = start_daemon(SETTINGS), {}
    if is_encrypted:
        enable(tmp_path / "saved.keys", node)
        keys = {"encryption": with_key_file(tmp_path / "saved.keys")["encryption"]}
    files = write_files(node.client(), "d")
    succeeds(node, "backup", *KINDS[kind], backups)

    bucket = new_bucket()
    stateless = start_daemon(diskless(bucket) | keys | {"instance_discovery": {"instance_id": "pod"}}, start=False)
    assert "Wrote 2 objects" in succeeds(stateless, "restore", backups).stdout
    for key in list(bucket.keys()):
        stored = bucket.server.client().get_object(Bucket=bucket.server.bucket, Key=key)["Body"].read()
        assert (MARKER in stored) != is_encrypted
    check(stateless, files)

    succeeds(stateless, "backup", *KINDS[kind], "--include-s3", f"{backups}2")
    for settings in (diskless(new_bucket()), {}):
        new = start_daemon(settings | keys, start=False)
        succeeds(new, "restore", f"{backups}2")
        check(new, files)


@pytest.mark.parametrize("kind", KINDS)
def test_a_new_bucket_gets_objects_and_shards(start_daemon, new_bucket, backups, kind):
    settings = merged(SETTINGS, {"erasure": {"shard_backend": "s3"}})
    node = start_daemon(merged(settings, new_bucket().settings()))
    files = write_files(node.client(), "d")
    succeeds(node, "backup", *KINDS[kind], "--include-s3", backups)
    new = start_daemon(merged(settings, new_bucket().settings()), start=False)
    succeeds(new, "restore", backups)
    assert new.blobs() == []
    check(new, files)


def test_a_tiered_file_can_be_overwritten_without_disks(start_daemon, new_bucket, backups):
    node = start_daemon((old := new_bucket()).settings(default_backend="localfs"))
    node.client().stored("/file")
    call(node.client("carol"), "PATCH", "/v1/policy/", storage={"s3_after": 1})
    eventually(lambda: old.keys() and not node.blobs(), within_seconds=60, what="the tiering")
    succeeds(node, "backup", "--include-s3", backups)
    new = start_daemon(diskless(new_bucket()), start=False)
    succeeds(new, "restore", backups)
    check(new, {"/file": b"content"})


def test_only_the_bucket_is_lost(start_daemon, new_bucket, backups):
    old = new_bucket()
    node = start_daemon(old.settings())
    node.client().stored("/saved", b"saved")
    succeeds(node, "backup", "--include-s3", backups)
    node.client().stored("/later", b"later")
    old.server.client().delete_object(Bucket=old.server.bucket, Key=old.blob(b"saved"))
    assert node.client().get("/saved").code == "CONTENT_LOST"
    node.terminate()
    node.write_config((bucket := new_bucket()).settings())
    done = command(node, "restore", backups)
    assert (done.returncode, "add --bucket-lost" in done.stderr, bucket.state()) == (1, True, {})
    for _ in range(2):
        done = command(node, "restore", backups, "--bucket-lost")
        assert (done.returncode, "/later" in done.stderr, "/saved" in done.stderr) == (1, True, False), done.stderr
    node.start().client().delete("/later")
    node.terminate()
    check(node, {"/saved": b"saved"})


def test_the_last_complete_backup_fills_a_lost_bucket(start_daemon, new_bucket, backups):
    node = start_daemon(new_bucket().settings(default_backend="localfs"))
    node.client().stored("/file")
    succeeds(node, "backup", backups)
    assert node.client("carol").patch("/file", backend="s3").status == 200
    succeeds(node, "backup", "--exclude-s3", backups)
    node.terminate()
    node.write_config(new_bucket().settings())
    assert "add --bucket-lost" in command(node, "restore", backups).stderr
    done = command(node, "restore", backups, "--bucket-lost")
    assert (done.returncode, done.stderr.count(": /file"), "An older backup" in done.stderr) == (1, 1, True)
    succeeds(node, "restore", str(generations(Path(backups))[0]), "--bucket-lost")
    check(node, {"/file": b"content"})


def test_damage_costs_one_file(start_daemon, new_bucket, backups):
    node, files = start_daemon(), {"/bad": b"bad", "/good": b"good"}
    for path, content in files.items():
        node.client().stored(path, content)
    succeeds(node, "backup", "--cluster", backups)
    (blob,) = (each for each in Path(backups).glob("*/blobs/*/*") if each.read_bytes() == b"bad")
    blob.write_bytes(b"bAd")
    new = start_daemon(diskless(bucket := new_bucket()), start=False)
    done = command(new, "restore", backups)
    assert (done.returncode, "/bad" in done.stderr, len(bucket.keys())) == (1, True, 1)
    blob.write_bytes(b"bad")
    bucket.put(bucket.blob(b"good"), b"gOod")
    assert "Wrote 2 objects" in succeeds(new, "restore", backups, "--bucket-lost", "--deep").stdout
    check(new, files)


def test_a_refusal_changes_nothing_and_a_killed_restore_resumes(start_daemon, new_bucket, backups):
    node, files = start_daemon(), {f"/{number}": os.urandom(100) for number in range(40)}
    for path, content in files.items():
        node.client().stored(path, content)
    succeeds(node, "backup", backups)
    start_daemon((foreign := new_bucket()).settings()).terminate()
    before, new = foreign.state(), start_daemon(diskless(foreign), start=False)
    done = command(new, "restore", backups)
    assert (done.returncode, "another metadata store" in done.stderr, foreign.state()) == (1, True, before)

    new.write_config((bucket := new_bucket()).settings())
    with callfs_begun("restore", "-c", str(new.config_path), backups) as process:
        eventually(bucket.keys, within_seconds=30, what="the first object")
        process.kill()
    succeeds(new, "restore", backups)
    assert len(bucket.keys()) == len(files)
    succeeds(new, "restore", backups, "--nodes=node-1")
    done = command(new, "restore", backups, "--nodes=node-1,other")
    assert (done.returncode, "--nodes needs an empty" in done.stderr) == (1, True)
    check(new, files)


def test_a_disk_is_lost_after_a_recall(start_daemon, new_bucket, backups):
    store = {"metadata_store": {"type": "postgres", "dsn": postgres_server().new_schema()}}
    node, files = start_daemon(new_bucket().settings(default_backend="localfs") | store), {}
    for path in ("/tiered-before", "/tiered-after"):
        files[path] = os.urandom(20_000)
        node.client().stored(path, files[path])
    assert node.client("carol").patch("/tiered-before", backend="s3").status == 200
    succeeds(node, "backup", "--include-s3", backups)
    assert node.client("carol").patch("/tiered-after", backend="s3").status == 200
    for path in files:
        assert node.client("carol").patch(path, backend="localfs").status == 200
    node.terminate()
    shutil.rmtree(node.root)
    succeeds(node, "restore", backups)
    check(node, files)


def test_a_bucket_that_is_gone_is_no_success(start_daemon, new_bucket, backups):
    node = start_daemon((bucket := new_bucket()).settings())
    node.client().stored("/file")
    succeeds(node, "backup", "--include-s3", backups)
    new = start_daemon(bucket.settings(s3_bucket_name="deleted"), start=False)
    done = command(new, "restore", backups)
    assert (done.returncode, "Nothing was changed" in done.stderr) == (1, True), done.stderr
    new.write_config(new_bucket().settings())
    succeeds(node, "backup", "--exclude-s3", f"{backups}2")
    assert "Nothing was changed" in command(new, "restore", f"{backups}2").stderr
    succeeds(new, "restore", backups)
    check(new, {"/file": b"content"})


def test_an_unreachable_bucket_is_no_success(start_daemon, new_bucket, backups):
    node = start_daemon((bucket := new_bucket()).settings())
    node.client().stored("/file")
    succeeds(node, "backup", "--include-s3", backups)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        new = start_daemon(bucket.settings(s3_endpoint=f"http://127.0.0.1:{closed.getsockname()[1]}"), start=False)
        done = command(new, "restore", backups)
    assert (done.returncode, "was not checked" in done.stderr, "--bucket-lost" in done.stderr) == (1, True, True)
    new.write_config(new_bucket().settings())
    succeeds(new, "restore", backups, "--bucket-lost")
    check(new, {"/file": b"content"})
