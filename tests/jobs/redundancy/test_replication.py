"""The replica of ``ha.replica_backend``, created by the write itself or by the reconciler."""

from itertools import pairwise
from typing import Any

import msgspec
from twisted.internet.defer import FirstError
from twisted.logger import capturedLogs

from callfs.errors import (
    ChecksumMismatch,
    Conflict,
    InsufficientStorage,
    InternalError,
    MetadataUnavailable,
    OutcomeUnknown,
    PeerUnavailable,
)
from callfs.fs.write.spec import ExpectedDigest
from callfs.jobs.redundancy.backoff import INITIAL_SECONDS
from callfs.jobs.redundancy.reconciler import INTERVAL_SECONDS, Reconciler
from callfs.jobs.redundancy.scans import scan_replicas
from callfs.metadata.storage.stored import with_stored
from callfs.runtime.deferreds import MAX_CONCURRENT
from callfs.runtime.periodic_job import TRIGGER_DELAY_SECONDS
from callfs.storage.settings import JanitorSettings
from tests.support import unguarded
from tests.support.engine import ALICE, NODE, Feed, chunks, settled, started, upload
from tests.support.nodes import NODES, S3, SECOND, THIRD, NodesCase


class Crash(BaseException):
    """The process ends here."""


class TestRequired(NodesCase):
    """ha.require_replica_success."""

    options = {"replica_backend": "s3", "require_replica_success": True}

    async def test_both(self) -> None:
        """A write makes both copies, each with an id of its own and the same content, and orders none."""
        await self.put_at(NODE, "/f", b"content")
        first, second = (await self.blob_of("/f")).copies()
        assert (first.placement, second.placement) == (self.on(NODE), S3)
        assert first.id != second.id
        assert (first.size, first.sha256) == (second.size, second.sha256)
        assert await self.ids_at(self.s3) == [second.id]
        assert self.ordered == 0

    async def test_replaced_and_removed(self) -> None:
        """Overwriting makes both anew and both old ones garbage; so does removing."""
        await self.put_at(NODE, "/f", b"one")
        await self.put_at(THIRD, "/f", b"two")
        assert await self.places_of("/f") == [self.on(NODE), S3]
        assert (await self.store.statistics()).garbage == 2
        await self.filesystem.session(ALICE).remove("/f")
        assert (await self.store.statistics()).garbage == 4

    async def test_same_backend(self) -> None:
        """Of a file on S3 there is no second copy on S3."""
        await self.put_at(NODE, "/f", backend="s3")
        assert await self.places_of("/f") == [S3]
        assert await self.reconcile() == 0

    async def test_on_local_disk(self) -> None:
        """Of a file on S3 the copy can be on the disk of the node that writes."""
        self.nodes[SECOND] = self.make_node(SECOND, settings=self.settings(SECOND, replica_backend="localfs"))
        await self.put_at(SECOND, "/f", backend="s3")
        assert await self.places_of("/f") == [S3, self.on(SECOND)]
        assert await self.read_at(THIRD, "/f") == b"content"

    async def fails(self, error: type[Exception], **options: Any) -> None:
        """The write fails whole: the old content stays, nothing else is anywhere."""
        body = options.pop("body", chunks(b"new ", b"content"))
        await self.refused(error, self.filesystem.session(ALICE).write("/f", *upload(body, **options)))
        assert await self.read_at(SECOND, "/f") == b"old"
        await self.all_named()

    async def test_faults(self) -> None:
        """A failure of S3 or of all disks, at any step, fails the write and leaves nothing behind."""
        await self.put_at(NODE, "/f", b"old")
        for places in (self.disks.values(), [self.s3]):
            for step in ("stage", "write", "commit"):
                for place in places:
                    place.steps.fail(step, InsufficientStorage("full"))
                await self.fails(InsufficientStorage)
        self.s3.steps.fail("commit", OSError(5, "input/output error"))
        await self.fails(OSError)
        await self.fails(ConnectionError, body=chunks(b"half", ConnectionError("gone")))
        await self.fails(ChecksumMismatch, digests=(ExpectedDigest("sha512", b"x" * 64),))
        for refusal in (MetadataUnavailable("down"), Conflict("condemned")):
            self.store.steps.fail("PutFile", refusal)
            await self.fails(type(refusal))

    async def test_copies_that_differ(self) -> None:
        """Two copies that aren't the same are none."""
        await self.put_at(NODE, "/f", b"old")

        def lose(point: str) -> None:
            if point == "write.body_complete":
                for stage in self.s3.stages:
                    started(_more(stage))

        self.at_point = lose
        await self.fails(InternalError)

    async def test_back_pressure(self) -> None:
        """No further piece is asked for before both places have taken the one before it."""
        body = Feed()
        self.s3.steps.hold("write")
        write = started(self.filesystem.session(ALICE).write("/f", *upload(body)))
        body.give(b"1")
        body.give(b"2")
        assert body.asked == 1
        self.s3.steps.release("write")
        assert body.asked == 3
        body.give(None)
        await write
        assert await self.read_at(SECOND, "/f") == b"12"

    async def test_without_s3(self) -> None:
        """A node that can't reach the place of the second copy can't write."""
        self.nodes[NODE] = self.make_node(NODE, backends={"localfs": self.backend})
        await self.refused(PeerUnavailable, self.put_at(NODE, "/f"))
        await self.all_named()

    async def test_moved_meanwhile(self) -> None:
        """New content follows a file that moves during the body; the copy that is right already stays."""
        await self.put_at(NODE, "/f", b"old")
        body = Feed()
        write = started(self.filesystem.session(ALICE).write("/f", *upload(body)))
        body.give(b"new")
        await self.move_at(SECOND, "/f", "/f", instance=THIRD)
        before = self.s3.steps.passed["stage"]
        body.give(None)
        await write
        await self.reconcile()
        assert self.s3.steps.passed["stage"] == before
        assert await self.places_of("/f") == [self.on(THIRD), S3]
        assert await self.read_at(NODE, "/f") == b"new"
        await self.all_named()

    async def test_moved_to_the_second_copy_s_backend(self) -> None:
        """When the file has moved to where the second copy is that one is the first, and no other is wanted."""
        await self.put_at(NODE, "/f", b"old")
        body = Feed()
        write = started(self.filesystem.session(ALICE).write("/f", *upload(body)))
        body.give(b"new")
        await self.move_at(SECOND, "/f", "/f", backend="s3")
        body.give(None)
        await write
        await self.reconcile()
        assert await self.places_of("/f") == [S3]
        assert await self.read_at(NODE, "/f") == b"new"
        await self.all_named()

    async def test_outcome_unknown(self) -> None:
        """When nobody knows whether the command happened neither copy is touched."""
        self.store.steps.fail("applied PutFile", OutcomeUnknown("lost"))
        await self.refused(OutcomeUnknown, self.put_at(NODE, "/f"))
        assert await self.read_at(SECOND, "/f") == b"content"
        assert await self.places_of("/f") == [self.on(NODE), S3]

    async def test_relocated(self) -> None:
        """Relocation keeps the second copy; to where it is it becomes the first, and stays behind as the second."""
        await self.put_at(NODE, "/f")
        replica = (await self.blob_of("/f")).replicas[0]
        await self.move_at(NODE, "/f", "/f", instance=THIRD)
        assert await self.places_of("/f") == [self.on(THIRD), S3]
        await self.move_at(NODE, "/f", "/f", backend="s3")
        assert (await self.blob_of("/f")).copies() == (replica,)
        await self.move_at(NODE, "/f", "/f", instance=SECOND)
        assert await self.places_of("/f") == [self.on(SECOND), S3]
        assert (await self.blob_of("/f")).replicas == (replica,)
        assert await self.ids_at(self.s3) == [replica.id]
        await self.all_named()

    async def test_a_second_copy_is_not_trusted_unread(self) -> None:
        """A second copy that has changed doesn't become the first: it is made anew from the one that is whole."""
        await self.put_at(NODE, "/f", b"content")
        replica = (await self.blob_of("/f")).replicas[0]
        await self.damage(self.s3, replica.id, b"CONTENT")
        await self.move_at(NODE, "/f", "/f", backend="s3")
        assert await self.places_of("/f") == [S3]
        assert (await self.blob_of("/f")).id != replica.id
        assert await self.read_at(THIRD, "/f") == b"content"
        assert self.metrics.of["error", "engine", "blob_checksum_mismatch"] == 1

    async def test_copied_from_the_whole_copy(self) -> None:
        """Of two copies of which one has changed the other one is copied."""
        await self.put_at(NODE, "/f", b"content")
        await self.damage(self.backend, (await self.blob_of("/f")).id, b"CONTENT")
        await self.move_at(NODE, "/f", "/f", instance=THIRD)
        assert await self.read_at(THIRD, "/f") == b"content"
        assert await self.places_of("/f") == [self.on(THIRD), S3]


class TestWithoutVerifiedReads(NodesCase):
    """Relocation checks the digest itself, as it must for blobs without checksums."""

    options = {**TestRequired.options, "verify_reads": False}
    test_a_second_copy_is_not_trusted_unread = TestRequired.test_a_second_copy_is_not_trusted_unread
    test_copied_from_the_whole_copy = TestRequired.test_copied_from_the_whole_copy


async def _more(stage: Any) -> None:
    await stage.write(b"more")


class BackgroundCase(NodesCase):
    """Replicas in S3, created by the reconciler of the node that has the first copy."""

    options = {"replica_backend": "s3"}

    async def setUp(self) -> None:
        await super().setUp()
        self.reconciler = self.make_reconciler()

    def _ordered(self) -> None:
        super()._ordered()
        self.reconciler.kick()

    async def copied(self, *paths: str) -> None:
        """Check that files have their replica once the reconciler is idle."""
        await self.idle()
        for path in paths:
            assert await self.places_of(path) == [self.on(NODE), S3]


class TestBackground(BackgroundCase):
    async def test_made_at_start(self) -> None:
        """What an earlier process left is made at once, and readable when the node of the first copy is down."""
        for number in range(5):
            await self.put_at(NODE, f"/{number}", b"content %d" % number)
        self.reconciler.startService()
        await self.copied(*(f"/{number}" for number in range(5)))
        self.network.down.add(NODE)
        assert await self.read_at(THIRD, "/3") == b"content 3"
        assert self.metrics.of["replicated", "failed"] == 0
        await self.all_named()

    async def test_kicked(self) -> None:
        """A write has its copy made shortly after, without waiting for the next turn."""
        self.reconciler.startService()
        await self.idle()
        await self.put_at(NODE, "/f")
        await self.idle()
        assert await self.places_of("/f") == [self.on(NODE)]
        await self.advance(TRIGGER_DELAY_SECONDS)
        await self.copied("/f")

    async def test_an_overwrite_through_another_node_is_found_periodically(self):
        await self.put_at(NODE, "/f", b"old")
        self.reconciler.startService()
        await self.copied("/f")
        self.nodes[SECOND] = self.make_node(SECOND, on_replication_queued=lambda: None)
        await self.put_at(SECOND, "/f", b"new")
        await self.advance(INTERVAL_SECONDS)
        await self.copied("/f")

    async def test_a_file_in_s3_gets_a_local_replica(self):
        self.options = {"replica_backend": "localfs"}
        self.nodes[SECOND] = self.make_node(SECOND)
        await self.put_at(SECOND, "/f", backend="s3")
        await self.put_at(SECOND, "/local", backend="localfs")
        assert await self.reconcile() == 1
        first, replica = await self.places_of("/f")
        assert (first, replica.instance_id in NODES) == (S3, True)

    async def test_the_holder_does_the_work(self):
        await self.put_at(SECOND, "/f")
        self.reconciler.startService()
        await self.advance(INTERVAL_SECONDS)
        assert await self.places_of("/f") == [self.on(SECOND)]

    async def test_replaced_before(self) -> None:
        """Content that is replaced before its copy is made is forgotten; the new one is copied."""
        await self.put_at(NODE, "/f", b"old")
        await self.put_at(NODE, "/f", b"new")
        self.reconciler.startService()
        await self.copied("/f")
        self.network.down.add(NODE)
        assert await self.read_at(THIRD, "/f") == b"new"

    async def test_replaced_meanwhile(self) -> None:
        """Content that is replaced while it is copied: the stale copy goes, and the new content is copied."""
        await self.put_at(NODE, "/f", b"old")
        self.s3.steps.hold("commit")
        arrival = self.s3.steps.arrival("commit")
        self.reconciler.startService()
        await arrival
        await self.put_at(NODE, "/f", b"new")
        self.s3.steps.release("commit")
        await self.advance(TRIGGER_DELAY_SECONDS)
        await self.copied("/f")
        assert len(await self.ids_at(self.s3)) == 1
        await self.all_named()

    async def test_removed_meanwhile(self) -> None:
        """A file that is removed while it is copied leaves no copy and no order."""
        await self.put_at(NODE, "/f", b"old")
        self.s3.steps.hold("commit")
        arrival = self.s3.steps.arrival("commit")
        self.reconciler.startService()
        await arrival
        await self.filesystem.session(ALICE).remove("/f")
        self.s3.steps.release("commit")
        await self.idle()
        assert await self.ids_at(self.s3) == []
        assert self.metrics.of["replicated", "failed"] == 0

    async def test_overwrites_and_deletes_reach_the_copy(self) -> None:
        """The copies of replaced and removed content are deleted on S3 by any node's janitor."""
        await self.put_at(NODE, "/f", b"old")
        self.reconciler.startService()
        await self.copied("/f")
        await self.put_at(SECOND, "/f", b"new")
        await self.filesystem.session(ALICE).remove("/f")
        janitor = unguarded.janitor(
            metadata=self.store,
            backends={"localfs": self.disks[THIRD], "s3": self.s3},
            settings=JanitorSettings(instance_id=THIRD),
            now=self.now,
            clock=self.clock,
            metrics=self.counts[THIRD],
            locks=self.locks,
        )
        self.addCleanup(lambda: janitor.stopService())
        janitor.startService()
        await self.idle()
        assert len(await self.ids_at(self.s3)) == 1
        await self.advance(3601)
        await settled(lambda: self.counts[THIRD].of["garbage_deleted", "s3"] == 1)
        assert await self.ids_at(self.s3) == []


class TestTriedAgain(BackgroundCase):
    async def test_retries_back_off_until_one_succeeds(self):
        await self.put_at(NODE, "/f")
        self.s3.steps.fail("commit", *[PeerUnavailable("s3 is down")] * 4)
        self.reconciler.startService()
        attempts = []
        for second in range(120):
            await self.advance(1)
            await self.heartbeat()
            attempts += [second] * (self.s3.steps.passed["commit"] - len(attempts))
            assert self.reconciler.failing_count == (len(attempts) < 5)
        delays = [later - earlier for earlier, later in pairwise(attempts)]
        assert len(delays) == 4
        assert all(delay >= INITIAL_SECONDS * 2**number for number, delay in enumerate(delays))
        await self.copied("/f")
        await self.all_named()

    async def test_an_unavailable_target_costs_a_few_attempts_and_resumes_at_once(self):
        paths = [f"/{number}" for number in range(20)]
        for path in paths:
            await self.put_at(NODE, path)
        self.s3.steps.fail("commit", *[PeerUnavailable("s3 is down")] * 100)
        self.reconciler.startService()
        await self.idle()
        assert 0 < self.s3.steps.passed["commit"] <= MAX_CONCURRENT
        assert {each.reason for each in await self.reconciler.failing()} == {"s3 is down"}
        self.s3.steps.fail("commit")
        self.reconciler.retry_now()
        await self.advance(TRIGGER_DELAY_SECONDS)
        await self.copied(*paths)

    async def test_one_does_not_stop_the_others(self) -> None:
        """A file whose bytes are lost is marked, and the others get their copies."""
        for number in range(6):
            await self.put_at(NODE, f"/{number}")
        await self.backend.inner.delete((await self.blob_of("/0")).id)
        with capturedLogs() as logged:
            self.reconciler.startService()
            await self.copied(*(f"/{number}" for number in range(1, 6)))
        assert self.metrics.of["replicated", "failed"] == 1
        assert await self.marks_of("/0") == {(await self.blob_of("/0")).id}
        named = {event["event"]: event["path"] for event in logged if "path" in event}
        assert named == {"blob_missing": "/0", "replica_failed": "/0"}

    async def test_changed_bytes_are_not_spread(self) -> None:
        """Bytes that have changed on the disk don't become a second copy."""
        await self.put_at(NODE, "/f", b"content")
        await self.damage(self.backend, (await self.blob_of("/f")).id, b"CONTENT")
        self.reconciler.startService()
        await settled(lambda: self.metrics.of["replicated", "failed"] == 1)
        await self.reconciler.stopService()  # waits for the mark, which the read sets in the background
        assert await self.marks_of("/f")
        assert await self.ids_at(self.s3) == []

    async def test_an_unavailable_store_leaves_nothing_behind(self):
        await self.put_at(NODE, "/f")
        self.store.steps.fail("Relocate", MetadataUnavailable("down"))
        self.reconciler.startService()
        await self.idle()
        assert await self.ids_at(self.s3) == []
        await self.advance(INTERVAL_SECONDS)
        await self.copied("/f")
        await self.all_named()

    async def test_an_unknown_outcome_deletes_nothing(self):
        await self.put_at(NODE, "/f")
        self.store.steps.fail("applied Relocate", OutcomeUnknown("lost"))
        self.reconciler.startService()
        await self.copied("/f")
        self.network.down.add(NODE)
        assert await self.read_at(SECOND, "/f") == b"content"

    async def test_crash_between_copy_and_name(self) -> None:
        """A process that ends between copy and name loses nothing; the next one makes the copy."""
        await self.put_at(NODE, "/f")
        crashes: list[str] = []

        def crash(point: str) -> None:
            if point == "relocate.copied":
                crashes.append(point)
                raise Crash

        self.at_point = crash
        dying = Reconciler(self.context_of(), 900.0)
        dying.startService()
        await settled(lambda: bool(crashes))
        await self.idle()
        await dying.stopService()
        assert len(self.flushLoggedErrors(FirstError)) == 1
        self.at_point = lambda _: None
        assert await self.places_of("/f") == [self.on(NODE)]
        self.reconciler.startService()
        await self.copied("/f")
        assert len(await self.ids_at(self.s3)) == 2


class TestStop(BackgroundCase):
    async def test_breaks_copies_off(self) -> None:
        """Stopping breaks off what is being copied; nothing is left of it, and the order stays as it was."""
        await self.put_at(NODE, "/f")
        self.s3.steps.hold("write")
        arrival = self.s3.steps.arrival("write")
        self.reconciler.startService()
        await arrival
        await self.reconciler.stopService()
        self.s3.steps.release("write")
        assert self.reconciler.failing_count == 0
        await self.all_named()
        self.reconciler.kick()
        self.reconciler.retry_now()
        await self.advance(3600)
        assert await self.places_of("/f") == [self.on(NODE)]
        assert self.clock.getDelayedCalls() == []

    async def test_while_in_a_hurry(self) -> None:
        """What was to be tried soon isn't tried any more."""
        self.reconciler.startService()
        await self.idle()
        self.reconciler.kick()
        self.reconciler.retry_now()
        await self.reconciler.stopService()
        assert self.clock.getDelayedCalls() == []

    async def test_waits_for_a_kicked_run(self) -> None:
        """Stopping waits for a run that a kick began and that asks the store just now."""
        self.reconciler.startService()
        await self.idle()
        self.store.steps.hold("record_groups")
        arrival = self.store.steps.arrival("record_groups")
        self.reconciler.kick()
        await self.advance(TRIGGER_DELAY_SECONDS)
        await arrival
        stopping = self.reconciler.stopService()
        await self.idle()
        assert not stopping.called
        self.store.steps.release("record_groups")
        await stopping

    async def test_waits_for_what_is_being_named(self) -> None:
        """Stopping waits for the command under way, so that the store can be closed then."""
        await self.put_at(NODE, "/f")
        self.store.steps.hold("Relocate")
        arrival = self.store.steps.arrival("Relocate")
        self.reconciler.startService()
        await arrival
        stopping = self.reconciler.stopService()
        assert not stopping.called
        self.store.steps.release("Relocate")
        await stopping
        assert await self.places_of("/f") == [self.on(NODE), S3]

    async def test_without_start_and_again(self) -> None:
        """Stopping what doesn't run does nothing; a stopped worker can be started again."""
        await self.reconciler.stopService()
        self.reconciler.startService()
        await self.reconciler.stopService()
        await self.reconciler.stopService()
        await self.put_at(NODE, "/f")
        self.reconciler.startService()
        await self.copied("/f")


class TestMissing(NodesCase):
    """Files that are older than the wish for second copies."""

    async def setUp(self) -> None:
        await super().setUp()
        for number in range(7):
            await self.put_at(NODES[number % 3], f"/d/{number}", b"%d" % number)
        await self.put_at(NODE, "/s3", backend="s3")
        self.options = {"replica_backend": "s3"}
        for name in NODES:
            self.nodes[name] = self.make_node(name)

    async def scan(self, **options: Any) -> list[tuple[int, int, int]]:
        """All pages: files, lacking, queued."""
        pages, after = [], ""
        while True:
            page = await scan_replicas(self.nodes[NODE].context, after, 3, **options)
            pages.append((page.files, page.lacking, page.queued))
            if page.after is None:
                return pages
            after = page.after

    async def test_counted_and_queued(self) -> None:
        """They are counted, queued for the nodes that have them, copied, and not counted any more."""
        assert await self.scan() == [(2, 2, 0), (3, 3, 0), (3, 2, 0), (0, 0, 0)]
        assert await self.reconcile() == 0
        assert sum(queued for _, _, queued in await self.scan(queue=True)) == 7
        assert self.ordered > 0
        assert await self.reconcile() == 7
        assert sum(lacking for _, lacking, _ in await self.scan()) == 0
        for number in range(7):
            assert S3 in await self.places_of(f"/d/{number}")

    async def test_without_the_wish(self) -> None:
        """Where no second copies are wanted no file lacks one."""
        self.options = {}
        self.nodes[NODE] = self.make_node(NODE)
        assert sum(lacking for _, lacking, _ in await self.scan(queue=True)) == 0

    async def test_changed_while_queueing(self) -> None:
        """A file that is moved during the scan is not missed."""
        self.store.steps.fail("UpdateGoal", Conflict("moved"))
        assert sum(queued for _, _, queued in await self.scan(queue=True)) == 7
        assert await self.reconcile() == 7

    async def test_the_content_stays(self) -> None:
        """Queueing changes neither tag nor times of a file."""
        before = await self.store.get("/d/1")
        await self.scan(queue=True)
        after = await self.store.get("/d/1")
        assert msgspec.structs.replace(with_stored(after, None), generation=before.generation) == with_stored(
            before, None
        )
