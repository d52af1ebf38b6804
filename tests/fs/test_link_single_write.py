"""The file of an upload in chunks is stored once, whichever nodes try."""

from types import SimpleNamespace
from unittest.mock import Mock, patch

from callfs.errors import LinkUsed, MetadataUnavailable, OutcomeUnknown, ResourceLocked
from callfs.fs.links.use import CLAIM_SECONDS
from callfs.fs.write.spec import Source, WriteSpec
from callfs.jobs.maintenance.upload_results import delete_expired_results
from callfs.metadata.buckets.multipart import LINK_RESULTS
from callfs.metadata.commands import CreateFile
from callfs.model import LinkKind, LinkTerms
from callfs.web.links.upload import LinkUploadResource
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

        return single.write("/inbox/f", WriteSpec(create_only=True), Source(b"x", 1), recheck, True, None)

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

    async def test_a_command_that_takes_effect_during_a_retry_is_the_result(self):
        apply, delayed = self.store.apply, []

        async def apply_late(command):
            if isinstance(command, CreateFile):
                delayed.append(command)
                if len(delayed) == 1:
                    raise OutcomeUnknown("lost")
                if len(delayed) == 2:
                    await apply(delayed[0])
            return await apply(command)

        with patch.object(self.store, "apply", apply_late):
            await self.refused(OutcomeUnknown, self.write_with(self.here))
            await self.refused(ResourceLocked, self.write_with(self.elsewhere))
        assert (await self.elsewhere.result()).path == "/f (2)"
        assert await self.names() == ["/inbox/f", "/inbox/f (2)"]

    async def test_the_result_lasts_as_long_as_its_link(self):
        issued = await self.filesystem.links.issue(
            ALICE, "/inbox", 60 * DAY_SECONDS, LinkTerms(kind=LinkKind.UPLOAD)
        )
        found = await self.filesystem.links.find(issued.token)
        self.here = self.elsewhere = self.filesystem.links.single_write(found, "upload")
        await self.write_with(self.here)
        assert (await self.elsewhere.result()).is_confirmed
        await self.advance(60 * DAY_SECONDS)
        await delete_expired_results(self.store, self.now(), lambda: False)
        assert await LINK_RESULTS.read_page(self.store)
        await self.advance(DAY_SECONDS + 1)
        await delete_expired_results(self.store, self.now(), lambda: False)
        assert await LINK_RESULTS.read_page(self.store) == []


class TestUses(EngineCase):
    async def link(self, max_uses):
        await self.put("/inbox/taken", b"")
        self.links = self.filesystem.links
        issued = await self.links.issue(ALICE, "/inbox", 600, LinkTerms(kind=LinkKind.UPLOAD, max_uses=max_uses))
        self.token, self.found = issued.token, await self.links.find(issued.token)
        self.single = self.links.single_write(self.found, "upload")

    def publish(self, single):
        resource = LinkUploadResource(self.filesystem, limits=Mock(), metrics=Mock(), max_upload_bytes=1)
        resource.target_of = lambda *_: (WriteSpec(create_only=True), "/inbox/f")
        request = SimpleNamespace(path="/f", query=lambda _: None, audit=Mock())
        return resource.publish(request, self.found, Source(b"x", 1), single)

    async def test_an_upload_in_chunks_waits_for_the_claim_of_a_crashed_attempt(self):
        await self.link(max_uses=1)
        (await self.links.begin_use(self.found)).abandon()
        await self.refused(LinkUsed, self.publish(None))
        await self.refused(ResourceLocked, self.publish(self.single))
        await self.advance(CLAIM_SECONDS + 1)
        assert (await self.publish(self.single)).name == "f"

    async def test_the_retry_that_finds_the_file_counts_one_use(self):
        await self.link(max_uses=2)
        self.store.steps.fail("applied CreateFile", OutcomeUnknown("lost"))
        await self.refused(OutcomeUnknown, self.publish(self.single))
        await self.advance(CLAIM_SECONDS + 1)
        for _ in range(2):
            assert (await self.single.result()).path == "/f"
        last = await self.links.begin_use(self.found)
        await self.refused(LinkUsed, self.links.begin_use(self.found))
        last.abandon()
