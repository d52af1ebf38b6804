"""
Stores that older versions made are opened whole: tree, owners, links, queues, and the bytes of the files.

Each folder below ``tests/data`` has the stores of one format; its ``make.py`` says how they were made.
"""

from __future__ import annotations

import json
import lzma
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.metadata.commands import Remove, TakeApart
from callfs.metadata.export.format import Record
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.raft.state_files import read_meta
from callfs.metadata.sqlite import queries
from callfs.model import Principal
from tests.cluster.nodes import until
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.raft.cluster import MetadataCluster
from tests.metadata.redis.binding import RedisBinding
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.archives import unpack
from tests.support.commands import Commands
from tests.support.daemon import Daemon
from tests.support.raft import Network

FORMAT_1 = Path(__file__).parents[1] / "data" / "format-1"

TREE = {
    "/albums/2023 summer/one.jpg": ("carol", bytes(range(256)) * 8),
    "/albums/2023 summer/two.jpg": ("carol", b"\xff\xd8two"),
    "/docs/%2Fnot-a-slash": ("bob", b"percent"),
    "/docs/-rf *": ("bob", b"wildcard"),
    "/docs/Case": ("alice", b"upper"),
    "/docs/Grüße aus 東京 🗼.txt": ("bob", "Grüße\n".encode()),
    "/docs/case": ("alice", b"lower"),
    '/docs/it\'s "quoted"; DROP TABLE inodes--': ("bob", b"quotes"),
    "/docs/" + "n" * 255: ("alice", b"as long as a name may be"),
    "/docs/report (final) 100%.txt": ("alice", b"A name with signs that mean something in URLs.\n"),
    "/empty": ("alice", b""),
    "/readme.txt": ("alice", b"The first file, replaced.\n"),
}
"""Every file: its owner, and its bytes."""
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
        await until(lambda: store.rules == 2, "the newer rules")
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
        state = MetadataCluster(folder / "new", 1, Network(reactor)).place("n4").make_state()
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
        assert reader.tally.counts.inodes == len(TREE) + DIRECTORIES


class StoredPostgresTests(PostgresBinding, TestCase):
    """A dump of the tables."""

    async def test_postgres(self) -> None:
        """The dump is restored, and opened."""
        server = self.server()
        self.addCleanup(server.execute, "DROP SCHEMA callfs CASCADE")
        server.execute(lzma.decompress((FORMAT_1 / "postgres.sql.xz").read_bytes()).decode())
        store = await self.opened(server.dsn(options="-csearch_path=callfs"))
        assert await held(store) == expected()
        assert await store.verify() == []


class StoredRedisTests(RedisBinding, TestCase):
    """The keys of a store."""

    async def test_redis(self) -> None:
        """The keys are made again, and the store opened."""
        for line in lzma.decompress((FORMAT_1 / "redis.json.xz").read_bytes()).splitlines():
            self.server.command(*(word.encode("latin-1") for word in json.loads(line)))
        store = await self.opened("callfs:")
        assert await held(store) == expected()
        assert await store.verify() == []


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[Daemon]:
    """A node on the stored database and root folder."""
    unpacked("sqlite.tar.xz", tmp_path)
    node = Daemon(tmp_path)
    yield node.start()
    node.close()


def test_a_node_serves_every_file(daemon: Daemon) -> None:
    """All names are listed with their owners, and all bytes are what they were."""
    client = daemon.client("alice")
    listed = client.directory("/", recursive="true", limit=1000).json()["items"]
    owners = {entry["path"]: entry["owner"] for entry in listed if entry["type"] == "file"}
    assert owners == {path: owner for path, (owner, _) in TREE.items()}
    for path, (_, content) in TREE.items():
        assert client.content(path) == content
