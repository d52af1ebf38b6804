"""The permission matrix under grants and with limited keys: every operation, at every level and in every scope."""

import json

import pytest

from callfs.model import Level
from tests.acceptance.conftest import WORKERS, DaemonShare, shown_on_failure
from tests.acceptance.test_permission_matrix import (
    ADMINISTER,
    ALWAYS_SUCCEED,
    CHANGE_ANY,
    CHANGE_FILE,
    CHANGE_OPEN_FILE,
    CREATE_IN_DIRECTORY,
    EVERYTHING,
    LOCK,
    MANAGE_DIRECTORY,
    PRIVATE_CONTENT,
    PROBES,
    READ_DIRECTORY,
    READ_FILE,
    REMOVE_EMPTY_DIRECTORY,
    REMOVE_FILE,
    SYNC_INTO_DIRECTORY,
    assert_reveals_nothing,
    make_private,
    own_directory,
    succeeded,
)
from tests.support.caller import Caller, register_ssh_key
from tests.support.sftp import sftp_settings

_, READ, APPEND, WRITE, MANAGE = Level
NEVER = MANAGE + 1

GROUPS = (
    (READ_FILE, "file", READ),
    (READ_DIRECTORY, "directory", READ),
    (CREATE_IN_DIRECTORY, "directory", APPEND),
    (CHANGE_FILE | CHANGE_ANY | CHANGE_OPEN_FILE | REMOVE_FILE, "file", WRITE),
    (REMOVE_EMPTY_DIRECTORY, "empty", WRITE),
    (CHANGE_ANY | SYNC_INTO_DIRECTORY, "directory", WRITE),
    (MANAGE_DIRECTORY, "directory", MANAGE),
    (ADMINISTER, "directory", NEVER),
)
UNDER_A_GRANT = dict.fromkeys(("chmod", "move out", "WebDAV MOVE out", "SFTP posix-rename out"), MANAGE)
"""The exceptions for a user who does not own the target."""
WITH_A_KEY = {
    "SFTP rename in": WRITE,
    "copy_from": APPEND,
    "background copy": APPEND,
    "background copy of a tree": APPEND,
    "WebDAV COPY": APPEND,
    **dict.fromkeys(("copy_from over a file", "WebDAV COPY of a tree", "move in", "WebDAV MOVE in"), WRITE),
}
"""The exceptions for a key, whose level also applies to the other end of a move or copy."""


def call(client, method, target, **fields):
    answer = client.request(method, target, json.dumps(fields).encode())
    assert succeeded(answer), answer.body
    return answer.body and answer.json()


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    """Return a daemon with the restricted user Rita, who is in the group ``team``."""
    share = DaemonShare(lambda: tmp_path_factory.mktemp("team"), sftp_settings(), workers=WORKERS)
    daemon = share.daemon()
    admin = daemon.client("carol")
    daemon.keys["rita"] = call(admin, "POST", "/v1/users", user="rita", is_restricted=True)["key"]
    call(admin, "POST", "/v1/users", user="dave", is_restricted=False)
    call(admin, "POST", "/v1/groups", group="team", members=["rita"])
    admin.close()
    yield daemon
    share.close()


@pytest.fixture
def daemon(team, request):
    shown_on_failure(request, team)
    return team


@pytest.fixture
def connect(daemon):
    """
    Return a function that returns a client with a user's own key, or with a new limited one.

    With ``ssh``, its SFTP session signs in with a public key that has the same limits.
    """
    clients = []

    def connect(user, ssh=False, **limits):
        clients.append(unlimited := Caller(daemon, user))
        if limits:
            clients.append(Caller(daemon, user, call(unlimited, "POST", "/v1/keys", **limits)["key"]))
        if ssh:
            clients[-1].ssh_key, _ = register_ssh_key(unlimited, **limits)
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def shared(alice, home):
    """Return a directory of Alice's, in a private directory that also holds secrets."""
    alice.stored(f"{home}/SECRET-directory/SECRET-file", PRIVATE_CONTENT)
    path = alice.made(f"{home}/shared")
    make_private(alice, f"{home}/SECRET-directory", "0755")
    make_private(alice, home, "0700")
    return path


def grant(client, path, subject, level):
    call(client, "PATCH", f"/v1/grants{path}", grants={subject: level.label})


def state(admin, path):
    """Return everything that an operation could change below a directory."""
    items = admin.directory(path, recursive="true").json()["items"]
    properties = admin.request("PROPFIND", f"/dav{path}", None, {"Depth": "infinity"}).body
    return items, properties, admin.request("GET", f"/v1/grants{path}/directory").body


def is_denied(answer):
    return answer.status == 403 or answer.body[2:].startswith(b"PERMISSION_DENIED")


def usable(client, operations):
    """Return the names and operations that test a client's key. An SSH key works only in SFTP."""
    return [(name, each) for name, each in operations.items() if client.ssh_key is None or name.startswith("SFTP")]


def check_level(client, level, exceptions, alice, carol, shared, make_own):
    """Run every operation. Those above the level must change nothing, and the others must succeed."""
    allowed, count = [], 0

    def fresh(has_empty_directory):
        nonlocal count
        count += 1
        alice.stored(f"{shared}/{count}/file")
        alice.stored(f"{shared}/{count}/directory/file")
        if has_empty_directory:
            alice.made(f"{shared}/{count}/empty")
        return f"{shared}/{count}", make_own(count)

    top, own = fresh(True)
    before = state(carol, top), state(carol, own)
    for operations, target, needed in GROUPS:
        for name, operation in usable(client, operations):
            if level >= exceptions.get(name, needed):
                allowed.append((name, operation, target, needed == WRITE))
            else:
                answer = operation(client, f"{top}/{target}", own)
                assert is_denied(answer), (name, target, answer, answer.body)
    assert (state(carol, top), state(carol, own)) == before
    for name, operation, target, is_destructive in allowed:
        here, mine = fresh(target == "empty") if is_destructive else (top, own)
        answer = operation(client, f"{here}/{target}", mine)
        assert succeeded(answer), (name, target, answer, answer.body)
        assert_reveals_nothing(answer, here, name)


@pytest.mark.parametrize("level", [READ, APPEND, WRITE, MANAGE], ids=lambda level: level.label)
class TestLevels:
    @pytest.mark.parametrize(("user", "subject"), [("rita", "group:team"), ("bob", "user:bob")])
    def test_grant(self, connect, alice, carol, home, shared, level, user, subject):
        client, own = connect(user), carol.made(f"{home}-own")
        grant(carol, own, subject, MANAGE)
        grant(alice, shared, subject, level)
        check_level(
            client, level, UNDER_A_GRANT, alice, carol, shared, lambda n: own_directory(client, f"{own}/{n}")
        )

    @pytest.mark.parametrize("user", ["alice", "carol"])
    def test_key(self, connect, alice, carol, shared, level, user):
        client = connect(user, level=level.label, path=shared)
        # An upload link never has administrator permissions.
        exceptions = WITH_A_KEY | ({"upload link": NEVER} if user == "carol" else {})
        check_level(
            client, level, exceptions, alice, carol, shared, lambda n: own_directory(alice, f"{shared}/own{n}")
        )

    @pytest.mark.parametrize("user", ["alice", "carol"])
    def test_ssh_key(self, connect, alice, carol, shared, level, user):
        client = connect(user, ssh=True, level=level.label, path=shared)
        check_level(
            client, level, WITH_A_KEY, alice, carol, shared, lambda n: own_directory(alice, f"{shared}/own{n}")
        )


@pytest.fixture(
    params=[
        "restricted",
        "unrestricted",
        "owner's key",
        "administrator's key",
        "owner's SSH key",
        "administrator's SSH key",
    ]
)
def confined(request, connect, alice, shared):
    """Return a client that manages ``shared`` and nothing else around it."""
    if request.param.endswith("key"):
        user = "alice" if request.param.startswith("owner") else "carol"
        return connect(user, ssh="SSH" in request.param, level="manage", path=shared)
    user = "rita" if request.param == "restricted" else "bob"
    grant(alice, shared, f"user:{user}", MANAGE)
    return connect(user)


def test_nothing_outside_is_reachable(confined, carol, home, shared):
    own = own_directory(confined, f"{shared}/own")
    before = carol.directory(f"{home}/SECRET-directory", recursive="true").json()
    for hidden in ("SECRET-directory", "SECRET-directory/SECRET-file"):
        for name, operation in usable(confined, EVERYTHING):
            answer = operation(confined, f"{home}/{hidden}", own)
            control = operation(confined, f"{home}/{hidden.swapcase()}", own)
            assert not succeeded(answer) or name in ALWAYS_SUCCEED, name
            assert (answer.status, answer.body.lower()) == (control.status, control.body.lower()), name
    assert carol.directory(f"{home}/SECRET-directory", recursive="true").json() == before


def test_an_ancestor_shows_only_the_way(confined, carol, home, shared):
    own = own_directory(confined, f"{shared}/own")
    assert confined.names(home) == ["shared"]
    assert home[1:] in confined.names("/")
    assert confined.sftp.listdir(home) == ["shared"]
    assert home[1:] in confined.sftp.listdir("/")
    for name, operation in usable(confined, READ_DIRECTORY | PROBES):
        assert_reveals_nothing(operation(confined, home, own), home, name)
    for name in ("policy", "access", "usage", "ZIP link"):
        assert EVERYTHING[name](confined, home, own).status in (403, 404), name
    before = carol.directory(home, recursive="true").json()
    for name, operation in usable(confined, CREATE_IN_DIRECTORY | CHANGE_ANY | MANAGE_DIRECTORY | ADMINISTER):
        assert not succeeded(operation(confined, home, own)), name
    for name in ("rename", "DELETE", "WebDAV DELETE", "SFTP rename", "SFTP rmdir"):
        assert is_denied(EVERYTHING[name](confined, shared, own)), name
    assert carol.directory(home, recursive="true").json() == before


def test_a_private_entry_blocks_a_grant_but_can_be_removed(connect, alice, shared):
    rita = connect("rita")
    grant(alice, shared, "user:rita", MANAGE)
    own = own_directory(rita, f"{shared}/own")

    def private_entries(number):
        file = alice.stored(f"{shared}/{number}/file", PRIVATE_CONTENT)
        alice.stored(f"{shared}/{number}/directory/SECRET-file")
        assert alice.patch(file, mode="0600").status == 200
        assert alice.patch(f"{shared}/{number}/directory", mode="0700").status == 200
        return file, f"{shared}/{number}/directory"

    file, directory = private_entries("kept")
    in_place = "chmod", "PROPPATCH", "LOCK", "take a lock", "SFTP chmod", "SFTP set times"
    changes = {name: EVERYTHING[name] for name in in_place}
    writes = {name: each for name, each in CHANGE_FILE.items() if "move" not in name.lower()}
    for path, operations in (
        (file, READ_FILE | writes | changes | CHANGE_OPEN_FILE),
        (directory, READ_DIRECTORY | CREATE_IN_DIRECTORY | MANAGE_DIRECTORY | changes),
    ):
        for name, operation in operations.items():
            answer = operation(rita, path, own)
            assert is_denied(answer), (name, answer, answer.body)
            assert_reveals_nothing(answer, path, name)
    for number, name in enumerate(sorted(CHANGE_ANY.keys() - changes.keys())):
        for path in private_entries(number):
            assert succeeded(CHANGE_ANY[name](rita, path, own)), name
            assert rita.get(f"{own}/taken").status in (403, 404)
            rita.delete(f"{own}/taken", "recursive=true")
            rita.delete(f"{shared}/{number}/renamed", "recursive=true")
    assert alice.delete(f"{directory}/SECRET-file").status == 204
    assert succeeded(EVERYTHING["SFTP remove"](rita, file, own))
    assert succeeded(EVERYTHING["SFTP rmdir"](rita, directory, own))


def test_a_listed_ancestor_shows_no_properties(connect, alice, home, shared):
    grant(alice, alice.made(f"{shared}/inner"), "user:rita", READ)
    make_private(alice, shared, "0755")
    answer = connect("rita").request("PROPFIND", f"/dav{home}", None, {"Depth": "1"})
    assert shared.encode() in answer.body
    assert_reveals_nothing(answer, home, "PROPFIND")


def test_saving_a_colleagues_file(connect, alice, shared):
    """Editors replace a file by moving another over it, or by renaming it to a backup first."""
    rita, file = connect("rita"), alice.stored(f"{shared}/plan.txt")
    grant(alice, shared, "user:rita", WRITE)
    link = alice.link(file).json()["token"]
    assert rita.request("MOVE", f"/dav{file}", None, {"Destination": f"/dav{file}~"}).status == 201
    assert rita.request("PUT", f"/dav{file}", b"second").status == 201
    draft = alice.stored(f"{shared}/draft.tmp", b"third")
    assert alice.patch(draft, mode="0664").status == 200
    assert rita.request("MOVE", f"/dav{draft}", None, {"Destination": f"/dav{file}"}).status == 204
    assert alice.request("GET", f"/download/{link}").body == b"third"


def test_a_private_files_link_does_not_pass_to_its_replacement(connect, alice, shared):
    file = alice.stored(f"{shared}/private")
    assert alice.patch(file, mode="0600").status == 200
    link = alice.link(file).json()["token"]
    grant(alice, shared, "user:rita", WRITE)
    rita = connect("rita")
    forged = rita.stored(f"{shared}/forged")
    assert rita.request("MOVE", f"/dav{forged}", None, {"Destination": f"/dav{file}"}).status == 204
    assert rita.patch(file, mode="0644").status == 200
    assert alice.request("GET", f"/download/{link}").status == 404


def test_locks_need_write(connect, alice, shared):
    rita, file = connect("rita"), alice.stored(f"{shared}/inner/file")
    grant(alice, shared, "user:rita", WRITE)
    token = rita.request("LOCK", f"/dav{shared}/inner", LOCK % b"me")["Lock-Token"]
    for key in (connect("rita", level="append"), connect("rita", path=file)):
        assert key.request("UNLOCK", f"/dav{file}", None, {"Lock-Token": token}).status == 403
    grant(alice, shared, "user:rita", READ)
    assert rita.request("LOCK", f"/dav{file}", b"", {"If": f"({token})"}).status == 403
    assert rita.request("UNLOCK", f"/dav{file}", None, {"Lock-Token": token}).status == 204


def test_an_administrators_limited_key_saves_a_file_for_its_owner(connect, alice, carol, shared):
    key, file = connect("carol", level="write"), alice.stored(f"{shared}/plan.txt")
    assert alice.patch(file, mode="0600").status == 200
    draft = key.stored(f"{shared}/draft.tmp", b"second")
    assert key.request("MOVE", f"/dav{draft}", None, {"Destination": f"/dav{file}"}).status == 204
    assert alice.content(file) == b"second"
    assert key.request("MOVE", f"/dav{file}", None, {"Destination": f"/dav{file}~"}).status == 201
    assert key.request("PUT", f"/dav{file}", b"third").status == 201
    assert alice.content(file) == b"third"


def test_private_content_is_not_copied_over_a_colleagues_file(connect, alice, shared):
    rita, file = connect("rita"), alice.stored(f"{shared}/plan.txt")
    grant(alice, shared, "user:rita", MANAGE)
    source = rita.stored("/home/rita/draft")
    rita.patch(source, mode="0600")
    assert rita.request("COPY", f"/dav{source}", None, {"Destination": f"/dav{file}"}).status == 403
    assert rita.head(file)["X-CallFS-Mode"] == "0644"


def test_webdav_with_a_key_for_a_new_directory_in_another_normalization_form(connect, home):
    key, url = connect("alice", path=f"{home}/B\u00fcro"), f"/dav{home}/Bu%CC%88ro"
    assert key.request("MKCOL", url).status == 201
    assert key.request("PUT", f"{url}/file", b"content").status == 201
    assert key.request("GET", f"{url}/file").body == b"content"
    assert key.request("DELETE", f"{url}/file").status == 204
    assert key.request("MKCOL", f"/dav{home}/other").status == 403
