"""A cluster of the previous release on PostgreSQL or Redis is upgraded, and its remaining nodes are locked out."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import count
from threading import Event

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.acceptance.test_systemd import Manager
from tests.support.cluster import KINDS, running_cluster
from tests.support.daemon import callfs
from tests.support.procfs import process_tree
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.parametrize("kind", [pytest.param(each, marks=getattr(pytest.mark, each)) for each in KINDS]),
]


@pytest.fixture
def old_cluster(tmp_path, kind, released_code, request):
    """A function that starts nodes of the previous release, one for each number of worker processes."""
    with running_cluster(tmp_path, kind, durable=True, settings={"limits": ROOMY_LIMITS}, nodes=0) as cluster:

        def start(*workers):
            for number in workers:
                node = cluster.add_node({"server": {"workers": number}})
                node.fresh, node.environment = True, {"PYTHONPATH": str(released_code)}
                shown_on_failure(request, node)
            cluster.start()
            return cluster

        yield start


def upgrade(node, **environment):
    """Restart a node with this version. Its readiness is not awaited."""
    if node.running:
        assert node.terminate() == 0
    node.environment = environment
    return node.launch()


def awaited_by(node):
    """Return the nodes that a node waits for, once it does."""

    def waiting_for():
        answer = node.health()
        assert node.running
        assert answer is None or answer.status == 503
        return answer and answer.json()["parts"]["metadata"].get("waiting_for")

    return eventually(waiting_for, within_seconds=60, what="a waiting node")


def content_of(path):
    """Return the content for a path. Every other file is too large to be inline."""
    return path.encode() * (10_000 if path[-1] in "02468" else 1)


@contextmanager
def writing(nodes):
    """Write new files through each node. Provide the list of the acknowledged ones."""
    acknowledged, stopped = [], Event()

    def write(node):
        for number in count():
            if stopped.wait(0.05):
                return
            path = f"/{node.folder.name}/{number}"
            with suppress(OSError, EOFError), closing(node.client()) as client:
                if client.put(path, content_of(path)).status == 201:
                    acknowledged.append(path)

    with ThreadPoolExecutor(len(nodes)) as threads:
        writers = [threads.submit(write, node) for node in nodes]
        try:
            yield acknowledged
        finally:
            stopped.set()
    for each in writers:
        each.result()


def await_writes(acknowledged, node):
    start = len(acknowledged)
    eventually(
        lambda: sum(node.folder.name in path for path in acknowledged[start:]) >= 4,
        within_seconds=60,
        what=f"writes through {node.folder.name}",
    )


def assert_intact(node, acknowledged):
    client = node.client()
    assert [path for path in acknowledged if client.content(path) != content_of(path)] == []


def test_an_upgrade_under_writes(old_cluster, released_code, tmp_path):
    first, second, third = nodes = old_cluster(1, 1, 1).nodes
    with writing(nodes) as acknowledged, closing(Manager(tmp_path / "notify")) as manager:
        await_writes(acknowledged, first)
        assert awaited_by(upgrade(first, NOTIFY_SOCKET=manager.address)) == ["node-2", "node-3"]
        assert first.health("/health").status == 200
        assert [each["nodes"] for each in first.events() if each.get("event") == "upgrade_waiting"] == [
            ["node-2", "node-3"]
        ]
        eventually(lambda: manager.hears("READY=1"), what="the end of systemd's start job")
        assert any(each.startswith("STATUS=waiting for") and "node-2, node-3" in each for each in manager.heard)
        status = callfs("status", "-c", str(first.config_path))
        assert (status.returncode, "upgrade CallFS on node-2, node-3" in status.stdout) == (1, True), status.stdout
        await_writes(acknowledged, second)

        # The waiting node has changed nothing, so it can return.
        assert upgrade(first, PYTHONPATH=str(released_code)).wait_ready()
        await_writes(acknowledged, first)

        awaited_by(upgrade(first))
        awaited_by(upgrade(second))
        # Alone, the third node cannot store the two copies that a write needs.
        assert third.client().directory("/").status == 200
        assert third.terminate() == 0
        stopped_at = time.monotonic()
        assert first.wait_ready()
        assert second.wait_ready()
        assert time.monotonic() - stopped_at < 15

        assert "newer CallFS" in third.refuses_to_start()[1]
        assert upgrade(third).wait_ready()
        for node in nodes:
            await_writes(acknowledged, node)
    assert_intact(first, acknowledged)


def test_stopped_nodes_are_not_awaited(old_cluster):
    """Their heartbeats are recent, including the node's own."""
    first, second = old_cluster(1, 1).nodes
    first.client().stored("/small", b"content")
    assert second.terminate() == 0
    assert upgrade(first).wait_ready()
    assert "upgrade_waiting" not in first.log_text()
    assert "metadata_upgraded" in first.log_text()
    assert first.client().content("/small") == b"content"


def test_a_restart_of_the_server_is_no_stop_of_the_nodes(old_cluster):
    cluster = old_cluster(1, 1)
    first, second = cluster.nodes
    second.client().stored("/before", b"content")
    awaited_by(upgrade(first))
    second.stop()  # The waiting node reconnects first.
    cluster.server.kill()
    cluster.server.start()
    with pytest.raises(AssertionError, match="a ready daemon"):
        first.wait_ready(within_seconds=2)
    second.cont()
    with pytest.raises(AssertionError, match="a ready daemon"):
        first.wait_ready(within_seconds=12)
    second.client().stored("/after", b"content")


def test_a_frozen_node_is_locked_out(old_cluster):
    """It is frozen in the middle of its writes, with its workers, and continues after the upgrade."""
    first, frozen = old_cluster(1, 2).nodes
    with writing([frozen]) as acknowledged:
        await_writes(acknowledged, frozen)
        processes = process_tree(frozen.pid)
        assert len(processes) > 1
        try:
            for pid in processes:
                os.kill(pid, signal.SIGSTOP)
            assert awaited_by(upgrade(first)) == ["node-2"]
            assert first.wait_ready(within_seconds=90)
            first.client().stored("/new", b"by the new version")
        finally:
            for pid in processes:
                os.kill(pid, signal.SIGCONT)
        for _ in range(10):  # New connections reach all processes.
            with closing(frozen.client()) as client:
                answers = (client.get("/new"), client.put("/late", b"x"), client.delete(acknowledged[0]))
            assert [each.status >= 500 for each in answers] == [True] * 3
        assert frozen.health().status == 503
    assert first.client().get("/late").status == 404
    frozen.kill()
    assert upgrade(frozen).wait_ready()
    assert_intact(first, acknowledged)
