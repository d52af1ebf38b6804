"""A list does not look up the stored items that it does not show."""

from contextlib import ExitStack
from unittest import mock

from msgspec.structs import replace

from callfs.fs import history_items, subtree_ids
from callfs.fs.history import ways_in
from callfs.fs.links import shared
from callfs.metadata.history.items import Kind
from callfs.model import Level
from tests.fs.test_history import CARL, HistoryCase
from tests.support.engine import ADMIN, ALICE, BOB

OTHERS = 40
READS = ("get", "get_by_id", "get_chain", "records", "list_children", "walk_below", "list_links", "links_to")


class TestListCosts(HistoryCase):
    async def setUp(self):
        await super().setUp()
        for module in (shared, ways_in):
            self.patch(module, "FEW_LOOKUPS", 4)
        self.links = self.filesystem.links

    async def cost(self, listing):
        """Return the result of a listing, and the number of its store reads and located items."""
        with ExitStack() as stack:
            targets = [(self.store.inner, name) for name in READS] + [(history_items, "locate")]
            spies = [stack.enter_context(mock.patch.object(*each, wraps=getattr(*each))) for each in targets]
            return await listing(), sum(spy.call_count for spy in spies)

    async def check(self, add_other, listing, expected):
        """Check that twice as many other items add next to nothing to the cost."""
        costs = []
        for start in (0, OTHERS):
            for number in range(start, start + OTHERS):
                await add_other(f"/others/{number}")
            found, cost = await self.cost(listing)
            assert found == expected
            costs.append(cost)
        assert costs[1] - costs[0] < OTHERS // 4, costs

    async def link(self, path, seconds=3600):
        await self.put(path)
        await self.links.issue(ALICE, path, seconds)

    async def linked(self, path, principal=ALICE):
        return [each.path or each.deleted_path async for each in self.links.usable_links(principal, below=path)]

    async def deleted(self, path, principal=BOB, **options):
        await self.put(path, principal=principal, **options)
        await self.remove(path)

    async def test_links_of_a_path(self):
        for seconds, path in enumerate(("/old/live", "/old/gone", "/old/tree/gone"), 7200):
            await self.link(path, seconds)
        await self.links.issue(BOB, "/old/live", 7200)
        await self.link("/old/early", 1000)
        await self.remove("/old/gone")
        await self.remove("/old/tree")
        await self.move("/old", "/d")
        await self.check(self.link, lambda: self.linked("/d"), ["/d/early", "/d/live", "/d/gone", "/d/tree/gone"])

    async def test_links_of_a_tree_that_is_too_large_to_walk(self):
        self.patch(subtree_ids, "_ENTRIES_PER_LOOKUP", 0)
        for number in range(6):
            await self.link(f"/others/{number}")
        await self.link("/d/file")
        assert await self.linked("/d") == ["/d/file"]

    async def test_ways_in_to_the_trash(self):
        async def share(path):
            await self.link(f"{path}/file")
            await self.grant(path, "user:bob", Level.READ)

        async def listing():
            ways = await ways_in.TrashAccess(self.filesystem.context, self.links).ways_in(ADMIN, "/d")
            return [(each.kind, each.path) for each in ways]

        await share("/d/gone")
        await self.remove("/d/gone")
        await self.check(share, listing, [("grant", "/d/gone"), ("link", "/d/gone/file")])

    async def test_shared_with_me(self):
        async def share(path, subject="user:bob"):
            await self.put(f"{path}/file")
            await self.grant(path, subject, Level.READ)

        async def listing():
            return [each.inode.path for each in await self.filesystem.grants.shared_with(CARL)]

        await share("/d", "user:carl")
        await self.check(share, listing, ["/d"])

    async def test_trash_among_versions(self):
        async def overwrite(path):
            await self.put(path)
            await self.put(path, b"new")

        await self.deleted("/gone")
        await self.check(overwrite, lambda: self.paths(BOB, kinds=[Kind.DELETED]), ["/gone"])

    async def test_trash_among_that_of_other_users(self):
        await self.deleted("/d/gone")
        await self.grant("/d", "user:carl", Level.WRITE)
        await self.check(self.deleted, lambda: self.paths(CARL), ["/d/gone"])

    async def test_newest_trash_among_that_of_other_directories(self):
        await self.deleted("/d/gone")
        await self.check(self.deleted, lambda: self.paths(ADMIN, "/d", by_time=True), ["/d/gone"])

    async def test_versions_of_a_file(self):
        await self.deleted("/d/gone")
        await self.check(self.deleted, lambda: self.paths(BOB, "/d/gone", recursive=False), ["/d/gone"])

    async def test_an_unlisted_file_does_not_hide_a_neighbor_that_differs(self):
        await self.put("/d/live")
        await self.grant("/d", "user:carl", Level.WRITE)
        for name, mode in (("a", 0o600), ("b", 0o644), ("c", 0o600), ("d", 0o644)):
            await self.deleted(f"/d/{name}", mode=mode)
        assert {"/d/b", "/d/d"} <= set(await self.paths(CARL))
        assert await self.paths(ADMIN, "/d/b", by_time=True) == ["/d/b"]
        assert await self.paths(replace(CARL, scope="/d/b"), "/d/b", by_time=True) == ["/d/b"]
