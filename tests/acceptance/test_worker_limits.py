"""Limits and revocations hold for the whole node, whichever of its three workers serves a request."""

import json
import signal

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_workers import SETTINGS, clients
from tests.support import tus
from tests.support.waiting import eventually


@pytest.fixture
def node(start_daemon):
    return start_daemon({**SETTINGS, "limits": ROOMY_LIMITS})


def create_link(client, path, **terms):
    order = {"path": path, "expiry_seconds": 600, "max_uses": 100, **terms}
    return client.request("POST", "/v1/links/generate", json.dumps(order).encode())


def link_url(client, path, **terms):
    return "/download/" + create_link(client, path, **terms).json()["token"]


def reload(node):
    def reloads():
        return sum(event.get("event") == "reloaded" for event in node.events())

    before = reloads()
    node.write_config()
    node.signal(signal.SIGHUP)
    eventually(lambda: reloads() > before, what="the reload")


def test_password_attempts(node):
    everywhere = clients(node)
    url = link_url(everywhere[0], everywhere[0].stored("/f"), password="right")
    assert [client.request("POST", url, b"password=x").status for client in everywhere * 3] == [403] * 5 + [429] * 4


def test_new_link_secret(node):
    everywhere = clients(node)
    url = link_url(everywhere[0], everywhere[0].stored("/f"))
    assert [client.request("GET", url).status for client in everywhere] == [200] * 3
    node.settings["auth"]["single_use_link_secret"] = "another-" + node.link_secret
    reload(node)
    assert [client.request("GET", url).status for client in everywhere] == [404] * 3


def test_removed_administrator(node):
    """Her links and uploads end, and do not come back with a new user of the same name."""
    everywhere, carol = clients(node), node.client("carol")
    url, upload = link_url(carol, "/", kind="download"), tus.begun(carol, 1000, path="/f")
    assert [client.request("GET", url).status for client in everywhere] == [200] * 3
    auth = node.settings["auth"]
    del auth["api_key_users"]["carol"]
    auth["admins"] = ["bob"]
    reload(node)
    assert [client.request("GET", url).status for client in everywhere] == [404] * 3
    bob = node.client("bob")
    eventually(lambda: bob.request("GET", "/v1/uploads?all=true").json() == {"uploads": []}, what="no uploads")
    node.keys["carol"] = node.settings["auth"]["api_key_users"]["carol"] = "the-key-of-another-carol"
    reload(node)
    successor = node.client("carol")
    assert (successor.request("GET", url).status, tus.look(successor, upload).status) == (404, 404)
    assert bob.request("GET", "/v1/links?all=true").json() == {"links": []}


def test_administrators_list_and_delete_uploads(node):
    alice, bob, carol = (node.client(user) for user in ("alice", "bob", "carol"))
    upload = tus.begun(alice, 1000, path="/f")
    assert tus.add(alice, upload, 0, b"abc").status == 204
    (listed,) = carol.request("GET", "/v1/uploads?all=true").json()["uploads"]
    assert alice.request("GET", "/v1/uploads").json() == {"uploads": [listed]}
    assert [listed[name] for name in ("path", "user", "offset", "length")] == ["/f", "alice", 3, 1000]
    assert bob.request("GET", "/v1/uploads").json() == {"uploads": []}
    assert bob.request("GET", "/v1/uploads?all=true").status == 403
    assert [client.request("DELETE", f"/v1/uploads/{listed['id']}").status for client in (bob, carol)] == [404, 204]
    assert tus.look(alice, upload).status == 404
