"""The contract of metadata stores: a store that may rewind delays replaced local blobs, but not deleted ones."""

from callfs.metadata.commands import Purge, PurgeReason
from callfs.metadata.decisions.tree.purge import MAX_DEPTH
from callfs.metadata.decisions.tree.replaced import REPLACED_TREES
from callfs.model import HISTORY_ID
from tests.contract.history_model import set_history
from tests.contract.metadata_base import HOUR, StoreTests
from tests.contract.metadata_keys import ADMIN


class ReplacedContentContract(StoreTests):
    async def created_blobs(self, *paths):
        return {(await self.apply(self.make.create(path))).inode.blob.id for path in paths}

    async def check_garbage(self, replaced=frozenset(), deleted=frozenset()):
        await self.taken_apart()
        due = {row.blob.id for row in await self.store.garbage(self.make.now, "localfs", "node-1")}
        assert await self.garbage_ids() == replaced | deleted
        assert due == (deleted if self.store.may_rewind else replaced | deleted)
        assert await REPLACED_TREES.read_page(self.store) == []

    async def test_garbage_of_renames_and_removals(self):
        wide = [f"/tree/{number}" for number in range(8)]
        replaced = await self.created_blobs("/file", "/tree" + "/d" * (MAX_DEPTH + 1) + "/f", *wide)
        deleted = await self.created_blobs("/gone", "/removed/f")
        await self.created_blobs("/new", "/other/f")
        await self.apply(self.make.move("/new", "/file", overwrite=True))
        await self.apply(self.make.move("/other", "/tree", overwrite=True, overwrite_tree=True))
        await self.apply(self.make.remove("/gone"))
        await self.apply(self.make.remove("/removed", recursive=True))
        await self.check_garbage(replaced, deleted)

    async def test_garbage_of_editors_saves(self):
        replaced = await self.created_blobs("/aside", "/deleted-first")
        await self.apply(self.make.move("/aside", "/aside~"))
        await self.created_blobs("/aside")
        for path in ("/aside~", "/deleted-first"):
            await self.apply(self.make.remove(path, is_save=True))
        await self.check_garbage(replaced)

    async def purged_blobs(self, reason, keep=1):
        await self.apply(set_history(self.make, "/", keep=keep))
        blobs = await self.created_blobs("/file", "/tree/f")
        await self.apply(self.make.remove("/file"))
        await self.apply(self.make.remove("/tree", recursive=True))
        self.make.now += 2_000_000
        items, at = tuple(each.path for each in await self.store.list_children(HISTORY_ID)), self.make.tick()
        await self.apply(Purge(at=at, paths=items, garbage_not_before_at=at + HOUR, reason=reason, principal=ADMIN))
        return blobs

    async def test_garbage_of_purges(self):
        replaced = await self.purged_blobs(PurgeReason.EXPIRED) | await self.purged_blobs(PurgeReason.EARLY)
        deleted = await self.purged_blobs(PurgeReason.REQUESTED)
        deleted |= await self.purged_blobs(PurgeReason.EXPIRED, keep=0)
        await self.check_garbage(replaced, deleted)

    async def test_garbage_of_multipart_uploads(self):
        begun, parts = await self.begin_upload(), set()
        for content in (b"first attempt" * 50, b"second attempt" * 50):
            await self.add_part(begun, 1, content)
            parts |= {blob.id for blob, _ in await self.store.list_blobs()}
        await self.complete_upload(begun)
        assert len(parts) == 2
        await self.check_garbage(replaced=parts)
