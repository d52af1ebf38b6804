"""
Compares the PostgreSQL metadata store with a bare loop of the same statements on as many connections.

``python -m benchmarks.metadata_postgres [CONNECTIONS]`` starts its own durable server and prints rates and ratios.
"""

from __future__ import annotations

import secrets
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import psycopg
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import react

from benchmarks.engine import EngineAdapter
from benchmarks.stores import LARGE, SMALL, create_command, direct_creator, fill, measure_pages, rate, report
from callfs.ids import TokenBytes
from callfs.metadata.commands import Written
from callfs.metadata.postgres import lookup
from callfs.metadata.postgres.pool import prepare_session
from callfs.metadata.postgres.store import PostgresStore
from tests.support.postgres import running

CONNECTIONS = 8
IN_FLIGHT = 64
LOOKUPS = 10_000
CREATES = 2_000

INSERT_INODE = """INSERT INTO callfs_tree (parent_id, name, is_directory, mode, owner, mtime, ctime, created_at,
    generation, content_type, content_id, id)
    VALUES (%s, %s, false, 420, 'alice', 1, 1, 1, 1, 'text/plain', %s, %s)"""
INSERT_BLOB = """INSERT INTO callfs_blobs (inode_id, role, blob_id, kind, instance_id, size, sha256)
    VALUES (%s, 0, %s, 'localfs', 'node-1', 1024, %s)"""
TOUCH = "UPDATE callfs_tree SET mtime = 1, ctime = 1, generation = generation + 1 WHERE id = %s"

Connection = psycopg.Connection[Any]


def create_bare(connection: Connection, parent_id: str, directory: str, name: str, token_bytes: TokenBytes) -> None:
    """Create one file durably using only the write statements, with no reads or checks."""
    command = create_command(f"{directory}/{name}", token_bytes)
    connection.execute("BEGIN")
    connection.execute(INSERT_INODE, (parent_id, name, command.content_id, command.inode_id))
    connection.execute(INSERT_BLOB, (command.inode_id, command.blob.id, command.blob.sha256))
    connection.execute(TOUCH, (parent_id,))
    connection.execute("COMMIT")


def bare_rate(dsn: str, connections: int, total: int, work: Callable[[Connection, int, int], object]) -> float:
    """
    Return the calls of ``work`` per second, using one thread per connection.

    :param work: called with the connection, the connection's number and the call's number.
    """

    def loop(number: int, connection: Connection) -> None:
        for call in range(total // connections):
            work(connection, number, call)

    opened = [psycopg.connect(dsn, autocommit=True) for _ in range(connections)]
    for connection in opened:
        prepare_session(connection, 60)
    threads = [threading.Thread(target=loop, args=each) for each in enumerate(opened)]
    started = time.perf_counter()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    seconds = time.perf_counter() - started
    for connection in opened:
        connection.close()
    return total / seconds


async def lookups(store: PostgresStore | EngineAdapter, dsn: str, connections: int, label: str) -> None:
    """Measure point reads."""
    store_rate = await rate(LOOKUPS, IN_FLIGHT, lambda number: store.get(f"/small/{number % SMALL:06}"))

    def look_up(connection: Connection, number: int, call: int) -> object:
        return connection.execute(lookup.BY_PATH, (["small", f"{call % SMALL:06}"], 2)).fetchall()

    report(f"lookups{label}", store_rate, bare_rate(dsn, connections, LOOKUPS, look_up))


async def creates(create: Callable[[str], Deferred[Written]], dsn: str, connections: int, label: str) -> None:
    """Measure durable creations, first in one directory per connection and then in a single directory."""
    random_sources = [secrets.token_bytes for _ in range(connections)]
    for kind, count in (("many directories", connections), ("one directory", 1)):
        prefix = f"/store{label}-{count}"
        names = [f"{prefix}-{number % count}/{number}" for number in range(CREATES)]
        store_rate = await rate(CREATES, IN_FLIGHT, lambda number, names=names: create(names[number]))  # type: ignore[misc]
        bare_directories = [f"/hand{label}-{count}-{number}" for number in range(count)]
        parents = [(await create(f"{path}/first")).inode.parent_id for path in bare_directories]

        def create_with_statements(
            connection: Connection,
            number: int,
            call: int,
            bare_directories: Any = bare_directories,
            parents: Any = parents,
        ) -> None:
            index = number % len(bare_directories)
            create_bare(
                connection, parents[index], bare_directories[index], f"{number}-{call}", random_sources[number]
            )

        report(f"creates{label}, {kind}", store_rate, bare_rate(dsn, connections, CREATES, create_with_statements))


def bulk_fill(dsn: str, directory: str, count: int) -> None:
    """Bulk-insert many files into a directory."""
    with psycopg.connect(dsn) as connection:
        (parent_id,) = connection.execute(
            "SELECT id FROM callfs_tree WHERE name = %s", (directory.strip("/"),)
        ).fetchall()[0]
        connection.execute(
            """INSERT INTO callfs_tree (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory,
                    name, owner, content_id)
                SELECT %s, md5(name)::uuid, 0, 0, 0, 1, 420, false, name, 'alice', md5('c')::uuid
                FROM (SELECT lpad(n::text, 6, '0') AS name FROM generate_series(1, %s) n) AS names""",
            (parent_id, count),
        )
        connection.execute(
            """INSERT INTO callfs_blobs (inode_id, size, role, blob_id, kind, sha256)
                SELECT id, 1, 0, 'b' || id, 's3', '' FROM callfs_tree
                WHERE parent_id = %s AND id NOT IN (SELECT inode_id FROM callfs_blobs)""",
            (parent_id,),
        )


async def main(reactor: Any, connections_argument: str = str(CONNECTIONS)) -> None:
    """Run all measurements."""
    connections = int(connections_argument)
    with running(durable=True, autovacuum=True, shared_buffers="128MB") as server:
        dsn = server.new_schema()
        store = PostgresStore(
            dsn,
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=60,
            pool_size=connections,
        )
        await store.open()
        try:
            await fill(store, "/small", SMALL)
            engine = EngineAdapter(store, reactor)
            await lookups(store, dsn, connections, "")
            await creates(direct_creator(store), dsn, connections, "")
            await lookups(engine, dsn, connections, " through the engine")
            await creates(engine.create, dsn, connections, " through the engine")
            await engine.create("/large/last")
            bulk_fill(dsn, "/large", LARGE)
            await measure_pages(store)
        finally:
            await store.close()


if __name__ == "__main__":
    react(lambda reactor, *connections_argument: ensureDeferred(main(reactor, *connections_argument)), sys.argv[1:])
