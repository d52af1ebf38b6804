"""A small file has the right CRC however it was written, and no client sees that attribute."""

import hashlib
import json
import os
import sqlite3
import zlib
from contextlib import closing

import pytest

from callfs.client import Client
from tests.acceptance.importing.conftest import importing, write_tree
from tests.acceptance.s3_api.test_multipart import Upload
from tests.support import tus
from tests.support.encryption import enable
from tests.support.s3_api import RawS3, s3_client, s3_settings
from tests.support.sftp import connect, sftp_settings

pytestmark = pytest.mark.slow
DATA = os.urandom(100_000)
CRC = f"{zlib.crc32(DATA + hashlib.sha256(DATA).digest()):08x}"


def write_in_every_way(node, source):
    client, s3 = node.client(), s3_client(node)
    client.stored("/top/rest", DATA)
    client.put("/top/chunked", iter([DATA[:100], DATA[100:]]))
    client.put("/top/copy", b"", "copy_from=/top/rest")
    client.request("PUT", "/dav/top/webdav", DATA)
    tus.add(client, tus.begun(client, len(DATA), path="/top/tus"), 0, DATA)
    s3.put_object(Bucket="top", Key="object", Body=DATA)
    s3.copy_object(Bucket="top", Key="object-copy", CopySource="top/object")
    Upload.begin(s3, "top", "multipart").add(DATA).complete()
    with closing(connect(node)) as session:
        session.write_file("/top/sftp", DATA[:50_000])
        session.write_file("/top/sftp", DATA[50_000:], "ab")
    write_tree(source, {"imported": DATA})
    importing(node, "--owner", "alice", source, "/top")
    with Client(node.origin, node.keys["alice"]) as files:
        version = files.remove(client.stored("/top/restored", DATA)).version
        files.write("/top/restored", DATA[::-1])
        files.restore("/top/restored", version, overwrite=True)


@pytest.mark.full_if(is_encrypted=True)
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_every_front_end_stores_it(start_daemon, tmp_path, is_encrypted):
    node = start_daemon(s3_settings(sftp_settings()))
    with Client(node.origin, node.keys["carol"]) as admin:
        admin.set_policy("/", history={"keep": 3600})
    if is_encrypted:
        enable(tmp_path / "keys", node)
    write_in_every_way(node, tmp_path / "source")
    client = node.client()
    listing = client.request("GET", "/v1/directories/top?details=true")
    with closing(sqlite3.connect(node.database)) as database:
        headers = dict(database.execute("SELECT name, headers FROM inodes"))
    assert [json.loads(headers[each["name"]])[":crc"] for each in listing.json()["items"]] == [CRC] * 11
    properties = client.request("PROPFIND", "/dav/top", None, {"Depth": "1"})
    for answer in (listing, properties, client.get("/top/rest"), RawS3(node)("GET", "/top/rest")):
        assert answer.status < 300
        assert CRC not in f"{answer.headers} {answer.body}"
