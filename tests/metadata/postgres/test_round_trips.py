"""The round trips that requests cost in PostgreSQL, and the batches that save some of them."""

import pytest
from twisted.internet.defer import CancelledError, DeferredList, ensureDeferred, gatherResults

from callfs.errors import MetadataUnavailable, OutcomeUnknown, PermissionDenied
from callfs.fs.buckets.pages import KeyRange
from callfs.fs.usage.records import STATE_NAME, STATES
from callfs.fs.usage.steps import take_step
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.buckets.versions import Deleted, DeleteObject
from callfs.metadata.postgres import batches
from callfs.metadata.postgres.locks import lock_calls
from callfs.metadata.quotas import Totals
from callfs.model import IN_BUCKET, Level, Principal
from tests.fs.test_quota_bounds import BoundTests
from tests.fs.test_quotas import QuotaCase
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.counting_proxies import SqlProxy
from tests.support.engine import ADMIN, ALICE, as_write
from tests.support.postgres_proxy import CommitProxy, Fate

pytestmark = pytest.mark.postgres


def executed(round_trips):
    """Return the round trips apart from those that only prepare a statement."""
    return [each for each in round_trips if each.statements]


class ProxiedCase(PostgresBinding, QuotaCase):
    async def open_store(self, _name):
        self.sql = SqlProxy(self.server().port)
        self.addCleanup(self.sql.close)
        self.dsn = self.server().new_schema()
        return await self.opened(self.sql.dsn(self.dsn))

    async def store_objects(self, names, principal=ALICE):
        await self.filesystem.buckets.create(ALICE, "/bucket")
        paths, spec = [f"/bucket/{name}" for name in names], WriteSpec(create_only=False, preconditions=IN_BUCKET)
        for path in paths:
            await self.filesystem.session(principal).write(path, spec, as_write(b"data")[1])
        return paths

    async def store_usage(self):
        while not await take_step(self.store, self.now(), await STATES.read(self.store, STATE_NAME)):
            pass

    def deletion(self, path, principal=ALICE, **options):
        ids = self.filesystem.buckets.context.parent_ids(path)
        return DeleteObject(
            at=self.now(), principal=principal, path=path, parent_ids=ids, garbage_not_before_at=0, **options
        )


class TestBounds(BoundTests, ProxiedCase):
    """The changes that these tests make have no positions yet."""


class TestCounts(ProxiedCase):
    async def test_a_directory_is_not_locked_during_a_round_trip(self):
        await self.write("/d/first", 1)
        with self.sql.recording() as round_trips:
            await self.write("/d/second", 1)
        transaction = [each for each in executed(round_trips) if each.is_in_transaction_with("BEGIN")]
        assert len(transaction) == 3
        *_, changes, commit = transaction[-1].statements
        assert "UPDATE callfs_fs_tree" in changes
        assert commit == "COMMIT"

    async def test_writes_far_from_a_quota(self):
        await self.limit("/q", bytes=10**9)
        await self.write("/q/first", 1)
        with self.sql.recording() as round_trips:
            for number in range(220):
                await self.write(f"/q/{number}", 1)
        assert len(executed(round_trips)) <= 6 * 220
        assert sum("DELETE FROM callfs_fs_pending_changes" in "".join(each.statements) for each in round_trips) == 1

    async def test_nested_keys_are_listed_and_deleted(self):
        paths, buckets = await self.store_objects(f"h/{n:03}/x/data" for n in range(200)), self.filesystem.buckets
        await self.store_usage()
        with self.sql.recording() as round_trips:
            page = await buckets.keys.page(ALICE, "/bucket", KeyRange())
        assert [inode.path for _, inode in page.entries] == paths
        assert len(executed(round_trips)) <= 50

        with self.sql.recording() as round_trips:
            await gatherResults([ensureDeferred(buckets.versions.delete(ALICE, path)) for path in paths[:100]])
            await buckets.prune(ALICE, *(path.removesuffix("/data") for path in paths[:100]))
            await self.store_usage()
        assert len(executed(round_trips)) <= 600
        assert len(await self.store.walk("/bucket/h")) == 300
        assert await self.store.verify() == []
        reading = await buckets.context.usage.read(self.store, self.clock, self.now(), ["@alice"])
        assert reading.totals == {"@alice": Totals(100, 400)}


class TestBatches(ProxiedCase):
    async def setUp(self):
        await super().setUp()
        self.patient = self.patch(batches, "_MAX_WAIT_SECONDS", 60)

    async def outcomes(self, deferreds):
        found = await DeferredList(deferreds, consumeErrors=True)
        assert await self.store.verify() == []
        return [type(result if success else result.value) for success, result in found]

    async def names(self):
        return [inode.path.removeprefix("/bucket/") for inode in await self.store.walk("/bucket")]

    async def test_a_rejected_or_canceled_command_affects_only_its_key(self):
        await self.store_objects("abcde")
        reader = Principal("alice", level=Level.READ)
        commands = [self.deletion(f"/bucket/{name}", reader if name == "c" else ALICE) for name in "abcdee"]
        applied = [self.store.inner.apply(command) for command in commands]
        applied[3].cancel()
        expected = [Deleted, Deleted, PermissionDenied, CancelledError, Deleted, Deleted]
        assert await self.outcomes(applied) == expected
        assert await self.names() == ["c", "d"]

    async def test_the_last_foreign_entries_of_a_directory(self):
        await self.store_objects(["d/own"])
        paths = await self.store_objects([f"d/{number}" for number in range(5)], ADMIN)
        bucket = await self.store.get("/bucket")
        assert await self.store.with_foreign_entries([bucket.id]) == {bucket.id}
        with self.sql.recording() as round_trips:
            await gatherResults([self.store.apply(self.deletion(path, ADMIN)) for path in paths])
        assert sum("COMMIT" in each.statements for each in round_trips) == 2
        assert not await self.store.with_foreign_entries([bucket.id])
        assert await self.store.verify() == []

    async def test_commands_that_create_the_same_directory(self):
        paths, buckets = await self.store_objects(["a", "d/b", "d/c"]), self.filesystem.buckets
        await buckets.versions.configure(ALICE, "/bucket", is_suspended=False)
        markers = await gatherResults([self.store.apply(self.deletion(path)) for path in paths])
        await buckets.prune(ALICE, "/bucket/d")
        assert await self.names() == []
        pairs = zip(paths, markers, strict=True)
        applied = [self.store.apply(self.deletion(path, version_id=each.version_id)) for path, each in pairs]
        assert await self.outcomes(applied) == [Deleted] * 3
        assert await self.names() == ["a", "d", "d/b", "d/c"]

    @pytest.mark.full
    async def test_a_locked_key_costs_only_its_own_deletion(self):
        self.patient.restore()
        paths = await self.store_objects("abc")
        store = await self.opened(self.dsn, op_timeout_seconds=15)
        with self.server().connect(self.dsn) as other:
            other.execute(f"BEGIN; SELECT {lock_calls(store.opened.schema, paths[:2])}")
            outcomes = await self.outcomes([store.apply(self.deletion(path)) for path in paths])
        assert outcomes == [MetadataUnavailable, MetadataUnavailable, Deleted]

    async def delete_with_fate(self, fate, **options):
        """Delete three versioned objects. The batch of the last two meets the fate."""
        paths = await self.store_objects("abc")
        await self.filesystem.buckets.versions.configure(ALICE, "/bucket", is_suspended=False)
        proxy = CommitProxy(self.server().port)
        self.addCleanup(proxy.close)
        fates = []

        def reached(step):
            if step == "metadata.after_commit" and fates:
                proxy.fate = fates.pop()

        dsn = self.dsn.replace(str(self.server().port), str(proxy.port))
        store = await self.opened(dsn, failpoint=reached, **options)
        fates.append(fate)
        outcomes = await self.outcomes([store.apply(self.deletion(path)) for path in paths])
        assert proxy.fate is Fate.PASSED
        return outcomes

    async def test_a_batch_whose_response_is_lost_is_applied_once(self):
        assert await self.delete_with_fate(Fate.UNANSWERED) == [Deleted] * 3
        page = await self.filesystem.buckets.versions.page(ALICE, await self.store.get("/bucket"), KeyRange(), None)
        assert [key for key, _ in page.entries] == list("aabbcc")

    async def test_a_batch_with_an_unknown_outcome_is_not_repeated(self):
        outcomes = await self.delete_with_fate(Fate.HELD, op_timeout_seconds=5)
        assert outcomes == [Deleted, OutcomeUnknown, OutcomeUnknown]
