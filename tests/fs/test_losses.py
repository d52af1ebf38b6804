"""History that is destroyed before it expires leaves a record, which takes little space and expires too."""

from dataclasses import replace

from callfs.errors import Conflict
from callfs.fs.history_items import ItemReader
from callfs.fs.types import MoveRequest
from callfs.jobs.health.acknowledgments import acknowledge
from callfs.jobs.health.early_purges import check_early_purges
from callfs.jobs.purge.collector import purge_expired
from callfs.metadata.commands import AttributeChanges, Purge, PurgeReason
from callfs.metadata.history.periods import end_of_period
from callfs.metadata.history.traces import TRACE_ENDS, TRACES
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.support.advice import follows_advice
from tests.support.engine import ADMIN, ALICE, BOB


class TestLosses(AllowanceCase):
    is_purgeable = True

    async def losses(self, path="/", principal=ADMIN):
        found, _ = await self.filesystem.history.losses(principal, path, recursive=True)
        return sorted((item.path, trace.size) for trace, item in found)

    async def destroy(self, *hidden_paths, shortage="disk", reason=PurgeReason.EARLY):
        at = self.now()
        await self.store.apply(
            Purge(at=at, paths=hidden_paths, garbage_not_before_at=at, reason=reason, shortage=shortage)
        )

    async def alarms(self):
        return [(each.alarm, each.needs_action) for each in await check_early_purges(self.store, self.now())]

    async def test_a_quota_purge_is_named_to_those_who_could_have_restored_it(self):
        await self.discard(*(f"/dave/{number}" for number in range(6)))
        assert await self.losses("/dave", DAVE) == [("/dave/0", 50), ("/dave/1", 50)]
        assert await self.losses("/", BOB) == []
        assert await self.alarms() == [("", False)]
        assert "2 files (100 B)" in (await check_early_purges(self.store, self.now()))[0].text
        await self.advance(3 * DAY + 1)
        assert await self.alarms() == []

    async def test_entries_of_a_tree_keep_their_privacy(self):
        for path in ("/shared/t/open", "/shared/t/closed/f"):
            await self.write(path, 7, DAVE)
        await self.filesystem.session(DAVE).set_attributes("/shared/t/closed", AttributeChanges(mode=0o700))
        tree = (await self.remove("/shared/t", DAVE)).hidden_path
        await self.destroy(f"{tree}/open", f"{tree}/closed/f")
        await self.destroy(tree)
        assert await self.losses("/shared", BOB) == [("/shared/t", 0), ("/shared/t/open", 7)]
        assert ("/shared/t/closed/f", 7) in await self.losses("/shared", DAVE)

    async def test_an_older_version_is_not_restored_in_place_of_a_purged_one(self):
        await self.discard("/dave/f", "/dave/f")
        newer, older = (await self.filesystem.history.list(DAVE, "/dave/f")).items
        await self.destroy(newer.hidden_path)
        assert (
            older.version
            in (await self.refused(Conflict, self.filesystem.history.restore(DAVE, "/dave/f"))).message
        )
        await self.filesystem.history.restore(DAVE, "/dave/f", older.version)

    @follows_advice(
        "callfs.jobs.health.early_purges",
        "--acknowledge",
        "list the losses",
        "check the disks",
    )
    async def test_an_acknowledged_purge_is_no_alarm_until_the_next(self):
        for _ in range(2):
            await self.advance(1)
            await self.write("/d/f", 3)
            await self.destroy((await self.remove("/d/f")).hidden_path, shortage=None, reason=PurgeReason.LOST)
            (found,) = (each for each in await check_early_purges(self.store, self.now()) if each.needs_action)
            await acknowledge(self.filesystem.context, found.next_step.partition("--acknowledge ")[2])
            assert set(await self.alarms()) == {("", False)}

    async def test_lost_content_is_reported(self):
        await self.write("/firm/f", 3)
        await self.destroy((await self.remove("/firm/f")).hidden_path, shortage=None, reason=PurgeReason.LOST)
        assert (await self.losses(), await self.alarms()) == ([("/firm/f", 3)], [("lost_purge", True)])

    async def test_a_full_store_gets_one_record_per_directory(self):
        for number in range(30):
            await self.write(f"/d/{number}", 2)
        tree = (await self.remove("/d")).hidden_path
        for start in range(0, 30, 10):
            await self.destroy(*(f"{tree}/{number}" for number in range(start, start + 10)), shortage="metadata")
        assert await self.losses("/d", ALICE) == [("/d/?", 60)]
        assert len(await TRACE_ENDS.read_page(self.store)) == 1

    async def test_permanent_deletions_leave_one_record_without_names(self):
        times = []
        for number in range(20):
            await self.write(f"/dave/secret-{number}", 1, DAVE)
            await self.advance(1)
            times.append(self.now())
            await self.advance(1)
            await self.filesystem.session(DAVE).remove(f"/dave/secret-{number}", permanent=number % 2 == 0)
            await self.filesystem.history.purge(DAVE, "/dave", recursive=True)
            await self.advance(1 + number)
        (stored,) = await TRACES.read_page(self.store)
        assert b"secret" not in stored.key.encode() + stored.data
        assert (await self.losses(), await self.alarms()) == ([], [])
        (entry,) = [found[1] async for _, found in ItemReader(self.store, DAVE, self.now()).traces("/dave", True)]
        assert all(end_of_period(entry.inode, entry.retained.at, at) for at in times)
        assert end_of_period(entry.inode, entry.retained.at, times[-1] - 5_000_000) is None

    async def test_a_rollback_reports_every_kind_of_loss(self):
        names = ("purged", "inside", "coarse", "emptied", "erased")
        for name in names:
            await self.write(f"/dave/{name}/sub/f", 1, DAVE)
        await self.advance(1)
        before = self.now()
        await self.advance(1)
        await self.destroy((await self.remove("/dave/purged/sub/f", DAVE)).hidden_path)
        tree = (await self.remove("/dave/inside/sub", DAVE)).hidden_path
        await self.destroy(f"{tree}/f")
        await self.destroy(tree)
        await self.destroy((await self.remove("/dave/coarse/sub/f", DAVE)).hidden_path, shortage="metadata")
        await self.remove("/dave/emptied/sub/f", DAVE)
        await self.filesystem.history.purge(DAVE, "/dave/emptied", recursive=True)
        await self.filesystem.session(DAVE).remove("/dave/erased/sub/f", permanent=True)
        await self.filesystem.session(ADMIN).move(MoveRequest(source="/dave", destination="/renamed"))
        await self.advance(1)
        after = self.now()
        problems = []
        for name in names:
            page = await self.filesystem.history.rollback(DAVE, f"/renamed/{name}", before)
            problems += sorted(step.path.removeprefix("/renamed/") for step in page.steps if step.problem)
        assert problems == [
            "purged/sub/f",
            "inside/sub",
            "inside/sub/f",
            "coarse/sub",
            "emptied/sub",
            "erased/sub",
        ]
        assert not (await self.filesystem.history.rollback(DAVE, "/renamed", after)).steps
        assert ("/renamed/purged/sub/f", 1) in await self.losses("/renamed", DAVE)

    async def test_records_end_when_their_time_has_certainly_come(self):
        await self.write("/d/f", 1)
        await self.destroy((await self.remove("/d/f")).hidden_path)
        await self.discard("/dave/expires")
        truth = self.now()
        await self.advance(31 * DAY)
        await purge_expired(replace(self.context, lower_bound=lambda: truth), lambda: False)
        assert len(await TRACES.read_page(self.store)) == 1
        while await purge_expired(self.context, lambda: False):
            pass
        assert await TRACES.read_page(self.store) == await TRACE_ENDS.read_page(self.store) == []
