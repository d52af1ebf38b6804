"""A ``..`` segment is refused wherever an HTTP request can have a path."""

import json
from contextlib import closing

import pytest

from tests.acceptance.tokens.test_requests import HANDSHAKE
from tests.support import sftp, tus
from tests.support.route_table import declared_routes

FILE, ESCAPE, ENCODED = "/app/bob/cv.txt", "/app/eve/../bob/cv.txt", "/app/eve/..%2Fbob%2Fcv.txt"


@pytest.fixture
def node(start_daemon):
    daemon = start_daemon({"server": {"workers": 2}, **sftp.sftp_settings()})
    with closing(daemon.client()) as alice:
        alice.stored(FILE, b"bob's")
        alice.stored("/app/eve/..own..", b"eve's")
        yield daemon
        assert alice.content(FILE) == b"bob's"


def test_http(node):
    admin, own = node.client("carol"), "/app/eve/..own.."
    link = admin.link(FILE).json()["token"]
    answers = {}
    for entry in declared_routes():
        if "{path}" in entry.pattern and not entry.access.is_internal:
            target = entry.pattern.replace("/{path}", ENCODED).replace("{token}", link).replace("{index}", "0")
            for method in set(entry.methods) - {"HEAD", "OPTIONS"}:
                answers[method, target] = admin.request(method, target, None, HANDSHAKE if "/ws/" in target else {})
    assert len(answers) > 30
    answers |= {
        "copy": admin.put(own, query=f"copy_from={ESCAPE}"),
        "move": admin.patch(own, destination=ESCAPE, overwrite=True),
        "archive": admin.get("/app", "archive=zip&entry=eve/../bob"),
        "links": admin.request("GET", f"/v1/links?path={ESCAPE}"),
        "webhook": admin.request("POST", "/v1/webhooks", json.dumps({"path": ESCAPE, "url": node.origin}).encode()),
        "link": admin.link(ESCAPE),
        "key": admin.request("POST", "/v1/keys", json.dumps({"path": "/app/eve/.."}).encode()),
        "tus": tus.create(admin, 0, directory="/app/eve", filename="../bob/cv.txt", overwrite="true"),
        "WebDAV": admin.request("MOVE", "/dav" + own, None, {"Destination": "/dav" + ENCODED}),
    }
    assert not {name: each for name, each in answers.items() if each.status != 400 or b"' segment" not in each.body}


def test_sftp_resolves_the_segment(node):
    with closing(sftp.connect(node)) as client:
        with client.open(ESCAPE) as file:
            assert file.read() == b"bob's"
        client.chdir("/app/eve")
        assert client.listdir("..") == ["bob", "eve"]
