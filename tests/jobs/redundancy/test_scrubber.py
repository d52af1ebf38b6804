"""The scrubber finds missing and corrupt blobs without a reader, and clears marks that are wrong."""

from __future__ import annotations

import errno

from twisted.internet.defer import succeed
from twisted.logger import capturedLogs

from callfs.backends.localfs.disk import translate_read_error
from callfs.errors import PeerUnavailable
from callfs.jobs.redundancy import scrubber
from callfs.jobs.redundancy.scrubber import INVENTORY_SECONDS, RECHECK_SECONDS, ScrubSettings
from callfs.storage.marks import mark
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.commands import Commands
from tests.support.engine import ALICE, NODE
from tests.support.nodes import NODES, S3, SECOND

PATHS = ("/alone", "/coded", "/copied")


class ScrubCase(CodedCase):
    async def scrub(self, name=NODE, seconds=10, **changes):
        """Run a node's scrubber for a while."""
        settings = ScrubSettings(rate_bytes=100_000, interval_seconds=1000.0, position=self.folder / "scrubbed")
        service = self.make_scrubber(name, settings, **changes)
        service.startService()
        for _ in range(seconds):
            await self.advance(1)
        await service.stopService()
        return service


class TestDisk(ScrubCase):
    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(NODE, "/alone", b"alone")
        await self.put_at(NODE, "/coded", CONTENT, coding=CODED)
        self.options = {**self.options, "replica_backend": "s3", "require_replica_success": True}
        self.nodes[NODE] = self.make_node(NODE)
        await self.put_at(NODE, "/copied", b"copied")

    async def own_blobs(self, name=NODE):
        return [blob for blob, _ in await self.store.list_blobs(instance_id=name)]

    async def test_an_intact_disk_is_left_alone(self):
        assert (await self.scrub()).is_checked
        assert await self.marks_of(*PATHS) == set()
        assert self.store.steps.passed["MarkDamaged"] == 0
        await self.all_named()

    async def test_corrupt_blobs_are_marked_and_replaced(self):
        self.patch(scrubber, "PAGE_SIZE", 1)
        blobs, alone = await self.own_blobs(), await self.blob_of("/alone")
        for blob in blobs:
            await self.damage(self.disks[NODE], blob.id, b"?" * blob.size)
        with capturedLogs() as logged:
            await self.scrub()
        assert await self.marks_of(*PATHS) == {blob.id for blob in blobs}
        assert [event["path"] for event in logged if event.get("event") == "blob_damaged"] == ["/alone"]
        await self.reconcile()
        assert await self.marks_of(*PATHS) == {alone.id}
        assert await self.places_of("/copied") == [self.on(NODE), S3]
        assert await self.read_at(NODE, "/copied") == b"copied"
        assert await self.blob_of("/alone") == alone

    async def test_a_pass_resumes_after_a_restart(self):
        await self.scrub()
        assert (self.folder / "scrubbed").read_text() == ""
        first, *_, last = await self.own_blobs()
        (self.folder / "scrubbed").write_text(first.id)
        for blob in (first, last):
            await self.damage(self.disks[NODE], blob.id, b"?" * blob.size)
        await self.scrub()
        assert await self.marks_of(*PATHS) == {last.id}

    async def test_the_inventory_marks_a_wiped_disk(self):
        lost = {blob.id for blob in await self.own_blobs(SECOND)}
        for blob_id in lost:
            await self.disks[SECOND].inner.delete(blob_id)
        await self.scrub(SECOND, seconds=1)
        assert await self.marks_of(*PATHS) == lost
        assert self.counts[SECOND].of["error", "repair", "shards_missing"] == 1

    async def test_an_unmounted_disk_is_not_marked(self):
        for blob in await self.own_blobs():
            await self.disks[NODE].inner.delete(blob.id)
        assert not (await self.scrub(has_disk=lambda: succeed(False))).is_checked
        assert await self.marks_of(*PATHS) == set()

    async def test_the_hourly_inventory_finds_a_truncated_blob(self):
        self.make_scrubber(SECOND).startService()
        await self.advance(1)
        blob = (await self.own_blobs(SECOND))[0]
        await self.damage(self.disks[SECOND], blob.id, b"short")
        await self.advance(INVENTORY_SECONDS)
        assert await self.marks_of(*PATHS) == {blob.id}

    async def test_paths_that_are_too_long(self):
        make, deep = Commands(), "/d" * 2000
        await self.put_at(NODE, f"/a{deep}/f", CONTENT, coding=CODED)
        await self.store.apply(make.make_directory(f"/below{deep}"))
        await self.move_at(NODE, "/a", f"/below{deep}/x")
        lost = {blob.id for blob in await self.own_blobs(SECOND)}
        for blob_id in lost:
            await self.disks[SECOND].inner.delete(blob_id)
        await self.scrub(SECOND, seconds=1)
        assert await self.reconcile() == 2
        assert len({blob.id for blob in await self.own_blobs(SECOND)} - lost) == 4

    async def test_a_read_error_that_passes_leaves_no_mark(self):
        for path in PATHS[1:]:
            await self.filesystem.session(ALICE).remove(path)
        self.disks[NODE].steps.fail("read", PeerUnavailable("input/output error"))
        await self.scrub(seconds=int(RECHECK_SECONDS) + 2)
        assert self.store.steps.passed["MarkDamaged"] == 2
        assert await self.marks_of("/alone") == set()

    async def test_a_lack_of_file_descriptors_is_not_damage(self):
        self.disks[NODE].steps.fail("read", translate_read_error(OSError(errno.EMFILE, "too many"), "read", "blob"))
        await self.scrub()
        assert self.store.steps.passed["MarkDamaged"] == 0

    async def test_a_restored_blob_loses_its_mark_and_a_damaged_one_is_read_once(self):
        self.make_scrubber().startService()
        for _ in range(5):
            await self.advance(1)
        inode = await self.store.get("/alone")
        await self.damage(self.disks[NODE], inode.blob.id, b"ALONE")
        await mark(self.context_of(), inode, [inode.blob.id])
        opened = self.disks[NODE].steps.passed["open"]
        for _ in range(3):
            await self.advance(RECHECK_SECONDS)
        assert (self.disks[NODE].steps.passed["open"], await self.marks_of("/alone")) == (
            opened + 1,
            {inode.blob.id},
        )
        await self.damage(self.disks[NODE], inode.blob.id, b"alone")
        await self.advance(RECHECK_SECONDS)
        assert await self.marks_of("/alone") == set()


class TestBucket(ScrubCase):
    erasure = {"shard_backend": "s3"}

    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(NODE, "/plain", backend="s3")
        for path in ("/f", "/g"):
            await self.put_at(NODE, path, CONTENT, coding=CODED)

    async def scrub_all(self):
        for name in NODES:
            await self.scrub(name, seconds=1)

    async def test_one_node_marks_what_is_missing(self):
        lost = {
            (await self.shards_of("/f"))[0].id,
            (await self.shards_of("/g"))[5].id,
            (await self.blob_of("/plain")).id,
        }
        for blob_id in lost:
            await self.s3.inner.delete(blob_id)
        await self.scrub_all()
        assert await self.marks_of("/f", "/g", "/plain") == lost
        assert self.store.steps.passed["MarkDamaged"] == 3
        assert await self.reconcile() == 2

    async def test_nothing_is_marked_in_the_wrong_bucket(self):
        for blob_id in (await self.ids_at(self.s3))[:8]:
            await self.s3.inner.delete(blob_id)
        await self.scrub_all()
        assert await self.marks_of("/f", "/g", "/plain") == set()
        assert sum(self.counts[name].of["error", "repair", "most_of_the_bucket_missing"] for name in NODES) == 1
