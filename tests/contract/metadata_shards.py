"""The contract of metadata stores that keep files in shards, beside :mod:`tests.contract.metadata`."""

from typing import Any

import msgspec

from callfs.errors import Conflict, ContentMoved
from callfs.metadata.commands import Condemn, ForgetInstance
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export_format import GarbageRecord, InodeRecord, Record, Tally
from callfs.model import (
    BlobRef,
    Inode,
    LocalPlacement,
    S3Placement,
    Shard,
)
from tests.contract.metadata_copies import EVER, CopiesTests
from tests.support.commands import NODE

OTHER = LocalPlacement("node-2")
S3 = S3Placement()


def shard_ids(blob: BlobRef) -> set[str]:
    """The blobs that backends have of content in shards."""
    return {shard.id for shard in blob.shards}


def with_shards(blob: BlobRef, *shards: Shard) -> BlobRef:
    """The same content in these shards, and in its others."""
    indexes = {shard.index for shard in shards}
    kept = [shard for shard in blob.shards if shard.index not in indexes]
    return msgspec.structs.replace(blob, shards=tuple(sorted((*kept, *shards), key=lambda shard: shard.index)))


class ShardContract(CopiesTests):
    """Files in shards."""

    async def coded_file(self, path: str = "/f", *places: Any) -> tuple[Inode, BlobRef]:
        """A new file in shards: two on node-1 and one on node-2, where nothing else is said."""
        fields = self.make.coded(*(places or (NODE, OTHER, NODE)))
        inode = (await self.apply(self.make.create(path, **fields))).inode
        return inode, fields["blob"]

    async def test_shards_come_with_their_file(self) -> None:
        """However it is looked up; the checksums are asked for by themselves, and the bytes count once."""
        command = self.make.create("/a/f", **self.make.coded(NODE, OTHER, S3))
        inode = (await self.apply(command)).inode
        assert inode.blob == command.blob
        assert await self.store.get("/a/f") == await self.store.get_by_id(inode.id) == inode
        assert (await self.store.get_chain("/a/f"))[-1] == inode
        assert await self.store.list_children(inode.parent_id) == await self.store.walk("/a") == [inode]
        found = await self.store.get_with_content("/a/f")
        assert found is not None
        assert (found.inode, found.content) == (inode, None)
        assert await self.store.get_content(command.blob.id) == command.content
        assert (await self.store.statistics()).bytes == command.blob.size
        assert await self.store.verify() == []

    async def test_an_empty_file_has_empty_shards(self) -> None:
        """There are no chunks, so no checksums either."""
        command = self.make.create("/f", **self.make.coded(NODE, OTHER, size=0))
        await self.apply(command)
        assert (await self.existing("/f")).blob == command.blob
        assert await self.store.get_content(command.blob.id) == b""
        assert await self.store.verify() == []

    async def test_more_shards_than_there_are_nodes(self) -> None:
        """All that a file can have keep their order."""
        _, blob = await self.coded_file("/f", *[NODE, OTHER] * 128)
        assert (await self.existing("/f")).blob == blob

    async def test_each_shard_is_a_blob_of_its_place(self) -> None:
        """It is named and listed there; the content as a whole is no blob of any backend."""
        _, blob = await self.coded_file()
        stored = sorted(((each, "/f") for each in blob.stored_blobs()), key=lambda each: each[0].id)
        assert await self.store.list_blobs() == stored
        assert await self.store.list_blobs(instance_id="node-2") == [(blob.stored_blobs()[1], "/f")]
        assert await self.store.named_blobs([blob.id, *shard_ids(blob), self.make.blob().id]) == shard_ids(blob)

    async def test_a_named_shard_is_not_condemned(self) -> None:
        """And a condemned one gets no name."""
        _, blob = await self.coded_file()
        late = self.make.create("/late", **self.make.coded(NODE, NODE))
        last = late.blob.shards[-1].id
        condemned = await self.apply(Condemn(at=self.make.tick(), blob_ids=(*shard_ids(blob), last)))
        assert condemned.ids == (last,)
        await self.rejected(late, Conflict)
        assert await self.store.get_content(late.blob.id) is None

    async def test_all_shards_go_with_their_name(self) -> None:
        """Replaced, removed, or overwritten by a move: after the delay on every disk, and the checksums at once."""
        await self.apply(self.make.put("/plain"))
        for end in (
            lambda: self.make.put("/f", **self.make.coded(NODE, OTHER, S3)),
            lambda: self.make.remove("/f"),
            lambda: self.make.move("/plain", "/f", overwrite=True),
        ):
            if await self.store.get("/f") is None:
                await self.coded_file("/f", NODE, OTHER, S3)
            blob = (await self.existing("/f")).blob
            assert blob is not None
            command: Any = end()
            await self.apply(command)
            due = await self.due()
            assert {due[shard.id] for shard in blob.shards} == {command.garbage_not_before_at}
            assert await self.store.get_content(blob.id) is None
            assert await self.store.verify() == []

    async def test_removed_with_a_tree(self) -> None:
        """The shards become garbage, the checksums go."""
        _, blob = await self.coded_file("/d/e/f")
        await self.remove_tree("/d")
        assert (await self.due()).keys() == shard_ids(blob)
        assert await self.store.get_content(blob.id) is None
        assert await self.store.verify() == []

    async def test_a_file_in_shards_stays_in_such(self) -> None:
        """New content has to be cut like the old."""
        _, blob = await self.coded_file()
        for fields in ({"blob": self.make.blob()}, self.make.coded(NODE, NODE), self.make.small(b"small")):
            await self.rejected(self.make.put("/f", **fields), ContentMoved)
        assert (await self.existing("/f")).blob == blob
        await self.apply(self.make.put("/plain"))
        await self.rejected(self.make.put("/plain", **self.make.coded(NODE, NODE)), ContentMoved)

    async def test_a_shard_is_replaced(self) -> None:
        """The damaged one becomes garbage when the new one has its name; all else stays, the checksums included."""
        inode, blob = await self.coded_file()
        checksums = await self.store.get_content(blob.id)
        repaired = with_shards(blob, self.make.shard(1, S3))
        command = self.make.relocate(inode, repaired)
        relocated = (await self.apply(command)).inode
        assert relocated == msgspec.structs.replace(inode, generation=inode.generation + 1, blob=repaired)
        assert await self.existing("/f") == relocated
        assert await self.due() == {blob.shards[1].id: command.garbage_not_before_at}
        assert await self.store.get_content(blob.id) == checksums
        assert await self.store.verify() == []

    async def test_a_lost_shard_is_made_anew(self) -> None:
        """A file can lack shards, and get them later."""
        fields = self.make.coded(NODE, OTHER, NODE)
        whole = fields["blob"]
        fields["blob"] = msgspec.structs.replace(whole, shards=whole.shards[:2])
        inode = (await self.apply(self.make.create("/f", **fields))).inode
        assert (await self.existing("/f")).blob == fields["blob"]
        assert (await self.apply(self.make.relocate(inode, whole))).inode.blob == whole
        assert (await self.existing("/f")).blob == whole
        assert await self.due() == {}

    async def test_of_two_repairs_one_wins(self) -> None:
        """The other finds shards that it hasn't read."""
        inode, blob = await self.coded_file()
        first, second = (self.make.relocate(inode, with_shards(blob, self.make.shard(0))) for _ in range(2))
        await self.apply(first)
        await self.rejected(second, Conflict)
        assert (await self.existing("/f")).blob == first.blob

    async def test_a_repair_loses_against_new_content(self) -> None:
        """Shards of the old one don't come beside those of the new."""
        inode, blob = await self.coded_file()
        new = self.make.put("/f", **self.make.coded(NODE, OTHER, NODE))
        await self.apply(new)
        await self.rejected(self.make.relocate(inode, with_shards(blob, self.make.shard(0))), Conflict)
        assert (await self.existing("/f")).blob == new.blob

    async def test_layouts_that_cannot_be(self) -> None:
        """Other content, a shard twice or too many, another cut, a kept shard elsewhere, or a condemned one."""
        inode, blob = await self.coded_file()
        first, doomed = blob.shards[0], self.make.shard(0)
        await self.apply(Condemn(at=self.make.tick(), blob_ids=(doomed.id,)))
        other_cut = msgspec.structs.replace(blob.placement, chunk_size=8192)
        for wrong in (
            msgspec.structs.replace(blob, sha256=b"x" * 32),
            msgspec.structs.replace(blob, size=blob.size + 1),
            msgspec.structs.replace(blob, shards=(*blob.shards, self.make.shard(2))),
            msgspec.structs.replace(blob, shards=(*blob.shards, self.make.shard(3))),
            msgspec.structs.replace(blob, placement=other_cut),
            msgspec.structs.replace(blob, replicas=(self.make.copy_of(blob, NODE),)),
            with_shards(blob, msgspec.structs.replace(first, placement=S3)),
            with_shards(blob, msgspec.structs.replace(first, sha256=b"x" * 32)),
            with_shards(blob, msgspec.structs.replace(blob.shards[1], index=0)),
            with_shards(blob, doomed),
            msgspec.structs.replace(self.make.copy_of(blob, NODE), shards=blob.shards),
        ):
            await self.rejected(self.make.relocate(inode, wrong), Conflict)
        await self.rejected(self.make.relocate(inode, blob, content=b"sums"), Conflict)

    async def test_coded_anew(self) -> None:
        """From a copy to shards, to others, and back: what was before becomes garbage, with its checksums."""
        inode, plain = await self.file("/f", NODE, S3)
        before: BlobRef = plain
        for places in ((NODE, OTHER, S3), (NODE, OTHER)):
            fields = self.make.coded(*places, size=plain.size)
            blob = msgspec.structs.replace(fields["blob"], sha256=plain.sha256)
            await self.rejected(self.make.relocate(inode, blob), Conflict)
            stolen = msgspec.structs.replace(blob, shards=(*before.shards[:1], *blob.shards[1:]))
            if before.shards:
                await self.rejected(self.make.relocate(inode, stolen, content=fields["content"]), Conflict)
            inode = (await self.apply(self.make.relocate(inode, blob, content=fields["content"]))).inode
            assert await self.existing("/f") == inode
            assert await self.store.get_content(blob.id) == fields["content"]
            assert await self.store.get_content(before.id) is None
            assert {each.id for each in before.stored_blobs()} <= (await self.due()).keys()
            before = blob
        copy = self.make.copy_of(plain, OTHER)
        await self.apply(self.make.relocate(inode, copy))
        assert (await self.existing("/f")).blob == copy
        assert await self.store.get_content(before.id) is None
        assert shard_ids(before) <= (await self.due()).keys()
        assert await self.store.verify() == []

    async def test_a_node_with_shards_is_not_forgotten(self) -> None:
        """Not before its last one is elsewhere."""
        inode, blob = await self.coded_file()
        forget = ForgetInstance(at=self.make.tick(), instance_id="node-2")
        await self.rejected(forget, Conflict)
        await self.apply(self.make.relocate(inode, with_shards(blob, self.make.shard(1))))
        assert (await self.apply(forget)).count == 1
        assert await self.due() == {}

    async def test_exported_and_imported(self) -> None:
        """Layouts, shards and checksums go along; shards of a removed tree come as garbage."""
        _, blob = await self.coded_file("/d/f")
        _, gone = await self.coded_file("/gone/f")
        await self.apply(self.make.remove("/gone", recursive=True))
        records: list[Record] = []
        await self.store.export(records.extend)
        (file,) = (each for each in records if isinstance(each, InodeRecord) and each.content)
        assert (file.inode.blob, file.content) == (blob, await self.store.get_content(blob.id))
        assert {each.blob.id for each in records if isinstance(each, GarbageRecord)} == shard_ids(gone)
        expected, other = Tally(), await self.open_store()
        expected.add(records)
        steps = Import(other, now=self.make.tick, token_bytes=self.make.token_bytes)
        await steps.begin(again=False)
        await steps.add(records)
        await steps.check(expected, lambda _: None)
        found = await other.get("/d/f")
        assert found is not None
        assert (found.blob, await other.get_content(blob.id)) == (blob, file.content)
        assert {entry.blob.id for entry in await other.garbage(EVER, "localfs", "node-2")} <= shard_ids(gone)
