"""What every store records about encryption."""

from msgspec.structs import replace

from callfs.errors import BadRequest, Conflict
from callfs.ids import with_key_number
from callfs.metadata.commands import RepairInline, SetEncryption
from callfs.metadata.storage.encryption import NO_ENCRYPTION, Encryption, encryption_of
from callfs.metadata.storage.stored import written_at
from callfs.model import encrypted_size
from tests.contract.metadata_base import StoreTests


class EncryptionContract(StoreTests):
    async def encryption(self):
        return encryption_of(await (await self.open_other()).get("/"))

    async def test_a_fingerprint_is_never_replaced_or_removed(self):
        await self.apply(SetEncryption(at=1, key_number=0))
        assert await self.encryption() == NO_ENCRYPTION
        await self.apply(SetEncryption(at=1, key_number=1, fingerprint="a"))
        await self.apply(SetEncryption(at=1, key_number=2, fingerprint="b", except_disks=True))
        await self.refused(SetEncryption(at=1, key_number=1, fingerprint="c"), Conflict)
        await self.refused(self.make.change("/", headers={":encryption": "{}"}), BadRequest)
        assert await self.encryption() == Encryption({1: "a", 2: "b"}, 2, True)
        await self.apply(SetEncryption(at=1, key_number=0))
        assert await self.encryption() == Encryption({1: "a", 2: "b"})

    async def test_inline_content_changes_its_key(self):
        old = (await self.apply(self.make.put("/f", **self.make.small(bytes(20_000))))).inode
        new_id, message = with_key_number(old.blob.id, 31), b"m" * encrypted_size(20_000)
        command = RepairInline(at=1, inode_id=old.id, blob_id=old.blob.id, content=message, new_blob_id=new_id)
        await self.refused(replace(command, content=bytes(20_000)), Conflict)
        assert [(await self.apply(command)).count for _ in range(2)] == [1, 0]
        found = await self.store.get_with_content("/f")
        expected = replace(old, blob=replace(old.blob, id=new_id), generation=old.generation + 1)
        assert (found.inode, found.content, await self.store.get_content(old.blob.id)) == (expected, message, None)
        assert [blob.id for blob, _ in await self.store.list_blobs()] == [new_id]
        assert await self.store.verify() == []

    async def test_a_change_of_the_key_keeps_the_age_of_the_content(self):
        old = (await self.apply(self.make.put("/f"))).inode
        self.make.now += 10**9
        new = replace(old.blob, id=with_key_number(self.make.blob().id, 1))
        assert written_at((await self.apply(self.make.relocate(old, new))).inode) == written_at(old)
        assert await self.store.verify() == []
