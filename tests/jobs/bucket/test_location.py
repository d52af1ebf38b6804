"""The search for content in a bucket that is not configured, and the record of the bucket's location."""

from callfs.jobs.bucket import location
from callfs.model import S3Placement
from tests.support.advice import follows_advice
from tests.support.commands import Commands
from tests.support.engine import EngineCase


class LocationTests(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.patch(location, "PAGE_SIZE", 2)
        self.context = self.make_filesystem().context

    async def search(self):
        """Run a new node's first search, and return the codes that it has shown, and the last one."""
        alarms, shown = self.context.alarms, set()
        alarms.on_change = lambda: shown.update(each.code for each in alarms.findings())
        watch = location.UnconfiguredBucketWatch(self.context)
        watch.startService()
        await self.idle()
        await watch.stopService()
        return shown, [each.code for each in alarms.findings()]

    async def test_an_upgraded_store_is_searched_although_no_bucket_is_recorded(self):
        make = Commands()
        for number in range(5):
            await self.store.apply(make.create(f"/{number}"))
        await self.store.apply(make.create("/last", blob=make.blob(placement=S3Placement())))
        assert (await self.search())[1] == ["s3_unconfigured"]

    @follows_advice("callfs.jobs.bucket.location", "check again later")
    async def test_a_long_search_runs_once_after_each_use_of_a_bucket(self):
        for number in range(5):
            await self.put(f"/{number}")
        for _ in range(2):
            await location.record_location(self.context, "bucket")
            assert await self.search() == ({"not_checked"}, [])
            assert await self.search() == (set(), [])

    async def test_the_former_location_is_named_until_a_later_inventory_is_complete(self):
        for name in ("first", "second", "second"):
            await location.record_location(self.context, name)
        await location.note_complete(self.context, self.now() - 1)
        assert "(first)" in await location.copy_advice(self.store)
        await location.note_complete(self.context, self.now())
        assert await location.copy_advice(self.store) == ""
