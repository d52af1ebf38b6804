"""A change to the users in the configuration hands nothing to another person, and absence deletes nothing."""

import json
import signal
from contextlib import closing

import pytest

from tests.support.daemon import callfs
from tests.support.http import Client
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

A, B, C, D = (f"the-key-of-somebody-{letter}" for letter in "abcd")
JSON = {"Content-Type": "application/json"}


def configure(node, auth):
    node.settings["auth"] |= auth
    node.write_config()


def restart(node, **auth):
    node.kill()
    configure(node, auth)
    node.start()


def reload(node, **auth):
    def results():
        return [each["event"] for each in node.events() if each.get("event") in ("reloaded", "reload_failed")]

    before = len(results())
    configure(node, auth)
    node.signal(signal.SIGHUP)
    assert eventually(lambda: results()[before:], within_seconds=60, what="the reload") == ["reloaded"]


def user_of(node, key):
    """Return the user of a key, on which several connections, and therefore the node's processes, must agree."""
    clients = [Client(node.address, key) for _ in range(4)]
    (user,) = {client.request("GET", "/v1/whoami").json().get("user") for client in clients}
    for client in clients:
        client.close()
    return user


def run(node, *arguments):
    done = callfs(*arguments, "-c", str(node.config_path))
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


class Belongings:
    """A stored key, a membership, a quota and a link of bob."""

    def __init__(self, node):
        self.key = run(node, "key", "create", "--user", "bob")
        run(node, "group", "add", "team", "bob")
        run(node, "user", "set", "bob", "--quota", "1GB")
        with closing(node.client("bob")) as bob:
            self.link = "/download/" + bob.link(bob.stored("/of-bob"), 600).json()["token"]

    def in_effect(self, node):
        with closing(node.client("carol")) as admin, closing(node.client(None)) as visitor:
            account = admin.request("GET", "/v1/users/bob").json()
            has_link = visitor.request("HEAD", self.link).status == 200
        has_quota = account.get("quota", {}).get("bytes") == 10**9
        return {user_of(node, self.key) == "bob", account.get("groups") == ["team"], has_quota, has_link}


def without_bob(node):
    return {user: key for user, key in node.keys.items() if user != "bob"}


@pytest.mark.parametrize("change", [restart, reload])
def test_a_key_keeps_its_user(start_daemon, change):
    node = start_daemon({"auth": {"api_keys": [A, B]}, "server": {"workers": 2}})
    with closing(Client(node.address, A)) as leaver:
        assert leaver.patch(leaver.stored("/private"), mode="0600").status == 200

    change(node, api_keys=[B])
    assert [user_of(node, key) for key in (A, B)] == [None, "api-user-1"]
    change(node, api_keys=[C, B])
    assert [user_of(node, key) for key in (C, B)] == ["api-user-2", "api-user-1"]
    assert [Client(node.address, key).get("/private").status for key in (B, C)] == [403, 403]

    change(node, api_keys=[C, D])
    assert [user_of(node, key) for key in (B, D)] == [None, "api-user-1"]
    change(node, api_keys=[D, C, A])
    assert Client(node.address, A).content("/private") == b"content"

    node.terminate()
    stored = b"".join(path.read_bytes() for path in node.folder.glob("callfs.sqlite3*"))
    assert [key for key in (A, B, C, D) if key.encode() in stored] == []


@pytest.mark.parametrize("change", [restart, reload])
def test_absence_suspends_and_another_key_deletes(start_daemon, change):
    node = start_daemon({"server": {"workers": 2}})
    belongings, others = Belongings(node), without_bob(node)
    change(node, api_key_users=others | {"bob": A})
    assert belongings.in_effect(node) == {True}, "a rotation"

    change(node, api_key_users=others)
    assert belongings.in_effect(node) == {False}
    body = json.dumps({"user": "bob"}).encode()
    assert node.client("carol").request("POST", "/v1/users", body, JSON).status == 409
    change(node, api_key_users=others | {"bob": A})
    assert belongings.in_effect(node) == {True}

    change(node, api_key_users=others)
    change(node, api_key_users=others | {"bob": B})
    assert (user_of(node, B), belongings.in_effect(node)) == ("bob", {False})


def test_a_cluster_with_different_files_and_an_outage(tmp_path):
    with closing(RaftCluster(tmp_path, {"auth": {"api_keys": [A, B]}})) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        belongings, others = Belongings(first), without_bob(first)
        reload(first, api_key_users=others, api_keys=[B])
        assert (belongings.in_effect(first), belongings.in_effect(second)) == ({False}, {True})
        assert [user_of(node, B) for node in (first, second)] == ["api-user-1"] * 2
        for node in (second, third):
            reload(node, api_key_users=others)

        for node in (second, third):
            node.kill()
        reload(first, api_key_users=others | {"alice": D, "bob": A + "2"}, api_keys=[C, B])
        assert [user_of(first, key) for key in (first.keys["alice"], D, B)] == [None, "alice", "api-user-1"]
        assert [user_of(first, key) for key in (A + "2", C)] == [None, None]

        second.start()
        assert eventually(lambda: user_of(first, C), within_seconds=60, what="the new key") == "api-user-2"
        assert (user_of(first, A + "2"), belongings.in_effect(first)) == ("bob", {False})
