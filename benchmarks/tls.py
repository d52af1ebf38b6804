"""
Compares transfers of large files over TLS, with HTTP/1.1 and HTTP/2, with nginx, MinIO and the last release.

The clients offer their default ciphers, so each server chooses the one that it would choose for its users.
"""

import os
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import GIB, MIB, Figure, Scale
from benchmarks.large import make_source
from benchmarks.subjects import MINIO, Subject, side_by_side, subjects
from benchmarks.wrk import get_rate
from tests.support.releases import PREVIOUS_RELEASE

_MEDIUM_FILES = 200


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure one large download or upload at a time with curl, and 1 MiB downloads with wrk."""
    source = make_source(directory / "source", scale.large_bytes)
    names = [f"medium-{number}" for number in range(_MEDIUM_FILES)]
    with subjects(directory / "servers", (MINIO, PREVIOUS_RELEASE), secure=True) as servers:

        def compare(name: str, rate: Callable[[Subject], float]) -> Iterator[Figure]:
            measures = {name: partial(rate, server) for name, server in servers.items()}
            return side_by_side(name, "GiB/s", scale.rounds, measures)

        def medium(server: Subject) -> float:
            return get_rate(server, names, scale.seconds, connections=8) * MIB / GIB

        for server in servers.values():
            curl(server, "1.1", source)
            server.store(names, os.urandom(MIB))
        yield from compare("large GET over TLS", partial(curl, version="1.1"))
        yield from compare("1 MiB GETs over TLS, 8 connections", medium)
        yield from compare("large PUT over TLS", partial(curl, version="1.1", source=source))
        servers.pop(MINIO, None)  # It prefers HTTP/1.1.
        yield from compare("large GET over HTTP/2", partial(curl, version="2"))
        yield from compare("large PUT over HTTP/2", partial(curl, version="2", source=source))


def curl(server: Subject, version: str, source: Path | None = None) -> float:
    """Download the large file, or upload ``source`` in its place. Return the throughput in GiB/s."""
    command = ["curl", "-sSf", "--cacert", str(server.ca_file), "-o", os.devnull]
    command += [f"--http{version}", *server.header_options, f"{server.url}/big"]
    if source is not None:
        subprocess.run([*command, "--no-fail", "-X", "DELETE"], check=True)
        os.sync()
        command += ["-T", str(source)]
    report = ["-w", "%{http_version} %{speed_download} %{speed_upload}"]
    used, *speeds = subprocess.run([*command, *report], capture_output=True, check=True, text=True).stdout.split()
    if used != version:
        raise UnexpectedResponse(f"{server.url} responded with HTTP/{used}")
    return max(map(float, speeds)) / GIB
