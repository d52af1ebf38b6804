"""
The permission matrix: every operation of every front end, on every kind of entry, by every kind of caller.

Everything private contains the word ``SECRET``. No response to another user may contain it, unless the request did.
``test_permission_levels.py`` runs the same operations under grants and with limited keys.
"""

import hashlib
import json
from base64 import b64encode
from contextlib import closing
from urllib.parse import quote

import pytest

from callfs.web.routing import Access
from tests.acceptance.conftest import WORKERS, DaemonShare
from tests.acceptance.test_access import table  # noqa: F401 (a fixture)
from tests.support import copies, tus
from tests.support.caller import Caller
from tests.support.http import Answer
from tests.support.sftp import sftp_settings
from tests.support.websocket import WebSocket, websocket_target

PRIVATE_CONTENT = b"SECRET content"
DIGEST = hashlib.sha256(PRIVATE_CONTENT).digest()
SHA1 = hashlib.sha1(PRIVATE_CONTENT).hexdigest()
MARKERS = ("SECRET", DIGEST.hex(), b64encode(DIGEST).decode(), SHA1)

LOCK = (
    b'<lockinfo xmlns="DAV:"><lockscope><shared/></lockscope><locktype><write/></locktype>'
    b"<owner>%b</owner></lockinfo>"
)
PROPERTY = b'<propertyupdate xmlns="DAV:"><set><prop><%b xmlns="urn:test">%b</%b></prop></set></propertyupdate>'
FIND = b'<propfind xmlns="DAV:">%b</propfind>'
NAMED = (
    b'<prop><note xmlns="urn:test"/><lockdiscovery/><checksums xmlns="http://owncloud.org/ns"/>'
    b"<getcontentlanguage/></prop>"
)


def http(method, target, body=None, **headers):
    """Return an operation. ``{path}`` stands for its target and ``{own}`` for the caller's own directory."""

    def run(client, path, own):
        def fill(text):
            return text.replace("{path}", path).replace("{own}", own)

        data = fill(json.dumps(body)).encode() if isinstance(body, dict) else body
        fields = {name.replace("_", "-"): fill(value) for name, value in headers.items()}
        return client.request(method, fill(target), data, fields)

    return run


def websocket(mode):
    def run(client, path, _own):
        with WebSocket(client, websocket_target(path, f"mode={mode}")) as socket:
            if not socket.open:
                return socket.answer
            if mode == "upload":
                socket.close()
            received = [socket.receive()]
            while received[-1].close_code is None:
                received.append(socket.receive())
        status = 200 if received[-1].close_code == 1000 else received[-1].close_code
        return Answer("", status, "", socket.answer.headers, b"".join(frame.payload for frame in received))

    return run


def resumable(suffix):
    return lambda client, path, _own: tus.create(client, 1, body=b"x", path=path + suffix, overwrite="true")


def background_copy(source, destination, overwrite=False):
    def run(client, path, own):
        filled = (each.format(path=path, own=own) for each in (source, destination))
        return copies.copy(client, *filled, overwrite)

    return run


def link(kind, method, suffix="", **headers):
    """Return an operation that creates a link and uses it anonymously."""

    def run(client, path, own):
        created = http("POST", "/v1/links/generate", {"path": "{path}", "expiry_seconds": 60, "kind": kind})
        answer = created(client, path, own)
        if answer.status != 201:
            return answer
        target = f"/download/{answer.json()['token']}{suffix}"
        return client.request(method, target, b"x" if method == "PUT" else None, {"Authorization": "", **headers})

    return run


def sftp(method, *arguments):
    """Return an operation that calls a method of the SFTP client. The placeholders are those of :func:`http`."""

    def run(client, path, own):
        filled = [each.format(path=path, own=own) if isinstance(each, str) else each for each in arguments]
        return client.try_sftp(lambda session: getattr(session, method)(*filled))

    return run


def sftp_handle(mode, method, *arguments):
    """Return an operation that opens its target, calls a method of the file, and closes it."""

    def use(session, path):
        with session.opened(path, mode) as file:
            return getattr(file, method)(*arguments)

    return lambda client, path, _own: client.try_sftp(lambda session: use(session, path))


def sftp_statvfs(client, path, _own):
    return client.try_sftp(lambda session: len(session.extended("statvfs", path).get_remainder()))


FILES, DAV = "/v1/files{path}", "/dav{path}"
HTML = {"Accept": "text/html"}

# The operations, by the permission that they need and the type of their target.
READ_FILE = {
    "GET": http("GET", FILES),
    "HEAD": http("HEAD", FILES),
    "access to a file": http("GET", "/v1/grants{path}"),
    "range": http("GET", FILES, Range="bytes=0-9"),
    "conditional GET": http("GET", FILES, If_None_Match='"other"'),
    "copy_from": http("POST", "/v1/files{own}/copy?copy_from={path}", b""),
    "copy_from over a file": http("PUT", "/v1/files{own}/file?copy_from={path}", b""),
    "background copy": background_copy("{path}", "{own}/background-copy"),
    "WebSocket download": websocket("download"),
    "WebDAV GET": http("GET", DAV),
    "WebDAV HEAD": http("HEAD", DAV),
    "WebDAV COPY": http("COPY", DAV, Destination="/dav{own}/dav-copy"),
    "link": link("download", "GET"),
    "link HEAD": link("download", "HEAD"),
    "link page": link("download", "GET", **HTML),
    "SFTP read": sftp("read_file", "{path}"),
    "SFTP stat": sftp("stat", "{path}"),
    "SFTP fstat": sftp_handle("rb", "stat"),
    "SFTP statvfs": sftp_statvfs,
}
READ_DIRECTORY = {
    "changes": http("GET", "/v1/changes{path}"),
    "list": http("GET", FILES),
    "HEAD of a directory": http("HEAD", FILES),
    "page": http("GET", "/v1/directories{path}?recursive=true"),
    "details": http("GET", "/v1/directories{path}?recursive=true&details=true"),
    "search": http("GET", "/v1/search{path}?name=*"),
    "word search": http("GET", "/v1/search{path}?words=e"),
    "path search": http("GET", "/v1/search{path}?query=e"),
    "recent": http("GET", "/v1/recent{path}?actions=true"),
    "background copy of a tree": background_copy("{path}", "{own}/background-tree"),
    "policy": http("GET", "/v1/policy{path}"),
    "access": http("GET", "/v1/grants{path}"),
    "usage": http("GET", "/v1/usage{path}"),
    "page HEAD": http("HEAD", "/v1/directories{path}"),
    "NDJSON": http("GET", "/v1/directories{path}?recursive=true", Accept="application/x-ndjson"),
    "ZIP": http("GET", FILES + "?archive=zip"),
    "allprop": http("PROPFIND", DAV, Depth="1"),
    "propname": http("PROPFIND", DAV, FIND % b"<propname/>", Depth="1"),
    "named properties": http("PROPFIND", DAV, FIND % NAMED, Depth="1"),
    "WebDAV COPY of a tree": http("COPY", DAV, Destination="/dav{own}/dav-tree"),
    "ZIP link": link("download", "GET"),
    "link listing": link("download", "GET", "/"),
    "ZIP link page": link("download", "GET", **HTML),
    "SFTP list": sftp("listdir_attr", "{path}"),
    "SFTP lstat of a directory": sftp("lstat", "{path}"),
    "SFTP statvfs of a directory": sftp_statvfs,
}
CREATE_IN_DIRECTORY = {
    "POST": http("POST", FILES + "/post", b"x"),
    "PUT": http("PUT", FILES + "/put", b"x"),
    "mkdir": http("POST", FILES + "/mkdir/", b""),
    "move in": http("PATCH", "/v1/files{own}/rest", {"destination": "{path}/moved"}),
    "background copy in": background_copy("{own}/file", "{path}/background-copied"),
    "tus": resumable("/tus"),
    "WebDAV PUT": http("PUT", DAV + "/dav-put", b"x"),
    "MKCOL": http("MKCOL", DAV + "/mkcol"),
    "WebDAV MOVE in": http("MOVE", "/dav{own}/dav", Destination=DAV + "/dav-moved"),
    "WebDAV COPY in": http("COPY", "/dav{own}/file", Destination=DAV + "/dav-copied"),
    "LOCK of a new file": http("LOCK", DAV + "/locked", LOCK % b"me"),
    "upload link": link("upload", "PUT", "/by-link"),
    "SFTP create": sftp("write_file", "{path}/sftp-created", b"x"),
    "SFTP exclusive create": sftp("write_file", "{path}/sftp-exclusive", b"x", "wxb"),
    "SFTP append to a new file": sftp("write_file", "{path}/sftp-appended", b"x", "ab"),
    "SFTP mkdir": sftp("mkdir", "{path}/sftp-mkdir"),
    "SFTP rename in": sftp("rename", "{own}/sftp", "{path}/sftp-moved"),
}
CHANGE_FILE = {
    "overwrite": http("PUT", FILES, b"x"),
    "overwrite with a copy": http("PUT", FILES + "?copy_from={own}/file", b""),
    "overwrite with a move": http("PATCH", "/v1/files{own}/rest", {"destination": "{path}", "overwrite": True}),
    "overwrite with a background copy": background_copy("{own}/file", "{path}", overwrite=True),
    "overwrite with tus": resumable(""),
    "WebSocket upload": websocket("upload"),
    "WebDAV overwrite": http("PUT", DAV, b"x"),
    "WebDAV MOVE over": http("MOVE", "/dav{own}/dav", Destination=DAV),
    "WebDAV COPY over": http("COPY", "/dav{own}/file", Destination=DAV),
    "SFTP overwrite": sftp("write_file", "{path}", b"x"),
    "SFTP change in place": sftp("write_file", "{path}", b"x", "r+b"),
    "SFTP append": sftp("write_file", "{path}", b"x", "ab"),
    "SFTP truncate": sftp("truncate", "{path}", 1),
    "SFTP ftruncate": sftp_handle("r+b", "truncate", 1),
    "SFTP move over with posix-rename": sftp("posix_rename", "{own}/sftp", "{path}"),
}
CHANGE_ANY = {
    "chmod": http("PATCH", FILES, {"mode": "0777"}),
    "rename": http("PATCH", FILES, {"name": "renamed"}),
    "move out": http("PATCH", FILES, {"destination": "{own}/taken"}),
    "DELETE": http("DELETE", FILES + "?recursive=true"),
    "PROPPATCH": http("PROPPATCH", DAV, PROPERTY % (b"x", b"x", b"x")),
    "WebDAV MOVE out": http("MOVE", DAV, Destination="/dav{own}/taken"),
    "WebDAV DELETE": http("DELETE", DAV),
    "LOCK": http("LOCK", DAV, LOCK % b"me"),
    "take a lock": http("POST", "/v1/locks{path}?ttl=1", b""),
    "SFTP chmod": sftp("chmod", "{path}", 0o777),
    "SFTP set times": sftp("utime", "{path}", (1, 1)),
    "SFTP rename": sftp("rename", "{path}", "{path}.renamed"),
    "SFTP posix-rename out": sftp("posix_rename", "{path}", "{own}/taken"),
}
CHANGE_OPEN_FILE = {
    "SFTP fchmod": sftp_handle("rb", "chmod", 0o777),
    "SFTP set times of a handle": sftp_handle("rb", "utime", (1, 1)),
}
REMOVE_FILE = {"SFTP remove": sftp("remove", "{path}")}
REMOVE_EMPTY_DIRECTORY = {"SFTP rmdir": sftp("rmdir", "{path}")}
SYNC_STATE = {"session": "1", "source": "elsewhere", "store_id": None, "cursor": "0"}
SYNC_INTO_DIRECTORY = {
    "sync state": http("GET", "/v1/sync{path}"),
    "save a sync state": http("PUT", "/v1/sync{path}", {"state": SYNC_STATE, "take_over": True}),
    "forget a sync state": http("DELETE", "/v1/sync{path}"),
}
MANAGE_DIRECTORY = {
    "grant": http("PATCH", "/v1/grants{path}", {"grants": {"user:carol": "read"}}),
    "revoke": http("PATCH", "/v1/grants{path}", {"grants": {"user:carol": None}}),
    "others_may_create": http("PATCH", "/v1/policy{path}", {"others_may_create": True}),
    "set keep": http("PATCH", "/v1/policy{path}", {"history": {"keep": 60, "overwrites": False}}),
    "names to share with": http("GET", "/v1/subjects{path}"),
    "access of another user": http("GET", "/v1/grants{path}?user=dave"),
}
ADMINISTER = {
    "publish": http("PATCH", "/v1/grants{path}", {"grants": {"anyone": "read"}}),
    "set a quota": http("PATCH", "/v1/policy{path}", {"quota": {"files": 5}}),
    "set a child quota": http("PATCH", "/v1/policy{path}", {"child_quota": {"files": 5}}),
    "list the usage of children": http("GET", "/v1/child-usage{path}"),
    "set firm": http("PATCH", "/v1/policy{path}", {"history": {"keep": 1, "firm": True}}),
    "chown": http("PATCH", FILES, {"owner": "bob"}),
    "SFTP chown": sftp("chown", "{path}", 12345, 12345),
    "set a policy": http("PATCH", "/v1/policy{path}", {"storage": {"survive": 0}}),
    "preview a policy": http("PATCH", "/v1/policy{path}?dry_run=true", {"storage": {"survive": 0}}),
    "recall": http("POST", "/v1/recall{path}", {"dry_run": True}),
}
DESTROY = {
    "permanent DELETE": http("DELETE", FILES + "?recursive=true&permanent=true"),
    "erase": http("POST", "/v1/erase{path}"),
}
HISTORY = "/v1/history{path}"
LIST_HISTORY = {
    "history": http("GET", HISTORY + "?recursive=true"),
    "newest history": http("GET", HISTORY + "?recursive=true&order=newest"),
    "trash access": http("GET", "/v1/trash-access{path}"),
    "history HEAD": http("HEAD", HISTORY),
    "purge": http("DELETE", HISTORY + "?recursive=true"),
}
"""Requests that also succeed for a path without a visible history. See ``test_history_permissions.py``."""
PROBES = {
    "version": http("GET", HISTORY + "?version=" + 24 * "0"),
    "restore": http("POST", HISTORY, b""),
    "revoke in the trash": http("DELETE", "/v1/trash-access{path}?subject=user:carol"),
    "rollback": http("POST", "/v1/rollback{path}?to=2001-01-01", b""),
    "limited rollback": http("POST", "/v1/rollback{path}?to=2001-01-01&user=alice&trash_new=true", b""),
    "timeline": http("GET", "/v1/timeline{path}?after=2001-01-01&until=2101-01-01"),
    "device activity": http("GET", "/v1/rollback{path}"),
    "manifest": http("GET", FILES + "?manifest=true"),
    "shard": http("GET", "/v1/shards{path}/0"),
    "shard HEAD": http("HEAD", "/v1/shards{path}/0"),
    "properties": http("PROPFIND", DAV, Depth="0"),
    "all properties below": http("PROPFIND", DAV, Depth="infinity"),
    "create over": http("POST", FILES, b"x"),
    "create below": http("PUT", FILES + "/below/file", b"x"),
    "MKCOL over": http("MKCOL", DAV),
    "UNLOCK": http("UNLOCK", DAV, Lock_Token="<urn:uuid:00000000-0000-4000-8000-000000000000>"),
    "lock refresh": http("LOCK", DAV, b"", If="(<urn:uuid:00000000-0000-4000-8000-000000000000>)"),
    "renew a lock": http("PATCH", "/v1/locks{path}?id=00000000-0000-4000-8000-000000000000", b""),
    "release a lock": http("DELETE", "/v1/locks{path}?id=00000000-0000-4000-8000-000000000000"),
    "create a lock file": http("POST", "/v1/locks{path}/lock-file?create=true&ttl=1", b""),
    "tagged condition": http("PUT", "/dav{own}/file", b"x", If='</dav{path}> (Not ["other"])'),
    "plain link": http("POST", "/v1/links/generate", {"path": "{path}", "expiry_seconds": 60}),
    "SFTP readlink": sftp("readlink", "{path}"),
    "SFTP exclusive create over": sftp("write_file", "{path}", b"x", "wxb"),
    "SFTP create below": sftp("write_file", "{path}/below/file", b"x"),
    "SFTP mkdir over": sftp("mkdir", "{path}"),
    "SFTP rename over": sftp("rename", "{own}/file", "{path}"),
}
"""Requests that have no general outcome, but must not reveal anything either."""
EVERYTHING = READ_FILE | READ_DIRECTORY | CREATE_IN_DIRECTORY | CHANGE_FILE | CHANGE_ANY
EVERYTHING |= CHANGE_OPEN_FILE | REMOVE_FILE | REMOVE_EMPTY_DIRECTORY
EVERYTHING |= SYNC_INTO_DIRECTORY | MANAGE_DIRECTORY | ADMINISTER | DESTROY | LIST_HISTORY | PROBES
ALWAYS_SUCCEED = ("tagged condition", *LIST_HISTORY)


def succeeded(answer):
    return answer.status in (200, 201, 204, 206, 207)


def text_of(answer):
    return f"{answer.headers}{answer.body.decode('latin-1')}"


def own_directory(client, path):
    for name in ("file", "rest", "dav", "sftp"):
        client.stored(f"{path}/{name}")
    return path


def snapshot(admin, path):
    return admin.directory(path, recursive="true").json()["items"], admin.head(path)["X-CallFS-Mode"]


def make_private(client, path, mode):
    """Give an entry a secret property and a lock with a secret owner, and then its mode."""
    url = "/dav" + quote(path)
    for name in (b"note", b"SECRET-name"):
        assert client.request("PROPPATCH", url, PROPERTY % (name, b"SECRET value", name)).status == 207
    assert client.patch(path, mode=mode).status == 200
    assert client.request("LOCK", url, LOCK % b"SECRET owner", {"Depth": "0", "Timeout": "Second-60"}).status == 200


@pytest.fixture(scope="module")
def daemon_share(tmp_path_factory):
    """Replace the shared daemon with one that also serves SFTP."""
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("matrix"), sftp_settings())) as share:
        yield share


@pytest.fixture(scope="module")
def worker_share(tmp_path_factory):
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("matrix"), sftp_settings(), workers=WORKERS)) as share:
        yield share


@pytest.fixture
def tree(alice, bob, carol, home):
    """Return a directory of Bob's that contains Alice's public and private entries."""
    top = bob.made(f"{home}/top")
    alice.stored(f"{top}/public")
    alice.stored(f"{top}/public-directory/file")
    alice.made(f"{top}/empty")
    alice.made(f"{top}/vault/SECRET-directory")
    for path in ("private", "vault/SECRET-directory/SECRET-file", "vault/SECRET-too"):
        headers = {"Content-Language": "SECRET", "OC-Checksum": f"SHA1:{SHA1}"}
        assert alice.request("PUT", f"/dav{top}/{path}", PRIVATE_CONTENT, headers).status == 201
    # Bob still owns this file and has a link to it, but can no longer reach it.
    assert bob.link(bob.stored(f"{top}/bobs")).status == 201
    assert carol.patch(f"{top}/bobs", destination=f"{top}/vault/SECRET-bobs").status == 200
    make_private(alice, f"{top}/vault/SECRET-too", "0644")
    make_private(alice, f"{top}/private", "0600")
    make_private(alice, f"{top}/vault", "0700")
    return top


@pytest.fixture
def own(bob, home):
    return own_directory(bob, f"{home}/own")


def assert_reveals_nothing(answer, path, name):
    """Check a response for secrets. The path in the request may be repeated."""
    text = text_of(answer).replace(path, "").replace(path.lstrip("/"), "")
    assert not [marker for marker in MARKERS if marker in text], (name, path, text)


@pytest.mark.parametrize(
    ("target", "allowed", "denied"),
    [
        ("public", READ_FILE, CHANGE_FILE | CHANGE_ANY | CHANGE_OPEN_FILE | REMOVE_FILE | DESTROY),
        ("public-directory", READ_DIRECTORY | CREATE_IN_DIRECTORY, CHANGE_ANY | MANAGE_DIRECTORY | ADMINISTER),
        ("private", {}, READ_FILE | CHANGE_FILE | CHANGE_ANY | CHANGE_OPEN_FILE | REMOVE_FILE),
        ("vault", {}, READ_DIRECTORY | CREATE_IN_DIRECTORY | CHANGE_ANY | REMOVE_EMPTY_DIRECTORY),
        ("empty", {}, REMOVE_EMPTY_DIRECTORY),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_other_user(bob, carol, tree, own, target, allowed, denied):
    path, before = f"{tree}/{target}", snapshot(carol, tree)
    for name, operation in denied.items():
        answer = operation(bob, path, own)
        assert answer.status == 403 or answer.body[2:].startswith(b"PERMISSION_DENIED"), (name, answer, answer.body)
        assert_reveals_nothing(answer, path, name)
    assert snapshot(carol, tree) == before
    for name, operation in allowed.items():
        answer = operation(bob, path, own)
        assert succeeded(answer), (name, answer, answer.body)
        assert_reveals_nothing(answer, path, name)
    for name, operation in PROBES.items():
        assert_reveals_nothing(operation(bob, path, own), path, name)


@pytest.mark.parametrize(
    "hidden", ["SECRET-too", "SECRET-bobs", "SECRET-directory", "SECRET-directory/SECRET-file"]
)
def test_hidden_entries_look_like_missing_ones(bob, carol, tree, own, hidden):
    """A user who guesses a name in a private directory cannot tell whether it exists."""
    path, missing, before = f"{tree}/vault/{hidden}", f"{tree}/vault/{hidden.swapcase()}", snapshot(carol, tree)
    for name, operation in EVERYTHING.items():
        answer, control = operation(bob, path, own), operation(bob, missing, own)
        assert not succeeded(answer) or name in ALWAYS_SUCCEED, name
        assert (answer.status, answer.body.lower()) == (control.status, control.body.lower()), name
        # A connection closes if the refusal comes before the body.
        assert dict(answer.headers).keys() ^ dict(control.headers).keys() <= {"connection"}, name
    assert snapshot(carol, tree) == before


def test_operations_on_an_ancestor(bob, carol, tree, own):
    """Owning the enclosing directory reveals nothing private, and does not allow deleting it."""
    for name, operation in (READ_DIRECTORY | PROBES | CHANGE_FILE | CHANGE_ANY).items():
        assert_reveals_nothing(operation(bob, tree, own), tree, name)
    assert carol.content(f"{tree}/private") == PRIVATE_CONTENT
    for listing in ("/v1/links", "/v1/uploads", "/v1/recent", f"/v1/directories{own}?recursive=true"):
        assert_reveals_nothing(bob.request("GET", listing), tree, listing)
    assert_reveals_nothing(bob.get(own, "archive=zip"), tree, "the copies")


def test_without_credentials(nobody, carol, tree, own):
    before = snapshot(carol, tree)
    for name, operation in EVERYTHING.items():
        assert operation(nobody, f"{tree}/public", own).status == 401, name
    assert snapshot(carol, tree) == before


@pytest.mark.parametrize("user", ["alice", "carol"])
def test_owner_and_administrator(daemon, alice, home, user):
    """Both may do everything, except that an upload link never has administrator permissions."""
    client, path = Caller(daemon, user), f"{home}/vault/entry"
    alice.made(f"{home}/vault")
    assert alice.patch(f"{home}/vault", mode="0700").status == 200
    groups = [(READ_FILE, path), (READ_DIRECTORY | CREATE_IN_DIRECTORY, f"{path}/file")]
    changes = CHANGE_FILE | CHANGE_ANY | CHANGE_OPEN_FILE | REMOVE_FILE
    groups += [({name: operation}, path) for name, operation in changes.items()]
    for number, (operations, file) in enumerate(groups):
        own, target = own_directory(client, f"{home}/own-{number}"), f"{path}-{number}"
        alice.stored(file.replace(path, target))
        for name, operation in operations.items():
            answer = operation(client, target, own)
            assert succeeded(answer) == ((user, name) != ("carol", "upload link")), (name, answer, answer.body)
    assert succeeded(EVERYTHING["SFTP rmdir"](client, alice.made(path), ""))
    client.close()


def test_copies_are_as_private_as_their_sources(alice, bob, tree, home):
    own = own_directory(alice, f"{home}/alices")
    for source in ("private", "vault/SECRET-too", "vault", "vault/SECRET-directory"):
        for name in ("copy_from", "WebDAV COPY"):
            EVERYTHING[name](alice, f"{tree}/{source}", own)
            copy = f"{own}/{'copy' if name == 'copy_from' else 'dav-copy'}"
            assert alice.exists(copy) == (name != "copy_from" or source in ("private", "vault/SECRET-too"))
            assert bob.get(copy).status in (403, 404), (source, name)
            assert_reveals_nothing(bob.get(own, "archive=zip"), own, name)
            alice.delete(copy, "recursive=true")


def test_every_route_with_a_path_is_covered(table):  # noqa: F811
    """A new route that takes a path must be added to the matrix."""

    class Recorder:
        def request(self, method, target, *_):
            sent.add((method, target.partition("PATH")[0]))
            return Answer("", 401, "", ())

    sent = set()
    for name, operation in EVERYTHING.items():
        if not name.startswith(("WebSocket", "SFTP")):
            operation(Recorder(), "/PATH", "/own")
    routes = {
        (method, entry.pattern.partition("{path}")[0])
        for entry in table
        for method in entry.methods
        if "{path}" in entry.pattern and entry.access in (Access.USER, Access.ADMIN)
    }
    assert routes <= sent
