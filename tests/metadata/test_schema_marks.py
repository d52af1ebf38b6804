"""A store raises its schema version when it gets data that older versions would mishandle."""

import sqlite3
import subprocess
from contextlib import closing

import psycopg
from twisted.trial.unittest import TestCase

from callfs.metadata.commands import BeginImport, FinishImport, RegisterInstance, SetDirectory, SetEncryption
from callfs.metadata.features import Feature
from callfs.metadata.sqlite.activation import FORMAT_3
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Principal
from callfs.sharing import Sharing
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.raft.test_state_machine import StateCase, step
from tests.metadata.redis.binding import RedisBinding
from tests.metadata.sqlite.binding import SqliteBinding

ENCRYPT = SetEncryption(at=1, key_number=1, fingerprint="a")
SHARE = SetDirectory(at=1, principal=Principal("root", is_admin=True), path="/", sharing=Sharing.EXPLICIT)


def register(level):
    report = NodeReport(level=int(level))
    return RegisterInstance(at=1, instance_id="node", root_id=None, api_endpoint="", zone="zone", report=report)


def user_version(path):
    with closing(sqlite3.connect(path)) as database:
        return database.execute("PRAGMA user_version").fetchone()[0]


class Marks:
    """:cvar marks: the versions for encryption and for formats 5 to 7, which releases compare with."""

    async def test_an_earlier_mark_does_not_lower_the_version(self):
        store = await self.open_store()
        for command in (register(Feature.FORMAT_7), SHARE, ENCRYPT):
            await store.apply(command)
            assert self.schema() == self.marks[-1]
        await self.open_other()

    async def test_an_import_is_marked(self):
        store = await self.open_store()
        await store.apply(BeginImport(at=1, import_id="import"))
        await store.apply(FinishImport(at=1, import_id="import", store_id="5" * 32))
        assert self.schema() == self.marks[-1]


class ServerMarks(Marks):
    async def test_each_format_has_its_mark(self):
        store = await self.open_store()
        store.version, initial = Feature.FORMAT_5, self.schema()
        await store.apply(register(Feature.FORMAT_5))
        assert self.schema() == initial
        await store.apply(ENCRYPT)
        encrypted = self.schema()
        await store.apply(SHARE)
        shared = self.schema()
        await self.open_other()
        await store.apply(register(Feature.FORMAT_6))  # the upgrade of the last node
        upgraded = self.schema()
        await store.apply(register(Feature.FORMAT_7))
        assert (encrypted, shared, upgraded, self.schema()) == self.marks


class RaftTests(StateCase):
    async def test_each_format_has_its_mark(self):
        (path,), marks = (self.place / "state").glob("state-*.sqlite3"), []
        steps = [(Feature.FORMAT_5, each) for each in (register(Feature.FORMAT_5), ENCRYPT, SHARE)]
        steps += [(each, register(each)) for each in (Feature.FORMAT_6, Feature.FORMAT_7)]
        for number, (version, command) in enumerate(steps):
            await self.current.apply([step(3 + number, 1 + number, command, version=int(version))])
            marks.append(user_version(path))
        assert marks == [FORMAT_3, *SqliteTests.marks]


class SqliteTests(SqliteBinding, Marks, TestCase):
    marks = (6, 7, 8, 9)

    def schema(self):
        return user_version(self.database)


class PostgresTests(PostgresBinding, ServerMarks, TestCase):
    marks = (1_000_000, 1_000_001, 1_000_002, 1_000_003)

    def schema(self):
        with psycopg.connect(self.dsn) as connection:
            return connection.execute("SELECT max(number) FROM callfs_migrations").fetchone()[0]


class RedisTests(RedisBinding, ServerMarks, TestCase):
    marks = (5, 6, 7, 8)

    def schema(self):
        host, _, port = self.server.address.partition(":")
        script = "return redis.call('HGET', redis.call('KEYS', ARGV[1] .. '*store')[1], 'format')"
        command = ["redis-cli", "-h", host, "-p", port, "EVAL", script, "0", self.prefix]
        return int(subprocess.check_output(command))
