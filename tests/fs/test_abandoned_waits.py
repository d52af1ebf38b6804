"""A change that waits for a lock ends with its client, although it is shielded."""

from twisted.internet.defer import CancelledError, Deferred

from callfs.errors import PreconditionFailed, ServerBusy
from callfs.model import NO_PRECONDITIONS, Preconditions
from callfs.runtime.requesters import ClientLeft, outliving
from callfs.storage.settings import EngineSettings
from tests.support.engine import ALICE, NODE, EngineCase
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


class TestWritesWithoutClient(EngineCase):
    """A write that has not waited is stored after its client has closed, but never over a newer one."""

    async def begin(self, data, **options):
        """Start a write. Return its request, and a function that lets it finish and awaits its result."""
        reading, gate = Deferred(), Deferred()

        async def body():
            reading.callback(None)
            await gate
            yield data

        visit = Visit(self.clock, lambda: self.put("/f", body(), **options))
        await reading
        await self.advance(0.01)
        return visit, lambda: gate.callback(None) or visit.done

    async def test_it_does_not_replace_a_later_upload(self):
        for data, if_match in ((LARGE, None), (b"small", None), (LARGE, ("*",))):
            visit, finish = await self.begin(data, preconditions=Preconditions(if_match=if_match))
            visit.close()
            await self.put("/f", b"later")
            blobs = await self.blob_ids()
            await self.refused(ServerBusy, finish())
            assert (await self.content("/f"), await self.blob_ids()) == (b"later", blobs)

    async def test_a_commit_that_outlives_its_request_does_not_either(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, inline_max_size=100))
        for run in (lambda work: work, outliving):
            self.backend.steps.hold("commit")
            arrival = self.backend.steps.arrival("commit")
            visit = Visit(self.clock, lambda run=run: run(self.put("/f", LARGE)))
            await arrival
            visit.reset()
            await self.refused(CancelledError, visit.done)
            await self.advance(0.01)
            await self.put("/f", b"later")
            self.backend.steps.release("commit")
            await self.filesystem.context.background.wait_idle()
            assert await self.content("/f") == b"later"

    async def test_it_does_not_replace_one_that_is_published_at_the_same_moment(self):
        self.filesystem = self.make_filesystem(settings=EngineSettings(instance_id=NODE, has_one_writer=True))
        visit, finish = await self.begin(LARGE)
        visit.close()
        self.store.steps.hold("PutFile")
        arrival, done = self.store.steps.arrival("PutFile"), finish()
        await arrival
        await self.create("/f", b"later")
        self.store.steps.release("PutFile")
        await self.refused(ServerBusy, done)
        assert await self.content("/f") == b"later"

    async def test_it_replaces_an_earlier_upload(self):
        (first, finish_first), (second, finish_second) = await self.begin(LARGE), await self.begin(b"second")
        first.close()
        second.close()
        await finish_first()
        await finish_second()
        assert await self.content("/f") == b"second"

    async def test_it_keeps_its_own_conditions(self):
        etag = (await self.put("/f")).inode.etag
        _, finish_other = await self.begin(LARGE)
        visit, finish = await self.begin(b"stale", preconditions=Preconditions(if_match=(etag,)))
        visit.close()
        await finish_other()
        await self.refused(PreconditionFailed, finish())

    async def test_a_client_that_stays_replaces_a_later_upload(self):
        _, finish = await self.begin(LARGE)
        await self.put("/f", b"later")
        await finish()
        assert await self.content("/f") == LARGE
