"""A permanent deletion takes the versions of the deleted files with it, and nothing else."""

from callfs.errors import Conflict, FileNotFound, MetadataUnavailable, PermissionDenied, PreconditionFailed
from callfs.fs import namespace
from callfs.fs.permanent_deletion import find_versions
from callfs.fs.types import MoveRequest
from callfs.metadata.history.items import Kind
from callfs.model import HISTORY_ID, Level, Preconditions
from tests.fs.test_history import DAY
from tests.fs.test_history_identity import DORA, IdentityCase
from tests.support.engine import ADMIN, ALICE, BOB


class DeletionCase(IdentityCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/team", ALICE, BOB, DORA)

    async def destroy(self, path, principal=ADMIN, **options):
        await self.filesystem.session(principal).remove(path, recursive=True, permanent=True, **options)

    async def left(self):
        """Return the content of every file in the history."""
        items = await self.listed(ADMIN, "/", recursive=True)
        return sorted([await self.old_content(each, ADMIN) for each in items if not each.inode.is_directory])

    async def moved_home(self):
        """Give Dora a file whose first version stems from a share that she does not manage."""
        await self.share("/dora", DORA, level=Level.MANAGE)
        await self.writes("/team/f", b"shared", b"second", principal=DORA)
        await self.rename("/team/f", "/dora/f", ADMIN)
        await self.put("/dora/f", b"third", principal=DORA)


class TestRemove(DeletionCase):
    async def test_versions_go_whatever_the_names_of_their_file(self):
        await self.writes("/team/old", *[b"%d" % number for number in range(45)])
        await self.rename("/team/old", "/team/new")
        for editor in ("word", "vim", "gedit"):
            await self.save("/team/new", editor.encode(), editor)
        await self.destroy("/team/new")
        assert await self.left() == []

    async def test_the_versions_of_a_file_that_it_was_moved_over_go_too(self):
        await self.writes("/team/plan", b"1", b"2")
        await self.put("/team/draft", b"draft")
        await self.advance(3600)
        await self.filesystem.session(ALICE).move(
            MoveRequest(source="/team/draft", destination="/team/plan", overwrite=True)
        )
        assert await self.left() == [b"1", b"2"]
        await self.destroy("/team/plan")
        assert await self.left() == []

    async def test_a_failed_purge_says_that_versions_remain(self):
        await self.writes("/team/f", b"1", b"2")
        self.store.steps.fail("Purge", MetadataUnavailable("the store is down"))
        assert "trash empty" in (await self.refused(Conflict, self.destroy("/team/f"))).message
        await self.filesystem.history.purge(ADMIN, "/team/f")
        assert await self.left() == []

    async def test_other_files_of_that_name_keep_their_history(self):
        await self.writes("/team/f", b"trashed 1", b"trashed 2")
        await self.remove("/team/f")
        await self.advance(3600)
        await self.writes("/team/f", b"moved 1", b"moved 2")
        await self.rename("/team/f", "/team/moved")
        await self.advance(3600)
        await self.writes("/team/f", b"1", b"2")
        await self.destroy("/team/f")
        assert await self.left() == [b"moved 1", b"trashed 1", b"trashed 2"]

    async def test_a_directory_takes_the_versions_of_the_files_in_it(self):
        for path in ("/team/d/sub/f", "/team/arrived", "/team/d/left", "/team/d/trashed"):
            await self.writes(path, path.encode(), b"last")
        await self.rename("/team/arrived", "/team/d/arrived")
        await self.rename("/team/d/left", "/team/left")
        await self.remove("/team/d/trashed")
        await self.destroy("/team/d")
        assert await self.left() == [b"/team/d/left", b"/team/d/trashed", b"last"]

    async def test_a_grant_that_ends_with_the_directory(self):
        await self.writes("/team/d/f", b"1", b"2")
        await self.grant("/team/d", f"user:{DORA.user}", Level.MANAGE)
        await self.destroy("/team/d", DORA)
        assert await self.left() == []

    async def test_a_version_that_the_user_may_not_purge_refuses_the_deletion(self):
        await self.moved_home()
        await self.refused(PermissionDenied, self.destroy("/dora/f", DORA))
        assert (await self.left(), await self.store.get("/dora/f") is None) == ([b"second", b"shared"], False)

    async def test_a_firm_version_refuses_the_deletion(self):
        await self.keep("/team", keep=30 * DAY, firm=True)
        await self.keep("/team", firm=False)
        await self.advance(29 * DAY)
        await self.writes("/team/f", b"1", b"2")
        await self.advance(2 * DAY)
        await self.refused(Conflict, self.destroy("/team/f"))
        assert (await self.left(), await self.store.get("/team/f") is None) == ([b"1"], False)

    async def test_a_refused_deletion_destroys_nothing(self):
        await self.writes("/team/f", b"1", b"2")
        await self.refused(
            PreconditionFailed, self.destroy("/team/f", preconditions=Preconditions(if_match=("x",)))
        )
        await self.refused(PermissionDenied, self.destroy("/team/f", DORA))
        await self.refused(FileNotFound, self.destroy("/team/g"))
        assert await self.left() == [b"1"]

    def before_the_removal(self, step):
        remove = namespace.remove

        async def interrupted(*arguments, **options):
            await step()
            return await remove(*arguments, **options)

        self.patch(namespace, "remove", interrupted)

    async def test_a_file_that_leaves_at_the_last_moment_keeps_its_versions(self):
        await self.writes("/team/d/f", b"1", b"2")
        self.before_the_removal(lambda: self.rename("/team/d/f", "/team/f"))
        await self.destroy("/team/d")
        assert await self.left() == [b"1"]

    async def test_the_versions_are_not_held_in_memory(self):
        for name in "abc":
            await self.writes(f"/team/d/{name}", *[b"%d" % number for number in range(30)])
        await self.advance(3600)
        stored = await self.store.list_children(HISTORY_ID)
        found = await find_versions(self.filesystem.context, ADMIN, "/team/d", await self.store.get("/team/d"))
        assert (len(stored), [each.path for each in stored if each.path[-24:] in repr(found)]) == (87, [])
        await self.destroy("/team/d")
        assert await self.left() == []

    async def test_a_gone_file_that_had_a_former_name_keeps_its_versions(self):
        await self.writes("/team/old", b"1", b"2")
        await self.rename("/team/old", "/team/new")
        await self.advance(3600)
        await self.writes("/team/old", b"other", b"last")
        await self.advance(3600)
        await namespace.remove(
            self.filesystem.context, ADMIN, "/team/old", False, False, Preconditions(), permanent=True
        )
        await self.destroy("/team/new")
        assert await self.left() == [b"other"]

    async def test_a_write_at_the_last_moment_leaves_no_version(self):
        await self.writes("/team/d/f", b"1", b"2")
        self.before_the_removal(lambda: self.put("/team/d/f", b"3"))
        await self.destroy("/team/d")
        assert await self.left() == []

    async def test_a_late_version_that_must_stay_is_reported(self):
        await self.writes("/team/d/f", b"1")
        await self.grant("/team/d", f"user:{DORA.user}", Level.MANAGE)
        self.before_the_removal(lambda: self.put("/team/d/f", b"2"))
        error = await self.refused(PermissionDenied, self.destroy("/team/d", DORA))
        assert ("was deleted" in error.message, await self.left()) == (True, [b"1"])


class TestPurge(DeletionCase):
    async def purge(self, path, principal=ADMIN, inner="", with_versions=True):
        item = next(
            each
            for each in await self.listed(principal, path, recursive=False)
            if each.retained.kind is Kind.DELETED
        )
        page = await self.filesystem.history.purge(
            principal, path + inner, version=item.version, with_versions=with_versions
        )
        return page.purged, page.denied

    async def test_a_deleted_file_takes_its_versions_only_on_request(self):
        for name in (b"a", b"b"):
            await self.writes(f"/team/{name.decode()}", name, b"last")
            await self.remove(f"/team/{name.decode()}")
        assert await self.purge("/team/a") == (2, 0)
        assert await self.purge("/team/b", with_versions=False) == (1, 0)
        assert await self.left() == [b"b"]

    async def test_a_file_in_a_deleted_directory_and_then_the_directory(self):
        for name in (b"a", b"b"):
            await self.writes(f"/team/d/{name.decode()}", name, b"last")
        await self.filesystem.session(ALICE).remove("/team/d", recursive=True)
        await self.purge("/team/d", inner="/a")
        assert await self.left() == [b"b"]
        await self.purge("/team/d")
        assert await self.left() == []

    async def test_versions_that_must_stay_are_counted(self):
        await self.moved_home()
        await self.remove("/dora/f", DORA)
        assert await self.purge("/dora/f", DORA) == (2, 1)
        assert await self.left() == [b"shared"]

    async def test_an_item_that_must_stay_keeps_its_versions(self):
        await self.writes("/team/f", b"1", b"2")
        await self.remove("/team/f")
        assert await self.purge("/team/f", DORA) == (0, 1)
        assert await self.left() == [b"1", b"2"]

    async def test_a_former_manager_destroys_nothing(self):
        await self.grant("/team", f"user:{DORA.user}", Level.MANAGE)
        await self.writes("/team/f", b"1", b"2", principal=DORA)
        await self.remove("/team/f", DORA)
        await self.grant("/team", f"user:{DORA.user}", Level.WRITE)
        assert await self.purge("/team/f", DORA) == (0, 1)
        assert await self.left() == [b"1", b"2"]

    async def test_emptying_the_trash_of_a_renamed_file_leaves_no_version(self):
        await self.writes("/team/old", *[b"%d" % number for number in range(45)])
        await self.rename("/team/old", "/team/new")
        await self.remove("/team/new")
        await self.filesystem.history.purge(ADMIN, "/team/new", recursive=True)
        assert await self.left() == []
