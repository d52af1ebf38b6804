"""An export from Redis, which has no snapshots, while records change."""

from twisted.trial.unittest import TestCase

from callfs.errors import MetadataUnavailable
from callfs.metadata.commands import WriteRecords
from callfs.metadata.export.format import TableRecord
from callfs.metadata.records import DropRecords, SetRecord
from callfs.metadata.redis.export import export
from callfs.metadata.redis.lua import EXPORT
from tests.contract.metadata_base import failure
from tests.metadata.redis.binding import RedisBinding


class ExportTests(RedisBinding, TestCase):
    async def exported_despite(self, *writes):
        """Return the keys of an export, with writes after its first page."""
        store, records = await self.open_store(), []
        await store.apply(
            WriteRecords(at=0, lock="", writes=tuple(SetRecord(f"note/{n:03}", None, b"") for n in range(600)))
        )
        pending = [WriteRecords(at=0, lock="", writes=writes)]

        async def run_script(*arguments):
            page = await store._reader._run_script(EXPORT, *arguments)
            if pending:
                await store.apply(pending.pop())
            return page

        await export(run_script, records.extend)
        return [record.key for record in records if isinstance(record, TableRecord)]

    async def test_jobs_do_not_disturb_it(self):
        keys = await self.exported_despite(SetRecord("job/a", None, b""), DropRecords("change/", "change/1"))
        assert keys == [f"note/{number:03}" for number in range(600)]

    async def test_a_change_of_an_exported_record_fails_it(self):
        for write in (SetRecord("hook/a", None, b""), DropRecords("job/", "z")):
            await failure(self.exported_despite(SetRecord("job/a", None, b""), write), MetadataUnavailable)
