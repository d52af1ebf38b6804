"""The precondition ``X-CallFS-If-Readable``."""

import json

import pytest

from callfs.client import Client

READABLE = {"X-CallFS-If-Readable": "true"}
LOCK_INFO = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
WAYS = ["REST DELETE", "REST PATCH", "WebDAV DELETE", "WebDAV MOVE"]


@pytest.fixture
def shared(daemon, alice, home):
    """Return a directory of Alice's to which Bob may write."""
    with Client(daemon.origin, daemon.keys["alice"]) as owner:
        owner.set_grants(directory := alice.made(f"{home}/shared"), {"user:bob": "write"})
    return directory


def take_away(client, way, path, headers):
    protocol, method = way.split()
    if protocol == "WebDAV":
        return client.request(method, f"/dav{path}", None, headers | {"Destination": f"/dav{path}-moved"})
    body = json.dumps({"destination": f"{path}-moved"}).encode() if method == "PATCH" else None
    return client.request(method, f"/v1/files{path}", body, headers)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_directory", [False, True])
def test_an_entry_that_became_private_stays(alice, bob, shared, way, is_directory):
    path = alice.made(f"{shared}/entry") if is_directory else alice.stored(f"{shared}/entry")
    unchanged = {} if is_directory else {"If-Match": bob.head(path)["ETag"]}
    assert alice.patch(path, mode="0700").status == 200
    assert take_away(bob, way, path, unchanged | READABLE).status == 412
    assert alice.exists(path)
    assert alice.patch(path, mode="0755").status == 200
    assert take_away(bob, way, path, unchanged | READABLE).status < 300
    assert not alice.exists(path)


@pytest.mark.parametrize("user", ["alice", "carol"])
def test_the_owner_and_administrators_read_a_private_file(request, alice, shared, user):
    assert alice.patch(path := alice.stored(f"{shared}/file"), mode="0600").status == 200
    assert take_away(request.getfixturevalue(user), "REST DELETE", path, READABLE).status == 204


def test_without_the_header_write_access_to_the_directory_is_enough(alice, bob, shared):
    assert alice.patch(path := alice.stored(f"{shared}/file"), mode="0600").status == 200
    assert take_away(bob, "REST DELETE", path, {}).status == 204


@pytest.mark.parametrize("way", WAYS)
def test_other_values_are_refused(alice, home, way):
    path = alice.stored(f"{home}/file")
    for value in ("false", "1", "", "true, true"):
        assert take_away(alice, way, path, {"X-CallFS-If-Readable": value}).status == 400
    assert alice.exists(path)


def test_requests_that_neither_delete_nor_move_refuse_it(alice, home):
    path = alice.stored(f"{home}/file")
    assert alice.request("PATCH", f"/v1/files{path}", b'{"mode": "0600"}', READABLE).status == 400
    assert alice.request("LOCK", f"/dav{path}", LOCK_INFO, READABLE).status == 400
