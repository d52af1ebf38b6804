"""The contract suite bound to PostgreSQL."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.postgres.store import PostgresStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_saves import SaveContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.postgres.binding import PostgresBinding
from tests.tiers import sized


class PostgresTests(
    PostgresBinding,
    MetadataContract,
    SaveContract,
    ContentContract,
    LinkTermsContract,
    ShardContract,
    TestCase,
):
    """A schema on a real server, whose own collation isn't bytewise."""

    provider = PostgresStore
    machine_examples = 12
    search_stride = sized(3, 1)

    @pytest.mark.full
    async def test_a_file_far_below(self):
        await super().test_a_file_far_below()
