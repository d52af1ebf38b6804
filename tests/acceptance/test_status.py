"""``/v1/status``, ``/v1/nodes`` and ``/v1/policies``, with real daemons."""

import json
import os
import signal

import pytest
from jsonschema import validate

from callfs import __version__
from callfs.client import Client
from callfs.fs.redundancy.policies import SEARCH_PAGE_SIZE
from callfs.web.openapi.document import ALL_OPERATIONS
from callfs.web.openapi.policy import POLICY_SCHEMAS
from callfs.web.openapi.status import STATUS_SCHEMAS
from tests.acceptance.test_backup import command
from tests.cli.test_fsck_bucket import Bucket
from tests.support.cluster import instance_of, running_cluster
from tests.support.damage import flip, sidecar_path
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3 import end_shared_servers
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(180)
CONTENT = os.urandom(10_000)


def get(node, target):
    response = node.client("carol").request("GET", target)
    assert response.status == 200, response.body
    _, schema = ALL_OPERATIONS[target.partition("?")[0], "GET"].results["200"]
    components = {"components": {"schemas": STATUS_SCHEMAS | POLICY_SCHEMAS}}
    validate(response.json(), schema["application/json"]["schema"] | components)
    return response.json()


def wait_for(node, verdict):
    """Wait for a verdict, and return the findings."""
    return eventually(
        lambda: (status := get(node, "/v1/status"))["verdict"] == verdict and status["findings"], within_seconds=60
    )


def finding(findings, text):
    """Return the first finding that has this text in its subject or description."""
    found = [each for each in findings if text in f"{each['subject']}: {each['text']}"]
    assert found, findings
    return found[0]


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
    assert "callfs backup" in finding(findings, "does not survive its loss")["next_step"]
    assert finding(findings, "one SQLite database")["severity"] == "warning"
    assert finding(findings, "open files")["node"] == "node-1"
    (listed,) = get(node, "/v1/nodes")["nodes"]
    assert (listed["state"], listed["role"], listed["version"]) == ("up", None, __version__)

    flip(node.blob_of(CONTENT), 5)
    command(node, "redundancy", "scrub")
    worst = wait_for(node, "unavailable")[0]
    assert (worst["severity"], "from a backup" in worst["next_step"]) == ("critical", True)
    assert f"FINDING redundancy: {worst['text']}\n" in command(node, "doctor").stdout


def test_the_findings_are_those_of_doctor(start_daemon):
    node = start_daemon({"server": {"min_free_bytes": "8192TiB"}, "erasure": {"shard_path": "/unused"}})
    (node.root / "holiday.jpg").write_bytes(b"foreign")
    eventually(lambda: "it is full" in command(node, "doctor").stdout)
    findings, printed = get(node, "/v1/status")["findings"], command(node, "doctor").stdout
    for text in ("uploads are rejected below", "erasure.shard_path", "holiday.jpg", "disk of node-1: it is full"):
        found = finding(findings, text)
        assert text in printed
        assert (found["severity"], bool(found["next_step"])) == ("warning", True)


def test_missing_checksums(start_daemon):
    node, content = start_daemon({"integrity": {"strict": True}}), os.urandom(600_000)
    node.client().stored("/old", content)
    wait_for(node, "no_redundancy")
    sidecar_path(node.blob_of(content)).unlink()
    assert (
        finding(get(node, "/v1/status")["findings"], "without checksums on this disk: 1")["severity"] == "warning"
    )


@pytest.mark.moto
def test_a_bucket(start_daemon, request):
    request.addfinalizer(end_shared_servers)
    bucket = Bucket("mine/")
    node = start_daemon({**bucket.settings(), "integrity": {"strict": True}})
    node.client().stored("/file", os.urandom(600_000))
    bucket.put("mine/holiday.jpg", b"foreign")
    findings = wait_for(node, "no_redundancy")
    assert finding(findings, "holiday.jpg")["severity"] == "warning"
    assert [each["severity"] for each in findings if each["subject"] == "S3"] == ["ok"]


def test_a_missing_disk(start_daemon):
    node = start_daemon()
    node.root.rename(node.folder / "unmounted")
    findings = wait_for(node, "unavailable")
    assert "the only disk, on node-1, is unavailable" in findings[0]["text"]
    assert finding(findings, "data directory: ")["severity"] == "unknown"


@pytest.mark.slow
def test_three_nodes(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 1}}) as cluster:
        asked, other = cluster.followers()
        leader, name = cluster.leader(), instance_of(other)
        other.client().stored("/docs/file", CONTENT)
        findings = wait_for(asked, "safe")
        assert {each["node"] for each in findings if each["subject"] == "open files"} == {
            instance_of(node) for node in cluster.nodes
        }
        nodes = {each["instance_id"]: each for each in get(asked, "/v1/nodes")["nodes"]}
        assert (nodes[instance_of(leader)]["role"], nodes[name]["role"]) == ("leader", "follower")
        assert all(each["version"] == __version__ and each["free_bytes"] > 0 for each in nodes.values())

        # A file that has one copy on purpose meets its target, and still is not safe.
        asked.client().stored("/scratch/file", CONTENT)
        set_policy(asked, "/scratch", storage={"survive": 0})
        asked.client().stored("/scratch/single", CONTENT)
        finding(wait_for(asked, "no_redundancy"), "sets survive to 0")
        set_policy(asked, "/scratch", storage={"survive": None})
        wait_for(asked, "safe")

        # A problem on another node's machine.
        foreign = other.root / "holiday.jpg"
        foreign.write_bytes(b"foreign")
        assert finding(wait_for(asked, "needs_attention"), "holiday.jpg")["node"] == name
        foreign.unlink()

        other.signal(signal.SIGSTOP)
        assert get(asked, "/v1/status")["verdict"] in ("at_risk", "unknown")
        assert finding(wait_for(asked, "at_risk"), f"node {name} at")["severity"] == "unknown"
        other.kill()
        down = next(each for each in get(asked, "/v1/nodes")["nodes"] if each["instance_id"] == name)
        assert (down["state"], down["version"]) == ("down", None)

        leader.kill()
        finding(wait_for(asked, "unknown"), "redundancy: not checked")


@pytest.mark.redis
def test_a_database_server(tmp_path):
    """The database is not assessed, and its outage or that of a node without files is reported."""
    with running_cluster(tmp_path, "redis", nodes=2) as cluster:
        asked, other = cluster.nodes
        finding(wait_for(asked, "content_safe"), "metadata in Redis is not assessed")
        other.kill()
        assert "callfs node drain" in finding(wait_for(asked, "unknown"), "cannot be reached")["next_step"]
        cluster.server.kill()
        # The cached account expires after a second. From then on, other routes fail during authentication.
        eventually(lambda: asked.client("carol").request("GET", "/v1/me").status == 503)
        findings = wait_for(asked, "unknown")
        assert finding(findings, "metadata store (redis)")["severity"] == "unknown"
        assert finding(findings, "other nodes: not checked")["severity"] == "unknown"
        assert asked.client("alice").request("GET", "/v1/status").status == 403


@pytest.mark.slow
def test_finding_policies(start_daemon):
    node = start_daemon()
    client = node.client()
    # The files in /m put the last directory on the second page.
    for path in ("/a/b/file", "/plain/file", "/z/file", *(f"/m/{number}" for number in range(SEARCH_PAGE_SIZE))):
        client.stored(path)
    set_policy(node, "/", history={"keep": 60})
    set_policy(node, "/a/b", storage={"survive": 0}, quota={"files": 5})
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_others_may_create("/z", False)
    first = get(node, "/v1/policies")
    assert first["policies"] == [
        {"path": "/", "sets": ["storage", "history"]},
        {"path": "/a/b", "sets": ["storage", "quota"]},
    ]
    second = get(node, f"/v1/policies?cursor={first['next_cursor']}")
    assert second == {"policies": [{"path": "/z", "sets": ["others_may_create"]}]}
    assert node.client("carol").request("GET", "/v1/policies?cursor=x").status == 400
