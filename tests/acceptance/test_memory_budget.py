"""A node stays within its memory budget."""

import contextlib
import io
import json
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from callfs.formats import FORMAT, FORMAT_HEADER
from callfs.runtime.transfer_memory import FEW_TRANSFERS
from callfs.sftp.session_memory import MAX_WINDOW_BYTES, MIN_WINDOW_BYTES
from callfs.telemetry.tracing import REQUEST_ID_HEADER, USER_HEADER
from tests.acceptance.test_link_chunks import add, begun, new_link
from tests.support import tus
from tests.support.cgroups import CgroupUnavailable, NotDelegated, memory_cgroup
from tests.support.daemon import Daemon, merged
from tests.support.full_node import gauge
from tests.support.images import decoded, heic, plain
from tests.support.procfs import main_children
from tests.support.rush_hour import large_photos, rush_hour
from tests.support.sftp import connect, sftp_settings
from tests.support.slow_front_ends import FRONT_ENDS, SlowHTTP1
from tests.support.slow_transfers import SlowTransfers
from tests.support.waiting import eventually

MIB = 1 << 20
SMALLEST = {"limits": {"memory": "256MiB"}}
ADMITTED = 48
"""The number of transfers of one user that run at once with that budget."""


@pytest.mark.root
@pytest.mark.parametrize(
    ("is_whole", "front_end"),
    [(False, SlowHTTP1), *(pytest.param(True, each, marks=pytest.mark.full) for each in FRONT_ENDS.values())],
)
def test_default_node_under_a_limit_of_512_mib(tmp_path, is_whole, front_end):
    photos = large_photos() if is_whole else {"a.jpg": plain((8000, 6000))}
    with contextlib.ExitStack() as stack:
        try:
            group = stack.enter_context(memory_cgroup(512 * MIB))
        except NotDelegated as error:
            pytest.skip(str(error))  # no installation could provide this prerequisite
        except CgroupUnavailable as error:
            pytest.fail(f"cannot limit memory ({error}); run as root, with a writable /sys/fs/cgroup")
        settings = merged({"server": {"workers": "auto"}}, front_end.settings())
        node = Daemon(tmp_path, settings, wrapper=group.wrapper, fresh=True, secure=True)
        stack.callback(node.close)
        assert main_children(node.start().pid) == []
        with rush_hour(node, photos, *((200, 7 * MIB) if is_whole else (40, MIB)), front_end) as views:
            assert views["a.jpg", "square"] == views["a.jpg", "1600"] == 200
            if is_whole:
                assert views["preview.heic", "square"] == 200
                assert views["plain.heic", "square"] == views["preview.heic", "1600"] == 415
        assert (group.kills(), node.running) == (0, True)


def test_transfers_wait_without_starving_others(start_daemon):
    node = start_daemon(SMALLEST)
    content, count = random.Random(0).randbytes(300_000), ADMITTED + 10

    def staged():
        return gauge(node, "callfs_open_uploads")

    with SlowTransfers(node.port, {"Authorization": f"Bearer {node.keys['alice']}"}) as slow:
        for number in range(count):
            slow.upload(f"/v1/files/{number}", content)
        eventually(lambda: staged() == ADMITTED, what="the admitted uploads")
        with contextlib.closing(node.client("bob")) as bob, contextlib.closing(node.client()) as alice:
            assert bob.request("PUT", "/v1/files/other", content).status == 201
            assert alice.request("PUT", "/v1/files/small", content[:1000]).status == 201
            assert alice.request("GET", "/v1/files/other").body == content
            assert_resumable_uploads_do_not_wait(node, alice, content)
        assert staged() == ADMITTED


def assert_resumable_uploads_do_not_wait(node, alice, content):
    """Send a small chunk, and a large one as another node would relay it."""
    url = tus.begun(alice, len(content) + 1, {"Upload-Concat": "partial"})
    assert tus.add(alice, url, 0, b"x").status == 204
    with contextlib.closing(node.client(None)) as peer:
        headers = {
            "Authorization": f"Bearer {node.internal_secret}",
            USER_HEADER: "alice",
            REQUEST_ID_HEADER: "0" * 16,
            FORMAT_HEADER: str(FORMAT),
        }
        relayed = tus.add(peer, f"/v1/internal/uploads/{url.rpartition('/')[2]}", 1, content, headers)
        assert relayed.status == 204, relayed.body


def test_visitors_of_a_link_do_not_block_its_creator(start_daemon):
    node = start_daemon({"limits": {**SMALLEST["limits"], "download_burst": 100}})
    content = random.Random(0).randbytes(300_000)
    with (
        contextlib.closing(node.client()) as alice,
        contextlib.closing(node.client(None)) as visitor,
        ThreadPoolExecutor(1) as thread,
    ):
        alice.request("POST", "/v1/files/inbox/")
        link = new_link(alice, "/inbox")
        chunked = begun(visitor, f"{link}/chunked", len(content))
        with SlowTransfers(node.port, {}) as slow:
            for number in range(ADMITTED + 1):
                slow.upload(f"{link}/{number}", content)
            eventually(lambda: gauge(node, "callfs_waiting_transfers") == 1, what="a waiting upload")
            chunk = thread.submit(add, visitor, chunked, 0, content)
            eventually(lambda: gauge(node, "callfs_waiting_transfers") == 2, what="a waiting chunk")
            assert alice.request("PUT", "/v1/files/own", content).status == 201
        assert chunk.result().status == 200


@pytest.mark.parametrize("target", ["/d/file", "/d"])
def test_a_waiting_download_does_not_occupy_its_link(start_daemon, target):
    """It has read no content and claimed no use, so a small request can take the only use. It can be revoked."""
    node = start_daemon({"limits": {**SMALLEST["limits"], "download_burst": 100}})
    content = random.Random(0).randbytes(300_000)
    with contextlib.closing(node.client()) as alice, contextlib.closing(node.client(None)) as visitor:
        alice.request("PUT", "/v1/files/d/file", content)
        link = new_link(alice, "/d/file", kind=None)
        query = "?archive=zip" if target == "/d" else ""
        order = json.dumps({"path": target, "kind": "download", "expiry_seconds": 600, "max_uses": 0}).encode()
        revoked = alice.request("POST", "/v1/links/generate", order).json()
        (revoked_id,) = (
            each["id"] for each in alice.request("GET", "/v1/links").json()["links"] if not each["max_uses"]
        )
        kept = alice.request("POST", "/v1/links/generate", order).json()
        with visitor.connect() as refused, visitor.connect() as served, contextlib.ExitStack() as stack:
            for user, count in (("alice", ADMITTED), ("bob", FEW_TRANSFERS), ("carol", FEW_TRANSFERS)):
                slow = stack.enter_context(SlowTransfers(node.port, {"Authorization": f"Bearer {node.keys[user]}"}))
                expected = gauge(node, "callfs_open_uploads") + count
                for number in range(count):
                    slow.upload(f"/v1/files/{user}-{number}", content)
                eventually(lambda n=expected: gauge(node, "callfs_open_uploads") == n, what="the admitted uploads")
            with contextlib.closing(visitor.connect()) as waiting:
                waiting.send_request("GET", link, {})
                eventually(lambda: gauge(node, "callfs_waiting_transfers") == 1, what="a waiting download")
                assert visitor.request("GET", link, headers={"Range": "bytes=0-9"}).body == content[:10]
                refused.send_request("GET", f"/download/{revoked['token']}{query}", {})
                served.send_request("GET", f"/download/{kept['token']}{query}", {})
                eventually(lambda: gauge(node, "callfs_waiting_transfers") == 3, what="the other downloads")
            assert alice.request("DELETE", f"/v1/links/{revoked_id}").status == 204
            stack.close()
            assert refused.read_answer().status == 404
            body = served.read_answer().body
            assert (zipfile.ZipFile(io.BytesIO(body)).read("d/file") if query else body) == content


def test_sftp_windows_fit_into_the_spare_memory(start_daemon):
    """A session's window opens for an upload, as long as the process has memory for it."""
    node = start_daemon(merged(SMALLEST, sftp_settings()))

    def start_upload(stack, name):
        session = stack.enter_context(contextlib.closing(connect(node)))
        assert session.get_channel().out_window_size <= MIN_WINDOW_BYTES
        stack.enter_context(session.opened(name, "wb"))
        return session.get_channel().out_window_size

    for _ in range(2):  # closing the files returns the memory
        with contextlib.ExitStack() as stack:
            windows = [start_upload(stack, f"/{number}") for number in range(10)]
        assert windows[0] > MAX_WINDOW_BYTES - 1000
        assert windows[-1] <= MIN_WINDOW_BYTES


def test_heic_beyond_the_budget_has_only_its_preview(start_daemon):
    node = start_daemon(SMALLEST)
    with contextlib.closing(node.client()) as client:
        client.request("PUT", "/v1/files/a.heic", heic(decoded(plain((4000, 3000))), thumbnails=[640]))
        assert decoded(client.request("GET", "/v1/files/a.heic?thumbnail=640").body).size == (640, 480)
        refusal = client.request("GET", "/v1/files/a.heic?thumbnail=1600")
        assert (refusal.status, b"too many pixels" in refusal.body) == (415, True)
        client.request("PUT", "/v1/files/a.png", plain((6000, 4000), kind="PNG"))
        assert client.request("GET", "/v1/files/a.png?thumbnail=1600").status == 415
