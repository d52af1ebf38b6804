"""Who may call each route of the table, asked of a running node."""

import json
import re
from collections.abc import Iterator

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from callfs.config.loader import load
from callfs.daemon.node import build
from callfs.daemon.process_model import ProcessModel
from callfs.runtime.failpoints import no_failpoint
from callfs.web.routing import Access, RouteEntry
from tests.support.daemon import Daemon
from tests.support.http import Answer, Client
from tests.support.site import routes_of

UNTOUCHED = {"If-Match": '"no-such-content"'}
"""No request of these tests may change anything, whoever sends it."""


@pytest.fixture
def table(daemon: Daemon) -> tuple[RouteEntry, ...]:
    """The routes of a node with the running one's configuration."""
    config = load(daemon.config_path, {}, daemon.folder).config
    reactor = Clock()
    reactor.nameResolver = None  # the node is never started
    node = build(config, reactor, lambda: succeed({}), no_failpoint, lambda _: None, ProcessModel())
    return routes_of(node.site)


@pytest.fixture
def callers(daemon: Daemon) -> Iterator[dict[str, Client]]:
    """Everybody who can call: without a key, with a wrong one, a user, an administrator, another node."""
    keys = {
        "nobody": None,
        "stranger": "a-key-that-nobody-has",
        "user": daemon.keys["alice"],
        "administrator": daemon.keys["carol"],
        "node": daemon.internal_secret,
    }
    clients = {name: Client(daemon.address, key) for name, key in keys.items()}
    yield clients
    for client in clients.values():
        client.close()


LET_IN = {
    Access.PUBLIC: {"nobody", "stranger", "user", "administrator", "node"},
    Access.USER: {"user", "administrator", "node"},
    Access.ADMIN: {"user", "administrator", "node"},
    Access.INTERNAL: {"node"},
    Access.PEER: {"node"},
}


def called(client: Client, method: str, pattern: str) -> Answer:
    """Call a route for something that isn't there."""
    body = None if method in ("GET", "HEAD") else b""
    return client.request(method, re.sub(r"\{\w+\}", "no-such-thing", pattern), body, UNTOUCHED)


def test_every_route(table: tuple[RouteEntry, ...], callers: dict[str, Client]) -> None:
    """Each route lets in whom the table names, and answers 401 to everybody else, with each of its methods."""
    assert {entry.access for entry in table} == set(Access)
    for entry in table:
        for method in entry.methods:
            answers = {name: called(client, method, entry.pattern).status for name, client in callers.items()}
            let_in = {name for name, status in answers.items() if status != 401}
            assert let_in == LET_IN[entry.access], (method, entry.pattern, answers)
            assert 405 not in answers.values(), (method, entry.pattern)


def test_routes_for_peers(table: tuple[RouteEntry, ...], callers: dict[str, Client]) -> None:
    """They need the format of this version. The other internal routes serve commands, which send none."""
    refused = {
        entry.pattern.split("/")[3]
        for entry in table
        if entry.access.is_internal
        for method in set(entry.methods) - {"HEAD"}
        if b"same format" in called(callers["node"], method, entry.pattern).body
    }
    assert refused == {"blobs", "blob-batch", "bucket", "erase", "inline", "uploads"}


FOR_ADMINISTRATORS = {
    "/v1/accounts": "GET",
    "/v1/groups": "GET POST",
    "/v1/groups/{name}": "DELETE",
    "/v1/groups/{name}/remove-members": "POST",
    "/v1/nodes": "GET",
    "/v1/policies": "GET",
    "/v1/recall/{path}": "POST",
    "/v1/status": "GET",
    "/v1/status/alarms/{alarm}": "DELETE",
    "/v1/status/test-notification": "POST",
    "/v1/user-usage": "GET",
    "/v1/users": "GET POST",
    "/v1/users/{name}": "DELETE GET PATCH",
    "/v1/users/{name}/identity": "DELETE PUT",
    "/v1/users/{name}/invitation": "DELETE POST",
    "/v1/users/{name}/password": "DELETE",
    "/v1/users/{name}/rotate": "POST",
    "/v1/users/{name}/second-factor": "DELETE",
    "/v1/webhooks": "GET POST",
    "/v1/webhooks/{id}": "DELETE",
    "/v1/webhooks/{id}/enable": "POST",
    "/v1/webhooks/{id}/skip": "POST",
    "/v1/webhooks/{id}/test": "POST",
}
"""Listed here so that a route cannot lose its declaration unnoticed."""


def test_routes_for_administrators(
    daemon: Daemon, table: tuple[RouteEntry, ...], callers: dict[str, Client]
) -> None:
    """Users and an administrator's limited key get 403, even if the body is invalid too."""
    declared = {
        (entry.pattern, method) for entry in table if entry.access is Access.ADMIN for method in entry.methods
    }
    assert declared == {
        (path, method) for path, methods in FOR_ADMINISTRATORS.items() for method in methods.split()
    }
    issued = callers["administrator"].request("POST", "/v1/keys", json.dumps({"level": "write"}).encode()).json()
    callers["limited"] = Client(daemon.address, issued["key"])
    for pattern, method in declared:
        answers = {name: called(client, method, pattern).status for name, client in callers.items()}
        assert {name for name, status in answers.items() if status == 403} == {"user", "limited"}, (method, pattern)
    assert callers["administrator"].request("DELETE", f"/v1/keys/{issued['id']}").status == 204


def test_public_routes(table: tuple[RouteEntry, ...]) -> None:
    """
    Below /v1, only signing in and enrolling a node need no key. Enrollment requires a join token instead.

    The routes for nodes are exactly those below /v1/internal.
    """
    enrollment = [entry for entry in table if entry.pattern in ("/v1/internal/raft/ca", "/v1/internal/raft/enroll")]
    assert [entry.access for entry in enrollment] == [Access.PUBLIC, Access.PUBLIC]
    for entry in table:
        if entry in enrollment:
            continue
        is_sign_in = entry.pattern.startswith(("/v1/login", "/v1/oidc")) and "DELETE" not in entry.methods
        if entry.pattern.startswith("/v1/") and not is_sign_in:
            assert entry.access is not Access.PUBLIC or entry.methods == ("OPTIONS",), entry
        assert entry.access.is_internal == entry.pattern.startswith("/v1/internal/"), entry


def test_metrics_address(daemon: Daemon) -> None:
    """Where metrics need no key there is nothing else."""
    client = Client((daemon.host, daemon.metrics_port), None)
    assert client.request("GET", "/metrics").status == 200
    for target in ("/v1/files/", "/v1/internal/nodes", "/health", "/"):
        assert client.request("GET", target).status == 404
    client.close()
