"""Opening the PostgreSQL store: made, recognised, upgraded, refused."""

from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import gatherResults
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.formats import FORMAT
from callfs.metadata.interfaces import StoreUnusable, WrongStore
from callfs.migrations.postgres.upgrade import script
from callfs.model import S3Placement
from tests.contract.metadata_base import failure
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.commands import Commands
from tests.support.stored import FORMAT_1, load_postgres

pytestmark = pytest.mark.postgres

APPLIED_AT = "applied_at timestamptz DEFAULT now()"
OLD_FILE = """
INSERT INTO store (id) VALUES ('0123');
INSERT INTO inodes (id, path, parent_id, name, depth, type, mode, owner, mtime, ctime, created_at, generation,
    content_id)
VALUES (repeat('a', 32), '/f', repeat('0', 32), 'f', 1, 'file', 420, 'alice', 1, 1, 1, 1, repeat('c', 32));
INSERT INTO blobs (inode_id, role, blob_id, kind, instance_id, size, sha256)
VALUES (repeat('a', 32), 0, 'b', 'localfs', 'node-1', 3, '0');
"""
"""What every version can hold."""
TABLES = "relnamespace = current_schema()::regnamespace AND relkind = 'r'"
DEFINITIONS = (
    f"""SELECT relname, reloptions, attnum, attname, atttypid, attcollation, attnotnull, attstorage, attidentity,
    pg_get_expr(adbin, adrelid) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
    LEFT JOIN pg_attrdef ON adrelid = c.oid AND adnum = attnum WHERE {TABLES}""",
    # The server derives the names of the other indexes from the name that the table had at the time.
    f"""SELECT regexp_replace(pg_get_indexdef(indexrelid, 0, true), '\\w+_pkey', '')
    FROM pg_class c JOIN pg_index ON indrelid = c.oid WHERE {TABLES}""",
    f"""SELECT relname, pg_get_constraintdef(k.oid)
    FROM pg_class c JOIN pg_constraint k ON conrelid = c.oid WHERE {TABLES}""",
)


class OpenTests(PostgresBinding, TestCase):
    """What is there already."""

    def setUp(self) -> None:
        """An empty schema."""
        self.dsn = self.server().new_schema()

    async def test_nodes_that_start_together_make_one_store(self) -> None:
        """The first makes the tables, the others wait and find them: one identity, and all work."""
        stores = await gatherResults([self._deferred_open() for _ in range(5)])
        assert len({store.store_id for store in stores}) == 1
        make = Commands()
        for number, store in enumerate(stores):
            await store.apply(make.create(f"/{number}"))
        assert len(await stores[0].walk("/")) == 5

    def _deferred_open(self) -> Any:
        store = self.postgres_store(str(self.dsn))
        self.addCleanup(store.close)
        return store.open().addCallback(lambda _: store)

    async def test_a_store_keeps_its_identity(self) -> None:
        """Opened again it is the same one, and isn't empty when something is in it."""
        first = await self.opened(str(self.dsn))
        second = await self.opened(str(self.dsn))
        assert (first.store_id, first.was_empty) == (second.store_id, True)
        assert second.was_empty
        await first.apply(Commands().create("/f"))
        assert not (await self.opened(str(self.dsn))).was_empty

    async def test_two_stores_in_one_database(self) -> None:
        """Schemas keep them apart: identity, names, and locks."""
        one = await self.opened(str(self.dsn))
        other = await self.opened(self.server().new_schema())
        assert one.store_id != other.store_id
        await one.apply(Commands().create("/f"))
        assert await other.walk("/") == []

    async def test_a_schema_whose_name_needs_quotes(self) -> None:
        """A schema may be called as its operator likes."""
        self.server().execute('CREATE SCHEMA "CallFS-1"')
        self.addCleanup(self.server().execute, 'DROP SCHEMA "CallFS-1" CASCADE')
        store = await self.opened(self.server().dsn(options='-csearch_path="CallFS-1"'))
        assert (await store.apply(Commands().create("/f"))).created

    async def test_a_newer_schema_is_refused(self) -> None:
        """Tables of a newer version are left alone, and the message says what to do."""
        await self.opened(str(self.dsn))
        with self.server().connect(self.dsn) as connection:
            connection.execute("INSERT INTO callfs_migrations (number) VALUES (99)")
        refusal = await failure(self.postgres_store(str(self.dsn)).open(), StoreUnusable)
        assert "has format 99, written by a newer CallFS" in str(refusal)

    async def test_an_older_store_is_used(self) -> None:
        """The tables of each released version, with a file in them, become those of this one, and go on."""
        for version in range(1, FORMAT):
            dsn, make = self.server().new_schema(), Commands()
            with self.server().connect(dsn) as connection:
                connection.execute(f"CREATE TABLE callfs_migrations (number integer PRIMARY KEY, {APPLIED_AT})")
                for number in range(1, version + 1):
                    connection.execute(script(number) + (OLD_FILE if number == 1 else ""))
                    connection.execute("INSERT INTO callfs_migrations (number) VALUES (%s)", (number,))
            store = await self.opened(str(dsn))
            assert store.store_id == "0123"
            inode = await store.get("/f")
            assert inode is not None
            assert inode.blob is not None
            assert await store.verify() == []
            assert await store.list_blobs(instance_id="node-1") == [(inode.blob, "/f")]
            await store.apply(make.relocate(inode, make.copy_of(inode.blob, S3Placement())))

    async def test_an_upgraded_store_has_the_tables_of_a_new_one(self) -> None:
        await self.opened(self.dsn)
        await self.opened(upgraded := load_postgres(self.server(), FORMAT_1))
        found = []
        for dsn in (self.dsn, upgraded):
            with self.server().connect(dsn) as connection:
                found.append([sorted(connection.execute(query).fetchall()) for query in DEFINITIONS])
        assert all(found[0])
        assert found[0] == found[1]

    async def test_no_store_where_one_is_expected(self) -> None:
        """A node that has files, and a tool that only looks, make no tables."""
        await failure(self.postgres_store(str(self.dsn)).open(expected_id="5" * 32), WrongStore)
        refusal = await failure(self.postgres_store(str(self.dsn), read_only=True).open(), StoreUnusable)
        assert "there is no metadata store" in str(refusal)
        with self.server().connect(self.dsn) as connection:
            tables = connection.execute("SELECT 1 FROM pg_tables WHERE schemaname = current_schema()").fetchall()
        assert tables == []

    async def test_an_older_store_is_upgraded_by_who_may(self) -> None:
        """Not for a node whose files belong to another store, nor for a tool that only looks."""
        with self.server().connect(self.dsn) as connection:
            connection.execute(f"CREATE TABLE callfs_migrations (number integer PRIMARY KEY, {APPLIED_AT})")
            connection.execute(script(1))
            connection.execute("INSERT INTO callfs_migrations (number) VALUES (1)")
            connection.execute("INSERT INTO store (id) VALUES ('0123')")
            await failure(self.postgres_store(str(self.dsn)).open(expected_id="5" * 32), WrongStore)
            refusal = await failure(self.postgres_store(str(self.dsn), read_only=True).open(), StoreUnusable)
            assert "an older format: start the daemon once" in str(refusal)
            assert connection.execute("SELECT number FROM callfs_migrations").fetchall() == [(1,)]

    async def test_tables_of_another_program_are_left_alone(self) -> None:
        """A schema in which somebody else has such a table isn't used."""
        with self.server().connect(self.dsn) as connection:
            connection.execute("CREATE TABLE links (url text)")
        refusal = await failure(self.postgres_store(str(self.dsn)).open(), StoreUnusable)
        assert "'links' that belongs to another program" in str(refusal)

    async def test_what_the_operator_has_to_mend(self) -> None:
        """No such database, no such schema, no right to make tables, an encoding without Unicode."""
        server = self.server()
        server.execute("CREATE ROLE guest LOGIN PASSWORD 'guest-password'")
        self.addCleanup(server.execute, "DROP ROLE guest")
        server.execute("CREATE DATABASE narrow ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
        self.addCleanup(server.execute, "DROP DATABASE narrow")
        for dsn, reason in (
            (server.dsn(dbname="missing"), 'database "missing" does not exist'),
            (server.dsn(options="-csearch_path=missing"), "the schema in the search_path"),
            (server.dsn(user="guest", password="guest-password"), "may not create tables in the database"),
            (server.dsn(dbname="narrow"), "the encoding LATIN1"),
            (server.dsn(sslmode="require"), "server does not support SSL"),
        ):
            store = self.postgres_store(dsn, op_timeout_seconds=0.2)
            assert reason in str(await failure(store.open(), StoreUnusable))

    async def test_no_server(self) -> None:
        """A server that isn't there may come: that is another error, and says what was tried."""
        port = self.server().port
        store = self.postgres_store(self.server().dsn().replace(str(port), "1"), op_timeout_seconds=0.2)
        assert "Connection refused" in str(await failure(store.open(), MetadataUnavailable))

    async def test_ids_of_commands_are_forgotten(self) -> None:
        """After an hour nobody asks any more how a command ended; younger ids stay."""
        clock = Clock()
        store = await self.opened(str(self.dsn), clock=clock)
        make = Commands()
        await store.apply(make.create("/old"))
        with self.server().connect(self.dsn) as connection:
            connection.execute("UPDATE callfs_fs_outcomes SET at = now() - interval '61 minutes'")
            await store.apply(make.create("/new"))
            clock.advance(300)
            for _ in range(500):
                if connection.execute("SELECT count(*) FROM callfs_fs_outcomes").fetchone() == (1,):
                    break
                await deferLater(reactor, 0.01)
            else:
                pytest.fail("the old id is still there")
