"""``X-CallFS-Filter: private`` lists the files that a sync client could expose by uploading them again."""

import re
from contextlib import closing

import pytest

from callfs.client import Client
from callfs.fs.listing import PAGE_ENTRIES
from tests.support.caller import Caller

FILTER = {"Depth": "1", "X-CallFS-Filter": "private"}
PRIVATE = {"diary", "gifts/list", "gifts/deep/list"}


@pytest.fixture
def owner(daemon, alice, home):
    """Alice's client. Her directory has private entries, and is not shared yet."""
    for name in ("open", "photos/open", *PRIVATE):
        alice.stored(f"{home}/{name}")
    for path in (home, f"{home}/diary", f"{home}/gifts"):
        assert alice.patch(path, mode="0700").status == 200
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        yield client


@pytest.fixture
def listed(daemon, owner):
    """A function that walks a directory with a key for it, and returns the files."""

    def walk(device, target):
        response = device.request("PROPFIND", target, None, FILTER)
        assert response.status == 207
        for href in re.findall("<D:href>(.*?)</D:href>", response.body.decode())[1:]:
            yield from walk(device, href) if href.endswith("/") else [href]

    def listed(path):
        key, top = owner.create_key(path=path), f"/dav{path}/"
        with closing(Caller(daemon, "alice", key.key)) as device:
            names = {href.removeprefix(top) for href in walk(device, top)}
        owner.revoke_key(key.id)
        return names

    return listed


@pytest.mark.parametrize("way", ["grant", "link", "mode"])
def test_private_files_count_once_others_can_read_the_directory(owner, alice, home, listed, way):
    assert listed(home) == set()
    if way == "grant":
        owner.set_grants(home, {"user:bob": "read"})
    elif way == "link":
        owner.share(home, include_private=False)
    else:
        alice.patch(home, mode="0755")
    assert listed(home) == PRIVATE
    assert listed(f"{home}/gifts") == set()


def test_a_share_in_a_home_counts_only_with_its_private_files(owner, alice, bob, home, listed):
    owner.create_share(f"{home}/trip", {"user:bob": "write"})
    alice.stored(f"{home}/trip/a"), bob.stored(f"{home}/trip/b")
    assert listed(home) == set()
    bob.patch(f"{home}/trip/b", mode="0600")
    assert listed(home) == {"trip/b"}
    alice.patch(f"{home}/trip/a", mode="0600")
    assert listed(home) == {"trip/a", "trip/b"}


def test_all_pages_are_filtered(owner, alice, home, listed):
    owner.set_grants(home, {"user:bob": "read"})
    for number in range(PAGE_ENTRIES):
        alice.stored(f"{home}/{number}")
    assert listed(home) == PRIVATE


@pytest.mark.parametrize("headers", [{"Depth": "infinity"}, {"X-CallFS-Filter": "public"}])
def test_other_requests_are_refused(alice, home, headers):
    response = alice.request("PROPFIND", f"/dav{home}", None, FILTER | headers)
    assert response.status == 400
    assert b"X-CallFS-Filter must be private" in response.body
