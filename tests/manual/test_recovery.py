"""The page on recovery. ``test_one_node`` covers the lost disk, and ``test_cluster_recovery`` several machines."""

import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.acceptance.test_cluster_recovery import succeeds
from tests.acceptance.test_salvage import SETTINGS, call, overwrite
from tests.manual.test_cluster_setup import printed, with_package
from tests.support.http import Client
from tests.support.manual import block
from tests.support.raftcluster import RaftCluster

pytestmark = pytest.mark.timeout(300)


def test_damaged_and_lost_database(server, tmp_path):
    def damage_inline_files():
        server.run("systemctl stop callfs")
        database = server.path("/var/lib/callfs/callfs.sqlite3")
        with closing(sqlite3.connect(shutil.copy(database, tmp_path))) as connection:
            overwrite(database, connection.execute("SELECT pageno FROM dbstat WHERE name = 'contents'").fetchone())

    server.client().stored("/small")
    server.client().stored("/report.txt")
    server.run("systemctl start callfs-backup")
    server.client().stored("/later", later := bytes(20_000))
    damage_inline_files()
    assert "Nothing was lost" in server.run(block("recovery", "--salvage --backup"))
    assert (server.client().content("/small"), server.client().content("/later")) == (b"content", later)

    damage_inline_files()
    stop, salvage, start = block("recovery", "--salvage --config").splitlines()
    server.run(stop)
    assert server.attempt(salvage)
    assert "content damaged or missing: /small" in server.output
    server.run(start)
    assert server.client().content("/later") == later

    assert server.client().put("/report.txt", newer := b"n" * 20_000).status == 200
    server.run(f"{stop}; rm /var/lib/callfs/callfs.sqlite3")
    assert "unclaimed_blob: /later" in server.run(block("recovery", "install -d").splitlines()[2])
    (directory,) = re.findall(r"files under (\S+)", server.run(block("recovery", "--adopt-unclaimed") + start))
    for mode in ("0640", "0644"):
        server.run(f"callfs chmod {mode} /report.txt")
        server.run(block("recovery", "--force --share").replace("/recovered-TIME", directory))
        assert mode in server.run("callfs ls -l /report.txt")
        assert server.client().content("/report.txt") == newer
    assert (server.client().content("/small"), server.client().content("/later")) == (b"content", later)


@pytest.mark.full_if(grows=True)
@pytest.mark.parametrize("grows", [False, True])
def test_lost_cluster(new_machine, tmp_path, grows):
    files = {f"/file-{number}": f"{number}" * 20_000 for number in range(3)}
    with closing(RaftCluster(tmp_path, SETTINGS)) as cluster:
        cluster.start()
        for node, (path, content) in zip(cluster.nodes, files.items(), strict=True):
            node.client().stored(path, content.encode())
        key = call(node.client("carol"), "POST", "/v1/users", user="dave", is_admin=True)["key"]
        dave = Client(node.address, key)
        assert dave.put("/coded", b"coded" * 20_000, "erasure=true").status == 201
        token = dave.link("/coded", 3600).json()["token"]
        dave.delete("/file-0")
        succeeds(node, "backup", "--cluster", "--include-secrets", str(tmp_path / "backups"))
    machine = with_package(new_machine, "10.0.0.1")
    shutil.copytree(tmp_path / "backups", machine.path("/backup"))
    output = machine.run(block("recovery", "cluster init"))
    assert (
        machine.run("find /var/lib/callfs ! -user callfs; stat -c '%U:%G %a' /etc/callfs/config.yaml")
        == "root:callfs 640\n"
    )
    if grows:
        first, machine = machine, with_package(new_machine, "10.0.0.2")
        machine.run(printed(output, "cluster join"))
        first.wait_for("callfs where /file-1 | grep -c -E '^[0-9a-z]{26} ' | grep -x 2", 90)
    ca, url = "/etc/callfs/cluster-ca.crt", "https://localhost:8443"
    assert machine.run(f"curl -fsS --cacert {ca} {url}/download/{token} | wc -c").strip() == "100000"
    machine.run(f"callfs login --ca-file {ca} {url} <<< {key}; callfs trash restore /file-0")
    for path, content in files.items():
        machine.run(f"callfs get {path} .{path}")
        assert machine.read(path[1:]) == content
