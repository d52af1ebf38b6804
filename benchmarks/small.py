"""Measures small files over 32 connections. Reads are compared with a bare Klein route and writes with the disk."""

from __future__ import annotations

import itertools
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.clients import request_rate, send_request
from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.servers import Server, bare_klein, daemon

_CONTENT = b"x" * 1024
_READ_FILES = 1000


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure GET, then PUT."""
    with daemon(directory / "daemon", {"backend": {"inline_max_size": "16KiB"}}) as (_, ours):
        yield _gets(ours, directory, scale)
        yield _puts(ours, directory, scale)


def _gets(ours: Server, directory: Path, scale: Scale) -> Figure:
    """Measure GETs that cycle through many files, so that no request benefits from the previous one."""
    targets = [f"/v1/files/read/{number:04}" for number in range(_READ_FILES)]
    for target in targets:
        send_request(ours, "PUT", target, _CONTENT)
    our_requests = itertools.cycle([ours.head("GET", target) for target in targets])
    with bare_klein(directory / "klein") as theirs:
        their_requests = itertools.repeat(theirs.head("GET", "/small"))
        rates = interleave_pair(
            scale.load_rounds,
            lambda: request_rate(ours, our_requests, scale.load_seconds),
            lambda: request_rate(theirs, their_requests, scale.load_seconds),
        )
    return compare("GET of 1 KiB, 32 connections, vs. a bare Klein route", 0.5, rates, "requests/s", "Klein")


def _puts(ours: Server, directory: Path, scale: Scale) -> Figure:
    """Measure PUTs of new inline files. Content and metadata are durable before each response."""
    plain = directory / "plain"
    plain.mkdir()
    requests = _put_requests(ours)
    written = 0.0
    # Warm up, so that the measured store already contains files.
    while written < scale.warm_files:
        written += request_rate(ours, requests, 1.0)
    rates = interleave_pair(
        scale.load_rounds,
        lambda: request_rate(ours, requests, scale.load_seconds),
        lambda: create_and_fsync(plain, scale.load_seconds),
    )
    shutil.rmtree(plain)
    return compare("PUT of 1 KiB, 32 connections, vs. create + fsync", 1.0, rates, "files/s", "bare loop")


def _put_requests(server: Server) -> Iterator[bytes]:
    for number in itertools.count():
        head = server.head("PUT", f"/v1/files/written/{number:08}", f"Content-Length: {len(_CONTENT)}\r\n")
        yield head + _CONTENT


def create_and_fsync(directory: Path, seconds: float) -> float:
    """
    Return the files per second that one process can create and fsync in a loop.

    The directory is not fsynced, so its entries only become durable periodically.
    """
    started = time.perf_counter()
    count = 0
    while time.perf_counter() - started < seconds:
        fd = os.open(directory / f"{time.monotonic_ns()}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        os.write(fd, _CONTENT)
        os.fsync(fd)
        os.close(fd)
        count += 1
    return count / (time.perf_counter() - started)
