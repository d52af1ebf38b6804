"""The contract of metadata stores for policies, goals, the topology and the layout index."""

from msgspec.structs import replace

from callfs.crc_digests import NONCE_BYTES, crc_digest
from callfs.errors import BadRequest, Conflict, ContentMoved, NotADirectory, PermissionDenied
from callfs.metadata.commands import (
    AbandonBlobs,
    ForgetInstance,
    MarkDamaged,
    MarkDraining,
    RegisterInstance,
    RepairInline,
    SetDirectory,
    StoreSha256,
    UpdateGoal,
)
from callfs.metadata.decisions.instances import draining_in
from callfs.metadata.file_digests import UNHASHED, known_sha256, sha256_request
from callfs.metadata.storage.layout import INDEX_PREFIX, Layout, index_record, parse_groups
from callfs.metadata.storage.policy import NO_POLICY, StoragePolicy, own_policy, policy_of
from callfs.metadata.storage.stored import Goal, damaged_ids, written_at
from callfs.metadata.storage.topology import NODE_REPORTS, NodeReport, topology_of
from callfs.metadata.storage.walks import WALKS
from callfs.model import ROOT_INODE_ID, LocalPlacement, Principal, S3Placement
from tests.contract.metadata_records import RecordTests
from tests.support.commands import ADMIN

A, B, C = (LocalPlacement(name) for name in "abc")


class StorageContract(RecordTests):
    def registration(self, name, zone=None):
        fields = {"instance_id": name, "root_id": name, "api_endpoint": "", "zone": zone or name}
        return RegisterInstance(at=self.make.tick(), report=NodeReport(5, 6), **fields)

    async def join(self, names="abc"):
        for name in names:
            await self.apply(self.registration(name))

    def policy(self, path="/", unset=(), principal=ADMIN, **fields):
        storage = StoragePolicy(**fields)
        return SetDirectory(at=self.make.tick(), principal=principal, path=path, storage=storage, unset=unset)

    def put_copies(self, path, *places):
        return self.make.put(path, blob=self.make.replicated_blob(*places), goal=Goal())

    async def check_index(self):
        records = [record for inode in await self.everything() if (record := index_record(inode))]
        assert await self.keys(INDEX_PREFIX) == sorted(key for key, _ in records)
        return len(records)

    async def test_only_a_new_store_gets_the_default_policy(self):
        await self.apply_all(*map(self.registration, "abc"))
        root = await self.existing("/")
        assert (own_policy(root), topology_of(root).zone_count) == (StoragePolicy(survive=1), 3)
        await self.apply(self.registration("a"))
        assert await self.existing("/") == root
        assert (await NODE_REPORTS.read(self.store, "a")).value == NodeReport(5, 6)
        assert await self.keys(WALKS.prefix) == []

    async def test_an_upgraded_store_gets_a_walk_and_no_policy(self):
        inode = (await self.apply(self.make.put("/f", blob=self.make.blob(placement=A)))).inode
        await self.join()
        assert own_policy(await self.existing("/")) == NO_POLICY
        assert await self.keys(WALKS.prefix) == [WALKS.prefix + ROOT_INODE_ID]
        await self.refused(UpdateGoal(at=1, inode_id=inode.id, path="/elsewhere"), Conflict)
        update = UpdateGoal(at=1, inode_id=inode.id, path="/f")
        assert [(await self.apply(update)).count for _ in range(2)] == [1, 0]
        assert await self.check_index() == 1

    async def test_a_single_node_indexes_only_what_needs_attention(self):
        await self.join("a")
        plain = (await self.apply(self.put_copies("/plain", A))).inode
        await self.apply(self.put_copies("/replicated", A, S3Placement()))
        assert (plain.headers, await self.check_index()) == (None, 1)
        await self.apply(MarkDamaged(at=1, inode_id=plain.id, damaged=(plain.blob.id,)))
        assert await self.check_index() == 2
        await self.join("b")
        assert await self.keys(WALKS.prefix) == [WALKS.prefix + ROOT_INODE_ID]

    async def test_inline_content_is_marked_and_repaired(self):
        inode = (await self.apply(self.make.put("/f", **self.make.small(b"content")))).inode

        def repair(content):
            return RepairInline(at=1, inode_id=inode.id, blob_id=inode.blob.id, content=content)

        await self.apply(repair(None))
        await self.refused(repair(b"another"), Conflict)
        assert await self.check_index() == 1
        await self.apply(repair(b"content"))
        assert (await self.store.get_content(inode.blob.id), await self.check_index()) == (b"content", 0)
        await self.apply_all(repair(None), self.make.put("/f", **self.make.small(b"new")))
        assert ((await self.apply(repair(b"content"))).count, await self.check_index()) == (0, 0)

    async def test_a_sha256_is_stored_only_for_its_content(self):
        async def put(nonce):
            blob = replace(self.make.blob(), sha256=crc_digest(nonce * NONCE_BYTES, 7))
            return (await self.apply(self.make.put("/f", blob=blob, headers=sha256_request("a")))).inode

        def store(file):
            return StoreSha256(at=1, inode_id=file.id, crc_digest=file.blob.sha256, sha256=bytes(32))

        old, new = await put(b"1"), await put(b"2")
        await self.apply(store(old))
        assert await self.existing("/f") == new
        assert await self.keys(UNHASHED.prefix) == [UNHASHED.prefix + new.id]
        await self.apply_all(store(new), store(new))
        hashed = await self.existing("/f")
        assert (known_sha256(hashed), await self.keys(UNHASHED.prefix)) == (bytes(32), [])
        assert replace(hashed, headers=new.headers, generation=hashed.generation - 1) == new
        other = replace(self.make.blob(), sha256=old.blob.sha256)
        assert (
            known_sha256((await self.apply(self.make.put("/g", blob=other, headers=hashed.headers))).inode) is None
        )
        assert known_sha256(await put(b"3")) is None
        await self.apply(self.make.remove("/f"))
        assert await self.keys(UNHASHED.prefix) == []

    async def test_the_index_follows_every_change(self):
        await self.join()
        await self.apply_all(*(self.put_copies(path, A, B) for path in ("/d/f", "/d/g", "/f", "/g", "/h")))
        await self.apply(self.policy("/d", survive=2))
        inode = (await self.apply(self.put_copies("/f", B, C))).inode
        for command in (
            MarkDamaged(at=1, inode_id=inode.id, damaged=(inode.blob.id, "unknown")),
            self.make.move("/f", "/d/f", overwrite=True),
            self.make.put("/g", goal=Goal(), **self.make.coded(A, B, C)),
            self.make.remove("/h"),
            self.make.change("/d/g", headers={":stored": "", "x": "y"}),
        ):
            await self.apply(command)
            await self.check_index()
        groups = parse_groups(await self.store.record_groups(INDEX_PREFIX), "abc")
        assert (2, Layout("localfs", {"c": 1}, {"b": 1})) in [
            (group.goal.survive, group.layout) for group in groups
        ]
        await self.remove_tree("/d")
        assert await self.check_index() == 1

    async def test_a_write_needs_the_tolerance_of_its_policy(self):
        await self.join("ab")
        await self.apply(self.put_copies("/f", A))
        await self.apply(self.registration("c", zone="b"))
        await self.apply(self.put_copies("/f", A))
        await self.join("c")
        await self.refused(self.put_copies("/f", A), ContentMoved)
        await self.refused(self.make.put("/f", goal=Goal(form="2+1"), **self.make.coded(A, A, B)), ContentMoved)
        await self.apply(self.make.put("/f", goal=Goal(form="2+1", is_pinned=True), **self.make.coded(A, A, B)))
        await self.apply(self.put_copies("/g", A, S3Placement()))

    async def test_a_forgotten_node_receives_nothing(self):
        await self.join()
        await self.apply(MarkDraining(at=1, instance_id="c", draining=True))
        await self.apply(ForgetInstance(at=2, instance_id="c"))
        root = await self.existing("/")
        assert (topology_of(root).zone_count, draining_in(root)) == (2, frozenset())
        assert await NODE_REPORTS.read(self.store, "c") is None
        await self.refused(self.put_copies("/f", A, C), ContentMoved)
        await self.join("c")
        await self.apply(self.put_copies("/f", A, C))

    async def test_a_forgotten_node_cannot_publish_a_guess(self):
        await self.join("ab")
        await self.apply(ForgetInstance(at=2, instance_id="b"))
        await self.refused(replace(self.put_copies("/f", B), is_guess=True), ContentMoved)

    async def test_a_relocation_never_lowers_the_tolerance_below_the_target(self):
        await self.join()
        inode = (await self.apply(self.put_copies("/f", A, B))).inode
        first, second = inode.blob.stored_blobs()
        moved = self.make.copy_of(first, C, (second,))
        await self.refused(self.make.relocate(inode, first), Conflict)
        await self.apply(MarkDamaged(at=1, inode_id=inode.id, damaged=(second.id,)))
        await self.refused(self.make.relocate(inode, second), Conflict)
        relocated = (await self.apply(self.make.relocate(inode, moved))).inode
        assert (damaged_ids(relocated), written_at(relocated)) == ({second.id}, written_at(inode))
        await self.apply(MarkDamaged(at=1, inode_id=inode.id, intact=(second.id,)))
        await self.apply(self.make.relocate(relocated, second, gone_nodes=("c",)))
        assert await self.check_index() == 1

    async def test_policies_are_inherited_field_by_field(self):
        await self.apply(self.make.put("/a/b/f"))
        await self.apply(self.policy("/a", survive=2, shards="4+2"))
        await self.apply(self.policy("/a/b", survive=0, s3_after=5))
        await self.apply(self.policy("/a/b", unset=("s3_after",), shards_from=7))
        assert policy_of(await self.store.get_chain("/a/b/f")) == StoragePolicy(0, None, "4+2", 7)
        await self.refused(self.policy("/a", principal=Principal("alice"), survive=0), PermissionDenied)
        await self.refused(self.policy("/a/b/f", survive=0), NotADirectory)
        for fields in (
            {"survive": 8},
            {"min_survive": 3},
            {"shards": "4"},
            {"shards": "200+200"},
            {"unset": ("x",)},
        ):
            await self.refused(self.policy("/a", **fields), BadRequest)

    async def test_abandoned_blobs_become_garbage(self):
        blob = self.make.blob()
        await self.apply(AbandonBlobs(at=1, blobs=(blob,), not_before_at=2))
        assert await self.garbage_ids() == {blob.id}
