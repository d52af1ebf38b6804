"""The size of the history, and its effect on quotas."""

from msgspec.structs import replace

from callfs.errors import QuotaExceeded, ServiceUnavailable
from callfs.fs import usage_reports as reports
from callfs.fs.usage import ledger, reader
from callfs.fs.usage.reader import Accuracy
from callfs.fs.usage.records import STATE_NAME, STATES, USERS
from callfs.fs.usage_reports import HistoryTotals
from callfs.jobs.usage import INTERVAL_SECONDS, UsageJob
from callfs.metadata.commands import SetDirectory, WriteRecords
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import NOTHING, Totals
from callfs.model import Level, Principal
from callfs.telemetry.metrics import Metrics
from tests.fs.test_quotas import DAVE, QuotaCase
from tests.support.engine import ADMIN, ALICE, BOB


class HistoryCase(QuotaCase):
    is_purgeable = False

    async def setUp(self):
        await super().setUp()
        self.usage = self.filesystem.usage
        await self.filesystem.session(ALICE).create_directory("/firm")
        for path, policy in [
            ("/", HistoryPolicy(3600, overwrites=True, purgeable=self.is_purgeable)),
            ("/firm", HistoryPolicy(3600, firm=True)),
        ]:
            await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path=path, history=policy))

    def remove(self, path, principal=ALICE):
        return self.filesystem.session(principal).remove(path, recursive=True)

    async def history_of(self, path, principal=ALICE):
        return (await self.usage.of_path(principal, path))[1].history


class TestQuotas(HistoryCase):
    async def test_ordinary_history_does_not_count(self):
        await self.limit("/q", bytes=100)
        for _ in range(2):
            await self.write("/q/d/f", 50, DAVE)
            await self.write("/q/d/f", 50, DAVE)
            await self.remove("/q/d", DAVE)
            assert await self.usage.space(DAVE, "/") == await self.usage.space(ALICE, "/q") == (100, 0)
        assert (await self.usage.of_user(DAVE, "dave")).history == HistoryTotals(Totals(4, 200))

    async def test_a_tree_does_not_count_while_it_is_transferred(self):
        for name in "abcde":
            await self.write(f"/tree/{name}/f", 18, DAVE)
        await self.write("/stays", 10, DAVE)
        self.patch(ledger, "_MAX_TRANSFER_STEPS", 1)
        self.patch(reader, "MAX_SECONDS", 0)
        await self.remove("/tree", DAVE)
        assert await self.usage.space(DAVE, "/") == (90, 10)
        await self.write("/new", 90, DAVE)
        await self.refused(QuotaExceeded, self.write("/more", 1, DAVE))
        assert (await self.usage.of_user(DAVE, "dave")).accuracy is Accuracy.BEHIND

    async def test_firm_history_counts_against_its_writer(self):
        await self.write("/firm/f", 40, DAVE)
        await self.write("/firm/f", 40, DAVE)
        await self.refused(QuotaExceeded, self.write("/firm/f", 21, DAVE))
        await self.remove("/firm/f", DAVE)
        assert await self.usage.space(DAVE, "/") == (20, 80)
        await self.refused(QuotaExceeded, self.write("/elsewhere", 21, DAVE))

    async def test_a_restore_must_fit_into_the_directory(self):
        await self.limit("/q", bytes=100)
        await self.write("/q/tree/f", 60)
        await self.remove("/q/tree")
        await self.write("/q/new", 60)
        await self.refused(QuotaExceeded, self.filesystem.history.restore(ALICE, "/q/tree"))
        await self.remove("/q/new")
        await self.filesystem.history.restore(ALICE, "/q/tree")
        assert await self.usage.space(ALICE, "/q") == (40, 60)


class TestReports(HistoryCase):
    async def setUp(self):
        await super().setUp()
        for path, size in [("/d/f", 1), ("/d/f", 2), ("/d/t/a", 10), ("/d/t/b/c", 20), ("/firm/f", 100)]:
            await self.write(path, size)
        await self.remove("/d/t")
        await self.remove("/firm/f")

    async def test_paths_and_users(self):
        whole = HistoryTotals(Totals(3, 31), Totals(1, 100))
        for report in ((await self.usage.of_path(ALICE, "/"))[1], await self.usage.of_user(ALICE, "alice")):
            assert (report.totals, report.history) == (Totals(1, 2), whole)
        assert await self.history_of("/d") == HistoryTotals(Totals(3, 31))
        assert await self.history_of("/d/f") == HistoryTotals(Totals(1, 1))
        assert await self.history_of("/firm") == HistoryTotals(NOTHING, Totals(1, 100))

    async def test_a_user_with_only_history_is_listed(self):
        await self.write("/bobs", 5, BOB)
        await self.remove("/bobs", BOB)
        assert (await self.usage.of_all_users(ADMIN))[0]["bob"].history == HistoryTotals(Totals(1, 5))

    async def test_only_visible_items_are_added_up(self):
        assert await self.history_of("/d", BOB) == await self.history_of("/", BOB) == HistoryTotals()

    async def test_totals_in_an_older_format_are_counted_again(self):
        whole = (await self.usage.of_user(ALICE, "alice")).history
        await self.usage.start_recount()
        state, user = await STATES.read(self.store, STATE_NAME), await USERS.read(self.store, "@alice")
        writes = (state.replace(replace(state.value, version=0)), user.replace(Totals(1, 2)))
        await self.store.apply(WriteRecords(at=self.now(), lock=STATE_NAME, writes=writes))
        assert (await self.usage.of_user(ALICE, "alice")).history == whole

    async def test_a_read_does_not_fail_if_a_recount_must_wait_for_space(self):
        for command in ("AddRecords", "WriteRecords"):
            self.store.steps.fail(command, ServiceUnavailable("the store is full", 5))
        assert (await self.usage.of_user(ALICE, "alice")).accuracy is Accuracy.RECOUNTING

    async def test_a_key_for_reading_sees_no_history(self):
        for path in ("/", "/d"):
            assert await self.history_of(path, Principal("alice", level=Level.READ)) is None

    async def test_the_work_is_bounded(self):
        self.patch(reports, "MAX_HISTORY_ITEMS", 1)
        assert not (await self.history_of("/d")).is_complete
        self.patch(self.filesystem.history, "list", None)
        assert (await self.history_of("/", ADMIN)).is_complete
        assert (await self.usage.of_path(ALICE, "/d", with_history=False))[1].history is None

    async def test_the_gauge(self):
        metrics = Metrics()
        job = UsageJob("node", self.store, self.now, self.clock, metrics)
        job.startService()
        self.addCleanup(job.stopService)
        await self.advance(INTERVAL_SECONDS)
        sample = metrics.registry.get_sample_value
        assert [sample("callfs_history_bytes", {"retention": each}) for each in ("ordinary", "firm")] == [31, 100]
