"""The contract suite bound to the replicated store, with a log of one node in place of a cluster."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.raft.store import RecentStore, ReplicatedStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_copies import RelocationContract
from tests.contract.metadata_files import CreationContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_reading import ListingContract, ReadingContract
from tests.contract.metadata_records import RecordContract
from tests.contract.metadata_saves import SaveContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.raft.binding import SingleLogBinding


class ReplicatedTests(
    SingleLogBinding,
    MetadataContract,
    SaveContract,
    ContentContract,
    LinkTermsContract,
    ShardContract,
    TestCase,
):
    """A state behind a log."""

    provider = ReplicatedStore
    machine_examples = 5


@pytest.mark.slow
@pytest.mark.full_except(CreationContract, ReadingContract, ListingContract, RecordContract, RelocationContract)
class RecentViewTests(ReplicatedTests):
    """The view for background jobs, which is never behind on a log of one node."""

    provider = RecentStore

    async def open_store(self):
        store = await super().open_store()
        view = RecentStore(store, store._replicator.read_barrier)
        view.open, view.close = store.open, store.close
        return view
