"""An overloaded server is a temporary condition."""

import pytest

from callfs.client import servers
from tests.cli.files.test_busy import NOTICE, REFUSAL, skip_delays
from tests.cli.two_way.laptops import numbered
from tests.support.busy_proxy import BusyProxy, hold, refuse


@pytest.fixture
def proxy(daemon, laptop):
    with BusyProxy(daemon) as proxy:
        laptop.environment["CALLFS_CLIENT_URL"] = proxy.origin
        yield proxy


def test_refused_files_are_left_for_the_next_pass(laptop, remote, proxy, monkeypatch):
    skip_delays(monkeypatch)
    laptop.create("edited")
    laptop.agree()
    (laptop / "edited").write_text("new")
    laptop.create("other")
    proxy.on("PUT", "/edited", refuse(retry_after="5"))
    notice, error = laptop.sync(status=6).stderr.splitlines()
    assert (NOTICE in notice, error.endswith(f"edited: {REFUSAL}")) == (True, True)
    assert remote.tree() == {"edited": "edited", "other": "other"}
    proxy.rules.clear()
    assert laptop.agree() == {"edited": "new", "other": "other"}


def test_a_download_that_never_starts_is_tried_in_one_round(laptop, remote, proxy, monkeypatch):
    client = servers.Server.client
    monkeypatch.setattr(servers.Server, "client", lambda self: client(self, timeout_seconds=1, patience_seconds=1))
    monkeypatch.setattr("callfs.client.retries.LASTING_TIMEOUTS", 1000)
    remote.create("a", "b")
    held = proxy.on("GET", "files/a ", hold())
    assert "a: the server is busy" in laptop.sync("--jobs=1", status=6).stderr
    assert (len(held), laptop.tree()) == (2, {"b": "b"})


def test_a_lasting_overload_ends_the_pass(laptop, remote, proxy, monkeypatch):
    skip_delays(monkeypatch)
    laptop.create(*numbered(10, "up-"))
    remote.create(*numbered(10, "down-"))
    refused = [proxy.on(method, "-file-", refuse(retry_after="5")) for method in ("PUT", "GET")]
    assert REFUSAL in laptop.sync("--jobs=1", status=6).stderr
    assert len({*refused[0], *refused[1]}) <= 3
    proxy.rules.clear()
    assert set(laptop.agree()) == {*numbered(10, "up-"), *numbered(10, "down-")}


def test_watching_outlasts_an_overload(laptop, remote, proxy):
    laptop.create("a")
    proxy.on("PUT", "files/a ", refuse(), times=2)
    laptop.watch()
    laptop.wait_for(f"{REFUSAL}; trying again until it works")
    laptop.wait_for("syncing again")
    assert remote.tree() == {"a": "a"}
