"""Compares single large transfers with nginx."""

import os
from collections.abc import Iterator
from pathlib import Path

from benchmarks.clients import download, send_request, upload
from benchmarks.figures import GIB, Figure, Scale, compare, interleave_pair
from benchmarks.servers import Server, daemon, nginx

_BLOCK_BYTES = 1 << 24


def make_source(path: Path, size: int) -> Path:
    """Write a file of random bytes and return its path."""
    block = os.urandom(_BLOCK_BYTES)
    with path.open("wb") as file:
        for _ in range(size // _BLOCK_BYTES):
            file.write(block)
        file.write(block[: size % _BLOCK_BYTES])
    return path


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure uploads, then downloads of the uploaded file."""
    source = make_source(directory / "source", scale.large_bytes)
    with daemon(directory / "daemon") as (_, ours), nginx(directory / "nginx") as theirs:
        yield _uploads(ours, theirs, source, scale)
        yield _downloads(ours, theirs, scale)


def _uploads(ours: Server, theirs: Server, source: Path, scale: Scale) -> Figure:
    """
    Compare an upload, which includes SHA-256 and fsync, with nginx's WebDAV PUT, which does neither.

    Each upload goes to an unused path.
    """
    for server, target in ((ours, "/v1/files/big"), (theirs, "/big")):
        upload(server, target, source)

    def put(server: Server, target: str) -> float:
        send_request(server, "DELETE", target)
        os.sync()
        return upload(server, target, source) / GIB

    rates = interleave_pair(scale.rounds, lambda: put(ours, "/v1/files/big"), lambda: put(theirs, "/big"))
    return compare("one large upload, vs. nginx's WebDAV PUT", rates, "GiB/s", "nginx")


def _downloads(ours: Server, theirs: Server, scale: Scale) -> Figure:
    def get(server: Server, target: str) -> float:
        return download(server, target, scale.large_bytes) / GIB

    rates = interleave_pair(scale.rounds, lambda: get(ours, "/v1/files/big"), lambda: get(theirs, "/big"))
    return compare("one large download, vs. nginx", rates, "GiB/s", "nginx")
