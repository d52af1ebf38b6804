"""The file of an upload in chunks is stored once, whichever nodes try."""

from callfs.errors import MetadataUnavailable, OutcomeUnknown, ResourceLocked
from callfs.fs.write.spec import Source, WriteSpec
from callfs.jobs.maintenance.upload_results import delete_expired_results
from callfs.metadata.buckets.multipart import LINK_RESULTS
from callfs.model import LinkKind, LinkTerms
from tests.support.engine import ALICE, DAY_SECONDS, EngineCase


class TestSingleWrite(EngineCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/inbox/f", b"taken")
        links = self.filesystem.links
        issued = await links.issue(ALICE, "/inbox", 600, LinkTerms(kind=LinkKind.UPLOAD, max_uses=5))
        found = await links.find(issued.token)
        self.here = links.single_write(found, "upload")
        self.elsewhere = self.make_filesystem().links.single_write(found, "upload")

    def write_with(self, single):
        async def recheck():
            pass

        return single.write("/inbox/f", WriteSpec(create_only=True), Source(b"x", 1), recheck, True)

    async def names(self):
        return [each.path for each in await self.store.list_children((await self.store.get("/inbox")).id)]

    async def test_one_node_at_a_time_holds_the_claim(self):
        async with self.here.claimed():
            await self.refused(ResourceLocked, self.elsewhere.claimed().__aenter__())

    async def test_a_command_with_an_unknown_outcome_is_not_repeated(self):
        self.store.steps.fail("applied CreateFile", OutcomeUnknown("lost"))
        await self.refused(OutcomeUnknown, self.write_with(self.here))
        assert (await self.elsewhere.result()).path == "/f (2)"
        await self.refused(ResourceLocked, self.write_with(self.elsewhere))
        assert await self.names() == ["/inbox/f", "/inbox/f (2)"]

    async def test_a_command_that_failed_is_repeated(self):
        self.store.steps.fail("CreateFile", MetadataUnavailable("down"))
        await self.refused(MetadataUnavailable, self.write_with(self.here))
        assert await self.elsewhere.result() is None
        await self.write_with(self.elsewhere)
        assert await self.names() == ["/inbox/f", "/inbox/f (2)"]

    async def test_the_result_expires(self):
        await self.write_with(self.here)
        assert (await self.elsewhere.result()).is_confirmed
        await self.advance(DAY_SECONDS + 1)
        await delete_expired_results(self.store, self.now(), lambda: False)
        assert await LINK_RESULTS.read_page(self.store) == []
