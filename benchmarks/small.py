"""Compares requests for 1 KiB files with nginx, MinIO and SeaweedFS, and PUTs also with the last release."""

import itertools
import os
import random
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from benchmarks.clients import CONNECTIONS, UnexpectedResponse
from benchmarks.figures import Figure, Scale
from benchmarks.subjects import MINIO, SEAWEEDFS, Subject, side_by_side, subjects
from benchmarks.wrk import get_rate, put_rate
from tests.support.releases import PREVIOUS_RELEASE

_SIZE = 1024
_NOT_INLINE_SIZE = 64 * 1024
_LOOP = "create + fsync"


def measure_gets(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure GETs of random files over 32 connections: plain HTTP, TLS, and HTTP/2."""
    names = [f"{number // 1000}-{number % 1000}" for number in range(scale.small_files)]

    def compare(
        protocol: str, rate: Callable[[Subject], float], servers: Mapping[str, Subject]
    ) -> Iterator[Figure]:
        measures = {name: partial(rate, server) for name, server in servers.items()}
        title = f"1 KiB GET among {len(names):,} files, {protocol}"
        return side_by_side(title, "requests/s", scale.rounds, measures)

    http1 = partial(get_rate, names=names, seconds=scale.seconds)
    http2 = partial(_http2_get_rate, names=names, seconds=scale.seconds, directory=directory)
    for secure in (False, True):
        with subjects(
            directory / str(secure), (MINIO,) if secure else (MINIO, SEAWEEDFS), secure=secure
        ) as servers:
            for server in servers.values():
                server.store(names, os.urandom(_SIZE))
            if secure:
                yield from compare("TLS", http1, servers)
                servers.pop(MINIO, None)  # It prefers HTTP/1.1.
                yield from compare("HTTP/2", http2, servers)
            else:
                yield from compare("HTTP", http1, servers)


def _http2_get_rate(subject: Subject, names: Sequence[str], seconds: int, directory: Path) -> float:
    """Return the rate of GETs over 4 connections with 8 streams each."""
    # All of h2load's connections go through the same list, so few of them keep the repetition low.
    urls = directory / "urls"
    urls.write_text("".join(f"{subject.url}/{name}\n" for name in random.sample(names, len(names))))
    options = ["-c4", f"-m{CONNECTIONS // 4}", f"-D{seconds}", "-i", str(urls), *subject.header_options]
    output = subprocess.run(["h2load", *options], check=True, capture_output=True, text=True).stdout
    responses = re.search(r"status codes: ([1-9]\d*) 2xx, 0 3xx, 0 4xx, 0 5xx", output)
    if responses is None or "Application protocol: h2" not in output:
        raise UnexpectedResponse(output)
    return int(responses[1]) / seconds


def measure_puts(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure PUTs of new files. CallFS and MinIO sync each one before they respond; nginx and SeaweedFS do not."""
    # The loop's files stay until the end, because ext4 is slow to create files right after many were deleted.
    (directory / "loop").mkdir()
    rounds = itertools.count()

    def put(subject: Subject, size: int, connections: int) -> float:
        return put_rate(subject, f"{next(rounds)}", size, scale.seconds, connections)

    with subjects(directory / "servers", (PREVIOUS_RELEASE, MINIO, SEAWEEDFS)) as servers:
        for size, connections in ((_SIZE, CONNECTIONS), (_SIZE, 1), (_NOT_INLINE_SIZE, 1)):
            measures = {name: partial(put, server, size, connections) for name, server in servers.items()}
            measures[_LOOP] = partial(_create_and_fsync, directory / "loop", size, scale.seconds)
            title = (
                f"{size // 1024} KiB PUT, {'one connection' if connections == 1 else f'{connections} connections'}"
            )
            yield from side_by_side(title, "files/s", scale.rounds, measures)


def _create_and_fsync(directory: Path, size: int, seconds: float) -> float:
    """Return the files per second that one process can create and fsync, without syncing the directory."""
    content = os.urandom(size)
    started = time.perf_counter()
    count = 0
    while time.perf_counter() - started < seconds:
        fd = os.open(directory / f"{time.monotonic_ns()}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        os.write(fd, content)
        os.fsync(fd)
        os.close(fd)
        count += 1
    return count / (time.perf_counter() - started)
