"""A program that inherits the address of a diskless node does not learn the internal secret."""

import signal
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from callfs.config.node_token import node_token
from callfs.config.secret import Secret
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs
from tests.support.tus import UPLOADS, look
from tests.support.waiting import eventually


@contextmanager
def listening_as(node):
    """Listen on the address of a stopped node, and yield the targets and credentials of the requests."""
    seen = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            seen.append((self.path, self.headers["Authorization"]))
            self.send_error(404)

        do_HEAD = do_POST = do_GET

    with HTTPServer((node.host, node.port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield seen
        finally:
            server.shutdown()


def status_with(node, token, target="/v1/internal/nodes"):
    with closing(node.client(None)) as client:
        return client.request("GET", target, None, {"Authorization": f"Bearer {token}"}).status


def rotate(node, *secrets):
    node.write_config({"auth": {"internal_proxy_secret": list(secrets)}})
    node.signal(signal.SIGHUP)
    eventually(lambda: any(each.get("event") == "reloaded" for each in node.events()))


@pytest.mark.postgres
@pytest.mark.parametrize("is_configured", [True, pytest.param(False, marks=pytest.mark.full)])
def test_an_inherited_address_gets_only_its_nodes_token(own_bucket, tmp_path, is_configured):
    with running_cluster(tmp_path, "postgres", settings=own_bucket.settings(), nodes=1) as cluster:
        (crashing,) = cluster.nodes
        endpoints = {"node-1": crashing.origin} if is_configured else {}
        survivor = cluster.add_node({"instance_discovery": {"peer_endpoints": endpoints}}).start()

        def run(*arguments):
            return callfs(*arguments, "-c", str(survivor.config_path)).returncode

        old, new = survivor.internal_secret, survivor.internal_secret[::-1]
        token = node_token(Secret(new), "node-1")
        assert status_with(crashing, token) == 401
        rotate(crashing, old, new)
        rotate(survivor, new, old)
        assert [status_with(crashing, each) for each in (token, old, new)] == [200] * 3
        assert status_with(survivor, token) == status_with(crashing, token, "/v1/directories/") == 401
        assert run("redundancy", "scrub") == 0

        crashing.kill()
        with listening_as(crashing) as seen, closing(survivor.client()) as client:
            upload = f"{UPLOADS}/{'0' * 26}.node-1"
            look(client, upload)
            assert run("redundancy", "scrub") == run("doctor") == 1
            assert run("node", "forget", "node-1", "--force") == 0
            look(client, upload)
        for route in ("/uploads/", "/scrub", "/self-report?"):
            assert any(route in target for target, _ in seen), route
        assert ("/v1/internal/self-report", f"Bearer {token}") in seen  # from the doctor
        assert {credentials for _, credentials in seen} == {f"Bearer {token}"}
