"""A part of the contract suite, bound to a Redis store that another process of the node has opened."""

from typing import Any

from twisted.trial.unittest import TestCase

from callfs.metadata.redis.store import RedisStore
from tests.contract.metadata_files import ReplacementContract
from tests.contract.metadata_reading import ReadingContract
from tests.metadata.redis.binding import RedisBinding


class SharedStoreTests(RedisBinding, ReplacementContract, ReadingContract, TestCase):
    """It differs only in how it begins, and has as few connections as a worker may have."""

    async def opened(self, prefix: str, **options: Any) -> RedisStore:
        """A store beside the one that has looked at the server."""
        first = await super().opened(prefix, **options)
        return await super().opened(prefix, pool_size=1, opened=first.opened, **options)
