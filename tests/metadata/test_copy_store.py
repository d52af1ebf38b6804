"""Moving metadata: an import is checked against what came in before it counts."""

from collections.abc import Sequence

import pytest
from twisted.trial.unittest import TestCase

from callfs.errors import Conflict
from callfs.metadata.commands import WriteRecords
from callfs.metadata.export.copy_store import Import, ImportMismatch
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import LinkRecord, Record, TableRecord, Tally
from callfs.metadata.feed import CHANGES, ChangeKind
from callfs.metadata.interfaces import IMetadataStore, UnfinishedImport
from callfs.metadata.records import SetRecord
from callfs.model import Link
from tests.contract.metadata_base import failure
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support import unguarded
from tests.support.commands import Commands


def unseen(_count: int) -> None:
    """Progress that nobody looks at."""


def tally_of(records: Sequence[Record]) -> Tally:
    tally = Tally()
    tally.add(records)
    return tally


class MovingTests(SqliteBinding, TestCase):
    """From one SQLite store to another."""

    base_folder = TMPFS

    async def setUp(self) -> None:
        """A store with a file and a link; its lines, read; an import that has begun."""
        self.make = Commands()
        self.source = await self.open_store()
        written = await self.source.apply(self.make.create("/a/f"))
        await self.source.apply(self.make.issue_link(written.inode))
        self.reading, self.records = await self.lines_of(self.source)
        self.target = await self.open_store()
        self.moving = Import(self.target, now=self.make.tick, token_bytes=self.make.token_bytes)
        await self.moving.begin(again=False)

    async def lines_of(self, store: IMetadataStore) -> tuple[ExportReader, Sequence[Record]]:
        """A store's export, read."""
        written: list[bytes] = []
        done: list[int] = []
        counts = await unguarded.export_metadata(store, written.append, self.make.tick(), done.append)
        assert sum(done) == counts.all
        reading = ExportReader()
        lines = b"".join(written).splitlines(keepends=True)
        records = [record for line in lines if (record := reading.line(line)) is not None]
        reading.end()
        return reading, records

    async def test_the_whole_way(self) -> None:
        """The target has the same records and the same identity."""
        await self.moving.add(self.records)
        await self.moving.check(tally_of(self.records), unseen)
        await self.moving.finish(self.source.store_id)
        assert self.target.store_id == self.source.store_id
        reading, records = await self.lines_of(self.target)
        assert records == self.records
        assert reading.counts == self.reading.counts

    async def test_records(self):
        """A repeated import discards the records of the first attempt. The feed only reports a rescan."""
        await self.source.apply(WriteRecords(at=1, lock="a", writes=(SetRecord("hook/a", None, b"\0"),)))
        self.reading, self.records = await self.lines_of(self.source)
        await self.moving.add([TableRecord(key="hook/stale", value=b"")])
        await self.moving.begin(again=True)
        await self.test_the_whole_way()
        assert await self.target.records("hook/", "hook0") == [("hook/a", b"\0")]
        assert [each.value.kind for each in await CHANGES.read_page(self.target)] == [ChangeKind.RESCAN]

    async def test_a_store_with_records_is_not_empty(self):
        target = await self.open_store()
        await target.apply(WriteRecords(at=1, lock="a", writes=(SetRecord("hook/a", None, b""),)))
        with pytest.raises(Conflict, match="isn't empty"):
            await Import(target, now=self.make.tick, token_bytes=self.make.token_bytes).begin(again=False)

    async def test_removed_trees(self) -> None:
        """Of a tree that waits to be taken apart only the blobs are exported, as garbage."""
        written = await self.source.apply(self.make.create("/b/c/f"))
        await self.source.apply(self.make.issue_link(written.inode))
        await self.source.apply(self.make.remove("/b", recursive=True))
        self.reading, self.records = await self.lines_of(self.source)
        await self.test_the_whole_way()
        assert written.inode.blob is not None
        garbage = await self.target.garbage(self.make.now, "localfs", "node-1", 10)
        assert [entry.blob.id for entry in garbage] == [written.inode.blob.id]

    async def test_paths_that_became_too_long(self) -> None:
        """What a move has put beyond the reach of requests is exported and imported all the same."""
        above = "/" + "/".join(["x" * 200] * 10)
        await self.source.apply(self.make.make_directory(above))
        await self.source.apply(self.make.create("/b/" + "/".join(["y" * 200] * 9)))
        await self.source.apply(self.make.move("/b", f"{above}/b"))
        self.reading, self.records = await self.lines_of(self.source)
        await self.test_the_whole_way()

    async def test_something_is_missing(self) -> None:
        """A target that lacks a record isn't accepted, and stays unfinished."""
        await self.moving.add(self.records[:-1])
        with pytest.raises(ImportMismatch, match="read back"):
            await self.moving.check(tally_of(self.records), unseen)
        await self.target.close()
        await failure(self.target.open(), UnfinishedImport)

    async def test_something_else_was_written(self) -> None:
        """A target that somebody else wrote to meanwhile isn't accepted."""
        await self.moving.add(self.records)
        await self.target.apply(self.make.make_directory("/foreign"))
        with pytest.raises(ImportMismatch, match="read back"):
            await self.moving.check(tally_of(self.records), unseen)

    async def test_what_does_not_fit_together(self) -> None:
        """Records that were all taken, but of which one belongs to nothing, aren't accepted."""
        await self.moving.add(self.records)
        link = Link(token_hash=b"x" * 32, inode_id="0" * 32, created_by="a", created_at=1, expires_at=2)
        extra = LinkRecord(link=link)  # of the root, which is no file
        await self.moving.add([extra])
        self.records = [*self.records, extra]
        with pytest.raises(ImportMismatch, match="belongs to no file"):
            await self.moving.check(tally_of(self.records), unseen)
