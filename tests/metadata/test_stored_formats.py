"""
Stores that older versions made are opened whole: tree, owners, links, queues, and the bytes of the files.

Each folder below ``tests/data`` has the stores of one format; its ``make.py`` says how they were made.
"""

import json
import os
import signal
import sqlite3
import sys
from collections.abc import Iterable
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import TestCase

from callfs.errors import ResourceLocked
from callfs.metadata.commands import Remove, TakeApart
from callfs.metadata.decisions.tree.lock_records import LOCKS_BY_PATH
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import GarbageRecord, InodeRecord, Record, TableRecord, Tally
from callfs.metadata.feed import CHANGES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.raft.state_files import read_meta
from callfs.metadata.records import key_range
from callfs.metadata.sqlite import queries
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.storage.layout import index_record
from callfs.metadata.storage.stored import damaged_ids, recorded
from callfs.model import Principal
from callfs.offline.catalog import read_records
from tests import tiers
from tests.contract.metadata_base import failure
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.raft.cluster import MetadataCluster
from tests.metadata.redis.binding import RedisBinding
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.archives import unpack
from tests.support.commands import Commands
from tests.support.forking import run
from tests.support.raft import Network
from tests.support.stored import FILES, FORMAT_1, FORMAT_2, LOCK_TOKENS, load_postgres, load_redis

DIRECTORIES = 7


def unpacked(name: str, folder: Path) -> None:
    """Put the files of an archive into a folder."""
    unpack(FORMAT_1 / name, folder)


def read_export(source: Path) -> tuple[ExportReader, list[Record]]:
    """Return the reader of a sample's export, and its records as today's code reads them."""
    reader = ExportReader()
    with open(source / "export.jsonl", "rb") as export:
        return reader, list(read_records(export, reader))


def queued_files(source: Path) -> dict[str, dict[str, Any]]:
    """Return the target of each task in a sample's replication queue, by inode ID."""
    lines = map(json.loads, (source / "export.jsonl").read_bytes().splitlines())
    entries = [each["replication"] for each in lines if each["record"] == "replication"]
    return {each["inode_id"]: each["order"]["target"] for each in entries}


async def assert_equals_export(
    store: IMetadataStore, source: Path, converted: Iterable[str] = (), from_log: bool = False
) -> None:
    """
    Check that a store has the lines of a sample's export, and a goal or a mark for each queued task.

    :param converted: the paths of further inodes whose headers and generation have changed.
    :param from_log: whether the end of an old Raft log was applied under today's rules.
    """
    queued, found = queued_files(source), []
    await store.export(found.extend)
    lines = (source / "export.jsonl").read_bytes().splitlines()[1:-1]
    before = [msgspec.json.decode(line, type=Record) for line in lines if b'"record":"replication"' not in line]
    changed = {*queued, *[(await store.get(path)).id for path in converted]}
    if from_log:
        found, before = list(map(under_any_rules, found)), list(map(under_any_rules, before))
    assert comparable(found, changed) == comparable(before, changed)
    for inode_id, target in queued.items():
        file = await store.get_by_id(inode_id)
        assert await store.records(*key_range(index_record(file)[0]))
        if target["kind"] == "shards":
            assert damaged_ids(file) == set(target["ids"])
        else:
            assert recorded(file).goal.replica == target["kind"]


def under_any_rules(record: Record) -> Record:
    """Omit what today's rules decide otherwise: they mark implicit directories, and purge removed trees later."""
    if isinstance(record, InodeRecord) and record.inode.headers == {":implicit": "1"}:
        return InodeRecord(inode=msgspec.structs.replace(record.inode, headers=None))
    return msgspec.structs.replace(record, not_before_at=0) if isinstance(record, GarbageRecord) else record


def comparable(records: Iterable[Record], changed: set[str]) -> list[bytes]:
    """Encode records in no order, without what the conversion changes."""
    lines = []
    for record in records:
        if isinstance(record, InodeRecord) and record.inode.id in changed:
            inode = msgspec.structs.replace(record.inode, headers=None, generation=0)
            lines.append(msgspec.json.encode([inode, record.content]))
        elif not (isinstance(record, TableRecord) and record.key.startswith(("lock", "copy/"))):
            lines.append(msgspec.json.encode(record))
    return sorted(lines)


async def imported(store: IMetadataStore, source: Path) -> IMetadataStore:
    """Import a sample's export into an empty store."""
    (reader, records), tally, make = read_export(source), Tally(), Commands()
    steps = Import(store, now=make.tick, token_bytes=make.token_bytes)
    tally.add(records)
    await steps.begin(again=False)
    await steps.add(records)
    await steps.check(tally, lambda _: None)
    await steps.finish(reader.header.store_id, reader.commands)
    return store


class ImportedSamples:
    """The exports of the formats that need a conversion, imported into the store of a binding."""

    async def test_the_export_of_format_1(self) -> None:
        await assert_equals_export(await imported(await self.open_store(), FORMAT_1), FORMAT_1)

    async def test_the_export_of_format_2(self) -> None:
        await assert_format_2_is_whole(await imported(await self.open_store(), FORMAT_2), removed_inodes=0)


async def held(store: IMetadataStore) -> list[bytes]:
    """What a store gives out, in no order."""
    lines: list[bytes] = []
    await store.export(lambda records: lines.extend(msgspec.json.encode(record) for record in records))
    return sorted(lines)


class StoredMetadataTests(SqliteBinding, ImportedSamples, TestCase):
    """Databases and raft folders on the local disk."""

    base_folder = TMPFS

    async def assert_whole(self, store: IMetadataStore, from_log: bool = False) -> None:
        """It has what the export has, holds together, and takes changes."""
        await assert_equals_export(store, FORMAT_1, from_log=from_log)
        assert await store.verify() == []
        now = 1_800_000_000_000_000
        removal = Remove(at=now, principal=Principal("alice"), path="/empty", garbage_not_before_at=now)
        assert (await store.apply(removal)).count == 1

    async def test_sqlite(self) -> None:
        """A database whose last changes are in its write-ahead log."""
        folder = self.folder()
        unpacked("sqlite.tar.xz", folder)
        assert (folder / "callfs.sqlite3-wal").stat().st_size > 0
        await self.assert_whole(await self.opened(folder / "callfs.sqlite3"))

    async def test_raft(self) -> None:
        """Three nodes that stopped at different entries, before a refused move and a removal, come to the same."""
        folder = self.folder()
        unpacked("raft.tar.xz", folder)
        cluster = MetadataCluster(folder, 3, Network(reactor))
        self.addCleanup(cluster.stop)
        for place in cluster.places.values():
            await place.start()
        await cluster.known_to_all()
        stores = [await place.store() for place in cluster.places.values()]
        assert [await held(store) for store in stores[1:]] == [await held(stores[0])] * 2
        # Garbage is dropped by the numbers of its rows.
        first, *others = [await store.garbage(2**62, "localfs", "node-1") for store in stores]
        assert others == [first] * 2
        assert first
        await self.assert_whole(await (await cluster.leader()).store(), from_log=True)

    def test_export(self) -> None:
        """Every line of an exported file is read."""
        reader, _ = read_export(FORMAT_1)
        assert reader.counts.inodes == len(FILES[FORMAT_1]) + DIRECTORIES


async def assert_format_2_is_whole(store: IMetadataStore, removed_inodes: int = 5, from_log: bool = False) -> None:
    """Check that a store differs from the export only by the conversion of its locks, copy markers and queue."""
    assert queued_files(FORMAT_2)
    await assert_equals_export(store, FORMAT_2, ("/", *LOCK_TOKENS), from_log)
    assert (await store.get("/")).headers.keys() == {"draining"}
    assert {each.value.path: each.value.token for each in await LOCKS_BY_PATH.read_page(store)} == LOCK_TOKENS
    assert [each.name for each in await COPY_LEASES.read_page(store)] == [(await store.get("/.unfinished-copy")).id]
    make = Commands()
    for path in ("/locked/file.txt", "/locked/tree/new"):
        await failure(store.apply(make.put(path, **make.small(b"x"))), ResourceLocked)
    assert await store.verify() == []
    assert (await store.apply(TakeApart(at=make.tick(), garbage_not_before_at=make.now))).count == removed_inodes
    await store.apply(make.create("/new"))
    assert (await CHANGES.read_last(store)).value.after.path == "/new"
    assert await store.verify() == []


KILLED = """
import os, signal, sys
from twisted.internet import reactor, task
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.sqlite.store import SqliteStore
from callfs.migrations.postgres import upgrade
from callfs.redis.access import RedisAccess
from callfs.redis.pool import RedisPool

kind, location, step = sys.argv[1:]
options = {"reactor": reactor, "token_bytes": os.urandom, "op_timeout_seconds": 20}

def failpoint(name):
    if name == step:
        os.kill(os.getpid(), signal.SIGKILL)

def counted(run, scripts=[]):
    async def run_script(*arguments, **keywords):
        reply = await run(*arguments, **keywords)
        scripts.append(reply)
        failpoint(str(len(scripts)))
        return reply
    return run_script

def counted_statements(execute, calls=[]):
    def execute_statements(*arguments):
        calls.append(execute(*arguments))
        failpoint(str(len(calls)))
    return execute_statements

if kind == "sqlite":
    store = SqliteStore(location, pool=reactor.getThreadPool(), failpoint=failpoint, **options)
elif kind == "postgres":
    upgrade.execute_statements = counted_statements(upgrade.execute_statements)
    store = PostgresStore(location, pool_size=1, **options)
else:
    RedisPool.run = counted(RedisPool.run)
    store = RedisStore(RedisAccess(location), pool_size=1, **options)
task.react(lambda _: store.open())
"""


def is_killed_in_upgrade(kind: str, location: object, step: object) -> bool:
    """Open a store in a process that gets SIGKILL at a failpoint, or after a number of changes or scripts."""
    child = run([sys.executable, "-c", KILLED, kind, str(location), str(step)])
    assert child.returncode in (0, -signal.SIGKILL), child.stderr
    return child.returncode != 0


class StoredFormat2Tests(SqliteBinding, TestCase):
    """Databases and Raft directories of format 2."""

    base_folder = TMPFS

    async def test_sqlite_after_a_killed_upgrade(self) -> None:
        folder = self.folder()
        unpack(FORMAT_2 / "sqlite.tar.xz", folder)
        assert is_killed_in_upgrade("sqlite", folder / "callfs.sqlite3", "metadata.upgrading")
        await assert_format_2_is_whole(await self.opened(folder / "callfs.sqlite3"))

    def test_equal_states_stay_equal(self) -> None:
        """The upgrade of a Raft state uses no clock or randomness, and keeps the tables of the state machine."""
        for source in (FORMAT_1, FORMAT_2):
            dumps = []
            for _ in range(2):
                unpack(source / "raft.tar.xz", folder := self.folder())
                (path,) = (folder / "n2" / "state").glob("state-*.sqlite3")
                with closing(sqlite3.connect(path)) as connection:
                    meta = read_meta(connection)
                DatabaseFile(path, read_only=False, busy_seconds=1.0).prepare(os.urandom)
                with closing(sqlite3.connect(path)) as connection:
                    assert (read_meta(connection), queries.verify(connection)) == (meta, [])
                    dumps.append(list(connection.iterdump()))
            assert dumps[0] == dumps[1]
            assert "replications" not in "".join(dumps[0])

    async def test_raft(self) -> None:
        """The nodes had applied different parts of the old lock commands, and come to the same."""
        folder = self.folder()
        unpack(FORMAT_2 / "raft.tar.xz", folder)
        cluster = MetadataCluster(folder, 3, Network(reactor))
        self.addCleanup(cluster.stop)
        for place in cluster.places.values():
            await place.start()
        first, *others = [await place.store() for place in cluster.places.values()]
        assert [await held(store) for store in others] == [await held(first)] * 2
        await assert_format_2_is_whole(first, from_log=True)


class StoredPostgresTests(PostgresBinding, ImportedSamples, TestCase):
    """Dumps of the tables."""

    async def test_format_1(self) -> None:
        store = await self.opened(load_postgres(self.server(), FORMAT_1))
        await assert_equals_export(store, FORMAT_1)
        assert await store.verify() == []

    async def test_format_2_after_a_killed_upgrade(self) -> None:
        """The process is killed in the conversion of the data, after the tables have changed."""
        dsn = load_postgres(self.server(), FORMAT_2)
        assert is_killed_in_upgrade("postgres", dsn, 3)
        await assert_format_2_is_whole(await self.opened(dsn))

    async def test_format_2_on_two_nodes_at_once(self) -> None:
        dsn = load_postgres(self.server(), FORMAT_2)
        stores = await gatherResults([Deferred.fromCoroutine(self.opened(dsn)) for _ in range(2)])
        await assert_format_2_is_whole(stores[0])


class StoredRedisTests(RedisBinding, ImportedSamples, TestCase):
    """The keys of stores."""

    async def test_format_1(self) -> None:
        load_redis(self.server, FORMAT_1)
        store = await self.opened("callfs:")
        await assert_equals_export(store, FORMAT_1)
        assert await store.verify() == []

    async def test_format_2_after_a_killed_upgrade(self) -> None:
        """The process is killed after each script, until it gets through."""
        for step in count(1, tiers.sized(4, 1)):
            load_redis(self.server, FORMAT_2)
            is_killed = is_killed_in_upgrade("redis", self.server.address, step)
            store = await self.opened("callfs:")
            await assert_format_2_is_whole(store)
            await store.close()
            if not is_killed:
                break
        assert step > 5
