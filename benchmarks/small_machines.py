"""Measures memory under slow clients, beside the last release and MinIO. Lower is better."""

import contextlib
import http.client
import random
import shutil
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.figures import MIB, Figure, Scale
from benchmarks.released import versions
from benchmarks.servers import USER, daemon
from benchmarks.subjects import (
    CALLFS,
    MINIO,
    MINIO_KEY,
    NEW_CONFIGURATION,
    Subject,
    minio,
    public_bucket,
    public_minio,
    side_by_side,
)
from tests.support.cgroups import memory_cgroup
from tests.support.daemon import Daemon, merged
from tests.support.procfs import memory_bytes, process_tree, socket_queue_bytes
from tests.support.rush_hour import large_photos, rush_hour
from tests.support.slow_front_ends import FRONT_ENDS, FrontEnd, SlowHTTP1
from tests.support.slow_transfers import SlowTransfers

_SLOW_UPLOADS = 100
_UPLOAD_BYTES = 7 * MIB
_SENDERS = {"at 1 MiB/s": 1 / 16, "that stall": 0.0}
"""The pause after each 64 KiB, by the kind of sender."""
_SETTLE_SECONDS = 4
_SAMPLE_SECONDS = 0.1
_LIMIT_BYTES = 512 * MIB
_SLOW_TRANSFERS = 200
_FAST_UPLOADS = {"1 upload": (1, 1), "32 uploads": (32, 8)}
"""The number of concurrent uploads, and the divisor of their size."""


class _Server(NamedTuple):
    pid: int
    subject: Subject


class Peak:
    """
    The highest memory use of a process and its descendants, in MiB, which is sampled during a ``with`` block.

    :param has_sockets: whether to include the queues of their sockets in the kernel.
    """

    def __init__(self, pid: int, has_sockets: bool = False) -> None:
        self.value = 0.0
        self._has_sockets = has_sockets
        self._pid = pid
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._sample)

    def now(self) -> float:
        """Return the current use."""
        pids = process_tree(self._pid)
        return float(memory_bytes(*pids) + (socket_queue_bytes(*pids) if self._has_sockets else 0)) / MIB

    def __enter__(self) -> Peak:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _sample(self) -> None:
        while not self._is_over.wait(_SAMPLE_SECONDS):
            self.value = max(self.value, self.now())


@contextlib.contextmanager
def _bucket_nodes(directory: Path) -> Iterator[dict[str, _Server]]:
    """Run both versions with their files in a bucket of MinIO."""
    with contextlib.ExitStack() as stack:
        bucket = stack.enter_context(public_minio(directory / "bucket"))
        found = {}
        for number, (name, environment) in enumerate(versions(directory).items()):
            backend: dict[str, Any] = {
                "default_backend": "s3",
                "s3_bucket_name": "bucket",
                "s3_key_prefix": f"node-{number}/",
                "s3_endpoint": f"http://127.0.0.1:{bucket.port}",
                "s3_access_key": USER,
                "s3_secret_key": MINIO_KEY,
            }
            settings = merged(NEW_CONFIGURATION, {"backend": backend})
            node, _ = stack.enter_context(daemon(directory / name, settings, environment))
            headers = {"Authorization": f"Bearer {node.keys[USER]}"}
            found[name] = _Server(node.pid, Subject(node.port, "/v1/files", None, headers))
        yield found


def measure_slow_uploads(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure the memory of slow uploads to a bucket. For comparison, a second MinIO writes them to a disk."""
    content = random.Random(0).randbytes(_UPLOAD_BYTES)
    with _bucket_nodes(directory) as servers, minio(directory / "minio") as (minio_pid, server):
        servers[MINIO] = _Server(minio_pid, public_bucket(Subject(server.port)))
        for name, (pid, subject) in servers.items():
            for senders, pause_seconds in _SENDERS.items():
                with Peak(pid) as peak, SlowTransfers(subject.port, subject.headers) as slow:
                    before = peak.now()
                    for number in range(_SLOW_UPLOADS):
                        slow.upload(f"{subject.prefix}/{number}", content, pause_seconds)
                    slow.wait_until_stalled()
                    started = time.perf_counter()
                    subject.store(["fast"], content)
                    fast_seconds = time.perf_counter() - started
                time.sleep(_SETTLE_SECONDS)
                detail = f"{before:.0f} before, {peak.now():.0f} after; another upload took {fast_seconds:.1f} s"
                yield Figure(f"memory, {_SLOW_UPLOADS} uploads {senders}, {name}", peak.value, detail, unit="MiB")


def measure_fast_uploads(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the speed of fast uploads to a bucket, which the memory limits must not reduce. Higher is better."""
    with _bucket_nodes(directory) as servers:
        for title, (count, divisor) in _FAST_UPLOADS.items():
            content = bytes(min(scale.large_bytes, 256 * MIB) // divisor)
            measures = {
                name: partial(_upload_rate, subject, count, content) for name, (_, subject) in servers.items()
            }
            yield from side_by_side(f"{title} to a bucket", "MiB/s", scale.rounds, measures)


def _upload_rate(subject: Subject, count: int, content: bytes) -> float:
    started = time.perf_counter()
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(lambda number: subject.store([str(number)], content), range(count)))
    return count * len(content) / MIB / (time.perf_counter() - started)


def measure_limit(directory: Path, scale: Scale) -> Iterator[Figure]:
    """
    Run a gallery of 48-megapixel photos, six sign-ins and 200 slow transfers in a cgroup of 512 MiB.

    The transfers use each front end in turn. The last release is killed by the photos, so one is enough for it.
    """
    photos = large_photos()
    for name, environment in versions(directory).items():
        for title, front_end in FRONT_ENDS.items():
            if name == CALLFS or front_end is SlowHTTP1:
                folder = directory / f"{name}-{front_end.__name__}"
                peak, detail = _run_limited(folder, environment, photos, front_end, may_fail=name != CALLFS)
                yield Figure(f"memory under a limit of 512 MiB, {title}, {name}", peak, detail, unit="MiB")


def _run_limited(
    folder: Path,
    environment: Mapping[str, str] | None,
    photos: Mapping[str, bytes],
    front_end: type[FrontEnd],
    may_fail: bool,
) -> tuple[float, str]:
    """Return the peak memory of one node, including its sockets' queues, and what happened."""
    folder.mkdir()
    with memory_cgroup(_LIMIT_BYTES) as group:
        settings = merged(NEW_CONFIGURATION, front_end.settings())
        node = Daemon(folder, settings, fresh=True, secure=True, wrapper=group.wrapper, environment=environment)
        with contextlib.closing(node), Peak(node.start().pid, has_sockets=True) as peak:
            try:
                with rush_hour(node, photos, _SLOW_TRANSFERS, _UPLOAD_BYTES, front_end) as views:
                    outcome = f"{list(views.values()).count(200)} of {len(views)} thumbnails"
                time.sleep(_SETTLE_SECONDS)
            except AssertionError, OSError, EOFError, http.client.HTTPException:
                if not may_fail:
                    raise
                outcome = "requests failed"
            detail = f"{group.kills()} processes killed; {outcome}; {peak.now():.0f} after"
    shutil.rmtree(folder)
    return peak.value, detail
