"""In a recall, a rewrite and a drain, one bad file costs one file."""

from types import SimpleNamespace

from twisted.logger import capturedLogs

from callfs.backends.interfaces import BlobArchived
from callfs.fs.write.spec import Coding
from callfs.jobs import file_batch
from callfs.jobs.bucket import recall
from callfs.jobs.bucket.archived import ARCHIVED, ArchiveAlarm, update_archive_alarm
from callfs.jobs.bucket.recall import recall_batch
from callfs.jobs.encryption import rewrite
from callfs.jobs.redundancy import drain
from callfs.jobs.redundancy.drain import drain_batch
from callfs.jobs.stored_alarms import read_alarm
from callfs.metadata.storage.stored import S3, stored_of
from tests.contract.backends import content
from tests.jobs.encryption.test_rewrite import EncryptedCase
from tests.support.engine import ALICE, NODE, upload

PATHS = ("/d/a", "/d/b", "/d/c")


class BatchTests(EncryptedCase):
    async def put(self, **options):
        for path in PATHS:
            await self.put_at(NODE, path, content(5000), **options)

    async def recall(self, after=""):
        async def own():
            return SimpleNamespace(instance_id=NODE, settings=(), spare_bytes=1 << 30)

        async def of_peers():
            return []

        reports = SimpleNamespace(own=own, of_peers=of_peers)
        return await recall_batch(
            self.filesystem.context, reports, "/d", after=after, keep_seconds=0, is_dry_run=False, planned={}
        )

    def failing_once(self, function):
        faults = [ZeroDivisionError()]

        def call(*arguments):
            if faults:
                raise faults.pop()
            return function(*arguments)

        return call

    async def check_one_failure(self, job, event, run):
        self.patch(job, "change_layout", self.failing_once(job.change_layout))
        with capturedLogs() as events:
            ((path, reason),) = (await run()).failed
        assert (path in PATHS, reason) == (True, "internal error: ZeroDivisionError")
        assert [each["path"] for each in events if each.get("event") == event] == [path]
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1
        again = await run()
        assert not again.failed
        return again

    async def test_a_recall(self):
        await self.set_policy(survive=0)
        await self.put(backend="s3")
        assert (await self.check_one_failure(recall, "recall_failed", self.recall)).files == 1

    async def test_a_pin_below_the_policy_does_not_fail_a_recall(self):
        await self.set_policy(survive=2)
        replicating = self.make_filesystem(
            **self.parts_of(NODE) | {"settings": self.settings(NODE, replica_backend=S3)}
        )
        await self.put(coding=Coding(data_shards=2, parity_shards=1))
        for path in PATHS:  # an overwrite keeps the pin, and adds the replica to the goal
            await replicating.session(ALICE).write(path, *upload(content(5000)))
        assert stored_of(await self.store.get(PATHS[0])).goal.replica == S3
        progress = await self.recall()
        assert (progress.files, progress.failed) == (len(PATHS), [])
        assert stored_of(await self.store.get(PATHS[0])).goal.replica is None

    async def test_a_rewrite(self):
        await self.put()
        await self.use_key(1)
        assert (await self.check_one_failure(rewrite, "rewrite_failed", self.rewrite)).files == 1

    async def test_a_drain(self):
        await self.put()
        again = await self.check_one_failure(
            drain, "drain_failed", lambda: drain_batch(self.filesystem.context, NODE, None)
        )
        assert again.moved == 1

    async def test_batches_without_time_still_reach_the_end(self):
        await self.set_policy(survive=0)
        await self.put(backend="s3")
        self.patch(file_batch.FileBatch, "_has_time", lambda _: False)
        after, counts = "", []
        while after is not None:
            progress = await self.recall(after)
            after = progress.after
            counts.append(progress.files)
        assert counts == [1, 1, 1]

    async def test_an_archive_tier_that_no_listing_shows_keeps_its_alarm(self):
        await self.put(backend="s3")
        context = self.filesystem.context
        ArchiveAlarm(context).report((await self.blob_of(PATHS[0])).id, "INTELLIGENT_TIERING")
        await self.idle()
        self.s3.steps.fail("open", BlobArchived("INTELLIGENT_TIERING"))
        for expected in (1, 0):
            await update_archive_alarm(context, {})
            assert len(await read_alarm(context, ARCHIVED)) == expected
