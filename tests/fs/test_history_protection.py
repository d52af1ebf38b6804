"""No early purge takes the history within ``limits.protect_history_for``."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from twisted.internet import reactor
from twisted.internet.defer import fail, maybeDeferred, succeed

from callfs.errors import HistoryProtected, InsufficientStorage, QuotaExceeded, ServiceUnavailable
from callfs.fs.history_protection import announce_period, protected_period
from callfs.jobs.health.acknowledgments import acknowledge
from callfs.jobs.health.refusals import check_refusals
from callfs.jobs.purge import candidates, trace_purge
from callfs.jobs.purge.space_requests import Resource, SpaceRequests
from callfs.jobs.purge.store_purge import StoreSpace
from callfs.metadata.commands import WriteRecords
from callfs.metadata.decisions.tree.write_locks import MAX_LOCK_CHARACTERS_PER_USER, check_limits
from callfs.metadata.raft.codec import decode_outcome, encode_error
from callfs.runtime.recovering import recovering
from callfs.runtime.unadmitted import AdmissionRequired, Unadmitted
from callfs.storage.context import QuotaSettings
from tests.fs import test_early_purge
from tests.fs.test_early_purge import FILE, GIB, MIB, PurgeCase
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.fs.test_trace_purge import LIMIT, TraceCase
from tests.support import unguarded
from tests.support.engine import NODE, SECOND
from tests.support.nodes import NodesCase


class TestSpace(PurgeCase):
    """Ten items are older than the period, and five are protected."""

    async def setUp(self):
        await super().setUp()
        await self.advance(1000)
        for number in range(5):
            await self.discard(f"/new{number}")
        await self.advance(10)
        await self.purge._run()  # its count includes all items
        self.context.quotas.protected_seconds = 600
        await self.disk.leave(MIB)

    async def test_only_older_history_gives_way_and_only_if_that_helps(self):
        await self.refused(HistoryProtected, self.ask(Resource.DISK, 11 * FILE))
        assert await self.items() == 15
        assert await self.ask(Resource.DISK, 10 * FILE)
        await self.purge._run()
        assert (await self.items(), self.purge.reclaimable_bytes) == (5, 0)
        await self.advance(600)
        assert await self.ask(Resource.DISK, 11 * FILE)

    async def test_a_write_that_could_never_fit_raises_no_alarm(self):
        assert not await self.ask(Resource.DECLARED, GIB)
        assert await check_refusals(self.context) == []

    async def test_repeated_refusals_read_no_item_again(self):
        self.patch(candidates, "_PAGE_SIZE", 1)
        self.patch(candidates.Candidates, "refresh", lambda *_: False)
        for _ in range(2):
            before = self.store.steps.passed["list_children"]
            await self.refused(HistoryProtected, self.ask(Resource.DISK, 15 * FILE))
        assert self.store.steps.passed["list_children"] - before == 3, "each count looks only for new items"

    async def test_a_full_store_keeps_it_and_records_the_alarm_later(self):
        self.space = StoreSpace(0, MIB - 1, MIB, MIB)
        assert await self.ask(Resource.METADATA)
        self.store.steps.fail("WriteRecords", InsufficientStorage("full"))
        await self.refused(HistoryProtected, self.ask(Resource.METADATA))
        assert (await self.items(), list(self.context.alarms.active)) == (5, ["metadata_refusal"])
        await acknowledge(self.context, "metadata_refusal")
        assert (self.context.alarms.active, await check_refusals(self.context)) == ({}, [])

    async def test_history_that_is_too_small_to_help_is_not_blamed(self):
        self.space = StoreSpace(0, 0, GIB, MIB)
        assert not await self.ask(Resource.HEADROOM)
        assert (await self.items(), await check_refusals(self.context)) == (15, [])

    async def test_no_rows_are_purged_for_the_headroom_during_a_backup(self):
        self.space, self.disk.has_backup = StoreSpace(MIB // 2 - 1, 0, MIB, MIB, is_shared=True), True
        await self.disk.leave(self.space.free)
        await self.refused(ServiceUnavailable, self.ask(Resource.HEADROOM))
        assert await self.items() == 15

    async def test_nothing_is_purged_for_the_headroom_of_an_unadmitted_write(self):
        self.space = StoreSpace(MIB // 2 - 1, 0, MIB, MIB)
        apply = SpaceRequests(self.purge.handle, reactor, 60).retrying(succeed)
        with Unadmitted():
            await self.refused(AdmissionRequired, apply(SimpleNamespace(needs_space=True, principal=DAVE)))
        assert await self.items() == 15

    async def test_the_last_use_of_a_key_does_not_take_the_reserve(self):
        asked = []
        requests = SpaceRequests(lambda data: asked.append(data) or succeed(b"refused"), reactor, 60)
        apply = requests.retrying(lambda _: fail(InsufficientStorage("full")))
        for count, attempt in enumerate((apply, recovering(apply))):
            await self.refused(InsufficientStorage, attempt(WriteRecords(at=0, lock="accounts", writes=())))
            assert len(asked) == count

    async def test_too_many_locks_are_no_reason_to_purge(self):
        with pytest.raises(InsufficientStorage) as reworded:
            check_limits([SimpleNamespace(path="/f", owner="x" * MAX_LOCK_CHARACTERS_PER_USER)])
        reworded.value.message = "other words"
        asked, command = [], SimpleNamespace(needs_space=False, principal=DAVE)
        requests = unguarded.space_requests(lambda data: asked.append(data) or succeed(b"refused"), reactor, 60)
        for error, count in ((reworded.value, 0), (InsufficientStorage("full"), 1)):
            outcome = encode_error(error)
            apply = requests.retrying(lambda each, outcome=outcome: maybeDeferred(decode_outcome, each, outcome))
            await self.refused(InsufficientStorage, apply(command))
            assert len(asked) == count

    async def measure_store(self):
        return self.space

    async def test_a_store_that_cannot_be_measured_gets_one_more_attempt(self):
        self.context.quotas.protected_seconds, self.space = DAY, None
        attempts = self.requests.attempts(Resource.METADATA)
        await anext(attempts)
        with pytest.raises(HistoryProtected):
            await anext(attempts)
        assert await self.items() == 15

    async def test_a_clock_that_is_ahead_ends_no_protection(self):
        certain = self.now()
        await self.advance(1000)
        found = candidates.Candidates(replace(self.context, lower_bound=lambda: certain), "disk", lambda _: 1)
        assert (await found.purge(15), await found.purge(5)) == (10, None)


class TestQuota(AllowanceCase):
    is_purgeable = True

    async def test_the_originals_of_a_nearly_full_home_stay_for_the_period(self):
        self.context.quotas.protected_seconds = 7 * DAY
        await self.discard("/dave/original", size=80)
        await self.write("/dave/damaged", 80, DAVE)
        await self.advance(7 * DAY - 60)
        await self.purge()
        await self.remove("/dave/damaged", DAVE)
        assert (
            "protect_history_for" in (await self.refused(QuotaExceeded, self.write("/dave/new", 80, DAVE))).message
        )
        await self.advance(120)
        await self.write("/dave/new", 80, DAVE)
        assert await self.trash() == ["/dave/damaged"]

    async def test_history_beyond_a_short_period_blocks_nothing(self):
        self.context.quotas.protected_seconds = 3600
        await self.discard("/dave/0", "/dave/1", size=100)
        await self.refused(QuotaExceeded, self.write("/dave/new", 100, DAVE))
        await self.advance(3600)
        await self.purge()
        await self.write("/dave/new", 100, DAVE)


class TestTraces(TraceCase):
    async def test_renames_can_be_undone_beyond_the_limit_and_in_a_full_store(self):
        self.context.quotas.protected_seconds = DAY
        self.patch(trace_purge, "MAX_USER_BYTES", LIMIT)
        self.patch(trace_purge, "_MIN_USER_BYTES", LIMIT)
        await self.flood()
        size, self.capacity = await self.trace_bytes(), LIMIT
        await self.job._run()
        with pytest.raises(HistoryProtected):
            await anext(unguarded.space_requests(self.job.handle, reactor, 60).attempts(Resource.METADATA))
        assert await self.problems("/dave", self.before, DAVE) == []
        await self.advance(DAY + 1)
        await self.job._run()
        assert await self.trace_bytes() < size


class TestNodes(NodesCase):
    is_new_store = True
    fill_and_purge, layouts = test_early_purge.TestCluster.fill_and_purge, test_early_purge.TestCluster.layouts

    async def announce(self, node, seconds):
        context = self.context_of()
        settings = replace(context.settings, instance_id=node)
        await announce_period(replace(context, settings=settings, quotas=QuotaSettings(seconds)))

    async def test_the_longest_period_of_the_registered_nodes_applies(self):
        first, second = (each for each in self.nodes if each != NODE)
        for node, seconds, expected in [(first, 5, 5), (second, 9, 9), ("removed", 20, 9), (second, 0, 5)]:
            await self.announce(node, seconds)
            assert await protected_period(self.context_of()) == expected * SECOND

    async def test_protected_history_moves_to_make_room_for_a_write(self):
        await self.announce(next(each for each in self.nodes if each != NODE), DAY)
        await self.fill_and_purge()
        await anext(unguarded.space_requests(self.purge.handle, reactor, 60).attempts(Resource.DISK, MIB + FILE))
        assert sorted(NODE in each for each in await self.layouts()) == [False] * 3 + [True] * 3
