"""Records of moves and purges take bounded space, and a rollback that needed the dropped ones says so."""

from twisted.internet import reactor
from twisted.internet.defer import succeed

from callfs.errors import Conflict, HistoryProtected
from callfs.fs.history.timeline import UNKNOWN_CHANGES
from callfs.jobs.purge import store_purge, trace_purge
from callfs.jobs.purge.collector import purge_expired
from callfs.jobs.purge.space_requests import Resource
from callfs.jobs.purge.store_purge import StoreSpace, StoreTools
from callfs.metadata.commands import AttributeChanges, Purge, PurgeReason
from callfs.metadata.history.items import MAX_ANCESTORS
from callfs.metadata.history.traces import TRACE_ENDS, TRACES
from callfs.model import Level
from callfs.runtime.periodic_job import PeriodicJob
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, BOB

GIB = 1 << 30
LIMIT = 5000
FLOOD = 40


class TraceCase(AllowanceCase):
    """Bob has deleted one file and renamed two, before Dave does anything."""

    async def setUp(self):
        await super().setUp()
        self.patch(PeriodicJob, "should_stop", lambda job: False)  # the tests run the job themselves
        self.patch(trace_purge, "_PAGE_SIZE", 7)
        self.patch(trace_purge, "_IDLE_PER_BUSY_SECOND", 0)
        self.capacity, self.is_shared = GIB, False
        tools = StoreTools(measure=self.measure, vacuum=lambda: succeed(None), trim_feed=lambda *_: succeed(None))
        self.job = unguarded.early_purge(self.context, self.filesystem.users, None, tools)
        for path in ("/bob/deleted", "/bob/a", "/bob/b", "/shared/other/f"):
            await self.write(path, 1, BOB)
        await self.write("/dave/0", 1, DAVE)
        self.before = await self.moment()
        await self.remove("/bob/deleted", BOB)
        for name in "ab":
            await self.move(f"/bob/{name}", f"/bob/{name}2", BOB)

    async def measure(self):
        if self.capacity is None:
            return None
        room = self.capacity - await self.trace_bytes()
        return StoreSpace(0, GIB + room, GIB, GIB, is_shared=self.is_shared)

    async def trace_bytes(self):
        return sum([len(each.data) async for each in TRACES.read_all(self.store)])

    async def moment(self):
        await self.advance(1)
        at = self.now()
        await self.advance(1)
        return at

    async def flood(self, directory="/dave"):
        for number in range(FLOOD):
            await self.move(f"{directory}/{number}", f"{directory}/{number + 1}", DAVE)
            await self.advance(1)

    async def problems(self, path, to, principal=ADMIN):
        page = await self.filesystem.history.rollback(principal, path, to, renames=True)
        assert page.cursor is None
        return [*page.warnings, *(f"{step.path}: {step.problem}" for step in page.steps if step.problem)]

    async def check_only_dave_lost(self):
        assert await self.trash() == ["/bob/deleted"]
        assert len(await TRACES.read_page(self.store)) == len(await TRACE_ENDS.read_page(self.store)) < FLOOD
        assert await self.problems("/bob", self.before, BOB) == []
        assert await self.store.get("/bob/a") is not None
        assert await self.problems("/shared/other", self.before, BOB) == []


class TestLimit(TraceCase):
    async def limit(self):
        self.patch(trace_purge, "MAX_USER_BYTES", LIMIT)
        await self.job._run()

    async def test_the_limit_allows_renaming_and_undoing_100000_photos(self):
        await self.write(path := "/dave/Pictures/2026/Summer holidays/IMG_20260812_101500.jpg", 1, DAVE)
        await self.move(path, f"{path}.locked", DAVE)
        await self.move(f"{path}.locked", path, DAVE)
        both = await TRACES.read_page(self.store, "/dave/")
        assert 100_000 * sum(map(trace_purge._weight, both)) < trace_purge.MAX_USER_BYTES

    async def test_a_rename_loop_costs_only_its_own_oldest_records(self):
        await self.flood()
        recent = await self.moment()
        await self.move(f"/dave/{FLOOD}", "/dave/last", DAVE)
        await self.limit()
        assert await self.trace_bytes() < 2 * LIMIT
        await self.check_only_dave_lost()
        assert await self.problems("/dave", recent, DAVE) == []
        assert await self.store.get(f"/dave/{FLOOD}") is not None
        await self.move("/dave", "/renamed", ADMIN)
        assert await self.problems("/renamed", self.before, DAVE) == [f"/renamed: {UNKNOWN_CHANGES}"]

    async def test_permanent_deletions_in_ever_new_directories_are_bounded(self):
        await self.filesystem.grants.change(ALICE, "/shared", {"user:dave": Level.MANAGE})
        session = self.filesystem.session(DAVE)
        for _ in range(2):
            for number in range(FLOOD):
                await self.write(f"/shared/secret-{number}/f", 1, DAVE)
                during = await self.moment()
                await session.remove(f"/shared/secret-{number}/f", permanent=True)
                await session.remove(f"/shared/secret-{number}", permanent=True)
            await self.limit()
            assert await self.trace_bytes() < 2 * LIMIT
        await self.check_only_dave_lost()
        assert await self.problems("/shared", self.before, BOB) == []  # all of it is newer
        problems = await self.problems("/shared", during - 40_000_000, BOB)
        assert f"/shared: {UNKNOWN_CHANGES}" in problems
        assert "secret" not in str(problems)

    async def test_a_private_directory_is_not_named(self):
        await self.write("/shared/open/secret/0", 1, DAVE)
        await self.filesystem.session(DAVE).set_attributes("/shared/open", AttributeChanges(mode=0o700))
        before = await self.moment()
        await self.flood("/shared/open/secret")
        await self.limit()
        assert f"/shared/open/secret: {UNKNOWN_CHANGES}" in await self.problems("/shared", before, DAVE)
        problems = await self.problems("/shared", before, BOB)
        assert problems
        assert "secret" not in str(problems)

    async def test_a_path_whose_entry_was_swapped_is_reported(self):
        for path in ("/shared/0", "/shared/first/f", "/shared/second/g"):
            await self.write(path, 1, DAVE)
        before = await self.moment()
        await self.move("/shared/first", "/shared/third", DAVE)
        await self.move("/shared/second", "/shared/first", DAVE)
        await self.flood("/shared")
        await self.limit()
        assert await self.problems("/shared/first", before, ALICE) == [f"/shared/first: {UNKNOWN_CHANGES}"]
        assert await self.problems("/shared/first", await self.moment(), ALICE) == []
        await self.check_only_dave_lost()

    async def test_a_very_deep_directory_is_reported(self):
        deep = "/dave" + "/d" * MAX_ANCESTORS
        await self.write(f"{deep}/0", 1, DAVE)
        before = await self.moment()
        await self.flood(deep)
        await self.limit()
        assert await self.problems(deep, before, DAVE) == [f"{deep}: {UNKNOWN_CHANGES}"]

    async def test_few_records_cost_one_query(self):
        queries, records = [], self.store.records
        self.patch(self.store, "records", lambda *args: queries.append(args) or records(*args))
        await self.job._traces.keep_limit()
        assert len(queries) == 1

    async def test_a_summary_expires_with_the_last_of_its_records(self):
        await self.flood()
        await self.limit()
        await self.advance(30 * DAY - FLOOD // 2)
        assert f"/dave: {UNKNOWN_CHANGES}" in await self.problems("/dave", self.before, DAVE)
        await self.advance(FLOOD)
        while await purge_expired(self.context, lambda: False):
            pass
        assert await TRACES.read_page(self.store) == await TRACE_ENDS.read_page(self.store) == []


class TestMergedPurges(TraceCase):
    async def lose_newest(self, path, shortage="disk"):
        """Delete a file twice, purge the second version early, and return the first."""
        await self.discard(path, path, size=1)
        newest, older = (await self.filesystem.history.list(DAVE, path)).items
        at, reason = self.now(), PurgeReason.EARLY
        await self.store.apply(
            Purge(at=at, paths=(newest.hidden_path,), garbage_not_before_at=at, reason=reason, shortage=shortage)
        )
        return older.version

    async def merge(self):
        await self.flood()
        self.patch(trace_purge, "MAX_USER_BYTES", LIMIT)
        await self.job._run()

    async def losses(self, path, principal=DAVE, recursive=True):
        return [item.path for _, item in (await self.filesystem.history.losses(principal, path, recursive))[0]]

    async def check_needs_version(self, path, version):
        error = await self.refused(Conflict, self.filesystem.history.restore(DAVE, path))
        assert "may have been purged" in error.message
        assert version in error.message
        await self.filesystem.history.restore(DAVE, path, version)

    async def test_an_older_version_is_restored_only_on_request(self):
        version = await self.lose_newest("/dave/f")
        await self.merge()
        await self.move("/dave", "/renamed", ADMIN)
        await self.check_needs_version("/renamed/f", version)

    async def test_a_directory_that_is_gone_is_covered_by_its_parent(self):
        version = await self.lose_newest("/dave/gone/f")
        await self.filesystem.session(DAVE).remove("/dave/gone", permanent=True)
        await self.merge()
        await self.filesystem.session(DAVE).create_directory("/dave/gone")
        await self.check_needs_version("/dave/gone/f", version)

    async def test_a_purge_without_a_name_counts_too(self):
        await self.check_needs_version("/dave/f", await self.lose_newest("/dave/f", "metadata"))

    async def test_the_listing_shows_them_to_those_concerned(self):
        await self.lose_newest("/dave/f")
        await self.merge()
        assert await self.losses("/") == await self.losses("/dave") == ["/dave/?"]
        assert await self.losses("/dave/f", recursive=False) == ["/dave/?"]
        assert await self.losses("/", BOB) == await self.losses("/dave/f", BOB) == []

    async def test_later_items_and_other_directories_are_restored(self):
        await self.discard("/dave/sub/f", size=1)
        await self.lose_newest("/dave/f")
        await self.merge()
        await self.discard("/dave/f", size=1)
        for path in ("/dave/f", "/dave/sub/f"):
            await self.filesystem.history.restore(DAVE, path)

    async def test_merged_moves_are_no_loss(self):
        await self.discard("/dave/f", size=1)
        await self.merge()
        assert await self.losses("/") == []
        await self.filesystem.history.restore(DAVE, "/dave/f")


class TestMovesOfPersons(TraceCase):
    async def test_a_full_store_refuses_a_write_and_keeps_them(self):
        self.patch(trace_purge, "_MIN_USER_BYTES", LIMIT)
        await self.flood()
        self.capacity = await self.trace_bytes() // 3
        await self.job._run()
        attempts = unguarded.space_requests(self.job.handle, reactor, 60).attempts(Resource.METADATA)
        await self.refused(HistoryProtected, anext(attempts))
        assert await self.problems("/dave", self.before, DAVE) == []


class TestFullStore(TraceCase):
    is_purgeable = True

    async def setUp(self):
        await super().setUp()
        self.patch(trace_purge, "_MIN_USER_BYTES", LIMIT)
        await self.flood()
        self.capacity = await self.trace_bytes() // 3

    async def ask(self, resource=Resource.METADATA):
        async for _ in unguarded.space_requests(self.job.handle, reactor, 60).attempts(resource, 0):
            return True
        return False

    async def check_freed(self):
        await self.check_only_dave_lost()
        assert await self.problems("/dave", self.before, DAVE) == [f"/dave: {UNKNOWN_CHANGES}"]

    async def test_a_refused_write_takes_records_before_items(self):
        assert await self.ask()
        assert await self.trace_bytes() <= self.capacity
        await self.check_freed()

    async def test_the_margin_takes_records_before_items(self):
        await self.job._run()
        assert await self.trace_bytes() <= self.capacity
        await self.check_freed()

    async def test_a_small_file_takes_records_before_items(self):
        self.is_shared = True
        assert await self.ask(Resource.INLINE)
        await self.check_freed()

    async def test_a_store_that_cannot_be_measured_takes_records_before_items(self):
        self.capacity = None
        self.patch(store_purge, "_BLIND_STEPS", (LIMIT,))
        assert await self.ask()
        await self.check_freed()

    async def test_a_margin_that_is_out_of_reach_takes_nothing(self):
        self.capacity, size = -GIB // 2, await self.trace_bytes()
        await self.job._run()
        assert await self.trace_bytes() == size

    async def count_slowly(self):
        """Make a count that seems to have been slow and long ago. Return a list that grows with each later page."""
        traces, pages = self.job._traces, []
        self.patch(trace_purge, "_QUICK_SECONDS", 0)
        await traces.keep_limit()
        traces._counted_seconds -= DAY
        count_page = traces._count_page
        self.patch(traces, "_count_page", lambda: pages.append(None) or count_page())
        return pages

    async def test_a_write_waits_only_for_the_space_that_it_needs(self):
        pages, size = await self.count_slowly(), await self.trace_bytes()
        self.capacity = size - 1
        assert await self.ask()
        assert (pages, size * 3 // 4 < await self.trace_bytes() < size) == ([], True)
        self.capacity = GIB
        await self.job._run()
        assert await self.trace_bytes() < size * 2 // 3
        await self.check_freed()

    async def test_a_small_file_that_cannot_fit_repeats_no_count(self):
        pages, self.is_shared, self.capacity = await self.count_slowly(), True, -GIB // 2
        assert not await self.ask(Resource.INLINE)
        assert pages == []

    async def test_an_old_count_costs_no_items(self):
        await self.count_slowly()
        await self.write("/shared/0", 1, ALICE)
        for number in range(FLOOD):
            await self.move(f"/shared/{number}", f"/shared/{number + 1}", ALICE)
            await self.advance(1)
        self.capacity = await self.trace_bytes() // 3
        assert await self.ask()
        assert await self.trace_bytes() <= self.capacity
        assert await self.trash() == ["/bob/deleted"]

    async def test_records_that_cannot_be_merged_do_not_keep_a_write_waiting(self):
        await self.filesystem.history.purge(ADMIN, "/", recursive=True)
        for number in range(FLOOD):
            await self.write(f"/dave/d{number}/a", 1, DAVE)
            await self.move(f"/dave/d{number}/a", f"/dave/d{number}/b", DAVE)
        self.capacity = None
        assert await self.ask()  # this merges the renames in one directory
        assert [await self.ask() for _ in range(5)] == [False] * 5
