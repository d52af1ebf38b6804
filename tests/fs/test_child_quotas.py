"""Child quotas in the file operations, in the usage reports and in the purge of the history."""

from dataclasses import replace as with_fields

from msgspec.structs import replace
from twisted.internet import reactor, task
from twisted.internet.defer import DeferredList, succeed

from callfs.errors import NotADirectory, PermissionDenied, QuotaExceeded
from callfs.fs.types import MoveRequest
from callfs.fs.usage.reader import Accuracy, Reading, UsageReader
from callfs.fs.usage.records import STATE_NAME, STATES
from callfs.jobs.health.early_purges import check_early_purges
from callfs.jobs.purge import child_purge
from callfs.jobs.purge.quota_purge import QuotaPurge
from callfs.metadata.commands import AttributeChanges, SetDirectory, TakeApart, WriteRecords
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import CHILD_QUOTAS, Totals
from callfs.model import Level, Principal, Quota
from callfs.storage.findings import Verdict
from callfs.telemetry.metrics import Metrics
from tests.fs.test_history_usage import HistoryCase
from tests.support.engine import ADMIN, ALICE, BOB, chunks, started, upload

DAY = 86_400


class ChildCase(HistoryCase):
    """Each subdirectory of Alice's ``/app`` may hold 100 bytes."""

    async def setUp(self):
        await super().setUp()
        await self.limit_children("/app", bytes=100)

    async def limit_children(self, path, **limits):
        await self.filesystem.session(ALICE).create_directory(path)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path=path, child_quota=limits))

    def move(self, source, destination):
        return self.filesystem.session(ALICE).move(MoveRequest(source=source, destination=destination))


class TestWrites(ChildCase):
    async def test_a_body_for_a_new_child_is_not_read_beyond_the_quota(self):
        unread = AssertionError("the body was read")
        for body in (upload(chunks(unread), declared_size=101), upload(chunks(bytes(60), bytes(60), unread))):
            error = await self.refused(QuotaExceeded, self.filesystem.session(ALICE).write("/app/eve/f", *body))
            assert "the directory /app/eve would be exceeded" in error.message
        await self.nothing_left()

    async def test_concurrent_first_uploads_stay_within_the_quota(self):
        writes = [started(self.write(f"/app/eve/{number}", 30)) for number in range(8)]
        results = await DeferredList(writes, consumeErrors=True)
        assert [each.type for is_stored, each in results if not is_stored] == [QuotaExceeded] * 5
        assert await self.usage.space(ALICE, "/app/eve") == (10, 90)

    async def test_the_root_can_have_one_beside_its_hidden_directories(self):
        await self.limit_children("/", bytes=10)
        for _ in range(3):
            await self.write("/bucket/f", 10)
        await self.refused(QuotaExceeded, self.write("/bucket/g", 1))

    async def test_a_deletion_announces_that_the_quota_can_purge_it(self):
        for path in ("/app/eve/f", "/app/direct", "/other/f"):
            await self.write(path, 1)
        for path, has_quota in (
            ("/app/eve/f", True),
            ("/app/eve", True),
            ("/app/direct", False),
            ("/other", False),
        ):
            shortages = await self.filesystem.history.shortages(ALICE, await self.remove(path))
            assert shortages == (("disk", "quota") if has_quota else ()), path


class TestUsage(ChildCase):
    async def test_the_pages_have_every_child_once(self):
        names = [f"{number:02}" for number in range(40)]
        for name in names:
            await self.write(f"/app/{name}/deep/f", int(name))
        await self.write("/app/05.txt", 1000)
        await self.limit("/app/07", files=3)
        for limit in (1, 7, 41, 1000):
            found, after = [], ""
            while after is not None:
                children, after = await self.usage.of_children(ALICE, "/app", after, limit)
                found += [(inode.path, report.totals, report.quota) for inode, report in children]
            quotas = {"07": Quota(bytes=100, files=3)}
            assert found == [(f"/app/{n}", Totals(1, int(n)), quotas.get(n, Quota(bytes=100))) for n in names]
        assert (await self.usage.of_path(ALICE, "/app/08"))[1].quota == Quota(bytes=100)
        assert (await self.usage.of_path(ALICE, "/app/08/deep"))[1].quota == Quota()

    async def test_only_managers_list_them_and_only_under_the_policy(self):
        await self.write("/other/sub/f", 1)
        for principal, path in ((BOB, "/app"), (Principal("alice", level=Level.WRITE), "/app"), (ALICE, "/other")):
            await self.refused(PermissionDenied, self.usage.of_children(principal, path, "", 10))
        await self.refused(PermissionDenied, self.usage.of_children(BOB, "/other/sub/f", "", 10))
        await self.refused(NotADirectory, self.usage.of_children(ADMIN, "/other/sub/f", "", 10))
        assert len((await self.usage.of_children(ADMIN, "/other", "", 10)).children) == 1

        await self.write("/app/bob/f", 7, BOB)
        await self.filesystem.session(BOB).set_attributes("/app/bob", AttributeChanges(mode=0o700))
        await self.refused(PermissionDenied, self.usage.of_children(ALICE, "/app", "", 10))
        await self.filesystem.grants.change(ADMIN, "/app", {"user:alice": Level.MANAGE})
        assert (await self.usage.of_children(ALICE, "/app", "", 10)).children[0][1].totals == Totals(1, 7)


class TestPurge(ChildCase):
    async def setUp(self):
        await super().setUp()
        self.addCleanup(task.deferLater, reactor, 0)
        self.patch(child_purge, "_IDLE_PER_BUSY_SECOND", 0)
        self.context = with_fields(self.filesystem.context, clock=reactor, metrics=Metrics())
        await self.usage.start_recount()
        self.job = None

    async def record(self, user):
        return None

    async def purge(self):
        self.job = self.job or QuotaPurge(self.context, self, lambda: False)
        for _ in range(2):  # one for each unit
            await self.job.run()

    async def discard(self, *paths, size=40):
        for path in paths:
            await self.write(path, size)
            await self.remove(path)
            await self.advance(3)

    async def trash(self):
        items = (await self.filesystem.history.list(ADMIN, "/", recursive=True)).items
        return sorted(item.path for item in items)

    async def test_each_child_loses_only_its_own_oldest_history(self):
        await self.discard("/app/bob/a", "/app/eve2/a", "/app/bob/b", "/other/a", "/other/b", "/other/c")
        await self.discard("/app/direct", size=500)
        others = await self.trash()
        await self.discard("/app/eve/z", "/app/eve/deep/y", "/app/eve/x")
        await self.write("/app/eve/live", 60)
        await self.purge()
        assert await self.trash() == sorted([*others, "/app/eve/deep/y", "/app/eve/x"])
        await self.discard("/app/eve/w")
        await self.purge()
        assert await self.trash() == sorted([*others, "/app/eve/w", "/app/eve/x"])

    async def test_an_inner_child_loses_its_excess_before_the_outer_one_is_examined(self):
        await self.limit_children("/app", bytes=200)
        await self.limit_children("/app/org", bytes=100)
        await self.discard("/app/org/bob/a", "/app/org/bob/b")
        await self.discard("/app/org/eve/a", "/app/org/eve/b", size=100)
        self.patch(child_purge, "_IDLE_PER_BUSY_SECOND", 10**9)
        await self.purge()
        assert await self.trash() == ["/app/org/bob/a", "/app/org/bob/b", "/app/org/eve/b"]
        await self.discard("/app/org/eve/c", size=100)  # Eve's next turn is far away
        await self.purge()
        assert await self.trash() == ["/app/org/bob/a", "/app/org/bob/b", "/app/org/eve/b", "/app/org/eve/c"]
        await self.discard("/app/org/joe/a")
        self.job = None
        await self.purge()
        assert await self.trash() == ["/app/org/bob/b", "/app/org/eve/c", "/app/org/joe/a"]

    async def test_old_versions_count_and_raise_no_alarm(self):
        for _ in range(25):
            await self.write("/app/eve/avatar", 30)
            await self.advance(1)
        await self.purge()
        assert (await self.history_of("/app/eve")).ordinary == Totals(3, 90)
        (finding,) = await check_early_purges(self.store, self.now())
        assert "21 files (630 B) purged early" in finding.text
        assert (finding.verdict, finding.alarm) == (Verdict.SAFE, "")

    async def test_both_limits_apply(self):
        await self.limit_children("/app", files=3)
        await self.discard(*(f"/app/eve/{number}" for number in range(3)))
        await self.discard(*(f"/app/eve/{number}" for number in range(3, 7)), size=0)
        await self.purge()
        assert await self.trash() == ["/app/eve/4", "/app/eve/5", "/app/eve/6"]

    async def test_a_deleted_tree_loses_only_what_does_not_fit(self):
        for name in "ab":
            await self.write(f"/app/eve/tree/{name}", 40)
        await self.remove("/app/eve/tree")
        await self.advance(3)
        await self.discard("/app/eve/f")
        await self.purge()
        assert (await self.history_of("/app/eve")).ordinary == Totals(2, 80)

    async def test_a_larger_plan_keeps_its_history_even_in_the_trash(self):
        await self.limit("/app/eve", bytes=1000)
        await self.discard("/app/eve/old", size=400)
        await self.write("/app/eve/f", 500)
        await self.remove("/app/eve")
        await self.discard("/app/eve/new")
        await self.purge()
        assert (await self.history_of("/app")).ordinary == Totals(3, 940)

    async def test_recreating_a_child_gives_no_second_allowance(self):
        for _ in range(4):
            await self.write("/app/eve/f", 50)
            await self.remove("/app/eve")
            await self.advance(3)
        await self.purge()
        assert (await self.history_of("/app")).ordinary == Totals(2, 100)

    async def test_a_move_puts_no_earlier_history_under_another_quota(self):
        await self.limit("/app/paid", bytes=1000)
        await self.discard("/app/paid/sub/a", "/app/paid/top/a", "/docs/a", "/notes/a", size=400)
        await self.discard("/app/eve/a")
        for source, destination in (
            ("/app/paid/sub", "/app/eve/sub"),
            ("/app/paid/top", "/app/top"),
            ("/docs", "/app/docs"),
            ("/notes", "/app/eve/notes"),
        ):
            await self.move(source, destination)
        await self.purge()
        assert len(await self.trash()) == 5

    async def test_the_history_follows_a_moved_child(self):
        await self.discard("/app/eve/a", "/app/eve/deep/b", "/app/eve/deep/c")
        await self.discard("/app/bob/a", "/app/bob/b", "/app/bob/c")
        await self.move("/app/eve", "/app/eva")
        await self.move("/app/bob", "/archive")
        await self.discard("/app/eva/d")
        await self.purge()
        assert await self.trash() == ["/app/eva/d", "/app/eva/deep/c", "/archive/a", "/archive/b", "/archive/c"]

    async def test_what_was_restored_since_the_scan_does_not_count(self):
        await self.discard("/app/eve/a", "/app/eve/b")
        await self.purge()
        await self.filesystem.history.restore(ALICE, "/app/eve/b")
        await self.discard("/app/eve/c")
        await self.purge()
        assert await self.trash() == ["/app/eve/a", "/app/eve/c"]

    async def check_grace(self, change):
        """Check that a change purges nothing for a day, and then leaves only the newest of two items."""
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(9 * DAY))
        )
        self.patch(child_purge, "_MAX_SCAN_AGE_SECONDS", 0)
        await self.discard("/app/eve/a", "/app/eve/b")
        await self.purge()
        await change()
        await self.advance(DAY - 60)
        await self.purge()
        assert await self.trash() == ["/app/eve/a", "/app/eve/b"]
        await self.advance(60)
        await self.purge()
        assert await self.trash() == ["/app/eve/b"]

    async def test_a_lower_child_quota_has_a_day_of_grace(self):
        await self.check_grace(lambda: self.limit_children("/app", bytes=50))

    async def test_a_new_limit_of_another_unit_has_a_day_of_grace(self):
        await self.check_grace(lambda: self.limit_children("/app", files=1))

    async def test_the_quota_of_one_child_has_a_day_of_grace(self):
        await self.check_grace(lambda: self.limit("/app/eve", bytes=50))

    async def test_clearing_the_quota_of_one_child_has_a_day_of_grace(self):
        await self.limit_children("/app", bytes=50)
        await self.limit("/app/eve", bytes=1000)
        await self.check_grace(lambda: self.limit("/app/eve", bytes=None))

    async def test_a_directory_that_has_only_history_has_a_day_of_grace(self):
        await self.discard("/other/eve/a")
        await self.remove("/other/eve")
        await self.limit_children("/other", bytes=1)
        await self.purge()
        assert await self.trash() == ["/other/eve", "/other/eve/a"]

    async def test_nothing_is_purged_without_the_lease(self):
        await self.discard("/app/eve/a", "/app/eve/b", "/app/eve/c")
        state = await STATES.read(self.store, STATE_NAME)
        taken = state.replace(replace(state.value, holder="another"))
        await self.store.apply(WriteRecords(at=self.now(), lock=STATE_NAME, writes=(taken,)))
        await self.purge()
        assert len(await self.trash()) == 3

    async def test_protected_history_stays(self):
        self.context.quotas.protected_seconds = 600
        await self.discard("/app/eve/a")
        await self.advance(600)
        await self.discard("/app/eve/b", "/app/eve/c", "/app/eve/d")
        await self.purge()
        assert await self.trash() == ["/app/eve/b", "/app/eve/c", "/app/eve/d"]

    async def test_firm_history_neither_counts_nor_goes(self):
        await self.limit_children("/firm", bytes=100)
        await self.discard("/firm/eve/a", "/firm/eve/b", "/firm/eve/c")
        await self.purge()
        assert len(await self.trash()) == 3

    async def test_firm_history_does_not_displace_the_ordinary(self):
        await self.limit_children("/", bytes=100)
        await self.advance(DAY)
        self.context.quotas.protected_seconds = 600
        await self.discard("/eve/a", "/eve/b", "/eve/c")
        await self.advance(600)
        policy = HistoryPolicy(3600, firm=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/eve", history=policy))
        await self.discard("/eve/firm")
        await self.purge()
        assert await self.trash() == ["/eve/b", "/eve/c", "/eve/firm"]

    async def test_expired_history_does_not_displace_older_history(self):
        await self.filesystem.session(ALICE).create_directory("/app/eve/brief")
        policy = HistoryPolicy(60)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/app/eve/brief", history=policy))
        await self.discard("/app/eve/a", "/app/eve/b", "/app/eve/brief/c")
        await self.advance(60)
        await self.purge()
        assert await self.trash() == ["/app/eve/a", "/app/eve/b"]

    async def test_a_child_keeps_no_claim_on_a_directory_that_has_left_it(self):
        await self.discard("/app/eve/given/a", "/app/eve/a", "/app/eve/b", "/app/eve/c")
        await self.move("/app/eve/given", "/app/bob")
        await self.purge()
        assert await self.trash() == ["/app/bob/a", "/app/eve/b", "/app/eve/c"]

    async def test_nothing_is_purged_while_the_size_of_a_tree_is_not_exact(self):
        await self.discard("/app/eve/a", "/app/eve/b")
        await self.write("/app/eve/tree/f", 40)
        await self.remove("/app/eve/tree")
        read = UsageReader.read

        async def read_behind(*arguments):
            found = await read(*arguments)
            return Reading(found.totals, found.users, Accuracy.BEHIND)

        patch = self.patch(UsageReader, "read", read_behind)
        await self.purge()
        patch.restore()
        assert len(await self.trash()) == 3
        await self.purge()
        assert await self.trash() == ["/app/eve/b", "/app/eve/tree"]

    async def test_nothing_is_purged_after_a_rewind(self):
        await self.discard("/app/eve/a", "/app/eve/b", "/app/eve/c")
        self.context = with_fields(self.context, is_rewound=lambda: succeed(True))
        await self.purge()
        assert len(await self.trash()) == 3

    async def test_the_index_forgets_a_directory_that_is_gone(self):
        await self.filesystem.session(ADMIN).remove("/app", recursive=True, permanent=True)
        await self.store.apply(TakeApart(at=self.now(), garbage_not_before_at=0, limit=100))
        await self.purge()
        assert await CHILD_QUOTAS.read_page(self.store) == []
