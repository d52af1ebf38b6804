"""The limit on a user's links holds across workers, and costs no reads of the other links."""

import json
from contextlib import ExitStack, closing

import pytest

from callfs.fs.links import allowance
from tests.acceptance.test_history_space import metric
from tests.support.cluster import running_cluster
from tests.support.limited_daemon import limited
from tests.support.raftcluster import running_raft_cluster

LIMIT = 30
SETTINGS = {"server": {"workers": 2}}
ORDER = json.dumps({"path": "/file", "expiry_seconds": 600, "max_uses": 0}).encode()
SERVERS = [pytest.param(name, marks=getattr(pytest.mark, name)) for name in ("postgres", "redis")]


@pytest.fixture(params=["sqlite", "raft", *SERVERS])
def node(request, start_daemon, tmp_path):
    with ExitStack() as stack:
        if request.param == "sqlite":
            node = start_daemon(SETTINGS)
        elif request.param == "raft":
            (node,) = stack.enter_context(running_raft_cluster(tmp_path, settings=SETTINGS, nodes=1)).nodes
        else:
            (node,) = stack.enter_context(
                running_cluster(tmp_path, request.param, settings=SETTINGS, nodes=1)
            ).nodes
        yield node.restart(launcher=limited(allowance, "MAX_LASTING_LINKS", LIMIT))


def listings(node):
    return sum(
        metric(node, "callfs_metadata_db_queries_total", operation=each) for each in ("list_links", "links_to")
    )


def test_links_are_created_used_and_replaced_without_listing_them(node):
    with closing(node.client()) as one, closing(node.client()) as other:
        one.stored("/file")
        assert one.request("POST", "/v1/links/generate", ORDER).status == 201
        before = listings(node)
        assert before > 0
        for number in range(LIMIT - 1):
            link = (one, other)[number % 2].request("POST", "/v1/links/generate", ORDER)
        for _ in range(20):
            assert one.request("GET", f"/download/{link.json()['token']}").body == b"content"
            assert one.request("POST", "/v1/links/generate", ORDER).refused(409, "CONFLICT")
            assert other.request("DELETE", link["Location"]).status == 204
            link = one.request("POST", "/v1/links/generate", ORDER)
    # A job lists the links once after a start, and an old count is renewed before it refuses a link.
    assert listings(node) - before <= 2
