"""
Stores that older versions made are opened whole: tree, owners, links, queues, and the bytes of the files.

Each folder below ``tests/data`` has the stores of one format; its ``make.py`` says how they were made.
"""

import signal
import sqlite3
import sys
from collections.abc import Iterable
from contextlib import closing
from itertools import count
from pathlib import Path

import msgspec
from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import TestCase

from callfs.errors import ResourceLocked
from callfs.metadata.commands import Activate, Remove, TakeApart
from callfs.metadata.decisions.tree.lock_records import LOCKS_BY_PATH
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import InodeRecord, Record, TableRecord
from callfs.metadata.features import LATEST_RULES, Feature
from callfs.metadata.feed import CHANGES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.raft.state_files import read_meta
from callfs.metadata.sqlite import queries
from callfs.model import Principal
from tests import tiers
from tests.cluster.nodes import until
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


def expected() -> list[bytes]:
    """The records of the export, in no order, as today's code writes them."""
    records = msgspec.json.Decoder(Record)
    lines = (FORMAT_1 / "export.jsonl").read_bytes().splitlines()[1:-1]
    return sorted(msgspec.json.encode(records.decode(line)) for line in lines)


async def held(store: IMetadataStore) -> list[bytes]:
    """What a store gives out, in no order."""
    lines: list[bytes] = []
    await store.export(lambda records: lines.extend(msgspec.json.encode(record) for record in records))
    return sorted(lines)


class StoredMetadataTests(SqliteBinding, TestCase):
    """Databases and raft folders on the local disk."""

    base_folder = TMPFS

    async def assert_whole(self, store: IMetadataStore) -> None:
        """It has what the export has, holds together, and takes changes."""
        assert await held(store) == expected()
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
        for store in stores:
            assert await held(store) == expected()
        # Garbage is dropped by the numbers of its rows.
        first, *others = [await store.garbage(2**62, "localfs", "node-1") for store in stores]
        assert others == [first] * 2
        assert first
        await self.assert_whole(await (await cluster.leader()).store())

    async def test_raft_goes_on_by_the_newer_rules(self) -> None:
        """They begin on all nodes once all have said that they know them."""
        folder = self.folder()
        unpacked("raft.tar.xz", folder)
        cluster = MetadataCluster(folder, 3, Network(reactor))
        self.addCleanup(cluster.stop)
        first, *others = cluster.places.values()
        for place in others:
            await place.start()
        store = await others[0].store()
        make = Commands(7)
        await store.apply(make.create("/tree/a/f", "alice"))
        assert store.rules == 1
        assert (await store.apply(make.remove("/tree", recursive=True))).count == 3
        await first.start()
        await until(lambda: store.rules == LATEST_RULES, "the newer rules")
        await store.apply(make.create("/tree/a/f", "alice"))
        assert (await store.apply(make.remove("/tree", recursive=True))).count == 2
        take_apart = TakeApart(at=make.tick(), garbage_not_before_at=make.now)
        assert (await (await first.store()).apply(take_apart)).count == 3
        assert await store.verify() == []

    async def test_a_copy_of_an_older_leader(self) -> None:
        """A node that is sent the state of a node of version 1 upgrades it on its way in."""
        folder = self.folder()
        unpacked("raft.tar.xz", folder)
        (path,) = (folder / "n2" / "state").glob("state-*.sqlite3")
        received = folder / "received"
        with closing(sqlite3.connect(path)) as old, closing(sqlite3.connect(received)) as copy:
            old.backup(copy)
            meta = read_meta(copy)
        cluster = MetadataCluster(folder / "new", 1, Network(reactor))
        self.addCleanup(cluster.stop)
        state = cluster.place("n4").make_state()
        await state.open()
        self.addCleanup(state.close)
        await state.install(received, meta)
        inode = await state.readers.threaded(queries.get, "/docs/Case")
        assert inode.owner == "alice"
        await state.close()
        assert await state.open() == meta

    def test_export(self) -> None:
        """Every line of an exported file is read."""
        reader = ExportReader()
        for line in (FORMAT_1 / "export.jsonl").read_bytes().splitlines(keepends=True):
            reader.line(line)
        reader.end()
        assert reader.counts.inodes == len(FILES[FORMAT_1]) + DIRECTORIES


async def assert_format_2_is_whole(store: IMetadataStore) -> None:
    """Check that a store differs from the export only by the conversion of its locks and copy markers."""
    exported: list[Record] = []
    await store.export(exported.extend)
    before = map(msgspec.json.Decoder(Record).decode, (FORMAT_2 / "export.jsonl").read_bytes().splitlines()[1:-1])
    assert comparable(exported) == comparable(before)
    assert (await store.get("/")).headers.keys() == {"draining"}
    assert {each.value.path: each.value.token for each in await LOCKS_BY_PATH.read_page(store)} == LOCK_TOKENS
    assert [each.name for each in await COPY_LEASES.read_page(store)] == [(await store.get("/.unfinished-copy")).id]
    make = Commands()
    for path in ("/locked/file.txt", "/locked/tree/new"):
        await failure(store.apply(make.put(path, **make.small(b"x"))), ResourceLocked)
    assert await store.verify() == []
    assert (await store.apply(TakeApart(at=make.tick(), garbage_not_before_at=make.now))).count == 5
    await store.apply(make.create("/new"))
    assert (await CHANGES.read_last(store)).value.after.path == "/new"
    assert await store.verify() == []


def comparable(records: Iterable[Record]) -> list[bytes]:
    """Encode records in no order, without what the conversion changes."""
    lines = []
    for record in records:
        if isinstance(record, InodeRecord) and record.inode.path in ("/", *LOCK_TOKENS):
            inode = msgspec.structs.replace(record.inode, headers=None, generation=0)
            lines.append(msgspec.json.encode([inode, record.content]))
        elif not isinstance(record, TableRecord):
            lines.append(msgspec.json.encode(record))
    return sorted(lines)


KILLED = """
import os, signal, sys
from twisted.internet import reactor, task
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.sqlite.store import SqliteStore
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

if kind == "sqlite":
    store = SqliteStore(location, pool=reactor.getThreadPool(), failpoint=failpoint, **options)
elif kind == "postgres":
    store = PostgresStore(location, pool_size=1, failpoint=failpoint, **options)
else:
    RedisPool.run = counted(RedisPool.run)
    store = RedisStore(RedisAccess(location), pool_size=1, **options)
task.react(lambda _: store.open())
"""


def is_killed_in_upgrade(kind: str, location: object, step: object) -> bool:
    """Open a store in a process that gets SIGKILL at a failpoint, or after a number of Redis scripts."""
    child = run([sys.executable, "-c", KILLED, kind, str(location), str(step)])
    assert child.returncode in (0, -signal.SIGKILL), child.stderr
    return child.returncode != 0


class StoredFormat2Tests(SqliteBinding, TestCase):
    """Databases and Raft directories of format 2."""

    base_folder = TMPFS

    async def test_sqlite_after_a_killed_upgrade(self) -> None:
        folder = self.folder()
        unpack(FORMAT_2 / "sqlite.tar.xz", folder)
        assert is_killed_in_upgrade("sqlite", folder / "callfs.sqlite3", "metadata.activating")
        await assert_format_2_is_whole(await self.opened(folder / "callfs.sqlite3"))

    async def test_raft(self) -> None:
        """Each node replays the old lock commands that it had not applied, and then they all convert the same."""
        folder = self.folder()
        unpack(FORMAT_2 / "raft.tar.xz", folder)
        cluster = MetadataCluster(folder, 3, Network(reactor))
        self.addCleanup(cluster.stop)
        for place in cluster.places.values():
            await place.start()
        first, *others = [await place.store() for place in cluster.places.values()]
        await until(lambda: first.supports(Feature.FORMAT_3), "format 3")
        await first.apply(Activate(at=0))
        assert [await held(store) for store in others] == [await held(first)] * 2
        await assert_format_2_is_whole(first)


class StoredPostgresTests(PostgresBinding, TestCase):
    """Dumps of the tables."""

    async def test_format_1(self) -> None:
        store = await self.opened(load_postgres(self.server(), FORMAT_1))
        assert await held(store) == expected()
        assert await store.verify() == []

    async def test_format_2_after_a_killed_upgrade(self) -> None:
        """The process is killed after the migration, at each step of the conversion."""
        dsn = load_postgres(self.server(), FORMAT_2)
        for step in ("metadata.decided", "metadata.before_commit", "metadata.after_commit"):
            assert is_killed_in_upgrade("postgres", dsn, step)
        await assert_format_2_is_whole(await self.opened(dsn))

    async def test_format_2_on_two_nodes_at_once(self) -> None:
        dsn = load_postgres(self.server(), FORMAT_2)
        stores = await gatherResults([Deferred.fromCoroutine(self.opened(dsn)) for _ in range(2)])
        await assert_format_2_is_whole(stores[0])


class StoredRedisTests(RedisBinding, TestCase):
    """The keys of stores."""

    async def test_format_1(self) -> None:
        load_redis(self.server, FORMAT_1)
        store = await self.opened("callfs:")
        assert await held(store) == expected()
        assert await store.verify() == []

    async def test_format_2_after_a_killed_upgrade(self) -> None:
        """The process is killed after each script, until it gets through."""
        for step in count(1, tiers.sized(2, 1)):
            load_redis(self.server, FORMAT_2)
            is_killed = is_killed_in_upgrade("redis", self.server.address, step)
            store = await self.opened("callfs:")
            await assert_format_2_is_whole(store)
            await store.close()
            if not is_killed:
                break
        assert step > 5
