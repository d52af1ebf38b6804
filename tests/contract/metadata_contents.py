"""The contract of metadata stores that keep the bytes of small files, beside :mod:`tests.contract.metadata`."""

from typing import Any

from callfs.errors import Conflict, ContentMoved, FileAlreadyExists
from callfs.metadata.commands import BeginImport, ClearImport, Condemn, FinishImport, ImportRecords
from callfs.metadata.export_format import MAX_BATCH_BYTES, GarbageRecord, InodeRecord, Record
from callfs.metadata.interfaces import IMetadataStore, StoredFile
from callfs.model import INLINE, MAX_INLINE_BYTES, S3Placement
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN, NODE


class ContentContract(StoreTests):
    """Bytes that are written, replaced and removed with their names."""

    async def content(self, path: str, store: IMetadataStore | None = None) -> bytes | None:
        """What the store has of a file's bytes."""
        found = await (store or self.store).get_with_content(path)
        assert found is not None, path
        return found.content

    async def assert_gone(self, *blob_ids: str) -> None:
        """Neither these bytes are in the store nor any garbage."""
        assert [await self.store.get_content(blob_id) for blob_id in blob_ids] == [None] * len(blob_ids)
        for kind, node in (("localfs", "node-1"), ("s3", None), ("inline", None)):
            assert await self.garbage_ids(kind, node) == set()
        assert await self.store.verify() == []

    async def test_bytes_come_with_their_file(self) -> None:
        """One question brings both; another client sees them, too, and they count."""
        command = self.make.create("/a/f", **self.make.small(b"\0content\xff"))
        written = await self.apply(command)
        assert written.inode.blob == command.blob
        assert await self.store.get_with_content("/a/f") == StoredFile(written.inode, b"\0content\xff")
        assert await self.store.get_content(command.blob.id) == b"\0content\xff"
        assert await self.content("/a/f", await self.open_other()) == b"\0content\xff"
        assert (await self.store.statistics()).bytes == 9
        assert await self.store.verify() == []

    async def test_what_has_no_bytes_here(self) -> None:
        """A directory, a file whose bytes are in a backend, and nothing."""
        await self.apply(self.make.create("/a/f"))
        for path in ("/", "/a", "/a/f"):
            assert await self.store.get_with_content(path) == StoredFile(await self.existing(path))
        assert await self.store.get_with_content("/a/nothing") is None
        assert await self.store.get_content(self.make.blob().id) is None

    async def test_the_shortest_and_the_longest(self) -> None:
        """No byte, and as many as there may be."""
        for size in (0, 1, MAX_INLINE_BYTES):
            data = self.make.token_bytes(size)
            await self.apply(self.make.create(f"/{size}", **self.make.small(data)))
            assert await self.content(f"/{size}") == data

    async def test_who_may_see_the_path_sees_the_bytes(self) -> None:
        """The directories above decide, as for the inode alone."""
        await self.apply(self.make.create("/a/f", **self.make.small(b"secret")))
        await self.apply(self.make.change("/a", mode=0o700))
        for principal in (ADMIN, self.make.create("/").principal):
            found = await self.store.get_with_content("/a/f", principal)
            assert found is not None
            assert found.content == b"secret"
        stranger = self.make.create("/", "bob").principal
        found = await self.store.get_with_content("/a/f", stranger)
        assert found is None

    async def test_new_bytes_replace_the_old(self) -> None:
        """Also several times in one transaction, whether the file was there before or not."""
        commands = [self.make.put("/f", **self.make.small(b"%d" % number)) for number in range(5)]
        await self.apply_all(*commands[:3])
        assert await self.content("/f") == b"2"
        await self.apply_all(*commands[3:])
        assert await self.content("/f") == b"4"
        await self.assert_gone(*(command.blob.id for command in commands[:4]))

    async def test_a_file_that_outgrows_the_store(self) -> None:
        """It may go to any backend, and its old bytes are gone."""
        for path, place in (("/local", NODE), ("/s3", S3Placement())):
            small = self.make.put(path, **self.make.small(b"small"))
            await self.apply(small)
            large = self.make.put(path, blob=self.make.blob(10**6, place))
            assert (await self.apply(large)).inode.blob == large.blob
            assert await self.content(path) is None
            await self.assert_gone(small.blob.id)

    async def test_a_blob_stays_one(self) -> None:
        """Small content for a file whose bytes are in a backend is refused: it belongs there."""
        await self.apply(self.make.create("/f"))
        small = self.make.put("/f", **self.make.small(b"small"))
        await self.refused(small, ContentMoved)
        await self.assert_gone(small.blob.id)

    async def test_refused_bytes_leave_nothing(self) -> None:
        """What gets no name isn't kept."""
        await self.apply(self.make.create("/f"))
        command = self.make.create("/f", **self.make.small(b"late"))
        await self.refused(command, FileAlreadyExists)
        await self.assert_gone(command.blob.id)

    async def test_removed_with_their_file(self) -> None:
        """By itself, in the transaction that made it, as the destination of a move, and with a tree."""
        made = [self.make.create(path, **self.make.small(b"x")) for path in ("/f", "/g", "/h", "/d/e/f", "/d/g")]
        await self.apply_all(*made[:1], self.make.remove("/f"))
        await self.apply_all(*made[1:])
        await self.apply(self.make.move("/g", "/h", overwrite=True))
        assert await self.content("/h") == b"x"
        await self.remove_tree("/d")
        await self.apply(self.make.remove("/h"))
        await self.assert_gone(*(command.blob.id for command in made))

    async def test_moved_with_their_file(self) -> None:
        """A rename, a move of the folder, and new attributes change nothing of them."""
        await self.apply(self.make.create("/d/f", **self.make.small(b"bytes")))
        await self.apply(self.make.move("/d/f", "/d/g"))
        await self.apply(self.make.move("/d", "/e"))
        await self.apply(self.make.change("/e/g", mode=0o600))
        assert await self.content("/e/g") == b"bytes"

    async def test_relocated_to_a_backend(self) -> None:
        """The bytes go from the store; they never come into it in this way."""
        small = self.make.create("/f", **self.make.small(b"bytes"))
        inode = (await self.apply(small)).inode
        await self.refused(self.make.relocate(inode, self.make.copy_of(small.blob, INLINE)), Conflict)
        copy = self.make.copy_of(small.blob, NODE)
        inode = (await self.apply(self.make.relocate(inode, copy))).inode
        assert (inode.blob, await self.content("/f")) == (copy, None)
        await self.refused(self.make.relocate(inode, self.make.copy_of(copy, INLINE)), Conflict)
        await self.assert_gone(small.blob.id)

    async def test_known_to_those_who_look_after_blobs(self) -> None:
        """They are listed with their path, belong to no node, and can't be condemned."""
        small = self.make.create("/f", **self.make.small(b"bytes"))
        await self.apply(small)
        assert await self.store.list_blobs() == [(small.blob, "/f")]
        assert await self.store.list_blobs(instance_id="node-1") == []
        condemned = await self.apply(Condemn(at=self.make.tick(), blob_ids=(small.blob.id,)))
        assert condemned.ids == ()

    async def portions_of(self, store: IMetadataStore) -> list[list[Record]]:
        """What a store gives out, in its portions."""
        portions: list[list[Record]] = []
        await store.export(lambda records: portions.append(list(records)))
        return portions

    async def test_exported_and_imported(self) -> None:
        """The bytes go along, in portions of a bounded size; those of a removed tree stay behind."""
        data = {f"/d/{number:03}": self.make.token_bytes(MAX_INLINE_BYTES) for number in range(70)}
        await self.apply_all(*(self.make.create(path, **self.make.small(each)) for path, each in data.items()))
        await self.apply(self.make.create("/gone/f", **self.make.small(b"gone")))
        await self.apply(self.make.remove("/gone", recursive=True))
        portions = await self.portions_of(self.store)
        records = [record for portion in portions for record in portion]
        assert {r.inode.path: r.content for r in records if isinstance(r, InodeRecord) and r.content} == data
        assert not [record for record in records if isinstance(record, GarbageRecord)]
        assert max(map(_content_bytes, portions)) <= MAX_BATCH_BYTES
        other = await self.open_store()
        await self.fill_from(other, portions, "1" * 32)
        assert {path: await self.content(path, other) for path in data} == data
        assert await other.verify() == []

    async def fill_from(self, store: IMetadataStore, portions: list[list[Record]], import_id: str) -> None:
        """Import all, clear it away, and import it again; then open the store, which has another identity now."""

        async def step(kind: Any, **fields: Any) -> Any:
            return await store.apply(kind(at=self.make.tick(), import_id=import_id, **fields))

        for again in (False, True):
            await step(BeginImport, again=again)
            while again and (await step(ClearImport)).count:
                pass
            for records in portions:
                await step(ImportRecords, records=tuple(records))
        await step(FinishImport, store_id="2" * 32)
        await store.close()
        await store.open()


def _content_bytes(records: list[Record]) -> int:
    return sum(len(record.content) for record in records if isinstance(record, InodeRecord))
