"""Epochs, on a store whose file is copied and put back."""

import random
import secrets
import sqlite3
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest
from twisted.internet.defer import succeed

from callfs.errors import BadRequest, CursorExpired, InsufficientStorage, MetadataUnavailable, ServiceUnavailable
from callfs.fs.changes import epochs
from callfs.fs.changes.epochs import begin_epoch, check_epoch, current_epoch
from callfs.fs.feed_entries import latest_cursor
from callfs.jobs.epoch_start import RETRY_SECONDS, EpochStart
from callfs.metadata.commands import WriteRecords
from callfs.metadata.feed import CHANGES, name_of
from callfs.metadata.records import DropRecords
from callfs.web.rest.changes import ChangeResource, FeedPage
from tests.support.engine import ALICE, EngineCase, outcome, started
from tests.tiers import sized


class TestEpochs(EngineCase):
    def start(self, **options):
        return begin_epoch(self.store, self.now(), secrets.token_bytes, **options)

    async def write(self):
        await self.make_filesystem().session(ALICE).create_directory(f"/{secrets.token_hex(8)}")

    async def issue(self):
        cursor = await latest_cursor(self.store)
        return await current_epoch(self.store), cursor

    async def trim(self):
        newest = CHANGES.prefix + name_of((await latest_cursor(self.store)).position)
        await self.store.apply(WriteRecords(at=0, lock="feed", writes=(DropRecords(CHANGES.prefix, newest),)))

    async def is_accepted(self, issued):
        result = await outcome(check_epoch(self.store, *issued))
        assert result is None or isinstance(result, CursorExpired), result
        return result is None

    def copy_database(self, source, target):
        old, new = (sqlite3.connect(self.folder / name) for name in (source, target))
        with closing(old), closing(new):
            old.backup(new)

    async def test_exactly_the_cursors_of_the_surviving_history_are_accepted(self):
        choices, history, issued, snapshots = random.Random(1), (), [], []
        await self.start()
        for step in range(sized(150, 1500)):
            action = choices.choice(["write"] * 4 + ["start", "trim", "snapshot", "revert"])
            if action == "snapshot":
                self.copy_database("metadata.sqlite3", f"{step}.copy")
                snapshots.append((f"{step}.copy", history))
            elif action == "trim":
                await self.trim()
            elif action == "write":
                await self.write()
                history += (step,)
            else:
                if action == "revert" and snapshots:
                    name, history = choices.choice(snapshots[-3:])
                    await self.store.inner.close()
                    self.copy_database(name, "metadata.sqlite3")
                    self.store.inner = await self.open_store("metadata.sqlite3")
                await self.start()
                history += (step,)
            issued.append((await self.issue(), history))
            for each, seen in choices.choices(issued, k=3) + issued[-4:]:
                assert await self.is_accepted(each) == (history[: len(seen)] == seen), step

    async def test_a_cursor_that_is_issued_during_a_start_stays_valid(self):
        await self.start()
        self.store.steps.hold("WriteRecords")
        arrival = self.store.steps.arrival("WriteRecords")
        starting = started(self.start())
        await arrival
        await self.write()
        issued = await self.issue()
        self.store.steps.release("WriteRecords")
        await starting
        await self.write()
        await self.trim()
        assert await self.is_accepted(issued)

    async def test_concurrent_starts_each_begin_an_epoch(self):
        for each in [started(self.start()) for _ in range(8)]:
            await each
        assert (await current_epoch(self.store)).startswith("8-")

    async def test_the_next_start_ends_the_epoch_before_an_interrupted_one(self):
        await self.start()
        await self.write()
        epoch, cursor = await self.issue()
        lost = replace(cursor, position=cursor.position + 1)
        self.store.steps.fail("WriteRecords", None, MetadataUnavailable("down"))
        await self.refused(MetadataUnavailable, self.start())
        assert await self.is_accepted((epoch, cursor))
        await self.start()
        assert [await self.is_accepted((epoch, each)) for each in (cursor, lost)] == [True, False]
        self.patch(epochs, "_MAX_INTERRUPTED", 0)
        assert [await self.is_accepted((epoch, each)) for each in (cursor, lost)] == [True, False]

    async def test_after_a_rewind_only_the_feed_vouches_for_earlier_epochs(self):
        await self.start()
        await self.write()
        earlier = await self.issue()
        await self.start()  # this start may lie between the loss and its detection
        await self.write()
        interrupted = await self.issue()
        await self.start(is_rewind=True)
        later = await self.issue()
        await self.start()
        assert [await self.is_accepted(each) for each in (earlier, interrupted, later)] == [True, True, True]
        await self.write()
        await self.trim()
        assert [await self.is_accepted(each) for each in (earlier, interrupted, later)] == [False, False, True]

    async def test_a_malformed_id(self):
        for text in ("", "1", "0-" + "0" * 16, "9" * 17 + "-" + "0" * 16):
            with pytest.raises(BadRequest, match="cursor"):
                await check_epoch(self.store, text, await latest_cursor(self.store))

    async def test_a_refused_start_is_recorded_later_and_only_once(self):
        service = EpochStart(self.filesystem.context, lambda _, handler: handler)
        self.store.steps.fail("WriteRecords", InsufficientStorage("full"), MetadataUnavailable("down"))
        await service.record()
        service.startService()
        for is_recorded in (False, True, True):
            await self.advance(RETRY_SECONDS)
            assert await service.is_recorded() == is_recorded
        assert self.store.steps.passed["applied WriteRecords"] == 1
        await service.stopService()

    async def test_retries_share_a_record_and_distrust_a_feed_that_has_moved(self):
        await self.start()
        for has_moved, number in ((False, 2), (True, 4)):
            await self.write()
            issued = await self.issue()
            service = EpochStart(self.filesystem.context, lambda _, handler: handler)
            self.store.steps.fail("WriteRecords", None, InsufficientStorage("full"), InsufficientStorage("full"))
            await service.record()
            service.startService()
            await self.advance(RETRY_SECONDS)
            assert not await service.is_recorded()
            if has_moved:
                await self.write()
            await self.advance(RETRY_SECONDS)
            await service.stopService()
            assert await service.is_recorded()
            assert (await current_epoch(self.store)).startswith(f"{number}-")
            await self.write()
            await self.trim()
            assert await self.is_accepted(issued) != has_moved

    async def test_a_trimmed_cursor_waits_for_the_record_of_the_start(self):
        await self.start()
        is_recorded = True
        resource = ChangeResource(self.make_filesystem(), lambda _: succeed(ALICE), lambda: succeed(is_recorded))

        async def read(**parameters):
            parameters["rescan"] = "true"
            request = SimpleNamespace(
                method="GET", headers={}, principal=ALICE, path="/", parameters=parameters, header=lambda _: None
            )
            return msgspec.json.decode((await resource.read(request)).body, type=FeedPage)

        cursor = (await read()).cursor
        await self.write()
        await self.write()
        await self.trim()
        is_recorded = False
        await self.refused(ServiceUnavailable, read(cursor=cursor))
        assert (await read(cursor=cursor.rpartition(".")[0])).changes[0].kind == "rescan"
        is_recorded = True
        assert (await read(cursor=cursor)).changes[0].kind == "rescan"
