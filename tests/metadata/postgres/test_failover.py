"""The store finds the primary, however the other hosts of its connection string fail."""

import threading
from contextlib import ExitStack

from twisted.internet import reactor
from twisted.internet.defer import gatherResults
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.postgres.dsn import ConnectionString
from callfs.metadata.postgres.errors import TimedOut
from callfs.metadata.postgres.pool import Attempt, ConnectionPool
from tests.contract.metadata_base import failure
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.commands import Commands
from tests.support.postgres import running, standby_of
from tests.support.postgres_proxy import CommitProxy


class FailoverTests(PostgresBinding, TestCase):
    async def setUp(self):
        servers = ExitStack()
        self.addCleanup(servers.close)
        self.primary = servers.enter_context(running())
        self.standby = servers.enter_context(standby_of(self.primary, synchronous=True))
        self.make = Commands()
        dsn = self.standby.failover_dsn(target_session_attrs="any")
        self.store = await self.opened(dsn, op_timeout_seconds=5)
        await gatherResults([self.store.apply(self.make.create(f"/before/{number}")) for number in range(12)])

    async def assert_works(self):
        await gatherResults([self.store.apply(self.make.put(f"/after/{number}")) for number in range(12)])
        assert len(await self.store.walk("/before")) == 12

    async def test_the_primary_hangs(self):
        self.primary.pause()
        self.addCleanup(self.primary.resume)
        self.standby.promote()
        await failure(self.store.get("/"), MetadataUnavailable)
        await self.assert_works()

    async def test_the_primary_is_made_read_only(self):
        self.primary.configure(default_transaction_read_only=True)
        self.standby.promote()
        await failure(self.store.apply(self.make.create("/refused")), MetadataUnavailable)
        await self.assert_works()

    async def test_work_without_a_timeout_ends_when_a_proxy_switches_servers(self):
        proxy = CommitProxy(self.primary.port)
        self.addCleanup(proxy.close)
        store = await self.opened(
            self.primary.dsn(port=proxy.port), op_timeout_seconds=2, pool_size=1, opened=self.store.opened
        )
        assert await store.verify() == []
        self.standby.promote()
        proxy.switch_to(self.standby.port)
        await failure(store.verify(), MetadataUnavailable)
        assert await store.verify() == []

    async def test_the_primary_refuses_and_returns_as_a_standby(self):
        self.primary.kill()
        self.standby.promote()
        await self.assert_works()
        (self.primary.data / "standby.signal").touch()
        self.primary.start()
        self.store = await self.opened(self.standby.failover_dsn(target_session_attrs="any"))
        await self.assert_works()


class SilentHostTests(PostgresBinding, TestCase):
    def setUp(self):
        self.proxy = CommitProxy(self.server().port)
        self.addCleanup(self.proxy.close)

    def pool(self, *ports, clock=reactor, op_timeout_seconds=5):
        dsn = self.server().dsn(host=",".join(["127.0.0.1"] * len(ports)), port=",".join(map(str, ports)))
        pool = ConnectionPool(
            ConnectionString(dsn), reactor=reactor, clock=clock, size=1, op_timeout_seconds=op_timeout_seconds
        )
        pool.start()
        self.addCleanup(pool.close)
        return pool

    async def test_a_silent_host_is_tried_only_once(self):
        self.proxy.fall_silent()
        pool = self.pool(self.proxy.port, self.server().port)
        for _ in range(3):
            (await deferToThread(pool.connect, Attempt())).close()
        assert self.proxy.accepted == 1

    async def test_work_without_a_timeout_ends(self):
        dsn = self.server().new_schema().replace(str(self.server().port), str(self.proxy.port))
        first = await self.opened(dsn)
        store = await self.opened(dsn, op_timeout_seconds=2, pool_size=1, opened=first.opened)
        assert await store.verify() == []
        self.proxy.vanish()
        await failure(store.verify(), MetadataUnavailable)

    async def test_an_attempt_is_not_started_just_before_its_deadline(self):
        clock, release, started = Clock(), threading.Event(), []
        pool = self.pool(self.server().port, clock=clock)
        busy = pool.run(Attempt(), lambda _: release.wait(30))
        late = Attempt()
        late.deadline = 5
        queued = pool.run(late, started.append)
        clock.advance(4.9)
        release.set()
        await busy
        await failure(queued, TimedOut)
        assert started == []
