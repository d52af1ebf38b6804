"""Backups and restores after something has changed: the store, the disk, the bucket, the nodes or the secrets."""

import json
import os
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from callfs.cli.options import load_configuration
from callfs.jobs.health.last_backup import read_backups
from callfs.metadata.export_format import InstanceRecord
from callfs.metadata.storage.stored import damaged_ids
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import generations, read_identity
from callfs.offline.reporting import SILENT, CommandFailed
from callfs.offline.saved_secrets import add_secrets
from tests.acceptance.s3_api.test_public_reads import document, statement
from tests.acceptance.test_backup import command
from tests.acceptance.test_cluster_recovery import CODED, PLAIN, running, succeeds
from tests.acceptance.test_salvage import SETTINGS, Snapshot, call, overwrite
from tests.cli.test_fsck_bucket import Bucket
from tests.support.daemon import callfs
from tests.support.disk_calls import DiskCalls
from tests.support.ports import free_port
from tests.support.s3 import end_shared_servers
from tests.support.s3_api import RawS3, s3_client, s3_settings
from tests.support.waiting import eventually


@pytest.fixture
def backups(tmp_path):
    return str(tmp_path / "backups")


def newest(backups):
    return str(generations(Path(backups))[-1])


def lose_database(node):
    node.kill()
    for path in node.folder.glob("callfs.sqlite3*"):
        path.unlink()


def recorded(node):
    config = load_configuration(node.config_path, warn=False).config
    return [each.destination for each in read_backups(config, read_identity(node.root).store_id)]


def test_the_service_started_empty(start_daemon, backups):
    node = start_daemon(SETTINGS)
    node.client().stored("/file")
    succeeds(node, "backup", backups)
    real = newest(backups)
    lose_database(node)
    shutil.rmtree(node.root)
    assert f"{real} is a backup of another" in succeeds(node.start(), "backup", "--keep=1", backups).stderr
    node.terminate()
    done = command(node, "restore", backups)
    assert (done.returncode, real in done.stderr) == (1, True)
    report = json.loads(succeeds(node, "restore", real, "--json").stdout)
    assert (report["ok"], report["backup"], report["errors"], report["unresolved"]) == (True, real, [], 0)
    assert recorded(node) == []
    succeeds(node, "backup", "--verify", backups)
    assert recorded(node) == [real]
    assert node.start().client().content("/file") == b"content"


@pytest.mark.parametrize("kind", [(), ("--cluster",)])
def test_a_damaged_inline_file(start_daemon, backups, tmp_path, kind):
    node = start_daemon(SETTINGS)
    for name in ("bad", "good"):
        node.client().stored(f"/{name}", name.encode())
    succeeds(node, "backup", *kind, backups)
    intact = newest(backups)
    with closing(sqlite3.connect(node.database, isolation_level=None)) as connection:
        connection.execute("UPDATE contents SET data = ? WHERE data = ?", (b"bAd", b"bad"))

    def names_it(*arguments):
        done = command(node, *arguments)
        output = done.stdout + done.stderr
        assert (done.returncode, "/bad" in output, "/good" in output) == (1, True, False), output

    names_it("backup", *kind, "--keep=1", backups)
    assert recorded(node) == [intact]
    if not kind:
        names_it("fsck")
        names_it("export", str(tmp_path / "tree"))
        names_it("metadata", "export", "export.jsonl")
        lose_database(node)
        names_it("metadata", "import", "export.jsonl")
    lose_database(node)
    names_it("restore", backups)
    assert node.start().client().content("/good") == b"good"
    succeeds(node, "restore", intact, "--path", "/bad")
    assert node.client().content("/bad") == b"bad"


@pytest.mark.parametrize(("kind", "decision"), [((), "--adopt-unclaimed"), (("--cluster",), "--discard-unclaimed")])
def test_blobs_newer_than_the_backup(start_daemon, backups, kind, decision):
    node = start_daemon()
    node.client().stored("/changed", b"old")
    succeeds(node, "backup", *kind, backups)
    node.client().stored("/d/later", b"later")
    node.client().put("/changed", b"new")
    lose_database(node)
    old = BlobTree(node.root / "blobs").path("0" * 26)
    old.parent.mkdir(exist_ok=True)
    os.utime(node.blob_of(b"later").rename(old), (0, 0))
    for done in (command(node, "restore", backups), node.fsck("--repair", "--force")):
        assert done.returncode == 0
        assert set(re.findall("unclaimed_blob: (.*):", done.stdout)) == {"/changed", "/d/later"}
    report = json.loads(succeeds(node, "fsck", decision, "--json").stdout)
    assert (report["ok"], report.get("files")) == (True, 2 if decision == "--adopt-unclaimed" else None)
    output = "\n".join(report["messages"])
    succeeds(node, "fsck", "--repair", "--force")
    assert old.exists() == (decision == "--adopt-unclaimed")
    if old.exists():
        assert [node.restart().client().content("/d/later"), node.client().content("/changed")] == [
            b"later",
            b"old",
        ]
        (moved,) = re.findall("adopted: (/recovered.*/changed)", output)
        assert node.client("carol").content(moved) == b"new"
        assert [node.client("bob").get(path).status for path in ("/d/later", moved)] == [404, 404]


def test_missing_grants_are_named(start_daemon, backups):
    node = start_daemon(SETTINGS)
    carol = node.client("carol")
    call(carol, "POST", "/v1/users", user="dave")
    carol.stored("/home/dave/file")
    call(carol, "PATCH", "/v1/grants/home/dave", grants={"user:dave": "manage"})
    succeeds(node, "backup", backups)
    succeeds(node, "restore", backups, "--path", "/home")
    for path in ("/home", "/home/dave/file"):
        assert carol.delete("/home/dave", "recursive=true").status < 300
        done = command(node, "restore", backups, "--path", path)
        assert (done.returncode, "callfs grant /home/dave user:dave manage" in done.stderr) == (1, True)


@pytest.mark.parametrize("has_secrets", [False, True])
def test_secrets(start_daemon, backups, has_secrets):
    secret = os.urandom(16).hex()
    node = start_daemon({"auth": {"key_secret": secret}})
    token = node.client().link(node.client().stored("/file"), 3600).json()["token"]
    call(node.client(), "POST", "/v1/keys", s3=True)
    succeeds(node, "backup", backups, *["--include-secrets"] * has_secrets)
    saved = Path(newest(backups), "secrets.json")
    assert (secret in saved.read_text(), saved.stat().st_mode & 0o077) == (has_secrets, 0)
    assert (node.link_secret in saved.read_text()) == has_secrets
    new = start_daemon(start=False)
    done = command(new, "restore", backups)
    assert (done.returncode, "1 link may not work" in done.stderr) == (1, True)
    assert node.link_secret not in new.config_path.read_text()
    lose_database(new)
    done = command(new, "restore", backups, "--secrets")
    assert (done.returncode, "1 S3 key" in done.stderr) == (int(not has_secrets), not has_secrets), done.stderr
    assert new.start().client(None).request("GET", f"/download/{token}").status == (200 if has_secrets else 404)


def test_root_restores_for_the_owner_of_the_data_directory(start_daemon, backups, needs_root):
    node = start_daemon({"backend": {"inline_max_size": 0}})
    for path in ("/one", "/two"):
        node.client().stored(path)
    succeeds(node, "backup", backups)
    saved = list(Path(newest(backups)).glob("blobs/*/*"))
    for blob in saved:
        os.chown(blob, 741, 741)
    new = start_daemon(start=False)
    root = load_configuration(new.config_path, warn=False).config.backend.localfs_root_path
    root.mkdir(exist_ok=True)
    os.chown(root, 742, 742)
    succeeds(new, "restore", backups)
    assert [{each.stat().st_uid for each in paths} for paths in (saved, root.rglob("*"))] == [{741}, {742}]

    lost, foreign = new.blobs()
    lost.unlink()
    os.chown(foreign, 741, 741)
    done = command(new, "restore", backups)
    assert (done.returncode, "cannot read 1 file" in done.stderr, "Clean" in done.stdout) == (1, True, False)


def test_a_used_link_needs_no_secret(start_daemon, backups):
    node = start_daemon()
    token = node.client().link(node.client().stored("/file"), 3600).json()["token"]
    assert node.client(None).request("GET", f"/download/{token}").body == b"content"
    node.terminate()
    succeeds(node, "backup", backups)
    succeeds(start_daemon(start=False), "restore", backups)


def test_secrets_are_added_durably_after_a_file_reference(start_daemon, tmp_path, monkeypatch):
    own, saved = os.urandom(16).hex(), os.urandom(16).hex()
    (tmp_path / "own").write_text(own)
    (tmp_path / "secrets.json").write_text(json.dumps({"key_secret": [saved]}))
    node = start_daemon({"auth": {"key_secret": {"file": str(tmp_path / "own")}}}, start=False)
    loaded = load_configuration(node.config_path, warn=False)
    with monkeypatch.context() as patched:
        patched.setenv("CALLFS_AUTH__KEY_SECRET", own)
        with pytest.raises(CommandFailed, match="environment overrides"):
            add_secrets(loaded, tmp_path, SILENT)
    with DiskCalls(node.folder) as calls:
        config = add_secrets(loaded, tmp_path, SILENT)
    assert [each.reveal() for each in config.auth.key_secret] == [own, saved]
    assert own not in node.config_path.read_text()
    assert [each.kind for each in calls.of("fsync", "rename")] == ["fsync", "rename", "fsync"]


@pytest.mark.moto
@pytest.mark.parametrize("kind", [pytest.param((), marks=pytest.mark.full), ("--cluster",)])
def test_content_only_in_s3(start_daemon, backups, tmp_path, request, kind):
    request.addfinalizer(end_shared_servers)
    bucket = Bucket(f"restore-{len(kind)}/")
    node = start_daemon(bucket.settings())
    for path in ("/file", "/same"):
        node.client().stored(path)
    assert "2 files is stored only in S3" in succeeds(node, "backup", *kind, "--exclude-s3", backups).stdout
    assert "no bucket is configured" in command(start_daemon(start=False), "restore", backups).stderr
    succeeds(node, "backup", *kind, "--keep=1", backups)
    assert callfs("backup", "--verify", backups).returncode == 0
    node.terminate()
    assert "needs an empty" in command(node, "restore", backups, "--bucket-lost").stderr
    for settings, options in (({}, ()), (Bucket(f"new-{len(kind)}/").settings(), ["--bucket-lost"])):
        new = start_daemon(settings, start=False)
        succeeds(new, "restore", backups, *options, "--no-secrets")
        assert new.start().client().content("/file") == new.client().content("/same") == b"content"
    shutil.copytree(backups, tmp_path / "copy")
    for blob in Path(backups).glob("*/blobs/*/*"):
        blob.write_bytes(b"CONTENT")
    assert callfs("backup", "--verify", backups).returncode == 1
    for key in bucket.server.keys(f"{bucket.prefix}blobs/"):
        bucket.server.client().delete_object(Bucket=bucket.server.bucket, Key=key)
    done = command(node.start(), "backup", *kind, "--include-s3", backups)
    assert (done.returncode, "missing: /same" in done.stderr) == (1, True)
    succeeds(node, "restore", str(tmp_path / "copy"), "--path", "/file")
    assert node.client().content("/file") == b"content"


@pytest.mark.moto
def test_unchanged_content_from_s3_is_not_read_again(start_daemon, backups, request):
    request.addfinalizer(end_shared_servers)
    node = start_daemon(Bucket("unchanged/").settings())
    node.client().stored("/file")
    arguments = ("backup", "--include-s3", "--verify-every=1000", backups)
    assert "unchanged" not in succeeds(node, *arguments).stdout.partition("\n")[2]
    assert "0 blobs (0 B).\nAlso saved 1 unchanged blob (7 B)" in succeeds(node, *arguments).stdout
    next(Path(backups).glob("*/blobs/*/*")).write_bytes(b"cont")
    assert "copied again: /file" in succeeds(node, *arguments).stderr


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.timeout(140)
def test_fewer_nodes(tmp_path, start_daemon):
    with running(tmp_path, "raft") as site:
        succeeds(site.nodes[0], "backup", "--cluster", site.backups)
        site.lose_metadata()
        alone = start_daemon({"instance_discovery": {"instance_id": "other"}}, start=False)
        succeeds(alone, "restore", site.backups)
        succeeds(alone, "fsck", "--deep")
        client = alone.start().client()
        assert {path: client.content(path) for path in CODED | PLAIN} == CODED | PLAIN
        site.nodes = site.nodes[:2]
        assert "--nodes must be" in command(site.nodes[1], "restore", site.backups, "--nodes=node-1,x").stderr
        for node in site.nodes:
            shutil.rmtree(node.root)
            succeeds(node, "restore", site.backups, "--nodes=node-1,node-2")
        site.start()
        site.check(CODED | PLAIN)


def test_an_inline_file_that_is_marked_as_lost(start_daemon, backups):
    node = start_daemon(SETTINGS)
    node.client().stored("/bad", b"bad")
    succeeds(node, "backup", backups)
    intact = newest(backups)
    with closing(sqlite3.connect(node.database, isolation_level=None)) as connection:
        connection.execute("UPDATE contents SET data = ?", (b"bAd",))
        page = connection.execute("SELECT pageno FROM dbstat WHERE name = 'blobs_by_place'").fetchone()

    def is_marked(each):
        return bool(damaged_ids(Snapshot(each.database).inodes["/bad"]))

    assert node.restart().client().get("/bad").code == "CONTENT_LOST"
    eventually(lambda: is_marked(node), what="the mark")
    new = start_daemon(SETTINGS, start=False)
    for done in (command(node, "backup", "--keep=1", backups), node.fsck(), command(new, "restore", backups)):
        assert (done.returncode, "/bad" in done.stdout + done.stderr) == (1, True), done.stderr
    succeeds(new.start(), "restore", intact, "--path", "/bad")
    assert (new.client().content("/bad"), is_marked(new)) == (b"bad", False)
    eventually(
        lambda: not any(map(damaged_ids, Snapshot(new.database).inodes.values())),
        within_seconds=30,
        what="the replaced version's repair",
    )
    succeeds(new, "fsck")
    node.terminate()
    overwrite(node.database, page)
    report = json.loads(succeeds(node, "fsck", "--salvage", "--backup", intact, "--json").stdout)
    assert (report["ok"], report["files"], report["losses"]) == (True, 1, 0)
    assert (is_marked(node), node.start().client().content("/bad")) == (False, b"bad")


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.timeout(140)
def test_the_status_after_a_restore_onto_one_machine(tmp_path, start_daemon):
    with running(tmp_path, "raft") as site:
        succeeds(site.nodes[0], "backup", "--cluster", site.backups)
    alone = start_daemon({"instance_discovery": {"instance_id": "other"}}, start=False)
    succeeds(alone, "restore", site.backups)
    records = Snapshot(alone.database).records
    assert [each.instance.id for each in records if isinstance(each, InstanceRecord)] == ["other"]
    output = command(alone.start(), "status").stdout
    assert "No damage is known" in output
    assert not re.search(r"node-\d", output)


def test_a_missing_bucket_policy_is_named(start_daemon, backups):
    node = start_daemon(s3_settings())
    s3 = s3_client(node, "carol")
    s3.create_bucket(Bucket="media")
    s3.put_object(Bucket="media", Key="a", Body=b"a")
    s3.put_bucket_policy(Bucket="media", Policy=document(statement("media")))
    assert command(node, "backup", str(backups)).returncode == 0
    s3.delete_object(Bucket="media", Key="a")
    s3.delete_bucket_policy(Bucket="media")
    done = command(node, "restore", backups, "--path", "/media")
    assert (done.returncode, "bucket policy and ACLs were not restored" in done.stderr) == (1, True), done.stderr
    assert (node.client("carol").content("/media/a"), RawS3(node, None)("GET", "/media/a").status) == (b"a", 403)


def test_an_import_into_raft_needs_the_id_of_the_data_directory(start_daemon):
    node = start_daemon({"instance_discovery": {"instance_id": "used"}})
    node.terminate()
    succeeds(node, "metadata", "export", "export.jsonl")
    raft = {"bind_addr": f"127.0.0.1:{free_port()}", "data_dir": str(node.folder / "raft"), "bootstrap": True}
    node.write_config({"metadata_store": {"type": "raft"}, "dlm": {"type": "raft"}, "raft": raft})
    node.write_config({"instance_discovery": {"instance_id": "node-1"}})
    done = command(node, "metadata", "import", "export.jsonl")
    assert (done.returncode, "instance_id to used" in done.stderr) == (1, True), done.stderr
    node.write_config({"instance_discovery": {"instance_id": "used"}})
    succeeds(node, "metadata", "import", "export.jsonl")
