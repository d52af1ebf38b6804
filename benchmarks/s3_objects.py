"""
Compares ordinary S3 work with MinIO, as s5cmd does it with 16 workers. Needs ``minio`` and ``s5cmd`` on the PATH.

CallFS has the settings of a new installation. The client's files are in memory, so only the servers use the disk.
"""

from __future__ import annotations

import contextlib
import filecmp
import itertools
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.figures import MIB, Figure, Scale, compare, interleave
from benchmarks.servers import USER, daemon
from benchmarks.subjects import CALLFS, MINIO, MINIO_KEY, NEW_CONFIGURATION, minio
from benchmarks.wrk import cpu_seconds
from tests.support.s3_api import s3_address, s3_settings
from tests.support.waiting import eventually

_KIB = 1024
_WORKLOADS = {
    "4 KiB": (4 * _KIB, 2000),
    "16 KiB": (16 * _KIB, 2000),
    "100 KiB": (100 * _KIB, 1000),
    "1 MiB": (MIB, 256),
    "4 MiB": (4 * MIB, 64),
}
"""The size and the number of the objects in one round."""

_numbers = itertools.count()


@dataclass(frozen=True)
class Endpoint:
    """An S3 server with the bucket ``bucket``."""

    port: int
    secret: str
    pid: int

    def run(self, *arguments: str) -> tuple[float, float]:
        """Run s5cmd, and return the elapsed time and the server's CPU time."""
        environment = {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": self.secret, "AWS_REGION": "us-east-1"}
        environment |= {"AWS_EC2_METADATA_DISABLED": "true", "PATH": os.environ["PATH"]}
        options = ("--endpoint-url", f"http://127.0.0.1:{self.port}", "--numworkers=16", "--retry-count=0")
        cpu, started = cpu_seconds(self.pid), time.perf_counter()
        subprocess.run(["s5cmd", *options, *arguments], env=environment, check=True, stdout=subprocess.DEVNULL)
        return time.perf_counter() - started, cpu_seconds(self.pid) - cpu

    def creates_bucket(self) -> bool:
        """Try to create the bucket. A server that is starting may refuse."""
        with contextlib.suppress(subprocess.CalledProcessError):
            return bool(self.run("mb", "s3://bucket"))
        return False


@contextlib.contextmanager
def endpoints(directory: Path) -> Iterator[dict[str, Endpoint]]:
    """Run CallFS and MinIO."""
    if missing := [program for program in ("minio", "s5cmd") if shutil.which(program) is None]:
        raise SystemExit(f"this benchmark needs {' and '.join(missing)} on the PATH; conda-forge has both")
    with (
        daemon(directory / "daemon", NEW_CONFIGURATION | s3_settings()) as (node, _),
        minio(directory / "minio") as (pid, server),
    ):
        found = {
            CALLFS: Endpoint(s3_address(node)[1], node.keys[USER], node.pid),
            MINIO: Endpoint(server.port, MINIO_KEY, pid),
        }
        for endpoint in found.values():
            eventually(endpoint.creates_bucket, what="the bucket")
        yield found


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure uploads, downloads and server-side copies."""
    with endpoints(directory) as servers, tempfile.TemporaryDirectory(dir="/dev/shm") as name:

        def row(title: str, count: int, unit: str, work: Callable[[Endpoint], tuple[float, float]]) -> Figure:
            results = interleave(scale.rounds, {key: partial(work, each) for key, each in servers.items()})
            ours, theirs = ([count / seconds for seconds, _ in results[key]] for key in (CALLFS, MINIO))
            cpu = [statistics.median(1e3 * seconds / count for _, seconds in results[key]) for key in servers]
            figure = compare(title, (ours, theirs), f"{unit}/s", MINIO)
            return replace(figure, detail=f"{figure.detail}; CPU {cpu[0]:.2f} vs. {cpu[1]:.2f} ms each")

        source, target = Path(name, "source"), Path(name, "target")
        for label, (size, count) in _WORKLOADS.items():
            make_files(source, size, count)
            stored = f"s3://bucket/{size}/"
            for endpoint in servers.values():
                endpoint.run("cp", f"{source}/*", stored)
            yield row(f"PUT of {label}", count, "objects", partial(_copy, f"{source}/*"))
            yield row(f"GET of {label}", count, "objects", partial(_download, stored, source, target))
            if size == 4 * MIB:
                yield row(f"copy of {label}", count, "objects", partial(_copy, f"{stored}*"))
        make_files(source, scale.large_bytes // 2, 1)
        in_parts = partial(_copy, f"{source}/*", options=("--part-size=8", "--concurrency=10"))
        yield row("multipart upload in 8 MiB parts", scale.large_bytes // 2 // MIB, "MiB", in_parts)


def make_files(directory: Path, size: int, count: int) -> None:
    """Replace a directory with one that has ``count`` files of random content."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for number in range(count):
        (directory / f"IMG_{number:05}.jpg").write_bytes(os.urandom(size))


def _copy(source: str, endpoint: Endpoint, options: tuple[str, ...] = ()) -> tuple[float, float]:
    return endpoint.run("cp", *options, source, f"s3://bucket/new/{next(_numbers)}/")


def _download(stored: str, source: Path, target: Path, endpoint: Endpoint) -> tuple[float, float]:
    times = endpoint.run("cp", f"{stored}*", f"{target}/")
    _, different, missing = filecmp.cmpfiles(source, target, os.listdir(source), shallow=False)
    if different or missing:
        raise SystemExit(f"{len(different) + len(missing)} downloaded files differ from the originals")
    shutil.rmtree(target)
    return times
