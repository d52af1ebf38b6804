"""Policy changes, moves, tiering and rebalancing reach existing files through the walks and the reconciler."""

import math

from twisted.internet.defer import Deferred

from callfs.jobs.redundancy import walker
from callfs.jobs.redundancy.drain import drain_batch
from callfs.jobs.redundancy.rebalancing import Rebalancer, bytes_to_move
from callfs.jobs.redundancy.walker import Walker
from callfs.metadata.storage.stored import stored_of, written_at
from callfs.metadata.storage.topology import NodeReport
from callfs.metadata.storage.walks import TIERING, WALKS
from callfs.storage.cluster_state import probe_cluster, read_groups
from tests.fs.test_coded_content import CONTENT, CodedCase
from tests.support.commands import Commands
from tests.support.engine import ALICE, DAY_SECONDS, NODE
from tests.support.nodes import NODES, S3, SECOND, THIRD


class TestPolicies(CodedCase):
    async def copies(self, *paths):
        return [len(await self.layout_of(path)) for path in paths]

    async def test_an_upgraded_cluster_adds_no_copies_until_asked(self):
        self.patch(walker, "PAGE_SIZE", 2)
        paths = ("/a/b/f", "/a/b/g", "/a/f", "/f")
        for path in paths:
            await self.put_at(NODE, path)
        assert await self.reconcile() == 0
        await self.set_policy("/a/b", survive=2)
        await self.set_policy(survive=1)
        await self.reconcile()
        assert await self.copies(*paths) == [3, 3, 2, 2]
        assert await WALKS.read_page(self.store) == []

    async def test_a_surplus_copy_is_dropped_only_if_the_other_is_intact(self):
        await self.set_policy(survive=1)
        await self.put_at(NODE, "/f")
        await self.damage(self.backend, (await self.blob_of("/f")).id, b"CONTENT")
        await self.set_policy(survive=0)
        await self.reconcile()
        assert await self.copies("/f") == [1]
        assert await self.read_at(NODE, "/f") == b"content"

    async def test_moves_follow_the_policy_of_the_destination(self):
        await self.filesystem.session(ALICE).create_directory("/safe")
        await self.set_policy("/safe", survive=1)
        await self.reconcile()
        for path in ("/f", "/d/e/f"):
            await self.put_at(NODE, path)
        await self.move_at(NODE, "/f", "/safe/f")
        assert stored_of(await self.store.get("/safe/f")).goal.survive == 1
        await self.move_at(NODE, "/d", "/safe/d")
        assert await self.reconcile() == 2
        await self.move_at(NODE, "/safe/d", "/safe/renamed")
        assert await WALKS.read_page(self.store) == []

    async def test_a_directory_that_moves_behind_the_cursor_is_not_missed(self):
        self.patch(walker, "PAGE_SIZE", 2)
        for path in ("/top/b", "/top/c", "/top/z/f"):
            await self.put_at(NODE, path)
        await self.reconcile()
        await self.set_policy("/top", survive=1)
        for name in NODES:
            pages = iter((False, False))
            await Deferred.fromCoroutine(Walker(self.context_of(name), lambda pages=pages: next(pages, True)).run())
        (walk,) = await WALKS.read_page(self.store)
        assert walk.value.after.endswith("/c")
        await self.move_at(NODE, "/top/z", "/top/a")
        await self.reconcile()
        assert await self.copies("/top/a/f") == [2]

    async def test_files_with_paths_that_are_too_long(self):
        deep = "/d" * 2000
        inode = await self.put_at(NODE, f"/a{deep}/f")
        await self.store.apply(Commands().make_directory(f"/below{deep}"))
        await self.move_at(NODE, "/a", f"/below{deep}/x")
        await self.set_policy("/below", survive=1)
        await self.reconcile()
        assert len((await self.store.get_by_id(inode.id)).blob.copies()) == 2

    async def test_shards_none_decodes_unpinned_files(self):
        await self.set_policy(survive=1, shards="2+1", shards_from=0)
        await self.put_at(NODE, "/f", CONTENT, declared_size=len(CONTENT))
        assert len(await self.shards_of("/f")) == 3
        await self.set_policy(shards="none")
        await self.reconcile()
        assert len(await self.places_of("/f")) == 2
        assert await self.read_at(THIRD, "/f") == CONTENT

    async def test_tiering_uses_the_age_of_the_content(self):
        await self.set_policy(survive=1, s3_after=int(3 * DAY_SECONDS))
        old = await self.put_at(NODE, "/old")
        await self.put_at(NODE, "/pinned", backend="localfs")
        await self.advance(2 * DAY_SECONDS)
        await self.heartbeat()
        await drain_batch(self.filesystem.context, NODE, None)
        assert written_at(await self.store.get("/old")) == written_at(old)
        await self.put_at(SECOND, "/young")
        assert await self.reconcile() == 0
        await self.advance(DAY_SECONDS)
        assert await self.reconcile() == 1
        assert await self.places_of("/old") == [S3]
        await self.put_at(SECOND, "/old", b"new")
        assert await self.layout_of("/old") == {SECOND: 1, THIRD: 1}
        await self.set_policy(unset=("s3_after",))
        await self.reconcile()
        assert await TIERING.read_page(self.store) == []

    async def test_an_overfull_node_gives_up_unpinned_files(self):
        await self.set_policy(survive=0)
        for number in range(10):
            await self.put_at(NODE, f"/{number}", bytes(100), backend="localfs" if number < 5 else None)
        await self.heartbeat(NODE, report=NodeReport(free_bytes=1000, used_bytes=1000))
        await self.heartbeat(SECOND, THIRD, report=NodeReport(free_bytes=1600, used_bytes=400))
        self.make_reconciler().startService()
        await self.advance(30)
        moved = [number for number in range(10) if NODE not in await self.layout_of(f"/{number}")]
        assert len(moved) == 3  # 500 per mille, down to within 50 of the mean of 300
        assert min(moved) >= 5

    async def test_rebalancing_waits_for_a_current_report_of_a_returning_node(self):
        """The node responds to probes before it has sent its first heartbeat."""
        await self.set_policy(survive=0)
        await self.put_at(NODE, "/f", bytes(100))
        await self.advance(DAY_SECONDS)
        full, empty = NodeReport(free_bytes=400, used_bytes=1600), NodeReport(free_bytes=1600, used_bytes=400)
        context = self.context_of()

        async def rebalance():
            cluster = await probe_cluster(context)
            await Rebalancer(context, lambda: False).step(cluster, await read_groups(context, cluster), math.inf)
            return list(bytes_to_move(cluster)), NODE in await self.layout_of("/f")

        await self.heartbeat(THIRD, report=empty, late_seconds=3600)
        await self.heartbeat(NODE, SECOND, report=full)
        assert await rebalance() == ([], True)
        await self.heartbeat(SECOND, report=empty)
        assert await rebalance() == ([NODE], True)
        await self.heartbeat(THIRD, report=empty)
        assert await rebalance() == ([NODE], False)
