"""Laptops that sync with a real daemon."""

import os
import secrets
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from callfs.client import Client
from callfs.client.connections import ConnectionPool
from tests.acceptance.conftest import daemon, daemon_share, secure_share, start_daemon, transport, worker_share
from tests.cli.two_way.laptops import Laptop, Remote
from tests.support.waiting import pace

__all__ = ["daemon", "daemon_share", "secure_share", "start_daemon", "transport", "worker_share"]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(autouse=True)
def clock(monkeypatch, stack):
    """The clock of the commands in this process, which is ``ahead`` by some seconds. Their pauses are short."""
    clock = SimpleNamespace(ahead=0, strftime=time.strftime, sleep=lambda seconds: pace(min(seconds, 0.03)))
    clock.time = lambda: time.time() + clock.ahead
    for module in ("command", "directory"):
        monkeypatch.setattr(f"callfs.cli.two_way.{module}.time", clock)
    for module in ("files.change", "files.transfer", "syncing.command"):
        monkeypatch.setattr(f"callfs.cli.{module}.exit_on_signals", lambda _: None)
    stack.callback(os.umask, os.umask(0o022))
    return clock


@pytest.fixture
def connect(daemon, stack):
    """Return a function that takes a key and a path, and optionally another daemon."""
    return lambda key, root, node=daemon: Remote(stack.enter_context(Client(node.origin, key)), key, root)


@pytest.fixture
def admin(daemon, connect):
    return connect(daemon.keys["carol"], "").client


@pytest.fixture
def remote(daemon, connect):
    """An empty directory of Alice's, which other users can read."""
    remote = connect(daemon.keys["alice"], f"/{secrets.token_hex(4)}/my files")
    remote.client.mkdir(remote.root.rpartition("/")[0])
    remote.client.mkdir(remote.root)
    return remote


@pytest.fixture
def new_laptop(tmp_path, stack):
    """Return a function that creates a laptop with an empty directory for a remote one."""
    return lambda remote: Laptop(tmp_path / secrets.token_hex(4), remote, stack)


@pytest.fixture
def laptop(new_laptop, remote):
    return new_laptop(remote)


@pytest.fixture
def team(admin, connect):
    """A share as the restricted users Ann and Ben see it, and Ann's private home."""
    name = secrets.token_hex(4)
    ann, ben = (admin.add_user(f"{user}-{name}", restricted=True).key for user in ("ann", "ben"))
    admin.create_share(f"/share-{name}", {f"user:{user}-{name}": "write" for user in ("ann", "ben")})
    return SimpleNamespace(
        ann=connect(ann, f"/share-{name}"),
        ben=connect(ben, f"/share-{name}"),
        home=connect(ann, f"/home/ann-{name}"),
    )


@pytest.fixture
def requests(monkeypatch):
    """The requests of this process. A function in ``before`` is called once, before a request with that method."""
    send, seen = ConnectionPool.send, SimpleNamespace(all=[], before={})

    def record(pool, request):
        seen.before.pop(request.method, lambda: None)()
        seen.all.append(request)
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", record)
    return seen
