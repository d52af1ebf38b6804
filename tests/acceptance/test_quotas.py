"""Usage and quotas through the command line and each front end, with real daemons."""

import json
import re
import shlex
from urllib.parse import urlsplit

import pytest

from callfs.client import BadRequest, Client, QuotaExceeded
from tests.support.daemon import callfs
from tests.support.manual import block
from tests.support.raftcluster import running_raft_cluster
from tests.support.websocket import WebSocket, websocket_target

MIB = 1 << 20
_PROPFIND = b'<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>'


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
        assert re.search(r"quota +10.0 GiB +/shared", run(node, block("users", "policy set")))
        assert "/shared  (quota: 10.0 GiB, 100000 files)" in run(node, "callfs du -sh /shared")
        assert "quota" not in run(node, block("users", "policy unset"))
        run(node, block("users", "user set alice").strip() + f" -c {node.config_path}")
        mine, hers, listed = (run(node, line) for line in block("users", "du --me").splitlines())
        assert mine.split() == ["0", "B", "0", "files", "carol"]
        assert hers.endswith("3 files  alice  (quota: 5.0 GiB)\n")
        assert json.loads(listed)["bytes"] == 3 * MIB
        recount = block("users", "--recount").strip()
        assert "Counted 3 files, 3.0 MiB." in run(node, f"{recount} -c {node.config_path}")

        assert "such as 500MiB" in run(node, "callfs policy set /shared --quota lots", 2)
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
        run(cluster.nodes[1], "callfs policy set /q --quota 1000")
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
