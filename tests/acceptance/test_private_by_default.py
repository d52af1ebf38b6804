"""
On an untouched ``callfs serve``, two invited people and an application reach only their homes and their shares.

Every user tries every operation on every directory. The same request must succeed for the rightful users, so a
refusal cannot be due to a malformed request.
"""

import secrets
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import product

import pytest

from tests.support import tus
from tests.support.caller import Caller
from tests.support.daemon import callfs
from tests.support.http import Client
from tests.support.images import plain
from tests.support.s3_api import RawS3
from tests.support.served import PASSWORD, Served
from tests.support.sftp import sftp_settings
from tests.support.tokens import post_json, sign, signing_key
from tests.support.websocket import WebSocket, websocket_target

MEMBERS = {
    "/home/alice": ("alice",),
    "/home/bob": ("bob",),
    "/project": ("alice", "bob"),
    "/home/shop/eve": ("shop",),
    "/uploads": ("shop",),
}
"""The users of each directory. The first one fills it."""


def accepted(answer):
    assert answer.status < 300, answer.body
    return answer


def command(node, key, *arguments):
    return callfs(*arguments, environment={"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key})


class User(Caller):
    """A user with an unlimited API key, an S3 key, and a cursor from before any file was written."""

    def __init__(self, node, name, key):
        super().__init__(node, name, key)
        pair = accepted(post_json(self, "/v1/keys", s3=True, level="manage")).json()
        self.s3 = RawS3(node, (pair["access_key_id"], pair["key"]))
        self.cursor = accepted(self.request("GET", "/v1/changes/")).json()["cursor"]

    def output(self, *arguments):
        done = command(self.daemon, self.key, *arguments)
        return (done.stdout + done.stderr).encode()

    def receive(self, path):
        with WebSocket(self, websocket_target(path)) as socket:
            return b"".join(frame.payload for frame in socket.receive_all()[0])


@dataclass
class Place:
    """A directory whose ``secret`` is in contents and names, but in no request that tries to reach them."""

    path: str
    secret: bytes
    version: str
    deletion: str
    link: str
    upload: str

    @classmethod
    def fill(cls, user, path):
        secret = secrets.token_hex(8)
        target, named = f"/v1/files{path}", f"{path}/{secret}"
        for name in ("file", "file", "gone", secret, f"{secret}.gone"):
            accepted(user.request("PUT", f"{target}/{name}", secret.encode()))
        accepted(user.request("PUT", f"{target}/photo.jpg", plain()))
        for name in ("gone", f"{secret}.gone"):
            accepted(user.request("DELETE", f"{target}/{name}"))
        version, deletion = (
            user.request("GET", f"/v1/history{path}/{name}").json()["items"][0]["version"]
            for name in ("file", "gone")
        )
        accepted(post_json(user, "/v1/links/generate", path=named, expiry_seconds=3600))
        (link,) = user.request("GET", f"/v1/links?path={path}").json()["links"]
        return cls(path, secret.encode(), version, deletion, link["id"], tus.begun(user, 5, path=f"{named}.part"))


def invited(node, admin, name):
    """Accept an invitation, sign in with the password, and return a new key."""
    token = admin("user", "invite", name).rpartition("token=")[2]
    password = f"the password of {name}"
    with closing(node.client(None)) as browser:
        accepted(post_json(browser, "/v1/login/invitation/accept", token=token, password=password))
        browser.key = accepted(post_json(browser, "/v1/login", user=name, password=password)).json()["key"]
        return accepted(post_json(browser, "/v1/keys", level="manage")).json()["key"]


@pytest.fixture(scope="module")
def users(tmp_path_factory):
    with ExitStack() as stack:
        node = stack.enter_context(closing(Served(tmp_path_factory.mktemp("private"))))
        node.settings |= sftp_settings()
        node.environment["CALLFS_SFTP__LISTEN_ADDR"] = node.settings["sftp"]["listen_addr"]
        node.start()

        def admin(*arguments):
            done = command(node, PASSWORD, *arguments)
            assert done.returncode == 0, done.stderr
            return done.stdout.strip()

        admin("user", "add", "alice", "bob", "--group", "team")
        keys = {name: invited(node, admin, name) for name in ("alice", "bob")}
        keys["shop"] = admin("user", "add", "shop")
        admin("mkdir", "/project", "--share-with", "group:team")
        admin("mkdir", "/uploads", "--share-with", "shop")
        yield {name: stack.enter_context(closing(User(node, name, key))) for name, key in keys.items()}


@pytest.fixture(scope="module")
def places(users):
    return [Place.fill(users[names[0]], path) for path, names in MEMBERS.items()]


def request(method, target, body=None, *, s3=False, **headers):
    """Return a function that sends a request, after filling the user and the place into its templates."""

    def send(user, place):
        fields = {**vars(place), "user": user.user, "cursor": user.cursor}
        fields |= {"bucket": place.path.split("/")[1], "new": secrets.token_hex(4)}
        filled = {name.replace("_", "-"): value.format_map(fields) for name, value in headers.items()}
        answer = (user.s3 if s3 else user.request)(method, target.format_map(fields), body, filled)
        no_parent = answer.status == 409 and method == "PUT" and target.startswith("/dav")
        assert answer.status < 300 or answer.status in (403, 404) or no_parent, answer.body
        return answer

    return send


def shows(method, target, **options):
    send = request(method, target, **options)
    return lambda user, place: place.secret in send(user, place).body


def succeeds(method, target, body=None, **options):
    send = request(method, target, body, **options)
    return lambda user, place: send(user, place).status < 300


def prints(line):
    return lambda user, place: place.secret in user.output(*line.format_map(vars(place)).split())


def sftp_shows(action):
    return lambda user, place: place.secret in user.try_sftp(lambda sftp: action(sftp, place.path)).body


def sftp_writes(user, place):
    return user.try_sftp(lambda sftp: sftp.write_file(f"{place.path}/from-sftp", b"new")).status == 200


FOR_MEMBERS = {
    "rest-file": shows("GET", "/v1/files{path}/file"),
    "rest-names": shows("GET", "/v1/files{path}/"),
    "rest-tree": shows("GET", "/v1/directories/?recursive=true"),
    "rest-archive": shows("GET", "/v1/files/?archive=zip"),
    "rest-copy": succeeds("POST", "/v1/files/home/{user}/{new}?copy_from={path}/photo.jpg"),
    "rest-write": succeeds("PUT", "/v1/files{path}/{new}", b"new"),
    "rest-thumbnail": succeeds("GET", "/v1/files{path}/photo.jpg?thumbnail=160"),
    "rest-search": shows("GET", "/v1/search/?name=*"),
    "rest-recent": shows("GET", "/v1/recent/"),
    "rest-changes": shows("GET", "/v1/changes/?cursor={cursor}"),
    "rest-trash": shows("GET", "/v1/history/?recursive=true"),
    "rest-deleted-file": shows("GET", "/v1/history{path}/gone?version={deletion}"),
    "rest-old-version": shows("GET", "/v1/history{path}/file?version={version}"),
    "webdav-file": shows("GET", "/dav{path}/file"),
    "webdav-names": shows("PROPFIND", "/dav{path}/", Depth="1"),
    "webdav-copy": succeeds("COPY", "/dav{path}/photo.jpg", Destination="/dav/home/{user}/{new}"),
    "webdav-write": succeeds("PUT", "/dav{path}/{new}", b"new"),
    "s3-file": shows("GET", "{path}/file", s3=True),
    "s3-names": shows("GET", "/{bucket}?list-type=2", s3=True),
    "s3-version-names": shows("GET", "/{bucket}?versions", s3=True),
    "s3-copy": succeeds("PUT", "/home/{user}/{new}", s3=True, x_amz_copy_source="{path}/photo.jpg"),
    "s3-write": succeeds("PUT", "{path}/{new}", b"new", s3=True),
    "sftp-file": sftp_shows(lambda sftp, path: sftp.read_file(f"{path}/file")),
    "sftp-names": sftp_shows(lambda sftp, path: sftp.listdir(path)),
    "sftp-write": sftp_writes,
    "tus-write": lambda user, place: (
        tus.create(user, 3, body=b"new", path=f"{place.path}/{user.user}").status == 201
    ),
    "websocket-file": lambda user, place: place.secret in user.receive(f"{place.path}/file"),
    "command-file": prints("cat {path}/file"),
    "command-trash": prints("trash ls {path}"),
    "command-old-version": prints("versions {path}/file --get {version}"),
}
FOR_CREATORS = {
    "rest-links": shows("GET", "/v1/links"),
    "rest-link-address": succeeds("POST", "/v1/links/{link}/address"),
    "tus-uploads": shows("GET", "/v1/uploads"),
    "tus-offset": succeeds("HEAD", "{upload}", Tus_Resumable="1.0.0"),
    "command-links": prints("share {path} --list"),
}
"""Links and unfinished uploads, which are also hidden from the other members of a share."""


@pytest.mark.parametrize("name", [*FOR_MEMBERS, *FOR_CREATORS])
def test_only_the_rightful_users_succeed(users, places, name):
    operation = (FOR_MEMBERS | FOR_CREATORS)[name]
    reached = {place.path: tuple(each for each in users if operation(users[each], place)) for place in places}
    assert reached == {path: names[:1] if name in FOR_CREATORS else names for path, names in MEMBERS.items()}


def test_users_do_not_see_the_names_of_other_homes_and_shares(users):
    for name, user in users.items():
        assert user.sftp.listdir("/home") == [name]
        assert set(user.sftp.listdir("/")) == {"home", "uploads" if name == "shop" else "project"}


def test_a_token_reaches_only_its_customer(users, places):
    shop = users["shop"]
    key = signing_key(shop, path="/home/shop")
    for customer, place in product(("eve", "zoe"), places):
        with closing(Client(shop.address, sign(key, f"/home/shop/{customer}/", sub=customer))) as browser:
            for name in ("file", "", "photo.jpg?thumbnail=160"):
                status = browser.request("GET", f"/v1/files{place.path}/{name}").status
                assert status == (200 if place.path == f"/home/shop/{customer}" else 403)


def test_an_encoded_file_name_does_not_lead_to_another_customer(users, places):
    accepted(users["shop"].request("GET", "/v1/files/home/shop/eve/file"))
    users["shop"].request("GET", "/v1/files/home/shop/zoe/..%2Feve%2Ffile").refused(400, "INVALID_PATH")
