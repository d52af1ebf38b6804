"""The restores that take several commands: as a copy, and entry by entry into a versioned bucket."""

from unittest import mock

from twisted.internet.defer import CancelledError

from callfs.errors import Conflict, FileAlreadyExists, FileNotFound, PermissionDenied, PreconditionFailed
from callfs.fs import namespace
from callfs.metadata.buckets.versions import SetVersioning
from callfs.metadata.commands import AttributeChanges
from callfs.model import NO_PRECONDITIONS, Level
from tests.fs.test_history import CARL
from tests.fs.test_history_identity import DORA, IdentityCase
from tests.support.engine import ADMIN, ALICE, started


class RestoringCase(IdentityCase):
    async def enable_versioning(self, path):
        await self.store.apply(SetVersioning(at=self.now(), principal=ADMIN, path=path, is_suspended=False))

    async def entries(self, top):
        return {each.path: (each.owner, each.mode) for each in await self.store.walk(top)}

    async def disconnect_after(self, command, restore):
        self.store.steps.hold(f"applied {command}")
        arrival, running = self.store.steps.arrival(f"applied {command}"), started(restore)
        await arrival
        running.cancel()
        self.store.steps.release(f"applied {command}")
        await self.refused(CancelledError, running)
        await self.filesystem.wait_for_background_tasks()


class TestMerges(RestoringCase):
    async def test_a_disconnect_leaves_no_temporary_directory(self):
        for name in "fg":
            await self.put(f"/top/d/{name}")
        before = await self.entries("/top")
        await self.remove("/top/d/f")
        await self.remove("/top/d")
        await self.history.restore(ALICE, "/top/d/f")
        await self.disconnect_after("Restore", self.history.restore(ALICE, "/top/d"))
        assert await self.entries("/top") == before


class TestCopies(RestoringCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/team", CARL, DORA)
        await self.share("/other", CARL, DORA)
        await self.keep("/other", keep=0)
        await self.writes("/team/f", b"1", b"2", principal=DORA)

    async def delete_private_directory(self):
        await self.put("/team/d/e/f", b"secret", principal=DORA)
        await self.chmod("/team/d", 0o700)
        await self.remove("/team/d", DORA)

    def before_creating(self, path, action):
        """Return a context in which an action precedes the creation of a directory."""
        create = namespace.create_directory

        async def racing(context, principal, created, *arguments, **options):
            if created == path and principal is DORA:
                await action()
            return await create(context, principal, created, *arguments, **options)

        return mock.patch.object(namespace, "create_directory", racing)

    async def test_a_private_version_stays_private_in_the_place_of_a_shared_file(self):
        await self.chmod("/team/f", 0o600)
        await self.put("/other/f", b"shared", principal=CARL)
        await self.history.restore(DORA, "/team/f", destination="/other/f", overwrite=True)
        await self.refused(PermissionDenied, self.filesystem.session(CARL).open("/other/f"))
        assert await self.entries("/other") == {"/other/f": ("dora", 0o600)}
        assert (await self.content("/other/f", DORA), await self.versions("/team/f", DORA)) == (b"1", [b"1"])

    async def test_the_replaced_file_is_retained_and_passes_on_neither_mode_nor_links(self):
        await self.put("/other/f", b"replaced", principal=DORA, mode=0o600)
        replaced = await self.store.get("/other/f")
        restored = await self.history.restore(DORA, "/team/f", destination="/other/f", overwrite=True)
        assert restored.inode.id != replaced.id
        assert (await self.content("/other/f", CARL), await self.versions("/other/f", DORA)) == (
            b"1",
            [b"replaced"],
        )

    async def test_a_disconnect_leaves_no_temporary_file(self):
        await self.put("/other/f", b"replaced", principal=DORA)
        restore = self.history.restore(DORA, "/team/f", destination="/other/f", overwrite=True)
        await self.disconnect_after("CreateFile", restore)
        assert (list(await self.entries("/other")), await self.content("/other/f", DORA)) == (["/other/f"], b"1")

    async def test_a_failed_replacement_leaves_no_copy(self):
        await self.put("/other/f", b"shared", principal=CARL)
        with mock.patch.object(namespace, "move", side_effect=Conflict("refused")):
            await self.refused(Conflict, self.history.restore(DORA, "/team/f", None, "/other/f", overwrite=True))
        assert await self.state("/other") == {"/other/f": b"shared"}

    async def test_in_a_versioned_bucket_a_copy_replaces_no_file(self):
        await self.enable_versioning("/other")
        await self.put("/other/f", b"linked", principal=DORA)
        await self.refused(FileAlreadyExists, self.history.restore(DORA, "/team/f", None, "/other/f", True))
        await self.remove("/other/f", DORA)
        await self.history.restore(DORA, "/team/f", None, "/other/f", True)
        assert await self.state("/other") == {"/other/f": b"1"}

    async def test_a_private_directory_stays_private_in_the_place_of_a_shared_one(self):
        await self.delete_private_directory()
        await self.filesystem.session(CARL).create_directory("/other/d")
        await self.history.restore(DORA, "/team/d", destination="/other/d", overwrite=True)
        await self.refused(FileNotFound, self.filesystem.session(CARL).open("/other/d/e/f"))
        assert await self.state("/other") == {"/other/d/e/f": b"secret"}

    async def test_a_directory_that_appears_meanwhile_gets_no_content(self):
        await self.delete_private_directory()
        with self.before_creating("/other/d", lambda: self.put("/other/d/own", principal=CARL)):
            await self.refused(PreconditionFailed, self.history.restore(DORA, "/team/d", destination="/other/d"))
        assert list(await self.state("/other")) == ["/other/d/own"]

    async def test_a_private_copy_that_is_moved_meanwhile_is_not_recreated_in_the_open(self):
        await self.delete_private_directory()
        with self.before_creating("/other/d/e", lambda: self.move("/other/d", "/other/moved")):
            await self.refused(Conflict, self.history.restore(DORA, "/team/d", destination="/other/d"))
        assert list(await self.entries("/other")) == ["/other/moved"]


class TestVersionedBuckets(RestoringCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/b", DORA)
        await self.grant("/b", "user:alice", Level.MANAGE)

    async def delete_tree(self, private, owner="alice"):
        """Delete /b/d, and leave versions below its directories. Return a time before that, and the entries."""
        for path in ("/b/d/a", "/b/d/p/f"):
            await self.put(path)
        await self.filesystem.session(ALICE).create_directory("/b/d/empty")
        await self.filesystem.session(ADMIN).set_attributes(private, AttributeChanges(mode=0o700, owner=owner))
        to, entries = await self.moment(), await self.entries("/b")
        await self.remove("/b/d")
        await self.enable_versioning("/b")
        for directory in ("/b/d/empty", "/b/d/p"):
            await self.put(f"{directory}/x")
            await self.remove(f"{directory}/x")
            await self.remove(directory)
        await self.remove("/b/d")
        return to, entries

    async def restore(self, principal, overwrite=False):
        version = (await self.listed(ADMIN, "/b/d", recursive=False))[-1].version
        return await self.history.restore(principal, "/b/d", version, overwrite=overwrite)

    async def assert_refused(self, error_type, principal):
        before = await self.entries("/b")
        error = await self.refused(error_type, self.restore(principal))
        assert await self.entries("/b") == before
        return error.message

    async def test_a_manager_restores_their_private_directory_and_its_empty_ones(self):
        _, entries = await self.delete_tree("/b/d")
        await self.restore(ALICE)
        assert await self.entries("/b") == entries

    async def test_an_administrator_restores_the_owner_of_a_private_directory(self):
        _, entries = await self.delete_tree("/b/d/p", "dora")
        await self.restore(ADMIN)
        assert await self.entries("/b/d") == {path: each for path, each in entries.items() if path != "/b/d"}

    async def test_an_owner_who_may_not_hide_the_versions_restores_nothing(self):
        await self.delete_tree("/b/d/p", "dora")
        assert "--to" in await self.assert_refused(Conflict, DORA)
        assert "--to" in await self.assert_refused(Conflict, ADMIN.with_key("key", Level.MANAGE, "/b"))

    async def test_nothing_is_restored_if_an_entry_is_in_the_way(self):
        await self.delete_tree("/b/d/p")
        await self.put("/b/d/p/f", b"new")
        assert "--to" in await self.assert_refused(Conflict, ADMIN)
        await self.chmod("/b/d/p", 0o700)
        await self.assert_refused(FileAlreadyExists, ADMIN)
        await self.restore(ADMIN, overwrite=True)
        assert await self.state("/b") == {"/b/d/a": b"content", "/b/d/p/f": b"content"}

    async def test_nothing_is_restored_if_a_directory_now_belongs_to_someone_else(self):
        await self.delete_tree("/b/d/empty", "dora")
        await self.put("/b/d/p/other")
        await self.put("/b/d/empty/other", principal=DORA)
        for path in ("/b/d/p", "/b/d/empty"):
            await self.chmod(path, 0o700)
        await self.assert_refused(FileAlreadyExists, DORA)

    async def test_a_member_becomes_the_owner_of_the_open_directories_that_they_recreate(self):
        await self.delete_tree("/b/d/a", "dora")
        await self.restore(DORA)
        assert (await self.entries("/b"))["/b/d/empty"] == ("dora", 0o755)

    async def test_nothing_is_restored_if_a_file_may_not_be_replaced(self):
        await self.chmod("/b", 0o755)
        await self.delete_tree("/b/d/a")
        await self.grant("/b", "user:alice", Level.READ)
        await self.put("/b/d/p/f", principal=ADMIN)
        await self.refused(FileAlreadyExists, self.restore(ALICE, overwrite=True))
        assert list(await self.state("/b")) == ["/b/d/p/f"]

    async def test_a_directory_returns_after_one_of_its_files(self):
        await self.delete_tree("/b/d/p")
        await self.history.restore(ALICE, "/b/d/a")
        await self.restore(ALICE)
        assert list(await self.state("/b")) == ["/b/d/a", "/b/d/p/f"]

    async def test_a_rollback_recreates_the_directories(self):
        to, entries = await self.delete_tree("/b/d")
        assert await self.predicted_problems("/b", to) == {}
        assert {path: each for path, each in entries.items() if path != "/b/d/p"}.items() <= (
            await self.entries("/b")
        ).items()

    async def test_a_rollback_continues_past_a_directory_that_appears_meanwhile(self):
        to, _ = await self.delete_tree("/b/d")
        create = namespace.create_directory

        async def racing(context, principal, path, *arguments, **options):
            if path == "/b/d":
                await create(context, DORA, path, NO_PRECONDITIONS)
            return await create(context, principal, path, *arguments, **options)

        with mock.patch.object(namespace, "create_directory", racing):
            assert "/b/d" in (await self.roll_back("/b", to, ADMIN))[1]
        assert await self.state("/b") == {}

    async def test_a_rollback_names_a_directory_that_it_cannot_recreate(self):
        to, _ = await self.delete_tree("/b/d", "dora")
        for dry_run in (True, False):
            assert "--to" in (await self.roll_back("/b", to, DORA, dry_run))[1]["/b/d"]
        assert await self.entries("/b") == {}
