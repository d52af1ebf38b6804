"""A change that waits for a lock ends with its client, although it is shielded."""

from twisted.internet.defer import CancelledError

from callfs.model import NO_PRECONDITIONS
from callfs.runtime.requesters import ClientLeft
from tests.support.engine import ALICE, EngineCase
from tests.support.requesters import Visit

LARGE = b"new" * 50_000


class TestAbandonedWrites(EngineCase):
    async def abandon_write(self, leave, error):
        await self.put("/f", b"old" * 50_000)
        blobs = await self.blob_ids()
        (lease,) = await self.locks.inner.acquire(("/f",), 0)
        arrival = self.locks.steps.arrival("acquire")
        visit = Visit(self.clock, lambda: self.put("/f", LARGE))
        await arrival
        leave(visit)
        await self.advance(1.25)
        await self.refused(error, visit.done)
        await lease.release()
        await self.filesystem.context.background.wait_idle()
        assert (await self.content("/f"))[:3] == b"old"
        assert (await self.blob_ids(), self.locks.held) == (blobs, [])

    async def test_closed_connection(self):
        await self.abandon_write(Visit.close, ClientLeft)

    async def test_lost_connection(self):
        await self.abandon_write(Visit.reset, CancelledError)

    async def test_a_short_wait_survives_a_close(self):
        await self.put("/f")
        (lease,) = await self.locks.inner.acquire(("/f",), 0)
        arrival, session = self.locks.steps.arrival("acquire"), self.filesystem.session(ALICE)
        visit = Visit(self.clock, lambda: session.remove("/f", False, False, NO_PRECONDITIONS))
        await arrival
        visit.close()
        await self.advance(0.5)
        await lease.release()
        await visit.done
        assert await self.store.get("/f") is None
