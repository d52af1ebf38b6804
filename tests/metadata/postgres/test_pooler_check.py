"""The PostgreSQL store behind a real PgBouncer."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from twisted.internet.defer import DeferredList, gatherResults
from twisted.logger import capturedLogs
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.postgres.errors import lacks_session, translate_error
from tests.contract.metadata_base import failure
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.commands import Commands
from tests.support.pgbouncer import pgbouncer

pytestmark = pytest.mark.postgres


class PoolerTests(PostgresBinding, TestCase):
    """Poolers in each mode, and too small ones."""

    addCleanup: Callable[..., None]

    def setUp(self) -> None:
        """A database of the test's own: PgBouncer doesn't pass a schema on."""
        self.server().execute("CREATE DATABASE behind_a_pooler")
        self.addCleanup(self.server().execute, "DROP DATABASE behind_a_pooler WITH (FORCE)")

    def pooler(self, **settings: Any) -> str:
        """What leads to a pooler that ends with the test."""
        stack = ExitStack()
        self.addCleanup(stack.close)
        return stack.enter_context(pgbouncer(self.server(), "behind_a_pooler", **settings))

    async def test_transaction_mode(self) -> None:
        """Is refused at the start, with what to set, before any table is made."""
        refusal = await failure(self.postgres_store(self.pooler(pool_mode="transaction")).open(), StoreUnusable)
        assert "set pool_mode = session" in str(refusal)
        with self.server().connect(self.server().dsn(dbname="behind_a_pooler")) as connection:
            assert connection.execute("SELECT 1 FROM pg_tables WHERE schemaname = 'public'").fetchall() == []

    async def test_session_mode(self) -> None:
        """Works, with nothing to say."""
        with capturedLogs() as logged:
            store = await self.opened(self.pooler(pool_mode="session"))
            make = Commands()
            await gatherResults([store.apply(make.create(f"/{number}")) for number in range(20)])
            assert len(await store.walk("/")) == 20
        assert [event for event in logged if event["log_level"].name in ("warn", "error")] == []

    async def test_one_connection(self) -> None:
        """A pooler that has none for a second one is told from a slow server, and what it needs is said."""
        with capturedLogs() as logged:
            store = await self.opened(self.pooler(pool_mode="session", default_pool_size=1), op_timeout_seconds=0.5)
        (warning,) = [event for event in logged if event.get("event") == "metadata_connections_short"]
        assert "default_pool_size" in warning["cause"]
        assert await store.get("/") is not None

    async def test_too_few_connections(self) -> None:
        """What waits in vain for a connection is refused in time, and the log says what is short."""
        dsn = self.pooler(pool_mode="session", default_pool_size=2)
        store = await self.opened(dsn, op_timeout_seconds=2, pool_size=3)
        with capturedLogs() as logged:
            answers = await DeferredList([store.get("/") for _ in range(50)], consumeErrors=True)
        (refusal,) = [answer for succeeded, answer in answers if not succeeded]
        assert refusal.check(MetadataUnavailable)
        (warning,) = [event for event in logged if event.get("event") == "metadata_slow"]
        assert "default_pool_size" in warning["cause"]


def test_another_clients_session() -> None:
    """Prepared statements that another client made, or dropped, are the pooler's fault: 503, not 500."""
    for code in ("42P05", "26000"):
        error = psycopg.errors.lookup(code)()
        assert lacks_session(error)
        assert isinstance(translate_error(error), MetadataUnavailable)
