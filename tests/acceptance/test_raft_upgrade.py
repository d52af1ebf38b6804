"""Clusters of the previous release are upgraded under writes, in any order."""

import os
import sqlite3
import sys
from collections import Counter
from contextlib import closing, contextmanager, suppress
from itertools import count
from threading import Event, Thread

import msgspec
import pytest

from callfs.metadata.refused_changes import REFUSED_CHANGES, RefusedChanges
from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.acceptance.test_backup import command
from tests.support.advice import follows_advice
from tests.support.daemon import callfs
from tests.support.minimal import PRINTED_INTERNAL
from tests.support.namespaces import SpreadRaftCluster
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

SETTINGS = {"limits": ROOMY_LIMITS, "backend": {"inline_max_size": "4KiB"}}
PRIVATE = {"X-CallFS-Readers": "private"}


@pytest.fixture
def old_cluster(tmp_path, request, released_code):
    @contextmanager
    def running(nodes=3):
        def make(*arguments):
            cluster = RaftCluster(*arguments)
            for node in cluster.nodes:
                node.environment["PYTHONPATH"] = str(released_code)
                shown_on_failure(request, node)
            return cluster

        with running_raft_cluster(tmp_path, settings=SETTINGS, nodes=nodes, make=make) as cluster:
            yield cluster

    return running


def upgrade(node, launcher=None):
    """Start the new version on a stopped node."""
    node.environment.pop("PYTHONPATH", None)
    node.launch(launcher=launcher)


class Writers:
    """A client at each node, which writes private and shared files of two sizes for as long as it can."""

    def __init__(self, nodes):
        self.acknowledged = {}
        self.counts = Counter()
        self._over = Event()
        self._threads = [Thread(target=self._write, args=(node,)) for node in nodes]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _write(self, node):
        for number in count():
            is_private = number % 2
            path = f"/load/{node.host}/{number}-{'private' if is_private else 'shared'}"
            content = os.urandom(10_000 if number % 3 == 0 else 100)
            with suppress(OSError, EOFError), closing(node.client()) as client:
                if client.put(path, content, headers=PRIVATE if is_private else {}).status == 201:
                    self.acknowledged[path] = content
                    self.counts[node] += 1
            if self._over.wait(0.02):
                return

    def wait_for_writes(self, *nodes):
        before = self.counts.copy()
        eventually(lambda: all(self.counts[each] > before[each] + 3 for each in nodes), within_seconds=60)

    def assert_all_kept(self, nodes):
        for node in nodes:
            with closing(node.client()) as alice, closing(node.client("bob")) as bob:
                assert [
                    path for path, content in self.acknowledged.items() if alice.get(path).body != content
                ] == []
                hidden = {path for path in self.acknowledged if bob.head(path).status != 200}
                assert hidden == {path for path in self.acknowledged if path.endswith("private")}


def assert_waits_for(node, names):
    def waits():
        response = node.health()
        return response is not None and response.status == 503 and names.encode() in response.body

    eventually(waits, within_seconds=30, what=f"a wait for {names}")
    assert node.health("/health").status == 200
    eventually(lambda: f"it waits for {names}" in node.log_text())


def test_one_node_after_the_other(old_cluster, released_code):
    with old_cluster() as cluster:
        first, second, third = cluster.nodes
        with Writers(cluster.nodes) as writers:
            writers.wait_for_writes(*cluster.nodes)
            assert third.terminate() == 0
            upgrade(third)
            assert_waits_for(third, "node-1, node-2")
            writers.wait_for_writes(first, second)

            assert third.terminate() == 0
            third.environment["PYTHONPATH"] = str(released_code)  # a waiting node can still go back
            third.start()
            writers.wait_for_writes(third)
            third.kill()
            upgrade(third)
            writers.wait_for_writes(first, second)

            second.kill()
            upgrade(second)
            writers.wait_for_writes(second, third)
            left_behind = writers.counts[first]
            writers.wait_for_writes(second, third)
            eventually(lambda: "refused the raft handshake: version" in first.log_text())
            assert writers.counts[first] == left_behind

            first.kill()
            upgrade(first)
            writers.wait_for_writes(*cluster.nodes)
        cluster.whole()
        writers.assert_all_kept(cluster.nodes)

        assert first.terminate() == 0
        first.environment["PYTHONPATH"] = str(released_code)
        assert "created by a newer CallFS" in first.refuses_to_start()[1]


@pytest.mark.parametrize(("nodes", "step", "occurrence"), [(1, "switched", 1), (2, "stored", 2), (3, "applied", 1)])
def test_all_nodes_are_killed_before_and_during_the_upgrade(old_cluster, nodes, step, occurrence):
    killed = (sys.executable, "-m", "tests.support.failing_daemon", f"takeover.{step}", str(occurrence))

    def is_ready_after_restarts():
        for node in cluster.nodes:
            if not node.running:
                deaths.append(node)
                node.launch()
        return all((response := node.health()) and response.status == 200 for node in cluster.nodes)

    with old_cluster(nodes) as cluster:
        deaths = []
        with Writers(cluster.nodes) as writers:
            writers.wait_for_writes(*cluster.nodes)
            for node in cluster.nodes:
                node.kill()
            for node in cluster.nodes:
                upgrade(node, killed)
            eventually(is_ready_after_restarts, within_seconds=60, what="the end of the upgrade")
            writers.wait_for_writes(*cluster.nodes)
        assert deaths
        writers.assert_all_kept(cluster.nodes)


def test_the_way_back_in_the_manual(old_cluster, released_code, tmp_path):
    def old_command(node, *arguments):
        environment = {"PYTHONPATH": str(released_code)}
        done = callfs(
            *arguments, "-c", str(node.config_path), environment=environment, folder=node.folder, fresh=True
        )
        assert done.returncode == 0, done.stdout + done.stderr

    with old_cluster() as cluster:
        first, *others = cluster.nodes
        with Writers(cluster.nodes) as writers:
            writers.wait_for_writes(*cluster.nodes)
        old_command(first, "backup", "--cluster", str(backups := tmp_path / "backups"))
        (backup,) = (each.parent for each in backups.glob("*/backup.json"))
        for node in cluster.nodes:
            assert node.terminate() == 0
        for node in cluster.nodes:
            upgrade(node)
        cluster.whole()
        first.client().stored("/later", b"content")

        for node in cluster.nodes:
            assert node.terminate() == 0
        for node in cluster.nodes:
            for each in (node.settings["raft"]["data_dir"], node.settings["backend"]["localfs_root_path"]):
                os.rename(each, f"{each}-upgraded")
                os.mkdir(each, 0o700)
            del node.settings["raft"]["peers"]
            node.write_config()
            node.environment["PYTHONPATH"] = str(released_code)
            old_command(node, "restore", str(backup))
        first.start()
        for node in others:
            node.launch().wait_alive()
            old_command(node, "cluster", "join", "--leader", first.origin)
        cluster.whole()
        writers.assert_all_kept(cluster.nodes)
        assert first.client().head("/later").status == 404


@follows_advice("callfs.jobs.health.refused_changes", "repeat the changes")
def test_refused_changes_are_reported_until_acknowledged(start_daemon):
    node = start_daemon()
    assert node.terminate() == 0
    changes = RefusedChanges(1, ("create_file /d/f (PERMISSION_DENIED)",), "/refused-in-upgrade-9")
    with closing(sqlite3.connect(node.settings["metadata_store"]["sqlite_path"])) as database, database:
        row = REFUSED_CHANGES.prefix + "upgrade", msgspec.msgpack.encode(changes)
        database.execute("INSERT INTO records VALUES (?, ?)", row)
    node.start()
    status = command(node, "status")
    assert status.returncode == 1
    assert "/d/f" in status.stdout
    assert "/refused-in-upgrade-9" in status.stdout
    assert "/d/f" not in command(node, "status", "--acknowledge", "changes_refused").stdout
    assert "/d/f" not in command(node, "status").stdout


@pytest.mark.root
def test_members_with_the_printed_secret_and_no_configured_peers(tmp_path, released_code):
    with closing(SpreadRaftCluster(tmp_path, {"auth": {"internal_proxy_secret": PRINTED_INTERNAL}}, 2)) as cluster:
        for node in cluster.nodes:
            node.environment["PYTHONPATH"] = str(released_code)
        cluster.start()
        first, second = cluster.nodes
        first.client().stored("/a")
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            del node.settings["raft"]["peers"]
            node.write_config({"raft": {"bootstrap": False}})
            upgrade(node)
        assert all(node.wait_ready() for node in cluster.nodes)
        assert second.client().content("/a") == b"content"
