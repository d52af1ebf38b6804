"""An adoption from a bucket that cannot copy or quarantine the original object."""

from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from callfs.backends.interfaces import BlobDamaged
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

    async def test_a_wrong_copy_is_not_adopted_and_the_original_stays(self):
        await self.put("/file", b"content")
        file, create = await self.store.get("/file"), AsyncMock()
        unclaimed = replace(file.blob, id=new_id(), placement=S3Placement())
        await self.backend.store(unclaimed.id, b"CONTENT")
        self.store.may_rewind = True
        with pytest.raises(BlobDamaged):
            await Fence(self.store, self.backend, self.fail).adopt(
                replace(file, blob=unclaimed), self.now(), create
            )
        create.assert_not_called()
        assert await get(self.backend, unclaimed.id) == b"CONTENT"
