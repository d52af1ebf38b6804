"""Writes under the default policy of a new cluster, while nodes are down, full or frozen."""

import hashlib

import pytest

from callfs.errors import ChecksumMismatch, Conflict, InsufficientStorage, InternalError, PeerUnavailable
from callfs.fs.write.spec import Coding, ExpectedDigest, WriteSpec
from callfs.jobs.redundancy import reconciler
from callfs.metadata.storage.topology import NodeReport
from callfs.storage.content.new_content import PlacementRequest, plan_blob
from callfs.storage.content.writers import CopyWriter
from callfs.storage.stalls import PATIENCE_SECONDS
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.engine import ALICE, NODE, Feed, as_write, settled, started, upload
from tests.support.nodes import NODES, S3, SECOND, THIRD


class ReplicatedCase(CodedCase):
    is_new_store = True

    def put_in_memory(self, name, path, data=b"content"):
        return self.nodes[name].session(ALICE).write(path, *as_write(data))

    async def replica_node(self, path, write=None):
        """The node that receives the second copy of a new file that the first node writes."""
        await (write or self.put_at)(NODE, path)
        (node,) = (await self.layout_of(path)).keys() - {NODE}
        await self.filesystem.session(ALICE).remove(path)
        return node


class TestCopies(ReplicatedCase):
    async def test_every_file_gets_two_copies_and_the_first_stays(self):
        for write in (self.put_at, self.put_in_memory):
            for data in (b"", CONTENT):
                await write(SECOND, "/f", data)
                await write(THIRD, "/f", data)
                first, _ = await self.places_of("/f")
                assert first == self.on(SECOND)
        assert await self.reconcile() == 0
        await self.all_named()

    async def test_digests_are_checked_across_copies(self):
        digest = ExpectedDigest("md5", hashlib.md5(CONTENT, usedforsecurity=False).digest())
        self.backend.steps.fail("write", None, InsufficientStorage("full"))
        await self.put_at(NODE, "/f", CONTENT, digests=(digest,))
        assert await self.layout_of("/f") == {SECOND: 1, THIRD: 1}

    async def test_a_wrong_digest_leaves_no_copy(self):
        wrong = as_write(b"content", digests=(ExpectedDigest("sha256", bytes(32)),))
        await self.refused(ChecksumMismatch, self.filesystem.session(ALICE).write("/f", *wrong))
        assert await self.stored_blobs() == 0

    async def test_a_failure_at_any_step_moves_the_copy_to_the_spare(self):
        for step in ("stage", "write", "commit"):
            for number, write in enumerate((self.put_at, self.put_in_memory)):
                path = f"/{step}{number}"
                failing = await self.replica_node(path, write)
                self.disks[failing].steps.fail(step, InsufficientStorage("full"))
                await write(NODE, path)
                assert await self.layout_of(path) == dict.fromkeys({*NODES} - {failing}, 1)
        await self.all_named()

    async def test_a_write_that_cannot_be_protected_is_refused(self):
        for write in (self.put_at, self.put_in_memory):
            self.network.down = {SECOND, THIRD}
            refusal = await self.refused(PeerUnavailable, write(NODE, "/f"))
            assert "2 copies in different zones are required" in refusal.message
            self.network.down = {SECOND}
            self.disks[THIRD].steps.fail("commit", InsufficientStorage("full"))
            await self.refused(InsufficientStorage, write(NODE, "/f"))
        assert await self.store.get("/f") is None
        assert await self.stored_blobs() == 0

    async def test_min_survive_zero_acknowledges_one_copy_and_completes_it_later(self):
        await self.set_policy(min_survive=0)
        self.network.down = {SECOND, THIRD}
        await self.put_at(NODE, "/f")
        assert await self.layout_of("/f") == {NODE: 1}
        self.network.down = set()
        assert await self.reconcile() == 1
        assert len(await self.layout_of("/f")) == 2

    async def test_a_node_that_reports_no_space_is_passed_over(self):
        await self.heartbeat(NODE, report=NodeReport(free_bytes=0, used_bytes=100))
        await self.put_in_memory(NODE, "/f")
        assert await self.layout_of("/f") == {SECOND: 1, THIRD: 1}
        assert self.backend.steps.passed["stage"] == 0

    async def test_a_frozen_node_is_dropped_and_its_late_copy_becomes_garbage(self):
        for step in ("stage", "write", "commit"):
            for number, write in enumerate((self.put_at, self.put_in_memory)):
                path = f"/{step}{number}"
                frozen = await self.replica_node(path, write)
                self.disks[frozen].steps.hold(step)
                writing = started(write(NODE, path))
                await self.idle()
                self.network.down = {frozen}
                await self.advance(PATIENCE_SECONDS)
                await writing
                assert frozen not in await self.layout_of(path)
                assert len(await self.layout_of(path)) == 2
                self.network.down = set()
                self.disks[frozen].steps.release(step)
                await self.idle()
        await self.all_named()

    async def test_a_slow_node_is_waited_for(self):
        slow = await self.replica_node("/f")
        self.disks[slow].steps.hold("commit")
        writing = started(self.put_at(NODE, "/f"))
        for _ in range(6):
            await self.advance(PATIENCE_SECONDS)
        self.disks[slow].steps.release("commit")
        await writing
        assert await self.layout_of("/f") == {NODE: 1, slow: 1}

    async def test_a_policy_that_changes_during_the_upload_applies(self):
        await self.set_policy(survive=0)
        body = Feed()
        writing = started(self.filesystem.session(ALICE).write("/f", *upload(body)))
        body.give(CONTENT)
        await settled(lambda: body.asked == 2)
        await self.set_policy(survive=1)
        body.give(None)
        await writing
        assert len(await self.layout_of("/f")) == 2
        assert await self.read_at(THIRD, "/f") == CONTENT
        await self.all_named()

    async def test_a_guess_is_refused_under_the_policy_of_a_subdirectory(self):
        await self.set_policy(survive=0)
        await self.filesystem.session(ALICE).create_directory("/safe")
        await self.set_policy("/safe", survive=2)
        await self.put_in_memory(NODE, "/safe/f")
        await self.put_in_memory(NODE, "/f")
        assert [len(await self.layout_of(path)) for path in ("/safe/f", "/f")] == [3, 1]
        await self.all_named()

    async def test_a_server_side_copy_is_replicated(self):
        await self.put_at(NODE, "/f", CONTENT)
        await self.filesystem.session(ALICE).copy_file("/f", "/g", WriteSpec(create_only=True))
        assert len(await self.layout_of("/g")) == 2

    async def test_inline_content_is_not_relocated_to_a_single_copy(self):
        self.nodes[NODE] = self.make_node(NODE, settings=self.settings(NODE, inline_max_size=100))
        await self.put_at(NODE, "/f")
        self.network.down = {SECOND, THIRD}
        await self.refused(Conflict, self.move_at(NODE, "/f", "/f", backend="localfs"))
        assert await self.stored_blobs() == 0
        self.network.down = {THIRD}
        await self.move_at(NODE, "/f", "/f", backend="localfs")
        assert await self.layout_of("/f") == {NODE: 1, SECOND: 1}

    async def test_a_relocation_keeps_the_second_copy(self):
        await self.put_at(NODE, "/f")
        for target in (SECOND, THIRD):
            await self.move_at(NODE, "/f", "/f", instance=target)
            first, _ = await self.places_of("/f")
            assert first == self.on(target)
        assert await self.reconcile() == 0

    async def test_a_relocation_to_s3_frees_the_disks(self):
        await self.put_at(NODE, "/f")
        await self.move_at(NODE, "/f", "/f", backend="s3")
        await self.reconcile()
        assert await self.places_of("/f") == [S3]

    async def test_the_replica_can_become_the_first_copy_while_that_is_down(self):
        await self.put_at(SECOND, "/f")
        _, replica = await self.places_of("/f")
        self.network.down = {SECOND}
        await self.move_at(NODE, "/f", "/f", instance=replica.instance_id)
        assert await self.places_of("/f") == [replica, self.on(SECOND)]

    async def test_files_that_keep_failing_do_not_keep_the_reconciler_busy(self):
        self.patch(reconciler, "PAGE_SIZE", 2)
        await self.set_policy(survive=0)
        for node, count in ((NODE, 3), (SECOND, 5)):
            for number in range(count):
                await self.put_at(node, f"/{node}-{number}")
        await self.set_policy(survive=1)
        for disk in self.disks.values():
            disk.steps.fail("open", *[PeerUnavailable("input/output error")] * 1000)
        assert await self.reconcile() == 0


class TestZones(ReplicatedCase):
    zones = {NODE: "a", SECOND: "a", THIRD: "b"}

    async def test_a_read_prefers_its_own_zone(self):
        await self.put_at(THIRD, "/f")
        _, near = await self.places_of("/f")
        (reader,) = {NODE, SECOND} - {near.instance_id}
        assert await self.read_at(reader, "/f") == b"content"
        assert self.disks[THIRD].steps.passed["open"] == 0

    async def test_content_that_cannot_be_read_back_is_not_acknowledged(self):
        plan = await plan_blob(self.filesystem.context, "/f", await self.store.get_chain("/f"), PlacementRequest())
        blob = (await self.put_at(NODE, "/g")).blob.stored_blobs()[0]
        await self.damage(self.disks[NODE], blob.id, b"CONTENT")
        with pytest.raises(InternalError, match="damaged on disk"):
            await CopyWriter(self.context_of(), "/f", plan).complete(blob)

    async def test_copies_go_to_different_zones(self):
        for number in range(5):
            await self.put_at(SECOND, f"/{number}")
            assert await self.layout_of(f"/{number}") == {SECOND: 1, THIRD: 1}

    async def test_two_zones_accept_writes_while_one_is_down(self):
        self.network.down = {THIRD}
        await self.put_at(NODE, "/f")
        self.network.down = set()
        await self.reconcile()
        assert await self.layout_of("/f") == {NODE: 1, THIRD: 1}

    async def test_shards_that_cannot_survive_a_zone_are_not_used(self):
        await self.set_policy(shards="4+2", shards_from=0)
        await self.put_at(NODE, "/f", CONTENT, declared_size=len(CONTENT))
        assert await self.reconcile() == 0
        assert await self.layout_of("/f") == {NODE: 1, THIRD: 1}


class TestOneZone(ReplicatedCase):
    zones = dict.fromkeys(NODES, "a")

    async def test_a_frozen_node_is_replaced_by_a_spare_in_its_own_zone(self):
        await self.put_at(SECOND, "/f")
        self.disks[SECOND].steps.hold("stage")
        writing = started(self.put_at(NODE, "/f"))
        await self.idle()
        self.network.down = {SECOND}
        await self.advance(PATIENCE_SECONDS)
        self.disks[SECOND].steps.release("stage")
        await writing
        assert await self.layout_of("/f") == {NODE: 1}


class TestShards(ReplicatedCase):
    async def setUp(self) -> None:
        await super().setUp()
        await self.set_policy(shards="4+2", shards_from=1000)

    def put_large(self, path="/f", **options):
        return self.put_at(NODE, path, CONTENT, declared_size=len(CONTENT), **options)

    async def test_an_overwrite_that_reaches_the_threshold_is_coded_and_stays_coded(self):
        await self.put_in_memory(NODE, "/f")
        assert not await self.shards_of("/f")
        await self.put_large()
        await self.put_in_memory(SECOND, "/f")
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)

    async def test_content_of_unknown_length_is_coded_later(self):
        await self.put_at(NODE, "/f", CONTENT)
        assert await self.reconcile() == 1
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)

    async def test_replicas_stand_in_while_a_node_is_down(self):
        self.network.down = {THIRD}
        await self.put_large()
        assert await self.layout_of("/f") == {NODE: 1, SECOND: 1}
        assert await self.reconcile() == 0
        self.network.down = set()
        assert await self.reconcile() == 1
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)
        assert await self.read_at(THIRD, "/f") == CONTENT
        await self.all_named()

    async def test_pinned_shards_are_acknowledged_and_spread_later_by_copying(self):
        self.network.down = {THIRD}
        await self.put_large(coding=CODED)
        assert await self.layout_of("/f") == {NODE: 3, SECOND: 3}
        self.network.down = set()
        assert await self.reconcile() == 1
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)
        assert sum(disk.steps.passed["open"] for disk in self.disks.values()) == 2

    async def test_a_frozen_node_is_dropped_when_it_stands_in_for_a_full_one(self):
        full = await self.replica_node("/f")
        (frozen,) = {SECOND, THIRD} - {full}
        self.disks[full].steps.fail("stage", InsufficientStorage("full"))
        self.disks[frozen].steps.hold("stage")
        writing = started(self.put_at(NODE, "/f", coding=Coding(data_shards=1, parity_shards=1)))
        await self.idle()
        self.network.down = {frozen}
        await self.advance(PATIENCE_SECONDS)
        self.disks[frozen].steps.release("stage")
        assert {shard.placement for shard in (await writing).blob.shards} == {self.on(NODE)}

    async def test_a_full_node_causes_no_repeated_rebuilds(self):
        self.disks[THIRD].steps.fail("stage", *[InsufficientStorage("full")] * 1000)
        for number in range(10):
            await self.put_large(f"/{number}", coding=CODED)
        stored = await self.stored_blobs()
        assert await self.reconcile() == 0
        assert await self.stored_blobs() == stored

    async def test_a_file_is_not_coded_in_vain_for_a_full_node(self):
        self.disks[THIRD].steps.fail("stage", *[InsufficientStorage("full")] * 1000)
        await self.put_at(NODE, "/f", CONTENT)
        commits = self.backend.steps.passed["commit"]
        assert await self.reconcile() == 0
        assert self.backend.steps.passed["commit"] == commits
        await self.all_named()

    async def test_no_shard_is_copied_unless_all_targets_have_space(self):
        self.network.down = {SECOND, THIRD}
        await self.put_large(coding=CODED)
        self.network.down = set()
        for full, other in ((SECOND, THIRD), (THIRD, SECOND)):
            self.disks[full].steps.fail("stage", *[InsufficientStorage("full")] * 1000)
            self.disks[other].steps.fail("stage")
            assert await self.reconcile() == 0
            assert self.disks[other].steps.passed["commit"] == 0

    async def test_a_file_is_not_decoded_unless_all_targets_have_space(self):
        await self.put_large()
        await self.set_policy(survive=2)
        for full in NODES:
            for name, disk in self.disks.items():
                disk.steps.fail("stage", *[InsufficientStorage("full")] * (1000 if name == full else 0))
            assert await self.reconcile() == 0
        assert [disk.steps.passed["commit"] for disk in self.disks.values()] == [2, 2, 2]

    async def test_a_pin_survives_an_overwrite(self):
        await self.put_large(backend="localfs")
        await self.put_large()
        assert await self.reconcile() == 0
        assert not await self.shards_of("/f")
