"""Real failovers and restores of PostgreSQL and Redis that lose acknowledged commits, and those that lose none."""

import json
import os
import re
import sys
from contextlib import suppress

import pytest

from tests.backends.peer.support import AS_PEER
from tests.backends.s3.support import new_prefix
from tests.support.advice import follows_advice
from tests.support.daemon import callfs
from tests.support.encryption import enable, holds
from tests.support.postgres import base_backup_of, running, standby_of
from tests.support.redis import RedisServer
from tests.support.s3 import shared_server
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
WATCHFUL = (sys.executable, "-m", "tests.support.watchful_daemon")


@pytest.fixture
def primary():
    with running(synchronous_commit=True) as server:
        yield server


@pytest.fixture
def diskless():
    s3 = shared_server()
    names = {"bucket_name": s3.bucket, "key_prefix": new_prefix(), "endpoint": s3.endpoint, "addressing": "path"}
    names |= {"access_key": s3.access_key, "secret_key": s3.secret_key, "labels": True}
    backend = {f"s3_{name}": value for name, value in names.items()}
    return {"backend": backend | {"default_backend": "s3", "localfs_root_path": ""}}


def on_postgres(dsn):
    return {"metadata_store": {"type": "postgres", "dsn": dsn}}


def on_redis(server):
    return {"metadata_store": {"type": "redis", "redis_addr": server.address}}


def findings(node):
    return node.client("carol").request("GET", "/v1/status").json()["findings"]


def alarms(node):
    return [each["alarm"] for each in findings(node) if each["subject_kind"] == "lost_commits"]


def wait_for_alarm(node, name="rewind"):
    eventually(lambda: alarms(node) == [name], within_seconds=30, what=f"the alarm {name}")


def is_quiet(node):
    """Return whether a node has no alarm, even after the check with which it stops."""
    return alarms(node.restart()) == []


def adopt(node, status=0):
    """Adopt the unclaimed blobs, and return the new paths."""
    result = node.fsck("--adopt-unclaimed")
    assert result.returncode == status, result.stdout + result.stderr
    return [line.split()[1] for line in result.stdout.splitlines() if line.startswith("adopted: ")]


def fail_over(standby):
    standby.primary.kill()
    standby.promote()


@pytest.mark.postgres
@follows_advice("callfs.jobs.rewinds.alarm", "callfs fsck --adopt-unclaimed")
def test_a_lagging_standby_costs_neither_version_of_a_file(start_daemon, primary, tmp_path):
    def back_up():
        done = callfs("backup", "-c", str(node.config_path), "--keep=1", "--json", str(tmp_path / "backups"))
        assert done.returncode == 0, done.stdout
        return json.loads(done.stdout)["path"]

    with standby_of(primary) as standby:
        node = start_daemon(on_postgres(standby.failover_dsn()), launcher=WATCHFUL)
        alice = node.client()
        alice.stored("/report", b"old version")
        standby.fall_behind()
        assert alice.put("/report", b"new version").status == 200
        alice.stored("/added", b"added")
        alice.delete(alice.stored("/deleted", b"deleted"))
        eventually(lambda: not node.blobs_of(b"deleted"), what="a run of the janitor")
        earlier = back_up()
        fail_over(standby)
        wait_for_alarm(node)
        assert alice.content("/report") == b"old version"
        alice.stored("/later")
        _, newest = back_up(), back_up()
        assert set(map(str, tmp_path.glob("backups/2*"))) == {earlier, newest}
        assert node.terminate() == 0
        added, report = adopt(node)
        assert is_quiet(node.start())
        assert (added, node.client().content(added)) == ("/added", b"added")
        assert node.client("carol").content(report) == b"new version"


@pytest.mark.postgres
def test_a_synchronous_standby_raises_no_alarm(start_daemon, primary):
    with standby_of(primary, synchronous=True) as standby:
        node = start_daemon(on_postgres(standby.failover_dsn()), launcher=WATCHFUL)
        alice = node.client()
        alice.link(alice.stored("/linked"))
        eventually((node.root / "witness").exists, what="the witness")
        eventually(lambda: json.loads((node.root / "witness").read_text())["counter"], what="the counter")
        alice.stored("/last")
        fail_over(standby)
        eventually(lambda: alice.put("/later").status == 201, within_seconds=30, what="a write")
        assert is_quiet(node)
        assert "store_rewound" not in node.log_text()


def block(path):
    with suppress(FileExistsError):
        path.mkdir()
    return path.is_dir()


@pytest.mark.postgres
def test_a_worker_notices_a_commit_that_no_witness_has_seen(start_daemon, primary):
    with standby_of(primary) as standby:
        node = start_daemon(on_postgres(standby.failover_dsn()) | {"server": {"workers": 2}}, launcher=WATCHFUL)
        eventually((node.root / "witness").exists, what="the witness")
        eventually(lambda: block(node.root / "witness.new"), what="a moment between two writes of the witness")
        standby.fall_behind()
        node.client().stored("/lost")
        fail_over(standby)
        wait_for_alarm(node)
        assert node.fsck("--discard-unclaimed").returncode == 0
        assert alarms(node) == []


@pytest.mark.postgres
def test_a_restart_with_the_new_address_forgets_no_commit(start_daemon, primary):
    with standby_of(primary) as standby:
        node = start_daemon(on_postgres(primary.dsn()) | {"server": {"workers": 2, "metadata_op_timeout": "2s"}})
        eventually((node.root / "witness").exists, what="the witness")
        standby.fall_behind()
        node.client().stored("/lost")
        fail_over(standby)
        assert node.terminate() == 0
        assert json.loads((node.root / "witness").read_text())["receipts"]
        node.write_config(on_postgres(standby.dsn()))
        wait_for_alarm(node.start())


@pytest.mark.postgres
@pytest.mark.moto
def test_new_nodes_notice_a_point_in_time_restore(start_daemon, primary, diskless):
    large, long_path = os.urandom(9 << 20), "/" + "/".join(["x" * 200] * 8)
    with base_backup_of(primary) as backup:
        old = start_daemon(s3_settings(on_postgres(primary.dsn()) | diskless))
        s3, alice = s3_client(old), old.client()
        bucket = new_bucket(s3)
        alice.stored(f"/{bucket}/source", b"source")
        upload = {"Bucket": bucket, "Key": "joined"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        parts = [
            {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
            for number, body in ((1, large), (2, b"end"))
        ]
        [(moment,)] = primary.execute("SELECT now()::text")
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        s3.copy_object(Bucket=bucket, Key="copied", CopySource=f"{bucket}/source")
        alice.stored("/large", large)
        alice.stored(long_path, b"no label")
        assert old.terminate() == 0
        backup.restore_to(moment)

        node = start_daemon(on_postgres(backup.dsn()) | diskless | {"instance_discovery": {"instance_id": "new"}})
        wait_for_alarm(node)
        expected = {f"/{bucket}/copied": b"source", f"/{bucket}/joined": large + b"end", "/large": large}
        (by_id,) = set(adopt(node)) - set(expected)
        assert all(node.client().content(path) == content for path, content in expected.items())
        assert (node.client("bob").get("/large").status, node.client().get(by_id).status) == (403, 404)
        assert node.client("carol").content(by_id) == b"no label"
        assert (alarms(node), adopt(node)) == ([], [])


@pytest.mark.moto
def test_labels_reveal_nothing_unasked_and_damage_is_not_adopted_as_intact(start_daemon, redis, diskless, tmp_path):
    backend, s3 = diskless["backend"], shared_server()
    del backend["localfs_root_path"], backend["s3_labels"]
    node, known = start_daemon(on_redis(redis) | diskless), set()
    redis.command("SAVE")

    def store(path):
        node.client().stored(path, path.encode())
        (key,) = set(s3.keys(f"{backend['s3_key_prefix']}blobs/")) - known
        known.add(key)
        return key, s3.client().head_object(Bucket=s3.bucket, Key=key)["Metadata"]

    assert store("/unlabeled")[1] == {}
    node.write_config({"backend": {"s3_labels": True}})
    node.restart()
    key, metadata = store("/damaged")
    assert holds(metadata["callfs-label"].encode(), b"/damaged")
    s3.client().put_object(Bucket=s3.bucket, Key=key, Metadata=metadata, Body=b"/dAmaged")
    enable(tmp_path / "saved.keys", node)
    assert not holds(store("/secret-name")[1]["callfs-label"].encode(), b"secret-name")
    assert node.terminate() == 0
    redis.kill()
    redis.start()

    damaged, by_id, secret = adopt(node, status=1)  # no daemon has noticed the rewind
    assert node.start().client().content(secret) == secret.encode() == b"/secret-name"
    assert node.client("carol").content(by_id) == b"/unlabeled"
    assert node.client().get(damaged).code == "CONTENT_LOST"
    assert alarms(node) == ["rewind"]


@pytest.mark.moto
def test_fsck_says_what_each_object_is(start_daemon, redis, diskless):
    node = start_daemon(s3_settings(on_redis(redis) | diskless))
    bucket = new_bucket(s3 := s3_client(node))
    node.client().stored("/report", b"first")
    redis.command("SAVE")
    for content in (b"second", b"third"):
        assert node.client().put("/report", content).status == 200
    upload = {"Bucket": bucket, "Key": "big"}
    s3.upload_part(**upload, UploadId=s3.create_multipart_upload(**upload)["UploadId"], PartNumber=1, Body=b"part")
    assert node.terminate() == 0
    redis.kill()
    redis.start()
    wait_for_alarm(node.start())

    part = f"part of an upload to /{bucket}/big"
    assert sorted(re.findall("unclaimed_blob: (.*): blob", node.fsck().stdout)) == ["/report", "/report", part]
    said, admin = node.fsck("--adopt-unclaimed").stdout, node.client("carol")
    described = {origin: admin.content(path) for path, origin in re.findall(r"adopted: (\S+) \((.*)\)", said)}
    assert described == {"earlier version of /report": b"second", part: b"part"}
    (directory,) = re.findall(r"under (\S+) are the newer versions", said.splitlines()[-1])
    assert (admin.content("/report"), admin.content(f"{directory}/report")) == (b"first", b"third")


def test_a_store_can_be_checked_moved_and_restored_after_an_adoption(start_daemon, redis, tmp_path):
    node = start_daemon(on_redis(redis))
    redis.command("SAVE")
    node.client().stored("/lost", b"lost")
    assert node.terminate() == 0
    redis.kill()
    redis.start()
    assert adopt(node) == ["/lost"]

    def succeeds(*arguments):
        result = callfs(*map(str, arguments), "-c", str(node.config_path))
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    succeeds("fsck")
    (tmp_path / "export").write_text(succeeds("metadata", "export"))
    redis.command("FLUSHALL")
    succeeds("metadata", "import", tmp_path / "export")
    succeeds("backup", tmp_path / "backups")
    redis.command("FLUSHALL")
    succeeds("restore", tmp_path / "backups")
    assert node.start().client().content("/lost") == b"lost"


def test_fsck_notices_a_rewind_first_and_an_adopted_blob_is_fenced(start_daemon, redis):
    node = start_daemon(on_redis(redis))
    redis.command("SAVE")
    node.client().stored("/lost", b"lost")
    assert node.terminate() == 0
    for options in (["--discard-unclaimed"], [], ["--repair", "--force"]):
        redis.kill()
        redis.start()
        result = node.fsck(*options)
        assert (result.returncode, "gone back in time" in result.stderr) == (1, True)
    assert "unclaimed_blob: /lost" in result.stdout
    assert "has lost commits" in callfs("metadata", "export", "-c", str(node.config_path)).stderr
    assert adopt(node) == ["/lost"]
    peer, headers = node.start().client(None), {"Authorization": f"Bearer {node.internal_secret}", **AS_PEER}
    assert peer.request("DELETE", f"/v1/internal/blobs/{node.blob_of(b'lost').name}", b"", headers).status == 204
    assert node.client().content("/lost") == b"lost"


def test_a_rewind_does_not_turn_encryption_off(start_daemon, redis, tmp_path):
    node = start_daemon(on_redis(redis), launcher=WATCHFUL)
    redis.command("SAVE")
    enable(tmp_path / "saved.keys", node)
    node.client().stored("/lost")
    assert node.terminate() == 0
    redis.kill()
    redis.start()
    wait_for_alarm(node.start())
    node.restart().client().stored("/secret", b"secret")
    assert not node.blobs_of(b"secret")


@pytest.mark.full
def test_lifecycle_rules_wait_for_the_end_of_the_alarm(start_daemon, redis):
    node = start_daemon(s3_settings(on_redis(redis) | {"s3": {"lifecycle_day": 1}}), launcher=WATCHFUL)
    bucket = new_bucket(s3_client(node))
    path = node.client().stored(f"/{bucket}/file")
    redis.command("SAVE")
    node.client().stored("/lost")
    assert node.terminate() == 0
    redis.kill()
    redis.start()
    wait_for_alarm(node.start())
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    s3 = s3_client(node)
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})

    def last_run():
        lines = node.client("carol").request("GET", "/metrics").body.decode().splitlines()
        return [line for line in lines if line.startswith("callfs_job_last_finished") and "lifecycle" in line]

    for _ in range(2):
        before = last_run()
        eventually(lambda before=before: last_run() != before, what="a run of the job")
    assert node.client().get(path).status == 200
    assert node.fsck("--discard-unclaimed").returncode == 0
    eventually(lambda: node.client().get(path).status == 404, what="the expiry")


def follow(replica, primary):
    primary.configure(repl_diskless_sync_delay="0")
    replica.command("REPLICAOF", "127.0.0.1", primary.port)
    eventually(lambda: "master_link_status:up" in replica.command("INFO", "replication"), what="replication")


@follows_advice("callfs.jobs.rewinds.watch", "connect this node to a primary")
def test_a_planned_redis_failover_raises_the_alarm(start_daemon, redis, request):
    """These are Sentinel's steps: the old primary accepts writes until it is made a replica of the new one."""
    node, replica = start_daemon(on_redis(redis), launcher=WATCHFUL), RedisServer().start()
    request.addfinalizer(replica.stop)
    eventually((node.root / "witness").exists, what="the witness")
    node.client().stored("/report", b"old version")
    follow(replica, redis)
    replica.command("REPLICAOF", "NO", "ONE")
    assert node.client().put("/report", b"new version").status == 200
    follow(redis, replica)
    redis.cut_connections()
    wait_for_alarm(node, "rewind_unrecorded")
    node.write_config(on_redis(replica))
    wait_for_alarm(node.restart())
    assert node.client().content("/report") == b"old version"


@pytest.mark.postgres
def test_a_migration_supersedes_the_witness_and_a_return_does_not(start_daemon, redis, primary, tmp_path):
    node = start_daemon(on_redis(redis))
    node.client().stored("/directory/file")
    assert node.terminate() == 0
    arguments = (str(tmp_path / "export"), "-c", str(node.config_path))
    assert callfs("metadata", "export", *arguments).returncode == 0
    node.write_config(on_postgres(primary.dsn()))
    assert callfs("metadata", "import", *arguments).returncode == 0
    assert is_quiet(node.start())
    node.client().stored("/lost")
    node.write_config(on_redis(redis))
    wait_for_alarm(node.restart())


@follows_advice("callfs.jobs.health.eviction", "maxmemory-policy noeviction")
def test_the_status_shows_an_eviction_policy(start_daemon, redis):
    node = start_daemon(on_redis(redis))
    for policy, expected in (("volatile-lru", ["warning"]), ("allkeys-lru", ["critical"]), ("noeviction", [])):
        redis.configure(maxmemory="1gb", maxmemory_policy=policy)
        assert [each["severity"] for each in findings(node) if each["code"] == "redis_eviction"] == expected
