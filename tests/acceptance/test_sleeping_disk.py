"""A node on a hard disk that spins down."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime

import pytest

from callfs.cli.doctor import check_node
from callfs.config.loader import load
from callfs.model import Instance
from tests.acceptance.test_metrics import value
from tests.support.daemon import merged
from tests.support.slow_disk import slow_disk
from tests.support.startup import wait_for_jobs, wait_until_checked
from tests.support.waiting import eventually, stays

pytestmark = pytest.mark.root
RESTING = (sys.executable, "-m", "tests.support.resting_daemon")
LARGE = bytes(range(256)) * 2048


@pytest.fixture
def disk(tmp_path):
    with slow_disk(tmp_path) as made:
        yield made


@pytest.fixture
def start(disk, start_daemon):
    def started(settings=None, is_rotating=True):
        disk.set_rotating(is_rotating)
        settings = merged(disk.settings(), settings or {})
        return start_daemon(settings, wrapper=disk.forking_wrapper, launcher=RESTING)

    yield started
    disk.wake()


def send(node, method, target, body=None, headers=None):
    with closing(node.client()) as client:
        return client.request(method, target, body, headers)


def internal(node, target):
    return send(node, "GET", target, headers={"Authorization": f"Bearer {node.internal_secret}"}).json()


def wait_until_idle(node):
    """Wait until the node has omitted a heartbeat, and return its time."""

    def omitted_at():
        return internal(node, "/v1/internal/self-report")["omitted_heartbeat_at"]

    before = omitted_at()
    return eventually(lambda: (at := omitted_at()) != before and at)


@pytest.mark.parametrize("is_rotating", [True, False], ids=["hard disk", "unknown disk"])
def test_cold_requests_do_not_stop_the_node(disk, start, is_rotating):
    node = start(is_rotating=is_rotating)
    with closing(node.client()) as client:
        for number in range(20):
            client.stored(f"/small/{number}", bytes([number]) * 3000)
        client.stored("/large", LARGE)
    node.restart()
    for _ in range(6):  # an unknown disk is trusted at first
        wait_until_idle(node)
    disk.drop_cache()
    disk.spin_down()
    requests = [
        ("GET", "/v1/files/small/7", None, {}, 200),
        ("GET", "/v1/files/large", None, {}, 200),
        ("PROPFIND", "/dav/small/", None, {"Depth": "1"}, 207),
        ("PUT", "/v1/files/new", LARGE, {}, 201),
        (
            "POST",
            "/v1/uploads",
            None,
            {"Tus-Resumable": "1.0.0", "Upload-Length": "9", "Upload-Metadata": "path L3R1cw=="},
            201,
        ),
        ("DELETE", "/v1/files/small/3", None, {}, 204),
    ]
    with ThreadPoolExecutor(len(requests)) as threads:
        try:
            pending = [threads.submit(send, node, *each[:4]) for each in requests]
            eventually(lambda: disk.state.is_awaited)
            assert stays(lambda: node.health("/health").status == 200)
            assert not pending[0].done()
        finally:
            disk.wake()
    assert [each.result().status for each in pending] == [each[4] for each in requests]
    assert pending[1].result().body == LARGE


def test_the_short_path_serves_a_quiet_node_only_from_memory(disk, start):
    node = start(is_rotating=False)
    for name in ("warm", "cold"):
        send(node, "PUT", f"/v1/files/{name}", name.encode() * 1000)
    for _ in range(4):  # an unknown disk is trusted at first
        wait_until_idle(node)
    eventually(lambda: send(node, "GET", "/v1/files/warm") and value(node, "callfs_http_short_reads_total"))
    disk.drop_cache()
    disk.spin_down()
    with ThreadPoolExecutor(1) as threads:
        try:
            pending = threads.submit(send, node, "GET", "/v1/files/cold")
            eventually(lambda: disk.state.is_awaited)
            assert node.health("/health").status == 200
        finally:
            disk.wake()
    assert pending.result().body == b"cold" * 1000


@pytest.mark.parametrize("workers", [1, 2])
def test_uploads_wait_for_the_spin_up(disk, start, workers):
    node = start({"server": {"metadata_op_timeout": "1s", "workers": workers}})
    disk.spin_down(1.6)
    with ThreadPoolExecutor(4) as threads:
        first = threads.submit(send, node, "PUT", "/v1/files/first", b"small")
        eventually(lambda: disk.state.is_awaited)
        others = [threads.submit(send, node, "PUT", f"/v1/files/{size}", bytes(size)) for size in (1, 2, 99_000)]
    assert [each.result().status for each in (first, *others)] == [201] * 4


def test_an_idle_node_writes_nothing_and_is_known_to_run(disk, start):
    node = start()
    wait_until_checked(node)
    wait_for_jobs(node, "scrub", "usage")  # their first runs write
    send(node, "PUT", "/v1/files/file", LARGE)
    wait_for_jobs(node, "usage", since=time.time())  # it adds the file to the stored totals
    eventually(lambda: internal(node, "/v1/internal/nodes")["nodes"][0]["free_bytes"])
    since = [wait_until_idle(node) for _ in range(3)][-1]
    disk.run(f"sync -f {disk.point}")
    writes = disk.state.writes
    assert send(node, "GET", "/v1/files/file").body == LARGE
    for _ in range(4):
        wait_until_idle(node)
    disk.run(f"sync -f {disk.point}")
    assert disk.state.writes == writes

    (listed,) = internal(node, "/v1/internal/nodes")["nodes"]
    admin = {"Authorization": f"Bearer {node.keys['carol']}"}
    (described,) = send(node, "GET", "/v1/nodes", headers=admin).json()["nodes"]
    for each in (listed, described):
        assert datetime.fromisoformat(each["last_seen_at"]).timestamp() >= since // 10**6 + 1

    an_hour_ago = Instance(listed["instance_id"], "root", node.origin, since - 3600 * 10**6)
    assert not check_node(load(node.config_path, {}, node.folder).config, an_hour_ago, True).is_problem


def test_an_idle_node_keeps_its_directory(disk, start, tmp_path):
    node = start()
    wait_until_idle(node)
    node.write_config({"backend": {"localfs_root_path": str(tmp_path / "other")}})
    (tmp_path / "other").mkdir()
    command = [*disk.wrapper, sys.executable, "-m", "callfs", "fsck", "--adopt-root", "-c", node.config_path]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (refused.returncode > 0, "another" in refused.stderr) == (True, True), refused.stderr
    node.kill()
    adopted = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "now uses the data directory" in adopted.stdout, adopted.stderr
