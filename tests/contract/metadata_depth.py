"""The contract of metadata stores: trees that moves have made deeper than any path that a request can name."""

from callfs import paths
from callfs.errors import LinkNotFound
from callfs.metadata.commands import BeginImport, FinishImport, ImportRecords
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import ExportWriter, Header, InodeRecord, Record, Tally
from callfs.model import S3Placement
from callfs.storage.tree_walk import descendant_pages
from tests.contract.metadata_base import StoreTests

LONG = "n" * 255


class DepthContract(StoreTests):
    """Trees whose paths are longer than a request can name."""

    async def deep(self, parts: int, levels: int = 14, name: str = LONG) -> list[str]:
        """
        A tree in so many parts, each put below the deepest directory of the next, beside a file.

        :return: that directory of each part, as long as it can be named.
        """
        bottoms = [f"/{part}" + f"/{name}" * levels for part in range(parts)]
        for part, bottom in enumerate(bottoms):
            await self.apply(self.make.create(f"{bottom}/f"))
            if part:
                await self.apply(self.make.move(f"/{part - 1}", f"{bottom}/{part - 1}"))
        return bottoms

    async def test_a_file_far_below(self) -> None:
        """No request reaches it; it is relocated all the same, and is there again when it has been moved up."""
        inode = (await self.apply(self.make.create("/0" + "/d" * 1400 + "/deepest"))).inode
        assert inode.blob is not None
        link = await self.apply(self.make.issue_link(inode))
        bottoms = await self.deep(3, 1400, "d")
        found = await self.store.get_by_id(inode.id)
        assert found is not None
        assert found.path.startswith(".../d/")
        assert found.path.endswith("/d/deepest")
        assert await self.store.get_by_blob(inode.blob.id) == found
        await self.refused(self.make.claim_link(link.token_hash), LinkNotFound)
        assert [path[:4] for blob, path in await self.store.list_blobs() if blob.id == inode.blob.id] == [".../"]
        copy = self.make.copy_of(inode.blob, S3Placement())
        relocated = (await self.apply(self.make.relocate(found, copy))).inode
        assert relocated == await self.store.get_by_blob(copy.id)
        assert await self.store.verify() == []
        await self.apply(self.make.move(f"{bottoms[2]}/1", "/1"))
        await self.apply(self.make.move(f"{bottoms[1]}/0", "/0"))
        assert (await self.existing(f"{bottoms[0]}/deepest")).blob == copy
        await self.use_link(link.token_hash)

    async def test_a_listing_ends_where_paths_are_too_long(self) -> None:
        """The first directory whose path is too long is shown, but not what is in it; nor is it from a page on."""
        await self.deep(2)
        listed = await self.listed_paths()
        assert [path for path in listed if len(path) > paths.MAX_PATH_BYTES] == [listed[-2]]
        for after in listed[-3:]:
            assert [inode.path for inode in await self.store.walk("/", after)] == listed[listed.index(after) + 1 :]

    async def test_all_of_a_deep_tree(self) -> None:
        """Background work goes through everything once, whatever comes beside the way."""
        await self.deep(6)
        root, seen = await self.existing("/"), []
        async for page in descendant_pages(self.store, root):
            seen += [inode.id for inode in page]
        statistics = await self.store.statistics()
        assert len(set(seen)) == len(seen) == statistics.files + statistics.directories - 1

    async def test_a_deep_tree_is_taken_apart(self) -> None:
        """In steps that hold together, and none is left over."""
        await self.deep(10)
        await self.apply(self.make.create("/beside"))
        assert await self.remove_tree("/9") >= 10 * 16
        assert await self.listed_paths() == ["/beside"]
        assert (await self.store.statistics()).directories == 1
        assert await self.store.verify() == []

    async def test_a_deep_tree_moves_to_another_store(self) -> None:
        """Its export is in order, and what is imported is the same."""
        await self.deep(5)
        records: list[Record] = []
        await self.store.export(records.extend)
        writer, reader = ExportWriter(Header(store_id="5" * 32, at=0)), ExportReader()
        lines = writer.begin() + writer.records(records) + writer.end()
        read = [record for line in lines.splitlines(keepends=True) if (record := reader.line(line)) is not None]
        reader.end()
        assert read == records
        target = await self.open_store()
        import_id = "1" * 32
        await target.apply(BeginImport(at=self.make.tick(), import_id=import_id))
        await target.apply(ImportRecords(at=self.make.tick(), import_id=import_id, records=tuple(records)))
        found = Tally()
        await target.export(found.add)
        expected = Tally()
        expected.add(read)
        assert found == expected
        await target.apply(FinishImport(at=self.make.tick(), import_id=import_id, store_id="5" * 32))
        await target.close()
        await target.open()
        assert await target.verify() == []
        assert sum(isinstance(record, InodeRecord) for record in records) == 5 * 16 + 1

    async def test_a_deep_chain_has_every_ancestor(self):
        await self.apply(self.make.create("/d" * 35 + "/f"))
        await self.apply(self.make.change("/d" * 17, mode=0o700))
        inodes = await self.everything()
        for depth in (11, 12, 13, 24, 35):
            assert await self.store.get_chain("/d" * depth) == inodes[: depth + 1]
            assert await self.store.get_chain("/d" * depth + "/missing" * 13) == inodes[: depth + 1]
        for path in (inodes[-1].path, inodes[-1].path + "/below"):
            assert await self.store.get_chain(path) == inodes
