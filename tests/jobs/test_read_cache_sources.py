"""An erasure finds all destroyed content in the read cache, without checking that of other customers."""

import contextlib
import random

import msgspec
from twisted.internet.defer import fail

from callfs.backends.read_cache.directory import CacheDirectory
from callfs.backends.read_cache.files import BlockFiles, file_name
from callfs.backends.read_cache.interfaces import NewFile, Report, blob_id_of
from callfs.backends.read_cache.threads import CacheThreads
from callfs.errors import CallFSError, MetadataUnavailable
from callfs.fs.erase.destroy import take_apart_removed_trees
from callfs.jobs.read_cache import CacheKeeper
from callfs.jobs.read_cache_sources import SourceTracker
from callfs.metadata.commands import WriteRecords
from callfs.metadata.feed import CHANGES
from callfs.metadata.records import DropRecords
from callfs.telemetry.metrics import Metrics
from tests.backends.test_read_cache import MIB, Disk, Thread
from tests.fs.test_history import HistoryCase
from tests.support.engine import ADMIN


class TestSources(HistoryCase):
    async def setUp(self):
        await super().setUp()
        self.context, self.path = self.make_filesystem(metrics=Metrics()).context, self.folder / "cache"
        self.start_keeper()

    def start_keeper(self):
        self.directory = CacheDirectory(BlockFiles(self.path), Disk(self.path), 64 * MIB, 1000)
        self.addCleanup(self.directory.close)
        self.keeper = CacheKeeper(self.context, self.directory, CacheThreads([Thread(self.clock)], self.clock, 10))

    async def put_and_cache(self, path):
        await self.put(path)
        blob_id = (await self.store.get(path)).blob.id
        await self.keeper.handle(msgspec.msgpack.encode(Report(new=[NewFile(file_name(blob_id, 0), 7, True)])))
        return blob_id

    async def run_job(self):
        self.keeper.startService()
        await self.keeper.job.run()
        await self.keeper.stopService()

    def cached(self):
        return {blob_id_of(each.name) for each in self.path.glob("*/*/*")}

    async def destroy(self, path):
        await self.filesystem.session(ADMIN).remove(path, recursive=True, permanent=True)
        await take_apart_removed_trees(self.context)

    async def checked_by_erasure(self):
        checked = set()

        def named_blobs(blob_ids, with_garbage):
            checked.update(blob_ids)
            return self.store.inner.named_blobs(blob_ids, with_garbage)

        patch = self.patch(self.store, "named_blobs", named_blobs)
        await self.keeper.remove_deleted()
        patch.restore()
        return checked

    async def test_the_blobs_of_other_customers_are_not_checked(self):
        others = set()
        for count in (1, 40):
            others |= {await self.put_and_cache(f"/app/eve{number}/{count}") for number in range(count)}
            own = {await self.put_and_cache(path) for path in ("/app/eve/file", "/app/eve" + "/deep" * 10)}
            await self.run_job()
            await self.destroy("/app/eve")
            assert (await self.checked_by_erasure(), self.cached()) == (own, others)

    async def test_all_blobs_are_checked_after_a_restart_until_they_are_looked_up(self):
        erased, other = await self.put_and_cache("/eve/file"), await self.put_and_cache("/bob/file")
        await self.run_job()
        await self.destroy("/eve")
        self.directory.close()
        self.start_keeper()
        assert (await self.checked_by_erasure(), self.cached()) == ({erased, other}, {other})
        await self.run_job()
        assert await self.checked_by_erasure() == set()

    async def test_a_trimmed_change_is_found(self):
        await self.put_and_cache("/eve/file")
        await self.run_job()
        await self.destroy("/eve")
        other = await self.put_and_cache("/bob/file")
        trim = DropRecords(CHANGES.prefix, (await CHANGES.read_last(self.store)).key)
        await self.store.apply(WriteRecords(at=self.now(), lock="test", writes=(trim,)))
        await self.keeper.remove_deleted()
        assert self.cached() == {other}

    async def test_no_source_is_trusted_that_was_noted_just_before_the_store_failed(self):
        blob_id, note = await self.put_and_cache("/eve/file"), self.directory.note_sources
        tracker = SourceTracker(self.store, self.directory, CacheThreads([Thread(self.clock)], self.clock, 10))
        outages = []

        def note_and_fail(sources):
            note(sources)
            outages.append(self.patch(self.store, "records", lambda *_, **__: fail(MetadataUnavailable("down"))))

        self.patch(self.directory, "note_sources", note_and_fail)
        await self.refused(MetadataUnavailable, tracker.look_up(lambda: False))
        outages[0].restore()
        await tracker.catch_up()
        assert list(map(blob_id_of, self.directory.without_source())) == [blob_id]

    async def test_content_is_found_wherever_it_went_before_its_destruction(self):
        chance, destroyed = random.Random(1), set()
        directories = ["/a", "/b", "/a/d", "/b/d"]
        files = [f"{directory}/{name}" for directory in directories for name in "fg"]
        changes = [
            lambda: self.put_and_cache(chance.choice(files)),
            lambda: self.put_and_cache(chance.choice(files)),
            lambda: self.move(*chance.sample(chance.choice([files, directories]), 2)),
            lambda: self.remove(chance.choice(files + directories)),
            lambda: self.history.restore(ADMIN, chance.choice(files + directories)),
            lambda: self.history.purge(ADMIN, chance.choice(directories), recursive=True),
            lambda: self.destroy(chance.choice(files + directories)),
        ]
        for _ in range(400):
            with contextlib.suppress(CallFSError):
                await chance.choice(changes)()
            await take_apart_removed_trees(self.context)
            before = self.cached()
            await self.keeper.remove_deleted()
            assert self.cached() == await self.store.named_blobs(sorted(before), with_garbage=False)
            destroyed |= before - self.cached()
            await self.run_job()
            assert self.directory.without_source() == []
        assert len(destroyed) > 50
