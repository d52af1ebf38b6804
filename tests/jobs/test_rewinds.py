"""The evidence of a rewind, on both database servers."""

import hashlib
import secrets
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import fail, maybeDeferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.errors import Conflict, CursorExpired, InsufficientStorage, MetadataUnavailable, PeerUnavailable
from callfs.fs.changes.epochs import begin_epoch, check_epoch, current_epoch
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.usage.bounds import UsageBounds
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.fs.webhooks.records import HOOKS, PROGRESS, write
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.rewinds.alarm import check_rewind, end_alarm, note_adoption, record_rewind
from callfs.jobs.rewinds.watch import INTERVAL_SECONDS, Keeper, RewindGuard, RewindWatch
from callfs.jobs.rewinds.witness import WitnessFile, load_witness, save_witness
from callfs.metadata import receipts
from callfs.metadata.accounts import REVISION_NAME, REVISIONS
from callfs.metadata.commands import AbandonBlobs, DropGarbage, RevokeLink, WriteRecords
from callfs.metadata.feed import CHANGES
from callfs.metadata.quotas import Totals
from callfs.metadata.records import DropRecords, key_range
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.timeline import read_timeline
from callfs.model import ROOT_INODE_ID, S3Placement
from callfs.offline.reporting import Environment, Reporter
from callfs.offline.salvage.bucket import BucketBlobs
from callfs.offline.salvage.survey import FoundBlob
from callfs.offline.salvage.unclaimed import adopt_unclaimed
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.discard import is_condemned
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics
from tests.backends.s3.support import FaultyServer
from tests.contract.history_model import set_history
from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.redis.binding import RedisBinding
from tests.support import unguarded
from tests.support.advice import follows_advice
from tests.support.commands import ADMIN, Commands
from tests.support.disk_calls import DiskCalls
from tests.support.engine import settled
from tests.support.faulty_s3 import refusing_if_match
from tests.support.memory_backend import MemoryBackend
from tests.support.rewinds import MemoryWitness


class Rewinds:
    async def setUp(self):
        self.store, self.make = await self.open_store(), Commands()
        self.place, self.inventories = MemoryWitness(), []
        self.context = unguarded.storage_context(
            metadata=self.store,
            backends={},
            peers=None,
            settings=EngineSettings(instance_id="node-1"),
            now=self.make.tick,
            clock=Clock(),
            token_bytes=secrets.token_bytes,
            metrics=Metrics(),
        )
        self.file = await self.create("/old")

    def watch(self, place=None, is_writer=False, backend="localfs"):
        """Return the watch of a new process, or of the one that has applied the commands."""
        store = self.store
        keeper = Keeper(
            place or self.place, lambda: succeed(True), lambda: self.inventories.append(place), lambda: True
        )
        own = store.receipts if is_writer else receipts.Receipts(store.receipts._look_up)
        return RewindWatch(self.context, own, lambda: store.connections_opened, {backend: keeper}, lambda: None)

    async def alarms(self, watch=None):
        await (watch or self.watch()).check()
        return [each.alarm for each in [*await check_rewind(self.store), *self.context.alarms.findings()]]

    async def create(self, path):
        return (await self.store.apply(self.make.create(path))).inode

    def adopt(self, *blobs, bucket=None):
        found = [FoundBlob(each.id, each.size, 0, each.sha256) for each in blobs]
        source = SimpleNamespace(survey=lambda after, is_wanted: [] if after else found, fingerprints=dict)
        environment = Environment(maybeDeferred, self.make.tick, Reporter())
        return adopt_unclaimed(
            self.store, environment, {"node-1" if bucket is None else BUCKET: source}, None, bucket
        )

    async def test_either_the_writer_or_the_adoption_gets_a_blob(self):
        stalled = self.make.blob()
        self.patch(self.store, "named_blobs", lambda ids: succeed(frozenset()))  # /old is published after this
        assert await self.adopt(self.file.blob, stalled) == (1, 0, 0, None)
        (adopted,) = await self.store.walk("/recovered")
        with pytest.raises(Conflict, match="upload it again"):
            await self.store.apply(self.make.put(adopted.path, principal=ADMIN, blob=stalled))
        await self.store.apply(AbandonBlobs(at=0, blobs=(stalled, other := self.make.blob()), not_before_at=0))
        assert [row.blob.id for row in await self.store.garbage(self.make.now, "localfs", "node-1")] == [other.id]
        assert [await is_condemned(self.store, each.id) for each in (stalled, other)] == [True, False]
        assert not await self.store.verify()

    async def test_the_feed_proves_a_rewind_after_further_writes(self):
        rewind = self.checkpoint()
        lost = await self.create("/lost")
        assert await self.alarms() == []
        rewind()
        await self.create("/a")
        await self.create("/b")
        self.make.now -= 10**9  # the hold must not depend on this node's clock
        assert await self.alarms() == ["rewind"]
        assert (await held_blobs(self.store))(lost.blob.id)
        assert len(self.inventories) == 1
        assert await REVISIONS.read(self.store, REVISION_NAME) is not None

    async def test_a_rewind_ends_the_epoch_although_the_feed_has_caught_up(self):
        await begin_epoch(self.store, 1, secrets.token_bytes)
        rewind = self.checkpoint()
        await self.create("/lost")
        epoch, cursor = await current_epoch(self.store), await latest_cursor(self.store)
        assert await self.alarms() == []
        rewind()
        await self.create("/a")
        await self.create("/b")
        assert await self.alarms() == ["rewind"]
        with pytest.raises(CursorExpired):
            await check_epoch(self.store, epoch, cursor)

    async def test_a_lost_revocation_is_noticed_although_the_counter_has_caught_up(self):
        link = await self.store.apply(self.make.issue_link(self.file))
        writer, rewind = self.watch(is_writer=True), self.checkpoint()
        await self.store.apply(RevokeLink(at=self.make.tick(), principal=ADMIN, token_hash=link.token_hash))
        assert await self.alarms(writer) == []
        rewind()
        other = self.watch(MemoryWitness())
        for _ in range(2):
            other.note_uncounted_change()
            assert await self.alarms(other) == []
        assert await self.alarms() == ["rewind"]

    async def test_a_receipt_outlasts_commands_on_new_connections(self):
        writer, rewind = self.watch(is_writer=True), self.checkpoint()
        assert await self.alarms(writer) == []
        await self.create("/lost")
        rewind()
        self.cut_connections()
        for number in range(8):
            await self.create(f"/{number}")
        assert await self.alarms() == []
        assert await self.alarms(writer) == ["rewind"]
        await end_alarm(self.store, self.make.tick())
        assert await self.alarms(writer) == []

    async def test_an_expired_outcome_proves_nothing(self):
        rewind = self.checkpoint()
        await self.create("/lost")
        rewind()
        self.patch(receipts, "RELIABLE_SECONDS", 0)
        assert not await self.store.receipts.find_loss()

    async def test_trimming_and_lost_bookkeeping_are_no_rewind(self):
        writer = self.watch(is_writer=True)
        await writer.check()
        await self.create("/new")
        trim = DropRecords(CHANGES.prefix, (await CHANGES.read_last(self.store)).key)
        await self.store.apply(WriteRecords(at=0, lock="feed", writes=(trim,)))
        rewind = self.checkpoint()
        await self.store.apply(DropGarbage(at=0, ids=(1,)))
        rewind()
        assert await self.alarms(writer) == []

    async def test_a_rewind_is_reported_once_but_again_if_its_record_is_lost(self):
        other, rewind = self.watch(MemoryWitness()), self.checkpoint()
        await self.create("/lost")
        assert await self.alarms() == await self.alarms(other) == []
        rewind()
        assert await self.alarms() == ["rewind"]
        await end_alarm(self.store, self.make.tick())
        assert (await self.alarms(other), len(self.inventories)) == ([], 2)
        rewind()
        assert await self.alarms() == ["rewind"]

    async def test_no_garbage_is_listed_before_a_new_connection_is_checked(self):
        await self.store.apply(self.make.remove("/old"))
        watch = self.watch()
        garbage, rewind = (
            RewindGuard(lambda: watch, lambda: succeed(True), self.make.tick).guarding(self.store.garbage),
            self.checkpoint(),
        )
        await self.create("/lost")
        assert len(await garbage(self.make.now, "localfs", "node-1", 9)) == 1
        rewind()
        self.cut_connections()
        assert len(await garbage(self.make.now, "localfs", "node-1", 9)) == 1
        assert await check_rewind(self.store)

    async def test_a_rewind_that_the_store_cannot_record_survives_a_restart(self):
        assert await self.alarms() == []
        rewind = self.checkpoint()
        await self.create("/lost")
        rewind()
        refusing = self.patch(self.store, "apply", lambda command: fail(InsufficientStorage("full")))
        assert await self.alarms(self.watch(is_writer=True)) == ["rewind_unrecorded"]
        assert await self.alarms() == ["rewind_unrecorded"]
        refusing.restore()
        assert await self.alarms() == ["rewind"]

    async def test_such_a_rewind_survives_although_there_was_no_witness_yet(self):
        rewind = self.checkpoint()
        await self.create("/lost")
        rewind()
        refusing = self.patch(self.store, "apply", lambda command: fail(InsufficientStorage("full")))
        assert await self.alarms(self.watch(is_writer=True)) == ["rewind_unrecorded"]
        refusing.restore()
        assert await self.alarms() == ["rewind"]

    async def stop_without_a_witness_or_a_store(self):
        down = self.patch(self.store.receipts, "find_loss", lambda: fail(MetadataUnavailable("down")))
        watch = self.watch(is_writer=True)
        self.patch(watch, "_jobs", [])
        await watch.stopService()
        down.restore()

    async def test_a_stop_leaves_its_receipts_although_there_was_no_witness_yet(self):
        rewind = self.checkpoint()
        await self.create("/lost")
        await self.stop_without_a_witness_or_a_store()
        rewind()
        assert await self.alarms() == ["rewind"]

    async def test_those_receipts_raise_no_alarm_without_a_rewind(self):
        await self.stop_without_a_witness_or_a_store()
        assert await self.alarms() == []

    async def test_cached_totals_follow_a_rewind(self):
        reader = UsageReader()

        async def files():
            reading = await reader.read(self.store, self.context.clock, self.make.tick(), [ROOT_INODE_ID])
            assert reading.accuracy is Accuracy.CURRENT
            return reading.totals[ROOT_INODE_ID].files

        assert await files() == 1
        rewind = self.checkpoint()
        await self.create("/lost")
        assert await files() == 2
        rewind()
        assert await files() == 1


class PostgresTests(PostgresBinding, Rewinds, TestCase):
    def cut_connections(self):
        self.server().execute(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'rewinds'"
        )

    def postgres_store(self, dsn):
        return super().postgres_store(f"{dsn} application_name=rewinds", pool_size=2)


class RedisTests(RedisBinding, Rewinds, TestCase):
    """Also has the tests whose result the store cannot change."""

    def cut_connections(self):
        self.server.cut_connections()

    @follows_advice("callfs.jobs.rewinds.watch", "make the witness readable and writable")
    async def test_the_file_is_durable_and_its_failure_is_reported(self):
        directory = Path(self.enterContext(TemporaryDirectory()))
        watch = self.watch(WitnessFile(directory, SynchronousRunner(), dict))
        (directory / "witness").write_bytes(b"\xff damaged")
        (directory / "witness.new").mkdir()
        assert await self.alarms(watch) == ["witness_localfs"]
        (directory / "witness.new").rmdir()
        with DiskCalls(directory) as calls:
            assert await self.alarms(watch) == await self.alarms(watch) == []
        assert calls.seen == [("fsync", "witness.new"), ("rename", "witness"), ("fsync", ".")]

    async def test_without_the_lease_the_bucket_is_used_only_at_the_start_and_the_end(self):
        self.context.maintenance.set_held(False)
        watch, reads, read = self.watch(backend="s3"), [], self.place.read_witness
        self.place.read_witness = lambda: reads.append(self.place.data) or read()
        watch.startService()
        await settled(lambda: self.place.data is not None)
        await self.create("/new")
        self.context.clock.advance(INTERVAL_SECONDS)
        await watch.stopService()
        assert len({*reads, self.place.data}) == len(reads) + 1 == 3

    async def test_a_stalled_writer_cannot_delete_an_adopted_object(self):
        bucket = MemoryBackend(now=self.make.tick)
        blob, changed = (
            replace(self.make.blob(placement=S3Placement()), sha256=hashlib.sha256(b"abc").digest())
            for _ in range(2)
        )
        await bucket.store(blob.id, b"abc")
        await bucket.store(changed.id, b"aBc")
        assert await self.adopt(blob, changed, bucket=bucket) == (1, 1, 0, None)
        adopted = (await self.store.get(f"/recovered/{blob.id}")).blob
        assert {each.id for each in await bucket.list_blobs()} == {adopted.id, changed.id}
        await bucket.delete(blob.id)
        assert await (await bucket.open(adopted.id)).read(0, 9) == b"abc"
        assert adopted.id[:10] == blob.id[:10]
        await bucket.put_back(blob.id)
        assert await (await bucket.open(blob.id)).read(0, 9) == b"abc"

    async def test_an_object_that_the_bucket_refuses_is_skipped_unless_all_are(self):
        bucket, blob_id = MemoryBackend(now=self.make.tick), self.make.blob().id
        await bucket.store(blob_id, b"abc")
        backend = SimpleNamespace(
            read_label=lambda _: fail(PeerUnavailable("archived")), check=lambda: succeed(None)
        )
        source, (found,) = BucketBlobs(bucket, backend, {}, self.store, None), await bucket.list_blobs()
        assert await source._examine(found) is None
        assert source.skipped == [f"not adopted (archived): the object {blob_id}"]
        backend.check = lambda: fail(PeerUnavailable("down"))
        with pytest.raises(PeerUnavailable):
            await source._examine(found)

    async def test_nothing_is_adopted_into_a_directory_of_a_user(self):
        await self.create("/recovered/own")
        await self.adopt(lost := self.make.blob())
        assert (await self.store.get(f"/recovered-2/{lost.id}")).blob == lost

    async def test_writes_to_the_old_primary_after_the_alarm_raise_it_again(self):
        for is_in_feed in (True, False):
            writer, rewind, noticed_at = self.watch(), self.checkpoint(), self.make.tick()
            self.make.now += 10**6
            if is_in_feed:
                lost = await self.create("/lost")
            else:
                writer.note_uncounted_change()
            await writer.check()
            rewind()
            await record_rewind(self.store, noticed_at)
            await end_alarm(self.store, noticed_at)
            assert await self.alarms() == ["rewind"]
            assert (await held_blobs(self.store))(lost.blob.id)

    async def test_policies_and_webhooks_are_witnessed_but_deliveries_are_not(self):
        writer = self.watch(is_writer=True)
        hook, progress = (write(0, "x", DropRecords(*key_range(kind.prefix + "x"))) for kind in (HOOKS, PROGRESS))
        for command, counter in ((set_history(self.make, "/", keep=1), 1), (hook, 2), (progress, 2)):
            await self.store.apply(command)
            await writer.check()
            assert (await read_timeline(self.store)).counter == counter

    async def test_evidence_that_another_node_adds_meanwhile_is_not_overwritten(self):
        await self.alarms()
        await self.create("/new")

        async def lose_race(_data):
            del self.place.write_witness
            await save_witness(self.place, replace(await load_witness(self.place), saw_rewind=True))
            return False

        self.place.write_witness = lose_race
        assert await self.alarms() == ["rewind"]

    async def bucket_garbage(self):
        """Queue an object, and return a function that counts the rows that are due now, or some time later."""
        await self.store.apply(
            AbandonBlobs(at=0, blobs=(self.make.blob(placement=S3Placement()),), not_before_at=0)
        )
        watch = self.watch(backend="s3")
        garbage = RewindGuard(lambda: watch, lambda: succeed(True), self.make.tick).guarding(self.store.garbage)
        return lambda later=0: garbage(self.make.now + later, "s3", None, 9).addCallback(len)

    async def test_no_object_is_due_during_the_alarm(self):
        count, rewind = await self.bucket_garbage(), self.checkpoint()
        await self.create("/lost")
        assert await count() == 1
        rewind()
        self.cut_connections()
        assert [await count(), await count(), await count(later=10**12)] == [0, 0, 1]
        await end_alarm(self.store, self.make.tick())
        assert await count() == 1

    async def test_objects_need_a_readable_witness_but_a_full_bucket_can_be_emptied(self):
        self.place.read_witness = self.place.write_witness = lambda *_: fail(PeerUnavailable("refused"))
        count = await self.bucket_garbage()
        assert await count() == 0
        del self.place.read_witness
        assert await count() == 1

    @pytest.mark.moto
    async def test_a_bucket_that_refuses_quoted_etags_proves_a_rewind(self):
        bucket = FaultyServer()
        bucket.addCleanup = self.addCleanup
        await bucket.begin()
        bucket.faulty.on(".", refusing_if_match('"'), times=1000)
        self.place = bucket.backend()
        assert await self.alarms() == []
        rewind = self.checkpoint()
        await self.create("/lost")
        assert await self.alarms() == []
        rewind()
        assert await self.alarms() == ["rewind"]

    async def test_a_new_process_checks_before_anything_expires(self):
        rewind = self.checkpoint()
        await self.create("/lost")
        assert not await self.watch().is_rewound()
        rewind()
        assert await self.watch().is_rewound()
        assert "Not adopted yet: the bucket" in (await check_rewind(self.store, has_bucket=True))[0].text

    async def test_quota_bounds_do_not_rely_on_lost_changes(self):
        clock, start, rewind = self.context.clock, await latest_cursor(self.store), self.checkpoint()
        await self.store.apply(self.make.remove("/old"))
        lost = await latest_cursor(self.store)

        def read(*cursors):
            bounds = UsageBounds()
            for cursor in cursors:
                bounds.remember(clock, cursor, {str(cursor): Totals()}, {})
            return bounds.read(self.store, clock, [str(lost)])

        assert await read(start, lost) == await read(lost, start) is not None
        rewind()
        assert await read(start, lost) is await read(lost, start) is None

    async def test_the_alarm_ends_when_all_locations_are_adopted_since_the_last_rewind(self):
        await record_rewind(self.store, 1)
        earlier = await read_timeline(self.store)
        assert await note_adoption(self.store, 1, earlier, ["a"], ["a", "b"]) == ["b"]
        await record_rewind(self.store, 1)
        assert await note_adoption(self.store, 1, earlier, ["b"], ["a", "b"]) == ["a", "b"]
        for location in "ab":
            assert await check_rewind(self.store)
            await note_adoption(self.store, 1, await read_timeline(self.store), [location], ["a", "b"])
        assert not await check_rewind(self.store)
