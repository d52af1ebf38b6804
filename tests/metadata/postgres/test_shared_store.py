"""A part of the contract suite, bound to a PostgreSQL store that another process of the node has opened."""

from typing import Any

from twisted.trial.unittest import TestCase

from callfs.metadata.postgres.store import PostgresStore
from tests.contract.metadata_files import ReplacementContract
from tests.contract.metadata_reading import ReadingContract
from tests.metadata.postgres.binding import PostgresBinding


class SharedStoreTests(PostgresBinding, ReplacementContract, ReadingContract, TestCase):
    """It differs only in how it begins, and has as few connections as a worker may have."""

    async def opened(self, dsn: str, **options: Any) -> PostgresStore:
        """A store beside the one that has looked at the tables."""
        first = await super().opened(dsn, **options)
        return await super().opened(dsn, pool_size=1, opened=first.opened, **options)
