"""
Compares the Redis metadata store with a bare loop of the same commands: ``python -m benchmarks.metadata_redis``.

Starts its own server with ``appendonly yes`` and ``appendfsync always``, and prints rates and ratios. The bare loop
uses txredisapi's pool with the same number of connections and requests in flight. A creation takes two requests,
one that reads and one that writes. The bare loop sends the same read, followed by a script that only writes.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

import txredisapi
from twisted.internet.defer import Deferred
from twisted.internet.task import react

from benchmarks.engine import EngineAdapter
from benchmarks.stores import LARGE, SMALL, create_command, direct_creator, fill, measure_pages, rate, report
from callfs.metadata.commands import CreateFile, Written
from callfs.metadata.redis.facts import initial_queries
from callfs.metadata.redis.lua import FACTS, POINT
from callfs.metadata.redis.store import RedisStore
from callfs.redis.access import RedisAccess

CONNECTIONS = 8
IN_FLIGHT = 32
LOOKUPS = 8_000
CREATES = 4_000

BARE_WRITE_SCRIPT = """
redis.call('SET', KEYS[1] .. 'i:' .. ARGV[1], ARGV[3])
redis.call('ZADD', KEYS[1] .. 'children', 0, ARGV[2] .. '\\0' .. ARGV[1])
redis.call('ZADD', KEYS[1] .. 'blobs', 0, ARGV[4] .. '\\0' .. ARGV[1])
redis.call('SETRANGE', KEYS[1] .. 'parent', 0, ARGV[5])
redis.call('HINCRBY', KEYS[1] .. 'store', 'files', 1)
redis.call('HINCRBY', KEYS[1] .. 'store', 'bytes', 1024)
return 'done'
"""


async def lookups(store: RedisStore | EngineAdapter, bare: Any, label: str) -> None:
    """Measure point reads through the store and with the bare script."""
    paths = [f"/small/{number % SMALL:06}" for number in range(LOOKUPS)]
    await bare.script_load(POINT.body)
    arguments = ("callfs:{fs}:", store.store_id, "get")
    bare_rate = await rate(
        LOOKUPS, IN_FLIGHT, lambda n: bare.execute_command("EVALSHA", POINT.digest, 1, *arguments, paths[n])
    )
    store_rate = await rate(LOOKUPS, IN_FLIGHT, lambda n: store.get(paths[n]))
    report(f"lookups{label}", store_rate, bare_rate)


async def creates(create: Callable[[str], Deferred[Written]], store_id: str, bare: Any, label: str) -> None:
    """Measure durable creations through the store and with the bare scripts."""
    token_bytes = secrets.token_bytes
    digest = await bare.script_load(BARE_WRITE_SCRIPT)
    await bare.script_load(FACTS.body)

    async def write(command: CreateFile) -> None:
        arguments = (command.inode_id, command.path, bytes(180), command.blob.id, bytes(24))
        await bare.execute_command("EVALSHA", digest, 1, "bare:", *arguments)

    async def read_and_write(command: CreateFile) -> None:
        queries = [word for query in initial_queries(command) for word in query]
        await bare.execute_command("EVALSHA", FACTS.digest, 1, "callfs:{fs}:", store_id, "", "1000", *queries)
        await write(command)

    await create(f"/created{label}/first")
    writes = await rate(CREATES, IN_FLIGHT, lambda n: write(create_command(f"/by-hand/{n}", token_bytes)))
    both = await rate(
        CREATES, IN_FLIGHT, lambda n: read_and_write(create_command(f"/by-hand-too/{n}", token_bytes))
    )
    store_rate = await rate(CREATES, IN_FLIGHT, lambda n: create(f"/created{label}/{n}"))
    report(f"creates{label}", store_rate, both)
    print(f"           (vs. the writes alone, {writes:,.0f}/s: ratio {store_rate / writes:.2f})")


async def main(reactor: Any) -> None:
    """Run all measurements."""
    from tests.support.redis import DURABLE, RedisServer

    server = RedisServer(**DURABLE).start()
    store = RedisStore(
        RedisAccess(server.address),
        reactor=reactor,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=60,
        pool_size=CONNECTIONS,
    )
    bare = txredisapi.lazyConnectionPool(
        "127.0.0.1", server.port, poolsize=CONNECTIONS, charset=None, convertNumbers=False
    )
    try:
        await store.open()
        await fill(store, "/small", SMALL)
        engine = EngineAdapter(store, reactor)
        await lookups(store, bare, "")
        await creates(direct_creator(store), store.store_id, bare, "")
        await lookups(engine, bare, " through the engine")
        await creates(engine.create, store.store_id, bare, " through the engine")
        server.configure(appendfsync="no")
        await fill(store, "/large", LARGE)
        await measure_pages(store)
    finally:
        await bare.disconnect()
        await store.close()
        server.stop()


if __name__ == "__main__":
    react(main)
