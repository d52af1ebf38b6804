"""A response that does not come from CallFS is never a success."""

import pytest

from callfs.client import Client, FileNotFound, NotCallFS
from tests.support.busy_proxy import BusyProxy
from tests.support.proxy_answers import ANSWERS

CALLS = {
    "write": lambda client: client.write("/x", b"text"),
    "stream": lambda client: client.write("/x", iter([b"text"])),
    "copy": lambda client: client.copy("/x", "/y"),
    "mkdir": lambda client: client.mkdir("/x"),
    "move": lambda client: client.move("/x", "/y"),
    "change": lambda client: client.change("/x", mode=0o600),
    "remove": lambda client: client.remove("/x"),
    "list": lambda client: list(client.list("/x")),
    "access": lambda client: client.access("/x"),
    "changes": lambda client: client.changes("/x"),
}


@pytest.fixture
def transport():
    return "http"


@pytest.mark.parametrize("intercepted", ["/v1/", "/"])
def test_every_method_notices_it(daemon, intercepted):
    with BusyProxy(daemon) as proxy:
        for answer in ("page", "empty", "json"):
            proxy.rules.clear()
            proxy.on("", intercepted, ANSWERS[answer])
            for call in CALLS.values():
                with Client(proxy.origin, daemon.keys["alice"]) as client, pytest.raises(NotCallFS):
                    call(client)


class Hiding:
    """A connection on which a response loses its request ID."""

    def __init__(self, connection):
        self.recv, self._connection = connection.recv, connection

    def sendall(self, data):
        self._connection.sendall(data.replace(b"X-Request-ID:", b"X-Other-Name:"))


def test_a_proxy_may_hide_the_request_ids(daemon, home):
    with BusyProxy(daemon) as proxy, Client(proxy.origin, daemon.keys["alice"]) as client:
        for answer in ("page", "empty", "json"):
            proxy.on("", f"/refused-{answer}", ANSWERS[answer])
        proxy.on("", "", lambda proxy, connection, head: proxy.forward(Hiding(connection), head))
        client.write(f"{home}/page.html", b"<html>")
        assert client.read(f"{home}/page.html") == b"<html>"
        client.remove(f"{home}/page.html")
        with pytest.raises(FileNotFound):
            client.stat(f"{home}/page.html")
        for answer in ("page", "empty", "json"):
            with pytest.raises(NotCallFS):
                client.write(f"/refused-{answer}", b"text")
            with pytest.raises(NotCallFS):
                client.access(f"/refused-{answer}")
