"""The contract suite bound to the store that other processes of a node have."""

from typing import Any

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.shared_store import SharedSqliteStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_files import CreationContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_reading import ListingContract, ReadingContract
from tests.contract.metadata_records import FeedContract, RecordContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands

pytestmark = pytest.mark.slow


@pytest.mark.full_except(
    CreationContract, ReadingContract, ListingContract, RecordContract, FeedContract, ContentContract
)
class SharedStoreTests(
    SqliteBinding, MetadataContract, ContentContract, LinkTermsContract, ShardContract, TestCase
):
    """It reads the database itself; its commands are carried out by the store that has it open."""

    provider = SharedSqliteStore
    base_folder = TMPFS
    machine_examples = 3

    # What is opened was looked at by the store that has it open.
    test_a_new_store_has_the_root_alone = None
    test_an_unfinished_import_is_not_opened = None
    test_only_the_expected_store_is_opened = None

    async def open_store(self) -> IMetadataStore:
        """A store beside the one that writes."""
        path = self.folder() / "callfs.sqlite3"
        if self.database is None:
            self.database = path
        writing = await self.opened(path)
        given: dict[str, Any] = {"token_bytes": Commands().token_bytes, "op_timeout_seconds": 20.0}
        store = SharedSqliteStore(
            path,
            reactor=reactor,
            pool=self.pool(),
            submit=writing.apply,
            on_corruption=writing.stop_changes,
            **given,
        )
        await store.open()
        self.addCleanup(store.close)
        return store
