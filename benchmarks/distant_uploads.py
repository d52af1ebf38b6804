"""Compares uploads over TLS at 80 ms with nginx, MinIO and the last release. The hard disk needs root."""

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave
from benchmarks.hard_disk import hard_disk
from benchmarks.large import make_source
from benchmarks.released import versions
from benchmarks.subjects import CALLFS, MINIO, NGINX, Subject, subjects
from benchmarks.tls import curl
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.slow_link import slow_link

_LARGE_BYTES = 256 * MIB
_MEDIUM_BYTES = 32 * MIB


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Upload one file at a time with curl. The baseline of both HTTP versions is nginx with HTTP/1.1."""
    large, medium = (make_source(directory / str(size), size) for size in (_LARGE_BYTES, _MEDIUM_BYTES))
    released = versions(directory)[PREVIOUS_RELEASE]
    with _distant_servers(directory, released) as servers:
        yield from _compare("a fast disk", servers, large, scale)
        yield from _compare("a fast disk", servers, medium, scale)
    with hard_disk(directory / "disk") as (disk, point), _distant_servers(point, released) as servers:
        disk.slow_down()
        yield from _compare("a hard disk", servers, large, scale)


@contextlib.contextmanager
def _distant_servers(directory: Path, released: Mapping[str, str]) -> Iterator[dict[str, Subject]]:
    with contextlib.ExitStack() as stack:
        servers = stack.enter_context(subjects(directory / "servers", (MINIO,), secure=True))
        old = stack.enter_context(subjects(directory / "old", (), secure=True, environment=released))
        servers[PREVIOUS_RELEASE] = old[CALLFS]
        yield {
            name: replace(each, port=stack.enter_context(slow_link(each.port))) for name, each in servers.items()
        }


def _compare(disk: str, servers: Mapping[str, Subject], source: Path, scale: Scale) -> Iterator[Figure]:
    cases = [(name, "1.1") for name in servers] + [(CALLFS, "2"), (PREVIOUS_RELEASE, "2")]
    measures = {(name, version): partial(_upload, servers[name], version, source) for name, version in cases}
    rates = interleave(scale.rounds // 2, measures)
    baseline = rates.pop((NGINX, "1.1"))
    for (name, version), found in rates.items():
        title = f"{source.stat().st_size // MIB} MiB to {disk} at 80 ms, HTTP/{version}, {name}"
        yield compare(title, (found, baseline), "MiB/s", "nginx, HTTP/1.1")


def _upload(server: Subject, version: str, source: Path) -> float:
    return curl(server, version, source) * GIB / MIB
