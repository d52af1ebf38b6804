"""The read cache of nodes without a disk."""

import io
import json
import os
import random
import shutil
import zipfile
from contextlib import closing, suppress
from functools import partial

import pytest
import yaml

from callfs.backends.read_cache.files import BLOCK_BYTES, Block, BlockFiles, file_name
from callfs.client import Client
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support import http
from tests.support.cluster import Cluster, at_once, metadata_server
from tests.support.daemon import merged
from tests.support.diskless import RecordedBucket
from tests.support.encryption import enable, holds
from tests.support.images import photo
from tests.support.manual import block
from tests.support.s3_api import new_bucket, s3_client, s3_settings
from tests.support.sftp import connect, sftp_settings
from tests.support.stalled_uploads import metric
from tests.support.tiering import run
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.timeout(120)]
KIB, MIB = 1 << 10, 1 << 20
SIZES = (100 * KIB, 2 * MIB + 100)


def cached_files(node):
    return [each for each in (node.folder / "cache").glob("*/*/*") if each.is_file()]


def cached_contents(node):
    """Return the content of each file. The node may delete a damaged one after it is listed."""
    contents = {}
    for file in cached_files(node):
        with suppress(FileNotFoundError):
            contents[file] = file.read_bytes()
    return contents


def cached_bytes(node):
    return b"".join(cached_contents(node).values())


def wait_until_cached(node, content):
    eventually(lambda: content[-32:] in cached_bytes(node), what="the last block")


def with_cache(settings):
    """Add the manual's settings. The relative path is in the node's folder."""
    manual = yaml.safe_load(block("bucket", "s3_cache_path"))
    return merged(merged(settings, manual), {"backend": {"s3_cache_path": "cache"}})


def fetched(traffic):
    return [each for each in traffic if each.method == "GET"]


@pytest.fixture(scope="module")
def cached(needs_moto, tmp_path_factory):
    with closing(RecordedBucket()) as made:
        settings = with_cache(s3_settings(made.settings() | sftp_settings()))
        with closing(DaemonShare(lambda: tmp_path_factory.mktemp("cached"), settings, workers=2)) as share:
            yield share, made


@pytest.fixture
def daemon(cached, request):
    shown_on_failure(request, cached[0].daemon())
    return cached[0].daemon()


@pytest.fixture
def bucket(cached):
    return cached[1]


def test_every_front_end_reads_through_it(daemon, bucket, alice, nobody):
    s3, content = s3_client(daemon), os.urandom(MIB + 100)
    key = {"Bucket": (name := new_bucket(s3)), "Key": "k"}
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    version, path = s3.put_object(**key, Body=content)["VersionId"], f"/{name}/k"
    order = json.dumps({"path": path, "expiry_seconds": 600, "max_uses": 5}).encode()
    link = alice.request("POST", "/v1/links/generate", order).json()["token"]
    assert content[-32:] not in cached_bytes(daemon)
    assert alice.content(path) == content
    wait_until_cached(daemon, content)
    hits = metric(daemon, "callfs_s3_cache_hits_total")
    with bucket.recording() as traffic, connect(daemon) as sftp:
        assert s3.get_object(**key, Range="bytes=300000-300009")["Body"].read() == content[300_000:300_010]
        assert s3.get_object(**key, VersionId=version)["Body"].read() == content
        assert alice.request("GET", f"/dav{path}").body == content
        assert nobody.request("GET", f"/download/{link}").body == content
        archive = zipfile.ZipFile(io.BytesIO(alice.get(f"/{name}", "archive=zip").body))
        assert archive.read(f"{name}/k") == content
        with sftp.open(path) as file:
            assert file.read(10) == content[:10]
    assert fetched(traffic) == []
    assert metric(daemon, "callfs_s3_cache_hits_total") > hits
    assert metric(daemon, "callfs_s3_cache_misses_total")
    assert metric(daemon, "callfs_s3_cache_size_bytes")


def test_permissions_are_checked_for_cached_content(daemon, alice, bob, nobody, home):
    path = alice.stored(f"{home}/file", content := os.urandom(SIZES[0]))
    assert bob.content(path) == content
    wait_until_cached(daemon, content)
    daemon.cache_database()
    short_reads = metric(daemon, "callfs_http_short_reads_total")
    eventually(
        lambda: bob.content(path) == content and metric(daemon, "callfs_http_short_reads_total") > short_reads,
        what="a read on the short path",
    )
    assert alice.patch(path, mode="0600").status == 200
    assert (bob.get(path).status, nobody.get(path).status) == (403, 401)


def test_concurrent_downloads_fetch_a_file_once_per_process(daemon, bucket, alice, home):
    path = alice.stored(f"{home}/video", content := os.urandom(4 * MIB))
    clients = [alice.twin() for _ in range(10)]
    with bucket.recording() as traffic:
        assert at_once([partial(each.content, path) for each in clients]) == [content] * 10
    for client in clients:
        client.close()
    assert len(content) <= traffic.content[1] <= 2 * len(content)


def test_damage_in_the_cache_is_not_damage_of_the_file(daemon, bucket, alice, home):
    files = {alice.stored(f"{home}/{size}", content := os.urandom(size)): content for size in SIZES}
    for damage in (lambda data: data[:50] + bytes([data[50] ^ 1]) + data[51:], lambda data: data[:20]):
        for path, content in files.items():
            assert alice.content(path) == content
            wait_until_cached(daemon, content)
        for file, data in cached_contents(daemon).items():
            file.write_bytes(damage(data) if len(data) > 50 else b"x" * 12)
        assert {path: alice.content(path) for path in files} == files
    eventually(lambda: "s3_cache_failed" in daemon.log_text(), what="the warning")
    events = [event.get("event") for event in daemon.events()]
    assert (events.count("s3_cache_failed"), events.count("blob_checksum_mismatch")) == (1, 0)
    shutil.rmtree(daemon.folder / "cache", ignore_errors=True)
    assert {path: alice.content(path) for path in files} == files


def forge(node, blob_id, change):
    """Change a cached block together with its checksum, as if the bucket had once sent it like that."""
    files = BlockFiles(node.folder / "cache")
    index = 0 if (first := files.read(blob_id, 0)).object_size <= BLOCK_BYTES else 5
    block = files.read(blob_id, index) if index else first
    files.write(file_name(blob_id, index), [(blob_id, index, change(block))])


def with_flipped_bit(block):
    return Block(block.data[:-1] + bytes([block.data[-1] ^ 1]), block.object_size)


@pytest.mark.parametrize(
    ("size", "change"),
    [(SIZES[0], with_flipped_bit), (SIZES[1], with_flipped_bit), (SIZES[0], lambda _: Block(b"short", 5))],
    ids=["small", "large", "size"],
)
def test_a_bad_response_that_was_cached_is_fetched_again(daemon, bucket, alice, home, size, change):
    path = alice.stored(f"{home}/file", content := os.urandom(size))
    assert alice.content(path) == content
    wait_until_cached(daemon, content)
    forge(daemon, bucket.blobs()[-1].rpartition("/")[2], change)
    with bucket.recording() as traffic:
        assert alice.content(path) == content
    assert fetched(traffic)
    assert "critical" not in {event["level"] for event in daemon.events()}


def without_sidecar(client, bucket, path):
    """Store a file as early versions did. Return its key, its content, and that content with damage."""
    client.stored(path, content := os.urandom(SIZES[1]))
    key = bucket.blobs()[-1]
    bucket.replace(key.replace("/blobs/", "/sums/"), None)
    return key, content, content[:300_000] + os.urandom(32) + content[300_032:]


def test_a_bad_range_of_a_blob_without_a_sidecar_is_never_sent(start_daemon, own_bucket):
    node, selected = start_daemon(with_cache(own_bucket.settings())), {"Range": "bytes=300000-300031"}
    with closing(node.client()) as client:
        key, content, damaged = without_sidecar(client, own_bucket, "/file")
        own_bucket.replace(key, damaged)
        client.get("/file", headers=selected).refused(503, "CONTENT_LOST")
        own_bucket.replace(key, content)

        def is_served():
            run(node, "redundancy scrub")
            return client.get("/file", headers=selected).body == content[300_000:300_032]

        eventually(is_served, within_seconds=60, what="the intact range")
        assert damaged[300_000:300_032] not in cached_bytes(node)


def test_it_is_neither_a_copy_nor_a_source_of_damage(start_daemon, own_bucket):
    node = start_daemon(with_cache(own_bucket.settings()))
    with closing(node.client()) as client:
        path = client.stored("/damaged", content := os.urandom(SIZES[1]))
        (key,) = own_bucket.blobs()
        own_bucket.replace(key, bytes(8) + content[8:])
        assert client.get(path).refused(503, "CONTENT_LOST")
        own_bucket.replace(key, content)
        run(node, "redundancy scrub")
        eventually(lambda: client.get(path).body == content, within_seconds=60, what="the cleared mark")
        wait_until_cached(node, content)

        key, _, damaged = without_sidecar(client, own_bucket, "/old")
        own_bucket.replace(key, damaged)
        client.get("/old").refused(503, "CONTENT_LOST")
        client.get("/old", headers={"Range": "bytes=0-9"}).refused(503, "CONTENT_LOST")

        path = client.stored("/lost", content := os.urandom(SIZES[0]))
        assert client.content(path) == content
        wait_until_cached(node, content)
        own_bucket.replace(own_bucket.blobs()[-1], None)
        assert "/lost" in node.fsck().stdout
        run(node, "redundancy scrub")
        eventually(lambda: client.get(path).status == 503, within_seconds=60, what="the report of the loss")


def test_with_encryption_it_has_only_ciphertext(start_daemon, own_bucket, tmp_path):
    node, chosen = start_daemon(with_cache(own_bucket.settings())), random.Random(0)
    with closing(node.client()) as client:
        old = client.stored("/old", plain := chosen.randbytes(SIZES[0]))
        assert client.content(old) == plain
        wait_until_cached(node, plain)
        enable(tmp_path / "keys", node)
        assert cached_files(node) == []
        files = {client.stored(f"/{size}", content := chosen.randbytes(size)): content for size in SIZES}
        assert {path: client.content(path) for path in files} == files
        for stored in own_bucket.contents()[-2:]:
            wait_until_cached(node, stored)
        with own_bucket.recording() as traffic:
            assert {path: client.content(path) for path in files} == files
            ranged = client.get(f"/{SIZES[1]}", headers={"Range": "bytes=1048570-1048579"})
        assert (ranged.body, fetched(traffic)) == (files[f"/{SIZES[1]}"][1048570:1048580], [])
        assert not any(holds(cached_bytes(node), content[:32]) for content in (plain, *files.values()))
        for key, (path, content) in zip(own_bucket.blobs()[-2:], files.items(), strict=True):
            forge(node, key.rpartition("/")[2], with_flipped_bit)
            assert client.content(path) == content
    with Client(node.origin, node.keys["alice"]) as client, own_bucket.recording() as traffic:
        client.copy(f"/{SIZES[0]}", "/copy")  # encrypted content is streamed, and comes from the bucket
    assert fetched(traffic)


@pytest.mark.postgres
def test_a_gallery_on_two_nodes_is_fetched_once_and_erased_on_both(tmp_path, own_bucket):
    pictures = {f"/customer/album/{number}.jpg": photo(number, (800, 600)) for number in range(4)}
    pictures["/customer/album/video.mp4"] = os.urandom(SIZES[1])

    def view(node):
        with closing(http.Client(node.address, node.keys["alice"])) as client:
            assert {path: client.content(path) for path in pictures} == pictures
            assert {client.get(path, "thumbnail=160").status for path in list(pictures)[:-1]} == {200}

    with closing(metadata_server("postgres")) as server:
        server.start()
        with closing(Cluster(tmp_path, server, with_cache(own_bucket.settings()), nodes=2)) as cluster:
            cluster.start()
            first, second = cluster.nodes
            with Client(first.origin, first.keys["alice"]) as client:
                for path, content in {**pictures, "/other": (other := os.urandom(SIZES[0]))}.items():
                    client.write(path, content)
                assert client.read("/other") == other
            for node in cluster.nodes:
                view(node)
            second.restart()  # it loses its thumbnails
            with own_bucket.recording() as traffic:
                for node in cluster.nodes:
                    view(node)
            assert fetched(traffic) == []

            with Client(first.origin, first.keys["carol"]) as client:
                assert [each.kind for each in client.erase("/customer").pending] == ["delay"]
            assert (len(cached_files(first)), cached_files(second)) == (1, [])
            assert other[-32:] in cached_bytes(first)

            check_erasure_while_stopped(first, second)


def check_erasure_while_stopped(running, stopped):
    def erase_while_stopped(path):
        with closing(stopped.client()) as client:
            client.stored(path, content := os.urandom(SIZES[0]))
            assert client.content(path) == content
        wait_until_cached(stopped, content)
        assert stopped.terminate() == 0
        assert content[-32:] in cached_bytes(stopped)
        return pending_nodes(path)

    def pending_nodes(path):
        with Client(running.origin, running.keys["carol"]) as client:
            return [each.description for each in client.erase(path).pending if each.kind == "node"]

    assert erase_while_stopped("/returns")
    stopped.start()
    assert (cached_files(stopped), pending_nodes("/returns")) == ([], [])

    [advice] = erase_while_stopped("/leaves")
    run(running, advice.split("'")[1])
    assert pending_nodes("/leaves") == []


def test_a_directory_with_other_content_is_refused(start_daemon, own_bucket):
    node = start_daemon(with_cache(own_bucket.settings()), start=False)
    (node.folder / "cache").mkdir()
    (node.folder / "cache" / "holiday.jpg").write_bytes(b"mine")
    status, log = node.refuses_to_start()
    assert (status, os.listdir(node.folder / "cache")) == (1, ["holiday.jpg"])
    assert "has other content, such as 'holiday.jpg'; choose an empty directory for backend.s3_cache_path" in log
