"""The permission matrix for retained items: every operation on the history, at every level."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.acceptance import test_permission_levels as levels
from tests.acceptance.test_permission_levels import APPEND, MANAGE, READ, WRITE, call, grant
from tests.acceptance.test_permission_matrix import (
    DESTROY,
    EVERYTHING,
    PRIVATE_CONTENT,
    assert_reveals_nothing,
    http,
    own_directory,
    succeeded,
    text_of,
)

team, daemon, connect = levels.team, levels.daemon, levels.connect


@pytest.fixture
def shared(alice, home):
    call(alice, "PATCH", f"/v1/policy{home}", history={"keep": 3600, "overwrites": True})
    return alice.made(f"{home}/shared")


def with_history(alice, top):
    """Create a directory with an overwritten file and a deleted tree, and return the operations on them."""
    alice.stored(f"{top}/file", PRIVATE_CONTENT)
    alice.stored(f"{top}/tree/SECRET-name", PRIVATE_CONTENT)
    time = datetime.now(UTC).strftime("%FT%T.%fZ")
    assert alice.put(f"{top}/file", b"new").status == 200
    tree = alice.delete(f"{top}/tree", "recursive=true")["X-CallFS-Version"]
    [old] = alice.request("GET", f"/v1/history{top}/file").json()["items"]
    history, file = "/v1/history{path}", old["version"]
    return SimpleNamespace(
        read=[
            http("GET", f"{history}?recursive=true"),
            http("GET", f"{history}/tree/SECRET-name"),
            http("GET", f"{history}/file?version={file}"),
            http("HEAD", f"{history}/file?version={file}"),
            http("GET", f"{history}/tree?version={tree}"),
            http("GET", f"{history}/tree/SECRET-name?version={tree}"),
            http("POST", f"/v1/rollback{{path}}?to={time}&dry_run=true", b""),
        ],
        restore=[
            http("POST", f"{history}/tree", b""),
            http("POST", f"{history}/file", {"version": file, "overwrite": True}),
            http("POST", f"{history}/tree/SECRET-name", {"destination": "{own}/taken"}),
            http("POST", f"/v1/rollback{{path}}?to={time}", b""),
        ],
        purge=[
            http("DELETE", f"{history}?recursive=true"),
            http("DELETE", f"{history}/file?version={file}"),
            http("DELETE", f"{history}/tree/SECRET-name?version={tree}"),
        ],
    )


def state(admin, path):
    history = admin.request("GET", f"/v1/history{path}?recursive=true").json()
    return history, admin.directory(path, recursive="true").json()


@pytest.mark.full_if(caller=["unrestricted", "administrator's key"])
@pytest.mark.full_if(level=APPEND)
@pytest.mark.parametrize("level", [READ, APPEND, WRITE, MANAGE], ids=lambda level: level.label)
@pytest.mark.parametrize("caller", ["restricted", "unrestricted", "owner's key", "administrator's key"])
def test_levels(connect, alice, carol, shared, caller, level):
    if caller.endswith("key"):
        client = connect("alice" if caller.startswith("owner") else "carol", level=level.label, path=shared)
    else:
        user = "rita" if caller == "restricted" else "bob"
        grant(alice, shared, f"user:{user}", level)
        client = connect(user)
    top = f"{shared}/top"
    for operation in with_history(alice, top).read:
        answer = operation(client, top, "")
        has_details = succeeded(answer) and ('"version":"' in text_of(answer) or answer.get("X-CallFS-Type"))
        assert bool(has_details) == (level >= WRITE), (answer, answer.body)
        if level < WRITE:
            assert_reveals_nothing(answer, f"{top}/tree/SECRET-name", "history")
    for group, count, needed in (("restore", 4, WRITE), ("purge", 3, MANAGE)):
        for number in range(count):
            top = f"{shared}/{group}{number}"
            operation = getattr(with_history(alice, top), group)[number]
            before = state(carol, top)
            answer = operation(client, top, top)
            assert (state(carol, top) != before) == (level >= needed), (group, number, answer, answer.body)
    assert succeeded(DESTROY["permanent DELETE"](client, f"{top}/file", "")) == (level >= MANAGE)
    assert succeeded(DESTROY["erase"](client, top, "")) == (level >= MANAGE)


def test_a_private_item_stays_private(connect, alice, shared):
    grant(alice, shared, "user:bob", MANAGE)
    bob, vault = connect("bob"), alice.made(f"{shared}/vault")
    own = own_directory(bob, f"{shared}/own")
    assert alice.patch(vault, mode="0700").status == 200
    operations = with_history(alice, vault)
    for is_deleted in (False, True):
        if is_deleted:
            assert alice.delete(vault, "recursive=true").status == 204
            bob.made(vault)
        for operation in (*operations.read, *operations.restore, *operations.purge, EVERYTHING["history"]):
            answer = operation(bob, vault, own)
            assert_reveals_nothing(answer, f"{vault}/tree/SECRET-name", "history")
        assert not bob.exists(f"{own}/taken")
        assert operations.read[2](alice, vault, "").body == PRIVATE_CONTENT


def test_the_live_routes_do_not_reveal_the_history(connect, alice, carol, shared):
    operations = with_history(alice, shared)
    own = own_directory(carol, f"{shared}-own")
    for name in ("list", "page", "search", "ZIP", "allprop", "link listing", "ZIP link", "SFTP list"):
        assert_reveals_nothing(EVERYTHING[name](carol, shared, own), shared, name)
    for name in ("list", "page", "search", "history", "allprop", "DELETE", "purge", "PUT"):
        assert EVERYTHING[name](carol, "/%01history", own).status == 400, name
    for name in ("SFTP list", "SFTP stat", "SFTP rmdir", "SFTP create"):
        assert b"control" in EVERYTHING[name](carol, "/\x01history", own).body, name
    assert operations.read[2](alice, shared, "").body == PRIVATE_CONTENT
