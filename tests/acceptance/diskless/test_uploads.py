"""tus on nodes without a disk. The imported tests are those of the tus suite that do not wait for a local file."""

import json
import os
import random
import signal
from contextlib import closing

import pytest

from callfs.client import Client
from tests import tiers
from tests.acceptance.test_crash import SIGKILLED, start_failing
from tests.acceptance.test_link_chunks import (  # noqa: F401
    test_a_repeated_last_request_stores_one_file,
    test_the_file_appears_at_the_end_and_replaces_nothing,
)
from tests.acceptance.test_uploads import (  # noqa: F401
    test_all_at_once,
    test_capabilities,
    test_chunked_creation,
    test_in_two_parts,
    test_joined,
    test_length_that_comes_later,
    test_length_with_the_last_part,
    test_locked,
    test_refused_at_the_beginning,
    test_refused_at_the_end,
    test_refused_on_the_way,
    test_unmodified_since,
    test_version_in_every_response,
    test_where_the_file_goes,
)
from tests.support.caller import Caller
from tests.support.cluster import running_cluster
from tests.support.s3_api import new_bucket, refused, s3_client
from tests.support.tus import BYTES, UPLOADS, VERSION, add, begun, create, look, offset_of
from tests.support.waiting import eventually

MIB = 1 << 20
CONTENT = random.Random("diskless").randbytes(8 * MIB)
PARTIAL = {"Upload-Concat": "partial"}


def listed(client, query=""):
    return {f"{UPLOADS}/{each['id']}": each for each in client.request("GET", UPLOADS + query).json()["uploads"]}


def start_patch(wire, client, url, offset, length):
    headers = {**client.authorization(), **BYTES, "Upload-Offset": str(offset), "Content-Length": str(length)}
    wire.send_request("PATCH", url, headers)


def test_traffic_equals_that_of_a_multipart_upload(bucket, alice, home):
    whole = os.urandom(tiers.sized(2, 8) * 8 * MIB)
    with bucket.recording() as traffic:
        url = begun(alice, len(whole), path=f"{home}/f")
        for offset in range(0, len(whole), 8 * MIB):
            assert add(alice, url, offset, whole[offset : offset + 8 * MIB]).status == 204
    assert traffic.content == (len(whole), len(whole))
    assert alice.content(f"{home}/f") == whole


def test_a_digest_of_the_whole_file_is_verified(alice, home):
    for digest in ({"Repr-Digest": f"sha-256=:{'A' * 43}=:"}, {"Content-MD5": "A" * 22 + "=="}):
        url = begun(alice, 5 * MIB, digest, path=f"{home}/f")
        assert add(alice, url, 0, CONTENT[: 5 * MIB]).status == 460
        assert (look(alice, url).status, alice.exists(f"{home}/f")) == (404, False)


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_an_interrupted_request_keeps_its_bytes(encrypted, is_taken_over):
    daemon, _ = encrypted  # it has no workers, and a request takes over only within its process
    alice, home = daemon.client(), f"/interrupted-{is_taken_over}"
    url = begun(alice, MIB, path=f"{home}/f")
    with alice.connect() as wire:
        start_patch(wire, alice, url, 0, MIB)
        wire.send(CONTENT[:1000])
        eventually(lambda: b"\ncallfs_open_uploads 1" in daemon.client("carol").request("GET", "/metrics").body)
        if is_taken_over:
            assert offset_of(alice, url) == 1000
            assert wire.read_answer("PATCH").refused(423, "RESOURCE_LOCKED")
    assert offset_of(alice, url) == 1000
    assert add(alice, url, 1000, CONTENT[1000:MIB]).status == 204
    assert alice.content(f"{home}/f") == CONTENT[:MIB]


@pytest.mark.full
def test_workers_serve_uploads_and_store_them_at_a_shutdown(own_bucket, start_daemon):
    node = start_daemon(own_bucket.settings() | {"server": {"workers": 2, "shutdown_timeout": "20s"}})
    client = node.client()
    url = begun(client, MIB, path="/f")
    node.signal(signal.SIGSTOP)  # a worker keeps serving its connection without the main process
    try:
        assert offset_of(client, url) == 0
    finally:
        node.signal(signal.SIGCONT)
    with client.connect() as wire:
        start_patch(wire, client, url, 0, MIB)
        wire.send(CONTENT[:1000])
        eventually(lambda: b"\ncallfs_open_uploads 1" in node.client("carol").request("GET", "/metrics").body)
        assert node.terminate(40) == 0
        assert wire.read_answer("PATCH").refused(423, "RESOURCE_LOCKED")
    assert offset_of(node.start().client(), url) == 1000


def test_listing_and_termination(daemon, alice, bob, carol):
    s3 = s3_client(daemon)
    name = new_bucket(s3)
    for remover in (alice, carol):
        url = create(alice, 10, body=b"01234", path=f"/{name}/k")["Location"]
        entry = listed(alice)[url]
        assert (entry["protocol"], entry["offset"], entry["length"], entry["path"]) == ("tus", 5, 10, f"/{name}/k")
        assert url in listed(carol, "?all=true")
        assert url not in listed(bob) | listed(carol)
        assert "Uploads" not in s3.list_multipart_uploads(Bucket=name)
        with refused(404, "NoSuchUpload"):
            s3.upload_part(Bucket=name, Key="k", UploadId=entry["id"], PartNumber=1, Body=b"x")
        assert [remover.request("DELETE", url, None, VERSION).status for _ in range(2)] == [204, 404]
        assert look(alice, url).status == 404
    assert look(alice, f"{UPLOADS}/{s3.create_multipart_upload(Bucket=name, Key='k')['UploadId']}").status == 404


def test_a_lost_part_ends_the_upload(bucket, alice, home):
    url = create(alice, 10, body=b"01234", path=f"{home}/f")["Location"]
    bucket.replace(bucket.blobs()[-1], b"wrong")
    assert add(alice, url, 5, b"56789").status == 404
    assert (look(alice, url).status, alice.exists(f"{home}/f")) == (404, False)


def test_parts_are_encrypted(encrypted):
    node, bucket = encrypted
    client = node.client()
    url = create(client, 6 * MIB, body=CONTENT[: 5 * MIB], path="/tus")["Location"]
    assert add(client, url, 5 * MIB, CONTENT[5 * MIB : 6 * MIB]).status == 204
    assert client.content("/tus") == CONTENT[: 6 * MIB]
    assert not any(CONTENT[:64] in bucket.read(key) for key in bucket.blobs())


@pytest.mark.full
@pytest.mark.parametrize("is_piped", [False, True])
def test_the_client(bucket, daemon, alice, home, tmp_path, monkeypatch, is_piped):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "f").write_bytes(whole := os.urandom(70 * MIB))
    with bucket.recording() as traffic, Client(daemon.origin, daemon.keys["alice"]) as client:
        if is_piped:
            client.write(f"{home}/f", iter([whole]))
        else:
            client.upload(tmp_path / "f", f"{home}/f")
    assert traffic.content == (len(whole), len(whole))  # a single request would fetch nothing
    assert alice.content(f"{home}/f") == whole


@pytest.mark.postgres
def test_an_upload_survives_replacing_every_node(own_bucket, tmp_path):
    with running_cluster(tmp_path, "postgres", settings=own_bucket.settings(), nodes=2) as cluster:
        first, second = cluster.clients()
        url = begun(first, len(CONTENT), path="/f")
        assert add(first, url, 0, CONTENT[:MIB]).status == 204
        assert add(second, url, MIB, CONTENT[MIB : 6 * MIB]).status == 204
        for node in cluster.nodes:
            node.kill()
        client = cluster.add_node().start().client()
        assert offset_of(client, url) == 6 * MIB
        assert add(client, url, 6 * MIB, CONTENT[6 * MIB :]).status == 204
        assert client.content("/f") == CONTENT


@pytest.mark.postgres
def test_concatenation_beside_a_node_with_a_disk(own_bucket, tmp_path):
    (tmp_path / "disk").mkdir()
    with running_cluster(tmp_path, "postgres", settings=own_bucket.settings(), nodes=1) as cluster:
        cluster.add_node({"backend": {"localfs_root_path": str(tmp_path / "disk")}}).start()
        clients = cluster.clients()
        for number, client in enumerate(clients):
            parts = [
                create(each, 1, PARTIAL, body)["Location"] for each, body in zip(clients, (b"a", b"b"), strict=True)
            ]
            assert [offset_of(client, url) for url in parts] == [1, 1]
            assert create(client, 0, {"Upload-Concat": "final;" + " ".join(parts)}, path=f"/{number}").status == 201
            assert client.content(f"/{number}") == b"ab"
            assert [look(client, url).status for url in parts] == [404, 404]


@pytest.mark.full
@pytest.mark.parametrize(("step", "offset"), [("write.before_command", 1000), ("write.after_command", 2000)])
def test_killed(own_bucket, start_daemon, step, offset):
    node = start_daemon(own_bucket.settings())
    url = create(node.client(), 2000, body=CONTENT[:1000], path="/f")["Location"]
    assert node.terminate() == 0
    start_failing(node, step)
    with node.client().connect() as wire:
        start_patch(wire, node.client(), url, 1000, 1000)
        wire.send(CONTENT[1000:2000])
        assert node.wait_ended() == SIGKILLED
    client = node.start().client()
    assert offset_of(client, url) == offset
    assert add(client, url, offset, CONTENT[offset:2000]).status == 204
    assert client.content("/f") == CONTENT[:2000]


@pytest.mark.full
def test_an_idle_upload_expires(own_bucket, start_daemon):
    node = start_daemon(own_bucket.settings(garbage_delay="1s") | {"server": {"upload_expiry": "2s"}})
    client = node.client()
    urls = [create(client, 10, headers, b"01234", path="/f")["Location"] for headers in ({}, PARTIAL)]
    eventually(lambda: not own_bucket.blobs(), within_seconds=130)
    assert [look(client, url).status for url in urls] == [404, 404]


@pytest.fixture
def limited(daemon, carol):
    """A new user with a quota of 10,000 bytes and three files, and the path of their directory."""
    name = f"user-{os.urandom(4).hex()}"
    order = {"user": name, "is_restricted": False, "quota": {"bytes": 10_000, "files": 3}}
    assert carol.request("POST", "/v1/users", json.dumps(order).encode()).status == 201
    key = carol.request("POST", "/v1/keys", json.dumps({"user": name}).encode()).json()["key"]
    with closing(Caller(daemon, name, key)) as client:
        yield client, client.made(f"/{name}")


def test_unfinished_uploads_count_once_against_a_quota(limited):
    client, top = limited
    first = create(client, 6000, body=bytes(5000), path=f"{top}/a")["Location"]
    assert create(client, 4001, path=f"{top}/b").code == "QUOTA_EXCEEDED"
    assert create(client, 4000, body=bytes(4000), path=f"{top}/b").status == 201
    deferred = begun(client, None, path=f"{top}/c")
    assert add(client, first, 5000, bytes(1000)).status == 204
    assert add(client, deferred, 0, [b"x"]).code == "QUOTA_EXCEEDED"
    assert offset_of(client, deferred) == 0


def test_concatenating_and_replacing_need_no_extra_quota(limited):
    client, top = limited
    parts = " ".join(create(client, 4500, PARTIAL, bytes(4500))["Location"] for _ in range(2))
    assert create(client, 0, {"Upload-Concat": f"final;{parts} {parts}"}, path=f"{top}/f").code == "QUOTA_EXCEEDED"
    assert create(client, 0, {"Upload-Concat": f"final;{parts}"}, path=f"{top}/f").status == 201
    assert create(client, 9000, body=CONTENT[:9000], path=f"{top}/f", overwrite="true").status == 201


def test_the_quota_of_a_directory(daemon, alice, home):
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(home, quota={"bytes": 10})
    assert create(alice, 6, body=bytes(5), path=f"{home}/a").status == 201
    assert create(alice, 5, path=f"{home}/b").code == "QUOTA_EXCEEDED"
    assert add(alice, begun(alice, None, path=f"{home}/b"), 0, [bytes(6)]).code == "QUOTA_EXCEEDED"
