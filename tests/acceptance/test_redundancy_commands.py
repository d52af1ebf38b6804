"""The commands and routes for policies and the redundancy status, with real daemons."""

import json
import os

import pytest

from callfs.client import BadRequest, Client, NotADirectory, PermissionDenied
from tests.acceptance.test_backup import command
from tests.support.cluster import instance_of
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(120), pytest.mark.slow]
CONTENT = os.urandom(10_000)


def run(node, line, status=0):
    done = command(node, *line.split())
    assert done.returncode == status, (line, done.stdout, done.stderr)
    return done.stdout + done.stderr


def test_policy_api(daemon, alice, home):
    alice.stored(f"{home}/sub/file")
    with Client(daemon.origin, daemon.keys["carol"]) as admin, Client(daemon.origin, alice.key) as user:
        admin.set_policy(home, storage={"survive": 2, "shards": "none"})
        admin.set_policy(f"{home}/sub", storage={"survive": 0, "shards_from": 5})
        admin.set_policy(f"{home}/sub", storage={"survive": None})
        policy = user.policy(f"{home}/sub")
        assert policy.storage == {"shards_from": 5}
        assert (policy.effective_storage["survive"], policy.storage_sources["survive"]) == (2, home)
        assert (policy.effective_storage["s3_after"], policy.storage_sources["s3_after"]) == (None, None)
        assert "needs 3 zones" in policy.warnings[0]

        assert admin.preview_policy(home, storage={"survive": 0}).files == 1
        assert admin.policy(home).storage["survive"] == 2
        for change in (user.set_policy, user.preview_policy):
            with pytest.raises(PermissionDenied):
                change(home, storage={"survive": 0})
        with pytest.raises(NotADirectory):
            admin.set_policy(f"{home}/sub/file", storage={"survive": 0})
        for field, value in [("copies", 2), ("copies", None), ("survive", "1"), ("shards", "4+"), ("s3_after", 60)]:
            with pytest.raises(BadRequest, match=field):
                admin.set_policy(home, storage={field: value})


def test_single_node(start_daemon):
    node = start_daemon()
    node.client().stored("/docs/file", CONTENT)
    assert "has one copy" in run(node, "redundancy status --wait 10")
    assert "only node" in run(node, "node safe-to-stop", 1)
    assert "nothing needs to move" in run(node, "rebalance")
    assert "not a duration" in run(node, "policy set /docs --s3-after 90", 2)
    remote = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
    done = callfs("policy", "set", "/docs", "--survive", "0", "--json", environment=remote)
    assert json.loads(done.stdout)["storage"] == {"survive": 0}, done.stderr

    flip(node.blob_of(CONTENT), 5)
    assert run(node, "redundancy scrub") == "node-1: scrubbing\n"
    eventually(lambda: "/docs/file: lost" in command(node, "redundancy", "list").stdout)
    assert "1 file lost" in run(node, "doctor", 1)
    assert "the file is lost" in run(node, "where /docs/file")


def test_three_nodes(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 1}}) as cluster:
        asked, stopped = cluster.followers()
        name = instance_of(stopped)
        assert "Raft: 3 of 3 voters available, tolerance 1" in run(asked, "redundancy status --wait 20")
        stopped.client().stored("/docs/file", CONTENT)
        assert "19.5 KiB on disks now, 29.3 KiB afterwards" in run(asked, "policy set /docs --survive 2 --dry-run")

        run(asked, f"node safe-to-stop {name} --reserve")
        assert f"the stop of {name} is reserved" in run(asked, "node safe-to-stop --reserve", 1)
        stopped.kill()
        status = json.loads(command(asked, "redundancy", "status", "--json").stdout)
        assert (status["state"], status["files"]["at_risk"], status["raft"]["tolerance"]) == ("degraded", 1, 0)
        assert f"/docs/file: at_risk: copies unavailable on {name}" in run(asked, "redundancy list", 1)
        assert "1 file at risk" in run(asked, "replication status", 1)

        stopped.start()
        run(asked, "node safe-to-stop --wait 20")
        run(asked, "policy unset / survive")
        asked.client().stored("/single", CONTENT)
        eventually(lambda: "1 file unprotected" in command(asked, "doctor").stdout)
        assert "1 file would be unreadable" in run(asked, "node safe-to-stop", 1)
        run(asked, "policy set / --survive 1")
        run(asked, "redundancy status --wait 20")
