"""
Compares the local backend with plain system calls and prints the ratios.

Usage: ``python -m benchmarks.localfs [DIRECTORY]``. The directory selects the disk to measure and defaults to the
system's temporary directory. The benchmark needs 2 GiB there and deletes its files at the end.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from callfs.backends.localfs.backend import LocalBackend
from callfs.ids import new_blob_id
from callfs.runtime.deferreds import returns_deferred

GIB = 1 << 30
CHUNK_BYTES = 64 * 1024
SMALL_BYTES = 1024
SMALL_COUNT = 3200
WRITERS = 32
THREADS = 8


def now() -> int:
    """Return the current timestamp in microseconds."""
    return time.time_ns() // 1000


def new_id() -> str:
    """Return a new blob ID."""
    return new_blob_id(now(), secrets.token_bytes)


def plain_large(directory: Path, chunk: bytes) -> float:
    """Return the seconds needed to write 1 GiB with SHA-256 and fsync in one thread."""
    started = time.perf_counter()
    digest = hashlib.sha256()
    with (directory / "plain").open("wb", buffering=0) as file:
        for _ in range(GIB // len(chunk)):
            file.write(chunk)
            digest.update(chunk)
        os.fsync(file.fileno())
    elapsed = time.perf_counter() - started
    (directory / "plain").unlink()
    return elapsed


def plain_small(parent: Path, rename: bool) -> float:
    """Return the files per second that one process can create and fsync in a loop."""
    data = os.urandom(SMALL_BYTES)
    directory_fd = os.open(parent, os.O_RDONLY)
    started = time.perf_counter()
    for number in range(SMALL_COUNT // 4):
        fd = os.open(parent / f"new{number}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        os.write(fd, data)
        os.fsync(fd)
        os.close(fd)
        if rename:
            os.rename(parent / f"new{number}", parent / f"done{number}")
            os.fsync(directory_fd)
    rate = SMALL_COUNT / 4 / (time.perf_counter() - started)
    os.close(directory_fd)
    for path in parent.iterdir():
        path.unlink()
    return rate


@returns_deferred
async def large_upload(backend: LocalBackend, chunk: bytes, declared_size: int | None) -> float:
    """Return the seconds needed to stage, write and commit 1 GiB."""
    blob_id = new_id()
    started = time.perf_counter()
    staged = await backend.stage(blob_id, declared_size)
    for _ in range(GIB // len(chunk)):
        await staged.write(chunk)
    await staged.commit()
    elapsed = time.perf_counter() - started
    await backend.delete(blob_id)
    return elapsed


@returns_deferred
async def small_writer(backend: LocalBackend, count: int) -> None:
    """Write blobs sequentially, as one connection would."""
    data = os.urandom(SMALL_BYTES)
    for _ in range(count):
        staged = await backend.stage(new_id(), SMALL_BYTES)
        await staged.write(data)
        await staged.commit()


@returns_deferred
async def small_reader(backend: LocalBackend, ids: list[str]) -> None:
    """Open, read and close each blob, as a GET does."""
    for blob_id in ids:
        reader = await backend.open(blob_id)
        await reader.read(0, reader.size)
        reader.close()


async def _rate(work: Callable[[], Deferred[Any]], count: int) -> float:
    started = time.perf_counter()
    await work()
    return count / (time.perf_counter() - started)


async def measure(reactor: Any, pool: ThreadPool, directory: Path) -> None:
    """Run each measurement once and print the results."""
    (directory / "root").mkdir()
    (directory / "plain").mkdir()
    backend = LocalBackend(directory / "root", reactor=reactor, pool=pool, now=now, min_free_bytes=0)
    chunk = os.urandom(CHUNK_BYTES)
    for declared_size in (GIB, None):
        plain = plain_large(directory / "plain", chunk)
        ours = await large_upload(backend, chunk, declared_size)
        print(
            f"1 GiB upload, declared size {declared_size}: {GIB / ours / 1e6:.0f} MB/s; "
            f"ratio to plain {plain / ours:.2f}"
        )

    create, rename = plain_small(directory / "plain", False), plain_small(directory / "plain", True)
    # Warm up: the first writes create the 1,024 subdirectories, which should not be measured.
    await gatherResults([small_writer(backend, 100) for _ in range(WRITERS)])
    rate = await _rate(
        lambda: gatherResults([small_writer(backend, SMALL_COUNT // WRITERS) for _ in range(WRITERS)]), SMALL_COUNT
    )
    print(f"1 KiB commits, {WRITERS} writers: {rate:.0f}/s; ratio to create+fsync {rate / create:.2f}, "
          f"to create+fsync+rename+fsync {rate / rename:.2f}")  # fmt: skip
    ids = [found.id for found in await backend.list_blobs(limit=SMALL_COUNT)]
    print(f"1 KiB reads: {await _rate(lambda: small_reader(backend, ids), len(ids)):.0f}/s")
    await backend.close()


def main(reactor: Any, directory: str = tempfile.gettempdir()) -> Deferred[None]:
    """Run the benchmark in a temporary directory. This is the entry point for ``react``."""
    pool = ThreadPool(minthreads=0, maxthreads=THREADS)
    pool.start()

    async def run() -> None:
        try:
            with tempfile.TemporaryDirectory(dir=directory) as work:
                await measure(reactor, pool, Path(work))
        finally:
            pool.stop()

    coroutine: Coroutine[Any, Any, None] = run()
    return Deferred.fromCoroutine(coroutine)


if __name__ == "__main__":
    react(main, sys.argv[1:])
