"""The contract suite bound to the replicated store, with a log of one node in place of a cluster."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.raft.store import RecentStore, ReplicatedStore
from tests.contract.metadata import AnyVersionContract, MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_copies import ReplicationContract
from tests.contract.metadata_copying import CopyContract
from tests.contract.metadata_files import CreationContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_locks import WriteLockContract
from tests.contract.metadata_reading import ListingContract, ReadingContract
from tests.contract.metadata_records import RecordContract
from tests.contract.metadata_saves import SaveContract
from tests.contract.metadata_shards import ShardRepairContract
from tests.contract.metadata_trees import TreeRemovalContract
from tests.metadata.raft.binding import SingleLogBinding


class ReplicatedTests(
    SingleLogBinding,
    MetadataContract,
    SaveContract,
    ContentContract,
    LinkTermsContract,
    ShardRepairContract,
    TestCase,
):
    """A state behind a log."""

    provider = ReplicatedStore
    machine_examples = 5


@pytest.mark.slow
@pytest.mark.full_except(CreationContract, ReadingContract, ListingContract, RecordContract, ReplicationContract)
class RecentViewTests(ReplicatedTests):
    """The view for background jobs, which is never behind on a log of one node."""

    provider = RecentStore

    async def open_store(self):
        store = await super().open_store()
        view = RecentStore(store, store._replicator.read_barrier)
        view.open, view.close = store.open, store.close
        return view


@pytest.mark.slow
class OlderClusterTests(SingleLogBinding, AnyVersionContract, TestCase):
    """A node in a cluster that has members of version 1: it follows the older rules."""

    provider = ReplicatedStore
    machine_examples = 5
    version = 1


class Format2ClusterTests(SingleLogBinding, WriteLockContract, CopyContract, TreeRemovalContract, TestCase):
    """A node in a cluster with members of version 5, which keeps locks and copy markers in the root inode."""

    provider = ReplicatedStore
    version = 5
