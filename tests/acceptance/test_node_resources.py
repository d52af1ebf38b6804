"""A node whose environment runs short: of threads, system calls, disk space or a database server."""

import os
import signal
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.acceptance.test_workers import workers
from tests.support.daemon import Daemon
from tests.support.http import file_target
from tests.support.mounts import SmallDisk
from tests.support.redis import RedisServer
from tests.support.waiting import eventually

MIB = 1 << 20
RESTRICTED = """
import os, runpy, sys, threading
for name in ("splice", "RWF_NOWAIT", "copy_file_range"):
    vars(os).pop(name, None)
start, allowed = threading.Thread.start, [int(sys.argv.pop(1))]
def limited(thread):
    allowed[0] -= 1
    if allowed[0] < 0 or os.path.exists("no-threads"):
        raise RuntimeError("can't start new thread")
    start(thread)
threading.Thread.start = limited
runpy.run_module("callfs", run_name="__main__")
"""


def restricted(threads: int = 1000) -> list[str]:
    """
    Return a launcher for a Python that lacks the same functions as conda-forge's.

    It can start only so many threads, and none while the daemon's directory has a file named ``no-threads``.
    """
    return [sys.executable, "-c", RESTRICTED, str(threads), "server"]


def test_restricted_python_and_no_more_threads(start_daemon: StartDaemon) -> None:
    """Workers start without optional system calls, and serve with their threads if they get no more."""
    daemon = start_daemon({"server": {"workers": 2}}, launcher=restricted(), fresh=True)

    def transfer(number: int) -> None:
        client, content = daemon.client(), bytes([number]) * 2 * MIB
        assert client.put(f"/{number}", content).status in (200, 201)
        assert client.content(f"/{number}") == content
        client.close()

    with ThreadPoolExecutor(6) as threads:
        (daemon.folder / "no-threads").touch()
        list(threads.map(transfer, range(12)))
        (daemon.folder / "no-threads").unlink()
        list(threads.map(transfer, range(6)))
    assert daemon.terminate() == 0
    assert "Traceback" not in daemon.log_text()


def test_too_few_threads_to_start(start_daemon: StartDaemon) -> None:
    """The node exits and names the limit, whether a pool or the metadata writer gets no thread."""
    for threads in (2, 5):
        status, log = start_daemon(launcher=restricted(threads), start=False).refuses_to_start()
        assert (status, "pids.max" in log) == (1, True), log


@pytest.mark.root
def test_free_space_is_reserved_for_the_whole_node(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """Three workers share ``min_free_bytes`` without preallocation, and killed workers hold no space."""
    (tmp_path / "disk").mkdir()
    with ExitStack() as stack:
        disk = SmallDisk(tmp_path / "disk", 16 * MIB)
        stack.callback(disk.close)
        settings = {
            "server": {"workers": 3, "min_free_bytes": "10MiB"},
            "backend": {"localfs_root_path": str(disk.folder / "root")},
        }
        daemon = start_daemon(settings, wrapper=disk.wrapper)
        client = daemon.client()

        def admitted(name: str) -> int:
            """Start 18 uploads that are too small to be preallocated, and count those that may send their data."""
            statuses = []
            for number in range(18):
                wire = stack.enter_context(client.connect())
                headers = {**client.authorization(), "Content-Length": "1000000", "Expect": "100-continue"}
                wire.send_request("PUT", file_target(f"/{name}-{number}"), headers)
                statuses.append(wire.read_head().status)
            assert set(statuses) == {100, 507}
            return statuses.count(100)

        assert admitted("first") == 6
        killed = set(workers(daemon))
        for pid in killed:
            os.kill(pid, signal.SIGKILL)
        eventually(lambda: daemon.log_text().count('"worker_ended"') == 3, what="the end of the workers")
        assert admitted("second") == 6


def test_ready_metric_follows_readiness(start_daemon: StartDaemon, redis: RedisServer) -> None:
    """``callfs_ready`` drops during an outage although nobody requests ``/health/ready``, and recovers."""
    settings = {"metadata_store": {"type": "redis", "redis_addr": redis.address}}
    daemon = start_daemon({**settings, "server": {"metadata_op_timeout": "1s"}})
    assert is_ready(daemon)
    redis.pause()
    eventually(lambda: not is_ready(daemon), within_seconds=30, what="callfs_ready 0")
    redis.resume()
    assert daemon.wait_ready()
    assert is_ready(daemon)


def is_ready(daemon: Daemon) -> bool:
    """Return the value of ``callfs_ready``."""
    with urllib.request.urlopen(f"http://{daemon.host}:{daemon.metrics_port}/metrics") as response:
        return b"\ncallfs_ready 1.0\n" in response.read()
