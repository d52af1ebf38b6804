"""The read cache and its keeper on real files, with a bucket and threads that the test controls."""

import os
import random
import shutil
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.defer import CancelledError, Deferred, execute, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.backends.interfaces import (
    BlobDamaged,
    BlobMissing,
    IBlobBackend,
    IBlobReader,
    IRangeBackend,
    ISidecarBackend,
)
from callfs.backends.localfs.system_calls import open_blob
from callfs.backends.read_cache.backend import CachingBackend
from callfs.backends.read_cache.directory import CacheDirectory
from callfs.backends.read_cache.fetches import Fetches
from callfs.backends.read_cache.files import BLOCK_BYTES as BLOCK
from callfs.backends.read_cache.files import BlockFiles
from callfs.backends.read_cache.store import READ_PAUSE_SECONDS, WRITE_PAUSE_SECONDS, BlockStore
from callfs.backends.read_cache.threads import CacheThreads
from callfs.backends.sidecars import BlobHasher
from callfs.config.schema import Config
from callfs.daemon.layers import read_cache as cache_layer
from callfs.errors import PeerUnavailable, StartupError
from callfs.ids import new_blob_id, with_key_number
from callfs.jobs import read_cache
from callfs.jobs.read_cache import INTERVAL_SECONDS, CacheKeeper
from callfs.metadata.storage.encryption import Encryption
from callfs.model import ByteRange
from callfs.runtime.downloads import Suspension
from callfs.runtime.mounts import mount_of
from callfs.runtime.periodic_job import RetryPostponed
from callfs.telemetry.metrics import Metrics

MIB = 1 << 20
CONTENT = random.Random("read cache").randbytes(3 * MIB + 5)


@implementer(IBlobBackend, IRangeBackend, ISidecarBackend)
class Bucket:
    """
    :ivar requests: the ranges that were requested, in blocks.
    :ivar held: if it is a list, reads wait in it until they are called.
    """

    def __init__(self):
        self.objects, self.sidecars, self.requests, self.open_responses = {}, {}, [], set()
        self.held, self.sent_bytes = None, 0

    def add(self, content, key_number=0):
        blob_id = with_key_number(new_blob_id(0, os.urandom), key_number)
        self.objects[blob_id] = content
        return blob_id

    def open_range(self, blob_id, span):
        if blob_id not in self.objects:
            return fail(BlobMissing(blob_id))
        self.requests.append((span.start // BLOCK, span.end // BLOCK))
        return succeed(Response(self, self.objects[blob_id]))

    def read_sidecar(self, blob_id):
        self.requests.append("sidecar")
        return succeed(self.sidecars.get(blob_id))

    def release(self):
        held, self.held = self.held, None
        for waiter in held:
            waiter.callback(None)


@implementer(IBlobReader)
class Response:
    def __init__(self, bucket, content):
        self.size, self._bucket, self._content = len(content), bucket, content
        bucket.open_responses.add(self)

    async def read(self, offset, length):
        if self._bucket.held is not None:
            self._bucket.held.append(waiter := Deferred())
            await waiter
        data = self._content[offset : offset + length]
        self._bucket.sent_bytes += len(data)
        return data

    def close(self):
        self._bucket.open_responses.discard(self)


class Thread:
    """A thread whose calls take some time, or never end if that is ``None``."""

    def __init__(self, clock):
        self.clock, self.seconds, self.calls = clock, 0, 0

    def run(self, function, *args):
        self.calls += 1
        if self.seconds == 0:
            return execute(function, *args)
        waiter = Deferred()
        if self.seconds is not None:
            self.clock.callLater(self.seconds, waiter.callback, None)
        return waiter.addCallback(lambda _: function(*args))


class Disk:
    """A disk of which the cache can have ``room`` bytes."""

    is_shared = has_blobs = True
    is_temporary = False

    def __init__(self, path):
        self.path, self.room = path, 1 << 40

    def identify(self):
        pass

    def spare_bytes(self):
        return self.room - sum(each.stat().st_size for each in self.path.glob("*/*/*"))


class Node:
    """The main process's keeper, and the store of a worker, which cannot consult the index."""

    def __init__(self, path, bucket, max_bytes=64 * MIB, max_files=1000):
        self.path, self.bucket, self.clock, self.disk = path, bucket, Clock(), Disk(path)
        self.deleted, self.encryption, self.metrics = set(), Encryption(), Metrics()
        self.reader, self.writer, self.keeper_thread, self.database = (Thread(self.clock) for _ in range(4))
        metadata = SimpleNamespace(  # it has no feed and no paths; see tests/jobs/test_read_cache_sources.py
            named_blobs=self._named_blobs,
            get_by_blob=lambda _: succeed(None),
            records=lambda *_, **__: succeed([]),
            store_id="store",
        )
        context = SimpleNamespace(
            clock=self.clock, metrics=self.metrics, metadata=metadata, encryption=lambda: succeed(self.encryption)
        )
        context.recent = context
        self.directory = CacheDirectory(BlockFiles(path), self.disk, max_bytes, max_files)
        self.keeper = CacheKeeper(context, self.directory, CacheThreads([self.keeper_thread], self.clock, 10))
        files = BlockFiles(path)
        files.read_now = lambda *_: None  # as if nothing were in the page cache
        store = BlockStore(
            files,
            self.keeper.handle,
            lambda _: True,
            readers=CacheThreads([self.reader], self.clock, 1),
            writer=CacheThreads([self.writer], self.clock, 10),
            clock=self.clock,
            metrics=self.metrics,
            max_queued_bytes=2 * MIB,
        )
        self.backend = CachingBackend(bucket, store, Fetches(store, self.clock, max_abandoned=2))

    def _named_blobs(self, blob_ids, with_garbage):
        named = set(blob_ids) if with_garbage else set(blob_ids) - self.deleted
        return self.database.run(lambda: named)

    def result(self, work):
        """Advance the clock until some work has ended."""

        async def wait():
            return await work

        outcomes = []
        Deferred.fromCoroutine(wait()).addBoth(outcomes.append)
        while not outcomes:
            self.clock.advance(max(0, self.clock.getDelayedCalls()[0].getTime() - self.clock.seconds()))
        if isinstance(outcomes[0], Failure):
            outcomes[0].raiseException()
        return outcomes[0]

    def settle(self):
        self.clock.pump([0.05] * 10)

    async def download(self, blob_id, start=None, end=None, leave_at=None):
        opening = (
            self.backend.open(blob_id) if start is None else self.backend.open_range(blob_id, ByteRange(start, end))
        )
        with closing(await opening) as reader:
            end = leave_at or end or reader.size
            return b"".join([await reader.read(at, min(BLOCK, end - at)) for at in range(start or 0, end, BLOCK)])

    def read(self, *arguments, **options):
        data = self.result(self.download(*arguments, **options))
        self.settle()
        return data

    def requests_for(self, blob_id, start=None, end=None):
        """Read content and check it, and return the requests that this has caused."""
        self.bucket.requests.clear()
        assert self.read(blob_id, start, end) == self.bucket.objects[blob_id][start:end]
        return self.bucket.requests

    def files(self, blob_id=""):
        return sorted(self.path.glob(f"*/*/{blob_id}*"))

    def used_bytes(self):
        return sum(each.stat().st_blocks * 512 for each in (self.path, *self.path.rglob("*")))


@pytest.fixture
def bucket():
    yield (made := Bucket())
    assert not made.open_responses


@pytest.fixture
def start(tmp_path, bucket):
    nodes = []

    def start(**options):
        for node in nodes:
            node.directory.close()
        nodes.append(node := Node(tmp_path / "cache", bucket, **options))
        node.result(node.keeper.open())
        return node

    yield start
    for node in nodes:
        node.directory.close()


@pytest.fixture
def node(start):
    return start()


@pytest.fixture
def warnings():
    events = []

    def observe(event):
        if event.get("event") == "s3_cache_failed":
            events.append(event["reason"])

    globalLogPublisher.addObserver(observe)
    yield events
    globalLogPublisher.removeObserver(observe)


class TestRequests:
    @pytest.mark.parametrize("size", [0, 1, BLOCK, BLOCK + 1, MIB, len(CONTENT)])
    def test_content_is_fetched_once_and_survives_a_restart(self, start, bucket, size):
        node, blob_id = start(), bucket.add(CONTENT[:size])
        assert node.requests_for(blob_id) == ([(0, 4), (4, 13)] if size > MIB else [(0, 4)])
        assert node.requests_for(blob_id) == start().requests_for(blob_id) == []

    def test_a_range_fetches_only_the_blocks_that_are_missing(self, node, bucket):
        blob_id = bucket.add(CONTENT)
        assert node.requests_for(blob_id, 5 * BLOCK + 7, 6 * BLOCK + 1) == [(5, 7)]
        assert node.used_bytes() < MIB
        assert node.requests_for(blob_id, 5 * BLOCK, 5 * BLOCK + 1) == []
        assert node.requests_for(blob_id, 2 * BLOCK, 9 * BLOCK) == [(2, 5), (7, 9)]
        node.requests_for(blob_id)
        assert bucket.sent_bytes == len(CONTENT)

    def test_random_concurrent_ranges_fetch_each_block_once(self, node, bucket):
        blob_id, chosen, bucket.held = bucket.add(CONTENT), random.Random(0), []
        ranges = [sorted(chosen.sample(range(len(CONTENT) + 1), 2)) for _ in range(30)] + [(None, None)] * 5
        downloads = [Deferred.fromCoroutine(node.download(blob_id, *each)) for each in ranges]
        bucket.release()
        assert [node.result(each) for each in downloads] == [CONTENT[start:end] for start, end in ranges]
        assert bucket.sent_bytes == len(CONTENT)

    def test_a_paused_or_cancelled_reader_delays_no_other(self, node, bucket):
        blob_id, bucket.held = bucket.add(CONTENT), []
        cancelled, paused = (node.backend.open_range(blob_id, ByteRange(0, len(CONTENT))) for _ in range(2))
        cancelled.cancel()
        with pytest.raises(CancelledError):
            node.result(cancelled)
        bucket.release()
        with closing(node.result(paused)) as reader:
            assert node.requests_for(blob_id) == []
            assert node.result(reader.read(0, len(CONTENT))) == CONTENT
        assert bucket.sent_bytes == len(CONTENT)

    def test_a_player_that_leaves_wastes_nothing(self, node, bucket):
        blob_id = bucket.add(content := CONTENT * 4)
        assert node.read(blob_id, MIB, len(content), leave_at=MIB + 1) == content[MIB : MIB + 1]
        ((first, end),) = bucket.requests
        assert end - first <= 8
        assert node.requests_for(blob_id, first * BLOCK, end * BLOCK) == []

    def test_a_suspended_reader_holds_no_request(self, node, bucket):
        with closing(node.result(node.backend.open(bucket.add(CONTENT)))) as reader:
            assert reader.suspend() is Suspension.CLOSED
            assert not bucket.open_responses
            assert reader.suspend() is Suspension.KEPT_OPEN
            assert node.result(reader.read(1, len(CONTENT))) == CONTENT[1:]

    def test_a_read_ends_when_its_reader_is_closed(self, node, bucket):
        reader, bucket.held = node.result(node.backend.open(bucket.add(CONTENT))), []
        reading = reader.read(BLOCK, 1)
        reader.close()
        with pytest.raises(PeerUnavailable):
            node.result(reading)
        bucket.release()

    @pytest.mark.parametrize("fails", [False, True])
    def test_readers_that_joined_an_unanswered_request_try_another(self, node, bucket, fails):
        blob_id, bucket.held = bucket.add(CONTENT), []
        first = Deferred.fromCoroutine(node.download(blob_id))
        node.settle()
        (unanswered,), bucket.held = bucket.held, None
        others = [Deferred.fromCoroutine(node.download(blob_id, 0, BLOCK)) for _ in range(3)]
        node.settle()
        if fails:
            unanswered.errback(PeerUnavailable("timed out"))
        assert [node.result(each) for each in others] == [CONTENT[:BLOCK]] * 3
        assert node.clock.seconds() < 5
        assert len(bucket.requests) == 2
        if fails:
            with pytest.raises(PeerUnavailable):
                node.result(first)
        else:
            unanswered.callback(None)
            assert node.result(first) == CONTENT
        node.settle()

    def test_a_closed_reader_joins_no_request(self, node, bucket):
        node.read(blob_id := bucket.add(CONTENT), 0, 2 * BLOCK)
        closed = node.result(node.backend.open(blob_id))
        with closing(node.result(node.backend.open_range(blob_id, ByteRange(2 * BLOCK, 9 * BLOCK)))):
            node.settle()
            node.reader.seconds = 0.01
            reading = closed.read(BLOCK, 3 * BLOCK)
            closed.close()
            with pytest.raises(PeerUnavailable):
                node.result(reading)
        node.settle()

    def test_only_an_intact_sidecar_is_cached(self, node, bucket):
        blob_id, hasher = bucket.add(CONTENT), BlobHasher()
        hasher.update(CONTENT)
        intact = hasher.sidecar()
        for stored, expected in ((None, None), (intact[:-1] + b"x", None), (intact, intact), (None, intact)):
            bucket.sidecars[blob_id] = stored
            assert node.result(node.backend.read_sidecar(blob_id)) == expected
            node.settle()

    def test_an_object_that_vanishes_is_reported_by_the_next_reader(self, node, bucket):
        blob_id = bucket.add(CONTENT)
        node.read(blob_id, 0, 1)
        del bucket.objects[blob_id]
        with pytest.raises(PeerUnavailable):
            node.read(blob_id)
        with pytest.raises(BlobMissing):
            node.read(blob_id)

    def test_an_object_that_changes_its_size_is_damaged(self, node, bucket):
        blob_id = bucket.add(CONTENT)
        node.read(blob_id, 0, 1)
        bucket.objects[blob_id] = CONTENT[:100]
        with pytest.raises(BlobDamaged):
            node.read(blob_id)

    def test_a_response_that_ends_early_is_not_cached(self, node, bucket, monkeypatch):
        blob_id = bucket.add(CONTENT)
        with monkeypatch.context() as patch, pytest.raises(BlobDamaged):  # noqa: PT012
            patch.setattr(Response, "read", lambda *_: succeed(b"short"))
            node.result(node.backend.open(blob_id))
        assert node.requests_for(blob_id) == [(0, 4), (4, 13)]


def flip(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def replace_with_pipe(path):
    path.unlink()
    os.mkfifo(path)


DAMAGE = {
    "content": lambda first, second: flip(second, 300_000),
    "size in the header": lambda first, second: flip(second, 7),
    "torn": lambda first, second: os.truncate(second, 1000),
    "zeros behind a header": lambda first, second: (os.truncate(second, 12), os.truncate(second, MIB)),
    "another file's blocks": lambda first, second: shutil.copy(first, second),
    "pipe": lambda first, second: replace_with_pipe(second),
}


class TestFaults:
    @pytest.mark.parametrize("damage", DAMAGE)
    def test_damage_is_replaced_with_one_warning(self, node, bucket, warnings, damage):
        blob_id = bucket.add(CONTENT)
        node.read(blob_id)
        for _ in range(2):
            DAMAGE[damage](*node.files()[:2])
            assert node.requests_for(blob_id)
            node.requests_for(blob_id)  # the intact blocks of the damaged file
            assert node.requests_for(blob_id) == []
        assert len(warnings) == 1

    @pytest.mark.parametrize("pattern", [".", "callfs-blocks", "*/?", "*/*/*"])
    def test_it_can_be_deleted(self, node, bucket, warnings, pattern):
        blob_id = bucket.add(CONTENT)
        node.read(blob_id)
        for path in [node.path] if pattern == "." else list(node.path.glob(pattern)):
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
        assert node.requests_for(blob_id)
        assert node.requests_for(blob_id) == warnings == []
        assert len(CONTENT) < node.directory.used_bytes < 1.01 * len(CONTENT)

    @pytest.mark.parametrize("step", ["identify", "spare_bytes"])
    def test_it_can_be_deleted_while_files_are_created(self, node, bucket, warnings, monkeypatch, step):
        shutil.rmtree(node.path)
        with monkeypatch.context() as patch:
            patch.setattr(node.disk, step, lambda: shutil.rmtree(node.path) or MIB)
            node.read(bucket.add(b"content"))
        blob_id = bucket.add(CONTENT)
        assert node.requests_for(blob_id)
        assert node.requests_for(blob_id) == warnings == []

    def test_a_slow_disk_is_left_alone_for_a_while(self, node, bucket, warnings, monkeypatch):
        def slow_open(path):
            node.clock.rightNow += 0.5
            return open_blob(path)

        node.read(blob_id := bucket.add(CONTENT))
        began = node.clock.seconds()
        with monkeypatch.context() as patch:
            patch.setattr("callfs.backends.read_cache.files.open_blob", slow_open)
            assert [node.result(node.download(blob_id)) for _ in range(5)] == [CONTENT] * 5
        assert node.clock.seconds() - began < 2
        node.clock.advance(READ_PAUSE_SECONDS)
        assert (node.requests_for(blob_id), warnings) == ([], ["[Errno 110] the disk is too slow"])

    def test_nothing_queues_behind_a_stuck_read(self, node, bucket, warnings):
        node.read(blob_id := bucket.add(CONTENT))
        node.reader.seconds, node.reader.calls = None, 0
        for _ in range(3):
            assert node.requests_for(blob_id)
            node.clock.advance(READ_PAUSE_SECONDS)
        assert (node.reader.calls, len(warnings)) == (1, 1)

    def test_a_busy_process_is_not_a_slow_disk(self, node, bucket, warnings):
        node.read(blob_id := bucket.add(CONTENT))
        node.reader.seconds = 0.5
        assert node.requests_for(blob_id) == warnings == []

    def test_a_file_that_cannot_be_deleted_blocks_no_other(self, start, bucket):
        node, blob_ids = start(max_bytes=MIB), [bucket.add(CONTENT[:100_000]) for _ in range(20)]
        node.read(blob_ids[0])
        (stuck,) = node.files()
        stuck.unlink()
        stuck.mkdir()
        for blob_id in blob_ids[1:]:
            node.read(blob_id)
        assert node.files(blob_ids[-1])
        node.deleted.update(blob_ids)
        with pytest.raises(RetryPostponed):
            node.result(node.keeper.remove_deleted())
        assert node.files() == [stuck]

    @pytest.mark.parametrize("thread", ["writer", "keeper_thread", "database"])
    def test_a_miss_does_not_wait_for_a_stuck_write(self, node, bucket, thread):
        getattr(node, thread).seconds = None
        for _ in range(10):
            assert node.result(node.download(bucket.add(CONTENT))) == CONTENT
        assert node.clock.seconds() < 0.6

    def test_filling_resumes_after_a_failed_write(self, node, bucket, warnings, monkeypatch):
        blob_id = bucket.add(CONTENT)
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", lambda *_: 5)  # as on a full disk
            assert node.requests_for(blob_id)
            assert node.requests_for(blob_id)
        node.clock.advance(WRITE_PAUSE_SECONDS)
        assert node.requests_for(blob_id)
        assert node.requests_for(blob_id) == []
        assert len(warnings) == 1

    def test_a_directory_that_cannot_be_created_only_warns(self, tmp_path, bucket, warnings):
        (tmp_path / "file").touch()
        node = Node(tmp_path / "file" / "cache", bucket)
        node.result(node.keeper.open())
        assert node.requests_for(bucket.add(CONTENT))
        node.result(node.keeper.remove_deleted())
        assert len(warnings) == 1

    def test_other_content_is_refused_and_left_alone(self, tmp_path, start):
        (tmp_path / "cache" / "lost+found").mkdir(parents=True)
        (foreign := tmp_path / "cache" / ".notes").write_text("mine")
        with pytest.raises(StartupError, match=r"other content, such as '\.notes'"):
            start()
        assert sorted(os.listdir(tmp_path / "cache")) == [".notes", "lost+found"]
        (inside := tmp_path / "cache" / "callfs-blocks" / "a").mkdir(parents=True)
        foreign = foreign.rename(inside / "notes")
        start(max_files=0)
        assert foreign.read_text() == "mine"

    def test_two_nodes_cannot_share_a_directory(self, node, bucket):
        with closing((other := Node(node.path, bucket)).directory), pytest.raises(StartupError, match="in use"):
            other.result(other.keeper.open())


class TestEviction:
    SMALL = CONTENT[:100_000]

    def cached(self, node, blob_ids):
        return [each for each in blob_ids if node.files(each)]

    def popular(self, node, count):
        blob_ids = [node.bucket.add(self.SMALL) for _ in range(count)]
        for blob_id in blob_ids * 2:
            node.read(blob_id)
        return blob_ids

    def test_a_single_pass_spares_popular_files_even_after_a_restart(self, start, bucket):
        popular = self.popular(start(max_bytes=4 * MIB), 24)
        node = start(max_bytes=4 * MIB)
        for content in [CONTENT * 3, *[self.SMALL] * 40, CONTENT]:
            node.requests_for(bucket.add(content))
            assert node.used_bytes() <= 4 * MIB
        blob_id = bucket.add(content := CONTENT * 3)
        for at in range(0, len(content), 200_000):  # as a mount reads
            node.requests_for(blob_id, at, min(at + 200_000, len(content)))
        assert self.cached(node, popular) == popular

    def test_a_large_file_becomes_popular_too(self, start, bucket):
        node, blob_id = start(max_bytes=6 * MIB), bucket.add(CONTENT)
        for each in (blob_id, blob_id, bucket.add(CONTENT * 3)):
            node.read(each)
        assert node.requests_for(blob_id) == []

    def test_new_favorites_replace_old_ones(self, start, bucket):
        node = start(max_bytes=2 * MIB)
        self.popular(node, 18)
        new = [bucket.add(self.SMALL) for _ in range(12)]
        for blob_id in new * 2:
            node.read(blob_id)
        assert self.cached(node, new) == new

    @pytest.mark.parametrize(("limit", "count"), [({"max_bytes": MIB}, 8), ({"max_files": 5}, 5)])
    def test_a_lower_limit_applies_from_the_start(self, start, bucket, limit, count):
        self.popular(start(), 12)
        node = start(**limit)
        assert len(node.files()) == count
        self.popular(node, 3)
        assert len(node.files()) == count

    def test_it_gives_way_on_its_disk(self, node, bucket):
        node.disk.room = 2 * MIB
        self.popular(node, 30)
        assert MIB < node.keeper.bytes_on_data_disk <= 2 * MIB
        assert node.result(node.keeper.release_space(MIB))
        assert MIB // 2 < node.keeper.bytes_on_data_disk <= 1.05 * MIB
        node.disk.room = -1
        assert node.result(node.keeper.release_space(0))
        assert not node.result(node.keeper.release_space(0))
        assert node.requests_for(bucket.add(CONTENT))
        assert node.files() == []

    def test_nothing_else_gives_way_while_the_index_is_being_built(self, node):
        node.directory.is_indexing = True
        assert node.result(node.keeper.release_space(0))
        node.disk.is_shared = False
        assert not node.result(node.keeper.release_space(0))


class TestRemoval:
    @pytest.mark.parametrize(("per_run", "runs"), [(10_000, 2), (1, 11)])
    def test_deleted_content_leaves_in_the_stated_time(self, node, bucket, monkeypatch, per_run, runs):
        monkeypatch.setattr(read_cache, "_MAX_BLOBS_PER_RUN", per_run)
        kept, *deleted = blob_ids = [bucket.add(b"content") for _ in range(30)]
        node.keeper.startService()
        for blob_id in blob_ids * 2:
            node.result(node.download(blob_id))
        node.settle()
        node.deleted.update(deleted)
        node.clock.advance(INTERVAL_SECONDS)
        assert len(node.files()) == 30  # a download may still be running
        node.clock.pump([INTERVAL_SECONDS] * (runs - 1))
        assert node.files() == node.files(kept) != []

    def test_a_running_download_does_not_bring_erased_content_back(self, node, bucket):
        blob_id = bucket.add(CONTENT)
        with closing(node.result(node.backend.open(blob_id))) as reader:
            node.database.seconds = 1  # the check of the first block is under way
            node.settle()
            node.database.seconds = 0
            node.deleted.add(blob_id)
            node.result(node.keeper.remove_deleted())
            assert node.result(reader.read(0, len(CONTENT))) == CONTENT
        node.clock.pump([0.5] * 4)
        assert node.files() == []

    def test_an_erasure_fails_if_content_remains(self, node, bucket, monkeypatch):
        node.read(blob_id := bucket.add(b"content"))
        node.deleted.add(blob_id)
        with monkeypatch.context() as patch, pytest.raises(RetryPostponed):  # noqa: PT012
            patch.setattr(os, "unlink", os.rmdir)
            node.result(node.keeper.remove_deleted())
        node.result(node.keeper.remove_deleted())
        assert node.files() == []

    @pytest.mark.parametrize(("indexing_seconds", "remaining"), [(60, 0), (3600, 1)])
    def test_the_startup_waits_for_the_index_but_not_forever(
        self, node, bucket, warnings, indexing_seconds, remaining
    ):
        node.read(blob_id := bucket.add(b"content"))
        node.deleted.add(blob_id)
        node.directory.is_indexing = True
        node.clock.callLater(indexing_seconds, setattr, node.directory, "is_indexing", False)
        node.result(node.keeper.remove_deleted_at_startup(lambda: False))
        assert len(node.files()) == len(warnings) == remaining

    @pytest.mark.parametrize("is_temporary", [False, True])
    def test_only_a_temporary_cache_is_emptied_when_its_node_stops(self, node, bucket, is_temporary):
        node.disk.is_temporary = is_temporary
        node.read(bucket.add(b"content"))
        assert node.result(node.keeper.close()) == is_temporary
        node.read(bucket.add(b"late"))
        assert len(node.files()) == (0 if is_temporary else 1)

    @pytest.mark.parametrize(
        ("root", "is_temporary"),
        [("/var/lib/kubelet/pods/5f1c/volumes/kubernetes.io~empty-dir/callfs-cache", True), ("/", False)],
    )
    def test_the_volume_of_a_pod_is_temporary(self, tmp_path, monkeypatch, root, is_temporary):
        (table := tmp_path / "mountinfo").write_text(f"9 1 8:1 {root} {tmp_path} rw - ext4 /dev/sda1 rw\n")
        monkeypatch.setattr(cache_layer, "mount_of", partial(mount_of, mountinfo=table))
        (disk := cache_layer._CacheDisk(tmp_path, Config(), None)).identify()
        assert disk.is_temporary == is_temporary

    def test_with_encryption_no_plaintext_stays_or_enters(self, node, bucket):
        plain, encrypted = bucket.add(b"plain"), bucket.add(b"encrypted", key_number=1)
        node.read(plain)
        node.encryption = Encryption(active=1)
        node.result(node.keeper.remove_plaintext())
        assert node.files() == []
        node.read(plain)
        node.read(encrypted)
        assert node.files() == node.files(encrypted) != []

    def test_a_discarded_blob_is_fetched_again_at_once(self, node, bucket):
        node.read(blob_id := bucket.add(b"damaged"))
        bucket.objects[blob_id] = b"content"
        node.backend.discard([blob_id])
        assert node.requests_for(blob_id)
        assert node.requests_for(blob_id) == []
