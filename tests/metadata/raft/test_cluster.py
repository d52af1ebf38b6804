"""The contract suite bound to a follower's store in a cluster of three with real connections."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.raft.store import ReplicatedStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_files import CreationContract, ReplacementContract
from tests.contract.metadata_reading import ReadingContract
from tests.contract.metadata_records import FeedContract
from tests.metadata.raft.cluster import ClusterBinding

pytestmark = pytest.mark.slow


@pytest.mark.full_except(CreationContract, ReplacementContract, ReadingContract, FeedContract)
class ReplicatedOverSocketsTests(ClusterBinding, MetadataContract, TestCase):
    """The other store is that of the leader."""

    provider = ReplicatedStore
    machine_examples = 2
