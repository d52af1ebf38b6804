"""Usage and quotas through the command line and each front end, with real daemons."""

import json
import re
import shlex
import struct
from urllib.parse import urlsplit

import pytest

from callfs.client import BadRequest, Client, QuotaExceeded
from tests.acceptance import test_permission_matrix as matrix
from tests.support.daemon import WITH_HISTORY, callfs
from tests.support.manual import block
from tests.support.raftcluster import running_raft_cluster
from tests.support.websocket import WebSocket, websocket_target

MIB = 1 << 20
_PROPFIND = b'<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>'

daemon_share, worker_share = matrix.daemon_share, matrix.worker_share


def run(node, line, status=0, user="carol"):
    environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys[user]}
    done = callfs(*shlex.split(line)[1:], environment=environment)
    assert done.returncode == status, (line, done.stdout, done.stderr)
    return done.stdout + done.stderr


def test_the_manual(start_daemon):
    node = start_daemon()
    with Client(node.origin, node.keys["alice"]) as alice:
        for path in ("/shared/a", "/shared/reports/b", "/shared/reports/c"):
            alice.write(path, bytes(MIB))
        assert run(node, block("users", "du /shared")).splitlines() == [
            "   3.0 MiB        3 files  /shared",
            "   2.0 MiB        2 files  /shared/reports",
        ]
        assert re.search(r"quota +10.0 GiB +/shared", run(node, block("users", "policy set /shared")))
        assert "/shared  (quota: 10.0 GiB, 100000 files)" in run(node, "callfs du -sh /shared")
        assert "quota" not in run(node, block("users", "policy unset"))
        run(node, block("users", "user set alice").strip() + f" -c {node.config_path}")
        mine, hers, listed = (run(node, line) for line in block("users", "du --me").splitlines())
        assert mine.split() == ["0", "B", "0", "files", "carol"]
        assert hers.endswith("3 files  alice  (quota: 5.0 GiB)\n")
        assert json.loads(listed)["bytes"] == 3 * MIB
        recount = block("users", "--recount").strip()
        assert "Counted 3 files, 3.0 MiB." in run(node, f"{recount} -c {node.config_path}")

        assert "such as 10k, 1.5GiB" in run(node, "callfs policy set /shared --quota lots", 2)
        assert "1 file  /shared/a" in run(node, "callfs du /shared/missing /shared/a", 3)
        run(node, "callfs user set alice --quota-files 3")
        with pytest.raises(QuotaExceeded, match="the user alice"):
            alice.write("/elsewhere", b"")


def test_every_front_end(daemon, alice, home, tmp_path):
    alice.stored(f"{home}/q/sub/first", bytes(600 * 1024))
    alice.stored(f"{home}/outside", bytes(600 * 1024))
    with Client(daemon.origin, daemon.keys["carol"]) as admin, Client(daemon.origin, alice.key) as client:
        admin.set_policy(f"{home}/q", quota={"bytes": MIB})
        for limits in ({"bytes": -1}, {"bytes": "1"}, {"inodes": 1}):
            with pytest.raises(BadRequest):
                admin.set_policy(f"{home}/q", quota=limits)
        with pytest.raises(QuotaExceeded):
            client.write(f"{home}/q/second", bytes(600 * 1024))
        with pytest.raises(QuotaExceeded):
            client.move(f"{home}/outside", f"{home}/q/second")
        destination = {"Destination": f"/dav{home}/q/second"}
        assert alice.request("COPY", f"/dav{home}/outside", headers=destination).status == 507
        (tmp_path / "large").write_bytes(bytes(70 * MIB))
        with pytest.raises(QuotaExceeded):
            client.upload(tmp_path / "large", f"{home}/q/second")
        with pytest.raises(QuotaExceeded):
            client.write(f"{home}/q/second", iter([bytes(MIB)] * 20))
        with WebSocket(alice, websocket_target(f"{home}/q/second", "mode=upload")) as connection:
            connection.send(bytes(600 * 1024))
            assert connection.receive_all()[1] == 1008
        link = urlsplit(client.share(f"{home}/q/sub", upload=True).url).path
        refusal = alice.request("PUT", f"{link}/second", body=bytes(600 * 1024))
        assert refusal.refused(507, "QUOTA_EXCEEDED")
        assert home not in refusal.json()["message"]
        for mode, path in (("wb", "second"), ("ab", "sub/first"), ("wb", "sub/first"), ("r+b", "sub/first")):
            with pytest.raises(OSError, match="quota"):
                alice.sftp.write_file(f"{home}/q/{path}", bytes(MIB + 1), mode)
        with pytest.raises(OSError, match="quota"):
            alice.sftp.truncate(f"{home}/q/sub/first", MIB + 1)
        with pytest.raises(OSError, match="quota"):
            alice.sftp.rename(f"{home}/outside", f"{home}/q/second")
        _, block, total, free = struct.unpack_from(
            ">4Q", alice.sftp.extended("statvfs", f"{home}/q").get_remainder()
        )
        assert (block * total, block * free) == (MIB, MIB - 600 * 1024)

        listing = alice.request("PROPFIND", f"/dav{home}/", body=_PROPFIND, headers={"Depth": "infinity"})
        figures = f"{MIB - 600 * 1024}</D:quota-available-bytes><D:quota-used-bytes>{600 * 1024}<"
        assert listing.body.decode().count(figures) == 2

        client.remove(f"{home}/q/sub", recursive=True)
        client.write(f"{home}/q/second", bytes(600 * 1024))
        assert client.usage(f"{home}/q").bytes == 600 * 1024


def test_totals_survive_a_kill(start_daemon):
    node = start_daemon()
    for number in range(2):
        node.client().stored(f"/d/{number}", bytes(10))
        node.kill()
        node.start()
    assert run(node, "callfs du -b /d").split() == ["20", "2", "files", "/d"]


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_a_cluster_that_loses_each_node(tmp_path):
    with running_raft_cluster(tmp_path, settings={"server": {"workers": 2}}) as cluster:
        clients = cluster.clients()
        clients[0].stored("/q/a", bytes(400))
        run(cluster.nodes[1], "callfs policy set /q --quota 1000B")
        clients[2].stored("/q/b", bytes(400))
        assert clients[1].put("/q/c", bytes(400)).refused(507, "QUOTA_EXCEEDED")
        for number, node in enumerate(cluster.nodes):
            node.kill()
            others = cluster.others(node)
            cluster.leader(*others)
            others[0].client().stored(f"/{number}", bytes(1))
            assert run(others[1], "callfs du -b /").split()[:2] == [str(801 + number), str(3 + number)]
            node.start()
            cluster.whole()


def test_a_quota_below_the_usage_warns(start_daemon):
    node = start_daemon(WITH_HISTORY)
    for name in "ab":
        node.client().stored(f"/d/{name}", bytes(100))
    assert "unless" not in run(node, f"callfs rm {node.client().stored('/protected', b'')}", user="alice")
    run(node, "callfs policy set /d --purgeable")
    assert ", unless a disk fills up. " in run(node, "callfs rm /d/a", user="alice")
    node.client().stored("/d/c", bytes(50))
    run(node, "callfs rm /d/c", user="alice")
    assert "Warning" not in run(node, "callfs user set alice --quota 125B")
    warning = run(node, "callfs user set alice --quota 110B")
    assert (
        "twice the quota (30 B over the limit of 220 B): writes can be refused; a person's history stays" in warning
    )
    assert "alice (90 B over the limit of 10 B): new files are refused" in run(
        node, "callfs user set alice --quota 10B"
    )
    assert "Warning" not in run(node, "callfs policy set /d --quota 100B")
    for option in ("--dry-run", ""):
        assert "/d (90 B over the limit of 10 B)" in run(node, f"callfs policy set /d --quota 10B {option}")
    run(node, "callfs policy unset /d quota")
    assert ", unless your quota or a disk fills up. " in run(node, "callfs rm /d/b", user="alice")
    run(node, "callfs trash restore /d/b", user="alice")


def test_concurrent_uploads_stay_within_the_quota(start_daemon, tmp_path):
    node = start_daemon({"server": {"workers": 2}})
    (tmp_path / "many").mkdir()
    for number in range(24):
        (tmp_path / f"many/{number}").write_bytes(bytes(300_000))
    run(node, "callfs user set alice --quota 1000000")
    run(node, f"callfs put {tmp_path}/many /", 1, user="alice")
    assert run(node, "callfs du -b /many").split()[0] == "900000"


def test_every_front_end_protects_the_history(start_daemon):
    node = start_daemon(WITH_HISTORY)
    run(node, "callfs user set alice --quota 1000B")
    alice = node.client()
    with Client(node.origin, alice.key) as client:
        client.write("/d/source", bytes(500))
        for _ in range(3):
            client.write("/d/f", bytes(500))
            client.remove("/d/f")
        link = urlsplit(client.share("/d", upload=True).url).path
        for target in ("/v1/files/d/f", "/dav/d/f", f"{link}/f"):
            assert alice.request("PUT", target, body=b"x").status == 507
        assert alice.request("COPY", "/dav/d/source", headers={"Destination": "/dav/d/f"}).status == 507
        assert (
            alice.request(
                "POST",
                "/v1/uploads",
                headers={"Tus-Resumable": "1.0.0", "Upload-Length": "1", "Upload-Metadata": "path L2QvZg=="},
            ).status
            == 507
        )
        with pytest.raises(QuotaExceeded, match="trash empty"):
            client.write("/d/f", iter([b"x"]))
        with WebSocket(alice, websocket_target("/d/f", "mode=upload&size=1")) as connection:
            connection.send(b"x")
            assert connection.receive_all()[1] == 1008
        run(node, "callfs trash empty /d --yes", user="alice")
        client.write("/d/f", b"x")


def test_an_early_purge_is_reported(start_daemon):
    node = start_daemon(WITH_HISTORY)
    run(node, "callfs policy set / --purgeable")
    run(node, "callfs user set alice --quota-files 1")
    with Client(node.origin, node.keys["alice"]) as alice:
        for number in range(9):
            alice.write(f"/d/{number}", b"x")
            alice.remove(f"/d/{number}")
    assert "/d/6" in run(node, "callfs trash ls /d --purged", user="alice")
    listed = run(node, "callfs trash ls /d --json", user="alice").splitlines()
    assert [json.loads(line)["path"] for line in listed[:2]] == ["/d/7", "/d/8"]
    assert re.fullmatch("callfs trash ls: /d/0, deleted .*, was purged before it expired", listed[2])
    assert "--purged" in listed[-1]
    assert "was purged" in run(node, "callfs versions /d/0", user="alice")
    assert "purged before it expired" in run(node, "callfs trash restore /d/0", 3, user="alice")
    losses = run(node, "callfs trash ls /d --purged --json", user="alice").splitlines()
    assert [json.loads(line)["path"] for line in losses] == [f"/d/{number}" for number in range(7)]
    assert len(node.client().request("GET", "/v1/history/d?recursive=true").json()["purged"]) == 7
    findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
    (reported,) = (each for each in findings if each["code"] == "history_purged_early")
    assert "7 files (7 B) purged early" in str(reported)
    assert (reported["alarm"], reported["needs_action"]) == (None, False)
