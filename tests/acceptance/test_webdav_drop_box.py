"""A network drive completes an upload with the level ``append``, and gains no power over other files."""

from contextlib import ExitStack, closing

import pytest

from callfs.client import Client
from tests.support.caller import Caller

BODIES = {
    "LOCK": b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>',
    "PROPPATCH": b'<propertyupdate xmlns="DAV:" xmlns:Z="urn:schemas-microsoft-com:"><set><prop>'
    b"<Z:Win32LastModifiedTime>Sun, 09 Sep 2001 01:46:40 GMT</Z:Win32LastModifiedTime>"
    b"<Z:Win32FileAttributes>00000020</Z:Win32FileAttributes></prop></set></propertyupdate>",
    "PUT": b"content",
}
UPLOADS = {
    "davfs2": "LOCK HEAD refresh PUT UNLOCK",
    "Explorer": "create LOCK PROPPATCH HEAD PUT PROPPATCH UNLOCK",
    "Finder": "create LOCK UNLOCK LOCK GET PUT UNLOCK LOCK UNLOCK",
    "content first": "PUT PROPPATCH",
}
"""These sequences are reconstructed, not recorded."""


class Drive:
    """A client that sends requests for one path, with the token of its lock."""

    def __init__(self, client, path):
        self.client, self.path, self.token = client, path, None

    def send(self, step):
        method = {"create": "PUT", "refresh": "LOCK"}.get(step, step)
        headers = {"Destination": f"/dav{self.path}.moved"}
        if self.token:
            headers |= {"If": f"({self.token})", "Lock-Token": self.token}
        response = self.client.request(method, f"/dav{self.path}", BODIES.get(step, b""), headers)
        if response.status < 300 and step in ("LOCK", "UNLOCK"):
            self.token = response.get("Lock-Token")
        return response.status

    def may(self, steps):
        for step in steps.split():
            assert self.send(step) < 300, step

    def may_not(self, steps):
        for step in steps.split():
            assert self.send(step) == 403, step


@pytest.fixture(params=[("append", "write"), ("write", "append")], ids=["by key", "by grant"])
def new_drive(request, daemon, home):
    """A function that returns a drive with a new key of Bob's, for the same path in a drop box."""
    key_level, granted = request.param
    with Client(daemon.origin, daemon.keys["alice"]) as alice:
        alice.create_share(f"{home}/box", {"user:bob": granted})
    with ExitStack() as stack:
        bob = stack.enter_context(Client(daemon.origin, daemon.keys["bob"]))

        def new_drive():
            key = bob.create_key(level=key_level)
            stack.callback(bob.revoke_key, key.id)
            return Drive(stack.enter_context(closing(Caller(daemon, "bob", key.key))), f"{home}/box/file")

        yield new_drive


@pytest.mark.parametrize("client", UPLOADS)
def test_an_upload_completes_and_is_then_final(new_drive, alice, client):
    drive = new_drive()
    drive.may(UPLOADS[client])
    drive.may_not("PUT create DELETE MOVE")
    assert alice.content(drive.path) == BODIES["PUT"]
    assert alice.head(drive.path)["X-CallFS-MTime"].startswith("2001") == ("PROPPATCH" in UPLOADS[client])
    assert alice.delete(drive.path).status == 204


def test_a_new_directory_accepts_only_properties(new_drive):
    drive = new_drive()
    drive.may("MKCOL PROPPATCH")
    drive.may_not("LOCK DELETE MOVE")


def test_another_key_cannot_continue_an_upload(new_drive):
    drive, other = new_drive(), new_drive()
    drive.may("create")
    other.may_not("LOCK PUT PROPPATCH")
    drive.may("LOCK")
    other.token = drive.token
    other.may_not("refresh PUT")
    drive.may("UNLOCK")


def test_a_change_by_someone_else_ends_an_upload(new_drive, carol):
    drive = new_drive()
    drive.may("create")
    assert carol.put(drive.path, b"").status == 200
    drive.may_not("LOCK PUT PROPPATCH")


def test_a_complete_file_cannot_be_kept_locked(new_drive):
    drive = new_drive()
    drive.may("LOCK PUT")
    drive.may_not("refresh PUT")
    drive.may("UNLOCK")


def test_losing_the_level_ends_an_upload(new_drive, carol, home):
    drive = new_drive()
    drive.may("LOCK")
    assert carol.request("PATCH", f"/v1/grants{home}/box", b'{"grants": {"user:bob": "read"}}').status == 200
    drive.may_not("refresh PUT PROPPATCH")
    drive.may("UNLOCK")
    drive.may_not("LOCK")
