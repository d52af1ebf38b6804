"""A closed store leaves no request behind."""

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.storage.topology import NODE_REPORTS
from callfs.redis.errors import NotAsked
from tests.metadata.redis.binding import RedisBinding


class TestClosing(RedisBinding, TestCase):
    async def test_a_read_in_flight_fails_without_a_retry(self):
        clock = Clock()
        store = await self.opened("reading:", clock=clock)
        reading = ensureDeferred(NODE_REPORTS.read(store, "node"))
        await store.close()
        self.failureResultOf(reading, MetadataUnavailable)
        assert clock.getDelayedCalls() == []

    async def test_a_later_request_does_not_wait_for_a_connection(self):
        store = await self.opened("later:", clock=Clock())
        pool = store._pool
        await store.close()
        self.failureResultOf(pool.send_request("PING", deadline=pool.deadline()), NotAsked)
