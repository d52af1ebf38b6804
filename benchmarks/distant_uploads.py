"""Compares large uploads over TLS at a round-trip time of 80 ms with nginx, MinIO and the last release."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave
from benchmarks.large import make_source
from benchmarks.released import versions
from benchmarks.subjects import CALLFS, MINIO, NGINX, Subject, subjects
from benchmarks.tls import curl
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.slow_link import slow_link


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Upload one file at a time with curl. The baseline of both HTTP versions is nginx with HTTP/1.1."""
    source = make_source(directory / "source", scale.large_bytes // 1)
    with contextlib.ExitStack() as stack:
        servers = stack.enter_context(subjects(directory / "servers", (MINIO,), secure=True))
        released = versions(directory)[PREVIOUS_RELEASE]
        old = stack.enter_context(subjects(directory / "old", (), secure=True, environment=released))
        servers[PREVIOUS_RELEASE] = old[CALLFS]
        far = {
            name: replace(each, port=stack.enter_context(slow_link(each.port))) for name, each in servers.items()
        }
        cases = [(name, "1.1") for name in far] + [(CALLFS, "2"), (PREVIOUS_RELEASE, "2")]
        rates = interleave(scale.rounds, {case: partial(_upload, far[case[0]], case[1], source) for case in cases})
    baseline = rates.pop((NGINX, "1.1"))
    for (name, version), found in rates.items():
        yield compare(f"upload at 80 ms over HTTP/{version}, {name}", (found, baseline), "MiB/s", "nginx, HTTP/1.1")


def _upload(server: Subject, version: str, source: Path) -> float:
    return curl(server, version, source) * GIB / MIB
