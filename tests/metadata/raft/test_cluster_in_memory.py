"""The contract suite bound to a follower's store in a cluster of three, over a network in memory."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.raft.store import ReplicatedStore
from tests.contract.metadata import MetadataContract
from tests.metadata.raft.cluster import ClusterBinding

pytestmark = pytest.mark.full


class ReplicatedInMemoryTests(ClusterBinding, MetadataContract, TestCase):
    """The other store is that of the leader."""

    provider = ReplicatedStore
    over_sockets = False
    machine_examples = 2
