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
from callfs.fs.read import open_by_id
from callfs.fs.thumbnails import decoder, generator, recent
from callfs.fs.thumbnails.cache import FILE_NAME, MAX_MEMORY_BYTES, Cache
from callfs.fs.thumbnails.recent import RecentThumbnails
from callfs.fs.thumbnails.service import Thumbnails, order_for
from callfs.fs.thumbnails.types import Thumbnail, Variant
from callfs.fs.types import OpenFile
from callfs.model import Principal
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
        await self.generator.remove_outdated(self.store.get_by_id)
        self.release()
        await running
        await gatherResults([self.request(erased), self.request(other)])
        assert self.opened == ["/eve2/a", "/eve/a", "/eve/a"]

    async def test_only_thumbnails_of_existing_content_stay(self):
        self.patch(generator, "_PAGE_SIZE", 2)
        kept, replaced = await self.image("/kept"), await self.image("/replaced")
        await gatherResults([self.request(kept), self.request(replaced)])
        await self.image("/replaced")
        self.cache.put("gone", b"", f"{'1' * 32} {kept.content_id}".encode())
        self.cache.put("unknown", b"")
        await self.generator.remove_outdated(self.store.get_by_id)
        assert [name.partition("-")[0] for name, _ in self.cache.sources("", 10)] == [kept.content_id]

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
            database.execute("DROP TABLE sources")
        with closing(Cache(tmp_path, 1 << 20, lambda _: 0)) as cache:
            cache.put("erased", b"erased content", b"eve")
            cache.put("kept", b"kept", b"bob")
            assert cache.sources("", 10) == [("erased", b"eve"), ("kept", b"bob"), ("older", None)]
            cache.remove(["erased", "older"])
            assert cache.get("kept") == b"kept"
            assert not [each for each in tmp_path.iterdir() if b" content" in each.read_bytes()]
        assert Cache(tmp_path, 0, lambda _: 0).sources("", 10) == []  # a disabled cache can have a file from before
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
