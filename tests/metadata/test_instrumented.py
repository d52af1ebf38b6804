"""The measuring store: the same store, with each operation counted and timed."""

import pytest
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.errors import FileAlreadyExists
from callfs.metadata.instrumented import instrumented_store
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.store import SqliteStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_base import failure
from tests.contract.metadata_files import CreationContract
from tests.contract.metadata_reading import ReadingContract
from tests.contract.metadata_records import RecordContract
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands


@pytest.mark.full_except(CreationContract, ReadingContract, RecordContract)
class MeasuredContractTests(SqliteBinding, MetadataContract, TestCase):
    """A measured store is a store."""

    base_folder = TMPFS
    machine_examples = 5

    async def open_store(self) -> IMetadataStore:
        """The twin on tmpfs, measured."""
        return instrumented_store(await super().open_store(), lambda *seen: None, Clock().seconds)


class MeasuringTests(SqliteBinding, TestCase):
    """What is reported."""

    base_folder = TMPFS

    async def test_operations_are_reported_when_they_end(self) -> None:
        """Reads by their name, commands by their tag, refused ones too, each with the time it took."""
        clock, make = Clock(), Commands()
        operations: list[tuple[str, float]] = []
        inner: SqliteStore = await self.opened(
            self.folder() / "callfs.sqlite3", failpoint=lambda step: clock.advance(2)
        )
        store = instrumented_store(inner, lambda *seen: operations.append(seen), clock.seconds)
        await store.apply(make.create("/f"))
        await failure(store.apply(make.create("/f")), FileAlreadyExists)
        await store.get("/f")
        await store.walk("/")
        assert [operation for operation, _ in operations] == ["create_file", "create_file", "get", "walk"]
        assert operations[0][1] >= 2
        assert operations[2][1] == 0
