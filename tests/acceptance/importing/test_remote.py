"""Imports from S3 and from other CallFS servers."""

import os
from datetime import datetime

import pytest

from tests.acceptance.importing.conftest import LARGE, client_of, hooked, importing, remote_files
from tests.cli.test_fsck_bucket import Bucket
from tests.support import go_server as go
from tests.support.s3 import end_shared_servers, shared_server
from tests.support.s3_api import s3_endpoint, s3_settings

pytestmark = pytest.mark.slow

GO_KEY = {"CALLFS_IMPORT_API_KEY": go.KEY}
CORRUPTED_DOWNLOADS = """
from callfs.client.connections import Response
readinto = Response.readinto
def corrupt(self, buffer):
    count = readinto(self, buffer)
    if self.headers.get("X-CallFS-Type") == "file":
        buffer[0] ^= 1
    return count
Response.readinto = corrupt"""


def test_the_go_server(node, admin, top):
    deep = {"/".join("d" * depth): None for depth in range(1, 106)}
    files = {
        "d/a b%.txt": b"hello",
        "large": os.urandom(LARGE),
        "/".join("d" * 105) + "/f": b"deep",
        "closed/f": b"",
    }
    attributes = {"closed": {"mode": "0700", "owner": "bob"}, "large": {"mode": "0664"}}
    with go.go_server(deep | files | {"closed": None, "hollow": None}, attributes) as server:
        done = importing(node, server.url, top, **GO_KEY)
        assert done.stderr.endswith("belong to root: api-user-0\n")
        assert "user add" not in done.stderr
        assert {name: admin.read(f"{top}/{name}") for name in files} == files
        text, closed = admin.stat(f"{top}/d/a b%.txt"), admin.stat(f"{top}/closed")
        assert (text.owner, text.content_type) == ("root", "text/plain")
        assert text.mtime == closed.mtime == datetime.fromisoformat(go.MTIME)
        assert (closed.owner, closed.mode, admin.stat(f"{top}/large").mode) == ("bob", 0o700, 0o664)
        server.files["large"] = b"replaced"
        assert importing(node, server.url, top, **GO_KEY).stdout.endswith(
            f"1 file (8 B) to {top}; 1 replaced; 3 unchanged.\n"
        )
        importing(node, f"{server.url}/v1/files/closed/f", f"{top}/single", **GO_KEY)
        assert admin.stat(f"{top}/single").is_private, "its directory in the source is private"


def test_names_on_the_go_server(node, admin, top):
    files = {"a+b/+,=:@&$; ?#%2B": b"1", "docs/lower": b"2", "Docs/upper": b"3", "docs/f": b"4", "Docs/f": b"55"}
    with go.go_server(files | dict.fromkeys(("a+b", "docs", "Docs"))) as server:
        importing(node, server.url, top, **GO_KEY)
    assert remote_files(admin, top) == files


def test_items_of_other_directories(node, admin, top):
    listed = {"[a]_%/like": {"path": "/[A]-bc/like"}, "[a]_%/odd": {"path": "/elsewhere/odd"}}
    with go.go_server(dict.fromkeys(listed, b"") | {"[a]_%": None}, listed) as server:
        done = importing(node, server.url, top, status=1, **GO_KEY)
    assert ("/elsewhere/odd" in done.stderr, "1 error" in done.stdout, remote_files(admin, top)) == (True, True, {})


def test_owners_on_the_go_server(start_daemon):
    daemon = start_daemon({"auth": {"api_keys": ["the-first-key-of-the-old-server"]}})
    owners = {"d": "Build Bot", "d/known": "api-user-0", "d/reserved": "api-user-1", "d/new": "dana"}
    attributes = {path: {"owner": owner} for path, owner in owners.items()}
    with go.go_server(dict.fromkeys(owners, b"") | {"d": None}, attributes) as server, client_of(daemon) as client:
        done = importing(daemon, server.url, daemon.client("alice").made("/in"), **GO_KEY)
        assert [client.stat(f"/in/{path}").owner for path in owners] == ["alice", "api-user-0", "alice", "dana"]
    assert "belong to alice: Build Bot, api-user-1\n" in done.stderr
    assert "`callfs user add --reuse-name`: dana\n" in done.stderr


def test_a_faulty_server(node, admin, top):
    files = dict.fromkeys(("good", "cut", "grown", "escape", "odd", "device"), b"content")
    attributes = {
        "grown": {"size": 3},
        "escape": {"name": "../x"},
        "odd": {"mode": "rw"},
        "device": {"type": "pipe"},
    }
    with go.go_server(files, attributes) as server:
        server.truncated, server.limited_once = {"cut"}, ["good"]
        done = importing(node, "--owner", "alice", server.url, top, status=1, **GO_KEY)
        assert len(done.stderr.splitlines()) == 5
        assert "raise its write_timeout" in done.stderr
        assert remote_files(admin, top) == {"good": b"content"}
        assert "rejects the API key" in importing(node, server.url, top, status=4, CALLFS_IMPORT_API_KEY="x").stderr
        assert "does not exist" in importing(node, f"{server.url}/missing", top, status=3, **GO_KEY).stderr


def test_a_current_server(node, admin, start_daemon, top):
    old = start_daemon(secure=True)
    alice = old.client("alice")
    headers = {"Content-Type": "x/y", "X-CallFS-Tags": "k=v", "X-CallFS-Meta-A": "b", "Cache-Control": "max-age=5"}
    assert alice.put("/d/tagged", b"1", headers=headers).status == 201
    alice.stored("/d/large", content := os.urandom(LARGE))
    key, trusting = {"CALLFS_IMPORT_API_KEY": old.keys["carol"]}, ("--ca-file", old.cert_path)
    assert "--ca-file" in importing(node, old.origin, top, status=1, **key).stderr
    corrupting = hooked(CORRUPTED_DOWNLOADS)
    done = importing(node, *trusting, f"{old.origin}/d", top, status=1, program=corrupting, **key)
    assert (done.stderr.count("checksum"), remote_files(admin, top)) == (2, {})
    paging = hooked("import callfs.client.base; callfs.client.base.PAGE_ENTRIES = 1")
    importing(node, *trusting, f"{old.origin}/d", top, program=paging, **key)
    assert remote_files(admin, top) == {"tagged": b"1", "large": content}
    entry = admin.stat(f"{top}/tagged")
    assert (entry.owner, entry.content_type, entry.tags, entry.metadata) == ("alice", "x/y", {"k": "v"}, {"a": "b"})
    assert node.client().get(f"{top}/tagged")["Cache-Control"] == "max-age=5"
    alice.stored("/d/+,=:@&$;/+,=:@&$;", b"2")
    assert "2 unchanged" in importing(node, *trusting, f"{old.origin}/d", top, **key).stdout
    assert admin.read(f"{top}/+,=:@&$;/+,=:@&$;") == b"2"
    assert alice.put("/d/tagged", b"1", headers={"Content-Type": "x/z", "X-CallFS-Tags": "k=w"}).status == 200
    assert "1 updated; 2 unchanged" in importing(node, *trusting, f"{old.origin}/d", top, **key).stdout
    entry = admin.stat(f"{top}/tagged")
    assert (entry.content_type, entry.tags, entry.metadata) == ("x/z", {"k": "w"}, {})


def test_a_private_directory_that_merges_into_a_share_is_reported(node, admin, start_daemon, top):
    old = start_daemon()
    with client_of(old) as carol:
        carol.mkdir("/d", private=True)
        carol.write("/d/f", b"1")
    admin.create_share(f"{top}/team", {"user:bob": "read"})
    done = importing(node, f"{old.origin}/d", f"{top}/team", CALLFS_IMPORT_API_KEY=old.keys["carol"])
    assert f"user:bob can read the new entries in {top}/team" in done.stderr


def test_the_node_is_not_imported_into_itself(start_daemon):
    daemon = start_daemon(s3_settings())
    key = {"CALLFS_IMPORT_API_KEY": daemon.keys["carol"]}
    assert "into itself" in importing(daemon, f"http://localhost:{daemon.port}", "/copy", status=2, **key).stderr
    aws = {"AWS_ENDPOINT_URL": s3_endpoint(daemon), "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
    assert "into itself" in importing(daemon, "s3://bucket", "/bucket/copy", status=2, **aws).stderr


@pytest.fixture(scope="module")
def s3(needs_moto):
    yield shared_server(own=True)
    end_shared_servers()


def test_a_bucket(node, admin, s3, top):
    aws = {
        "AWS_ENDPOINT_URL": s3.endpoint,
        "AWS_ACCESS_KEY_ID": s3.access_key,
        "AWS_SECRET_ACCESS_KEY": s3.secret_key,
    }
    client, large = s3.client(), os.urandom(LARGE)

    def put(key, body=b"1", **options):
        client.put_object(Bucket=s3.bucket, Key=key, Body=body, **options)

    put("old/a b+c.bin", ContentType="x/y", Metadata={"Camera": "z9"}, Tagging="k=v", ContentEncoding="gzip")
    put("old/d/large.png", large)
    put("old/hollow/", b"")
    put("older/not below the prefix")
    url = f"s3://{s3.bucket}/old"
    importing(node, url, top, **aws)
    entry = admin.stat(f"{top}/a b+c.bin")
    assert (entry.content_type, entry.metadata, entry.tags) == ("x/y", {"camera": "z9"}, {"k": "v"})
    assert entry.mtime == client.head_object(Bucket=s3.bucket, Key="old/a b+c.bin")["LastModified"]
    assert admin.stat(f"{top}/d/large.png").content_type == "image/png"
    assert admin.stat(f"{top}/hollow").is_directory
    for key in ("old/x//y", "old/d", "old/back\\slash"):
        put(key)
    put("old/many", Metadata={f"key{number}": "v" for number in range(40)})
    done = importing(node, url, top, status=1, **aws)
    assert ("2 unchanged; 4 errors" in done.stdout, "imported without its metadata" in done.stderr) == (True, True)
    assert remote_files(admin, top) == {"a b+c.bin": b"1", "d/large.png": large, "many": b"1"}
    assert "imported without its metadata" in importing(node, url, top, status=1, **aws).stderr
    importing(node, f"{url}/d/large.png", f"{top}/single", **aws)
    assert admin.read(f"{top}/single") == large
    assert "has no objects" in importing(node, f"{url}/missing", top, status=3, **aws).stderr
    assert "NoSuchBucket" in importing(node, "s3://missing", top, status=3, **aws).stderr


def test_the_bucket_of_the_node(start_daemon, s3):
    daemon = start_daemon(Bucket("own/store/").settings())
    s3.client().put_object(Bucket=s3.bucket, Key="own/stored/f", Body=b"1")
    alias = {"AWS_ENDPOINT_URL": s3.endpoint.replace("127.0.0.1", "localhost"), "AWS_ACCESS_KEY_ID": s3.access_key}
    for prefix in ("", "own", "own/store", "own/store/blobs"):
        environment = alias | {"AWS_SECRET_ACCESS_KEY": s3.secret_key} if prefix == "own" else {}
        assert "overlaps" in importing(daemon, f"s3://{s3.bucket}/{prefix}", "/d", status=2, **environment).stderr
    importing(daemon, f"s3://{s3.bucket}/own/stored", "/d")
    with client_of(daemon) as client:
        assert remote_files(client, "/d") == {"f": b"1"}
