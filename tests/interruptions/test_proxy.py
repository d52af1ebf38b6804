"""The proxy causes the faults that the cases name."""

import select
import socket
from contextlib import contextmanager

import pytest

from tests.interruptions.proxy import Fault, Proxy


@contextmanager
def connected(fault):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        Proxy(listener.getsockname()[1], fault=fault) as proxy,
        socket.create_connection(("127.0.0.1", proxy.port), timeout=10) as client,
        listener.accept()[0] as server,
    ):
        yield client, proxy, server


def state(peer):
    peer.setblocking(False)
    try:
        return peer.recv(100) or "closed"
    except ConnectionResetError:
        return "reset"
    except BlockingIOError:
        return "open"


@pytest.mark.parametrize(
    ("ending", "states"),
    [("fin", ["closed", "closed"]), ("reset", ["reset", "reset"]), ("half-open", ["reset", "open"])],
)
def test_endings(ending, states):
    with connected(Fault(3, ending)) as (client, proxy, server):
        client.sendall(b"abcdef")
        assert server.recv(100) == b"abc"
        assert proxy.fired.wait(10)
        for peer, expected in zip((client, server), states, strict=True):
            if expected != "open":
                select.select([peer], [], [], 10)
            assert state(peer) == expected


def test_only_the_reply_after_the_commit_is_dropped():
    commits = []
    with connected(Fault(3, "fin", is_committed=lambda: bool(commits))) as (client, _, server):
        client.sendall(b"abcdef")
        assert server.recv(100) == b"abcdef"
        server.sendall(b"received")
        assert client.recv(100) == b"received"
        commits.append(True)
        server.sendall(b"stored")
        assert client.recv(100) == b""
