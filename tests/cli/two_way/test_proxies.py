"""A proxy's answer about one entry costs only that entry, and is never taken for the server's."""

import shutil
from urllib.parse import quote

import pytest

from callfs.cli.two_way.engine import Pass
from tests.cli.files.test_busy import skip_delays
from tests.support.busy_proxy import BusyProxy
from tests.support.proxy_answers import ANSWERS

_IN_CI = ("page", "empty", "coded", "404", "502")
answers = pytest.mark.parametrize(
    "answer",
    [pytest.param(ANSWERS[name], id=name, marks=() if name in _IN_CI else pytest.mark.full) for name in ANSWERS],
)


@pytest.fixture
def proxy(daemon, laptop, monkeypatch):
    skip_delays(monkeypatch)
    with BusyProxy(daemon) as proxy:
        laptop.environment["CALLFS_CLIENT_URL"] = proxy.origin
        yield proxy


@pytest.fixture
def rounds(monkeypatch):
    """A list with one item for each round."""
    seen, plan = [], Pass._plan
    monkeypatch.setattr(Pass, "_plan", lambda self: (seen.append(self), plan(self))[1])
    return seen


def failed(done):
    return {line.split(": ")[1] for line in done.stderr.splitlines()}


@answers
def test_refused_requests_cost_only_their_entries(laptop, remote, proxy, answer):
    laptop.create("bad-edited", "bad-deleted", "bad-moved", "bad-theirs", "bad-gone", "bad-d/kept", "bad-d/edited")
    laptop.agree()
    (laptop / "bad-edited").write_text("mine")
    (laptop / "bad-deleted").unlink()
    (laptop / "bad-moved").rename(laptop / "moved")
    laptop.create("mine")
    for path in ("bad-theirs", "bad-d/edited", "theirs"):
        remote.write(path, "theirs")
    remote.client.remove(remote / "bad-gone")
    local, server = laptop.tree(), remote.tree()
    proxy.on("", "/bad-", answer)
    done = laptop.sync(status=1)
    assert failed(done) == {"bad-edited", "bad-deleted", "moved", "bad-theirs", "bad-d/edited"}
    del local["bad-gone"]
    assert (laptop.tree(), remote.tree()) == (local | {"theirs": "theirs"}, server | {"mine": "mine"})
    proxy.rules.clear()
    assert laptop.agree() == local | dict.fromkeys(("bad-theirs", "bad-d/edited", "theirs"), "theirs")


def test_a_lasting_failure_of_a_lookup_takes_one_round_and_ends_with_a_rename(laptop, remote, proxy, rounds):
    laptop.create("d/bad/file", "d/other")
    before = laptop.agree()
    remote.client.change(remote / "d/bad", mode=0o775)
    remote.write("d/bad/file", "new")
    proxy.on("", "/bad", ANSWERS["404"])
    for _ in range(2):
        rounds.clear()
        assert "404" in laptop.refusal(status=1)
        assert (len(rounds), laptop.tree()) == (1, before)
    remote.client.move(remote / "d/bad", remote / "d/good")
    assert laptop.agree()["d/good/file"] == "new"


@pytest.mark.parametrize("route", ["grants", "changes"])
def test_a_refused_request_about_the_root_is_no_halt(laptop, proxy, route):
    laptop.create("file")
    before = laptop.agree()
    for name in ("404", "coded", "page", "json"):
        proxy.on("", f"/v1/{route}/", ANSWERS[name])
        assert "--forget" not in laptop.refusal(status=1)
        proxy.rules.clear()
    assert laptop.agree() == before


def test_a_key_for_another_directory(laptop, remote):
    own, other = remote.key, f"{remote.root} too"
    remote.client.mkdir(other)
    laptop.create("file")
    before = laptop.agree()
    laptop.environment["CALLFS_CLIENT_KEY"] = remote.client.create_key(path=other).key
    message = laptop.refusal()
    assert f"is limited to {other}" in message
    assert f"callfs login {remote.client.url} --name" in message
    assert "--forget" not in message
    assert "deleted" not in message
    laptop.environment["CALLFS_CLIENT_KEY"] = own
    laptop.follow(message, "")
    assert laptop.agree() == before


def test_unknown_readers_leave_out_only_the_private_entries(laptop, remote, proxy, rounds):
    laptop.create("bad/secret", "bad/public", "deleted")
    laptop.agree()
    remote.client.change(remote / "bad/secret", mode=0o600)
    (laptop / "bad/public").write_text("new")
    shutil.copy(laptop / "bad/secret", laptop / "copy")
    proxy.on("GET", f"/v1/grants{quote(remote / 'bad')}", ANSWERS["404"])
    assert "the readers of its directory are unknown" in laptop.sync(status=1).stderr
    assert (remote.read("bad/public"), "copy" in remote.names(), laptop.trash()) == ("new", False, [])
    rounds.clear()
    laptop.sync(status=1)
    assert len(rounds) == 1
    proxy.rules.clear()
    laptop.sync(status=5)
    assert ("copy" in remote.names(), laptop.trash()) == (False, ["bad/secret"])


def test_a_new_entry_that_cannot_be_looked_up_holds_up_no_deletion(laptop, remote, proxy):
    laptop.create("bad/file", "deleted")
    laptop.agree()
    remote.create("bad/new")
    (laptop / "deleted").unlink()
    proxy.on("", "/bad", ANSWERS["404"])
    assert failed(laptop.sync(status=1)) == {"bad/new"}
    assert "deleted" not in remote.names()
    assert laptop.sync("--exclude=bad").stderr == ""
