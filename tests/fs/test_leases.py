"""A client that leaves gets no lease, and waiters share their reads."""

from twisted.internet.defer import CancelledError, succeed

from callfs.errors import ResourceLocked
from callfs.fs.leases import LeaseRequest
from callfs.runtime.requesters import ClientLeft
from tests.support.engine import ALICE, EngineCase, settled, started
from tests.support.requesters import Visit


class TestLeases(EngineCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/f")

    def acquire(self, wait_seconds=0):
        request = LeaseRequest(
            path="/f", token=None, seconds=30, wait_seconds=wait_seconds, creates=False, within=()
        )
        return self.filesystem.leases.acquire(lambda: succeed(ALICE), request)

    async def test_a_client_closes_while_its_command_commits(self):
        visit = Visit(self.clock, self.acquire)
        visit.close()
        await self.refused(ClientLeft, visit.done)
        assert await self.filesystem.locks("/f") == []

    async def test_a_request_is_canceled_while_its_command_commits(self):
        visit = Visit(self.clock, self.acquire)
        visit.reset()
        await self.refused(CancelledError, visit.done)
        await self.filesystem.wait_for_background_tasks()
        assert await self.filesystem.locks("/f") == []

    async def test_waiters_share_one_loop_that_ends_with_them(self):
        await self.acquire()
        idle = len(self.clock.getDelayedCalls())
        waiters = [started(self.acquire(10)) for _ in range(20)]
        await settled(lambda: len(self.clock.getDelayedCalls()) == idle + len(waiters) + 1)  # deadlines and a loop
        self.clock.advance(10)
        for waiter in waiters:
            await self.refused(ResourceLocked, waiter)
        self.clock.advance(1)
        await settled(lambda: not self.filesystem.leases._waiters)
