"""A metadata cluster that is upgraded node by node while it serves."""

import json
import sqlite3
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support.daemon import SERVER, Daemon
from tests.support.feed import page
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

OLDER = (sys.executable, "-m", "tests.support.older_daemon", "1")
FORMAT_2 = (*OLDER[:-1], "5")
SETTINGS = {
    "limits": ROOMY_LIMITS,
    "backend": {"inline_max_size": "4KiB"},
    "erasure": {"enabled": True, "automatic": True, "min_file_size": "8KiB"},
}


def older_cluster(folder: Path, settings: Mapping[str, Any] | None, nodes: int) -> RaftCluster:
    """A cluster whose nodes know the first version only."""
    cluster = RaftCluster(folder, settings, nodes)
    for node in cluster.nodes:
        node.launcher = OLDER
    return cluster


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RaftCluster]:
    """Three nodes of the older version, with a file that is to be closed to others."""
    with running_raft_cluster(tmp_path, settings=SETTINGS, make=older_cluster) as nodes:
        for node in nodes.nodes:
            shown_on_failure(request, node)
        client = nodes.nodes[0].client()
        assert client.put("/closed", b"closed").status == 201
        assert client.patch("/closed", mode="0600").status == 200
        yield nodes


@contextmanager
def written_through(node: Daemon) -> Iterator[list[str]]:
    """Write small files through a node for the time of a block, and none of them in vain."""
    written: list[str] = []
    failures: list[object] = []
    over = Event()

    def write() -> None:
        client = node.client()
        for number in count():
            path = f"/load/{node.port}/{number // 20}/{number}"
            answer = client.put(path, path.encode())
            if answer.status != 201:
                failures.append((path, answer.status, answer.body))
            written.append(path)
            if over.wait(0.01):
                return

    thread = Thread(target=write)
    thread.start()
    try:
        yield written
    finally:
        over.set()
        thread.join()
    assert not failures
    assert written


def follows_newer_rules(node: Daemon) -> bool:
    """Whether ``mode`` keeps others out."""
    return node.client("bob").get("/closed").status == 403


def put_small(node: Daemon, path: str) -> str | None:
    """Write a small file with a header of its own; where its bytes are."""
    client = node.client()
    assert client.put(path, b"small", headers={"Cache-Control": "no-cache"}).status == 201
    return client.head(path).get("x-callfs-backend")


def two_uses(node: Daemon) -> list[int]:
    """What becomes of an order for a link that works twice, and of a link that works once."""
    client = node.client()
    order = json.dumps({"path": "/closed", "expiry_seconds": 60, "max_uses": 2}).encode()
    ordered = client.request("POST", "/v1/links/generate", order).status
    target = f"/download/{client.link('/closed').json()['token']}"
    return [ordered, *(client.request("GET", target).status for _ in range(2))]


def test_node_by_node(cluster: RaftCluster) -> None:
    """Until the last one is upgraded all follow the older rules, and then all the newer ones; no write fails."""
    nodes, written = cluster.nodes, []
    for number, node in enumerate(nodes):
        with written_through(nodes[number - 1]) as paths:
            assert not follows_newer_rules(node)
            assert put_small(node, f"/tree/{number}/f") == "localfs"
            assert two_uses(nodes[number - 1]) == [503, 200, 410]
            assert node.client().put("/coded", b"x" * 10_000, "erasure=true").status == 503
            assert node.client().put(f"/tree/{number}/large", b"x" * 10_000).status == 201
            assert node.client().head(f"/tree/{number}/large")["x-callfs-backend"] == "localfs"
            assert node.terminate() == 0
            node.launcher = SERVER
            node.start()
            if node is not nodes[-1]:
                assert put_small(node, f"/tree/{number}/new") == "localfs"
                assert not follows_newer_rules(node)
        written += paths
    for node in nodes:
        eventually(lambda: follows_newer_rules(node), within_seconds=20, what="the newer rules")  # noqa: B023
    client = nodes[0].client()
    eventually(lambda: "epoch" in page(client, "/", rescan="true"), what="the record of the start")
    assert put_small(nodes[0], "/small") == "inline"
    assert two_uses(nodes[0]) == [201, 200, 410]
    assert client.put("/coded", b"x" * 10_000).status == 201
    assert client.head("/coded")["x-callfs-backend"] == "erasure"
    assert client.delete("/tree", "recursive=true").status == 204
    nodes[0].kill()
    for node in nodes[1:]:
        answer = node.client().get("/small")
        assert (answer.body, answer["cache-control"]) == (b"small", "no-cache")
        assert node.client().get("/tree/1/f").status == 404
        assert node.client().content("/coded") == b"x" * 10_000
    nodes[0].start()
    cluster.whole()
    client = nodes[1].client()
    assert [path for path in written if client.content(path) != path.encode()] == []


def test_no_way_back(cluster: RaftCluster) -> None:
    """A node that has the older version again stops, and says what it needs."""
    for node in cluster.nodes:
        assert node.terminate() == 0
        node.launcher = SERVER
    cluster.start()
    first, second, third = cluster.nodes
    eventually(lambda: follows_newer_rules(first), within_seconds=20, what="the newer rules")
    assert third.terminate() == 0
    assert put_small(second, "/small") == "inline"
    third.launch(launcher=OLDER)
    assert third.wait_ended() > 0
    assert "reinstall the newer version" in third.log_text()


def lock(node: Daemon, path: str) -> str:
    """Lock a path through WebDAV, and return the ``Lock-Token`` header."""
    body = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
    response = node.client().request("LOCK", f"/dav{path}", body, {"Timeout": "Second-600"})
    assert response.status in (200, 201), response.body
    return response["Lock-Token"]


def internal(node: Daemon, route: str, **body: str) -> Any:
    """Call a route that is reserved for nodes, and return the decoded response."""
    headers = {"Authorization": f"Bearer {node.internal_secret}"}
    data = json.dumps(body).encode() if body else None
    response = node.client(None).request("POST" if body else "GET", f"/v1/internal/{route}", data, headers)
    assert response.status == 200, response.body
    return response.json()


def feed_status(node: Daemon) -> int:
    return node.client().request("GET", "/v1/changes/").status


def test_locks_and_drain_marks(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """They hold throughout the upgrade to format 3, whose features wait for the last node."""

    def make(*arguments: Any) -> RaftCluster:
        made = RaftCluster(*arguments)
        for node in made.nodes:
            node.launcher = FORMAT_2
            shown_on_failure(request, node)
        return made

    def check_state(node: Daemon) -> None:
        assert {path: node.client().put(path, b"x").status for path in tokens} == dict.fromkeys(tokens, 423)
        assert [each["instance_id"] for each in internal(node, "nodes")["nodes"] if each["draining"]] == ["node-3"]

    with running_raft_cluster(tmp_path, settings=SETTINGS, make=make) as cluster:
        nodes, written = cluster.nodes, []
        tokens = {"/before": lock(nodes[0], "/before")}
        internal(nodes[0], "nodes/drain", instance_id="node-3")
        for number, node in enumerate(nodes):
            with written_through(nodes[number - 1]) as paths:
                assert node.terminate() == 0
                node.launcher = SERVER
                node.start()
                if node is not nodes[-1]:
                    assert feed_status(node) == 503
                tokens[f"/during-{number}"] = lock(node, f"/during-{number}")
                for each in nodes:
                    check_state(each)
            written += paths
        for node in nodes:
            eventually(lambda: feed_status(node) == 200, within_seconds=20, what="the change feed")  # noqa: B023
            check_state(node)
        client = nodes[0].client()
        for path, token in tokens.items():
            assert client.request("UNLOCK", f"/dav{path}", None, {"Lock-Token": token}).status == 204
            assert client.put(path, b"x").status == 200
        assert internal(nodes[1], "nodes/undrain", instance_id="node-3") == {"was_draining": True}
        assert [path for path in written if client.content(path) != path.encode()] == []


def test_an_older_administrators_link_ends_with_a_private_ancestor(tmp_path, request):
    def make(folder, settings, nodes):
        cluster = RaftCluster(folder, settings, nodes)
        cluster.nodes[0].launcher = (*OLDER[:-1], "6")
        return cluster

    def is_recorded():
        (path,) = cluster.raft_folder(node).glob("state/*.sqlite3")
        with closing(sqlite3.connect(path)) as database:
            return '"closed"' in database.execute("SELECT terms FROM links").fetchone()[0]

    with running_raft_cluster(tmp_path, settings=SETTINGS, make=make) as cluster:
        node = cluster.nodes[0]
        shown_on_failure(request, node)
        alice = cluster.nodes[1].client()
        alice.stored("/photos/trip", b"photo")
        target = f"/download/{node.client('carol').link('/photos/trip').json()['token']}"
        assert node.client().request("HEAD", target).status == 200
        assert not is_recorded()
        assert node.terminate() == 0
        node.launcher = SERVER
        node.start()
        eventually(is_recorded, within_seconds=40, what="the upgrade of the link")
        assert alice.request("HEAD", target).status == 200
        assert alice.patch("/photos", mode="0700").status == 200
        assert alice.request("HEAD", target).status == 404


@pytest.mark.full
def test_display_names_wait_for_the_last_node_of_the_real_release(tmp_path, request, format_4_code):
    """Version 0.4.0 would drop a display name when it changes the user."""

    def make(folder, settings, nodes):
        cluster = RaftCluster(folder, settings, nodes)
        cluster.nodes[0].environment["PYTHONPATH"] = str(format_4_code)
        return cluster

    def send(node, method, target, **body):
        with closing(node.client("carol")) as admin:
            return admin.request(method, target, json.dumps(body).encode() if body else None)

    def set_name():
        return send(new, "PATCH", "/v1/users/zoe", display_name="Zoë").status

    with running_raft_cluster(tmp_path, settings={"auth": {"stored_users": True}}, make=make) as cluster:
        old, new, _ = cluster.nodes
        shown_on_failure(request, old)
        assert send(new, "POST", "/v1/users", user="zoe", display_name="Zoë").status == 503
        assert send(new, "POST", "/v1/users", user="zoe").status == 201
        assert set_name() == 503
        assert send(old, "PATCH", "/v1/users/zoe", is_restricted=True).status < 300
        del old.environment["PYTHONPATH"]
        old.restart()
        eventually(lambda: set_name() < 300, within_seconds=40, what="the end of the upgrade")
        assert send(old, "PATCH", "/v1/users/zoe", is_restricted=False).status < 300
        assert send(old, "GET", "/v1/display-names").json()["display_names"] == {"zoe": "Zoë"}
