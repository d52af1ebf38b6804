"""The last use of a key costs one write an hour, and has no other effect."""

from callfs.errors import MetadataUnavailable
from callfs.fs.accounts.last_use import INTERVAL_SECONDS, RETRY_SECONDS
from callfs.metadata.accounts import KEYS, REVISION_NAME, REVISIONS
from callfs.metadata.commands import WriteRecords
from tests.support.engine import ALICE, EngineCase


class TestLastUse(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.key_id = (await self.filesystem.accounts.keys.create("alice")).id

    async def use(self, *processes):
        """Use the key in some processes at once, and return its record."""
        for process in processes or [self.filesystem]:
            process.accounts.last_use.note(ALICE.with_key(self.key_id))
        await self.idle()
        stored = await KEYS.read(self.store, self.key_id)
        return stored and stored.value

    async def test_running_and_restarted_processes_write_once_an_hour(self):
        revision, times = await REVISIONS.read(self.store, REVISION_NAME), []
        for _ in range(9):
            times.append(self.now())
            key = await self.use(self.filesystem, self.make_filesystem())
            assert (key.last_used_at, key.is_unused) == (times[::4][-1], False)
            await self.advance(INTERVAL_SECONDS / 4)
        assert await REVISIONS.read(self.store, REVISION_NAME) == revision

    async def test_a_late_write_does_not_recreate_a_revoked_key(self):
        self.store.steps.hold("WriteRecords")
        await self.use()
        stored = await KEYS.read(self.store, self.key_id)
        await self.store.inner.apply(WriteRecords(at=self.now(), lock="accounts", writes=(stored.delete(),)))
        self.store.steps.release("WriteRecords")
        assert await self.use(self.make_filesystem()) is None

    async def test_a_failed_write_is_repeated_after_a_pause(self):
        self.store.steps.fail("WriteRecords", MetadataUnavailable("down"))
        assert [(await self.use()).last_used_at for _ in range(2)] == [None, None]
        await self.advance(RETRY_SECONDS)
        assert (await self.use()).last_used_at == self.now()
