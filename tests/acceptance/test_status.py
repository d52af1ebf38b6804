"""``/v1/status``, ``/v1/nodes`` and ``/v1/policies``, with real daemons."""

import json
import os
import signal
import sys
import time

import pytest
from jsonschema import validate

from callfs import __version__
from callfs.cli.doctor import check_daemon
from callfs.client import Client
from callfs.config.loader import load
from callfs.fs import policies
from callfs.jobs.health.last_backup import LastBackup, record_backup
from callfs.model import Instance
from callfs.web.rest.openapi import document
from tests.acceptance.test_backup import command
from tests.acceptance.test_metrics import value
from tests.cli.test_fsck_bucket import Bucket
from tests.support.advice import follows_advice
from tests.support.cluster import instance_of, running_cluster
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.limited_daemon import limited
from tests.support.raftcluster import running_raft_cluster
from tests.support.route_table import described_routes
from tests.support.s3 import end_shared_servers
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(180)
CONTENT = os.urandom(10_000)

DESCRIPTION = document(described_routes(), "")


def get(node, target):
    response = node.client("carol").request("GET", target)
    assert response.status == 200, response.body
    schema = DESCRIPTION["paths"][target.partition("?")[0]]["get"]["responses"]["200"]["content"]
    validate(response.json(), schema["application/json"]["schema"] | {"components": DESCRIPTION["components"]})
    return response.json()


def wait_for(node, verdict):
    """Wait for a verdict, and return the findings."""
    return eventually(
        lambda: (status := get(node, "/v1/status"))["verdict"] == verdict and status["findings"], within_seconds=60
    )


def finding(findings, code, kind=None):
    """Return the first finding that has a code, and optionally a kind of subject."""
    found = [each for each in findings if each["code"] == code and kind in (None, each["subject_kind"])]
    assert found, findings
    return found[0]


def alarms(node):
    """Return the names of the active alarms, after checking that the metrics agree."""
    findings = get(node, "/v1/status")["findings"]
    names = {each["alarm"] for each in findings if each["node"] in (None, instance_of(node))} - {None}
    assert all(value(node, "callfs_alarm", name=name) for name in names)
    return names


def set_policy(node, path, **parts):
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_policy(path, **parts)


@pytest.mark.parametrize("target", ["/v1/status", "/v1/nodes", "/v1/policies"])
def test_only_for_administrators(daemon, alice, target):
    admin = daemon.client("carol")
    assert admin.request("GET", target).status == 200
    assert alice.request("GET", target).status == 403
    assert daemon.client(None).request("GET", target).status == 401
    for limits in ({"level": "write"}, {"level": "manage", "path": "/part"}):
        key = admin.request("POST", "/v1/keys", body=json.dumps(limits).encode()).json()["key"]
        refused = daemon.client(None).request("GET", target, headers={"Authorization": f"Bearer {key}"})
        assert (refused.status, "a manage key that has no path" in refused.json()["message"]) == (403, True)


def test_the_self_report_is_for_nodes(daemon):
    assert daemon.client("carol").request("GET", "/v1/internal/self-report").status == 401


def test_a_single_node_is_never_safe(start_daemon):
    node = start_daemon({"server": {"workers": 2}})
    node.client().stored("/docs/file", CONTENT)
    findings = wait_for(node, "no_redundancy")
    assert "callfs backup" in finding(findings, "single_disk")["next_step"]
    assert finding(findings, "metadata_single_copy")["severity"] == "warning"
    assert [each["node"] for each in findings if each["subject_kind"] == "open_files"] == ["node-1"]
    (listed,) = get(node, "/v1/nodes")["nodes"]
    assert (listed["state"], listed["role"], listed["version"]) == ("up", None, __version__)

    flip(node.blob_of(CONTENT), 5)
    command(node, "redundancy", "scrub")
    worst = wait_for(node, "unavailable")[0]
    assert (worst["severity"], "callfs repair" in worst["next_step"]) == ("critical", True)
    assert f"FINDING redundancy: {worst['text']}\n" in command(node, "doctor").stdout


def test_the_findings_are_those_of_doctor(start_daemon):
    node = start_daemon({"server": {"min_free_bytes": "8192TiB"}, "erasure": {"data_shards": 7}})
    (node.root / "holiday.jpg").write_bytes(b"foreign")
    eventually(lambda: '"disk_full"' in command(node, "doctor", "--json").stdout)
    findings, printed = get(node, "/v1/status")["findings"], command(node, "doctor").stdout
    assert ("erasure.data_shards" in printed, "holiday.jpg" in printed) == (True, True)
    for code in ("disk_low", "configuration_warning", "foreign_files", "disk_full"):
        found = finding(findings, code)
        assert f"FINDING {found['subject']}: " in printed
        assert (found["severity"], bool(found["next_step"])) == ("warning", True)


@follows_advice("callfs.jobs.stored_alarms", "--acknowledge corruption")
def test_a_corrupt_shard(start_daemon):
    node = start_daemon({"erasure": {"enabled": True, "min_file_size": 0}})
    with Client(node.origin, node.keys["carol"]) as admin:
        assert (
            node.client().request("PUT", "/v1/files/f", CONTENT, headers={"X-CallFS-Erasure": "true"}).status == 201
        )
        (shard,) = (each for each in node.root.glob("blobs/*/*") if each.read_bytes().startswith(CONTENT[:99]))
        assert shard.stat().st_size < len(CONTENT)
        flip(shard, 5)
        assert admin.read("/f") == CONTENT
    eventually(lambda: "corruption" in alarms(node))
    refused = command(node, "status", "--acknowledge", "backup")
    assert (refused.returncode, "those are: corruption" in refused.stderr) == (3, True)
    assert "read corrupt content" not in command(node, "status", "--acknowledge", "corruption").stdout
    assert "corruption" not in alarms(node)


@pytest.mark.moto
def test_a_bucket(start_daemon, request):
    request.addfinalizer(end_shared_servers)
    bucket = Bucket("mine/")
    node = start_daemon(bucket.settings())
    node.client().stored("/file", content := os.urandom(600_000))
    bucket.put("mine/holiday.jpg", b"foreign")
    findings = wait_for(node, "no_redundancy")
    assert finding(findings, "foreign_files")["severity"] == "warning"
    assert [each["severity"] for each in findings if each["subject_kind"] == "s3"] == ["ok"]

    s3, name = bucket.server.client(), bucket.server.bucket
    objects = s3.list_objects_v2(Bucket=name, Prefix="mine/")["Contents"]
    (sidecar,) = (each["Key"] for each in objects if "sums" in each["Key"])
    s3.delete_object(Bucket=name, Key=sidecar)
    assert node.client().get("/file", headers={"Range": "bytes=1-2"}).body == content[1:3]
    s3.head_object(Bucket=name, Key=sidecar)

    assert command(node, "policy", "set", "/", "--keep", "7d").returncode == 0
    node.client().put("/local", bytes(1 << 20), headers={"X-CallFS-Backend": "localfs"})
    assert {node.client().delete(path).status for path in ("/file", "/local")} == {204}

    def history():
        return finding(get(node, "/v1/status")["findings"], "history_size")["text"]

    eventually(lambda: history() == "1.6 MiB in 2 files, 0 B firm, 585.9 KiB in S3", what=history())


@follows_advice("callfs.jobs.redundancy.status", "mount the disk")
@follows_advice("callfs.daemon.health", "check that it is running")
def test_a_missing_disk(start_daemon):
    node = start_daemon()
    node.root.rename(node.folder / "unmounted")
    findings = wait_for(node, "unavailable")
    assert findings[0]["code"] == "disk_unavailable"
    assert finding(findings, "component_failed", "data_directory")["severity"] == "unknown"
    (node.folder / "unmounted").rename(node.root)
    wait_for(node, "no_redundancy")


@pytest.mark.slow
def test_three_nodes(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 1}}) as cluster:
        asked, other = cluster.followers()
        leader, name = cluster.leader(), instance_of(other)
        other.client().stored("/docs/file", CONTENT)
        findings = wait_for(asked, "safe")
        assert {each["node"] for each in findings if each["subject_kind"] == "open_files"} == {
            instance_of(node) for node in cluster.nodes
        }
        nodes = {each["instance_id"]: each for each in get(asked, "/v1/nodes")["nodes"]}
        assert (nodes[instance_of(leader)]["role"], nodes[name]["role"]) == ("leader", "follower")
        assert all(each["version"] == __version__ and each["free_bytes"] > 0 for each in nodes.values())

        # A file that has one copy on purpose meets its target, and still is not safe.
        asked.client().stored("/scratch/file", CONTENT)
        set_policy(asked, "/scratch", storage={"survive": 0})
        asked.client().stored("/scratch/single", CONTENT)
        finding(wait_for(asked, "no_redundancy"), "files_single_copy")
        set_policy(asked, "/scratch", storage={"survive": None})
        wait_for(asked, "safe")

        # A problem on another node's machine.
        foreign = other.root / "holiday.jpg"
        foreign.write_bytes(b"foreign")
        assert finding(wait_for(asked, "needs_attention"), "foreign_files")["node"] == name
        done = command(asked, "doctor")
        assert (done.returncode, f"NOTE    {name}: foreign files" in done.stdout) == (0, True), done.stdout
        foreign.unlink()

        assert command(asked, "status").returncode == 0

        # The daemon reaches a peer, but the URL that doctor is given does not lead to it.
        peer = Instance(name, None, f"{other.origin}/wrong", last_seen_at=time.time_ns() // 1000)
        found = check_daemon(load(asked.config_path, {}, asked.folder).config, [peer], set())
        assert any(each.needs_action and "/wrong" in each.subject.label for each in found)

        other.signal(signal.SIGSTOP)
        assert get(asked, "/v1/status")["verdict"] in ("at_risk", "unknown")
        silent = finding(wait_for(asked, "at_risk"), "node_unreachable")
        assert (silent["subject_name"], silent["severity"]) == (name, "unknown")
        other.kill()
        down = next(each for each in get(asked, "/v1/nodes")["nodes"] if each["instance_id"] == name)
        assert (down["state"], down["version"]) == ("down", None)

        leader.kill()
        finding(wait_for(asked, "unknown"), "not_checked", "redundancy")
        printed = command(asked, "doctor").stdout
        assert "not all nodes have reported" in printed
        unreachable = [f"cannot reach the daemon at {each.origin}" in printed for each in (asked, other, leader)]
        assert ("has no quorum" in printed, unreachable) == (True, [False, True, True]), printed
        asked.kill()
        cluster.wait_listening(asked.launch())
        done = command(asked, "status")
        assert (done.returncode, "has no quorum" in done.stdout) == (1, True), done.stdout


@pytest.mark.redis
def test_a_database_server(tmp_path):
    """The database is not assessed, and its outage or that of a node without files is reported."""
    with running_cluster(tmp_path, "redis", nodes=2) as cluster:
        asked, other = cluster.nodes
        finding(wait_for(asked, "content_safe"), "metadata_not_assessed")
        other.kill()
        assert "callfs node drain" in finding(wait_for(asked, "unknown"), "node_unreachable")["next_step"]
        cluster.server.kill()
        # The cached account expires after a second. From then on, other routes fail during authentication.
        eventually(lambda: asked.client("carol").request("GET", "/v1/me").status == 503)
        findings = wait_for(asked, "unknown")
        assert finding(findings, "component_failed", "metadata_store")["severity"] == "unknown"
        assert finding(findings, "not_checked", "other_nodes")["severity"] == "unknown"
        assert asked.client("alice").request("GET", "/v1/status").status == 403


@pytest.mark.slow
def test_finding_policies(start_daemon):
    """The index has more directories than fit a page, so the tree is searched."""
    node = start_daemon(launcher=limited(policies, "SEARCH_PAGE_SIZE", 2))
    client = node.client()
    for path in ("/a/b/file", "/plain/file", "/z/file"):
        client.stored(path)
    set_policy(node, "/", history={"keep": 60})
    set_policy(node, "/a/b", storage={"survive": 0}, quota={"files": 5})
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_others_may_create("/z", False)
    pages = [get(node, "/v1/policies")]
    while "next_cursor" in pages[-1]:
        pages.append(get(node, f"/v1/policies?cursor={pages[-1]['next_cursor']}"))
    assert len(pages) > 1
    assert [each for page in pages for each in page["policies"]] == [
        {"path": "/", "sets": ["storage", "history"]},
        {"path": "/a/b", "sets": ["storage", "quota"]},
        {"path": "/z", "sets": ["others_may_create"]},
    ]
    assert node.client("carol").request("GET", "/v1/policies?cursor=x").status == 400


@pytest.mark.slow
def test_the_command(start_daemon, monkeypatch):
    node = start_daemon()
    wait_for(node, "no_redundancy")
    config = load(node.config_path, {}, node.folder).config
    store_id = json.loads((node.root / "identity.json").read_text())["store_id"]

    def record(destination, days=0):
        at = int(time.time() - days * 86_400) * 10**6
        record_backup(config, LastBackup(at=at, store_id=store_id, scope="node", destination=destination))

    def expect(name, status, *texts):
        done = command(node, name)
        assert (done.returncode, all(text in done.stdout for text in texts)) == (status, True), done

    def remote(user):
        return callfs(
            "status", "--json", environment={"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys[user]}
        )

    expect("status", 1, "no_redundancy: ", "no verified backup")
    expect("doctor", 0, "NOTE    redundancy: There is one disk", "NOTE    backup: no verified")
    record(str(node.folder))
    record("/dev/shm")
    expect("status", 1, "not on a separate disk", "can lose data")
    monkeypatch.setattr("callfs.jobs.health.last_backup.is_on_other_disk", lambda *_: True)
    record("/dev/shm", days=4)
    expect("status", 1, "4 days old", "can lose data")
    assert alarms(node) == {"backup"}
    record("/dev/shm")
    expect("status", 0, "No action is needed", "no_redundancy: Backed up less than an hour ago", "would cost")
    assert not [each for each in get(node, "/v1/status")["findings"] if "backup" in (each["next_step"] or "")]
    assert value(node, "callfs_alarm") == value(node, "callfs_status_needs_action") == 0
    assert 0 <= time.time() - value(node, "callfs_last_backup_timestamp_seconds") < 180
    done = remote("carol")
    assert (done.returncode, json.loads(done.stdout)["nodes"][0]["state"]) == (0, "up")
    done = remote("alice")
    assert (done.returncode, done.stdout, "administrator" in done.stderr) == (4, "", True)

    node.terminate()
    expect("status", 1, "unknown: ", "not running", "less than an hour old")
    done = remote("carol")
    assert (done.returncode, json.loads(done.stdout)["verdict"]) == (1, "unknown")


@pytest.mark.moto
@follows_advice("callfs.jobs.redundancy.bucket_inventory", "restore its objects")
def test_most_objects_are_lost(start_daemon, request):
    request.addfinalizer(end_shared_servers)
    bucket, contents = Bucket("lost/"), [os.urandom(100) for _ in range(4)]
    node = start_daemon(bucket.settings())
    for number, content in enumerate(contents):
        node.client().stored(f"/{number}", content)
    lost = {bucket.blob(content): content for content in contents[1:]}
    for key in lost:
        bucket.server.client().delete_object(Bucket=bucket.server.bucket, Key=key)
    command(node, "redundancy", "scrub")
    finding(wait_for(node, "unavailable"), "s3_objects_missing")
    assert "bucket_content" in alarms(node)
    assert "FINDING 3 of 4" in command(node, "redundancy", "status").stdout
    assert "/3" in node.fsck().stdout
    for key, content in lost.items():
        bucket.put(key, content)
    command(node, "redundancy", "scrub")
    wait_for(node, "no_redundancy")
    end_shared_servers()
    assert "s3_outage" in alarms(node)


@pytest.mark.root
def test_lasting_alarms_of_a_cluster(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 2}}) as cluster:
        asked, other = cluster.followers()
        wait_for(asked, "safe")
        other.client().stored("/file", CONTENT)
        flip(other.blob_of(CONTENT), 5)
        assert other.client().content("/file") == CONTENT
        finding(wait_for(asked, "needs_attention"), "corruption")

        # The node returns on another machine, whose clock is wrong.
        other.terminate()
        (tmp_path / "boot_id").write_text("another machine")
        script = f'mount --bind {tmp_path}/boot_id /proc/sys/kernel/random/boot_id && exec "$@"'
        other.wrapper = ("unshare", "--mount", "sh", "-c", script, "sh")
        other.start(launcher=(sys.executable, "-m", "tests.support.later_daemon", "1"))
        eventually(lambda: "clock_skew" in alarms(asked), what="a report of the node that has returned")
        assert alarms(asked) >= {"corruption", "clock_skew", "shared_machine"}


def test_the_backup_of_a_server_that_started_empty_does_not_count(start_daemon, tmp_path):
    lost, empty = start_daemon(), start_daemon()
    lost.client().stored("/precious")
    for node in (lost, empty):
        assert command(node, "backup", str(tmp_path / "backups")).returncode == 0
        report = json.loads(command(node, "status", "--json").stdout)
        assert (report["last_backup_at"] is not None) == (node is lost)
