"""A long count has its own connection, so that the readiness check does not wait for it."""

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.commands import WriteRecords
from callfs.metadata.postgres import queries
from callfs.metadata.records import SetRecord
from tests.metadata.postgres.binding import PostgresBinding


class TestLongCounts(PostgresBinding, TestCase):
    async def test_the_count_is_exact_on_either_connection(self):
        self.patch(queries, "MANY_ROWS", 2)
        store = await self.open_store()
        for count in (1, 2, 3):
            await store.apply(WriteRecords(at=1, lock="n", writes=(SetRecord(f"n/{count}", None, b"1"),)))
            assert await store.count_records("n/", "n0") == count

    async def check_during(self, name, *arguments):
        def hang(connection, *_):
            self.addCleanup(self.server().execute, "SELECT pg_terminate_backend(%s)", connection.info.backend_pid)
            reactor.callFromThread(started.callback, None)
            connection.execute("SET statement_timeout = 0; SELECT pg_sleep(60)")

        self.patch(queries, "MANY_ROWS", 0)
        self.patch(queries, name, hang)
        store, started = await self.opened(self.server().new_schema(), pool_size=1), Deferred()
        counting = getattr(store, name)(*arguments)
        await started
        await store.check()
        await store.close()
        with pytest.raises(MetadataUnavailable, match="closed"):
            await counting

    async def test_records(self):
        await self.check_during("count_records", "a", "b")
