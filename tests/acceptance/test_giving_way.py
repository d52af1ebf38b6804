"""On a really full disk, an application gets the space of its history back, and a person's history stays."""

import os
from contextlib import ExitStack, closing
from functools import partial

import pytest

from callfs.client import Client
from tests.acceptance.s3_api.test_lifecycle import PAST, set_rules
from tests.acceptance.test_advice import following
from tests.acceptance.test_history_space import (
    INLINE,
    MIB,
    SMALL,
    blobs_on,
    database_on,
    discard,
    disk,
    make_purgeable,
    start_on_disk,
    trash,
)
from tests.acceptance.test_protected_history import (
    PASSWORD,
    add_dave,
    alarms,
    check_refusal,
    refusal_of_a_directory,
    remote,
    send,
)
from tests.support.advice import follows_advice
from tests.support.caller import Caller, write_file
from tests.support.s3_api import RawS3, s3_client, s3_settings
from tests.support.sftp import sftp_settings
from tests.support.tokens import Holder, sign, signing_key
from tests.support.waiting import eventually

__all__ = ["disk", "start_on_disk"]

NUMBERED_KEY = "a-key-in-the-list-auth-api-keys"
PATH = "/bucket/file"


class Ways:
    """The ways to reach a node. Each returns a function that writes a content to ``PATH``, or removes it."""

    def __init__(self, node, stack):
        self._node, self._stack, self._admin = node, stack, node.client("carol")

    def _new_key(self, **fields):
        return send(self._admin, "POST", "/v1/keys", level="manage", **fields).json()

    def _http(self, request, target):
        def change(content):
            answer = request("DELETE" if content is None else "PUT", target, content)
            assert answer.status < 300, answer.body

        return change

    def _rest(self, key):
        return self._http(Caller(self._node, "carol", key).request, f"/v1/files{PATH}")

    def s3_with_a_configured_key(self):
        return self._http(RawS3(self._node, "carol"), PATH)

    def s3_with_a_stored_key(self):
        key = self._new_key(s3=True)
        return self._http(RawS3(self._node, (key["access_key_id"], key["key"])), PATH)

    def token(self):
        holder = Holder(self._node, sign(signing_key(self._admin), "/bucket/", max_size=8 * MIB))
        change = self._http(holder.request, f"/v1/files{PATH}")
        return lambda content: change(content or b"")  # a token cannot delete

    def signing_key(self):
        return self._rest(signing_key(self._admin))

    def api_keys(self):
        return self._rest(NUMBERED_KEY)

    def lifecycle_rule(self):
        def expire(_content):
            set_rules(s3_client(self._node, "carol"), "bucket", {"Expiration": {"Date": PAST}})
            eventually(lambda: not self._admin.exists(PATH), what="the expiry")
            s3_client(self._node, "carol").delete_bucket_lifecycle(Bucket="bucket")

        return expire

    def configured_key(self):
        return self._rest(self._admin.key)

    def stored_key(self):
        return self._rest(self._new_key()["key"])

    def session(self):
        send(self._admin, "PUT", "/v1/users/carol/password", password=PASSWORD)
        login = send(self._node.client(None), "POST", "/v1/login", user="carol", password=PASSWORD)
        return self._rest(login.json()["key"])

    def webdav(self):
        return self._http(Caller(self._node, "carol", self._new_key()["key"]).request, f"/dav{PATH}")

    def sftp(self):
        session = self._stack.enter_context(closing(Caller(self._node, "carol"))).sftp
        return lambda content: session.remove(PATH) if content is None else write_file(session, PATH, content)


APPLICATIONS = ("s3_with_a_configured_key", "s3_with_a_stored_key", "token", "signing_key", "api_keys")
PERSONS = ("configured_key", "stored_key", "session", "webdav", "sftp")


@pytest.mark.parametrize(
    ("writer", "remover", "gives_way"),
    [
        *((each, each, True) for each in APPLICATIONS),
        ("s3_with_a_stored_key", "lifecycle_rule", True),
        *((each, each, False) for each in PERSONS),
        ("stored_key", "s3_with_a_stored_key", False),
        ("stored_key", "lifecycle_rule", False),
        ("s3_with_a_stored_key", "stored_key", False),
    ],
)
def test_whose_history_gives_way(start_on_disk, disk, writer, remover, gives_way):
    own = {"auth": {"api_keys": [NUMBERED_KEY]}, "s3": {"lifecycle_day": 1}}
    node = start_on_disk(blobs_on(disk), s3_settings(own), sftp_settings())
    admin, content = node.client("carol"), os.urandom(4 * MIB)
    if writer == "api_keys":
        Caller(node, "carol", NUMBERED_KEY).made("/bucket")
    else:
        admin.made("/bucket")
    with ExitStack() as stack:
        ways = Ways(node, stack)
        getattr(ways, writer)()(content)
        getattr(ways, remover)()(None)
    assert trash(admin) == [PATH]
    disk.fill(leave_bytes=MIB)
    answer = admin.put("/new", bytes(3 * MIB))
    if gives_way:
        assert (answer.status, trash(admin)) == (201, [])
        assert not alarms(node)
    else:
        check_refusal(answer)
        send(admin, "POST", f"/v1/history{PATH}")
        assert admin.content(PATH) == content


@follows_advice(
    "callfs.jobs.health.refusals",
    "check that no device is damaging files",
    "to allow writes",
    "add space",
    "raise the quota",
)
@pytest.mark.timeout(120)
@pytest.mark.parametrize("remedy", ["more", "trash empty", "--purgeable"])
@pytest.mark.parametrize("shortage", ["disk", "quota"])
def test_each_remedy_ends_the_warning_and_the_refusal(start_on_disk, disk, shortage, remedy):
    node = start_on_disk(blobs_on(disk), database_on(disk), {"server": {"min_free_bytes": "4MiB"}})
    admin, dave = node.client("carol"), add_dave(node, "4MiB" if shortage == "quota" else "1GiB")
    for number in range(4):
        discard(dave, f"/home/dave/{number}", bytes(2 * MIB))
    if shortage == "disk":
        disk.fill(leave_bytes=5 * MIB)
    write = partial(dave.put, "/home/dave/new", bytes(2 * MIB))

    with following(node, "check that no device is damaging files"):
        assert not alarms(node)
        refusal = write()
        check_refusal(refusal)
        assert remedy == "more" or remedy.encode() in refusal.body
        eventually(lambda: alarms(node) == {f"{shortage}_refusal"})
        match remedy, shortage:
            case "more", "disk":
                disk.free()
            case "more", "quota":
                remote(node, admin, "user", "set", "dave", "--quota", "16MiB")
            case "trash empty", _:
                remote(node, dave, "trash", "empty", "/home/dave", "--yes")
            case "--purgeable", _:
                remote(node, dave, "policy", "set", "/home/dave", "--purgeable")
        assert write().status == 201
    with following(node, "to allow writes"), Client(node.origin, admin.key) as client:
        client.acknowledge_alarm(f"{shortage}_refusal")


def test_a_full_store_accepts_the_policy_that_its_refusal_names(start_on_disk, disk):
    node = start_on_disk(blobs_on(disk), database_on(disk), INLINE)
    alice = node.client()
    for number in range(200):
        alice.stored(f"/old/{number:03}", SMALL)
    assert alice.delete("/old", "recursive=true").status == 204
    disk.fill(leave_bytes=MIB // 4)
    check_refusal(refusal := refusal_of_a_directory(alice))
    assert b"--purgeable" in refusal.body
    remote(node, node.client("carol"), "policy", "set", "/", "--purgeable")
    alice.stored("/new", SMALL)


@follows_advice("callfs.jobs.health.store", "--no-purgeable")
def test_no_purgeable_protects_the_existing_history(start_on_disk, disk):
    node = make_purgeable(start_on_disk(blobs_on(disk)))
    alice = node.client()
    paths = [discard(alice, f"/{number}", bytes(4 * MIB)) for number in range(3)]
    disk.fill(leave_bytes=MIB)
    alice.stored("/first", bytes(3 * MIB))
    with following(node, "--no-purgeable"):
        remote(node, node.client("carol"), "policy", "set", "/", "--no-purgeable")
    check_refusal(alice.put("/second", bytes(3 * MIB)))
    assert trash(alice) == paths[1:]
