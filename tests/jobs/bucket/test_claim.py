"""The protocol that tells a second database from a rewind, step by step, and the jobs that wait for it."""

import secrets
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec import json
from twisted.internet.defer import fail, succeed

from callfs.errors import Conflict, PeerUnavailable
from callfs.jobs.bucket.claim import (
    INTERVAL_SECONDS,
    Claim,
    Claimant,
    ClaimWatch,
    check_second_database,
    resume_deletions,
)
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.purge.early_tiering import EarlyTiering
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import SetRecord, prefix_range
from callfs.storage.settings import JanitorSettings
from tests.support import unguarded
from tests.support.advice import follows_advice
from tests.support.engine import EngineCase


class Bucket:
    data, writes, is_down = None, 0, False

    async def read_claim(self):
        if self.is_down:
            raise PeerUnavailable("down")
        return self.data

    async def write_claim(self, data):
        self.data, self.writes = data, self.writes + 1


class ClaimTests(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.bucket = Bucket()
        self.other = await self.open_store("other.sqlite3")
        self.addCleanup(self.other.close)

    def claimant(self, store, seat):
        parts = {"now": self.now, "clock": self.clock, "token_bytes": secrets.token_bytes}
        return Claimant(store=store, bucket=self.bucket, node=seat, seat=lambda: seat, **parts)

    async def start(self, store, seat):
        await (claimant := self.claimant(store, seat)).check()
        return claimant

    async def intervals(self, count, *claimants):
        for _ in range(count):
            await self.advance(INTERVAL_SECONDS)
            for each in claimants:
                await each.check()

    async def alarms(self):
        return [bool(await check_second_database(each)) for each in (self.store, self.other)]

    async def test_a_fresh_copy_never_proceeds_while_the_original_runs(self):
        original = await self.start(self.store, "original")
        writes = tuple(
            SetRecord(key, None, value) for key, value in await self.store.records(*prefix_range("job/b"))
        )
        await self.other.apply(WriteRecords(at=0, lock="copy", writes=writes))
        copy = await self.start(self.other, "copy")
        for _ in range(10):
            assert not copy.is_sole
            await self.intervals(1, original, copy)
        assert (await self.alarms(), original.is_sole) == ([True, True], False)
        assert not (await self.start(self.store, "original")).is_sole
        with pytest.raises(Conflict, match="second database"):
            await copy.require_sole()

        upload = (await self.put("/file")).inode.blob
        await self.intervals(10, copy)
        assert (await self.alarms(), copy.is_sole) == ([True, True], False)
        await resume_deletions(self.other, self.now())
        await self.intervals(1, copy)
        assert (await self.alarms(), copy.is_sole) == ([True, False], True)
        assert (await held_blobs(self.other))(upload.id)

    async def rivals(self):
        nodes = await self.start(self.store, "original"), await self.start(self.other, "copy")
        await self.intervals(2, *nodes)
        assert await self.alarms() == [True, True]
        return nodes

    async def test_no_claim_and_no_restart_ends_the_alarm(self):
        await self.rivals()
        released, in_place = Claim("1", "original", "", is_released=True), Claim("2", "copy", "")
        for data in (self.bucket.data, None, b"damaged", *map(json.encode, (released, in_place))):
            self.bucket.data = data
            nodes = [await self.start(self.other, seat) for seat in ("copy", "another node")]
            for _ in range(10):
                assert not any(each.is_sole for each in nodes)
                await self.intervals(1, *nodes)
        await resume_deletions(self.other, self.now())
        await self.intervals(5, *nodes)
        assert all(each.is_sole for each in nodes)

    async def test_the_alarm_cannot_be_ended_while_the_other_side_answers(self):
        original, copy = await self.rivals()
        for _ in range(6):
            await self.intervals(1, copy, original)
            with pytest.raises(Conflict, match="may still be running"):
                await resume_deletions(self.other, self.now())
        assert await self.alarms() == [True, True]

    async def test_nodes_of_one_database_raise_no_alarm_and_come_to_rest(self):
        nodes = [await self.start(self.store, seat) for seat in "abca"]
        assert [each.is_sole for each in nodes] == [True, False, False, True]
        await self.intervals(10, *nodes)
        assert all(each.is_sole for each in nodes)
        assert (await self.alarms(), self.bucket.writes) == ([False, False], 3)

    async def test_a_node_that_starts_while_its_seats_claim_is_written_does_not_wait(self):
        write, others = self.bucket.write_claim, []

        async def respond_late(data):
            self.bucket.write_claim = write
            await write(data)
            others.append(await self.start(self.store, "a"))

        self.bucket.write_claim = respond_late
        first = await self.start(self.store, "a")
        assert ([each.is_sole for each in (first, *others)], self.bucket.writes) == ([True, True], 1)

    async def test_a_node_waits_while_it_cannot_write_the_first_claim(self):
        self.bucket.write_claim = lambda _: fail(PeerUnavailable("read-only"))
        node = self.claimant(self.store, "a")
        for _ in range(2):
            with pytest.raises(PeerUnavailable):
                await node.check()
            assert not node.is_sole

    async def test_a_failed_first_claim_is_written_even_if_an_inherited_one_reappears(self):
        await self.start(self.store, "original")
        inherited, self.bucket.data = self.bucket.data, None
        self.bucket.write_claim = lambda _: fail(PeerUnavailable("down"))
        with pytest.raises(PeerUnavailable):
            await (copy := self.claimant(self.store, "copy")).check()
        del self.bucket.write_claim
        self.bucket.data = inherited
        await copy.check()
        assert (copy.is_sole, self.bucket.writes) == (False, 2)

    async def test_a_restore_after_a_crash_waits_but_not_through_an_outage(self):
        await self.start(self.store, "crashed")
        restored = await self.start(self.other, "new machine")
        await self.intervals(3, restored)
        self.bucket.is_down = True
        with pytest.raises(PeerUnavailable):
            await self.intervals(1, restored)
        self.bucket.is_down = False
        await self.intervals(4, restored)
        assert (restored.is_sole, await self.alarms()) == (False, [False, False])
        await self.intervals(1, restored)
        assert restored.is_sole

    async def test_a_restore_in_place_or_after_a_clean_stop_does_not_wait(self):
        await self.start(self.store, "here")
        restored = await self.start(self.other, "here")
        assert restored.is_sole
        await restored.release()
        assert (await self.start(self.store, "elsewhere")).is_sole

    async def test_a_return_to_the_former_database_after_crashes_raises_no_alarm(self):
        await self.start(self.store, "former")
        await self.intervals(5, await self.start(self.other, "migrated"))
        returned = await self.start(self.store, "former")
        assert await self.alarms() == [False, False]
        await self.intervals(5, returned)
        assert returned.is_sole

    @follows_advice("callfs.jobs.bucket.claim", "make the object callfs-claim")
    async def test_a_failed_check_stops_deletions_and_says_so(self):
        context = self.make_filesystem().context
        watch = ClaimWatch(context, self.claimant(self.store, "a"), lambda: True)
        self.bucket.is_down = True
        assert (await watch.may_delete(), list(context.alarms.active)) == (False, ["s3_claim"])
        self.bucket.is_down = False
        assert (await watch.may_delete(), list(context.alarms.active)) == (True, [])

    async def test_deleting_needs_a_verified_bucket_and_a_recent_check_without_a_rival(self):
        is_verified = False
        watch = ClaimWatch(self.make_filesystem().context, self.claimant(self.store, "a"), lambda: is_verified)
        for is_verified in (False, True):
            assert await watch.may_delete() == is_verified
        await self.start(self.other, "b")
        await self.advance(2 * INTERVAL_SECONDS)
        for self.bucket.is_down in (True, False):
            assert not await watch.may_delete()

    async def test_early_tiering_waits_meanwhile(self):
        context, disk = self.make_filesystem().context, SimpleNamespace(is_holding=lambda: succeed(False))
        backends = {"localfs": self.backend, "s3": self.backend}
        for may_delete in (False, True):
            doubtful = replace(context, backends=backends, may_delete_objects=partial(succeed, may_delete))
            assert await EarlyTiering(doubtful, disk, 1)._must_wait() != may_delete

    async def test_early_tiering_resumes_soon_after_a_slow_failure_of_the_bucket(self):
        attempts = []

        async def may_delete():
            attempts.append(self.clock.seconds())
            self.clock.advance(100)
            return False

        bucket = SimpleNamespace(stat=lambda _: fail(PeerUnavailable("down")))
        backends = {"localfs": self.backend, "s3": bucket}
        context = replace(self.make_filesystem().context, backends=backends, may_delete_objects=may_delete)
        disk = SimpleNamespace(
            is_holding=lambda: succeed(False), low_bytes=lambda: succeed(0), measure=lambda: succeed((0, 0))
        )
        job = EarlyTiering(context, disk, 1)
        for _ in range(2):
            await job._run()
            await self.advance(11)
        assert (len(attempts), list(context.alarms.active)) == (2, ["tiering_paused"])

    async def test_the_bucket_is_neither_swept_nor_cleared_of_uploads_meanwhile(self):
        settings, may_delete = JanitorSettings(instance_id="a"), False
        parts = {"now": self.now, "clock": self.clock, "metrics": self.metrics, "locks": self.locks}
        janitor = unguarded.janitor(
            metadata=self.store,
            backends={"s3": self.backend},
            settings=settings,
            may_delete_objects=lambda: succeed(may_delete),
            **parts,
        )
        janitor.startService()
        self.addCleanup(janitor.stopService)
        for may_delete in (False, True):
            await self.advance(settings.sweep_interval_seconds)
            await self.idle()
            steps = self.backend.steps.passed
            assert [bool(steps["list_blobs"]), bool(steps["remove_stale_staged"])] == [may_delete] * 2
