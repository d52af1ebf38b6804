"""Under pressure, the middle of a burst goes first. Each version has its own size, which identifies it."""

import contextlib
from dataclasses import replace as with_fields
from random import Random

import pytest
from msgspec.structs import replace

from callfs.errors import ServiceUnavailable
from callfs.jobs.health.early_purges import check_early_purges
from callfs.jobs.purge import bursts as burst_module
from callfs.jobs.purge import candidates as candidates_module
from callfs.jobs.purge.candidates import Candidates
from callfs.jobs.purge.pacing import Interrupted, Pacer
from callfs.jobs.purge.space_requests import Resource
from callfs.jobs.purge.store_purge import StoreSpace
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.history.items import BY_PATH
from callfs.metadata.history.traces import TRACES
from callfs.model import FIRM_ID, HISTORY_ID
from tests.fs.test_early_purge import FILE, MIB, ROW, PurgeCase
from tests.fs.test_history_allowance import DAY, AllowanceCase
from tests.fs.test_quotas import DAVE
from tests.support.engine import ADMIN, ALICE

LAPTOP, PHONE = (replace(DAVE, quota=None, key_id=key) for key in ("laptop", "phone"))
PATH = "/dave/d/f"


class BurstCase(AllowanceCase):
    async def setUp(self):
        await super().setUp()
        self.candidates = Candidates(self.context, "disk", lambda _: 1)

    async def save(self, *sizes, device=LAPTOP, path=PATH, pause=60):
        for size in sizes:
            await self.advance(pause)
            await self.write(path, size, device)

    async def sizes(self, directory=HISTORY_ID):
        return [item.size for item in await self.store.list_children(directory)]

    async def thin(self):
        while await self.candidates.purge(1) is not None:
            pass
        return await self.sizes()


class TestKeepers(BurstCase):
    async def test_the_previous_the_first_with_content_and_the_last_stay(self):
        await self.save(1)
        await self.save(0, pause=600)
        await self.save(2, 3, 0, 4, 5, pause=599)
        await self.save(6, pause=600)
        assert await self.thin() == [1, 2, 5]
        assert [each.needs_action for each in await check_early_purges(self.store, self.now())] == [False]

    async def test_a_truncation_does_not_cost_the_last_content(self):
        await self.save(1, 2, 3, 0)
        assert await self.thin() == [1, 3]
        await self.save(4)
        assert await self.thin() == [1]

    async def test_any_schedule_of_thinning_keeps_the_same_versions(self):
        random, bursts, device = Random(0), [], None
        for number in range(1, 150):
            previous, device = device, random.choice([LAPTOP, PHONE, *[device or LAPTOP] * 10])
            pause, size = random.choice([700, *[1, 400] * 6]), random.choice([0, number, number])
            await self.save(size, device=device, pause=pause)
            if device is not previous or pause > 600:
                bursts.append([])
            bursts[-1].append(size)
            if random.random() < 0.4:
                await self.thin()
        expected = []
        for burst in bursts:
            full = [size for size in burst if size]
            expected += dict.fromkeys([*full[:1], *full[-1:], burst[-1]])
        assert await self.thin() == expected[:-1]

    async def test_unknown_credentials_and_firm_history_are_exempt(self):
        for device in (replace(LAPTOP, key_id=None), replace(LAPTOP, via="link")):
            await self.save(1, 2, 3, 4, device=device)
        await self.save(1, 2, 3, 4, device=replace(ALICE, key_id="key"), path="/firm/f")
        assert (len(await self.thin()), await self.sizes(FIRM_ID)) == (7, [1, 2, 3])

    async def test_the_only_configured_key_of_a_user_is_one_credential(self):
        self.context.quotas.single_key_users = frozenset({"dave"})
        await self.save(1, 2, 3, 4, device=replace(LAPTOP, key_id=None))
        assert await self.thin() == [1]

    async def test_a_burst_continues_across_renames(self):
        await self.save(1, 2)
        await self.move(PATH, "/dave/d/g", LAPTOP)
        await self.save(3, 4, path="/dave/d/g", pause=400)
        await self.move("/dave/d", "/dave/e", LAPTOP)
        await self.save(5, 6, path="/dave/e/g", pause=400)
        assert await self.thin() == [1]

    async def test_neither_an_mtime_nor_a_restore_puts_an_original_into_a_burst(self):
        await self.save(1, 2)
        await self.advance(DAY)
        await self.filesystem.session(LAPTOP).set_attributes(PATH, AttributeChanges(mtime=self.now()))
        before = self.now()
        await self.save(3, 4)
        assert await self.thin() == [1, 2, 3]
        await self.filesystem.history.rollback(LAPTOP, PATH, before)
        await self.save(5, 6)
        assert 2 in await self.thin()

    async def test_a_rollback_names_the_version_that_it_lacks(self):
        await self.save(1, 2)
        inside = self.now() + 1_000_000
        await self.save(3)
        await self.thin()
        steps = (await self.filesystem.history.rollback(ADMIN, "/dave", inside)).steps
        assert [(step.path, "was purged" in step.problem) for step in steps] == [(PATH, True)]

    async def test_a_write_that_has_queued_for_long_still_searches_a_short_history(self):
        await self.save(1, 2, 3, 4, 5, 6)
        context = with_fields(self.context, clock=self.clock)
        assert await Candidates(context, "disk", lambda _: 1, waited_seconds=lambda: DAY).suffice(4)

    async def test_each_version_is_judged_once_and_nothing_goes_in_vain(self):
        await self.save(*range(1, 61))
        queries, read = [], self.store.records

        def note_neighbors(start, *args, **options):
            queries.extend([start] if start.startswith((BY_PATH.prefix, TRACES.prefix)) else [])
            return read(start, *args, **options)

        self.patch(self.store, "records", note_neighbors)
        assert not await self.candidates.suffice(100)
        self.patch(burst_module, "_SHORT_SCAN", 10)
        self.candidates._restart()
        assert 0 < (first := len(queries)) < 3 * 60
        assert not await self.candidates.suffice(100)
        assert (len(queries), len(await self.sizes())) == (first, 59)


class TestLongHistory(BurstCase):
    async def setUp(self):
        await super().setUp()
        self.examined = []

        def examine_slowly(item, users, brief_edit=burst_module._brief_edit):
            self.examined.append(item.path)
            self.clock.rightNow += self.context.settings.file_op_timeout_seconds / 40
            return brief_edit(item, users)

        await self.save(1, 2, 3, 4, path="/dave/d/early")
        await self.save(*range(10, 40), pause=601)
        self.patch(burst_module, "_brief_edit", examine_slowly)
        self.candidates = Candidates(with_fields(self.context, clock=self.clock), "disk", lambda _: 1)

    async def test_a_write_finds_a_recent_burst_without_examining_the_rest(self):
        await self.save(51, 52, 53, 54, 55, path="/dave/d/late")
        await self.advance(10)
        assert await self.candidates.suffice(4)
        assert len(self.examined) <= 11

    async def test_each_write_continues_the_search(self):
        await self.save(51, 52, 53, 54, path="/dave/d/middle")
        await self.save(*range(60, 80), pause=601)
        await self.advance(10)
        visits, answer = [], None
        while answer is None and len(visits) < 8:
            self.candidates.refresh(0)
            before = len(self.examined)
            with contextlib.suppress(Interrupted):
                answer = await self.candidates.suffice(5)
            visits.append(len(self.examined) - before)
        assert answer is False
        assert max(visits) <= 11
        assert sorted(self.examined) == [each.path for each in await self.store.list_children(HISTORY_ID)]
        assert await self.candidates.suffice(4)

    async def test_a_finished_search_no_longer_suspends_rescans(self):
        weight = 0
        found = Candidates(with_fields(self.context, clock=self.clock), "disk", lambda _: weight)
        with pytest.raises(Interrupted):
            await found.suffice(1)
        while await found.purge(1) is not None:
            pass
        weight = 1
        await self.advance(3600)
        assert found.refresh()
        assert await found.suffice(1)

    async def test_a_slow_upload_keeps_the_surplus_that_admitted_it(self):
        await self.save(51, 52, 53, 54, path="/dave/d/middle")
        await self.save(*range(60, 80), pause=601)
        await self.advance(10)
        with pytest.raises(Interrupted):
            await self.candidates.suffice(5)
        for _ in range(8):
            with contextlib.suppress(Interrupted):
                await self.candidates.suffice(5)
        await self.advance(3600)
        self.candidates.refresh(0)
        assert await self.candidates.suffice(4)

    async def test_the_searches_of_one_request_share_a_deadline(self):
        pacer, context = Pacer(self.clock, lambda: False), with_fields(self.context, clock=self.clock)
        found = Candidates(context, "disk", lambda _: 1, waited_seconds=pacer.waited_seconds)

        async def request():
            for _ in range(2):
                with pytest.raises(Interrupted):
                    await found.suffice(5)

        await pacer.run(request)
        assert len(self.examined) <= 13


class TestQuota(BurstCase):
    async def test_a_burst_is_thinned_only_for_a_write_that_needs_the_room(self):
        await self.discard("/dave/old", size=90)
        await self.save(20, 21, 22, 23)
        await self.advance(DAY)
        await self.purge()
        assert await self.sizes() == [90, 20, 21, 22]
        await self.write("/dave/new", 60, DAVE)
        assert await self.sizes() == [90, 20]


class TestSpace(PurgeCase):
    """Five surplus versions follow the ten deleted files."""

    async def setUp(self):
        await super().setUp()
        for _ in range(7):
            await self.advance(1)
            await self.write("/often", FILE, replace(ALICE, key_id="key"))

    async def measure_store(self):
        traces = ROW // 2 * len(await TRACES.read_page(self.store))
        return self.space._replace(reusable=self.space.reusable + ROW * (16 - await self.items()) - traces)

    async def check_only_the_surplus_went(self):
        losses, _ = await self.filesystem.history.losses(ADMIN, "/", recursive=True)
        assert ([lost.path for _, lost in losses], await self.items()) == (["/often"] * 5, 11)

    async def test_a_full_disk(self):
        await self.disk.leave(MIB)
        assert await self.ask(Resource.DISK, 5 * FILE)
        await self.check_only_the_surplus_went()

    async def test_a_full_store(self):
        self.space = StoreSpace(0, MIB - 5 * ROW // 2, MIB, MIB)
        assert await self.ask(Resource.METADATA)
        await self.check_only_the_surplus_went()


class TestPersonalSpace(TestSpace):
    is_purgeable = False


class TestProtectedSpace(TestSpace):
    async def setUp(self):
        await super().setUp()
        self.context.quotas.protected_seconds = DAY

    async def test_an_unfinished_search_neither_purges_nor_blames_the_protection(self):
        await self.disk.leave(MIB)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(candidates_module, "_SEARCH_FRACTION", 0)
            patch.setattr(candidates_module, "_MIN_SEARCH_FRACTION", 0)
            with pytest.raises(ServiceUnavailable):
                await self.ask(Resource.DISK, 5 * FILE)
        assert await self.items() == 16
        assert await self.ask(Resource.DISK, 5 * FILE)
        await self.check_only_the_surplus_went()
