"""An export from Redis while the store changes."""

from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.commands import DropGarbage, RegisterInstance, WriteRecords
from callfs.metadata.records import SetRecord
from callfs.metadata.redis.export import export
from callfs.metadata.redis.lua import EXPORT
from callfs.redis.pool import Script
from tests.contract.metadata_base import StoreTests, failure
from tests.contract.metadata_moving import MovingContract, exported
from tests.metadata.redis.binding import RedisBinding


class ExportTests(RedisBinding, StoreTests, TestCase):
    fill = MovingContract.fill

    async def exported_despite(self, change):
        """Return the records of an export, with a change after its snapshot was opened."""
        records, pending = [], [change]

        async def run_script(*arguments):
            page = await self.store._reader._run_script(EXPORT, *arguments)
            if pending:
                await pending.pop()()
            return page

        await export(run_script, records.extend)
        return records

    async def lua(self, text):
        return await self.store._reader._run_script(Script(text))

    async def change_everything(self):
        make = self.make
        await self.apply(make.create("/new/small", **make.small(b"new")))
        await self.apply(make.move("/deep/er", "/a/moved"))
        await self.apply(make.put("/small", **make.small(b"changed")))
        await self.apply(make.issue_link(await self.existing("/small")))
        await self.remove_tree("/a")
        garbage = await self.store.garbage(2**62, "localfs", "node-1")
        await self.apply(DropGarbage(at=make.tick(), ids=tuple(row.id for row in garbage)))
        await self.apply(RegisterInstance(at=make.tick(), instance_id="node-2", root_id=None, api_endpoint="new"))
        await self.apply(WriteRecords(at=0, lock="", writes=(SetRecord("note/a", b"old", b"new"),)))

    async def test_it_is_a_snapshot(self):
        await self.fill()
        await self.apply(self.make.create("/small", **self.make.small(b"small")))
        await self.apply(WriteRecords(at=0, lock="", writes=(SetRecord("note/a", None, b"old"),)))
        before = await exported(self.store)

        async def change_under_a_second_export():
            assert await self.exported_despite(self.change_everything) == before

        assert await self.exported_despite(change_under_a_second_export) == before
        assert await exported(self.store) != before
        assert await self.lua("return table.concat(redis.call('KEYS', KEYS[1] .. 's[:n]*'), ' ')") == b""

    async def test_an_expired_snapshot_fails_it(self):
        async def change():
            await self.lua(
                "local k = KEYS[1] .. 'snapshots' redis.call('ZUNIONSTORE', k, 1, k, 'WEIGHTS', 0) return ''"
            )
            await self.apply(self.make.create("/new"))

        await failure(self.exported_despite(change), MetadataUnavailable)

    async def test_a_change_by_an_older_version_fails_it(self):
        change = "redis.call('HINCRBY', KEYS[1] .. 'store', 'changes', 1) return ''"
        await failure(self.exported_despite(lambda: self.lua(change)), MetadataUnavailable)
