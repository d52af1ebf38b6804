"""On PostgreSQL and Redis, format 5 waits until every node reports it."""

import pytest
from twisted.internet import reactor
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import Conflict, ServiceUnavailable
from callfs.jobs.health.levels import check_levels
from callfs.metadata.commands import ForgetInstance, RegisterInstance, SetDirectory
from callfs.metadata.features import Feature
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Principal
from callfs.sharing import Sharing
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.redis.binding import RedisBinding
from tests.support.advice import follows_advice

NEW_FORM = SetDirectory(at=1, principal=Principal("root", is_admin=True), path="/", sharing=Sharing.EXPLICIT)


def register(store, name, is_old=False, root_id=None):
    report = NodeReport() if is_old else NodeReport(level=int(max(Feature)))
    return store.apply(
        RegisterInstance(at=1, instance_id=name, root_id=root_id, api_endpoint="", zone=name, report=report)
    )


class Levels:
    async def mixed_cluster(self):
        await register(await self.open_store(), "old", is_old=True)
        store = await self.open_other()
        await register(store, "new")
        return store

    async def test_a_new_store_has_every_feature(self):
        assert (await self.open_store()).supports(Feature.FORMAT_5)

    async def test_new_forms_wait_for_the_last_upgrade(self):
        store, other = await self.mixed_cluster(), await self.open_other()
        with pytest.raises(ServiceUnavailable):
            await store.apply(NEW_FORM)
        await register(other, "old")
        assert other.supports(Feature.FORMAT_5)
        while not store.supports(Feature.FORMAT_5):
            await deferLater(reactor, 0.05)
        await store.apply(NEW_FORM)

    async def test_a_forgotten_node_holds_nothing_back(self):
        store = await self.mixed_cluster()
        await store.apply(ForgetInstance(at=1, instance_id="old", silent_since=1))
        assert store.supports(Feature.FORMAT_5)

    async def test_a_late_old_node_does_not_lower_the_level(self):
        store = await self.open_store()
        await register(store, "new")
        await register(store, "old", is_old=True)
        await store.apply(ForgetInstance(at=1, instance_id="new"))
        assert (await self.open_other()).supports(Feature.FORMAT_5)

    @follows_advice("callfs.jobs.health.levels", "upgrade that node")
    async def test_an_old_node_is_reported(self):
        store = await self.mixed_cluster()
        for needs_action in (False, True):  # before the activation, and after it
            await register(store, "old", is_old=True)
            (finding,) = await check_levels(store)
            assert (finding.subject.name, finding.needs_action) == ("old", needs_action)
            await register(store, "old")
            assert await check_levels(store) == []

    async def test_a_node_that_has_sent_another_heartbeat_is_not_forgotten(self):
        store = await self.mixed_cluster()
        with pytest.raises(Conflict, match="heartbeat"):
            await store.apply(ForgetInstance(at=1, instance_id="old", silent_since=0))

    async def test_a_node_that_has_got_a_disk_is_not_forgotten(self):
        store = await self.open_store()
        await register(store, "node", root_id="a" * 32)
        with pytest.raises(Conflict, match="data directory"):
            await store.apply(ForgetInstance(at=1, instance_id="node", silent_since=1))


class TestPostgres(PostgresBinding, Levels, TestCase):
    pass


class TestRedis(RedisBinding, Levels, TestCase):
    pass
