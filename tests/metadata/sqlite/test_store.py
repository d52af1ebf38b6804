"""The contract suite bound to SQLite: on disk, and on tmpfs, which is the fast twin for other tests."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.sqlite.store import SqliteStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_saves import SaveContract
from tests.contract.metadata_shards import ShardContract
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding


@pytest.mark.full
class SqliteOnDiskTests(
    SqliteBinding, MetadataContract, ContentContract, LinkTermsContract, ShardContract, TestCase
):
    """A database file."""

    provider = SqliteStore
    machine_examples = 10


class SqliteOnTmpfsTests(
    SqliteBinding, MetadataContract, SaveContract, ContentContract, LinkTermsContract, ShardContract, TestCase
):
    """The same on tmpfs."""

    provider = SqliteStore
    base_folder = TMPFS
