"""Child quotas with real daemons: the manual, the front ends and the stores."""

import json
import re
import struct
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.client import BadRequest, Client, PermissionDenied, QuotaExceeded
from tests.acceptance.test_quotas import run
from tests.support import tus
from tests.support.caller import Caller
from tests.support.manual import block, shown
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.sftp import sftp_settings
from tests.support.skipping_daemon import SKIPPING, skip
from tests.support.tokens import KEY_SECRET, Holder, sign, signing_key
from tests.support.waiting import eventually

MB = 1_000_000
_PROPFIND = b'<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>'


def test_the_manual(start_daemon):
    node = start_daemon()
    node.client().stored("/customers/eve/f", bytes(3 * MB))
    node.client().stored("/customers/bob/f", bytes(10))
    assert "only administrators" in run(node, block("users", "--child-quota"), 4, "alice")
    assert re.search(r"child-quota +500.0 MB +/customers\n", run(node, block("users", "--child-quota")))
    plan, listing = block("users", "du --children").splitlines()
    assert "only administrators" in run(node, plan, 4, "bob")
    assert re.search(r"quota-files +1000 +/customers \(child quota\)", run(node, plan, user="alice"))
    assert run(node, listing, user="alice").split() == shown("users", block("users", "du --children")).split()
    records = map(json.loads, run(node, listing + " --json").splitlines())
    assert [(each["path"], each["quota_bytes"]) for each in records] == [
        ("/customers/bob", 500 * MB),
        ("/customers/eve", 5000 * MB),
    ]
    assert "is below the usage of /customers/eve" not in run(node, "callfs policy set /customers --child-quota 1MB")
    assert "is below the usage of /customers/eve" in run(node, "callfs policy unset /customers/eve quota")
    for option in ("--dry-run", ""):
        output = run(node, f"callfs policy set /customers --child-quota 2MB {option}")
        assert "usage of /customers/eve (1.0 MB over the limit of 2.0 MB): new files are refused" in output
        assert "after a day, everybody's history in the subdirectories of /customers is purged" in output
        assert re.search(r"purgeable +no, but yes in subdirectories", output)
        assert re.search(r"child-quota +2.0 MB", output)
    assert "child-quota" not in run(node, "callfs policy unset /customers --all --dry-run")
    assert "child-quota-files" in run(node, "callfs policy unset /customers child-quota")
    assert "child-quota" not in run(node, "callfs policy unset /customers --all")
    assert "not a file limit" in run(node, "callfs policy set /customers --child-quota-files many", 2)


def test_every_front_end_limits_a_new_child(start_daemon):
    node = start_daemon({"auth": {"key_secret": KEY_SECRET}, "server": {"workers": 2}, **sftp_settings()})
    alice, large = Caller(node, "alice"), bytes(MB + 1)
    alice.stored("/app/old/f", bytes(1000))
    alice.stored("/outside", large)
    with Client(node.origin, node.keys["carol"]) as admin:
        for limits in ({"bytes": -1}, {"bytes": "1"}, {"inodes": 1}):
            with pytest.raises(BadRequest):
                admin.set_policy("/app", child_quota=limits)
        assert admin.set_policy("/app", child_quota={"bytes": MB}).child_quota == {"bytes": MB}
    assert node.client("carol").request("GET", "/v1/policies").json()["policies"][-1] == {
        "path": "/app",
        "sets": ["child_quota"],
    }
    holder = Holder(node, sign(signing_key(alice), "/app/new/", max_size=2 * MB))
    with Client(node.origin, alice.key) as client:
        for attempt in (client.move, client.copy):
            with pytest.raises(QuotaExceeded):
                attempt("/outside", "/app/old/g")
        with pytest.raises(PermissionDenied):
            client.preview_policy("/app/old", quota={"bytes": 1})
    for sender in (alice, holder):
        assert sender.put("/app/new/f", large).refused(507, "QUOTA_EXCEEDED")
        assert tus.create(sender, len(large), path="/app/new/f").status == 507
    assert alice.request("PUT", "/dav/app/old/g", large).status == 507
    with pytest.raises(OSError, match="quota"):
        alice.sftp.write_file("/app/old/g", large)

    tus.begun(holder, MB, path="/app/new/first")
    assert tus.create(holder, 1, path="/app/new/second").status == 507
    assert tus.create(alice, MB, path="/app/other/first").status == 201
    deep = "/app/new" + "/d" * 8 + "/f"
    for refusal in (holder.put(deep, b""), tus.create(holder, 0, path=deep)):
        assert refusal.refused(403, "PERMISSION_DENIED")
        assert "at most 8" in refusal.json()["message"]
    assert alice.names("/app") == ["old"]

    listing = alice.request("PROPFIND", "/dav/app/", body=_PROPFIND, headers={"Depth": "1"})
    assert listing.body.decode().count(f">{MB - 1000}</D:quota-available-bytes>") == 1
    _, size, total, _ = struct.unpack_from(">4Q", alice.sftp.extended("statvfs", "/app/old").get_remainder())
    assert abs(size * total - MB) < size
    assert holder.request("GET", "/v1/child-usage/app/new").status == 403
    alice.close()


def test_parallel_uploads_claim_the_quota_one_at_a_time(start_daemon):
    node = start_daemon({"auth": {"key_secret": KEY_SECRET}, "server": {"workers": 2}})
    node.client().stored("/app/f", b"")
    run(node, f"callfs policy set /app --child-quota {MB}B")
    token = sign(signing_key(node.client()), "/app/", max_size=MB)

    def create(number):
        return tus.create(Holder(node, token), 400_000, path=f"/app/eve/{number}").status

    def declare(url):
        return tus.add(Holder(node, token), url, 0, b"x", {"Upload-Length": "400000"}).status

    def send(url):
        return tus.add(Holder(node, token), url, 0, bytes(400_000)).status

    def deferred(customer):
        return [tus.begun(Holder(node, token), None, path=f"/app/{customer}/{number}") for number in range(16)]

    with ThreadPoolExecutor(16) as threads:
        assert Counter(threads.map(create, range(16))) == {201: 2, 507: 14}
        assert Counter(threads.map(declare, deferred("bob"))) == {204: 2, 507: 14}
        assert Counter(threads.map(send, deferred("dan"))) == {204: 2, 507: 14}


def check_two_customers(admin, alice, nodes):
    """One customer fills the quota and churns. The other's files and trash stay as they are."""
    alice.mkdir("/app")
    alice.mkdir("/app/bob")  # a limit on a directory that is in use purges nothing for a day
    admin.set_policy("/app", child_quota={"bytes": 1000, "files": 5}, history={"keep": 7 * 86_400})
    skip(25 * 3600, *nodes)
    alice.write("/app/bob/deleted", bytes(900))
    alice.remove("/app/bob/deleted")
    for _ in range(12):
        alice.write("/app/eve/avatar", bytes(400))
    with pytest.raises(QuotaExceeded):
        alice.write("/app/eve/more", bytes(601))
    alice.write("/app/bob/f", bytes(1000))
    eventually(lambda: alice.usage("/app/eve").history.bytes == 800, what="the purge")
    assert alice.usage("/app/bob").history.bytes == 900
    assert [(path, usage.bytes) for path, usage in alice.child_usage("/app")] == [
        ("/app/bob", 1000),
        ("/app/eve", 400),
    ]

    def reported():
        return [each for each in admin.status()["findings"] if each["code"] == "history_purged_early"]

    assert [each["needs_action"] for each in eventually(reported, what="the finding")] == [False]


def test_two_customers_on_each_store(start_daemon, small_files):
    node = start_daemon(small_files, launcher=SKIPPING)
    with Client(node.origin, node.keys["carol"]) as admin, Client(node.origin, node.keys["alice"]) as alice:
        check_two_customers(admin, alice, [node])


def test_two_customers_in_a_raft_cluster(tmp_path):
    def make(*arguments):
        cluster = RaftCluster(*arguments)
        for node in cluster.nodes:
            node.launcher = SKIPPING
        return cluster

    with running_raft_cluster(tmp_path, make=make) as cluster:
        one, other, _ = cluster.nodes
        with Client(one.origin, one.keys["carol"]) as admin, Client(other.origin, other.keys["alice"]) as alice:
            check_two_customers(admin, alice, cluster.nodes)
