"""Taking back an upload, and the ways in that deleted entries keep, regain and lose."""

import gc
import itertools
import tracemalloc

from callfs.errors import FileNotFound, LinkNotFound, PermissionDenied
from callfs.fs import history_items
from callfs.fs.buckets.pages import KeyRange
from callfs.fs.history import access_report, withdrawing
from callfs.fs.links.browsing import locate
from callfs.metadata.buckets.versioning import version_id_of
from callfs.model import UNLIMITED_USES, Level, LinkKind, LinkTerms
from callfs.publishing import AccessBlock, PublicPolicy
from tests.fs.test_history import CARL
from tests.fs.test_history_identity import DORA
from tests.fs.test_restoring import RestoringCase
from tests.support.engine import ADMIN, ALICE, BOB, as_write


def named(ways):
    return {(way.kind, way.path) for way in ways}


class TeamCase(RestoringCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/team", ALICE, BOB)

    async def link(self, path):
        kind = LinkKind.FOLDER if (await self.store.get(path)).is_directory else LinkKind.FILE
        return (await self.filesystem.links.issue(ALICE, path, 86_400, LinkTerms(kind=kind))).token

    async def target_of(self, token):
        try:
            return (await self.filesystem.links.find(token)).inode.path
        except LinkNotFound:
            return None


class TestWithdrawing(TeamCase):
    async def test_the_upload_and_its_versions_become_private(self):
        for path, top in (("/team/f", "/team/f"), ("/team/d/f", "/team/d")):
            await self.writes(path + ".draft", b"1", b"2")
            await self.move(path + ".draft", path)
            token, before = await self.link(path), await self.moment()
            await self.put(path, b"3")
            earlier, item = await self.listed(BOB, path), await self.remove(top, ALICE)
            versions = [await self.history.find(BOB, path, item.version), *earlier]
            assert (await self.history.purge(ALICE, "/team", recursive=True)).withdrawn == 0
            page = await self.history.purge(ALICE, top, version=item.version)
            assert (page.purged, page.denied, page.withdrawn) == (0, 1, 1)
            assert [await self.old_content(each, ALICE) for each in versions] == [b"3", b"2", b"1"]
            refusal = PermissionDenied if path == top else FileNotFound
            for each in versions:
                await self.refused(refusal, self.old_content(each, BOB))
            if path == top:
                await self.history.restore(BOB, path, versions[-1].version, "/team/moved")
                await self.refused(PermissionDenied, self.content("/team/moved", BOB))
            await self.history.restore(BOB, top, item.version)
            await self.roll_back("/team", before, BOB)
            await self.refused(refusal, self.content(path, BOB))
            assert await self.target_of(token) is None

    async def test_the_memory_does_not_grow_with_the_tree(self):
        self.patch(history_items, "_PAGE_SIZE", 10)
        self.patch(history_items, "_MAX_FACTS", 20)

        def used_bytes(_):
            gc.collect()
            return tracemalloc.get_traced_memory()[0]

        async def bytes_after_the_scan(files):
            for number in range(2 * files):
                await self.put(f"/team/{files}/{number // 2}")
            item = await self.remove(f"/team/{files}", ALICE)
            measured = self.store.steps.arrival("Withdraw").addCallback(used_bytes)
            tracemalloc.start()
            try:
                assert await withdrawing.withdraw(self.filesystem.context, ALICE, item)
            finally:
                tracemalloc.stop()
            return await measured

        few, many = await bytes_after_the_scan(10), await bytes_after_the_scan(110)
        assert (many - few) / 100 < 500

    async def test_a_link_to_the_directory_omits_it_after_a_restore(self):
        await self.put("/team/f")
        await self.put("/team/private", mode=0o600)
        found = await self.filesystem.links.find(await self.link("/team"))
        await self.history.purge(ALICE, "/team/f", version=(await self.remove("/team/f", ALICE)).version)
        await self.history.restore(BOB, "/team/f")
        assert await locate(self.filesystem.context, found, "/private")
        await self.refused(FileNotFound, locate(self.filesystem.context, found, "/f"))

    async def test_the_work_and_the_grants_of_others_prevent_it(self):
        for path, principal in itertools.product(("/team/f", "/team/d/f"), (ALICE, BOB, ALICE)):
            await self.put(path, principal=principal)
        await self.put("/team/granted/e/f")
        await self.grant("/team/granted/e", "user:carl", Level.WRITE)
        for path in ("/team/f", "/team/d", "/team/granted"):
            item = await self.remove(path, ALICE)
            assert (await self.history.purge(ALICE, path, version=item.version)).withdrawn == 0
            assert (await self.history.find(BOB, path, item.version)).inode.mode == item.inode.mode

    async def test_a_colleague_cannot_restore_it_over_a_shared_file(self):
        await self.put("/team/f")
        await self.history.purge(ALICE, "/team/f", version=(await self.remove("/team/f", ALICE)).version)
        await self.put("/team/f", b"shared")
        await self.refused(PermissionDenied, self.history.restore(BOB, "/team/f", overwrite=True))
        assert await self.content("/team/f", BOB) == b"shared"


class TestWaysIn(TeamCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/team/d/e/f")
        await self.grant("/team/d", "user:carl", Level.WRITE)
        await self.grant("/team/d/e", "anyone", Level.READ)
        await self.link("/team/d")
        await self.link("/team/d/e/f")
        self.of_directories = {("grant", "/team/d"), ("link", "/team/d"), ("grant", "/team/d/e")}
        self.of_file = {("link", "/team/d/e/f")}
        self.all = self.of_directories | self.of_file

    async def changes(self, to, path="/team", principal=BOB, renames=False):
        """Return the ways that a rollback reopens and loses, which must be those of its dry run."""
        await self.advance(1)
        plan, result = [
            await self.history.rollback(principal, path, to, dry, None, renames) for dry in (True, False)
        ]
        assert (named(plan.reopened), named(plan.lost)) == (named(result.reopened), named(result.lost))
        return named(result.reopened), named(result.lost)

    async def test_only_readers_see_them(self):
        await self.chmod("/team/d/e/f", 0o600)
        await self.remove("/team/d")
        ways_in = self.filesystem.trash_access.ways_in
        for path in ("/", "/team/d", "/team/d/e/f"):
            assert named(await ways_in(ALICE, path)) == self.all
        assert named(await ways_in(BOB, "/")) == self.of_directories
        assert await ways_in(DORA, "/") == await ways_in(ALICE, "/team/d/other") == []
        await self.refused(PermissionDenied, ways_in(BOB, "/", "alice"))
        restored = await self.history.restore(BOB, "/team/d")
        assert named(restored.reopened) == self.of_directories | {("private", "/team/d/e/f")}

    async def test_a_whole_tree_reopens_them(self):
        for page_size in (1000, 1):
            self.patch(access_report, "_PAGE_SIZE", page_size)
            before = await self.moment()
            await self.put("/team/d/e/f", b"changed")
            await self.remove("/team/d")
            assert await self.changes(before) == (self.all, set())

    async def test_a_block_keeps_the_public_out(self):
        before, public = await self.moment(), {("grant", "/team/d/e")}
        await self.remove("/team/d")
        block = AccessBlock(block_public_policy=True)
        await self.filesystem.publishing.set_block(ADMIN, await self.store.get("/team"), block)
        assert await self.changes(before) == (self.all - public, public)

    async def test_a_recreated_directory_lacks_them(self):
        before = await self.moment()
        await self.remove("/team/d")
        await self.put("/team/d/e/new")
        assert await self.changes(before) == (self.of_file, self.of_directories)

    async def test_a_single_file_leaves_those_of_its_tree(self):
        await self.remove("/team/d")
        restored = await self.history.restore(BOB, "/team/d/e/f")
        assert (named(restored.reopened), named(restored.lost)) == (self.of_file, self.of_directories)

    async def test_a_link_that_privacy_has_closed_is_not_lost(self):
        for content in (b"1", b"2"):
            await self.put("/team/bobs", content, BOB)
        await self.link("/team/bobs")
        await self.chmod("/team/bobs", 0o600)
        assert not (await self.history.restore(BOB, "/team/bobs", overwrite=True)).lost

    async def test_a_copy_has_none(self):
        await self.share("/bobs", BOB, level=Level.MANAGE)
        await self.remove("/team/d")
        restored = await self.history.restore(BOB, "/team/d", destination="/bobs/d")
        assert (named(restored.reopened), named(restored.lost)) == (set(), self.all)

    async def test_an_acl_does_not_return(self):
        for name, steps in {"a": "remove", "b": "put", "c": "tree", "g": "remove tree", "h": "move"}.items():
            await self.put(path := f"/team/{name}/f")
            await self.filesystem.publishing.set_acl(ADMIN, path, True, None)
            before = await self.moment()
            await self.damage(path, steps)
            assert await self.changes(before, renames=True) == (set(), {("acl", path)}), steps

    async def test_the_policy_of_a_deleted_bucket(self):
        await self.put("/site/f")
        await self.filesystem.publishing.set_policy(ADMIN, await self.store.get("/site"), PublicPolicy(("*",)))
        await self.remove("/site")
        assert named(await self.filesystem.trash_access.ways_in(ADMIN, "/site")) == {("policy", "/site")}
        assert named((await self.history.restore(ADMIN, "/site")).reopened) == {("policy", "/site")}
        await self.remove("/site")
        await self.filesystem.trash_access.revoke(ADMIN, "/site", "anyone")
        await self.history.restore(ADMIN, "/site")
        await self.refused(FileNotFound, self.filesystem.publishing.stat("/site/f"))

    async def test_a_dry_run_counts_on_a_backup_that_would_move_back(self):
        before = await self.moment()
        await self.damage("/team/d/e/f", "emacs remove")
        assert await self.predicted_problems("/team", before, renames=True) == {}

    async def test_a_dry_run_after_a_backup_a_rewrite_and_a_wipe(self):
        wipes, wrong = ("d", "d/f", "d/f d/f.bak", "d/f.bak d/f", "d/f d/f.bak d"), []
        for number, (wipe, renames, delay) in enumerate(itertools.product(wipes, (False, True), (1, 700))):
            top = f"/team/{number}"
            await self.put(f"{top}/d/f")
            before = await self.moment()
            await self.rename(f"{top}/d/f", f"{top}/d/f.bak")
            await self.filesystem.session(ALICE).save(f"{top}/d/f", *as_write(b"new"))
            await self.advance(delay)
            for name in wipe.split():
                await self.remove(f"{top}/{name}")
            await self.advance(1)
            pages = [await self.history.rollback(ALICE, top, before, dry, None, renames) for dry in (True, False)]
            plan, result = ([step.problem for step in page.steps if step.problem] for page in pages)
            if bool(plan) != bool(result):
                wrong.append((wipe, renames, delay, plan, result))
        assert wrong == []

    async def damage(self, path, steps):
        for step in steps.split():
            match step:
                case "put":
                    await self.put(path, b"changed")
                case "remove":
                    await self.remove(path)
                case "tree":
                    await self.remove(path.rpartition("/")[0])
                case "move":
                    await self.move(path, path + ".locked")
                case "replace":
                    await self.put(path + ".new", b"other")
                    await self.move(path + ".new", path)
                case editor:
                    await self.save(path, b"saved", editor)

    async def test_a_rollback_and_its_dry_run_say_whether_a_link_works(self):
        firsts, seconds = ("", "put", "replace", "word", "emacs"), ("", "remove", "tree", "move", "replace")
        wrong = []
        cases = itertools.product(firsts, seconds, (False, True))
        for number, (first, second, renames) in enumerate(cases):
            top = f"/team/{number}"
            await self.put(path := f"{top}/d/f")
            token, before = await self.link(path), await self.moment()
            await self.damage(path, f"{first} {second}")
            await self.advance(1)
            pages = [await self.history.rollback(ALICE, top, before, dry, None, renames) for dry in (True, False)]
            problems = [any(step.problem for step in page.steps) for page in pages]
            losses = [bool(page.lost) for page in pages]
            is_broken = await self.target_of(token) != path
            if not all(problems) and (any(problems) or losses != [is_broken] * 2):
                wrong.append((first, second, renames, problems, losses, is_broken))
        assert not wrong, "\n".join(map(str, wrong))

    async def test_a_rollback_keeps_the_link_of_a_file_that_was_restored_first(self):
        for first in ("put", "word"):
            await self.put(path := f"/team/{first}/f")
            token, before = await self.link(path), await self.moment()
            await self.damage(path, f"{first} remove")
            await self.advance(1)
            await self.history.restore(ALICE, path)
            page = await self.history.rollback(ALICE, f"/team/{first}", before, False, None, False)
            assert ([step.problem for step in page.steps], page.lost) == ([None], ())
            assert await self.target_of(token) == path

    async def test_a_link_that_stayed_with_a_predecessor_is_lost_only_for_earlier_versions(self):
        await self.put(path := "/team/document")
        token, linked = await self.link(path), await self.moment()
        await self.save(path, b"saved", "word")
        await self.advance(1)
        await self.put(path + ".new", b"private", mode=0o600)
        await self.rename(path + ".new", path)
        assert await self.target_of(token) is None
        unlinked = await self.moment()
        await self.put(path, b"damaged")
        assert await self.changes(unlinked, principal=ALICE) == (set(), set())
        assert await self.content(path) == b"private"
        await self.chmod(path, 0o644)
        assert await self.changes(linked, principal=ALICE) == (set(), {("link", path)})

    async def check_no_loss_after_a_private_save(self, path, token):
        assert await self.target_of(token) != path
        unlinked = await self.moment()
        await self.put(path, b"damaged")
        assert await self.changes(unlinked, principal=ALICE) == (set(), set())
        assert await self.content(path) == b"private"

    async def test_a_link_that_stayed_with_an_editors_backup_is_not_lost(self):
        await self.put(path := "/team/document")
        token = await self.link(path)
        await self.save(path, b"saved", "word")
        await self.advance(1)
        await self.put(path + ".new", b"private", mode=0o600)
        await self.rename(path, path + "~")
        await self.advance(1)
        await self.rename(path + ".new", path)
        await self.check_no_loss_after_a_private_save(path, token)

    async def test_a_link_that_stayed_with_a_younger_predecessor_is_not_lost(self):
        await self.put(path := "/team/document")
        token = await self.link(path)
        await self.put(path + ".new", b"private", mode=0o600)
        await self.advance(1)
        await self.save(path, b"saved", "word")
        await self.advance(1)
        await self.rename(path + ".new", path)
        await self.check_no_loss_after_a_private_save(path, token)

    async def end_an_acl(self):
        """Create ``/team/b/f`` with an ACL that the move of its directory has ended."""
        await self.put("/team/a/f")
        await self.filesystem.publishing.set_acl(ADMIN, "/team/a/f", True, None)
        await self.move("/team/a", "/team/b")

    async def test_a_rollback_does_not_report_an_ended_acl(self):
        await self.end_an_acl()
        before = await self.moment()
        await self.move("/team/b/f", "/team/b/g")
        assert await self.changes(before, renames=True) == (set(), set())

    async def test_a_restore_does_not_report_an_ended_acl(self):
        await self.end_an_acl()
        await self.grant("/team/b", "anyone", Level.READ)
        await self.remove("/team/b/f")
        assert not (await self.history.restore(ADMIN, "/team/b/f", destination="/team/f")).lost

    async def test_a_lasting_link_reopens_only_if_its_creator_may_write(self):
        await self.put("/team/f")
        await self.filesystem.links.issue(ALICE, "/team/f", 600, LinkTerms(max_uses=UNLIMITED_USES))
        for level, reopened in ((Level.WRITE, {("link", "/team/f")}), (Level.READ, set())):
            await self.remove("/team/f")
            await self.grant("/team", "user:alice", level)
            assert named((await self.history.restore(BOB, "/team/f")).reopened) == reopened

    async def test_a_grantees_link_reopens_in_a_private_directory(self):
        await self.put("/team/a/f", principal=BOB)
        await self.grant("/team/a", "user:alice", Level.WRITE)
        await self.put("/team/p/other", principal=BOB)
        await self.chmod("/team/p", 0o700)
        token = await self.link("/team/a/f")
        await self.move("/team/a", "/team/p/a")
        await self.remove(path := "/team/p/a/f")
        assert named((await self.history.restore(ALICE, path)).reopened) == {("link", path)}
        assert await self.target_of(token) == path

    async def test_a_key_revokes_nothing_outside_its_path(self):
        await self.remove("/team/d")
        key = ADMIN.with_key(None, Level.MANAGE, "/other")
        await self.refused(PermissionDenied, self.filesystem.trash_access.revoke(key, "/team/d", "user:carl"))


class TestPublicVersions(TeamCase):
    async def test_a_grant_to_anyone_reaches_no_old_version(self):
        await self.enable_versioning("/team")
        await self.put("/team/f", b"old")
        old = version_id_of(await self.store.get("/team/f"))
        await self.put("/team/f", b"new")
        await self.grant("/team", "anyone", Level.READ)
        await self.grant("/team", "user:dora", Level.READ)
        versions, bucket = self.filesystem.buckets.versions, await self.store.get("/team")
        assert await self.content("/team/f", CARL) == b"new"
        await self.refused(FileNotFound, versions.find(CARL, "/team/f", old))
        assert version_id_of(await versions.find(DORA, "/team/f", old)) == old
        for principal, count in ((CARL, 1), (DORA, 2)):
            assert len((await versions.page(principal, bucket, KeyRange(), None)).entries) == count
