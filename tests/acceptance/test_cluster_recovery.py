"""Recovery of a cluster of real nodes: from a cluster backup, and from the labels on its disks."""

import os
import shutil
import time
from contextlib import ExitStack, closing, contextmanager

import pytest

from callfs.backends.labels import ShardLabel
from callfs.backends.localfs.labels import read_label
from callfs.ids import blob_created_at
from tests.acceptance.test_backup import command
from tests.support.cluster import Cluster, instance_of, metadata_server
from tests.support.daemon import Daemon, callfs, callfs_begun
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(140), pytest.mark.slow]
SETTINGS = {
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1, "chunk_size": "16KiB"},
    "backend": {"inline_max_size": 0},
}
CODED = {f"/coded/{number}": os.urandom(100_001) for number in range(3)}
PLAIN = {f"/plain/{number}": os.urandom(5000) for number in range(3)}


def sees_all_nodes(node):
    with closing(node.client("carol")) as admin:
        return [each["state"] for each in admin.request("GET", "/v1/nodes").json()["nodes"]] == ["up"] * 3


class Site:
    """Three nodes with files, whose metadata store can be replaced by an empty one."""

    def __init__(self, folder, kind, stack):
        self.kind, self.stack = kind, stack
        self.backups = str(folder / "backups")
        self.cluster = RaftCluster(folder, SETTINGS) if kind == "raft" else Cluster(folder, self.server(), SETTINGS)
        stack.callback(self.cluster.close)
        self.nodes = self.cluster.nodes
        self.cluster.start()
        # A node that was ready first suspects the others until its next probe, and would keep their shards.
        eventually(lambda: all(map(sees_all_nodes, self.nodes)), what="all nodes to see each other")
        for node, coded, plain in zip(self.nodes, CODED, PLAIN, strict=True):
            assert node.client().put(coded, CODED[coded], "erasure=true").status == 201
            node.client().stored(plain, PLAIN[plain])

    def server(self):
        server = metadata_server(self.kind)
        self.stack.callback(server.close)
        server.start()
        return server

    def lose_metadata(self):
        self.cluster.close()
        settings = {} if self.kind == "raft" else self.server().settings()
        for node in self.nodes:
            shutil.rmtree(node.folder / "raft", ignore_errors=True)
            node.settings.get("raft", {}).pop("peers", None)
            node.write_config(settings)

    def start(self):
        first, *others = self.nodes
        for node in self.nodes:
            node.launch()
        assert first.wait_ready(), first.tail()
        for node in others:
            if self.kind == "raft":
                succeeds(self.cluster.wait_listening(node), "cluster", "join", "--leader", first.origin)
            assert node.wait_ready(), node.tail()

    def check(self, files):
        assert {path: self.nodes[-1].client().content(path) for path in files} == files


@contextmanager
def running(folder, kind):
    with ExitStack() as stack:
        yield Site(folder, kind, stack)


def succeeds(node, *arguments):
    done = command(node, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def shard_labels(node):
    return [label for blob in node.blobs() if isinstance(label := read_label(str(blob)), ShardLabel)]


@pytest.mark.full_if(kind=["postgres", "redis"])
@pytest.mark.parametrize("kind", ["raft", "postgres", "redis"])
def test_all_nodes_lost(tmp_path, kind):
    with running(tmp_path, kind) as site:
        succeeds(site.nodes[1], "backup", "--cluster", site.backups)
        site.nodes[0].client().put("/plain/0", b"too late")
        site.lose_metadata()
        for node in site.nodes:
            shutil.rmtree(node.root)
            assert f"Restored node {instance_of(node)}" in succeeds(node, "restore", site.backups).stdout
            assert len(shard_labels(node)) == len(CODED)
        site.start()
        site.check(CODED | PLAIN)


@pytest.mark.full_if(kind="raft")
@pytest.mark.parametrize("kind", ["raft", "postgres"])
def test_all_metadata_lost(tmp_path, kind):
    with running(tmp_path, kind) as site:
        first, *others = site.nodes
        eventually(lambda: all(len(shard_labels(node)) == len(CODED) for node in site.nodes), what="labels")
        moved_at = time.time_ns() // 1000
        assert first.client().patch("/plain/0", instance="node-3").status == 200
        moved = others[1].blob_of(PLAIN["/plain/0"])
        assert (read_label(str(moved)).written_at or blob_created_at(moved.name)) < moved_at
        site.lose_metadata()
        rebuild = ["fsck", "--rebuild-metadata", *(f"--node={node.origin}" for node in others)]
        assert "--serve-disk" in command(first, *rebuild).stderr
        servers = [
            site.stack.enter_context(callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)))
            for node in others
        ]
        for node in others:
            eventually(node.health, what="a listening server")
        stranger = Client(others[0].address, "wrong")
        assert stranger.request("POST", "/v1/internal/rebuild", b'{"method": "finish"}').status == 401
        assert succeeds(first, *rebuild).stdout == "Rebuilt the metadata of 6 files.\n"
        assert [server.wait(20) for server in servers] == [0, 0]
        site.start()
        site.check(CODED | PLAIN)
        first.kill()
        site.check(CODED)


@pytest.mark.full
def test_a_frozen_node(tmp_path):
    with running(tmp_path, "postgres") as site:
        first, second, _ = site.nodes
        second.client().delete("/plain/1")
        first.write_config({"server": {"file_op_timeout": "1s"}})
        second.stop()
        succeeds(first, "backup", "--cluster", site.backups)
        assert callfs("backup", "--verify", site.backups).returncode == 0


@pytest.mark.full
def test_one_disk_lost(tmp_path):
    with running(tmp_path, "postgres") as site:
        first, _, third = site.nodes
        assert (
            "not a backup of the cluster" in succeeds(first, "backup", "--this-node", str(tmp_path / "own")).stderr
        )
        succeeds(first, "backup", "--cluster", site.backups)
        assert first.client().put("/later", os.urandom(100_000), "erasure=true").status == 201
        third.kill()
        shutil.rmtree(third.root)
        succeeds(first, "backup", "--cluster", str(tmp_path / "backups"))
        assert callfs("backup", "--verify", site.backups).stdout.count("is intact") == 2
        older = min((tmp_path / "backups").iterdir())
        assert "Not restored: 1 blob written after the backup" in succeeds(third, "restore", str(older)).stdout
        assert "Recovered and verified 1 blob" in succeeds(third, "restore", site.backups).stdout
        succeeds(third, "fsck", "--deep")
        assert "cannot pause garbage collection" in command(third, "backup", "--cluster", site.backups).stderr

        third.start()
        third.client().delete("/plain/2")
        third.kill()
        shutil.rmtree(third.root)
        assert "can be rebuilt from other copies or shards" in succeeds(third, "fsck", "--adopt-root").stdout


def test_single_node_with_tls(tmp_path):
    """A cluster backup also works with SQLite, and exits with status 1 if content is missing."""
    node, backups = Daemon(tmp_path, SETTINGS, secure=True), str(tmp_path / "backups")
    try:
        client = node.start().client()
        client.stored("/kept", b"kept")
        client.stored("/lost", b"lost")
        node.blob_of(b"lost").write_bytes(b"LOST")
        done = command(node, "backup", "--cluster", backups)
        assert (done.returncode, "\nmissing: /lost\n" in done.stderr) == (1, True)
        node.kill()
        with callfs_begun("fsck", "--serve-disk", "-c", str(node.config_path)):
            eventually(node.health, what="a listening server")
            peer = Client(node.address, node.internal_secret, tls=node.trust())
            assert peer.request("POST", "/v1/internal/rebuild", b'{"method": "instance"}').json()["id"] == "node-1"
            assert peer.request("POST", "/v1/internal/rebuild", b'{"method": "adopt"}').status == 400
        shutil.rmtree(node.root)
        node.database.unlink()
        done = command(node, "restore", backups)
        assert (done.returncode, "missing or damaged in the backup: /lost" in done.stderr) == (1, True)
        assert node.start().client().content("/kept") == b"kept"
    finally:
        node.close()
