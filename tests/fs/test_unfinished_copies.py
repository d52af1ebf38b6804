"""Folders in which copies come to be, and what becomes of them when their node dies."""

from twisted.internet.defer import Deferred

from callfs.errors import FileNotFound, MetadataUnavailable, ServiceUnavailable
from callfs.fs.copies.unfinished import LEASE_SECONDS, RENEWAL_INTERVAL_SECONDS, UnfinishedCopies
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import WriteSpec
from callfs.jobs.maintenance.janitor import copy_leases, remove_abandoned
from callfs.model import NO_PRECONDITIONS
from tests.support.engine import ALICE, BOB, EngineCase, started


class TestUnfinishedCopies(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        await self.put("/d/source")
        self.end: Deferred[None] = Deferred()
        self.path = ""

    async def copy(self, destination: str = "/d/copy") -> None:
        """A copy that is under way until ``end``."""
        async with UnfinishedCopies(self.filesystem.context).temporary_directory(
            ALICE, "/d", NO_PRECONDITIONS
        ) as folder:
            self.path = folder.path
            await self.filesystem.session(ALICE).copy_file(
                "/d/source", f"{folder.path}/f", WriteSpec(create_only=True)
            )
            await self.end
            await folder.check()
            await self.filesystem.session(ALICE).move(MoveRequest(source=folder.path, destination=destination))

    async def names(self) -> list[str]:
        """What is in the folder where the copy is made."""
        page = await self.filesystem.session(ALICE).list_page("/d")
        return [inode.path for inode in page.entries]

    async def clean(self) -> int:
        """Have another node look for what is left of copies."""
        return await remove_abandoned(self.store, self.now, self.now(), 0)

    async def noted(self) -> int:
        """How many copies are noted."""
        return len(await copy_leases(self.store))

    async def killed(self) -> None:
        """A copy that its node had no time to clean up."""
        copy = started(self.copy())
        await self.until_copied()
        self.store.steps.fail("Remove", MetadataUnavailable("the node is gone"))
        self.end.errback(MetadataUnavailable("the node is gone"))
        await self.refused(MetadataUnavailable, copy)

    async def until_copied(self) -> None:
        """Wait until the copy has come to its ``end``."""
        while not self.path or len((await self.filesystem.session(ALICE).list_page(self.path)).entries) < 1:
            await self.idle()

    async def test_under_way(self) -> None:
        """However long a copy takes, no node takes its folder away, and nobody else looks into it."""
        copy = started(self.copy())
        await self.until_copied()
        await self.refused(FileNotFound, self.filesystem.session(BOB).stat(f"{self.path}/f"))
        for _ in range(int(3 * LEASE_SECONDS / RENEWAL_INTERVAL_SECONDS)):
            await self.advance(RENEWAL_INTERVAL_SECONDS)
            assert await self.clean() == 0
        self.end.callback(None)
        await copy
        assert await self.names() == ["/d/copy", "/d/source"]
        assert await self.noted() == 0
        assert self.clock.getDelayedCalls() == []

    async def test_killed(self) -> None:
        """What a dead node has left goes when it has given no sign of life for a while, and not before."""
        await self.killed()
        assert await self.clean() == 0
        assert await self.names() == [self.path, "/d/source"]
        await self.advance(LEASE_SECONDS)
        assert await self.clean() == 1
        assert await self.names() == ["/d/source"]
        assert await self.noted() == 0

    async def test_folders_that_look_alike(self) -> None:
        """A folder with such a name, and one that its user has renamed, are nobody's to take away."""
        await self.put("/d/.copy-0123456789abcdef/mine")
        await self.killed()
        await self.filesystem.session(ALICE).move(MoveRequest(source=self.path, destination="/d/kept"))
        await self.put(f"{self.path}/mine")
        await self.advance(LEASE_SECONDS)
        assert await self.clean() == 0
        assert await self.names() == sorted(["/d/.copy-0123456789abcdef", self.path, "/d/kept", "/d/source"])
        assert await self.noted() == 0

    async def test_a_name_that_begins_alike(self) -> None:
        """A copy that is whole stays, whatever its user calls it, although its note could not be taken away."""
        copy = started(self.copy("/d/.copy-of-source"))
        await self.until_copied()
        self.store.steps.fail("NoteCopy", MetadataUnavailable("no answer"))
        self.end.callback(None)
        await copy
        assert await self.noted() == 1
        await self.advance(LEASE_SECONDS)
        assert await self.clean() == 0
        assert await self.names() == ["/d/.copy-of-source", "/d/source"]
        assert await self.noted() == 0

    async def test_a_node_that_stood_still(self) -> None:
        """Half of a copy is never taken for the whole: one that was cleaned up under way fails."""
        self.store.steps.fail("NoteCopy", None, *[MetadataUnavailable("no answer")] * 20)
        copy = started(self.copy())
        await self.until_copied()
        await self.advance(LEASE_SECONDS)
        self.store.steps.fail("NoteCopy")
        assert await self.clean() == 1
        await self.put(f"{self.path}/more")
        self.end.callback(None)
        await self.refused(ServiceUnavailable, copy)
        assert await self.names() == ["/d/source"]
