"""The usage job and its lease, and what reads report while it is behind."""

from callfs.errors import NotFound, PermissionDenied
from callfs.fs.types import MoveRequest
from callfs.fs.usage import ledger, pages, reader, steps
from callfs.fs.usage.reader import Accuracy
from callfs.fs.usage.records import DIRECTORIES, STATE_NAME, STATES, DirectoryUsage
from callfs.fs.write.spec import WriteSpec
from callfs.jobs.usage import INTERVAL_SECONDS, UsageJob
from callfs.metadata.commands import AttributeChanges, BeginImport, FinishImport, ImportRecords, WriteRecords
from callfs.metadata.export_format import InodeRecord, TableRecord
from callfs.metadata.quotas import Totals
from callfs.model import Principal
from callfs.telemetry.metrics import Metrics
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase


class TestUsage(EngineCase):
    async def start_job(self, node, metrics=None):
        service = UsageJob(node, self.store, self.now, self.clock, metrics or Metrics())
        service.startService()
        self.addCleanup(service.stopService)
        await self.idle()
        return service

    async def state(self):
        return (await STATES.read(self.store, STATE_NAME)).value

    async def report(self, path, principal=ALICE):
        return (await self.filesystem.usage.of_path(principal, path))[1]

    async def charged(self, user):
        return (await self.filesystem.usage.of_user(ADMIN, user)).totals

    def count_commands(self):
        commands, apply = [], self.store.apply
        self.store.apply = lambda command: commands.append(command) or apply(command)
        return commands

    async def test_reads_include_every_write_and_write_nothing(self):
        await self.start_job("one")
        await self.put("/d/sub/f", b"12345")
        commands = self.count_commands()
        for path in ("/", "/d", "/d/sub/f"):
            report = await self.report(path)
            assert (report.totals, report.accuracy) == (Totals(1, 5), Accuracy.CURRENT)
        assert list((await self.filesystem.usage.of_all_users(ADMIN))[0]) == ["alice"]
        assert commands == []

    async def test_the_job_writes_once_and_is_then_idle(self):
        await self.start_job("one")
        await self.start_job("two")
        await self.put("/f")
        commands = self.count_commands()
        for _ in range(10):
            await self.advance(INTERVAL_SECONDS)
        assert len(commands) == 1

    async def test_another_node_takes_over(self):
        first, metrics = await self.start_job("one"), Metrics()
        await self.start_job("two", metrics)
        await first.stopService()
        await self.put("/f", b"12345")
        await self.advance(INTERVAL_SECONDS)
        assert (await self.state()).holder == "one"
        assert metrics.registry.get_sample_value("callfs_usage_lag_seconds") == INTERVAL_SECONDS
        for _ in range(2):
            await self.advance(INTERVAL_SECONDS)
        assert (await self.state()).holder == "two"
        assert metrics.registry.get_sample_value("callfs_usage_lag_seconds") == 0
        assert (await self.report("/")).totals == Totals(1, 5)

    async def test_a_long_recount_is_reported(self):
        self.patch(ledger, "_MAX_RECOUNTED_ENTRIES", 1)
        self.patch(pages, "PAGE_SIZE", 1)
        for name in "abc":
            await self.put(f"/{name}")
        await self.filesystem.usage.start_recount()
        await self.advance(10)
        assert (await self.report("/")).accuracy is Accuracy.RECOUNTING
        await self.start_job("one")
        report = await self.report("/")
        assert (report.totals.files, report.accuracy) == (3, Accuracy.CURRENT)

    async def test_a_read_that_cannot_catch_up_says_so(self):
        await self.start_job("one")
        self.patch(ledger, "BATCH_ENTRIES", 2)
        self.patch(reader, "MAX_SECONDS", 0)
        for name in "abc":
            await self.put(f"/{name}")
        assert [(await self.report("/")).accuracy for _ in range(2)] == [Accuracy.BEHIND, Accuracy.CURRENT]

    async def test_more_ancestors_than_one_command_can_write(self):
        self.patch(steps, "MAX_CHANGES", 20)
        await self.start_job("one")
        await self.put("/d" * 60 + "/f", b"12345")
        commands = self.count_commands()
        await self.advance(INTERVAL_SECONDS)
        assert max(len(each.writes) for each in commands) < 30
        assert (await self.report("/")).totals == Totals(1, 5)

    async def test_the_job_runs_early_while_it_needs_several_steps(self):
        self.patch(steps, "MAX_CHANGES", 20)
        await self.start_job("one")
        for number in range(40):
            await self.put(f"/{number}/f")
        await self.advance(INTERVAL_SECONDS)

        async def is_stored_within(seconds):
            before = (await self.state()).cursor
            await self.put("/f")
            await self.advance(seconds)
            return (await self.state()).cursor != before

        assert await is_stored_within(1)
        for _ in range(30):
            await self.advance(INTERVAL_SECONDS)
        assert not await is_stored_within(1)

    async def test_inconsistent_records_are_recounted(self):
        await self.start_job("one")
        written = await self.put("/d/f", b"12345")
        stray = DIRECTORIES.create(written.inode.parent_id, DirectoryUsage(None, Totals(9, 9), None))
        await self.store.apply(WriteRecords(at=1, lock="test", writes=(stray,)))
        await self.advance(INTERVAL_SECONDS)
        assert (await self.report("/d")).totals == Totals(1, 5)
        assert (await self.state()).cursor.startswith("2-")

    async def test_an_import_is_recounted(self):
        await self.put("/d/f", b"12345", principal=BOB)
        await self.start_job("one")
        records = []
        await self.store.export(records.extend)
        assert not [each for each in records if isinstance(each, TableRecord) and each.key.startswith("usage/")]
        other = await self.open_store("other.sqlite3")
        self.addCleanup(other.close)
        self.filesystem = self.make_filesystem(metadata=other)
        assert (await self.report("/")).totals == Totals(0, 0)
        inodes = tuple(each for each in records if isinstance(each, InodeRecord))
        await other.apply(BeginImport(at=1, import_id="1" * 32))
        await other.apply(ImportRecords(at=1, import_id="1" * 32, records=inodes))
        await other.apply(FinishImport(at=1, import_id="1" * 32, store_id=other.store_id))
        assert (await self.report("/d")).totals == await self.charged("bob") == Totals(1, 5)

    async def test_content_is_charged_to_its_writer(self):
        await self.put("/f", b"123")
        await self.put("/f", b"12345", principal=ADMIN)
        assert (await self.charged("alice"), await self.charged("root")) == (Totals(0, 0), Totals(1, 5))
        await self.filesystem.session(ALICE).copy_file("/f", "/copy", WriteSpec(create_only=True))
        assert await self.charged("alice") == Totals(1, 5)
        await self.filesystem.session(ADMIN).set_attributes("/f", AttributeChanges(owner="bob"))
        assert (await self.charged("bob"), await self.charged("root")) == (Totals(1, 5), Totals(0, 0))

    async def test_an_administrators_save_is_not_charged_to_the_owner(self):
        file = (await self.put("/f", b"123")).inode
        draft = (await self.put("/f.tmp", b"12345", principal=ADMIN)).inode
        await self.filesystem.session(ADMIN).move(
            MoveRequest(source=draft.path, destination=file.path, overwrite=True, is_save=True)
        )
        assert (await self.store.get("/f")).owner == "alice"
        assert (await self.charged("alice"), await self.charged("root")) == (Totals(0, 0), Totals(1, 5))

    async def test_every_step_changes_the_state(self):
        """Readers and other nodes detect a step only by the state, also while the feed is quiet."""
        self.patch(steps, "MAX_CHANGES", 8)
        for number in range(20):
            await self.put(f"/tree/{number}/f")
        states, commands = [None], self.count_commands()
        for has_removed in (False, True):
            if has_removed:
                await self.filesystem.session(ALICE).remove("/tree", recursive=True)
            while not await steps.take_step(self.store, self.now(), states[-1]):
                states.append(await STATES.read(self.store, STATE_NAME))
                assert states[-1] != states[-2]
            states.append(await STATES.read(self.store, STATE_NAME))
        assert (commands[0].needs_space, commands[-1].needs_space) == (True, False), "only a recount needs space"

    async def test_usage_requires_read(self):
        await self.put("/shared/private/f")
        await self.filesystem.session(ALICE).set_attributes("/shared/private", AttributeChanges(mode=0o700))
        assert (await self.report("/shared", BOB)).totals.files == 1
        await self.refused(PermissionDenied, self.report("/shared/private", BOB))
        await self.refused(PermissionDenied, self.report("/", Principal("alice", scope="/shared")))

    async def test_only_administrators_see_other_users(self):
        usage = self.filesystem.usage
        assert (await usage.of_user(BOB, "bob")).totals == Totals(0, 0)
        await self.refused(PermissionDenied, usage.of_user(BOB, "alice"))
        await self.refused(PermissionDenied, usage.of_all_users(BOB))
        await self.refused(NotFound, usage.of_user(ADMIN, "nobody"))
