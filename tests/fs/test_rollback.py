"""Rolling a directory back to an earlier time."""

import contextlib
import random
from unittest import mock

from callfs.errors import BadRequest, FileNotFound, PermissionDenied
from callfs.fs.history import service
from callfs.metadata.commands import AttributeChanges, Purge, PurgeReason
from callfs.model import Level
from callfs.paths import is_within
from tests.fs.test_history import CARL, DAY, HistoryCase
from tests.support.engine import ADMIN, ALICE, BOB, SECOND, START_AT
from tests.tiers import sized


class RollbackCase(HistoryCase):
    async def moment(self):
        await self.advance(1)
        return self.now()

    async def roll_back(self, path, to, principal=ALICE, dry_run=False, renames=False):
        """Return the restored paths, the problems by path, the number of newer files, and the warnings."""
        await self.advance(1)
        pages = [await self.history.rollback(principal, path, to, dry_run, None, renames)]
        while pages[-1].cursor:
            pages.append(await self.history.rollback(principal, path, to, dry_run, pages[-1].cursor, renames))
        steps = [step for page in pages for step in page.steps]
        return (
            [step.path for step in steps if step.problem is None],
            {step.path: step.problem for step in steps if step.problem},
            sum(page.newer for page in pages),
            [warning for page in pages for warning in page.warnings],
        )

    async def state(self, top):
        files = [each.path for each in await self.store.walk(top) if each.blob]
        return {path: await self.content(path, ADMIN) for path in files}


class TestRollback(RollbackCase):
    timeout = sized(60, 600)

    async def test_any_history_of_writes_and_deletions(self):
        """Each rollback is itself a part of the history that later ones go through."""
        for seed in range(sized(3, 40)):
            choose, top, states = random.Random(seed), f"/{seed}", {}
            await self.put(f"{top}/f")
            for number in range(60):
                path = "/".join([top, *choose.choices(("d", "d.e"), k=choose.randrange(3))])
                if (draw := choose.random()) < 0.55:
                    await self.put(f"{path}/{choose.choice('fg')}", b"%d" % number, mtime=1)
                elif draw < 0.85 or not states:
                    with contextlib.suppress(FileNotFound):
                        await self.remove(choose.choice((path, f"{path}/f")))
                elif states[to := choose.choice(list(states))]:
                    before = await self.state(top)
                    with mock.patch.object(service, "MAX_EXAMINED", choose.choice((1, 3, 1000))):
                        plan = await self.roll_back(top, to, dry_run=True)
                        assert await self.state(top) == before
                        done = await self.roll_back(top, to)
                    assert (await self.state(top)).items() >= states[to].items(), (seed, number)
                    assert (done[1], done[3], plan[1]) == ({}, [], {}), (seed, number)
                    changed = [path for path, _ in states[to].items() - before.items()]
                    assert all(any(is_within(path, each) for each in plan[0]) for path in changed), (seed, number)
                    assert {path for path in plan[0] if path[-1] in "fg"} <= set(changed), (seed, number)
                    assert (await self.roll_back(top, to))[:2] == ([], {}), (seed, number)
                states[await self.moment()] = await self.state(top)

    async def test_encrypted_copies_that_replace_the_files(self):
        for name in "abc":
            await self.put(f"/d/{name}", name.encode())
        to = await self.moment()
        await self.put("/d/a.tmp", b"encrypted")
        await self.move("/d/a.tmp", "/d/a")
        await self.put("/d/b.locked", b"encrypted")
        await self.remove("/d/b")
        assert await self.roll_back("/d", to) == (["/d/a", "/d/b"], {}, 1, [])
        assert await self.state("/d") == {"/d/a": b"a", "/d/b": b"b", "/d/c": b"c", "/d/b.locked": b"encrypted"}

    async def test_a_directory_inside_a_deleted_tree(self):
        for path in ("/d/e/f", "/d/other"):
            await self.put(path)
        to = await self.moment()
        await self.remove("/d")
        assert await self.roll_back("/d/e", to) == (["/d/e"], {}, 0, [])
        assert await self.state("/d") == {"/d/e/f": b"content"}

    async def test_content_that_was_not_kept_is_reported(self):
        await self.keep("/", overwrites=False)
        for path in ("/d/changed", "/d/changed-and-deleted", "/d/same"):
            await self.put(path)
        to = await self.moment()
        for path in ("/d/changed", "/d/changed-and-deleted"):
            await self.put(path, b"encrypted", mtime=1)
        await self.remove("/d/changed-and-deleted")
        await self.filesystem.session(ALICE).set_attributes("/d/same", AttributeChanges(mode=0o600))
        restored, problems, *_ = await self.roll_back("/d", to)
        assert (restored, sorted(problems)) == ([], ["/d/changed", "/d/changed-and-deleted"])

    async def test_a_file_that_was_in_the_trash_at_that_time_is_newer_whatever_happened_to_it_since(self):
        await self.put("/d/e/f")
        existed = await self.moment()
        await self.remove("/d/e")
        deleted = await self.moment()
        await self.roll_back("/d", existed)
        await self.put("/d/e/f", b"changed")
        await self.roll_back("/d", existed)
        assert await self.roll_back("/d", deleted) == ([], {}, 1, [])
        await self.put("/d/e/f", b"changed again")
        changed = await self.moment()
        await self.remove("/d/e/f")
        await self.roll_back("/d", changed)
        assert await self.roll_back("/d", deleted) == ([], {}, 1, [])
        await self.move("/d/e/f", "/d/g")
        assert await self.roll_back("/d", deleted, renames=True) == ([], {}, 1, [])

    async def test_content_that_was_not_kept_is_reported_after_several_restores_of_a_version(self):
        await self.put("/d/f")
        first = await self.moment()
        await self.put("/d/f", b"second")
        await self.keep("/", overwrites=False)
        await self.put("/d/f", b"not kept")
        lost = await self.moment()
        await self.put("/d/f", b"fourth")
        await self.keep("/", overwrites=True)
        await self.roll_back("/d", first)
        await self.put("/d/f", b"fifth")
        await self.roll_back("/d", first)
        assert list((await self.roll_back("/d", lost))[1]) == ["/d/f"]

    async def test_a_write_in_the_same_millisecond_is_later(self):
        await self.keep("/", overwrites=False)
        await self.put("/d/changed")
        await self.advance(0.0005)
        await self.put("/d/changed", b"encrypted")
        to = self.now() - 1
        assert list((await self.roll_back("/d", to))[1]) == ["/d/changed"]

    async def test_a_partial_tree_and_a_changed_type_are_reported(self):
        for path in ("/d/tree/f", "/d/tree/g", "/d/name"):
            await self.put(path)
        to = await self.moment()
        tree = await self.remove("/d/tree")
        doomed = (tree.hidden_path + "/f",)
        await self.store.apply(Purge(at=to, paths=doomed, garbage_not_before_at=0, reason=PurgeReason.EARLY))
        await self.remove("/d/name")
        await self.put("/d/name/new")
        _, problems, *_ = await self.roll_back("/d", to)
        assert "purged" in problems["/d/tree"]
        assert "in the way" in problems["/d/name"]
        assert sorted(await self.state("/d")) == ["/d/name/new", "/d/tree/g"]

    async def test_early_purges_are_named(self):
        for path in ("/d/deleted", "/d/overwritten", "/d/tree/f"):
            await self.put(path)
        to = await self.moment()
        await self.put("/d/overwritten")
        await self.put("/d/newer")
        for path in ("/d/deleted", "/d/tree", "/d/newer"):
            await self.remove(path)
        doomed = tuple(item.hidden_path for item in await self.listed())
        await self.store.apply(
            Purge(at=self.now(), paths=doomed, garbage_not_before_at=0, reason=PurgeReason.EARLY)
        )
        await self.move("/d", "/e")
        problems = dict.fromkeys(
            ("/e/deleted", "/e/overwritten", "/e/tree"), "its content from that time was purged before it expired"
        )
        assert (await self.roll_back("/e", to))[:2] == ([], problems)
        await self.put("/e/tree/f")
        assert (await self.roll_back("/e/tree/f", to))[3] == [
            "/e/tree was purged after that time; roll back /e/tree"
        ]

    async def test_a_history_that_cannot_be_complete_gives_a_warning(self):
        await self.put("/d/f")
        to = await self.moment()
        assert "only your own" in (await self.roll_back("/d", to, BOB))[3][0]
        await self.advance(7 * DAY)
        assert "that far" in (await self.roll_back("/d", to))[3][0]
        await self.keep("/d", keep=0)
        assert "no history" in (await self.roll_back("/d", self.now()))[3][0]

    async def test_a_subdirectory_without_history_is_reported(self):
        await self.put("/d/scratch/f")
        await self.keep("/d/scratch", keep=0)
        to = await self.moment()
        await self.remove("/d/scratch/f")
        assert list((await self.roll_back("/d", to))[1]) == ["/d/scratch"]

    async def test_a_time_before_any_history(self):
        await self.put("/d/f")
        assert await self.roll_back("/d", START_AT - 30 * DAY * SECOND) == ([], {}, 1, [])
        assert "that far" in (await self.roll_back("/", START_AT - SECOND, ADMIN))[3][0]

    async def test_refusals(self):
        await self.put("/d/f")
        await self.grant("/d", "user:carl", Level.READ)
        await self.refused(BadRequest, self.history.rollback(ADMIN, "/d", self.now() + SECOND))
        await self.refused(FileNotFound, self.history.rollback(ADMIN, "/missing", self.now()))
        await self.refused(PermissionDenied, self.history.rollback(CARL, "/d", self.now()))
        await self.refused(PermissionDenied, self.history.rollback(BOB, "/d/f", self.now()))
