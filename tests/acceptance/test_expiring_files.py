"""Files that expire, with real daemons: the command line, the stores and a cluster."""

import json
import re

import pytest

from callfs.client import BadRequest, Client, PermissionDenied
from callfs.storage.placement.cluster import responsible_node
from tests.acceptance.test_quotas import run
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually


def test_the_command_line(start_daemon):
    node = start_daemon()
    for name in ("a", "sub/b", "kept/c"):
        node.client().stored(f"/d/{name}")
    assert "never (set by alice)" in run(node, "callfs policy set /d/kept --expire-after never", user="alice")
    output = run(node, "callfs policy set /d --expire-after 10m --dry-run", user="alice")
    assert "2 existing files will expire" in output
    assert "Nothing was changed" in output
    assert "expire-after" not in run(node, "callfs policy show /d")
    for option in ("", "--dry-run", "--keep 1d"):
        assert "needs the level manage" in run(node, f"callfs policy set /d --expire-after 1h {option}", 4, "bob")
    assert "can't have an expiry policy" in run(node, "callfs policy set / --expire-after 1h --keep 3d", 1)
    assert "3d" not in run(node, "callfs policy show /")
    run(node, "callfs policy set /d --expire-after 10", 2)
    run(node, "callfs policy set /d --expire-after 1h --quota 1GB --dry-run", 2)
    output = run(node, "callfs policy set /d --expire-after 10m --keep 0", user="alice")
    assert "2 existing files will expire. Expired files cannot be restored." in output
    assert re.search(r"expire-after +10m \(set by alice\) +/d\n", run(node, "callfs policy show /d/sub"))
    shown = json.loads(run(node, "callfs policy show /d --json"))
    assert (shown["expire_after"], shown["expiry_set_by"], shown["expiry_stopped"]) == (600, "alice", False)
    listed = node.client("carol").request("GET", "/v1/policies").json()["policies"]
    assert {"path": "/d/kept", "sets": ["expire_after"]} in listed
    assert "1 existing file will expire" in run(node, "callfs policy unset /d/kept expire-after", user="alice")
    assert "expire-after" not in run(node, "callfs policy unset /d expire-after", user="alice")


def check_expiry(alice, bob):
    alice.write("/d/old/f", b"old")
    alice.write("/d/kept/f", b"kept")
    alice.write("/tree/deep/f", b"moved")
    alice.set_expire_after("/d/kept", 0)
    with pytest.raises(PermissionDenied):
        bob.set_expire_after("/d", 1)
    with pytest.raises(BadRequest):
        alice.set_expire_after("/d", -1)
    assert alice.set_expire_after("/d", 1).expiring_files == 1
    eventually(lambda: not bob.exists("/d/old"), within_seconds=60, what="the expiry of the existing file")
    for number in range(20):
        alice.write(f"/d/new/{number}", bytes(number * 1000))
    alice.move("/tree", "/d/tree")
    eventually(lambda: not (bob.exists("/d/new") or bob.exists("/d/tree")), within_seconds=60, what="the expiry")
    assert bob.exists("/d/kept/f")


def test_each_store(start_daemon, small_files):
    node = start_daemon(small_files)
    with Client(node.origin, node.keys["alice"]) as alice, Client(node.origin, node.keys["bob"]) as bob:
        check_expiry(alice, bob)


def test_with_workers(start_daemon):
    test_each_store(start_daemon, {"server": {"workers": 2}})


@pytest.mark.timeout(300)
def test_a_raft_cluster_continues_without_the_node_that_ran_the_job(tmp_path):
    with running_raft_cluster(tmp_path) as cluster:
        nodes = {f"node-{number}": node for number, node in enumerate(cluster.nodes, 1)}
        responsible = nodes[responsible_node("expiry", nodes)]
        one, other = cluster.others(responsible)
        with Client(one.origin, one.keys["alice"]) as alice, Client(other.origin, other.keys["bob"]) as bob:
            check_expiry(alice, bob)
            responsible.kill()
            cluster.leader(one, other)
            alice.write("/d/late", b"late")
            eventually(lambda: not bob.exists("/d/late"), within_seconds=120, what="the takeover")
