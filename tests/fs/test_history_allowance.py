"""What a user's quota does to the history, and to other users."""

from dataclasses import replace as with_fields
from types import SimpleNamespace

from msgspec.structs import replace
from twisted.internet import reactor, task
from twisted.internet.defer import Deferred, DeferredList, succeed

from callfs.errors import QuotaExceeded
from callfs.fs.history_allowance import GRACES, grace_writes
from callfs.fs.policies import PolicyChange
from callfs.fs.types import MoveRequest
from callfs.jobs.charges import charge_moved_trees
from callfs.jobs.health.refusals import check_coming_refusals
from callfs.jobs.purge import history_pools
from callfs.jobs.purge.quota_purge import QuotaPurge
from callfs.metadata.commands import AttributeChanges, SetDirectory, WriteRecords
from callfs.metadata.decisions.tree.charges import TAKEOVERS
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import Shortfall, Totals
from callfs.metadata.records import prefix_range
from callfs.model import Level, Principal, Quota
from callfs.telemetry.metrics import Metrics
from tests.fs.test_history_usage import HistoryCase
from tests.fs.test_quotas import DAVE
from tests.support.advice import follows_advice
from tests.support.engine import ADMIN, ALICE, BOB, chunks, upload

DAY = 86_400
UNLIMITED = Principal("dave")
"""Dave before he had a quota."""


class AllowanceCase(HistoryCase):
    """Dave's quota is 100 bytes. He shares ``/shared`` with Bob, and each has a private home."""

    quota = DAVE.quota

    async def setUp(self):
        await super().setUp()
        self.addCleanup(task.deferLater, reactor, 0)
        self.context = with_fields(self.filesystem.context, clock=reactor, metrics=Metrics())
        await self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(30 * DAY))
        )
        for path, owner in (("/shared", ALICE), ("/dave", DAVE), ("/bob", BOB)):
            await self.filesystem.session(owner).create_directory(path)
            await self.filesystem.session(owner).set_attributes(path, AttributeChanges(mode=0o700))
        self.context.users.replace([ADMIN, ALICE, BOB, DAVE])
        await self.filesystem.grants.change(ALICE, "/shared", {"user:dave": Level.WRITE, "user:bob": Level.WRITE})
        await self.usage.start_recount()

    async def record(self, user):
        return self if user == "dave" else None

    async def purge(self):
        await QuotaPurge(self.context, self, lambda: False).run()

    def make_filesystem(self, **changes):
        return super().make_filesystem(free_allowance=self.make_room, **changes)

    def make_room(self, shortfall):
        return QuotaPurge(self.context, self, lambda: False).make_room(shortfall)

    async def discard(self, *paths, size=50, writer=DAVE, deleter=DAVE):
        for path in paths:
            await self.write(path, size, writer)
            await self.remove(path, deleter)
            await self.advance(1)

    async def lower(self):
        writes = await grace_writes(self.filesystem.context, "dave", None, self.quota)
        await self.store.apply(WriteRecords(at=self.now(), lock="accounts", writes=tuple(writes)))

    async def trash(self):
        return [item.path for item in (await self.filesystem.history.list(ADMIN, "/", recursive=True)).items]

    async def used(self, user):
        return (await self.usage.of_user(Principal(user), user)).totals.bytes

    def move(self, source, destination, principal):
        return self.filesystem.session(principal).move(MoveRequest(source=source, destination=destination))


class TestPurge(AllowanceCase):
    is_purgeable = True

    async def discard(self, *paths, **options):
        for path in paths:
            await super().discard(path, **options)
            await self.purge()  # it sorts the history into the pools

    async def test_history_of_any_age_is_spared_up_to_twice_the_quota(self):
        await self.discard(*(f"/dave/{number}" for number in range(4)))
        await self.advance(2 * DAY)
        await self.purge()
        assert len(await self.trash()) == 4
        await self.write("/dave/live", 100, DAVE)
        assert await self.trash() == ["/dave/2", "/dave/3"]

    async def test_lowering_a_quota_purges_nothing_for_a_day(self):
        await self.discard("/dave/0", "/dave/1", size=1000, writer=UNLIMITED)
        await self.lower()
        await self.filesystem.history.restore(DAVE, "/dave/0")
        await self.remove("/dave/0", DAVE)
        await self.discard("/dave/2", "/dave/3", size=100)
        await self.advance(DAY - 60)
        await self.discard("/dave/4", size=100)
        assert len(await self.trash()) == 5
        await self.advance(60)
        for number in range(5, 25):
            await self.discard(f"/dave/{number}", size=100)
        assert not {"/dave/0", "/dave/1"} & set(await self.trash())

    async def test_a_fast_clock_does_not_end_the_grace(self):
        await self.discard("/dave/0", "/dave/1", size=1000, writer=UNLIMITED)
        await self.lower()
        truth = self.now()
        await self.advance(2 * DAY)
        self.context = with_fields(self.context, lower_bound=lambda: truth)
        assert not await self.make_room(Shortfall("dave", False, "bytes", 1, has_content=True))
        assert len(await self.trash()) == 2

    async def test_the_grace_ends_with_the_history(self):
        await self.discard("/dave/0", size=1000, writer=UNLIMITED)
        await self.lower()
        await self.advance(DAY)
        await self.filesystem.history.purge(DAVE, "/dave", recursive=True)
        await self.purge()
        assert await GRACES.read_page(self.store) == []

    async def test_a_full_home_costs_no_shared_history(self):
        await self.discard("/shared/his")
        await self.discard("/shared/other", size=100, deleter=BOB)
        await self.discard(*(f"/dave/{number}" for number in range(5)))
        assert await self.trash() == ["/dave/1", "/dave/2", "/dave/3", "/dave/4", "/shared/his", "/shared/other"]

    async def test_filling_the_home_does_not_shrink_the_shared_history(self):
        await self.discard(*(f"/shared/{number}" for number in range(4)))
        await self.write("/dave/live", 100, DAVE)
        assert len(await self.trash()) == 4

    async def test_a_directory_in_which_nobody_else_may_write_is_not_shared(self):
        await self.filesystem.session(DAVE).create_directory("/shared/own")
        await self.filesystem.session(DAVE).set_attributes("/shared/own", AttributeChanges(mode=0o700))
        await self.filesystem.grants.change(ADMIN, "/shared/own", {"user:bob": Level.READ})
        await self.discard(*(f"/shared/own/{number}" for number in range(4)))
        await self.write("/dave/live", 100, DAVE)
        assert await self.trash() == ["/shared/own/2", "/shared/own/3"]

    async def test_shared_history_has_its_own_bound(self):
        await self.discard("/dave/0")
        await self.discard("/shared/0", deleter=BOB)
        await self.discard(*(f"/shared/{number}" for number in range(1, 7)))
        assert await self.trash() == ["/dave/0", "/shared/0", *(f"/shared/{number}" for number in range(2, 7))]


class TestChangedGrants(AllowanceCase):
    """One purge job, whose count of the history dates from before a directory was shared."""

    is_purgeable = True

    async def setUp(self):
        await super().setUp()
        self.elapsed = 0
        clock = SimpleNamespace(seconds=lambda: self.elapsed, callLater=reactor.callLater)
        self.job = QuotaPurge(with_fields(self.context, clock=clock), self, lambda: False)
        await self.discard("/dave/kept", "/dave/d/0", "/dave/d/1", "/dave/d/2")
        await self.purge()
        await self.filesystem.grants.change(DAVE, "/dave/d", {"user:bob": Level.WRITE})

    async def purge(self):
        self.elapsed += 10
        await self.job.run()

    def make_room(self, shortfall):
        return self.job.make_room(shortfall)

    async def test_history_that_is_now_shared_costs_no_private_history(self):
        await self.purge()
        await self.write("/dave/live", 100, DAVE)
        assert len(await self.trash()) == 4

    async def test_history_in_too_many_directories_to_check_is_counted_again(self):
        self.patch(history_pools, "_MAX_CHECKED", 2)
        await self.test_history_that_is_now_shared_costs_no_private_history()

    async def test_nothing_is_purged_until_the_history_has_been_counted_again(self):
        await self.refused(QuotaExceeded, self.write("/dave/live", 100, DAVE))
        assert len(await self.trash()) == 4

    async def test_history_that_is_now_shared_counts_against_that_bound(self):
        await self.purge()
        await self.discard("/dave/d/3", "/dave/d/4", "/dave/d/5")
        assert await self.trash() == [*(f"/dave/d/{number}" for number in range(1, 6)), "/dave/kept"]


class TestProtection(AllowanceCase):
    async def test_ransomware_in_a_full_home_is_rolled_back(self):
        for number in range(20):
            await self.write(f"/dave/{number}", 5, DAVE)
        await self.advance(1)
        before = self.now()
        await self.advance(1)
        for number in range(20):
            await self.remove(f"/dave/{number}", DAVE)
            await self.write(f"/dave/{number}.enc", 5, DAVE)
        await self.advance(6 * DAY)
        await self.purge()
        await self.refused(QuotaExceeded, self.write("/dave/0.enc", 5, DAVE))
        await self.filesystem.history.rollback(DAVE, "/dave", before)
        assert (await self.trash(), await self.used("dave")) == ([], 200)

    async def test_a_write_is_refused_until_space_is_freed(self):
        await self.discard("/dave/0", "/dave/1", "/dave/2")
        await self.write("/dave/live", 50, DAVE)
        for path in ("/dave/live", "/dave/new"):
            assert "trash empty" in (await self.refused(QuotaExceeded, self.write(path, 1, DAVE))).message
        unread = upload(chunks(AssertionError("the body was read")), declared_size=1)
        await self.refused(QuotaExceeded, self.filesystem.session(DAVE).write("/dave/new", *unread))
        await self.purge()
        assert len(await self.trash()) == 3
        await self.filesystem.session(DAVE).remove("/dave/live", permanent=True)
        await self.write("/dave/live", 50, DAVE)
        await self.filesystem.history.purge(DAVE, "/dave/0")
        await self.write("/dave/new", 50, DAVE)

    async def test_the_user_can_write_again_once_the_history_has_expired(self):
        await self.discard(*(f"/dave/{number}" for number in range(4)))
        await self.advance(30 * DAY - 60)
        await self.refused(QuotaExceeded, self.write("/dave/new", 1, DAVE))
        await self.advance(120)
        await self.write("/dave/new", 100, DAVE)

    async def test_an_application_gets_its_own_space_back_but_not_that_of_the_person(self):
        await self.discard("/dave/photo", size=100)
        program = replace(DAVE, is_application=True)
        await self.discard(*(f"/dave/{number}" for number in range(9)), writer=program, deleter=program)
        assert await self.trash() == ["/dave/7", "/dave/8", "/dave/photo"]

    @follows_advice("callfs.jobs.health.refusals", "check that no device", "raise the quota")
    async def test_the_status_warns_first_and_a_purgeable_directory_ends_that(self):
        await self.discard("/dave/0", "/dave/1", "/dave/2")
        await self.purge()
        assert await check_coming_refusals(self.context) == []
        await self.discard("/dave/3", size=20)
        await self.purge()
        (finding,) = await check_coming_refusals(self.context)
        assert finding.needs_action
        assert "dave" in finding.text
        assert "--purgeable" in (await self.refused(QuotaExceeded, self.write("/dave/new", 100, DAVE))).message
        await self.filesystem.policies.change(DAVE, "/dave", PolicyChange(history=HistoryPolicy(purgeable=True)))
        await self.purge()
        assert await check_coming_refusals(self.context) == []
        await self.write("/dave/new", 100, DAVE)

    async def test_history_that_the_user_cannot_purge_does_not_block_the_home(self):
        await self.discard(*(f"/shared/{number}" for number in range(4)))
        await self.purge()
        await self.write("/dave/new", 100, DAVE)

    async def test_deletions_by_others_do_not_block_the_user(self):
        for number in range(4):
            await self.discard(f"/shared/{number}", size=100, deleter=BOB)
            await self.purge()
        assert len(await self.trash()) == 4


class TestOvershoot(AllowanceCase):
    async def test_restores_stop_at_twice_the_quota(self):
        await self.discard("/dave/a/f", "/dave/b/f", "/dave/c/f", size=100, writer=UNLIMITED)
        await self.write("/dave/d/f", 100, UNLIMITED)
        await self.remove("/dave/d", DAVE)
        for name in "ab":
            await self.filesystem.history.restore(DAVE, f"/dave/{name}/f")
        for path in ("/dave/c/f", "/dave/d"):
            await self.refused(QuotaExceeded, self.filesystem.history.restore(DAVE, path))
        await self.filesystem.history.restore(ADMIN, "/dave/d")

    async def test_concurrent_restores_take_turns(self):
        paths = [f"/dave/{name}" for name in "abcd"]
        await self.discard(*paths, size=100, writer=UNLIMITED)
        restores = [Deferred.fromCoroutine(self.filesystem.history.restore(DAVE, path)) for path in paths]
        assert sum(is_restored for is_restored, _ in await DeferredList(restores, consumeErrors=True)) == 2

    async def test_a_full_quota_does_not_prevent_restoring_the_files_of_others(self):
        await self.discard("/shared/d/f", size=100, writer=BOB)
        await self.remove("/shared/d", DAVE)
        await self.discard("/dave/f", size=100)
        await self.write("/dave/live", 200, Principal("dave"))
        for path in ("/shared/d", "/shared/d/f"):
            await self.filesystem.history.restore(DAVE, path)
        assert (await self.used("dave"), await self.used("bob")) == (200, 100)

    async def test_concurrent_writes_take_turns(self):
        await self.limit("/q", bytes=100)
        for directory, principal in (("/dave", DAVE), ("/q", ALICE)):
            writes = [Deferred.fromCoroutine(self.write_30(f"{directory}/{n}", principal)) for n in range(8)]
            assert sum(is_written for is_written, _ in await DeferredList(writes, consumeErrors=True)) == 3

    async def write_30(self, path, principal):
        await self.write(path, 30, principal)


class TestMoves(AllowanceCase):
    async def move(self, source, destination, principal):
        """Move as a manager, because nobody else can take another user's entry out of the share."""
        await self.filesystem.grants.change(ADMIN, "/shared", {"user:bob": Level.MANAGE})
        return await super().move(source, destination, principal)

    async def test_a_file_is_charged_to_the_user_who_takes_it_away(self):
        await self.write("/shared/f", 60, DAVE)
        await self.move("/shared/f", "/shared/g", BOB)
        assert await self.used("dave") == 60
        await self.refused(QuotaExceeded, self.move("/shared/g", "/bob/f", replace(BOB, quota=Quota(bytes=59))))
        await self.move("/shared/g", "/bob/f", BOB)
        assert (await self.used("dave"), await self.used("bob")) == (0, 60)

    async def test_a_private_directory_in_the_share_is_out_of_reach_too(self):
        await self.write("/shared/f", 60, DAVE)
        await self.filesystem.session(BOB).create_directory("/shared/own")
        await self.filesystem.session(BOB).set_attributes("/shared/own", AttributeChanges(mode=0o700))
        await self.move("/shared/f", "/shared/own/f", BOB)
        assert (await self.used("dave"), await self.used("bob")) == (0, 60)

    async def test_a_tree_is_charged_afterward(self):
        for name in ("a", "deep/b"):
            await self.write(f"/shared/tree/{name}", 30, DAVE)
        await self.refused(QuotaExceeded, self.move("/shared/tree", "/bob/t", replace(BOB, quota=Quota(bytes=59))))
        await self.move("/shared/tree", "/bob/t", BOB)
        await self.advance(1)
        await self.write("/bob/t/later", 1, ADMIN)
        await self.remove("/bob/t", ADMIN)
        await charge_moved_trees(self.context, lambda: False)
        await self.filesystem.history.restore(ADMIN, "/bob/t")
        assert (await self.used("dave"), await self.used("bob")) == (0, 60)

    async def test_entries_that_move_on_before_the_job_runs_are_charged_too(self):
        for name in ("a", "deep/b"):
            await self.write(f"/shared/tree/{name}", 30, DAVE)
        await self.filesystem.grants.change(BOB, "/bob", {"user:bob": Level.MANAGE})
        await self.move("/shared/tree", "/bob/t", BOB)
        await self.advance(1)
        await self.move("/bob/t/a", "/bob/t/renamed", BOB)
        await self.move("/bob/t/deep", "/bob/deep", BOB)
        await charge_moved_trees(self.context, lambda: False)
        assert (await self.used("dave"), await self.used("bob")) == (0, 60)

    async def test_a_takeover_from_a_stale_view_charges_nothing(self):
        await self.write("/shared/tree/a", 30, DAVE)
        await self.move("/shared/tree", "/bob/t", BOB)
        rows = await self.context.metadata.records(*prefix_range(TAKEOVERS.prefix), 10)
        assert rows
        await self.filesystem.grants.change(ADMIN, "/bob", {"user:dave": Level.MANAGE})
        await self.move("/bob/t", "/dave/t", DAVE)
        await charge_moved_trees(self.context, lambda: False)
        stale = SimpleNamespace(records=lambda *_: succeed(rows))
        await charge_moved_trees(with_fields(self.context, recent_metadata=stale), lambda: False)
        assert (await self.used("dave"), await self.used("bob")) == (30, 0)

    async def test_a_rename_in_a_tree_that_another_user_took_away_costs_nothing(self):
        await self.write("/shared/tree/a", 30, DAVE)
        await self.filesystem.grants.change(BOB, "/bob", {"user:alice": Level.WRITE})
        await self.move("/shared/tree", "/bob/t", BOB)
        await self.move("/bob/t/a", "/bob/t/renamed", ALICE)
        assert await self.used("alice") == 0

    async def test_a_restore_to_another_place_is_a_move(self):
        await self.discard("/shared/f", "/shared/g")
        await self.filesystem.grants.change(ADMIN, "/shared", {"user:bob": Level.MANAGE})
        await self.filesystem.history.restore(BOB, "/shared/f", destination="/bob/f")
        await self.filesystem.history.restore(BOB, "/shared/g")
        assert (await self.used("dave"), await self.used("bob")) == (50, 50)
        assert (await self.usage.of_user(BOB, "bob")).history.ordinary == Totals()

    async def test_an_administrator_takes_nothing_over(self):
        await self.write("/shared/f", 60, DAVE)
        await self.move("/shared/f", "/dave/f", ADMIN)
        assert await self.used("dave") == 60
