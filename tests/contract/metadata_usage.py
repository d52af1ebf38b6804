"""Usage totals equal a walk of the tree, whatever happens while they are maintained."""

import random
from collections import defaultdict
from contextlib import suppress

from twisted.internet.defer import DeferredList
from twisted.internet.task import Clock

from callfs import paths
from callfs.errors import CallFSError, Conflict
from callfs.fs.usage import job, ledger, pages
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.fs.usage.records import STATE_NAME, STATES, TOTALS
from callfs.metadata.commands import TakeApart, WriteRecords
from callfs.metadata.feed import CHANGES
from callfs.metadata.quotas import NOTHING, Totals, user_account, writer_of
from callfs.metadata.records import DropRecords, prefix_range
from callfs.model import Principal
from tests import tiers
from tests.contract.metadata_base import StoreTests

_USERS = ("alice", "bob", "carol")
_NAMES = ("a", "a.txt", "b", "\u00e9")


class Killed(Exception):
    """The process that runs the job has died."""


class DisturbedStore:
    """A store in which something happens before and after each call."""

    def __init__(self, store, disturb):
        self._store, self._disturb = store, disturb
        self.store_id = store.store_id

    def __getattr__(self, name):
        async def call(*args, **kwargs):
            await self._disturb()
            result = await getattr(self._store, name)(*args, **kwargs)
            await self._disturb()
            return result

        return call


class UsageContract(StoreTests):
    async def count_once(self, store=None, **options):
        store = store or self.store
        return await job.take_step(store, self.make.now, await STATES.read(store, STATE_NAME), **options)

    async def finish_counting(self):
        for _ in range(2000):
            if await self.count_once():
                return
        raise AssertionError("the job makes no progress")

    async def walked_totals(self):
        inodes = {each.id: each for each in await self.everything()}
        totals = defaultdict(Totals, {each.id: NOTHING for each in inodes.values() if each.is_directory})
        for inode in inodes.values():
            if not inode.is_directory:
                file = Totals(1, inode.size)
                totals[user_account(writer_of(inode) or inode.owner)] += file
                while inode.path != paths.ROOT:
                    inode = inodes[inode.parent_id]
                    totals[inode.id] += file
        return dict(totals)

    async def check_read_totals(self, reader):
        expected = dict.fromkeys(map(user_account, _USERS), NOTHING) | await self.walked_totals()
        reading = await reader.read(self.store, Clock(), self.make.now, expected)
        assert reading.accuracy is Accuracy.RECOUNTING or reading.totals == expected
        return reading.accuracy

    async def check_stored_totals(self):
        """The records are exact, and none is left of a removed directory."""
        await self.finish_counting()
        expected = await self.walked_totals()
        stored = await STATES.read(self.store, STATE_NAME)
        assert await ledger.Ledger(self.store, stored.value).totals(expected) == expected
        for key, _ in await self.store.records(*prefix_range(TOTALS.prefix), 100_000):
            assert set(key.split("/")[1:]) - {"in"} <= expected.keys(), key

    def random_command(self, chance, existing):
        def path():
            if existing and chance.random() < 0.5:
                return chance.choice(existing)
            directory = chance.choice(existing) if existing and chance.random() < 0.6 else "/"
            return paths.join(directory, "/".join(chance.choices(_NAMES, k=chance.randint(1, 2))))

        make, principal = self.make, Principal(chance.choice(_USERS), is_admin=True)
        match chance.choices(("put", "mkdir", "move", "remove", "chown", "purge"), (10, 2, 7, 1.5, 1, 1))[0]:
            case "put":
                return make.put(path(), principal=principal, blob=make.blob(chance.randrange(1000)))
            case "mkdir":
                return make.make_directory(path(), principal=principal)
            case "move":
                options = {"create_parents": True, "overwrite_tree": chance.random() < 0.3}
                return make.move(path(), path(), principal=principal, **options)
            case "remove":
                return make.remove(path(), principal=principal, recursive=True)
            case "chown":
                return make.change(path(), principal, owner=chance.choice(_USERS))
        return TakeApart(at=make.tick(), garbage_not_before_at=make.now, limit=3)

    def use_small_batches(self):
        for module, name, value in [
            (job, "MAX_CHANGES", 14),
            (ledger, "BATCH_ENTRIES", 12),
            (ledger, "_MAX_CARRIES", 4),
            (ledger, "_MAX_RELEASE_STEPS", 6),
            (pages, "PAGE_SIZE", 2),
        ]:
            self.patch(module, name, value)

    async def run_history(self, seed, rounds):
        self.use_small_batches()
        chance, reader, existing = random.Random(seed), UsageReader(), []

        async def change(count):
            commands = [self.random_command(chance, existing) for _ in range(count)]
            for succeeded, result in await DeferredList(map(self.store.apply, commands), consumeErrors=True):
                assert succeeded or result.check(CallFSError), result
            existing[:] = await self.listed_paths()

        async def disturb():
            roll = chance.random()
            if roll < 0.06:
                await change(1)
            elif roll < 0.066:
                raise Killed
            elif roll < 0.072:
                await self.count_once(holder="another node")

        disturbed = DisturbedStore(self.store, disturb)
        for number in range(rounds):
            await change(8)
            if number % 12 == 11:
                await self.check_stored_totals()
                await change(3)
                assert await self.check_read_totals(reader) is Accuracy.CURRENT
            if chance.random() < 0.04 and (newest := await CHANGES.read_last(self.store)):
                trim = DropRecords(CHANGES.prefix, newest.key)
                await self.apply(WriteRecords(at=self.make.now, lock="feed", writes=(trim,)))
            reason = "it is time" if number % 12 == 5 else ""
            for attempt in range(3):
                with suppress(Killed, Conflict):
                    await self.count_once(disturbed, holder="node", recount=reason if attempt == 0 else "")
            if chance.random() < 0.3:
                await self.check_read_totals(reader)
        await self.check_stored_totals()

    async def test_usage_equals_a_walk(self):
        await self.run_history(seed=4, rounds=tiers.sized(24, 240))

    async def test_usage_of_a_tree_deeper_than_a_path(self):
        """A recount reaches directories that no request can address."""
        self.use_small_batches()
        self.patch(pages, "_DEEP_PAGE_SIZE", 2)
        long = "/".join(["d" * 250] * (paths.MAX_PATH_BYTES // 251 - 1))
        for name in ("a/1", "a/2", "a/3", "a.txt", "b/1", "c"):
            await self.apply(self.make.put(f"/inner/{long}/{name}"))
        await self.apply(self.make.move("/inner", f"/outer/{long}/inner", create_parents=True))
        await self.finish_counting()
        outer = await self.existing("/outer")
        reading = await UsageReader().read(self.store, Clock(), self.make.now, [outer.id, "@alice"])
        assert reading.totals == {outer.id: Totals(6, 18), "@alice": Totals(6, 18)}
