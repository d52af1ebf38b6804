"""Stored S3 keys, and what happens to requests when credentials end."""

import signal

import pytest

from callfs.client import Client, Conflict
from callfs.fs.accounts.s3_keys import derive_secret
from tests.support.daemon import callfs
from tests.support.http import Client as RawClient
from tests.support.s3_api import KEY_SECRET, RawS3, error_of, form_request, s3_client
from tests.support.waiting import eventually

UNKNOWN, DENIED = (403, "InvalidAccessKeyId"), (403, "AccessDenied")


def create_key(daemon, **options):
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        return client.create_key(**{"s3": True} | options)


def signing_with(daemon, key):
    return RawS3(daemon, (key.access_key_id, key.key))


def reload(daemon, changes):
    before = daemon.log_text().count('"reloaded"')
    daemon.write_config(changes)
    daemon.signal(signal.SIGHUP)
    eventually(lambda: daemon.log_text().count('"reloaded"') > before, what="the reload")


def start_request(raw, method, target, body, headers):
    """Return a connection on which the server waits for the last bytes of a body."""
    wire = raw.http.connect()
    wire.send_request(method, target, headers | {"Content-Length": str(len(body)), "Expect": "100-continue"})
    assert wire.read_head().status == 100
    wire.send(body[:-2])
    return wire


def test_a_key_has_its_level_and_path(daemon, bucket):
    key = create_key(daemon, level="append", path=f"/{bucket}/in")
    raw = signing_with(daemon, key)
    answer = raw("PUT", f"/{bucket}/in/a", b"content")
    assert answer.status == 200
    assert error_of(raw("PUT", f"/{bucket}/in/a", b"other")) == DENIED
    assert error_of(raw("PUT", f"/{bucket}/a", b"content")) == DENIED
    (event,) = eventually(lambda: daemon.access_events(answer["x-amz-request-id"]))
    assert (event["user"], event["key_id"]) == ("alice", key.id)
    stored = b"".join(path.read_bytes() for path in daemon.folder.glob("callfs.sqlite3*"))
    assert key.key not in daemon.log_text()
    assert key.key.encode() not in stored


def test_keys_work_only_with_their_own_api(daemon):
    s3_key, api_key = create_key(daemon), create_key(daemon, s3=False)
    assert api_key.access_key_id is None
    for token in (s3_key.key, f"cfs_{s3_key.id}_{s3_key.key}"):
        client = RawClient(daemon.address, token)
        assert client.request("GET", "/v1/me").status == 401
        client.close()
    for secret in (api_key.key, derive_secret(KEY_SECRET.encode(), api_key.id)):
        assert error_of(RawS3(daemon, (f"CFS3{api_key.id.upper()}", secret))("GET", "/")) == UNKNOWN


def test_a_key_expires(daemon):
    raw = signing_with(daemon, create_key(daemon, expiry_seconds=1))
    eventually(lambda: error_of(raw("GET", "/")) == UNKNOWN)


def test_the_command_line(daemon):
    options = ("-c", str(daemon.config_path))
    created = callfs("key", "create", "--s3", "--user", "bob", *options)
    variables = dict(line.split("=") for line in created.stdout.splitlines())
    access_key = variables["AWS_ACCESS_KEY_ID"]
    raw = RawS3(daemon, (access_key, variables["AWS_SECRET_ACCESS_KEY"]))
    assert b"<ID>bob</ID>" in raw("GET", "/").body
    assert access_key in callfs("key", "list", "--user", "bob", *options).stdout
    assert callfs("key", "revoke", access_key, *options).returncode == 0
    assert error_of(raw("GET", "/")) == UNKNOWN


def test_revocation_ends_uploads_in_flight(daemon, alice, bucket):
    key = create_key(daemon)
    raw, content = signing_with(daemon, key), b"x" * 300_000
    fields = s3_client(daemon, raw.signer).generate_presigned_post(bucket, "form")["fields"]
    form, form_headers = form_request(fields, content)
    uploads = [
        (start_request(raw, "PUT", target, body, raw.sign("PUT", target, body)), body)
        for target, body in ((f"/{bucket}/small", b"content"), (f"/{bucket}/large", content))
    ]
    uploads.append((start_request(raw, "POST", f"/{bucket}", form, form_headers), form))
    assert alice.request("DELETE", f"/v1/keys/{key.id}").status == 204
    for wire, body in uploads:
        with wire:
            wire.send(body[-2:])
            assert error_of(wire.read_answer()) == UNKNOWN
    assert alice.names(f"/{bucket}") == []


def test_rotation_of_the_key_secret(start_s3):
    daemon = start_s3({"server": {"workers": 2}})
    old = signing_with(daemon, create_key(daemon))
    reload(daemon, {"auth": {"key_secret": ["the next key secret", KEY_SECRET]}})
    key = create_key(daemon)
    new = signing_with(daemon, key)
    assert [each("GET", "/").status for each in (old, new)] == [200, 200]
    forged = RawS3(daemon, (key.access_key_id, derive_secret(KEY_SECRET.encode(), key.id)))
    assert error_of(forged("GET", "/")) == (403, "SignatureDoesNotMatch")
    reload(daemon, {"auth": {"key_secret": "the next key secret"}})
    assert [error_of(each("GET", "/")) for each in (old, old, new)] == [UNKNOWN, UNKNOWN, (200, None)]
    reload(daemon, {"auth": {"key_secret": None}})
    with pytest.raises(Conflict, match=r"auth\.key_secret"):
        create_key(daemon)


def test_changes_to_users_in_the_configuration(start_s3):
    daemon = start_s3()
    alice, carol, second = RawS3(daemon), RawS3(daemon, "carol"), "the-second-key-of-alice"
    assert alice("PUT", "/bucket").status == alice("PUT", "/bucket/a", b"content").status == 200
    reload(daemon, {"auth": {"api_key_users": {"alice": [second, daemon.keys["alice"]]}}})
    assert RawS3(daemon, ("alice", second))("GET", "/").status == 200
    body, target = b"<Delete><Object><Key>a</Key></Object></Delete>", "/bucket?delete"
    with (
        start_request(alice, "PUT", "/bucket/a", b"other", alice.sign("PUT", "/bucket/a", b"other")) as upload,
        start_request(carol, "POST", target, body, carol.sign("POST", target, body)) as delete,
    ):
        reload(daemon, {"auth": {"api_key_users": {"alice": second}, "admins": []}})
        upload.send(b"er")
        assert error_of(upload.read_answer()) == UNKNOWN
        delete.send(body[-2:])
        assert error_of(delete.read_answer()) == (409, "OperationAborted")
    assert RawS3(daemon, ("alice", second))("GET", "/bucket/a").body == b"content"
