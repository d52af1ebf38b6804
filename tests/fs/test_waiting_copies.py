"""Copies that wait for memory."""

from callfs.errors import ServerBusy, ServiceUnavailable
from callfs.fs.copies import live
from callfs.fs.copies.copy_file import CopyReaders
from callfs.fs.copies.copy_tree import CopyOptions
from callfs.fs.types import Replacement
from callfs.fs.write.spec import WriteSpec
from callfs.runtime.requesters import Client, ClientLeft
from callfs.runtime.transfer_memory import TRANSFER_BYTES
from tests.support.engine import ALICE, EngineCase, settled, started
from tests.support.memory import transfer_memory
from tests.support.requesters import Visit

LARGE = b"x" * 300_000


class TestWaitingCopies(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.memory = transfer_memory(TRANSFER_BYTES, self.clock)
        self.filesystem = self.make_filesystem(memory=self.memory)
        await self.put("/tree/a")
        await self.put("/tree/large", LARGE)
        self.turn = await self.memory.reserve(Client("user", "bob"), "upload")

    async def copy_tree(self, in_place):
        source = await self.store.get("/tree")
        entry = live.LiveEntry(self.filesystem.context, source, CopyReaders.of("/tree", None))
        request = Replacement(source, "/copy", None)
        visit = Visit(self.clock, lambda: live.copy(entry, ALICE, request, CopyOptions(), in_place))
        await settled(lambda: self.memory.queue.waiting == 1)
        return visit

    async def names(self):
        return [each.path for each in await self.store.list_children((await self.store.get("/")).id)]

    async def test_a_partial_copy_is_not_reported_as_busy(self):
        visit = await self.copy_tree(in_place=True)
        await self.advance(20.5)
        error = await self.refused(ServiceUnavailable, visit.done)
        assert not isinstance(error, ServerBusy)
        assert "/copy is incomplete" in error.message

    async def test_a_staged_copy_that_is_refused_leaves_nothing(self):
        visit = await self.copy_tree(in_place=False)
        await self.advance(20.5)
        await self.refused(ServerBusy, visit.done)
        assert await self.names() == ["/tree"]

    async def test_an_abandoned_copy_cleans_up_although_it_waits_for_a_lock(self):
        visit = await self.copy_tree(in_place=False)
        self.locks.steps.hold("acquire")
        arrival = self.locks.steps.arrival("acquire")
        visit.close()
        await self.advance(1.25)
        await arrival
        self.locks.steps.release("acquire")
        await self.refused(ClientLeft, visit.done)
        assert await self.names() == ["/tree"]

    async def test_the_source_is_read_as_it_is_after_the_wait(self):
        """The new content needs no turn, so the one that was granted must be released."""
        copying = started(self.filesystem.session(ALICE).copy_file("/tree/large", "/copy", WriteSpec()))
        await settled(lambda: self.memory.queue.waiting == 1)
        await self.put("/tree/large", b"newer", declared_size=5)
        self.turn.release()
        await copying
        assert (await self.content("/copy"), self.memory.used_bytes) == (b"newer", 0)
