"""A download whose client pauses gives up its memory, and later finishes with the content that it began with."""

import contextlib
import io
import random
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support import encryption
from tests.support.cluster import running_cluster
from tests.support.daemon import merged
from tests.support.full_node import SMALL_NODE, begin, full, gauge, wait_for_gauge
from tests.support.http2 import HTTP2Wire
from tests.support.procfs import memory_bytes, open_files
from tests.support.waiting import eventually, stays
from tests.support.websocket import WebSocket, websocket_target

pytestmark = pytest.mark.slow

SUSPENDED = "callfs_suspended_downloads"
VIDEO = random.Random(0).randbytes(6_000_000)
VIEWERS = 80
"""More than the node admits at once."""
FEW_VIEWERS = 32
"""Enough to make memory short, so that some are suspended and have to open their source again."""


@contextlib.contextmanager
def paused(node, target="/v1/files/video", count=VIEWERS, headers=None):
    """Yield the connections and response heads of viewers who do not read."""
    with contextlib.ExitStack() as stack:
        client = node.client(timeout_seconds=60)
        wires = [
            stack.enter_context(begin(client, "GET", target, headers, receive_buffer_bytes=65536))
            for _ in range(count)
        ]
        viewers = [(wire, wire.read_head()) for wire in wires]
        assert {head.status for _, head in viewers} <= {200, 206}
        yield viewers


def bodies(viewers):
    with ThreadPoolExecutor(len(viewers)) as threads:
        return set(threads.map(lambda viewer: viewer[0].read_body(viewer[1]), viewers))


def check_bodies(viewers):
    """Read all bodies at once. They are compared as they arrive, because keeping them would take 500 MB."""

    def check(wire, head):
        offset = 0
        assert int(head["Content-Length"]) == len(VIDEO)
        while offset < len(VIDEO):
            piece = wire.read_some(min(len(VIDEO) - offset, 1 << 18))
            is_expected = bool(piece) and VIDEO.startswith(piece, offset)
            assert is_expected, f"the body ends or differs after {offset} bytes"
            offset += len(piece)

    with ThreadPoolExecutor(len(viewers)) as threads:
        list(threads.map(check, *zip(*viewers, strict=True)))


def wait_until_suspended(node, count):
    """Wait for all downloads but those that fit into a quarter of the memory, where it is no longer short."""
    eventually(lambda: gauge(node, SUSPENDED) >= count - 16, within_seconds=30, what="suspended downloads")


def watch_while_replaced(node, writer=None, count=FEW_VIEWERS):
    with contextlib.closing((writer or node).client()) as alice, paused(node, count=count) as viewers:
        wait_until_suspended(node, count)
        with contextlib.closing(node.client()) as another:
            assert another.get("/video").body == VIDEO
        assert alice.put("/video", b"newer").status == 200
        assert alice.delete("/video", "permanent=true").status == 204
        check_bodies(viewers)
    wait_for_gauge(node, SUSPENDED, 0)


def store(node, query=""):
    with contextlib.closing(node.client()) as alice:
        assert alice.put("/video", VIDEO, query).status == 201


@pytest.mark.parametrize("secure", [False, True])
def test_a_local_file(start_daemon, secure):
    node = start_daemon(SMALL_NODE, secure=secure)
    store(node)
    watch_while_replaced(node, count=VIEWERS)


def test_shards(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"erasure": {"enabled": True}}))
    store(node, "erasure=true")
    watch_while_replaced(node)


@pytest.mark.moto
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_an_object_in_a_bucket(start_daemon, new_bucket, tmp_path, is_encrypted):
    node = start_daemon(merged(SMALL_NODE, new_bucket().settings()))
    if is_encrypted:
        encryption.enable(tmp_path / "keys", node)
    store(node)
    watch_while_replaced(node)


@pytest.mark.redis
@pytest.mark.parametrize("delay", ["1h", "0s"])
def test_a_file_on_another_node(tmp_path, delay):
    settings = merged(SMALL_NODE, {"backend": {"garbage_delay": delay}})
    with running_cluster(tmp_path, "redis", settings=settings, nodes=2) as cluster:
        holder, front = cluster.nodes
        front.write_config({"auth": holder.settings["auth"]})
        front.restart()
        holder.keep_single_copies()
        store(holder)
        watch_while_replaced(front, holder)
        store(holder)
        with full(front), contextlib.ExitStack() as stack:
            for _ in range(10):
                stack.enter_context(begin(front.client(), "GET", "/v1/files/video"))
            wait_for_gauge(front, "callfs_waiting_transfers", 10)
            eventually(lambda: not open_blobs(holder), what="a holder without open files")


def open_blobs(node):
    return [path for path in open_files(node.pid) if path.startswith(str(node.root / "blobs"))]


def test_content_that_could_be_deleted_stays_open(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"erasure": {"enabled": True}, "backend": {"garbage_delay": "0s"}}))
    store(node, "erasure=true")
    with contextlib.closing(node.client()) as alice, paused(node, count=10) as viewers:
        assert stays(lambda: gauge(node, SUSPENDED) == 0, for_seconds=2)
        assert alice.delete("/video", "permanent=true").status == 204
        eventually(lambda: all(path.endswith("(deleted)") for path in open_blobs(node)), what="deleted shards")
        check_bodies(viewers)


def test_a_download_resumes_although_uploads_have_taken_its_memory(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"limits": {"queue_timeout": "1s"}}))
    store(node)
    with paused(node, count=40) as viewers:
        wait_until_suspended(node, 40)
        with full(node):
            check_bodies(viewers)


def test_the_write_timeout_ends_a_suspended_download(start_daemon):
    node = start_daemon(merged(SMALL_NODE, {"server": {"write_timeout": 1}}))
    store(node)
    with paused(node, count=40):
        eventually(lambda: gauge(node, SUSPENDED), what="a suspension")
        wait_for_gauge(node, "callfs_http_requests_in_progress", 1)
        assert (gauge(node, SUSPENDED), open_blobs(node)) == (0, [])


def test_several_ranges(start_daemon):
    node = start_daemon(SMALL_NODE, secure=True)
    store(node)
    with paused(node, count=FEW_VIEWERS, headers={"Range": "bytes=7-2999999,3000007-"}) as viewers:
        wait_until_suspended(node, FEW_VIEWERS)
        for wire, head in viewers:
            body = wire.read_body(head)
            assert VIDEO[7:3_000_000] + b"\r\n" in body
            assert VIDEO[3_000_007:] + b"\r\n" in body


def test_archives(start_daemon):
    node = start_daemon(SMALL_NODE, secure=True)
    store(node)
    with paused(node, "/v1/files/?archive=zip", count=16) as viewers:
        (body,) = bodies(viewers)
    assert zipfile.ZipFile(io.BytesIO(body)).read("video") == VIDEO


def test_http2_and_websockets(start_daemon):
    node = start_daemon(SMALL_NODE, secure=True)
    store(node)
    client, target = node.client(), websocket_target("/video", "mode=download")
    with HTTP2Wire(node.address, node.trust()) as wire, contextlib.ExitStack() as stack:
        streams = [wire.begin("GET", "/v1/files/video", client.authorization()) for _ in range(20)]
        sockets = [stack.enter_context(WebSocket(client, target, receive_buffer_bytes=65536)) for _ in range(20)]
        wait_until_suspended(node, 40)
        assert all(wire.read(stream).body == VIDEO for stream in streams)
        for each in sockets:
            frames, code = each.receive_all()
            assert (b"".join(frame.payload for frame in frames) == VIDEO, code) == (True, 1000)


def test_a_closed_connection_frees_its_buffers_without_the_collector(start_daemon):
    launcher = (sys.executable, "-m", "tests.support.uncollected_daemon", "server")
    node = start_daemon({"limits": {"memory": "2GiB"}}, secure=True, launcher=launcher, fresh=True)
    store(node)

    def leave_early(rounds):
        for _ in range(rounds):
            with paused(node, count=20):
                assert stays(lambda: gauge(node, "callfs_http_requests_in_progress") == 21, for_seconds=0.2)
            wait_for_gauge(node, "callfs_http_requests_in_progress", 1)
        return memory_bytes(node.pid)

    before, rounds = leave_early(2), 10
    assert leave_early(rounds) - before < rounds * 20 * 100_000  # each connection had buffers of about 600 kB
