"""The memory of uploads whose declared size needs large parts."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.errors import ServiceUnavailable
from tests.backends.s3.support import FaultyServer
from tests.contract.backends import new_id

GIB, TIB = 1 << 30, 1 << 40


class TestLargeUploads(FaultyServer, TestCase):
    async def test_they_share_a_budget_that_others_do_not_need(self):
        await self.begin()
        backend = self.backend()
        first = await backend.stage(new_id(), 5 * TIB)
        with pytest.raises(ServiceUnavailable):
            await backend.stage(new_id(), 5 * TIB)
        for size in (4 * TIB, 300 * GIB, 300 * GIB, 300 * GIB, None):
            await backend.stage(new_id(), size)
        await first.abort()
        await backend.stage(new_id(), 5 * TIB)
