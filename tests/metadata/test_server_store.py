"""On PostgreSQL and Redis, a silent node without a disk is forgotten."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.errors import Conflict
from callfs.metadata.commands import ForgetInstance, RegisterInstance
from callfs.metadata.storage.topology import NodeReport
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.redis.binding import RedisBinding


def register(store, name, root_id=None):
    return store.apply(
        RegisterInstance(at=1, instance_id=name, root_id=root_id, api_endpoint="", zone=name, report=NodeReport())
    )


class Departures:
    async def test_a_node_that_has_sent_another_heartbeat_is_not_forgotten(self):
        await register(store := await self.open_store(), "old")
        with pytest.raises(Conflict, match="heartbeat"):
            await store.apply(ForgetInstance(at=1, instance_id="old", silent_since=0))

    async def test_a_node_that_has_got_a_disk_is_not_forgotten(self):
        store = await self.open_store()
        await register(store, "node", root_id="a" * 32)
        with pytest.raises(Conflict, match="data directory"):
            await store.apply(ForgetInstance(at=1, instance_id="node", silent_since=1))


class TestPostgres(PostgresBinding, Departures, TestCase):
    pass


class TestRedis(RedisBinding, Departures, TestCase):
    pass
