"""The preconditions ``X-CallFS-If-Private`` and ``X-CallFS-If-Directory``."""

from urllib.parse import quote

import pytest

from tests.support import tus

WRITES = {
    "put": lambda client, path, source, headers: client.put(path, b"secret", headers=headers),
    "post": lambda client, path, source, headers: client.post(path, b"secret", headers=headers),
    "mkdir": lambda client, path, source, headers: client.post(f"{path}/", headers=headers),
    "copy": lambda client, path, source, headers: client.put(path, b"", f"copy_from={quote(source)}", headers),
    "tus": lambda client, path, source, headers: tus.create(client, 6, headers, b"secret", path=path),
}


def condition(directory):
    return {"X-CallFS-If-Private": quote(directory)}


@pytest.fixture
def private(alice, home):
    path = f"{home}/100% privé"
    assert alice.post(f"{path}/", headers={"X-CallFS-Create-Mode": "0700"}).status == 201
    return path


@pytest.mark.parametrize("kind", WRITES)
def test_the_directory_must_exist_and_be_private(alice, home, private, kind):
    source = alice.stored(f"{home}/source")

    def write(name):
        return WRITES[kind](alice, f"{private}/new/{name}", source, condition(private))

    assert write("first").status == 201
    alice.patch(private, destination=f"{home}/moved")
    assert write("second").refused(412, "PRECONDITION_FAILED")
    assert not alice.exists(private)
    alice.made(private)
    assert write("third").refused(412, "PRECONDITION_FAILED")
    assert alice.names(private) == []


@pytest.mark.parametrize("kind", WRITES)
def test_a_required_directory_is_not_recreated(alice, home, private, kind):
    source, inner = alice.stored(f"{home}/source"), f"{private}/inner"
    alice.made(inner)

    def write(name):
        headers = condition(private) | {"X-CallFS-If-Directory": quote(inner)}
        return WRITES[kind](alice, f"{inner}/new/{name}", source, headers)

    assert write("first").status == 201
    alice.patch(inner, destination=f"{private}/moved")
    assert write("second").refused(412, "PRECONDITION_FAILED")
    assert alice.names(private) == ["moved"]


def test_it_does_not_permit_a_resumable_upload_to_overwrite(alice, private):
    path = alice.stored(f"{private}/file", b"old")
    assert tus.create(alice, 3, condition(private), b"new", path=path).status == 412
    assert alice.content(path) == b"old"


def test_it_does_not_reveal_hidden_directories(alice, bob, private):
    hidden = f"{private}/hidden"
    before = bob.put(f"{hidden}/file", headers=condition(hidden))
    assert alice.post(f"{hidden}/", headers={"X-CallFS-Create-Mode": "0700"}).status == 201
    after = bob.put(f"{hidden}/file", headers=condition(hidden))
    assert (before.status, before.json()["message"]) == (after.status, after.json()["message"])


def test_invalid_values(alice, private):
    for value in ("true", "/elsewhere", "/%ff", quote(f"{private}/file")):
        assert alice.put(f"{private}/file", headers={"X-CallFS-If-Private": value}).status == 400
    assert alice.names(private) == []


def test_a_user_who_may_not_write_there_is_told_that(bob, private):
    assert bob.put(f"{private}/hidden/file", headers=condition(f"{private}/hidden")).refused(
        403, "PERMISSION_DENIED"
    )
