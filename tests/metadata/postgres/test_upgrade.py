"""Tables of the first format become those of today, whole, whatever ends the upgrade, and whoever uses them."""

import json
import lzma
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable, UpgradeWaiting
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.postgres.store import PostgresStore
from callfs.migrations.postgres.upgrade import script
from callfs.migrations.stores.takeover import Takeover
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.stored import FORMAT_2, load_postgres
from tests.support.waiting import eventually

DUMP = Path(__file__).parents[2] / "data/format-1/postgres.sql.xz"
UPGRADING = """
import secrets, sys, time, psycopg
from callfs.metadata.postgres.opening import prepare
from callfs.metadata.postgres.pool import prepare_session
from callfs.migrations.stores.takeover import Takeover
with psycopg.connect(sys.argv[1], autocommit=True) as connection:
    prepare_session(connection, 60)
    prepare(connection, secrets.token_bytes, Takeover(time.monotonic, None))
"""
HOLD = """
    CREATE FUNCTION public.hold() RETURNS event_trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM pg_advisory_xact_lock_shared(7); END $$;
    CREATE EVENT TRIGGER hold ON ddl_command_start WHEN TAG IN ('{tag}') EXECUTE FUNCTION public.hold();
"""
LET_GO = "DROP EVENT TRIGGER hold; DROP FUNCTION public.hold()"
WAITING = "SELECT 1 FROM pg_locks WHERE NOT granted"
OTHERS = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
DROP = "DROP SCHEMA IF EXISTS callfs CASCADE"
LAST_WITH_PATHS = 4
HEADERS = {"Cache-Control": "no-store", "Content-Encoding": "gzip"}
OLD_TABLES = "SELECT tablename FROM pg_tables WHERE schemaname = 'callfs' AND tablename !~ '^callfs_'"
STORE_TABLES = """SELECT tablename FROM pg_tables
    WHERE schemaname = current_schema() AND tablename !~ 'migrations|reserve'"""
READ_AND_WRITE = ("SELECT t::text FROM {} t", "DELETE FROM {} WHERE false")
NEW_FILE = """
    INSERT INTO inodes (id, path, parent_id, name, depth, type, mode, owner, mtime, ctime, created_at, generation,
        content_id)
    VALUES (repeat('a', 32), '/late', repeat('0', 32), 'late', 1, 'file', 420, 'alice', 1, 1, 1, 1,
        repeat('c', 32));
    INSERT INTO blobs (inode_id, role, blob_id, kind, instance_id, size, sha256)
    VALUES (repeat('a', 32), 0, 'b', 'localfs', 'node-1', 3, '0');
"""


class UpgradeTests(PostgresBinding, TestCase):
    """The stored tables of the first format."""

    def old_store(self) -> str:
        """What leads to them."""
        self.server().execute(DROP)
        self.addCleanup(self.server().execute, DROP)
        self.server().execute(lzma.decompress(DUMP.read_bytes()).decode())
        return self.server().dsn(options="-csearch_path=callfs")

    async def contents(self, dsn: str) -> list[str]:
        """All paths of a store that holds together."""
        store = await self.opened(dsn)
        assert await store.verify() == []
        found = [inode.path for inode in await store.walk("/")]
        await store.close()
        return found

    async def test_killed_at_any_step(self) -> None:
        """An upgrade whose process ends in the middle is begun anew, and loses nothing."""
        expected = await self.contents(self.old_store())
        assert len(expected) > 10
        for tag in ("CREATE TABLE", "CREATE INDEX", "DROP TABLE", "CREATE VIEW"):
            dsn = self.old_store()
            self.kill_upgrade(dsn, tag)
            with self.server().connect(dsn) as connection:
                (version,) = connection.execute("SELECT max(number) FROM callfs_migrations").fetchall()[0]
            assert version <= LAST_WITH_PATHS
            assert await self.contents(dsn) == expected

    async def test_headers_that_were_kept_with_a_file(self) -> None:
        """The last version with whole paths kept them."""
        dsn = self.old_store()
        with self.server().connect(dsn) as connection:
            (version,) = connection.execute("SELECT max(number) FROM callfs_migrations").fetchall()[0]
            for number in range(version + 1, LAST_WITH_PATHS + 1):
                connection.execute(script(number))
                connection.execute("INSERT INTO callfs_migrations (number) VALUES (%s)", (number,))
            connection.execute("UPDATE inodes SET headers = %s WHERE path = '/readme.txt'", (json.dumps(HEADERS),))
        inode = await (await self.opened(dsn)).get("/readme.txt")
        assert inode is not None
        assert inode.headers == HEADERS

    async def test_nodes_that_start_together(self) -> None:
        """The first upgrades the tables, and the others wait for it, though they know their store."""
        dsn = self.old_store()
        with self.server().connect(dsn) as operator:
            (store_id,) = operator.execute("SELECT id FROM store").fetchall()[0]
            operator.execute("SELECT pg_advisory_lock(7)")
            operator.execute(HOLD.format(tag="CREATE INDEX"))
            self.addCleanup(self.server().execute, LET_GO)
            opening = []
            for count in (1, 2):
                store = self.postgres_store(dsn)
                self.addCleanup(store.close)
                opening.append(store.open(expected_id=store_id))
                while len(self.server().execute(WAITING)) < count:
                    await deferLater(reactor, 0.01)
            operator.execute("SELECT pg_advisory_unlock(7)")
            for opened in opening:
                await opened

    def kill_upgrade(self, dsn: str, tag: str) -> None:
        """Let a process upgrade the tables, and kill it when it comes to the first such statement."""
        with self.server().connect() as operator:
            operator.execute("SELECT pg_advisory_lock(7)")
            operator.execute(HOLD.format(tag=tag))
            upgrading = subprocess.Popen([sys.executable, "-c", UPGRADING, dsn])
            eventually(lambda: operator.execute(WAITING).fetchall(), within_seconds=60, what="the upgrade")
            upgrading.kill()
            upgrading.wait()
            operator.execute("SELECT pg_advisory_unlock(7)")
            eventually(lambda: not operator.execute(OTHERS).fetchall(), what="its end")
            operator.execute(LET_GO)

    async def test_a_daemon_of_the_old_version(self) -> None:
        """What it had begun is taken along. Then it gets an error to every question, and never a wrong answer."""
        dsn = self.old_store()
        with self.server().connect(dsn) as old:
            tables = old.execute(OLD_TABLES).fetchall()
            assert len(tables) >= 8
            old.execute("BEGIN")
            old.execute("SELECT pg_advisory_xact_lock_shared(1128352838, 'inodes'::regclass::oid::integer)")
            opening = self.opened_soon(dsn)
            while not self.server().execute(WAITING):
                await deferLater(reactor, 0.01)
            old.execute(NEW_FILE)
            old.execute("COMMIT")
            assert await (await opening).get("/late") is not None
            for (table,) in tables:
                assert old.execute("SELECT to_regclass(%s)", (table,)).fetchone() == (None,)

    async def test_a_daemon_of_format_2(self) -> None:
        """The upgrade waits for its transaction. Afterwards it can neither look up a path nor commit a command."""
        dsn = load_postgres(self.server(), FORMAT_2)
        statements = ("SELECT FROM callfs_inodes", "INSERT INTO callfs_applied_commands (id) VALUES ('1')")
        with self.server().connect(dsn) as old:
            old.execute("BEGIN")
            old.execute(statements[0], prepare=True)
            opening = self.opened_soon(dsn)
            while not self.server().execute(WAITING):
                await deferLater(reactor, 0.01)
            old.execute(statements[1], prepare=True)
            old.execute("COMMIT")
            await opening
            for statement in statements:
                with pytest.raises(psycopg.errors.UndefinedTable):
                    old.execute(statement, prepare=True)

    async def test_a_daemon_of_format_7(self) -> None:
        """Every table is closed to its open connection, also for the statements that it has prepared."""
        dsn = load_postgres(self.server(), FORMAT_2.with_name("format-7") / "plain")
        with self.server().connect(dsn) as old:
            tables = [name for (name,) in old.execute(STORE_TABLES).fetchall()]
            assert len(tables) == 12
            statements = [each.format(table) for table in tables for each in READ_AND_WRITE]
            for statement in statements:
                old.execute(statement, prepare=True)
            await self.opened(dsn)
            for statement in statements:
                with pytest.raises(psycopg.Error, match=r"does not exist|written by a newer CallFS|from view"):
                    old.execute(statement, prepare=True)
            assert old.execute("SELECT max(number) FROM callfs_migrations").fetchall() == [(8,)]

    async def test_a_long_transaction_of_an_old_program(self) -> None:
        """The upgrade gives way to it, says so, and changes nothing."""
        dsn = load_postgres(self.server(), FORMAT_2)
        with self.server().connect(dsn) as old:
            old.execute("BEGIN; SELECT FROM callfs_instances")
            with pytest.raises(MetadataUnavailable, match="waits for a long transaction"):
                await self.postgres_store(dsn, op_timeout_seconds=0.5).open()
            old.execute("COMMIT; SELECT FROM callfs_inodes")
        await self.opened(dsn)

    async def test_a_role_that_does_not_own_the_tables(self):
        """It is refused at once, so the operator does not stop the old nodes in vain."""
        server = self.server()
        dsn = load_postgres(server, FORMAT_2.with_name("format-7") / "plain")
        server.execute("CREATE ROLE guest LOGIN PASSWORD 'guest-password'")
        self.addCleanup(server.execute, "DROP OWNED BY guest; DROP ROLE guest")
        with server.connect(dsn) as old:
            (schema,) = old.execute("SELECT current_schema()").fetchone()
            old.execute(f"GRANT ALL ON SCHEMA {schema} TO guest")
            old.execute(f"GRANT ALL ON ALL TABLES IN SCHEMA {schema} TO guest")
        as_guest = psycopg.conninfo.make_conninfo(dsn, user="guest", password="guest-password")

        def wait(*args):
            raise UpgradeWaiting("waiting for node-2", ["node-2"])

        self.patch(Takeover, "check", wait)
        with pytest.raises(StoreUnusable, match="does not own them"):
            await self.postgres_store(as_guest).open()

    async def test_a_link_that_an_old_daemon_uses(self) -> None:
        """Such a command comes to the tables in another order than the upgrade, which begins again after it."""
        dsn = self.old_store()
        with self.server().connect(dsn) as old:
            old.execute("BEGIN")
            assert old.execute("SELECT token_hash FROM links FOR UPDATE").fetchall()
            opening = self.opened_soon(dsn)
            while not self.server().execute(WAITING):
                await deferLater(reactor, 0.01)
            assert old.execute("SELECT id FROM inodes").fetchall()
            old.execute("COMMIT")
            assert await (await opening).verify() == []

    def opened_soon(self, dsn: str) -> Deferred[PostgresStore]:
        """A store that is being opened."""
        return Deferred.fromCoroutine(self.opened(dsn))
