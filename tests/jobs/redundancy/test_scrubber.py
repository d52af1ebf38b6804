"""The scrubber finds missing and corrupt blobs without a reader, and clears marks that are wrong."""

import errno

from twisted.internet.defer import succeed
from twisted.logger import capturedLogs, formatEvent

from callfs.backends.localfs.disk import translate_read_error
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from callfs.jobs.redundancy import scrubber
from callfs.jobs.redundancy.scrubber import INVENTORY_SECONDS, RECHECK_SECONDS, ScrubSettings
from callfs.storage.marks import mark
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.advice import follows_advice
from tests.support.commands import Commands
from tests.support.engine import ALICE, NODE
from tests.support.nodes import NODES, S3, SECOND

PATHS = ("/alone", "/coded", "/copied")
HOUR, DAY = 3600, 86_400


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
        self.patch(scrubber, "PASS_PAGE_SIZE", 1)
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

    async def test_a_pass_resumes_at_the_position_of_an_earlier_version(self):
        first, *_, last = await self.own_blobs()
        (self.folder / "scrubbed").write_text(first.id)
        for blob in (first, last):
            await self.damage(self.disks[NODE], blob.id, b"?" * blob.size)
        await self.scrub()
        assert await self.marks_of(*PATHS) == {last.id}

    async def test_a_pass_clears_a_wrong_mark(self):
        inode = await self.store.get("/copied")
        await mark(self.context_of(), inode, [inode.blob.id])
        await self.scrub()
        assert await self.marks_of(*PATHS) == set()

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
        self.disks[NODE].steps.fail("read", *[PeerUnavailable("input/output error")] * 2)
        await self.scrub(seconds=int(RECHECK_SECONDS) + 2)
        assert self.store.steps.passed["MarkDamaged"] == 2
        assert await self.marks_of("/alone") == set()

    async def test_a_lack_of_file_descriptors_is_not_damage(self):
        error = translate_read_error(OSError(errno.EMFILE, "too many"), "read", "blob")
        self.disks[NODE].steps.fail("read", *[error] * 100)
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


class TestSchedule(ScrubCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.error_days = 0
        self.service = None
        self.position = self.folder / "scrubbed"
        await self.put_at(NODE, "/f", b"small")

    @property
    def reads(self):
        return self.disks[NODE].steps.passed["open"]

    async def restart(self, rate_bytes=1 << 40, interval_days=1):
        """Replace the scrubber. The new one sees only what the old one had saved before it was told to stop."""
        if self.service is not None:
            saved = self.position and self.position.read_bytes()
            await self.service.stopService()
            if saved:
                self.position.write_bytes(saved)
        now = self.context_of().now
        settings = ScrubSettings(
            rate_bytes=rate_bytes, interval_seconds=interval_days * DAY, position=self.position
        )
        self.service = self.make_scrubber(NODE, settings, now=lambda: now() + self.error_days * DAY * 10**6)
        self.service.startService()
        await self.wait(0.5)

    async def wait(self, seconds):
        await self.advance(seconds)
        for _ in range(3):
            await self.advance(0.1)

    async def test_a_restart_neither_starts_nor_postpones_a_pass(self):
        await self.restart()
        for _ in range(3):
            await self.wait(7 * HOUR)
            await self.restart()
        assert self.reads == 1
        await self.wait(3 * HOUR)
        assert self.reads == 2

    async def test_a_node_without_a_file_keeps_its_schedule_in_the_store(self):
        self.position = None
        await self.test_a_restart_neither_starts_nor_postpones_a_pass()

    async def test_downtime_counts(self):
        await self.restart()
        self.error_days = 1
        await self.restart()
        assert self.reads == 2

    async def test_a_clock_that_goes_back_at_every_start_does_not_postpone_the_pass(self):
        await self.restart()
        for _ in range(3):
            await self.wait(8 * HOUR)
            self.error_days -= 3650
            await self.restart()
        assert self.reads == 2

    async def test_a_damaged_file_starts_a_pass(self):
        await self.restart()
        self.position.write_bytes(b"\xff{")
        await self.restart()
        assert self.reads == 2

    async def test_a_request_starts_a_pass_and_waiting_is_not_finishing(self):
        await self.restart(interval_days=30)
        for _ in range(10):
            await self.wait(DAY)
        assert (self.counts[NODE].finished["scrub"], self.counts[NODE].overdue["scrub"]) == (1, False)
        self.service.scrub_now()
        await self.wait(1)
        assert self.reads == 2

    async def test_a_killed_pass_continues_after_its_last_large_blob(self):
        for name in "abc":
            await self.advance(1)  # orders the blob IDs
            await self.put_at(NODE, f"/{name}", bytes(CHUNK_BYTES + 1))
        await self.restart(rate_bytes=CHUNK_BYTES // 100)
        while self.reads < 4:
            await self.wait(10)
        with capturedLogs() as logged:
            await self.restart()
        assert (self.reads, self.counts[NODE].finished["scrub"]) == (5, 1)
        assert [formatEvent(each).split(";")[0] for each in logged] == [
            "resuming a scrub pass",
            "the scrub pass has finished",
        ]

    @follows_advice("callfs.jobs.redundancy.scrub_schedule", "look for scrub_failed")
    async def test_an_overdue_pass_raises_an_alarm_until_it_finishes(self):
        error = translate_read_error(OSError(errno.EMFILE, "too many"), "read", "blob")
        self.disks[NODE].steps.fail("read", *[error] * 8)
        await self.restart()
        await self.wait(20 * DAY)
        await self.restart()
        await self.wait(11 * DAY)
        alarms = self.service._context.alarms.active
        assert "31 days" in alarms["scrub_overdue"].text
        await self.wait(HOUR)
        assert "scrub_overdue" not in alarms

    async def test_a_step_of_the_clock_does_not_make_a_pass_overdue(self):
        error = translate_read_error(OSError(errno.EMFILE, "too many"), "read", "blob")
        self.disks[NODE].steps.fail("read", *[error] * 100)
        await self.restart()
        self.error_days = 20_000
        await self.wait(HOUR)
        assert "scrub_overdue" not in self.service._context.alarms.active

    async def test_small_blobs_need_no_lookups(self):
        await self.restart()
        assert (self.reads, self.store.steps.passed["get_by_blob"]) == (1, 0)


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

    async def test_the_inventory_is_daily_even_if_passes_are_monthly(self):
        settings = ScrubSettings(rate_bytes=1 << 40, interval_seconds=30 * DAY, position=None)
        for name in NODES:
            self.make_scrubber(name, settings).startService()
        await self.advance(1)
        lost = (await self.blob_of("/plain")).id
        await self.s3.inner.delete(lost)
        await self.advance(DAY)
        assert await self.marks_of("/plain") == {lost}

    async def test_nothing_is_marked_in_the_wrong_bucket(self):
        for blob_id in (await self.ids_at(self.s3))[:8]:
            await self.s3.inner.delete(blob_id)
        await self.scrub_all()
        assert await self.marks_of("/f", "/g", "/plain") == set()
        assert sum(self.counts[name].of["error", "repair", "most_of_the_bucket_missing"] for name in NODES) == 1
