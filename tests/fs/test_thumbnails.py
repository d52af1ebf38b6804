"""The queue, the decoder process and the cache of thumbnails."""

import contextlib
import os
import signal
import sqlite3
from contextlib import closing
from unittest.mock import Mock, patch

import pytest
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import Clock, deferLater
from twisted.python.threadpool import ThreadPool

from callfs.backends.interfaces import ContentReader
from callfs.errors import ServerBusy, ServiceUnavailable, UnsupportedMediaType
from callfs.fs import namespace
from callfs.fs.feed_entries import latest_cursor
from callfs.fs.read import open_by_id
from callfs.fs.thumbnails import decoder, generator, outdated, recent
from callfs.fs.thumbnails.cache import FILE_NAME, MAX_MEMORY_BYTES, Cache
from callfs.fs.thumbnails.recent import RecentThumbnails
from callfs.fs.thumbnails.service import Thumbnails, order_for
from callfs.fs.thumbnails.types import Thumbnail, Variant
from callfs.fs.types import MoveRequest, OpenFile
from callfs.model import NO_PRECONDITIONS, Principal
from callfs.runtime.deferreds import shielded
from callfs.runtime.fair_queue import Queues
from callfs.runtime.requesters import Client
from callfs.runtime.threads import SynchronousRunner, ThreadRunner
from tests.support.engine import EngineCase, as_write
from tests.support.images import photo, plain

USER = Principal("alice")


class TestGenerator(EngineCase):
    """The service is connected as in a worker, where canceling a call does not reach its handler."""

    async def setUp(self):
        await super().setUp()
        self.opened, self.gate, self.signal = [], None, None
        self.decoder = decoder.Decoder(ThreadRunner(reactor, self.pool), reactor)
        self.cache = cache = Cache(None, 1 << 20, lambda _: 0)
        self.queue_clock = Clock()
        self.patch(generator, "MAX_QUEUED", 3)
        threads = SynchronousRunner(), ThreadPool(0, 1)
        queue = generator.Generator(
            self.open_file,
            [self.decoder],
            cache,
            *threads,
            Queues(self.queue_clock),
            self.filesystem.context.disk_key,
        )
        self.generator = queue
        self.addCleanup(queue.stop)
        self.patch(recent, "MAX_BYTES", 0)
        self.thumbnails = Thumbnails(
            queue, lambda _, handler: lambda request: shielded(handler(request)), RecentThumbnails(reactor)
        )

    async def open_file(self, inode_id):
        if self.gate is not None:
            await shielded(self.gate)
        opened = await open_by_id(self.filesystem.context, inode_id)
        self.opened.append(opened.inode.path)
        reader = ContentReader(await opened.reader.read(0, opened.inode.size))
        opened.reader.close()
        read = reader.read

        def read_and_signal(offset, length):
            if offset and self.signal is not None:
                self.decoder._process.child.send_signal(self.signal)
                self.decoder._process.child.wait()
            return read(offset, length)

        reader.read = read_and_signal
        return OpenFile(opened.inode, reader)

    async def image(self, path, content=None):
        upload = as_write(content or plain(), max_size=1 << 30)
        return (await self.filesystem.session(USER).write(path, *upload)).inode

    def request(self, inode, size=320, client="alice", sub=""):
        return Deferred.fromCoroutine(
            self.thumbnails.get(order_for(inode, Variant(size), Client("user", client, sub)))
        )

    def release(self):
        gate, self.gate = self.gate, None
        gate.callback(None)

    async def test_a_thumbnail_that_may_be_erased_during_its_job_is_not_cached(self):
        erased, other = await self.image("/eve/a"), await self.image("/eve2/a")
        await self.request(other)
        self.gate = Deferred()
        running = self.request(erased)
        await deferLater(reactor, 0)  # the previous job releases its turn
        await self.generator.remove_outdated(self.store, lambda: None)
        self.release()
        await running
        await gatherResults([self.request(erased), self.request(other)])
        assert self.opened == ["/eve2/a", "/eve/a", "/eve/a"]

    async def test_only_thumbnails_of_existing_content_stay(self):
        self.patch(outdated, "_PAGE_SIZE", 2)
        kept, replaced = await self.image("/kept"), await self.image("/replaced")
        await gatherResults([self.request(kept), self.request(replaced)])
        await self.image("/replaced")
        self.cache.put("gone", b"", f"{'1' * 32} {kept.content_id}".encode())
        self.cache.put("unknown", b"")
        await self.generator.remove_outdated(self.store, lambda: None)
        assert self.cache.count(10) == 1
        assert self.cache.get(order_for(kept, Variant(320), Client("user", "alice", "")).key)

    async def cached(self, path):
        """Store a file, and cache a thumbnail that is named by its first path."""
        inode = (await self.put(path)).inode
        self.cache.put(path, b"thumbnail", f"{inode.id} {inode.content_id}".encode())

    async def lookups_of(self, work):
        with patch.object(self.store.inner, "get_by_id", wraps=self.store.inner.get_by_id) as lookup:
            await work(self.store, lambda: None)
        return lookup.call_count

    async def remove(self, path):
        await namespace.remove(self.filesystem.context, USER, path, True, False, NO_PRECONDITIONS, permanent=True)

    async def test_only_the_thumbnails_of_changed_files_are_checked(self):
        for number in range(30):
            await self.cached(f"/app/eve{number}/avatar")
        for path in ("/app/eve/avatar", "/app/eve/leaves/photo", "/incoming/arrives/photo"):
            await self.cached(path)
        assert await self.lookups_of(self.generator.remove_outdated) == 33
        session = self.filesystem.session(USER)
        await session.move(MoveRequest(source="/app/eve/leaves", destination="/app/left"))
        await session.move(MoveRequest(source="/incoming/arrives", destination="/app/eve/arrived"))
        assert await self.lookups_of(self.generator.remove_outdated) == 2
        await self.remove("/app/eve")
        assert await self.lookups_of(self.generator.remove_outdated) == 2
        assert (self.cache.count(100), self.cache.get("/app/eve/leaves/photo")) == (31, b"thumbnail")
        await self.put("/app/left/photo", b"replaced")
        assert await self.lookups_of(self.generator.remove_outdated) == 1
        assert self.cache.count(100) == 30

    async def test_all_thumbnails_are_checked_if_the_feed_has_lost_the_cursor(self):
        for path in ("/eve/avatar", "/bob/avatar"):
            await self.cached(path)
        await self.lookups_of(self.generator.remove_outdated)
        await self.remove("/eve")
        self.cache.mark_changed([], f"{(await latest_cursor(self.store)).position}-{'0' * 16}")
        assert await self.lookups_of(self.generator.remove_outdated) == 2
        assert (self.cache.get("/eve/avatar"), self.cache.get("/bob/avatar")) == (None, b"thumbnail")

    async def test_a_backlog_is_not_left_to_the_next_erasure(self):
        self.patch(outdated, "MAX_BACKLOG", 5)
        await self.lookups_of(self.generator.remove_outdated)
        for number in range(6):
            await self.cached(f"/bob/{number}")
        assert [await self.lookups_of(self.generator.keep_up) for _ in range(2)] == [6, 0]
        await self.cached("/bob/late")
        assert await self.lookups_of(self.generator.keep_up) == 0
        assert await self.lookups_of(self.generator.remove_outdated) == 1

    async def test_order_of_work(self):
        """Identical requests share a job, abandoned jobs are dropped, and large sizes come first."""
        running, shared, abandoned, large = [await self.image(f"/{name}") for name in "abcd"]
        self.gate = Deferred()
        leaving = [self.request(each) for each in (running, shared, abandoned)]
        staying = [self.request(running), self.request(shared), self.request(large, 1600)]
        for request in leaving:
            request.cancel()
            self.failureResultOf(request, CancelledError)
        self.release()
        await gatherResults(staying)
        await self.request(shared)
        assert self.opened == ["/a", "/d", "/b"]

    async def test_clients_are_served_in_turn(self):
        *many, one_more, other = [await self.image(f"/{name}") for name in "abcdez"]
        self.gate = Deferred()
        requests = [self.request(each, 1600, "visitor") for each in many]
        self.failureResultOf(self.request(one_more, 1600, "visitor"), ServerBusy)
        requests.append(self.request(other))
        self.release()
        await gatherResults(requests)
        assert self.opened == ["/a", "/z", "/b", "/c", "/d"]

    async def test_each_user_of_an_application_has_its_own_turns_and_limit(self):
        images = {name: await self.image(f"/{name}") for name in "abcdemy"}
        self.gate = Deferred()
        requests = [self.request(images[name], client="app", sub="eve") for name in "abcd"]
        self.failureResultOf(self.request(images["e"], client="app", sub="eve"), ServerBusy)
        requests += [self.request(images["m"], client="app", sub="bob"), self.request(images["y"], client="app")]
        self.release()
        await gatherResults(requests)
        assert self.opened == ["/a", "/m", "/y", "/b", "/c", "/d"]

    async def test_a_shared_job_starts_in_the_first_turn_of_any_of_its_clients(self):
        images = [await self.image(f"/{name}") for name in "abcd"]
        self.gate = Deferred()
        requests = [*map(self.request, images), self.request(images[-1], client="bob")]
        self.release()
        await gatherResults(requests)
        assert self.opened == ["/a", "/d", "/b", "/c"]

    async def test_one_clients_unavailable_content_does_not_exclude_others(self):
        self.patch(generator, "_MAX_STARTED_PER_CLIENT", 2)
        *remote, local = [await self.image(f"/{name}") for name in "abcz"]
        gate = self.gate = Deferred()
        *stalled, waiting = map(self.request, remote)
        self.queue_clock.pump([0.5] * 42)
        self.failureResultOf(waiting, ServerBusy)
        self.gate = None
        await self.request(local, client="bob")
        gate.callback(None)
        await gatherResults(stalled)

    async def test_unavailable_content_does_not_hold_up_the_queue(self):
        remote, local = await self.image("/remote"), await self.image("/local")
        gate = self.gate = Deferred()
        stalled, healthy = self.request(remote), self.request(local)
        self.gate = None
        self.queue_clock.advance(1)
        await healthy
        self.assertNoResult(stalled)
        gate.callback(None)
        await stalled

    async def test_content_that_replaced_the_checked_one_is_not_used(self):
        checked = await self.image("/a")
        await self.image("/a", plain(color="blue"))
        with pytest.raises(ServiceUnavailable, match="replaced"):
            await self.request(checked)

    async def test_a_kill_is_not_cached(self):
        inode, self.signal = await self.image("/a", photo(size=(1600, 1200))), signal.SIGKILL
        with pytest.raises(ServiceUnavailable, match="decoder failed"):
            await self.request(inode)
        self.signal = None
        assert (await self.request(inode)).content_type == "image/jpeg"

    async def test_a_crash_or_the_time_limit_is_cached_for_a_while(self):
        for number, reason in ((signal.SIGSEGV, "damaged"), (signal.SIGPROF, "too long")):
            inode = await self.image("/a", photo(size=(1600, 1200)))
            for self.signal in (number, None):
                with pytest.raises(UnsupportedMediaType, match=reason):
                    await self.request(inode)
        self.queue_clock.advance(generator.FAILURE_SECONDS)
        assert (await self.request(inode)).content_type == "image/jpeg"

    async def test_a_starved_decoder_is_replaced_by_one_that_competes(self):
        process = self.decoder._process = decoder._Process(yields=True)
        assert os.sched_getscheduler(process.child.pid) == os.SCHED_IDLE
        self.patch(decoder, "STARVED_SECONDS", 0.01)
        process.child.send_signal(signal.SIGSTOP)
        assert (await self.request(await self.image("/a"))).content_type == "image/jpeg"
        assert os.sched_getscheduler(self.decoder._process.child.pid) == os.SCHED_OTHER

    def test_starvation_adds_up_over_an_image_and_excludes_cpu_time(self):
        """Every call takes two seconds, which is less than the limit, and the process reads one byte in it."""
        process, clock = decoder._Process(yields=True), Clock()
        self.addCleanup(process.end)
        self.addCleanup(process.child.kill)

        def bytes_sent(cpu_share):
            sent = []

            def send(data):
                clock.advance(2)
                sent.append(data[0])
                return 1

            with (
                patch.object(process, "socket", Mock(send=send)),
                patch.object(process, "_cpu_seconds", lambda: clock.seconds() * cpu_share),
                patch.object(decoder, "time", Mock(monotonic=clock.seconds)),
                contextlib.suppress(TimeoutError),
            ):
                process.begin_image(bytes(10))
            return len(sent)

        assert [bytes_sent(share) for share in (0, 0.5, 1)] == [2, 3, 10]

    async def test_the_cpu_time_of_a_decoder_is_known(self):
        await self.decoder.render(ContentReader(plain()), Variant(320))
        assert self.decoder._process._cpu_seconds() > 0
        await self.decoder.stop()

    async def test_an_idle_decoder_ends(self):
        self.patch(decoder, "IDLE_SECONDS", 0)
        inode = await self.image("/a")
        await self.decoder.render(ContentReader(plain()), Variant(320))
        child = self.decoder._process.child
        while child.returncode is None:
            await deferLater(reactor, 0.01)
        assert (await self.request(inode)).content_type == "image/jpeg"


class TestCache:
    def test_the_entries_of_an_earlier_release_are_listed_and_removed_without_a_trace(self, tmp_path):
        with closing(Cache(tmp_path, 1 << 20, lambda _: 0)) as cache:
            cache.put("older", b"older content")
        with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database:
            database.executescript("DROP TABLE sources; DROP TABLE places; DROP TABLE feed")
        with closing(Cache(tmp_path, 1 << 20, lambda _: 0)) as cache:
            cache.put("erased", b"erased content", b"eve")
            cache.put("kept", b"kept", b"bob")
            assert cache.cursor() is None
            cache.mark_changed(["/"], "cursor")
            assert cache.unchecked("", 10) == [("erased", b"eve"), ("kept", b"bob"), ("older", None)]
            cache.remove(["erased", "older"])
            assert cache.get("kept") == b"kept"
            assert not [each for each in tmp_path.iterdir() if b" content" in each.read_bytes()]
        assert (
            Cache(tmp_path, 0, lambda _: 0).unchecked("", 10) == []
        )  # a disabled cache can have a file from before
        assert not list(tmp_path.iterdir())

    @pytest.fixture
    def cache(self, tmp_path):
        with closing(Cache(tmp_path, 1 << 20, lambda _: 0)) as cache:
            yield cache

    def test_the_least_recently_used_entries_are_evicted(self, cache, tmp_path):
        for number in range(100):
            cache.put(str(number), bytes(50_000))
            assert cache.get("0") == bytes(50_000)
        cached = [number for number in range(100) if cache.get(str(number))]
        assert cached == [0, *range(101 - len(cached), 100)]
        assert len(cached) > 15
        cache.close()
        assert sum(each.stat().st_size for each in tmp_path.iterdir()) <= 1 << 20

    def test_checkpoints_are_synced(self, cache):
        """Otherwise a power loss could damage a thumbnail in a way that SQLite does not notice."""
        cache.put("key", b"value")
        assert cache._connection.execute("PRAGMA synchronous").fetchone()[0] >= 1

    def test_memory_use_is_limited(self):
        with closing(Cache(None, 1 << 40, lambda _: 0)) as cache:
            for key in "abc":
                cache.put(key, bytes(MAX_MEMORY_BYTES // 3))
            assert [cache.get(key) is not None for key in "abc"] == [False, True, True]

    def test_a_damaged_or_deleted_database_is_replaced(self, cache, tmp_path):
        (tmp_path / FILE_NAME).write_bytes(b"damaged" * 1000)
        for _ in range(2):
            assert cache.get("key") is None
            cache.put("key", b"value")
            assert cache.get("key") == b"value"
            (tmp_path / FILE_NAME).unlink()

    def test_an_unusable_database_only_causes_misses(self, cache, tmp_path):
        with closing(sqlite3.connect(tmp_path / FILE_NAME)) as other:
            other.execute("BEGIN EXCLUSIVE")
            cache.put("key", b"value")
            assert cache.get("key") is None
        cache.put("key", b"value")
        assert cache.get("key") == b"value"


def test_recent_thumbnails_are_limited_in_size_and_age(monkeypatch):
    monkeypatch.setattr(recent, "MAX_BYTES", 3000)
    clock, tile = Clock(), Thumbnail("image/webp", bytes(1000))
    kept = RecentThumbnails(clock)
    kept.add("large", Thumbnail("image/webp", bytes(recent.MAX_THUMBNAIL_BYTES + 1)))
    for key in "abac":
        kept.get(key) or kept.add(key, tile)
    assert [kept.get(key) for key in ("large", "a", "b", "c")] == [None, tile, None, tile]
    clock.advance(recent.KEEP_SECONDS)
    assert kept.get("a") is None
    kept.add("a", Thumbnail("image/webp", b"", is_cached=False))
    assert kept.get("a") is None
