"""The early purge destroys history only if that helps. The disk and the store report simulated sizes."""

from dataclasses import replace

import pytest
from twisted.internet import reactor, task
from twisted.internet.defer import Deferred, fail, succeed

from callfs.backends.interfaces import Reservation
from callfs.backends.localfs.disk import NO_RECLAIMER, FreeSpace
from callfs.config.schema import ServerConfig
from callfs.daemon.space import disk_low_bytes, store_low_bytes
from callfs.errors import InsufficientStorage, MetadataUnavailable, PermissionDenied, ServiceUnavailable
from callfs.ids import new_blob_id
from callfs.jobs.feed_trimming import FeedTrimmer
from callfs.jobs.purge import candidates, collector, disk_purge, store_purge
from callfs.jobs.purge.quota_purge import QuotaPurge
from callfs.jobs.purge.space_requests import Resource
from callfs.jobs.purge.store_purge import StoreSpace, StoreTools
from callfs.jobs.redundancy.rebalancing import excess_bytes
from callfs.metadata.commands import AbandonBlobs, SetDirectory, SettleClaim
from callfs.metadata.feed import CHANGES
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import Shortfall
from callfs.metadata.storage.topology import NodeReport, Topology
from callfs.model import HISTORY_ID, BlobRef, LocalPlacement
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.content.executor import layout_of
from callfs.storage.content.new_content import _ordered_nodes
from callfs.storage.placement.cluster import Cluster, NodeState
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics
from tests.fs.test_history_usage import HistoryCase
from tests.metadata.postgres.binding import PostgresBinding
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, BOB, NODE, SECOND, EngineCase
from tests.support.nodes import NodesCase

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
FILE = 64 * KIB
ROW = 2048


class Disk:
    """A disk of a given size that holds only the blobs of a backend."""

    min_free_bytes, cached_bytes = MIB, 0

    def __init__(self, backend):
        self.backend = backend
        self.size, self.low, self.has_backup = GIB, 2 * MIB, False

    async def leave(self, free_bytes):
        self.size += free_bytes - (await self.measure())[0]

    async def measure(self):
        return self.size - sum(blob.size for blob in await self.backend.list_blobs()), 0

    def shared_bytes(self, files):
        return succeed([0] * len(files))

    def low_bytes(self):
        return succeed(self.low)

    def total_bytes(self):
        return succeed(self.size)

    def is_holding(self):
        return succeed(self.has_backup)


class PurgeCase(HistoryCase):
    """Ten files are in the history. The wall clock moves only if a test advances it."""

    is_purgeable = True

    async def setUp(self):
        await super().setUp()
        self.addCleanup(task.deferLater, reactor, 0)
        for number in range(10):
            await self.discard(f"/{number}")
        self.context = replace(self.filesystem.context, clock=reactor, metrics=Metrics())
        self.disk, self.space = Disk(self.backend), StoreSpace(GIB, 0, MIB, MIB)
        trimmer = FeedTrimmer(self.store, 1000, GIB, self.now, reactor, Metrics())
        tools = StoreTools(measure=self.measure_store, vacuum=lambda: succeed(None), trim_feed=trimmer.trim)
        self.patch(PeriodicJob, "should_stop", lambda job: False)  # the tests run the job themselves
        self.purge = unguarded.early_purge(self.context, self.filesystem.users, self.disk, tools)
        self.requests = unguarded.space_requests(self.purge.handle, reactor, 60)

    async def discard(self, path, size=FILE):
        await self.write(path, size)
        await self.remove(path)

    async def items(self):
        return len(await self.store.list_children(HISTORY_ID))

    async def measure_store(self):
        return self.space._replace(reusable=self.space.reusable + ROW * max(0, 10 - await self.items()))

    async def ask(self, resource, size=0):
        async for _ in self.requests.attempts(resource, size):
            return True
        return False

    async def delay_garbage(self, size):
        blob_id = new_blob_id(self.now(), self.context.token_bytes)
        stored = await self.backend.store(blob_id, bytes(size))
        blob = BlobRef(blob_id, size, stored.sha256, LocalPlacement(NODE))
        await self.store.apply(AbandonBlobs(at=self.now(), blobs=(blob,), not_before_at=self.now() + SECOND))
        return blob_id

    def record_commands(self):
        commands, apply = [], self.store.apply
        self.patch(self.store, "apply", lambda command: commands.append(command) or apply(command))
        return commands


class TestCount(PurgeCase):
    async def test_only_the_newest_items_are_read_again(self):
        self.patch(candidates, "_PAGE_SIZE", 1)
        found, passed = candidates.Candidates(self.context, "disk", lambda inode: 1), self.store.steps.passed
        await self.advance(5)
        await self.discard("/new")
        await found.count()
        before = passed["list_children"]
        await found.count()
        assert (found.weight, passed["list_children"] - before) == (11, 2)


class TestStore(PurgeCase):
    async def test_the_margin_is_pursued_only_if_it_can_be_reached(self):
        self.space = StoreSpace(10 * MIB, 0, 20 * MIB, MIB)
        await self.purge._run()
        assert await self.items() == 10
        self.space = self.space._replace(free=20 * MIB - 3 * ROW)
        await self.purge._run()
        assert await self.items() == 7

    async def test_a_backup_of_the_shared_disk_pauses_the_purge(self):
        self.space, self.disk.has_backup = StoreSpace(MIB // 2 - ROW, 0, MIB, 1, is_shared=True), True
        await self.purge._run()
        assert await self.items() == 10

    async def test_running_downloads_keep_their_delay(self):
        blob_id, commands = await self.delay_garbage(FILE), self.record_commands()
        self.space = StoreSpace(0, MIB - ROW, 0, MIB)
        assert await self.ask(Resource.METADATA)
        assert await self.items() == 9
        delays = {each.garbage_not_before_at for each in commands if hasattr(each, "garbage_not_before_at")}
        assert delays == {self.context.garbage_not_before(self.now())}
        assert blob_id in await self.blob_ids()

    async def test_a_raft_log_gains_only_from_blobs_on_its_disk(self):
        self.space = StoreSpace(0, 0, 0, MIB, has_log=True)
        assert not await self.ask(Resource.METADATA)
        assert await self.items() == 10
        self.space = StoreSpace(0, GIB, 0, MIB, is_shared=True, has_log=True)
        await self.disk.leave(MIB - FILE)
        await self.ask(Resource.METADATA)
        assert await self.items() == 9

    async def test_the_feed_is_trimmed_up_to_the_usage_cursor(self):
        self.patch(store_purge, "_KEPT_FEED_ENTRIES", 1)
        await self.usage.start_recount()
        position = int((await CHANGES.read_last(self.store)).name)
        for name in "abc":
            await self.write(f"/{name}", 1)
        self.space = StoreSpace(0, MIB - ROW, 0, MIB)
        assert await self.ask(Resource.METADATA)
        assert int((await CHANGES.read_page(self.store))[0].name) == position

    async def test_link_commands_are_repeated(self):
        results = iter([fail(InsufficientStorage("full")), succeed("link")])
        apply = self.requests.retrying(lambda command: next(results))
        assert await apply(SettleClaim(at=0, token_hash=b"x", claim_id="1", used=True)) == "link"


class TestWithoutHistory(PostgresBinding, EngineCase):
    """Only replaced blobs can give way."""

    async def open_store(self, _name):
        return await super().open_store()

    async def test_replaced_blobs_are_reclaimable_and_go_only_for_a_write_that_then_fits(self):
        self.addCleanup(task.deferLater, reactor, 0)
        self.patch(PeriodicJob, "should_stop", lambda job: False)
        self.patch(collector, "_MIN_COUNTED_ROWS", 1)
        versions = [(await self.put("/f", bytes(FILE))).inode.blob.id for _ in range(4)]
        disk, context = Disk(self.backend), replace(self.filesystem.context, clock=reactor, metrics=Metrics())
        purge = unguarded.early_purge(
            context, self.filesystem.users, disk, StoreTools(measure=None, vacuum=None, trim_feed=None)
        )
        await disk.leave(MIB)
        await purge._run()
        assert purge.reclaimable_bytes == 3 * FILE
        self.requests = unguarded.space_requests(purge.handle, reactor, 60)
        assert await self.requests.ways_to_reserve(2 * FILE) == (Reservation.IN_STEPS,)
        assert not await PurgeCase.ask(self, Resource.DISK, 4 * FILE)
        assert set(await self.blob_ids()) == set(versions)
        assert await PurgeCase.ask(self, Resource.DISK, 2 * FILE)
        assert set(await self.blob_ids()) == set(versions[2:])
        await self.put("/tree/f", bytes(FILE))
        await self.filesystem.session(ADMIN).remove("/tree", recursive=True)
        await disk.leave(MIB)
        assert await PurgeCase.ask(self, Resource.DISK, FILE)
        assert set(await self.blob_ids()) == set(versions[2:])


class TestDisk(PurgeCase):
    async def test_delayed_garbage_counts_towards_the_margin(self):
        blob_id = await self.delay_garbage(2 * FILE)
        await self.disk.leave(2 * MIB - 3 * FILE)
        for _ in range(2):
            await self.purge._run()
            assert await self.items() == 9
        assert blob_id in await self.blob_ids()

    async def test_delayed_garbage_goes_only_for_a_write_that_then_fits(self):
        blob_id = await self.delay_garbage(FILE)
        await self.disk.leave(MIB)
        assert not await self.ask(Resource.DISK, MIB)
        assert await self.requests.ways_to_reserve(11 * FILE) == (Reservation.IN_STEPS,)
        assert blob_id in await self.blob_ids()
        assert await self.ask(Resource.DISK, FILE)
        assert await self.items() == 10

    async def test_an_upload_whose_space_another_takes_first_is_not_refused(self):
        await self.disk.leave(MIB + FILE)  # the history has not been counted yet
        reclaimer = replace(NO_RECLAIMER, ways_to_reserve=self.requests.ways_to_reserve)
        full, tried = FreeSpace(".", 1 << 62, reclaimer), []

        async def create(reservation):
            full.reserve_declared(FILE, reservation)
            tried.append(reservation)

        await full.admit(FILE, create)
        assert tried == [Reservation.IN_STEPS]

    async def test_nothing_is_purged_if_writes_would_still_be_refused(self):
        await self.disk.leave(0)
        await self.purge._run()
        assert await self.items() == 10

    async def test_the_largest_holder_gives_way_first(self):
        async def held_by(user):
            return [each.owner for each in await self.store.list_children(HISTORY_ID)].count(user)

        await self.advance(5)
        for _ in range(6):
            await self.put("/job", bytes(8 * FILE), BOB)
            await self.filesystem.session(BOB).remove("/job")
        await self.disk.leave(MIB)
        assert await self.ask(Resource.DISK, 32 * FILE)
        assert (await held_by("alice"), await held_by("bob")) == (10, 2)
        assert await self.ask(Resource.DISK, 58 * FILE)
        assert await self.items() == 0

    async def test_refusals_apply_no_commands(self):
        await self.disk.leave(0)
        assert not await self.ask(Resource.DISK)
        commands = self.record_commands()
        assert not await self.ask(Resource.DISK)
        assert commands == []

    async def test_an_old_interruption_causes_no_pause(self):
        self.patch(disk_purge, "FIRST_STEP_BYTES", FILE)
        self.patch(disk_purge, "SETTLE_SECONDS", 0)
        await self.disk.leave(MIB)
        self.store.steps.fail("DropGarbage", MetadataUnavailable("the store is down"))
        await self.refused(ServiceUnavailable, self.ask(Resource.DISK, 2 * FILE))
        await self.disk.leave(MIB)  # another program takes the space
        assert await self.ask(Resource.DISK, FILE)

    def test_a_write_gives_up_before_its_sender(self):
        requests = unguarded.space_requests(lambda request: Deferred(), self.clock, 10)
        waiting = Deferred.fromCoroutine(requests.free_inline_space())
        self.clock.advance(5)
        assert self.successResultOf(waiting) is False


class TestCluster(NodesCase):
    """A foreign file has filled the first of three disks."""

    is_new_store = True

    async def fill_and_purge(self, others_free=GIB, **policy):
        """Run the background purge, and return the layouts of the six items in the history that remain."""
        self.addCleanup(task.deferLater, reactor, 0)
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(3600, purgeable=True))
        )
        await self.set_policy(**policy)
        for number in range(6):
            await self.put_at(NODE, f"/{number}", bytes(FILE), declared_size=FILE)
            await self.filesystem.session(ALICE).remove(f"/{number}")
        await self.heartbeat(report=NodeReport(others_free, GIB))
        self.disk = Disk(self.backend)
        await self.disk.leave(2 * MIB - 2 * FILE)
        self.patch(PeriodicJob, "should_stop", lambda job: False)
        tools = StoreTools(measure=lambda: succeed(None), vacuum=None, trim_feed=None)
        context = self.context_of(clock=reactor, metrics=Metrics())
        self.purge = unguarded.early_purge(context, self.filesystem.users, self.disk, tools)
        await self.purge._run()
        return await self.layouts()

    async def layouts(self):
        return [layout_of(item).intact for item in await self.store.list_children(HISTORY_ID)]

    async def test_copies_move_instead(self):
        layouts = await self.fill_and_purge()
        assert ([len(each) for each in layouts], sum(NODE in each for each in layouts)) == ([2] * 6, 4)
        async for _ in unguarded.space_requests(self.purge.handle, reactor, 60).attempts(Resource.DISK, MIB + FILE):
            break
        assert sorted(NODE in each for each in await self.layouts()) == [False] * 3 + [True] * 3

    async def test_shards_that_cannot_move_stay_while_writes_can_go_elsewhere(self):
        assert await self.fill_and_purge(shards="4+2", shards_from=1) == [dict.fromkeys(self.nodes, 2)] * 6
        assert self.purge.reclaimable_bytes == 0

    async def test_history_gives_way_if_all_nodes_are_full(self):
        assert len(await self.fill_and_purge(others_free=MIB)) == 4


class TestQuota(PurgeCase):
    """Alice's write lacks room for three files."""

    async def record(self, user):
        return None

    def make_room(self, amount=3, has_content=True):
        shortfall = Shortfall("alice", False, "files", amount, has_content)
        return QuotaPurge(self.context, self, lambda: False).make_room(shortfall)

    async def test_history_goes_only_for_a_complete_write_that_then_fits(self):
        assert await self.make_room(has_content=False)
        assert not await self.make_room(11)
        assert await self.items() == 10
        assert await self.make_room()
        assert await self.items() == 7

    async def test_a_rewind_stops_the_purge(self):
        self.context = replace(self.context, is_rewound=lambda: succeed(True))
        assert not await self.make_room()
        assert await self.items() == 10

    async def test_expired_items_go_first(self):
        await self.filesystem.session(ALICE).create_directory("/brief")
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path="/brief", history=HistoryPolicy(1))
        )
        await self.advance(1)
        await self.discard("/brief/f")
        await self.advance(2)
        assert await self.make_room(1)
        assert await self.items() == 10


class TestSmallWrites(HistoryCase):
    """The store has no space for inline content."""

    def make_filesystem(self, backend="localfs"):
        self.asked = 0
        return super().make_filesystem(
            backends={backend: self.backend},
            settings=EngineSettings(instance_id=NODE, inline_max_size=16, default_backend=backend),
            has_inline_space=lambda: False,
            free_inline_space=self.free_inline_space,
        )

    def free_inline_space(self):
        self.asked += 1
        return succeed(True)

    async def test_only_writes_that_can_be_inline_ask(self):
        await self.put("/large", bytes(17))
        await self.put("/large", b"replaces a blob")
        await self.refused(PermissionDenied, self.put("/large", b"x", BOB))
        assert self.asked == 0
        self.backend.steps.fail("stage", InsufficientStorage("full"))
        await self.write("/small", 16)
        assert self.asked == 1

    async def test_a_write_to_a_bucket_does_not_ask(self):
        self.filesystem = self.make_filesystem("s3")
        await self.put("/small", b"x")
        assert self.asked == 0


@pytest.mark.parametrize(
    ("purge_below_bytes", "volume", "of_disk", "of_store"),
    [
        (None, 100 * GIB, 2 * GIB, 2 * GIB),
        (None, 2000 * MIB, GIB + 200 * MIB, 200 * MIB),
        (5 * GIB, GIB, 5 * GIB, 5 * GIB),
    ],
)
def test_default_margins_fit_their_volume(purge_below_bytes, volume, of_disk, of_store):
    server = ServerConfig(purge_below_bytes=purge_below_bytes)
    assert (disk_low_bytes(server, volume), store_low_bytes(server, volume)) == (of_disk, of_store)


def test_free_space_is_preferred_to_history():
    reports = {"a": NodeReport(0, 100 * GIB, reclaimable_bytes=90 * GIB), "b": NodeReport(50 * GIB, 50 * GIB)}
    nodes = {name: NodeState(id=name, report=report) for name, report in reports.items()}
    cluster = Cluster(nodes=nodes, topology=Topology(zones={"a": "", "b": ""}))
    assert cluster.receivers(GIB) == ["a", "b"]
    assert {cluster.ranked(nodes, slot)[0] for slot in range(20)} == {"b"}
    assert _ordered_nodes(cluster, "/f", ["a"], GIB, ()) == (["b", "a"], 2)
    assert excess_bytes(cluster)["a"] > 0
