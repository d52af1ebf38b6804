"""Far from a limit, upper bounds admit writes. They miss no growth, and never refuse a write."""

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults

from callfs.errors import QuotaExceeded
from callfs.fs.types import MoveRequest
from callfs.fs.usage import bounds
from callfs.model import Principal, Quota
from tests.fs.test_quotas import QuotaCase
from tests.support.engine import ALICE, as_write

LIMIT = 10_000


class BoundTests:
    async def start(self, principal=ALICE, **quota):
        """Make this node use bounds, and return a session on another node."""
        await self.limit("/q", **quota)
        for name in "ab":
            await self.write(f"/q/{name}", 1, principal)
        return self.make_filesystem().session(ALICE)

    async def test_another_node_fills_the_directory(self):
        other = await self.start(bytes=LIMIT)
        await other.write("/q/deep/large", *as_write(bytes(LIMIT - 2)))
        await self.refused(QuotaExceeded, self.write("/q/c", 1))

    async def test_another_node_fills_the_quota_of_the_user(self):
        limited = Principal("alice", quota=Quota(bytes=LIMIT))
        other = await self.start(limited)
        await other.write("/large", *as_write(bytes(LIMIT - 2)))
        await self.refused(QuotaExceeded, self.write("/q/c", 1, limited))

    async def test_a_tree_moves_in(self):
        await self.write("/tree/large", LIMIT - 2)
        other = await self.start(bytes=LIMIT)
        await other.move(MoveRequest(source="/tree", destination="/q/tree"))
        await self.refused(QuotaExceeded, self.write("/q/c", 1))

    async def test_more_changes_than_one_read_returns(self):
        self.patch(bounds, "BATCH_ENTRIES", 3)
        other = await self.start(bytes=LIMIT)
        for number, size in enumerate((0, 0, 0, LIMIT - 3, 1)):
            await other.write(f"/q/{number}", *as_write(bytes(size)))
        await self.refused(QuotaExceeded, self.write("/q/c", 1))

    async def test_a_loose_bound_and_a_lowered_quota(self):
        other = await self.start(bytes=LIMIT)
        await other.write("/elsewhere", *as_write(bytes(5000)))
        await self.limit("/q", bytes=3)
        await self.write("/q/c", 1)
        assert "1 B over the limit of 3 B" in (await self.refused(QuotaExceeded, self.write("/q/d", 1))).message


class TestBounds(BoundTests, QuotaCase):
    """Every change has its position at once."""

    async def test_hundreds_of_writes_share_a_slow_read(self):
        await self.start(bytes=10**9)
        gate, read = Deferred(), self.store.inner.recent_changes

        async def slow_read(*arguments):
            if not gate.called:
                await gate
            return await read(*arguments)

        self.patch(self.store.inner, "recent_changes", slow_read)
        usage, account = self.filesystem.buckets.context.usage, (await self.store.get("/q")).id
        reads = [ensureDeferred(usage.bounds.read(self.store, self.clock, [account])) for _ in range(1000)]
        gate.callback(None)
        assert {each[account].charged.files for each in await gatherResults(reads)} == {2}
