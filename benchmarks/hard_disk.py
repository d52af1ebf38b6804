"""Compares a node on a hard disk that spins down with the last release and with MinIO. This needs root."""

import contextlib
import http.client
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import FULL, Figure, Scale
from benchmarks.released import versions
from benchmarks.servers import USER, daemon
from benchmarks.subjects import MINIO, Subject, public_minio
from tests.support.slow_disk import SlowDisk, slow_disk

_SPIN_UP_SECONDS = 8
_SETTLING_SECONDS = 100
"""The time in which a new node finishes its first jobs, and the kernel writes what they have changed."""
_UPLOADS = 4
_HEALTH = {MINIO: "/minio/health/live"}


@contextlib.contextmanager
def hard_disk(directory: Path) -> Iterator[tuple[SlowDisk, Path]]:
    """Yield a disk that is still fast, and a mount point of it that all programs can use."""
    point = directory / "mounted"
    point.mkdir(parents=True)
    with slow_disk(directory) as disk:
        disk.set_rotating(True)
        subprocess.run(["mount", "-o", "noinit_itable", disk.devices["drive"], point], check=True)
        try:
            yield disk, point
        finally:
            disk.wake()
            subprocess.run(["umount", "--lazy", point], check=True)


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Run each server on a disk of its own. They are idle at the same time."""
    environments = versions(directory) | ({MINIO: {}} if shutil.which("minio") else {})
    idle_seconds = 120 if scale is FULL else 30
    with contextlib.ExitStack() as stack:
        running = {}
        for name, environment in environments.items():
            disk, point = stack.enter_context(hard_disk(directory / name))
            data = point / "server"
            server = stack.enter_context(public_minio(data) if name == MINIO else _node(data, environment))
            server.store([str(number) for number in range(200)], os.urandom(3000))
            disk.slow_down()
            running[name] = server, disk
        time.sleep(_SETTLING_SECONDS)
        before = {name: _synced_writes(disk) for name, (_, disk) in running.items()}
        time.sleep(idle_seconds)
        for name, (_, disk) in running.items():
            count = _synced_writes(disk) - before[name]
            yield Figure(f"disk writes of an idle node, {name}", count, f"in {idle_seconds} s", "writes")
        for name, (server, disk) in running.items():
            seconds = _slowest_health_check(server, disk, _HEALTH.get(name, "/health"))
            yield Figure(f"health check during a cold read, {name}", seconds * 1000, "the slowest", "ms")
            refused = _refused_uploads(server, disk)
            yield Figure(f"uploads refused during a spin-up, {name}", refused, f"of {_UPLOADS}", "uploads")


@contextlib.contextmanager
def _node(directory: Path, environment: dict[str, str]) -> Iterator[Subject]:
    """Run a node whose data is in ``directory``. Its log is not, as if it went to the journal."""
    directory.mkdir()
    settings = {
        "server": {"workers": 1},
        "backend": {"localfs_root_path": str(directory / "data"), "inline_max_size": "auto"},
        "metadata_store": {"sqlite_path": str(directory / "callfs.sqlite3")},
    }
    with daemon(directory.parent.with_name("node"), settings, environment) as (node, _):
        yield Subject(node.port, "/v1/files", headers={"Authorization": f"Bearer {node.keys[USER]}"})


def _synced_writes(disk: SlowDisk) -> int:
    disk.run(f"sync -f {disk.point}")
    return int(disk.state.writes)


def _get_seconds(server: Subject, target: str) -> float:
    started = time.perf_counter()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port)) as connection:
        connection.request("GET", target, headers=dict(server.headers))
        if (status := connection.getresponse().status) != 200:
            raise UnexpectedResponse(f"GET {target}: {status}")
    return time.perf_counter() - started


def _slowest_health_check(server: Subject, disk: SlowDisk, target: str) -> float:
    disk.drop_cache()
    disk.spin_down(_SPIN_UP_SECONDS)
    with ThreadPoolExecutor() as threads:
        cold, times = threads.submit(_get_seconds, server, f"{server.prefix}/77"), [0.0]
        while not cold.done():
            times.append(_get_seconds(server, target))
            time.sleep(0.1)
    if cold.result() < _SPIN_UP_SECONDS / 2:
        raise UnexpectedResponse("the read did not wait for the disk")
    return max(times)


def _refused_uploads(server: Subject, disk: SlowDisk) -> int:
    server.store([f"new-{_UPLOADS}"], b"")  # otherwise a cold read could take the wait
    disk.spin_down(_SPIN_UP_SECONDS)
    with ThreadPoolExecutor(_UPLOADS) as threads:
        uploads = []
        for number in range(_UPLOADS):
            uploads.append(threads.submit(server.accepts, f"new-{number}", os.urandom(3000), server.headers))
            time.sleep(0.2)
    return sum(not each.result() for each in uploads)
