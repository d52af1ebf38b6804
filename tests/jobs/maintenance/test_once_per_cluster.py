"""One node does the work on shared state, and its successor continues. Requests are counted."""

import secrets
from bisect import bisect_right
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from twisted.internet.defer import fail, gatherResults, maybeDeferred, succeed
from twisted.trial.unittest import TestCase

from callfs.config.schema import BackendConfig, Config, MetadataStoreConfig
from callfs.daemon import health
from callfs.daemon.health import NodeReports
from callfs.errors import InsufficientStorage, KeyUnavailable, MetadataUnavailable, PeerUnavailable
from callfs.ids import new_blob_id, time_prefix, with_key_number
from callfs.jobs.departures import SILENCE_SECONDS, Departures
from callfs.jobs.health.inspector import Inspector, SelfReport, StatusWatch
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.health.stored_backups import read_stored_backups, store_backup
from callfs.jobs.maintenance import bucket_ranges, orphans, statistics
from callfs.jobs.maintenance.bucket_ranges import Candidates, range_pages
from callfs.jobs.maintenance.bucket_sweep import BucketSweep
from callfs.jobs.maintenance.fsck_hold import hold_record
from callfs.jobs.maintenance_lease import LEASE_SECONDS, POLL_SECONDS, MaintenanceLease
from callfs.jobs.redundancy.bucket_inventory import BucketInventory
from callfs.jobs.redundancy.scrub_schedule import ScrubSchedule
from callfs.jobs.stored_alarms import BUCKET_CONTENT, read_alarm
from callfs.metadata.commands import RegisterInstance, SetEncryption, WriteRecords
from callfs.metadata.records import SetRecord
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.settings import JanitorSettings
from callfs.telemetry.metrics import Metrics
from tests.support import unguarded
from tests.support.engine import DAY_SECONDS, HOUR_SECONDS, NODE, START_AT, started
from tests.support.nodes import NODES, S3, NodesCase
from tests.support.waiting import completed


def bucket_order(blob_id):
    return blob_id[-2:], blob_id


class ClusterCase(NodesCase):
    async def setUp(self):
        await super().setUp()
        self.running = {}
        self.reports = SimpleNamespace(of_peer=lambda node, *_: self.report(node.id))

    async def report(self, name):
        if name not in self.running:
            raise PeerUnavailable("it is down")
        return SelfReport(name, "", self.now())

    def register(self, name):
        return self.store.apply(RegisterInstance(at=self.now(), instance_id=name, root_id=None, api_endpoint=name))

    def inspector(self, node):
        name = node.context.settings.instance_id
        reports = SimpleNamespace(own=lambda *_: self.report(name), of_peer=self.reports.of_peer)
        return Inspector(node.context, reports, lambda: None, "redis", 0)

    def diskless(self, is_held=False):
        """Return the arguments for the context of a diskless node."""
        lease = LeaseState(is_contested=True)
        lease.set_held(is_held)
        return {"backends": {"s3": self.s3}, "maintenance": lease}

    async def start(self, name, has_bucket=True):
        """Start the jobs of a diskless node, which registers once and sends no heartbeats."""
        lease, backends = LeaseState(is_contested=True), {"s3": self.s3}
        context = self.context_of(
            settings=self.settings(name), backends=backends, metrics=Metrics(), maintenance=lease
        )
        await self.register(name)
        janitor = unguarded.janitor(
            metadata=self.store,
            backends=backends,
            settings=JanitorSettings(instance_id=name),
            now=self.now,
            clock=self.clock,
            metrics=context.metrics,
            locks=self.locks,
            alarms=context.alarms,
            lease=lease,
        )
        jobs = [
            MaintenanceLease(context, lambda: has_bucket),
            janitor,
            Departures(context, self.reports, None, name),
        ]
        self.running[name] = node = SimpleNamespace(context=context, jobs=jobs, janitor=janitor)
        for job in jobs:
            job.startService()
        self.addCleanup(lambda: started(self.stop(name)))
        await self.advance(0.1)
        return node

    async def stop(self, name):
        for job in self.running.pop(name).jobs if name in self.running else ():
            await maybeDeferred(job.stopService)

    async def crash(self, name):
        self.running[name].context.maintenance.is_held = False  # so that it releases nothing
        await self.stop(name)

    async def wait(self, seconds, beating=None):
        for _ in range(int(seconds / POLL_SECONDS)):
            if beating:
                await self.register(beating)
            await self.advance(POLL_SECONDS)

    def holders(self):
        return [name for name, node in self.running.items() if node.context.maintenance.is_held]

    async def fill(self, count):
        await gatherResults([started(self.put_at(NODE, f"/{number}", backend="s3")) for number in range(count)])

    async def orphan(self, key=0):
        blob_id = with_key_number(new_blob_id(self.now(), secrets.token_bytes), key)
        await self.s3.inner.store(blob_id, b"orphan")
        return blob_id

    async def quarantined(self):
        return {blob.id for blob in await self.s3.inner.list_set_aside()}


class TestLease(ClusterCase):
    async def test_it_passes_on_after_a_stop_and_after_a_crash(self):
        await self.start("a")
        await self.start("b")
        await self.wait(2 * LEASE_SECONDS)
        assert self.holders() == ["a"]
        await self.stop("a")
        await self.wait(POLL_SECONDS)
        await self.start("c")
        assert self.holders() == ["b"]
        await self.crash("b")
        await self.wait(LEASE_SECONDS + 2 * POLL_SECONDS)
        assert self.holders() == ["c"]

    async def test_a_node_with_the_bucket_is_preferred(self):
        await self.start("a", has_bucket=False)
        await self.start("b")
        await self.wait(LEASE_SECONDS)
        assert self.holders() == ["b"]

    async def test_a_full_store_is_still_maintained(self):
        self.store.steps.fail("WriteRecords", InsufficientStorage("full"))
        await self.start("a")
        assert self.holders() == ["a"]

    async def test_a_large_store_is_counted_once_for_all_nodes_and_holders(self):
        TestCase.patch(self, statistics, "INODES_PER_INTERVAL", 2)
        await self.fill(3)
        await self.start("a")
        await self.stop("a")
        nodes = [await self.start(name) for name in "bc"]
        await self.wait(LEASE_SECONDS)
        assert [each.context.metrics.registry.get_sample_value("callfs_files") for each in nodes] == [3, 3]
        assert self.store.steps.passed["statistics"] == 1

    async def test_the_holders_assessment_serves_until_the_store_fails(self):
        holder, other = [self.inspector(await self.start(name)) for name in "ab"]
        assessment = await holder.assess()
        await self.wait(LEASE_SECONDS)
        assert other.adopt(1) is None
        assert other.adopt(60) == assessment
        assert other.adopt(60, must_be_new=True) is None
        self.store.records = lambda *_: fail(MetadataUnavailable("down"))
        await self.running["b"].jobs[0].poll()
        assert other.adopt(60) is None

    async def test_wake_ups_are_coalesced(self):
        nodes = [await self.start(name) for name in "abc"]
        before = self.store.steps.passed["TakeApart"]
        for _ in range(20):
            for node in nodes:
                node.janitor.kick()
            await self.advance(0.125)
        assert self.store.steps.passed["TakeApart"] - before == 3

    async def test_short_lived_nodes_collect_an_orphan(self):
        await self.fill(100)
        orphan = await self.orphan()
        for hour in range(14):
            await self.start(f"pod-{hour}")
            await self.stop(f"pod-{hour}")
            await self.advance(HOUR_SECONDS)
        assert await self.quarantined() == {orphan}
        assert self.s3.steps.passed["list_blobs"] == 4  # two passes, each with a page and the end

    async def test_the_sweeps_alarm_passes_on_until_its_cause_is_gone(self):
        strays = [await self.orphan() for _ in range(11)]
        await self.start("a")
        await self.advance(6 * HOUR_SECONDS)
        await self.stop("a")
        assert "sweep_s3" in (await self.start("b")).context.alarms.active
        await self.stop("b")
        for each in strays:
            await self.s3.inner.delete(each)
        alarms = (await self.start("c")).context.alarms
        assert (alarms.active, alarms.unchecked) == ({}, {})

    async def test_every_node_reports_the_last_sweep(self):
        for _ in range(11):
            await self.orphan()
        assert "sweep_s3" in (await self.start("a")).context.alarms.unchecked
        await self.advance(6 * HOUR_SECONDS)
        other = await self.start("b")
        await self.wait(LEASE_SECONDS)
        gauge = other.context.metrics.registry.get_sample_value
        assert gauge("callfs_sweep_unnamed_blobs", {"backend_type": "s3"}) == 11
        assert gauge("callfs_sweep_alarm", {"backend_type": "s3"}) == 1
        assert gauge("callfs_job_last_finished_timestamp_seconds", {"name": "sweep_s3"}) > 0
        await self.crash("a")
        findings = (await self.inspector(other).assess()).findings
        assert [each.node for each in findings if each.alarm == "sweep_s3"] == [None]

    async def test_a_failing_sweep_backs_off(self):
        self.s3.purge_set_aside = lambda _: fail(PeerUnavailable("denied"))
        await self.start("a")
        await self.advance(6 * HOUR_SECONDS)
        for _ in range(36):
            await self.advance(300)
        assert self.s3.steps.passed["list_blobs"] == 4

    async def test_nodes_that_start_together_assess_once(self):
        inspectors = []
        for name in "ab":
            inspectors.append(self.inspector(node := await self.start(name)))
            node.jobs.append(watch := StatusWatch(node.context, inspectors[-1]))
            watch.startService()
        await self.wait(70)
        assert await inspectors[0].recent() == await inspectors[1].recent()

    async def test_a_raft_node_does_not_publish_its_assessment(self):
        context = (await self.start("a")).context
        context = replace(context, settings=replace(context.settings, has_metadata_replica=True))
        await self.inspector(SimpleNamespace(context=context)).assess()
        assert "assessment" not in context.maintenance.published


class TestWithoutTheLease(ClusterCase):
    async def test_a_pause_of_the_purge_ends(self):
        context = self.context_of(**self.diskless(), metrics=Metrics())
        purge = unguarded.early_purge(context, None, None, None)
        purge._store.pause.begin()
        purge.startService()
        self.addCleanup(purge.stopService)
        assert "metadata_purge_paused" in context.alarms.active
        await self.advance(70)
        assert context.alarms.active == {}

    async def test_inline_repairs_are_retried(self):
        scrubber = self.make_scrubber(**self.diskless())
        scrubber.inline.report([new_blob_id(self.now(), secrets.token_bytes)])
        scrubber.startService()
        await self.advance(10)
        assert scrubber.inline.lowest_pending_id is None

    async def test_one_node_with_a_disk_scrubs_inline_content(self):
        scopes = []
        self.store.list_blobs = lambda after, limit, node: succeed(scopes.append(node))
        for name in NODES:
            await self.make_scrubber(name, maintenance=LeaseState(is_contested=True)).verify_disk()
        assert scopes.count(None) == 1

    async def test_the_bucket_is_scanned_only_for_an_explicit_status(self):
        context, bucket = self.context_of(**self.diskless()), SimpleNamespace(gate=SimpleNamespace(is_open=True))
        reports = NodeReports(Config(), context, None, bucket, None, None, None)
        for in_background in (False, True):
            kinds = [subject.kind for subject, _, _ in reports._checks(in_background)]
            assert ("s3_foreign_file_scan" in kinds) != in_background

    async def test_only_the_maker_of_a_backup_polls_its_record(self):
        await store_backup(self.store, LastBackup(at=1, store_id="", scope="cluster", destination="", node="a"), 1)
        config = Config(
            backend=BackendConfig(localfs_root_path=None), metadata_store=MetadataStoreConfig(type="redis")
        )
        reads, published, read = {}, {}, Mock(wraps=read_stored_backups)
        self.patch(health, "read_stored_backups", read)
        for name in ("holder", "a", "b"):
            context = self.context_of(settings=self.settings(name), **self.diskless(is_held=name == "holder"))
            context.maintenance.received = published
            reports = NodeReports(config, context, None, None, None, SynchronousRunner(), None)
            self.patch(reports, "_checks", lambda _: [])
            read.reset_mock()
            report = await reports.own(True, cached=True)
            reads[name] = read.call_count, len(report.stored_backups)
            published |= context.maintenance.published
        assert reads == {"holder": (1, 0), "a": (1, 1), "b": (0, 0)}

    async def test_a_scratch_backup_does_not_hide_an_external_one(self):
        for is_external in (True, False):
            backup = LastBackup(at=1, store_id="", scope="cluster", destination="/b", is_external=is_external)
            await store_backup(self.store, backup, 1)
        assert {each.is_external for each in await read_stored_backups(self.store)} == {True, False}


class TestDepartures(ClusterCase):
    async def test_silence_during_an_outage_does_not_count(self):
        await self.register("peer")
        await self.start("holder")
        await self.wait(130)  # the store accepts no heartbeat
        outage = TestCase.patch(self, self.store, "instances", lambda: fail(MetadataUnavailable("down")))
        await self.wait(130)
        outage.restore()
        await self.wait(20, beating="holder")
        assert "peer" in {each.id for each in await self.store.instances()}

    async def test_a_forgotten_node_without_keys_writes_no_plaintext(self):
        await self.register("pod")
        context = self.context_of(**self.diskless(), settings=self.settings("pod"))
        await context.new_blob_id(S3)
        await self.advance(SILENCE_SECONDS / 2)
        await context.new_blob_id(S3)  # its heartbeat is now too old to rely on
        await self.store.apply(SetEncryption(at=self.now(), key_number=1, fingerprint="f" * 16))
        await self.advance(1)
        with pytest.raises(KeyUnavailable):
            await context.new_blob_id(S3)

    async def test_only_a_dead_diskless_node_is_forgotten(self):
        for name in ("holder", "successor", "silent"):
            await self.start(name)
        await self.crash("holder")
        await self.wait(118, beating="successor")
        assert "holder" in {each.id for each in await self.store.instances()}
        await self.wait(62, beating="successor")
        assert {each.id for each in await self.store.instances()} == {*NODES, "successor", "silent"}

    async def test_a_node_that_once_had_a_disk_does_not_leave(self):
        node = await self.start(NODE)
        await node.jobs[-1].leave()
        assert NODE in {each.id for each in await self.store.instances()}

    async def test_a_returning_node_checks_what_it_has_missed(self):
        returns = []
        heartbeat = unguarded.heartbeat(
            metadata=self.store,
            instance_id="pod",
            root_id=None,
            api_endpoint="",
            now=self.now,
            clock=self.clock,
            metrics=self.metrics,
            on_displaced=self.fail,
            on_return=lambda: succeed(returns.append(None)),
        )
        heartbeat.startService()
        self.addCleanup(heartbeat.stopService)
        for seconds, count in ((15, 0), (120, 1), (15, 1)):
            await self.advance(seconds)
            assert len(returns) == count


class TestRanges(ClusterCase):
    """A bucket of 300 blobs, in ranges of 100."""

    async def setUp(self):
        await super().setUp()
        TestCase.patch(self, bucket_ranges, "RANGE_BLOBS", 100)
        self.s3.list_blobs = self.list_like_s3
        await self.fill(300)

    async def list_like_s3(self, after="", limit=1000):
        blobs = sorted(await self.s3.inner.list_blobs(), key=lambda blob: bucket_order(blob.id))
        return [blob for blob in blobs if bucket_order(blob.id) > bucket_order(after)][:limit]

    def inventory(self, should_stop=lambda: False):
        return BucketInventory(self.context_of(), DAY_SECONDS, should_stop)

    async def count(self):
        await self.advance(2 * HOUR_SECONDS)
        await self.inventory().run()

    async def sweep(self, passes=1, stopping=lambda: False):
        """Make each pass on a new node, two hours after the last."""
        for _ in range(passes):
            await self.advance(2 * HOUR_SECONDS)
            parts = {"metadata": self.store, "now": self.now, "clock": self.clock, "metrics": self.metrics}
            await unguarded.sweep(
                BucketSweep, backend=self.s3, settings=JanitorSettings(instance_id=NODE), stopping=stopping, **parts
            ).run()

    def record_lookups(self):
        asked, named_blobs = [], self.store.named_blobs
        self.store.named_blobs = lambda ids: asked.extend(ids) or named_blobs(ids)
        return asked

    async def test_a_takeover_repeats_only_the_unfinished_range(self):
        ids, starts, list_blobs = await self.ids_at(self.s3), [], self.store.list_blobs
        self.store.list_blobs = lambda after, limit: starts.append(after) or list_blobs(after, limit)
        await self.inventory(should_stop=lambda: len(starts) == 2).run()
        for index in (99, 100, 199, 200, 299):
            await self.s3.inner.delete(ids[index])
        assert await self.inventory().is_due()
        await self.inventory().run()
        assert await self.marks_of(*(f"/{n}" for n in range(300))) == {ids[n] for n in (100, 199, 200, 299)}
        assert not await self.inventory().is_due()

    async def test_a_rewind_makes_the_inventory_due(self):
        await self.count()
        await self.s3.inner.delete(lost := (await self.blob_of("/0")).id)
        scrubber = self.make_scrubber()
        await self.heartbeat(NODE)
        scrubber.startService()
        await self.advance(1)
        assert await self.marks_of("/0") == set()
        scrubber.inventory_soon()
        await self.advance(1)
        assert await self.marks_of("/0") == {lost}

    async def test_a_scrub_request_is_served_once_by_any_holder(self):
        async def work_of_new_holder():
            context = self.context_of(**self.diskless(is_held=True))
            inventory = BucketInventory(context, DAY_SECONDS, lambda: False)
            schedule = ScrubSchedule(context, DAY_SECONDS, None, lambda _: None)
            due = await inventory.is_due(), await schedule.resume() is not None
            await inventory.run()
            await schedule.advance(None)
            return due

        await work_of_new_holder()
        await self.make_scrubber(**self.diskless()).request_scrub()
        assert await work_of_new_holder() == (True, True)
        assert await work_of_new_holder() == (False, False)

    async def test_a_missing_range_is_marked_if_the_bucket_is_right(self):
        ids = await self.ids_at(self.s3)
        for each in (lost := {*ids[:60], ids[250]}):
            await self.s3.inner.delete(each)
        await self.count()
        assert not await read_alarm(self.context_of(), BUCKET_CONTENT)
        assert await self.marks_of(*(f"/{n}" for n in range(300))) == lost

    async def test_a_failed_range_leaves_no_uncounted_candidates(self):
        await self.s3.inner.delete((await self.ids_at(self.s3))[-1])
        await self.advance(1)
        await self.orphan()
        self.store.steps.fail("MarkDamaged", MetadataUnavailable("down"))
        with pytest.raises(MetadataUnavailable):
            await self.count()
        assert await Candidates(self.store, self.now).load() == {}

    async def test_a_mostly_missing_bucket_raises_the_alarm_and_marks_nothing(self):
        for each in (await self.ids_at(self.s3))[100:]:
            await self.s3.inner.delete(each)
        await self.count()
        assert await read_alarm(self.context_of(), BUCKET_CONTENT)
        assert await self.marks_of(*(f"/{n}" for n in range(300))) == set()

    async def test_old_and_new_orphans_need_two_passes_and_old_blobs_are_not_examined(self):
        old = await self.orphan()
        await self.count()
        await self.store.apply(SetEncryption(at=self.now(), key_number=1, fingerprint="f" * 16))
        new, asked = {await self.orphan(), await self.orphan(key=1)}, self.record_lookups()
        await self.sweep()
        assert await self.quarantined() == {old}
        assert set(asked) == {old, *new}
        assert set(await Candidates(self.store, self.now).load()) >= new

    async def test_a_new_orphan_is_judged_against_the_whole_bucket(self):
        await self.count()
        orphan = await self.orphan()
        await self.sweep(3)
        assert await self.quarantined() == {orphan}
        assert await Candidates(self.store, self.now).load() == {}

    async def test_the_brake_counts_more_orphans_than_it_can_store(self):
        TestCase.patch(self, orphans, "MAX_CANDIDATES", 1)
        for _ in range(6):
            await self.orphan()
        await self.count()
        for _ in range(6):
            await self.orphan()
        await self.sweep(2)
        assert (self.metrics.alarm, await self.quarantined()) == (True, set())

    async def test_a_later_hold_protects_a_candidate(self):
        await self.orphan()
        await self.count()
        hold = hold_record(self.now())
        await self.store.apply(WriteRecords(at=0, lock="hold", writes=(SetRecord(hold.key, None, hold.value),)))
        await self.sweep()
        assert await self.quarantined() == set()

    async def test_an_interrupted_sweep_resumes(self):
        await self.count()
        await self.fill(250)
        orphan, asked = await self.orphan(), self.record_lookups()
        await self.sweep(stopping=lambda: len(asked) > 230)
        await self.sweep()
        assert len(set(asked)) == 251
        assert len(asked) <= 251 + bucket_ranges.RANGE_BLOBS
        await self.sweep()
        assert await self.quarantined() == {orphan}


class LargeBucket:
    """A listing in which every prefix has one blob for each of 3,000 seconds."""

    def __init__(self):
        self.requests = 0
        self.stems = [time_prefix(START_AT + second * 10**6, 0).ljust(24, "0") for second in range(3000)]

    async def list_blobs(self, after, limit):
        self.requests += 1
        first = bisect_right(self.stems, after[:-2])
        return [SimpleNamespace(id=stem + after[-2:]) for stem in self.stems[first : first + limit]]

    async def count(self, seconds):
        pages = range_pages(self, self.stems[100][:10], self.stems[100 + seconds][:10])
        return sum([len(page) async for page in pages])


def test_the_requests_for_a_range():
    window, full_range = LargeBucket(), LargeBucket()
    assert (completed(window.count(10)), window.requests) == (10_240, 1024)
    assert (completed(full_range.count(977)), full_range.requests) == (1_000_448, 1025)
