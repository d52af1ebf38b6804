"""A directory's child quota limits each of its subdirectories."""

from msgspec.structs import replace
from twisted.internet.task import Clock

from callfs.errors import Conflict, PermissionDenied, QuotaExceeded
from callfs.fs.usage.reader import UsageReader
from callfs.metadata.commands import BeginImport, ImportRecords, SetDirectory
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.decisions.tree.quotas import NEEDED_ACCOUNTS
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.quotas import CHILD_QUOTAS, NO_QUOTA, own_quota
from callfs.metadata.storage.policy import StoragePolicy
from callfs.model import Level, Principal, Quota
from callfs.tokens import TokenLimits
from tests.contract.history_model import restore
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN

ALICE, BOB = Principal("alice"), Principal("bob")


class ChildQuotaContract(StoreTests):
    def set_policy_of(self, path, principal=ADMIN, **fields):
        return SetDirectory(at=self.make.tick(), principal=principal, path=path, **fields)

    async def limit_children(self, **limits):
        await self.apply(self.make.make_directory("/app"))
        await self.apply(self.set_policy_of("/app", child_quota=limits))

    async def with_usage(self, command):
        """Apply a command with the totals that it asks for, and return whether they let it pass."""
        usage = {}
        while True:
            try:
                await self.apply(replace(command, usage=usage))
                return True
            except QuotaExceeded:
                return False
            except Conflict as conflict:
                accounts = [*usage, *conflict.details[NEEDED_ACCOUNTS]]
                usage = (await UsageReader().read(self.store, Clock(), self.make.now, accounts)).totals

    def write_fits(self, path, size):
        return self.with_usage(self.make.put(path, blob=self.make.blob(size)))

    async def test_each_child_has_the_quota_from_its_first_file(self):
        await self.limit_children(bytes=100, files=2)
        assert not await self.write_fits("/app/eve/deep/a", 101)
        assert await self.listed_paths("/app") == []
        for child in ("eve", "bob"):
            assert await self.write_fits(f"/app/{child}/deep/a", 60)
            assert not await self.write_fits(f"/app/{child}/b", 41)
            assert await self.write_fits(f"/app/{child}/b", 40)
            assert not await self.write_fits(f"/app/{child}/c", 0)
        for size in (500, 1000):
            assert await self.write_fits("/app/direct", size)
        assert own_quota(await self.existing("/app/eve")) == NO_QUOTA
        await self.apply(self.set_policy_of("/app", child_quota={"bytes": None, "files": None}))
        assert await self.write_fits("/app/eve/c", 1000)

    async def test_a_child_keeps_the_limits_that_it_does_not_set(self):
        await self.limit_children(bytes=100, files=2)
        await self.apply(self.set_policy_of("/app", quota={"bytes": 1000}))
        await self.apply(self.make.make_directory("/app/eve"))
        await self.apply(self.set_policy_of("/app/eve", ALICE, quota={"bytes": 5000}))
        assert not await self.write_fits("/app/eve/a", 1001)
        results = [await self.write_fits(f"/app/eve/{name}", 300) for name in "abc"]
        assert results == [True, True, False]

    async def test_what_is_moved_in_must_fit(self):
        await self.limit_children(bytes=100)
        for path, size in (("/large/sub/f", 101), ("/paid/f", 101), ("/small/f", 60), ("/app/direct", 101)):
            assert await self.write_fits(path, size)
        await self.apply(self.set_policy_of("/paid", quota={"bytes": 200}))
        for source, destination, fits in (
            ("/large", "/app/large", False),
            ("/large", "/app/new/large", False),
            ("/app/direct", "/app/new/f", False),
            ("/paid", "/app/paid", True),
            ("/small", "/app/small", True),
            ("/large/sub", "/app/small/sub", False),
            ("/large/sub/f", "/app/f", True),
        ):
            assert await self.with_usage(self.make.move(source, destination, create_parents=True)) == fits, source
        assert not await self.write_fits("/app/small/g", 41)

    async def test_a_child_above_its_quota_can_be_renamed_and_restored(self):
        assert await self.write_fits("/app/eve/f", 500)
        await self.apply(self.set_policy_of("/app", child_quota={"bytes": 100}, history=HistoryPolicy(3600)))
        assert await self.with_usage(self.make.move("/app/eve", "/app/eva"))
        item = (await self.apply(self.make.remove("/app/eva", recursive=True))).item
        assert not await self.with_usage(restore(self.make, item, destination="/app/other"))
        assert await self.with_usage(restore(self.make, item))

    async def test_only_a_manager_of_the_parent_changes_the_quota_of_a_child(self):
        for command in (self.make.make_directory("/app/eve/deep"), self.make.make_directory("/other/eve")):
            await self.apply(command)
        plan = {"quota": {"bytes": 5}}
        await self.refused(self.set_policy_of("/app/eve", ALICE, **plan), PermissionDenied)
        await self.refused(self.set_policy_of("/app", ALICE, child_quota={"bytes": 5}), PermissionDenied)
        await self.apply(self.set_policy_of("/app", child_quota={"bytes": 100}))
        await self.apply(self.set_policy_of("/app/eve", ALICE, **plan))
        for path in ("/", "/app", "/app/eve/deep", "/app/gone/deep", "/other/eve"):
            await self.refused(self.set_policy_of(path, ALICE, **plan), PermissionDenied)
        for more in ({"storage": StoragePolicy(survive=0)}, {"child_quota": {"bytes": 5}}):
            await self.refused(self.set_policy_of("/app/eve", ALICE, **plan, **more), PermissionDenied)
        for limited in (replace(ALICE, level=Level.WRITE), replace(ALICE, scope="/app/eve")):
            await self.refused(self.set_policy_of("/app/eve", limited, **plan), PermissionDenied)

        await self.apply(self.make.make_directory("/app/bob", "bob", mode=0o700))
        for principal in (BOB, ALICE):  # an owner does not manage a directory with the entries of others
            await self.refused(self.set_policy_of("/app/bob", principal, **plan), PermissionDenied)
        grants = {"user:alice": Level.MANAGE}
        await self.apply(SetAccess(at=self.make.tick(), principal=ADMIN, path="/app", grants=grants))
        await self.refused(
            self.set_policy_of("/app/bob", ALICE, **plan, history=HistoryPolicy(1)), PermissionDenied
        )
        assert own_quota(await self.apply(self.set_policy_of("/app/bob", ALICE, **plan))) == Quota(bytes=5)

    async def test_a_token_creates_at_most_eight_directories(self):
        await self.limit_children(files=100)
        holder = replace(ALICE, token=TokenLimits(path="/", ops=("create",), expires_at=0, max_size=10))
        await self.refused(self.make.put("/app" + "/d" * 9 + "/f", principal=holder), PermissionDenied)
        assert await self.with_usage(self.make.put("/app" + "/d" * 8 + "/f", principal=holder))
        await self.refused(self.make.create("/app/d" + "/e" * 9 + "/f", principal=holder), PermissionDenied)
        assert await self.with_usage(self.make.put("/app/d" + "/e" * 9 + "/f"))
        assert await self.with_usage(self.make.put("/free" + "/d" * 9 + "/f", principal=holder))

    async def test_the_index_of_child_quotas_follows_changes_and_imports(self):
        await self.limit_children(bytes=100)
        await self.apply(self.set_policy_of("/app", child_quota={"files": 2}))
        for limit in (5, None):
            await self.apply(self.set_policy_of("/", child_quota={"bytes": limit}))
        records, target = [], await self.open_store()
        await self.store.export(records.extend)
        await target.apply(BeginImport(at=0, import_id="import"))
        await target.apply(ImportRecords(at=0, import_id="import", records=tuple(records)))
        for store in (self.store, target):
            found = [(each.name, each.value) async for each in CHILD_QUOTAS.read_all(store)]
            assert found == [((await self.existing("/app")).id, Quota(bytes=100, files=2))]
