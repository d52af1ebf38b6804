"""Waiting for the change feed, its bounds and its trimming, on a fake clock."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed

from callfs.errors import CursorExpired, MetadataUnavailable
from callfs.fs.changes import feed as feed_module
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.changes.tail import POLL_SECONDS
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.types import MoveRequest
from callfs.jobs.feed_trimming import MAX_AGE_SECONDS, FeedTrimmer
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.feed import CHANGES
from callfs.telemetry.metrics import Metrics
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase
from tests.support.feed import CountingStore


class FeedCase(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.counted = CountingStore(self.store.inner)
        self.feed = ChangeFeed(self.counted, self.clock)
        self.start = await self.feed.present(ALICE, "/")

    def poll(self, path, seconds=60, cursor=None):
        return Deferred.fromCoroutine(self.feed.poll(lambda: succeed(ALICE), path, cursor or self.start, seconds))

    async def paths(self, cursor):
        return [each.path for each in (await self.feed.read(ADMIN, "/", cursor)).events]

    async def trim(self, max_entries=100, max_bytes=10**9):
        trimmer = FeedTrimmer(self.counted, max_entries, max_bytes, self.now, self.clock, Metrics())
        trimmer.startService()
        await self.idle()
        await trimmer.stopService()


class TestWaiting(FeedCase):
    async def test_idle_readers_cost_no_queries_and_still_advance(self):
        polls = [self.poll(f"/quiet/{number}") for number in range(200)]
        await self.idle()
        await self.put("/quiet/7x")
        await self.put("/quiet/7")
        self.counted.calls.clear()
        await self.clock.advance_stepwise(POLL_SECONDS)
        assert [each.path for each in (await polls.pop(7)).events] == ["/quiet/7"]
        assert self.counted.calls["records"] == 2
        assert not any(each.called for each in polls)
        await self.trim(max_entries=1)
        await self.advance(60)
        latest = await latest_cursor(self.counted)
        assert {(len(page.events), page.cursor) for page in [await each for each in polls]} == {(0, latest)}

    async def test_many_readers_of_one_path(self):
        polls = [self.poll("/") for _ in range(120)]
        await self.idle()
        await self.put("/a")
        await self.clock.advance_stepwise(POLL_SECONDS)
        assert {(await each).events[0].path for each in polls} == {"/a"}

    async def test_a_reader_below_a_deleted_directory_is_woken(self):
        await self.put("/a/b/c")
        poll = self.poll("/a/b/c", cursor=await latest_cursor(self.counted))
        await self.idle()
        await self.filesystem.session(ALICE).remove("/a", recursive=True)
        await self.advance(POLL_SECONDS)
        assert [(each.kind, each.path) for each in (await poll).events] == [("rescan", "/a/b/c")]

    async def test_a_reader_that_the_tail_overtook_misses_nothing(self):
        other = self.poll("/other")
        await self.idle()
        gate = self.counted.hold_next_result()
        late = self.poll("/a")
        await self.put("/a")
        await self.advance(POLL_SECONDS)
        gate.callback(None)
        await self.advance(60)
        assert [each.path for each in (await late).events] == ["/a"]
        await other

    async def test_polling_ends_with_the_last_reader(self):
        poll = self.poll("/")
        await self.idle()
        poll.cancel()
        with pytest.raises(CancelledError):
            await poll
        await self.advance(POLL_SECONDS)
        assert self.clock.getDelayedCalls() == []

    async def test_an_outage_ends_the_wait(self):
        poll = self.poll("/")
        await self.idle()
        self.counted.error = MetadataUnavailable("down")
        await self.advance(POLL_SECONDS)
        with pytest.raises(MetadataUnavailable):
            await poll


class TestReading(FeedCase):
    async def test_work_is_bounded(self):
        self.patch_limit("MAX_EXAMINED", 4)
        self.patch_limit("BATCH_ENTRIES", 2)
        for number in range(5):
            await self.put(f"/{number}")
        first = await self.feed.poll(lambda: succeed(ALICE), "/4", self.start, 60)
        assert (first.events, first.cursor.position, first.more) == ([], 4, True)
        assert len((await self.feed.read(ALICE, "/4", first.cursor)).events) == 1

    async def test_permission_lookups_are_bounded(self):
        self.patch_limit("MAX_LOOKUPS", 3)
        for number in range(5):
            await self.put(f"/{number}/file")
        page = await self.feed.read(BOB, "/", self.start)
        assert (page.events[-1].path, page.more) == ("/1/file", True)

    def patch_limit(self, name, value):
        self.addCleanup(setattr, feed_module, name, getattr(feed_module, name))
        setattr(feed_module, name, value)

    async def test_opening_an_inner_directory_does_not_reveal_the_outer_one(self):
        async def move(source, destination, mode):
            request = MoveRequest(source=source, destination=destination, attributes=AttributeChanges(mode=mode))
            await self.filesystem.session(ALICE).move(request)

        await self.put("/outer/secret-name/inner/old")
        for path in ("/outer", "/outer/secret-name/inner"):
            await move(path, path, 0o700)
        cursor = await latest_cursor(self.counted)
        await self.put("/outer/secret-name/inner/draft")
        await move("/outer/secret-name/inner", "/public", 0o755)
        await move("/outer", "/renamed", None)
        assert [each.path for each in (await self.feed.read(BOB, "/", cursor)).events] == ["/public", "/renamed"]

    async def test_an_anchor_that_moves_during_the_check(self):
        """A readable directory that takes the anchor's path must not stand in for it."""
        await self.put("/vault/old")
        await self.filesystem.session(ALICE).move(
            MoveRequest(source="/vault", destination="/vault", attributes=AttributeChanges(mode=0o700))
        )
        cursor = await latest_cursor(self.counted)
        await self.put("/vault/secret")
        await self.filesystem.session(ALICE).move(MoveRequest(source="/vault", destination="/first"))
        gate = self.counted.hold_next_result("get_by_id")
        reading = Deferred.fromCoroutine(self.feed.read(BOB, "/", cursor))
        await self.idle()
        await self.filesystem.session(ALICE).move(MoveRequest(source="/first", destination="/moved"))
        await self.put("/first/public")
        gate.callback(None)
        assert "/vault/secret" not in [each.path for each in (await reading).events]


class TestTrimming(FeedCase):
    async def test_by_length(self):
        await self.put("/" + "/".join("d" * 1500))
        cursors = []
        for name in "abc":
            await self.put(f"/{name}")
            cursors.append(await latest_cursor(self.counted))
        await self.trim(max_entries=2)
        assert self.counted.calls["apply"] == 3
        assert await self.paths(cursors[1]) == ["/c"]
        for cursor in (self.start, cursors[0]):
            with pytest.raises(CursorExpired):
                await self.paths(cursor)

    async def test_by_size(self):
        """Large entries count in full, although the oldest and the newest entries are small."""
        for path in ["/a"] * 40 + ["/" + "x" * 250] * 40 + ["/a"] * 40:
            await self.put(path)
        await self.trim(max_entries=1000, max_bytes=100_000)
        assert len(await CHANGES.read_page(self.counted)) == 120
        await self.trim(max_entries=1000, max_bytes=20_000)
        assert 16_000 < sum(len(each.data) for each in await CHANGES.read_page(self.counted)) < 24_000
        await self.trim(max_bytes=1)
        assert [int(each.name) for each in await CHANGES.read_page(self.counted)] == [120]

    async def test_by_age(self):
        """The cursor of a reader who has missed nothing old stays valid, however old its own entry is."""
        await self.put("/a")
        await self.put("/b")
        cursor = await latest_cursor(self.counted)
        await self.advance(MAX_AGE_SECONDS - 1)
        await self.trim()
        assert await self.paths(self.start) == ["/a", "/b"]
        await self.advance(2)
        await self.trim()
        await self.put("/c")
        await self.trim()
        assert len(await CHANGES.read_page(self.counted)) == 2
        assert await self.paths(cursor) == ["/c"]
        assert self.counted.calls["apply"] == 1
