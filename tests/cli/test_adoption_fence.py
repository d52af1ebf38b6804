"""An adoption from a bucket that cannot quarantine the original object."""

from msgspec.structs import replace

from callfs.errors import ServiceUnavailable
from callfs.model import S3Placement
from callfs.offline.salvage.fencing import Fence
from tests.contract.backends import get, new_id
from tests.support.engine import EngineCase


class TestFence(EngineCase):
    async def test_a_failed_quarantine_is_reported_and_costs_no_file(self):
        await self.put("/file", b"content")
        file, created, problems = await self.store.get("/file"), [], []
        unclaimed = replace(file.blob, id=new_id(), placement=S3Placement())
        await self.backend.store(unclaimed.id, b"content")
        self.store.may_rewind = True
        self.backend.steps.fail("set_aside", ServiceUnavailable("the bucket refuses"))

        async def create(blob):
            created.append(blob.id)

        fence = Fence(self.store, self.backend, problems.append)
        assert await fence.adopt(replace(file, blob=unclaimed), self.now(), create)
        assert [await get(self.backend, each) for each in (*created, unclaimed.id)] == [b"content"] * 2
        (problem,) = problems
        assert "/file" in problem
        assert "the bucket refuses" in problem
