"""The contract suite bound to Redis."""

from twisted.trial.unittest import TestCase

from callfs.metadata.redis.store import RedisStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_saves import SaveContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.redis.binding import RedisBinding
from tests.tiers import sized


class RedisTests(
    RedisBinding, MetadataContract, SaveContract, ContentContract, LinkTermsContract, ShardContract, TestCase
):
    """A real server."""

    provider = RedisStore

    machine_examples = 15
    search_stride = sized(3, 1)
