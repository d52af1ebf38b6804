"""Measures 4 + 2 erasure coding on one node, against a bare loop that does the same work and with lost shards."""

import hashlib
import os
import socket
import threading
import time
import zlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import zfec

from benchmarks.clients import download, send_request, upload
from benchmarks.figures import GIB, MIB, Figure, Scale, compare, interleave_pair
from benchmarks.large import make_source
from benchmarks.servers import Server, daemon
from tests.support.daemon import Daemon

K, M = 4, 2
_CHUNK_BYTES = 256 * 1024
_STRIPE_BYTES = K * _CHUNK_BYTES
_UPLOADS = 16
_TARGET = "/v1/files/coded?erasure=true"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Measure memory use, then transfers."""
    source = make_source(directory / "source", scale.large_bytes)
    with daemon(directory / "daemon", {"erasure": {"enabled": True}}) as (node, server):
        yield _memory(node, server, source, 1)
        yield _memory(node, server, source, _UPLOADS)
        yield _uploads(server, source, scale, directory / "loop")
        yield from _downloads(node, server, scale, directory / "loop")


def _memory(node: Daemon, server: Server, source: Path, concurrency: int) -> Figure:
    upload(server, _TARGET, source)
    before = node.resident_bytes()
    node.forget_peak()
    with ThreadPoolExecutor(concurrency) as threads:
        targets = [f"/v1/files/{each}?erasure=true" for each in range(concurrency)]
        list(threads.map(lambda each: upload(server, each, source), targets))
    growth = (node.resident_bytes(peak=True) - before) / MIB
    for each in range(concurrency):
        send_request(server, "DELETE", f"/v1/files/{each}")
    return Figure(
        name=f"memory, erasure-coded uploads, {concurrency} at a time",
        value=growth,
        detail=f"growth in resident memory from {before / MIB:.0f} MiB",
        unit="MiB",
    )


def _uploads(server: Server, source: Path, scale: Scale, directory: Path) -> Figure:
    def put() -> float:
        send_request(server, "DELETE", "/v1/files/coded")
        os.sync()
        return upload(server, _TARGET, source) / GIB

    rates = interleave_pair(scale.rounds, put, lambda: _baseline_upload(source, directory) / GIB)
    return compare("one large erasure-coded upload, vs. a bare loop", rates, "GiB/s", "bare loop")


def _downloads(node: Daemon, server: Server, scale: Scale, directory: Path) -> Iterator[Figure]:
    def get() -> float:
        return download(server, "/v1/files/coded", scale.large_bytes) / GIB

    rates = interleave_pair(scale.rounds, get, lambda: _baseline_download(directory, range(K)) / GIB)
    yield compare("one large erasure-coded download, vs. a bare loop", rates, "GiB/s", "bare loop")
    healthy = [get() for _ in range(scale.rounds)]
    shards = [path for path in node.blobs() if path.stat().st_size == scale.large_bytes // K]
    for path in shards[:M]:
        path.unlink()
    lost = [get() for _ in range(scale.rounds)]
    yield compare("the same with m shards lost, vs. none lost", (lost, healthy), "GiB/s", "none lost")


def _baseline_upload(source: Path, directory: Path) -> float:
    """Hash, encode and write a file without a server. Return the throughput in bytes per second."""
    directory.mkdir(exist_ok=True)
    coder, started, size = zfec.Encoder(K, K + M), time.perf_counter(), 0
    file_hasher, hashers = hashlib.sha256(), [hashlib.sha256() for _ in range(K + M)]
    files = [(directory / str(index)).open("wb", buffering=0) for index in range(K + M)]
    with source.open("rb", buffering=0) as content:
        while stripe := content.read(_STRIPE_BYTES):
            file_hasher.update(stripe)
            data = [stripe[start : start + _CHUNK_BYTES] for start in range(0, len(stripe), _CHUNK_BYTES)]
            for chunk, file, hasher in zip(
                [*data, *coder.encode(data, range(K, K + M))], files, hashers, strict=True
            ):
                zlib.crc32(chunk)
                hasher.update(chunk)
                file.write(chunk)
            size += len(stripe)
    for file in files:
        os.fsync(file.fileno())
        file.close()
    return size / (time.perf_counter() - started)


def _baseline_download(directory: Path, indexes: Sequence[int]) -> float:
    """Read and verify shards and send their content over a socket. Return the throughput in bytes per second."""
    started, size = time.perf_counter(), 0
    sender, receiver = socket.socketpair()
    drainer = threading.Thread(target=_drain, args=(receiver,))
    drainer.start()
    files = [(directory / str(index)).open("rb", buffering=0) for index in indexes]
    while chunks := [chunk for file in files if (chunk := file.read(_CHUNK_BYTES))]:
        for chunk in chunks:
            zlib.crc32(chunk)
            sender.sendall(chunk)
            size += len(chunk)
    for file in files:
        file.close()
    sender.close()
    drainer.join()
    return size / (time.perf_counter() - started)


def _drain(receiver: socket.socket) -> None:
    buffer = bytearray(1 << 20)
    with receiver:
        while receiver.recv_into(buffer):
            pass
