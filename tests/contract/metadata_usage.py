"""Usage totals equal a walk of the tree, whatever happens while they are maintained."""

import random
from contextlib import suppress

from msgspec.structs import replace
from twisted.internet.defer import DeferredList
from twisted.internet.task import Clock

from callfs import paths
from callfs.errors import CallFSError, Conflict
from callfs.fs.usage import ledger, pages, steps
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.fs.usage.records import DIRECTORIES, NO_FILES, ROOTS, STATE_NAME, STATES, TOTALS
from callfs.metadata.commands import Purge, PurgeReason, Restore, SetDirectory, TakeApart, WriteRecords
from callfs.metadata.feed import CHANGES
from callfs.metadata.history.items import item_path
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import NOTHING, Totals, user_account, writer_of
from callfs.metadata.records import DropRecords, prefix_range
from callfs.model import ROOT_INODE_ID, Principal
from callfs.storage.display import ExportedPaths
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
        return await steps.take_step(store, self.make.now, await STATES.read(store, STATE_NAME), **options)

    async def finish_counting(self):
        for _ in range(2000):
            if await self.count_once():
                return
        raise AssertionError("the job makes no progress")

    async def all_inodes(self):
        """All inodes but the root, including the hidden ones."""
        page = await self.store.walk_below(ROOT_INODE_ID, limit=100_000)
        return [replace(each, path=each.path.removeprefix(paths.ELLIPSIS)) for each in page]

    async def walked_totals(self):
        """The totals of all accounts, and those of the users by area."""
        inodes = {each.id: each for each in await self.all_inodes()}
        totals = dict.fromkeys([*ROOTS, *(each.id for each in inodes.values() if each.is_directory)], NOTHING)
        users = dict.fromkeys(map(user_account, _USERS), NO_FILES)
        for inode in inodes.values():
            if not inode.is_directory:
                file, account = Totals(1, inode.size), user_account(writer_of(inode) or inode.owner)
                parent_id = inode.parent_id
                while parent_id not in ROOTS:
                    totals[parent_id] += file
                    parent_id = inodes[parent_id].parent_id
                totals[parent_id] += file
                users[account] = users[account].plus(ROOTS[parent_id], file)
        return totals | {account: each.live + each.firm for account, each in users.items()}, users

    async def check_read_totals(self, reader):
        totals, users = await self.walked_totals()
        directories = {account: each for account, each in totals.items() if account not in users}
        reading = await UsageReader().read(self.store, Clock(), self.make.now, directories)
        assert reading.accuracy is Accuracy.RECOUNTING or reading.totals == directories
        reading = await reader.read(self.store, Clock(), self.make.now, totals)
        assert reading.accuracy is Accuracy.RECOUNTING or (reading.totals, reading.users) == (totals, users)
        return reading.accuracy

    async def check_stored_totals(self):
        """The records are exact, and none is left of a removed directory or of a former area."""
        await self.finish_counting()
        totals, users = await self.walked_totals()
        stored = ledger.Ledger(self.store, (await STATES.read(self.store, STATE_NAME)).value)
        assert (await stored.totals(totals), await stored.users(users)) == (totals, users)
        for key, _ in await self.store.records(*prefix_range(TOTALS.prefix), 100_000):
            names = key.split("/")[1:]
            if names[0] == "in":
                assert int(names.pop(2)) == (await stored.records.get(DIRECTORIES, names[1])).area, key
            assert set(names) - {"in"} <= totals.keys(), key

    def random_history_command(self, chance, retained):
        """Restore or purge an item or an entry in one. ``retained`` maps their hidden paths to the former ones."""
        make, path = self.make, chance.choice(sorted(retained))
        if chance.random() < 0.5:
            path = item_path(path)
        if chance.random() < 0.3:
            return Purge(at=make.tick(), paths=(path,), garbage_not_before_at=make.now, reason=PurgeReason.EARLY)
        destination = chance.choice([None, None, "/" + "/".join(chance.choices(_NAMES, k=2))])
        return Restore(
            at=make.tick(),
            principal=Principal(chance.choice(_USERS), is_admin=True),
            item=item_path(path),
            path=retained[path],
            destination=destination,
            overwrite=chance.random() < 0.7,
            inode_id=make.token_bytes(16).hex(),
            parent_ids=make.parent_ids(destination or retained[path]),
        )

    async def keep_history(self):
        """Retain everything. ``/b`` is protected."""
        admin = Principal("alice", is_admin=True)
        with suppress(CallFSError):
            await self.store.apply(self.make.remove("/b", principal=admin, recursive=True))
        await self.apply(self.make.make_directory("/b"))
        for path, policy in [("/", HistoryPolicy(3600, overwrites=True)), ("/b", HistoryPolicy(3600, firm=True))]:
            await self.apply(SetDirectory(at=self.make.tick(), principal=admin, path=path, history=policy))

    def random_command(self, chance, existing):
        def path():
            if existing and chance.random() < 0.5:
                return chance.choice(existing)
            directory = chance.choice(existing) if existing and chance.random() < 0.6 else "/"
            return paths.join(directory, "/".join(chance.choices(_NAMES, k=chance.randint(1, 2))))

        make, principal = self.make, Principal(chance.choice(_USERS), is_admin=True)
        match chance.choices(("put", "mkdir", "move", "remove", "chown", "purge"), (10, 2, 7, 3, 1, 1))[0]:
            case "put":
                return make.put(path(), principal=principal, blob=make.blob(chance.randrange(1000)))
            case "mkdir":
                return make.make_directory(path(), principal=principal)
            case "move":
                options = {"create_parents": True, "overwrite_tree": chance.random() < 0.3}
                options["replace_directory"] = chance.random() < 0.3
                return make.move(path(), path(), principal=principal, **options)
            case "remove":
                return make.remove(path(), principal=principal, recursive=True, permanent=chance.random() < 0.2)
            case "chown":
                return make.change(path(), principal, owner=chance.choice(_USERS))
        return TakeApart(at=make.tick(), garbage_not_before_at=make.now, limit=3)

    def use_small_batches(self):
        for module, name, value in [
            (steps, "MAX_CHANGES", 14),
            (ledger, "BATCH_ENTRIES", 12),
            (ledger, "_MAX_CARRIES", 4),
            (ledger, "_MAX_TRANSFER_STEPS", 6),
            (pages, "PAGE_SIZE", 2),
        ]:
            self.patch(module, name, value)

    async def run_history(self, seed, rounds, keeps_from):
        self.use_small_batches()
        chance, reader, existing, retained = random.Random(seed), UsageReader(), [], {}

        def command():
            if retained and chance.random() < 0.3:
                return self.random_history_command(chance, retained)
            return self.random_command(chance, existing)

        async def change(count):
            commands = [command() for _ in range(count)]
            for succeeded, result in await DeferredList(map(self.store.apply, commands), consumeErrors=True):
                assert succeeded or result.check(CallFSError), result
            inodes, exported = await self.all_inodes(), ExportedPaths()
            existing[:] = [each.path for each in inodes if not paths.is_hidden(each.path)]
            retained.clear()
            hidden = [each for each in inodes if paths.is_hidden(each.path) and each.id not in ROOTS]
            retained.update({each.path: exported.former(each) for each in hidden})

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
            if number == keeps_from:
                await self.keep_history()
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
        await self.run_history(seed=4, rounds=tiers.sized(24, 240), keeps_from=tiers.sized(4, 60))

    async def test_usage_while_a_tree_keeps_changing_its_area(self):
        """A tree is deleted, restored, partly restored and purged, each time before the transfer has finished."""
        self.use_small_batches()
        await self.keep_history()
        make, admin = self.make, Principal("alice", is_admin=True)
        for number, path in enumerate(f"/t/{one}/{two}/f" for one in "xyz" for two in "xyz"):
            await self.apply(make.put(path, principal=Principal(_USERS[number % 2], is_admin=True)))
        await self.check_stored_totals()

        async def step(command):
            result = await self.apply(command)
            assert not await self.count_once()
            await self.check_read_totals(UsageReader())
            return result

        def restore(item, path):
            fields = {"inode_id": make.token_bytes(16).hex(), "parent_ids": make.parent_ids(path)}
            return Restore(at=make.tick(), principal=admin, item=item.path, path=path, **fields)

        await step(restore((await step(make.remove("/t", principal=admin, recursive=True))).item, "/t"))
        item = (await step(make.remove("/t", principal=admin, recursive=True))).item
        for path in ("/t/x/y/f", "/t/z"):
            await step(restore(item, path))
        for path in (item.path + "/y/x/f", item.path + "/y", item.path):
            await step(Purge(at=make.tick(), paths=(path,), garbage_not_before_at=0, reason=PurgeReason.EARLY))
        await self.check_stored_totals()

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
