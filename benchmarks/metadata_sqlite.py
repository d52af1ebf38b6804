"""
Compares the SQLite metadata store with a bare loop of the same statements.

``python -m benchmarks.metadata_sqlite [DIRECTORY]`` prints rates and ratios. The database is created in DIRECTORY,
which defaults to the system's temporary directory. The disk matters because the creations are durable.
"""

from __future__ import annotations

import secrets
import shutil
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import react
from twisted.python.threadpool import ThreadPool

from benchmarks.engine import EngineAdapter
from benchmarks.stores import LARGE, SMALL, create_command, direct_creator, fill, measure_pages, report
from callfs.ids import TokenBytes
from callfs.metadata.commands import Written
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.rows import ROOT, pack_id
from callfs.metadata.sqlite.statements import by_names
from callfs.metadata.sqlite.store import SqliteStore

LOOKUPS = 20_000
CREATES = 2_048
SINGLE_CREATES = 200
IN_FLIGHT = 64

INSERT_INODE = """INSERT INTO inodes (parent_id, name, is_directory, mode, owner, mtime, ctime, created_at,
    generation, content_type, content_id, id) VALUES (?, ?, 0, 420, 'alice', 1, 1, 1, 1, 'text/plain', ?, ?)"""
INSERT_BLOB = """INSERT INTO blobs (inode_id, role, blob_id, place, size, sha256)
    VALUES (?, 0, ?, (SELECT number FROM places WHERE instance_id = 'node-1'), 1024, ?)"""
BY_TWO_NAMES = by_names(2)
TOUCH = "UPDATE inodes SET mtime = 1, ctime = 1, generation = generation + 1 WHERE id = ?"


def create_bare(
    connection: sqlite3.Connection, parent_id: str, directory: str, name: str, token_bytes: TokenBytes
) -> None:
    """Create one file durably using only the write statements, with no reads or checks."""
    command = create_command(f"{directory}/{name}", token_bytes)
    connection.execute("BEGIN IMMEDIATE")
    inode_id = pack_id(command.inode_id)
    connection.execute(INSERT_INODE, (pack_id(parent_id), name, pack_id(command.content_id), inode_id))
    connection.execute(INSERT_BLOB, (inode_id, command.blob.id, command.blob.sha256))
    connection.execute(TOUCH, (pack_id(parent_id),))
    connection.execute("COMMIT")


async def lookups(store: SqliteStore | EngineAdapter, bare: sqlite3.Connection, label: str) -> None:
    """Measure point reads through the store and with the bare statement."""
    names = [f"{number:06}" for number in range(SMALL)] * (LOOKUPS // SMALL)
    paths = [f"/small/{name}" for name in names]
    started = time.perf_counter()
    for path in paths:
        await store.get(path)
    middle = time.perf_counter()
    for name in names:
        bare.execute(BY_TWO_NAMES, (ROOT, "small", name)).fetchall()
    report(f"lookups{label}", LOOKUPS / (middle - started), LOOKUPS / (time.perf_counter() - middle))


async def creates(create: Callable[[str], Deferred[Written]], file: DatabaseFile, label: str) -> None:
    """Measure durable creations through the store and with the bare statements."""
    names: Iterator[str] = (f"/created{label}/{number}" for number in range(CREATES + SINGLE_CREATES))
    started = time.perf_counter()
    for _ in range(CREATES // IN_FLIGHT):
        await gatherResults([create(next(names)) for _ in range(IN_FLIGHT)])
    concurrent_rate = CREATES / (time.perf_counter() - started)
    started = time.perf_counter()
    for name in names:
        await create(name)
    sequential_rate = SINGLE_CREATES / (time.perf_counter() - started)
    parent = (await create(f"/by-hand{label}/first")).inode.parent_id
    connection = file.writer(5)
    token_bytes = secrets.token_bytes
    started = time.perf_counter()
    for number in range(SINGLE_CREATES):
        create_bare(connection, parent, f"/by-hand{label}", str(number), token_bytes)
    bare_rate = SINGLE_CREATES / (time.perf_counter() - started)
    connection.close()
    report(f"creates{label}, {IN_FLIGHT} in flight", concurrent_rate, bare_rate)
    report(f"creates{label}, one at a time", sequential_rate, bare_rate)


async def main(reactor: Any, directory: str | None = None) -> None:
    """Run all measurements."""
    work_directory = Path(tempfile.mkdtemp(prefix="callfs-benchmark-", dir=directory))
    pool = ThreadPool(0, 4)
    pool.start()
    store = SqliteStore(
        work_directory / "callfs.sqlite3",
        reactor=reactor,
        pool=pool,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=60,
    )
    try:
        await store.open()
        await fill(store, "/small", SMALL)
        file = DatabaseFile(work_directory / "callfs.sqlite3", read_only=False, busy_seconds=5)
        reader = file.reader(may_wait=False)
        engine = EngineAdapter(store, reactor)
        await lookups(store, reader, "")
        await creates(direct_creator(store), file, "")
        await lookups(engine, reader, " through the engine")
        await creates(engine.create, file, " through the engine")
        reader.close()
        await fill(store, "/large", LARGE)
        await measure_pages(store)
    finally:
        await store.close()
        pool.stop()
        shutil.rmtree(work_directory)


if __name__ == "__main__":
    react(main, sys.argv[1:])
