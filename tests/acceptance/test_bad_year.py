"""Damaged inline content and a wrong clock in a real Raft cluster."""

import sqlite3
import sys
from contextlib import closing
from email.utils import parsedate_to_datetime
from time import time

import pytest

from tests.acceptance.conftest import shown_on_failure
from tests.acceptance.test_history_space import discard, set_history, trash
from tests.support.daemon import callfs
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path, request):
    with closing(RaftCluster(tmp_path, {"backend": {"inline_max_size": "4KiB"}})) as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        yield cluster


def codes(node):
    return {each["code"] for each in node.client("carol").request("GET", "/v1/status").json()["findings"]}


def test_inline_content_is_repaired_from_another_node(cluster):
    def sql(node, statement, *values):
        (path,) = cluster.raft_folder(node).glob("state/*.sqlite3")
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            return database.execute(statement, values).fetchall()

    def damage(name, *nodes):
        for node in nodes:
            assert node.client().content(f"/{name}") == name.encode()
        for node in nodes:
            sql(node, "UPDATE contents SET data = ? WHERE data = ?", name.upper().encode(), name.encode())

    def scrub():
        assert callfs("redundancy", "scrub", "-c", str(first.config_path)).returncode == 0

    first, second, third = cluster.nodes
    cluster.start()
    for name in ("healed", "lost"):
        first.client().stored(f"/{name}", name.encode())
    damage("healed", first, third)
    assert first.client().content("/healed") == b"healed"
    scrub()
    eventually(
        lambda: all((b"healed",) in sql(node, "SELECT data FROM contents") for node in cluster.nodes),
        within_seconds=40,
        what="the repair",
    )
    eventually(lambda: "inline_damaged" not in codes(second), within_seconds=40, what="the end of the alarm")
    damage("lost", *cluster.nodes)
    scrub()
    eventually(lambda: "files_lost" in codes(second), what="the finding")
    assert second.client().get("/lost").json()["code"] == "CONTENT_LOST"
    assert "/lost" in callfs("redundancy", "list", "-c", str(first.config_path)).stdout
    second.client().stored("/lost", b"restored")
    assert "files_lost" not in codes(second)


def test_a_node_that_starts_days_ahead_purges_nothing(cluster):
    first, _, third = cluster.nodes
    cluster.start()
    first.client().made("/firm")
    set_history(first, "/firm", keep=3 * 86_400, firm=True)
    discard(first.client(), "/firm/f", b"kept")
    assert third.terminate() == 0
    third.launcher = (sys.executable, "-m", "tests.support.later_daemon", "4")
    third.start()
    eventually(lambda: "clock_wrong" in codes(first), within_seconds=60, what="the alarm")
    assert trash(third.client()) == ["/firm/f"]
    written = third.client().head(third.client().stored("/new", b"x"))["Last-Modified"]
    assert abs(parsedate_to_datetime(written).timestamp() - time()) < 3600
