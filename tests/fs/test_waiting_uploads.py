"""Shared resumable uploads that wait for memory."""

from callfs.errors import BadRequest, ResourceLocked
from callfs.runtime.requesters import Client
from callfs.runtime.transfer_memory import TRANSFER_BYTES
from tests.fs.test_shared_uploads import body, plan
from tests.support.engine import ALICE, EngineCase, settled, started
from tests.support.memory import transfer_memory
from tests.support.requesters import Visit

LARGE = b"x" * 300_000


class TestWaitingUploads(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.memory = transfer_memory(TRANSFER_BYTES, self.clock)
        self.filesystem = self.make_filesystem(memory=self.memory)
        self.uploads = self.filesystem.shared_uploads
        self.id = (await self.uploads.create(ALICE, plan(len(LARGE)))).id

    def fill(self):
        return started(self.memory.queue.acquire(Client("user", "bob"), TRANSFER_BYTES))

    async def test_received_bytes_are_kept_if_the_client_leaves_after_a_long_wait(self):
        turn, feed = await self.fill(), body(b"kept", is_complete=False)
        visit = Visit(self.clock, lambda: self.uploads.receive(ALICE, self.id, 0, feed))
        await settled(lambda: self.memory.queue.waiting == 1)
        await self.advance(2)
        turn.release()
        await self.idle()
        visit.close()
        feed.give(BadRequest("cut"))
        await self.refused(BadRequest, visit.done)
        assert (await self.uploads.peek(ALICE, self.id)).offset == 4

    async def overtaken_publication(self):
        """Return a request whose publication waits while its file is replaced, and the turn that it waits for."""
        feed = body(LARGE, is_complete=False)
        visit = Visit(self.clock, lambda: self.uploads.receive(ALICE, self.id, 0, feed))
        await settled(lambda: self.memory.used_bytes > 0)
        filling = self.fill()
        feed.give(None)
        turn = await filling
        await settled(lambda: self.memory.queue.waiting == 1)
        await self.advance(0.01)
        await self.put("/f", b"newer", declared_size=5)
        return visit, turn

    async def test_a_publication_whose_client_waits_is_not_refused(self):
        visit, turn = await self.overtaken_publication()
        turn.release()
        await visit.done
        assert await self.content("/f") == LARGE

    async def test_a_publication_whose_client_has_left_does_not_replace_a_newer_file(self):
        visit, turn = await self.overtaken_publication()
        visit.close()
        turn.release()
        await self.refused(ResourceLocked, visit.done)
        assert await self.content("/f") == b"newer"
        assert (await self.uploads.progress(ALICE, self.id)).etag
        assert await self.content("/f") == LARGE
