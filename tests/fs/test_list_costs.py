"""A list does not look up the stored items that it does not show."""

import contextlib
from collections.abc import Sized
from functools import partial
from random import Random
from unittest import mock

from msgspec.structs import replace

from callfs.errors import CallFSError
from callfs.fs import history_items, history_shortlist, subtree_ids
from callfs.fs.history import ways_in
from callfs.fs.links import shared
from callfs.metadata.decisions.namespace import rename
from callfs.metadata.history import authors, lineage
from callfs.metadata.history.items import Kind
from callfs.metadata.history.lineage import NO_LINEAGE
from callfs.model import Level
from tests.fs.test_history import CARL, HistoryCase
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, BOB
from tests.tiers import sized

OTHERS = 40
READS = (
    *("get", "get_by_id", "get_chain", "records", "list_children", "walk_below", "search", "select"),
    *("list_links", "links_to"),
)


async def cost_of(store, action):
    """Return the result of an action, and the number of its store reads, of their rows, and of located items."""
    rows = []

    def counting(read):
        def count(result):
            rows.append(1 + (len(result) if isinstance(result, Sized) else getattr(result, "omitted", 0)))
            return result

        return lambda *arguments, **options: read(*arguments, **options).addCallback(count)

    with contextlib.ExitStack() as stack:
        for name in READS:
            stack.enter_context(mock.patch.object(store, name, counting(getattr(store, name))))
        located = stack.enter_context(mock.patch.object(history_items, "locate", wraps=history_items.locate))
        return await action(), sum(rows) + located.call_count


class TestListCosts(HistoryCase):
    async def setUp(self):
        await super().setUp()
        for module in (shared, ways_in):
            self.patch(module, "FEW_LOOKUPS", 4)
        self.patch(shared, "PAGE_SIZE", 8)
        self.patch(history_shortlist, "MAX_ITEMS", 20)
        self.patch(history_items, "_PAGE_SIZE", 10)
        self.links = self.filesystem.links

    async def check(self, add_other, listing, expected):
        """Check that twice as many other items add next to nothing to the cost."""
        costs = []
        for start in (0, OTHERS):
            for number in range(start, start + OTHERS):
                await add_other(f"/others/{number}")
            found, cost = await cost_of(self.store.inner, listing)
            assert found == expected
            costs.append(cost)
        assert costs[1] - costs[0] < OTHERS // 4, costs

    async def link(self, path, seconds=3600):
        await self.put(path)
        await self.links.issue(ALICE, path, seconds)

    async def linked(self, path, principal=ALICE):
        return [
            each.path or each.deleted_path
            async for each in self.links.usable_links(principal, below=path, only_own=True)
        ]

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

        async def link_and_delete(path):
            await self.link(path)
            await self.remove(path)

        expected = ["/d/early", "/d/live", "/d/gone", "/d/tree/gone"]
        await self.check(link_and_delete, lambda: self.linked("/d"), expected)

    async def test_links_of_a_tree_that_is_too_large_to_walk(self):
        self.patch(subtree_ids, "_ENTRIES_PER_LOOKUP", 0)
        for number in range(6):
            await self.link(f"/others/{number}")
        await self.link("/d/file")
        assert await self.linked("/d") == ["/d/file"]

    async def test_ways_in_to_the_trash_of_a_directory_that_has_forgotten_a_former_path(self):
        self.patch(lineage, "MAX_FORMER_PATHS", 2)
        await self.link("/a/0/linked", 7200)
        await self.remove("/a/0/linked")
        for number in range(3):
            await self.deleted(f"/a/{number}/gone-{number}")
            await self.move(f"/a/{number}", f"/a/{number + 1}")
        await self.put("/b/live")
        await self.move("/a/3", "/b/d")
        ways = await ways_in.TrashAccess(self.filesystem.context, self.links).ways_in(ADMIN, "/b")
        assert [(each.kind, each.path) for each in ways] == [("link", "/b/d/linked")]
        for number in range(3):
            await self.filesystem.history.purge(ADMIN, f"/b/d/gone-{number}")
        assert await ways_in.TrashAccess(self.filesystem.context, self.links).ways_in(ADMIN, "/b") == ways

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

        async def listing():
            return [await self.paths(each, kinds=[Kind.DELETED]) for each in (BOB, ADMIN)]

        await self.check(overwrite, listing, [["/gone"]] * 2)

    async def test_trash_among_that_of_other_users(self):
        await self.deleted("/d/gone")
        await self.grant("/d", "user:carl", Level.WRITE)

        async def listing():
            return await self.paths(CARL), await self.paths(CARL, by_time=True), await self.paths(ALICE)

        await self.deleted("/own", ALICE)
        await self.check(self.deleted, listing, (["/d/gone"], ["/d/gone"], ["/own"]))

    async def test_trash_of_a_directory_that_moved_without_a_lineage(self):
        with (
            mock.patch.object(authors, "CONFIGURED", authors.UNKNOWN),
            mock.patch.object(rename, "track_move", return_value=(NO_LINEAGE, ())),
            mock.patch.object(rename, "trace_departure", return_value=()),
        ):
            await self.link("/old/gone", 7200)
            await self.remove("/old/gone")
            await self.grant("/old", "user:carl", Level.WRITE)
            await self.move("/old", "/d")
        for number in range(6):
            await self.link(f"/others/{number}")
            await self.deleted(f"/others/gone-{number}")
        assert await self.paths(CARL) == await self.paths(ADMIN, "/d", by_time=True) == ["/d/gone"]
        assert await self.linked("/d") == ["/d/gone"]

    async def test_trash_of_a_directory_that_has_forgotten_a_former_path(self):
        self.patch(lineage, "MAX_FORMER_PATHS", 2)
        await self.put("/0/live", principal=BOB)
        await self.grant("/0", "user:carl", Level.WRITE)
        for number in range(3):
            await self.deleted(f"/{number}/gone-{number}")
            await self.move(f"/{number}", f"/{number + 1}")
        assert await self.paths(CARL) == [f"/3/gone-{number}" for number in range(3)]

    async def test_shortlists_change_no_listing(self):
        self.patch(history_shortlist, "MAX_ITEMS", 1000)
        for seed in range(sized(2, 30)):
            random, top = Random(seed), f"/{seed}"
            names = [f"{top}/{each}" for each in ("a", "b", "c", "a/a", "a/b", "b/a", "a/a/a")]
            for _ in range(80):
                path, other, user = random.choice(names), random.choice(names), random.choice([ALICE, BOB])
                action = random.choice(
                    [
                        *[partial(self.put, f"{path}/f", principal=user)] * 4,
                        partial(self.remove, f"{path}/f"),
                        partial(self.remove, path),
                        partial(self.move, path, other),
                        partial(self.move, f"{path}/f", f"{other}/f"),
                        partial(self.grant, path, random.choice(["user:carl", "user:bob"]), Level.WRITE),
                        partial(self.history.restore, ADMIN, path, None, random.choice([None, other])),
                    ]
                )
                with contextlib.suppress(CallFSError):
                    await action()

            async def listings(top=top, names=names):
                return [
                    [(each.path, each.version) for each in await self.listed(user, path, limit=7, **options)]
                    for user in (BOB, CARL)
                    for path in ("/", top, *names[:4])
                    for options in ({}, {"by_time": True, "kinds": [Kind.DELETED]})
                ]

            with mock.patch.object(history_shortlist.Shortlists, "for_listing", mock.AsyncMock(return_value=None)):
                expected = await listings()
            assert await listings() == expected, seed
            await self.remove(top)
            await self.history.purge(ADMIN, top, recursive=True)

    async def test_policies(self):
        await self.put("/d/file")
        await self.keep("/d", keep=60)
        await self.put("/gone/file")
        await self.keep("/gone", keep=60)
        await self.remove("/gone")

        async def listing():
            found, after = await unguarded.policies(self.filesystem.context).find()
            return list(found), after

        await self.check(self.put, listing, (["/", "/d"], None))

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
