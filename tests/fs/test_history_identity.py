"""The history follows files across renames, moves and editors' saves."""

import contextlib
import random
from unittest import mock

import pytest

from callfs.errors import CallFSError, Conflict, FileAlreadyExists, FileNotFound, PermissionDenied
from callfs.fs.history import service
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import Source, WriteSpec
from callfs.jobs.maintenance.lineages import delete_unused_lineages
from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges, SetDirectory, WriteRecords
from callfs.metadata.decisions.namespace import rename
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history.items import Kind
from callfs.metadata.history.lineage import ARRIVALS, FATES, MAX_FORMER_PATHS, NO_LINEAGE
from callfs.metadata.history.traces import TRACES
from callfs.metadata.records import DropRecords, prefix_range
from callfs.model import Level, Principal
from tests.fs.test_history import CARL, DAY
from tests.fs.test_rollback import RollbackCase
from tests.support.engine import ADMIN, ALICE, BOB
from tests.tiers import sized

DORA = Principal("dora", is_restricted=True)


class IdentityCase(RollbackCase):
    async def share(self, path, *users, level=Level.WRITE):
        await self.filesystem.session(ADMIN).create_directory(path)
        await self.chmod(path, 0o700)
        for user in users:
            await self.grant(path, f"user:{user.user}", level)

    async def chmod(self, path, mode):
        await self.filesystem.session(ADMIN).set_attributes(path, AttributeChanges(mode=mode))

    async def rename(self, source, destination, principal=ALICE):
        """Move an entry as WebDAV does."""
        await self.advance(1)
        request = MoveRequest(source=source, destination=destination, overwrite_tree=True, is_save=True)
        await self.filesystem.session(principal).move(request)

    async def save(self, path, content, editor="word", principal=ALICE):
        directory, session = path.rpartition("/")[0], self.filesystem.session(principal)
        temporary, backup = f"{directory}/~WRD{self.now()}.tmp", f"{directory}/~WRL{self.now()}.tmp"
        if editor in ("word", "gedit"):
            await self.put(temporary, content, principal=principal)
        if editor != "gedit":
            await self.rename(path, backup := backup if editor == "word" else path + "~", principal)
        if editor in ("word", "gedit"):
            await self.rename(temporary, path, principal)
        else:
            await self.advance(1)
            await session.save(path, WriteSpec(), Source(content, 1000))
        if editor in ("word", "vim"):
            await self.remove(backup, principal)

    async def versions(self, path, principal=ALICE):
        items = await self.listed(principal, path, recursive=False)
        return [await self.old_content(item, principal) for item in items]

    async def predicted_problems(self, path, to, renames=False):
        """Return the problems of a rollback, which must be those of its dry run."""
        plan, result = [await self.roll_back(path, to, ADMIN, dry_run, renames) for dry_run in (True, False)]
        assert plan[1] == result[1]
        return result[1]

    async def writes(self, path, *contents, **options):
        for content in contents:
            await self.put(path, content, **options)


class TestFollowing(IdentityCase):
    async def test_versions_follow_the_file_and_its_ancestors(self):
        await self.writes("/a/b/f", b"1", b"2")
        await self.move("/a/b/f", "/a/b/g")
        await self.put("/a/b/g", b"3")
        await self.move("/a", "/c")
        await self.put("/c/b/g", b"4")
        await self.move("/c/b", "/x/y")
        assert await self.versions("/x/y/g") == [b"3", b"2", b"1"]
        for directory in ("/", "/x", "/x/y"):
            assert await self.paths(ALICE, directory, limit=1) == ["/x/y/g"] * 3
        assert await self.versions("/a/b/f") == [b"1"]
        first = (await self.listed(ALICE, "/x/y/g"))[-1]
        identity = (await self.store.get("/x/y/g")).id
        assert (await self.history.restore(ALICE, "/x/y/g", first.version, overwrite=True)).inode.id == identity
        assert await self.content("/x/y/g") == b"1"
        await self.remove("/x/y/g")
        assert await self.versions("/x/y/g") == [b"1", b"4", b"3", b"2"]

    async def test_the_members_of_a_renamed_share_find_its_trash_under_both_paths(self):
        await self.share("/shared", CARL, DORA)
        for name in "fg":
            await self.put(f"/shared/d/{name}", principal=CARL)
            await self.remove(f"/shared/d/{name}", CARL)
        await self.move("/shared", "/team")
        assert await self.paths(DORA) == await self.paths(DORA, "/team") == ["/team/d/f", "/team/d/g"]
        assert await self.paths(DORA, "/shared") == ["/shared/d/f", "/shared/d/g"]
        assert await self.paths(BOB) == []
        assert (await self.history.restore(DORA, "/team/d/f")).inode.path == "/team/d/f"
        assert (await self.history.restore(DORA, "/shared/d/g")).inode.path == "/team/d/g"

    async def test_a_restore_by_the_former_path_returns_there_if_that_reveals_nothing(self):
        await self.put("/old/f")
        await self.remove("/old/f")
        await self.move("/old", "/new")
        assert (await self.history.restore(ALICE, "/old/f")).inode.path == "/old/f"

    async def test_a_restore_goes_to_the_current_path_if_the_former_one_is_out_of_reach(self):
        await self.put("/old/f")
        await self.grant("/old", "user:carl", Level.WRITE)
        await self.remove("/old/f")
        await self.move("/old", "/new")
        assert (await self.history.restore(CARL, "/old/f")).inode.path == "/new/f"

    async def test_the_trash_follows_a_directory_into_the_trash(self):
        await self.put("/a/f")
        await self.remove("/a/f")
        await self.move("/a", "/b")
        await self.remove("/b")
        assert await self.paths(ALICE, "/b") == ["/b", "/b/f"]
        assert await self.versions("/b/f") == [b"content"]

    async def test_the_trash_follows_a_moved_directory_inside_a_deleted_one(self):
        await self.put("/a/other")
        await self.put("/c/f")
        await self.remove("/c/f")
        await self.move("/c", "/a/b")
        await self.remove("/a")
        for options in ({}, {"by_time": True}):
            assert await self.paths(ADMIN, "/a/b", **options) == ["/a/b", "/a/b/f"]
        assert await self.paths(ADMIN, "/a/b/f") == ["/a/b/f"]

    async def test_emptying_the_trash_includes_what_has_moved_in(self):
        await self.writes("/a/f", b"1", b"2")
        await self.move("/a/f", "/b/f")
        assert (await self.history.purge(ALICE, "/b", recursive=True)).purged == 1
        assert await self.paths() == []

    async def test_only_former_paths_with_history_count_toward_the_limit(self):
        await self.writes("/d/0", b"1", b"2")
        for number in range(MAX_FORMER_PATHS + 1):
            await self.move(f"/d/{number}", f"/d/{number + 1}")
        assert await self.versions(f"/d/{MAX_FORMER_PATHS + 1}") == [b"1"]

    async def test_the_records_end_with_the_history(self):
        await self.writes("/a/f", b"1")
        await self.save("/a/f", b"2")
        await self.move("/a/f", "/b/f")
        await self.move("/b", "/c/b")
        kept = [await kind.read_page(self.store) for kind in (ARRIVALS, FATES)]
        await delete_unused_lineages(self.store, self.now, lambda: False)
        assert all(kept)
        assert [await kind.read_page(self.store) for kind in (ARRIVALS, FATES)] == kept
        await self.remove("/c")
        await self.history.purge(ADMIN, "/", recursive=True)
        await self.store.apply(
            WriteRecords(at=self.now(), lock="test", writes=(DropRecords(*prefix_range(TRACES.prefix)),))
        )
        for _ in range(2):
            await delete_unused_lineages(self.store, self.now, lambda: False)
        assert [await kind.read_page(self.store) for kind in (ARRIVALS, FATES)] == [[], []]


class TestPrivacy(IdentityCase):
    async def assert_unreadable(self, principal, item):
        for path in {item.path, item.retained.path}:
            with pytest.raises((PermissionDenied, FileNotFound)):
                await self.history.open(principal, path, item.version)

    async def test_a_version_is_as_private_as_its_file(self):
        for number, editor in enumerate((None, "word", "vim", "gedit")):
            await self.put(path := f"/{number}/f", b"secret")
            await (self.save(path, b"final", editor) if editor else self.put(path, b"final"))
            await self.chmod(path, 0o600)
            await self.grant(f"/{number}", "user:carl", Level.WRITE)
            for step in (self.advance(1), self.move(path, path + "2"), self.remove(path + "2")):
                await step
                [version] = await self.listed(ALICE, f"/{number}", kinds=[Kind.OVERWRITTEN])
                await self.assert_unreadable(CARL, version)
            [deleted] = await self.listed(ALICE, f"/{number}", kinds=[Kind.DELETED])
            await self.history.purge(ALICE, deleted.path, version=deleted.version)
            await delete_unused_lineages(self.store, self.now, lambda: False)
            [version] = await self.listed(ALICE, f"/{number}")
            await self.assert_unreadable(CARL, version)
            assert await self.old_content(version, ALICE) == b"secret"

    async def test_a_rollback_reports_a_time_without_history(self):
        await self.put("/d/sub/f")
        before = await self.moment()
        await self.keep("/d", keep=0)
        await self.remove("/d/sub/f")
        await self.advance(1)
        await self.keep("/d", keep=86_400)
        after = await self.moment()
        for path in ("/d", "/d/sub"):
            assert "does not reach back" in (await self.roll_back(path, before))[3][0]
        assert list((await self.roll_back("/", before, ADMIN))[1]) == ["/d"]
        assert not (await self.roll_back("/d", after))[3]

    async def test_versions_follow_a_save_after_the_history_was_turned_off(self):
        await self.put("/d/f", b"1")
        before = await self.moment()
        await self.put("/d/f", b"2")
        await self.keep("/d", keep=0)
        await self.save("/d/f", b"3", "gedit")
        await self.chmod("/d/f", 0o600)
        await self.roll_back("/d", before)
        assert (await self.content("/d/f"), (await self.store.get("/d/f")).mode) == (b"1", 0o600)

    async def test_restoring_a_version_of_a_private_file_does_not_reveal_it(self):
        await self.writes("/team/f", b"secret", b"final")
        await self.chmod("/team/f", 0o600)
        await self.grant("/team", "user:carl", Level.WRITE)
        await self.history.restore(CARL, "/team/f", overwrite=True)
        await self.refused(PermissionDenied, self.filesystem.session(CARL).open("/team/f"))
        assert await self.content("/team/f") == b"secret"

    async def test_a_directory_that_became_private_protects_its_history_wherever_it_goes(self):
        await self.put("/team/d/f")
        item = await self.remove("/team/d/f")
        await self.chmod("/team/d", 0o700)
        await self.grant("/team", "user:carl", Level.WRITE)
        await self.move("/team/d", "/team/e")
        await self.assert_unreadable(CARL, item)
        await self.filesystem.session(ADMIN).remove("/team/e", permanent=True)
        await self.assert_unreadable(CARL, item)
        assert await self.paths(CARL) == []
        assert await self.paths(ALICE) == ["/team/d/f"]

    async def test_opening_a_directory_does_not_open_its_history(self):
        await self.put("/team/d/f", b"secret")
        await self.grant("/team", "user:carl", Level.WRITE)
        await self.chmod("/team/d", 0o700)
        await self.put("/team/d/f", b"public")
        await self.chmod("/team/d", 0o755)
        assert (await self.paths(CARL), await self.paths(ALICE)) == ([], ["/team/d/f"])

    async def test_a_file_that_moves_to_a_private_directory_takes_its_versions_along(self):
        await self.share("/team", CARL, DORA)
        await self.share("/carl", CARL, level=Level.MANAGE)
        await self.writes("/team/f", b"1", b"2", principal=DORA)
        await self.rename("/team/f", "/carl/f", ADMIN)
        assert await self.paths(DORA) == []
        assert await self.versions("/carl/f", CARL) == [b"1"]
        page = await self.history.purge(CARL, "/carl", recursive=True)
        assert (page.purged, page.denied) == (0, 1)

    async def test_a_rollback_does_not_publish_what_was_deleted_before_a_directory_was_shared(self):
        await self.share("/own")
        await self.share("/team", CARL)
        await self.put("/own/d/secret", principal=ADMIN)
        to = await self.moment()
        await self.remove("/own/d/secret")
        await self.move("/own/d", "/team/d")
        assert list(await self.predicted_problems("/team", to)) == ["/team/d/secret"]
        assert await self.state("/team") == {}

    async def test_a_rollback_does_not_restore_into_the_open_successor_of_a_private_directory(self):
        await self.share("/team/own")
        await self.put("/team/own/secret", principal=ADMIN)
        to = await self.moment()
        await self.remove("/team/own")
        await self.put("/team/own/new")
        assert list(await self.predicted_problems("/team", to)) == ["/team/own/secret"]

    async def test_a_rollback_puts_nothing_into_a_newer_private_directory(self):
        await self.share("/team", CARL, DORA)
        for name in ("s/deleted", "s/moved", "s/with-parent"):
            await self.put(f"/team/{name}", principal=CARL)
        to = await self.moment()
        await self.remove("/team/s/deleted")
        await self.move("/team/s/moved", "/team/moved")
        await self.remove("/team/s", DORA)
        await self.filesystem.session(DORA).create_directory("/team/s")
        await self.chmod("/team/s", 0o700)
        for principal in (ADMIN, DORA, CARL):
            for dry_run in (True, False):
                done, problems, *_ = await self.roll_back("/team", to, principal, dry_run, renames=True)
                assert (done, sorted(problems)) == ([], ["/team/s/deleted", "/team/s/moved", "/team/s/with-parent"])
                assert all("newer private directory /team/s is in the way" in each for each in problems.values())
        await self.chmod("/team/s", 0o755)
        assert await self.predicted_problems("/team", to, renames=True) == {}
        assert len(await self.state("/team/s")) == 3

    async def test_a_rollback_uses_a_newer_private_directory_that_locks_nobody_out(self):
        await self.share("/team", CARL)
        await self.put("/team/s/f", principal=CARL)
        to = await self.moment()
        await self.remove("/team/s")
        await self.share("/team/s", CARL)
        assert await self.predicted_problems("/team", to) == {}
        assert await self.content("/team/s/f", CARL) == b"content"

    async def test_a_private_file_returns_to_a_newer_private_directory_of_its_owner(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/s/f", principal=DORA, mode=0o600)
        to = await self.moment()
        await self.remove("/team/s", DORA)
        await self.filesystem.session(DORA).create_directory("/team/s")
        await self.chmod("/team/s", 0o700)
        assert await self.predicted_problems("/team", to) == {}
        assert await self.content("/team/s/f", DORA) == b"content"

    async def test_a_private_file_stays_out_of_a_newer_directory_that_excludes_its_owner(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/s/f", principal=CARL, mode=0o600)
        to = await self.moment()
        await self.remove("/team/s")
        await self.filesystem.session(DORA).create_directory("/team/s")
        await self.chmod("/team/s", 0o700)
        await self.grant("/team/s", "user:bob", Level.READ)
        assert list(await self.predicted_problems("/team", to)) == ["/team/s/f"]
        await self.grant("/team/s", "user:carl", Level.READ)
        assert await self.predicted_problems("/team", to) == {}
        assert await self.content("/team/s/f", CARL) == b"content"

    async def test_a_rollback_puts_nothing_into_an_older_private_directory_from_outside(self):
        await self.share("/team", CARL)
        await self.share("/outside/x", DORA)
        await self.put("/team/s/deleted", principal=CARL)
        await self.put("/team/s/moved", principal=CARL)
        to = await self.moment()
        await self.remove("/team/s/deleted")
        await self.move("/team/s/moved", "/team/moved")
        await self.remove("/team/s")
        await self.move("/outside/x", "/team/s")
        problems = await self.predicted_problems("/team", to, renames=True)
        assert sorted(problems) == ["/team/s/deleted", "/team/s/moved"]
        assert await self.content("/team/moved", CARL) == b"content"

    async def test_a_refused_move_leaves_the_entry_that_is_in_its_way(self):
        await self.put("/team/q/f", b"12345")
        await self.put("/team/z", b"12345")
        to, before = await self.moment(), await self.state("/team")
        await self.move("/team/q/f", "/team/f")
        await self.move("/team/z", "/team/q/z")
        await self.filesystem.session(ALICE).create_directory("/team/q/f")
        for limit, problems in ((4, ["/team/q/f"]), (5, [])):
            await self.store.apply(
                SetDirectory(at=self.now(), principal=ADMIN, path="/team/q", quota={"bytes": limit})
            )
            assert list((await self.roll_back("/team", to, ADMIN, renames=True))[1]) == problems
            assert (await self.store.get("/team/q/f")).is_directory is bool(problems)
        assert await self.state("/team") == before

    async def test_a_refused_move_leaves_an_entry_that_has_the_name_of_its_former_parent(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/s/a/b", principal=CARL)
        to = await self.moment()
        await self.move("/team/s/a/b", "/team/b")
        await self.remove("/team/s")
        await self.share("/team/s", DORA)
        await self.move("/team/b", "/team/s/a")
        assert "/team/s/a/b" in (await self.roll_back("/team", to, ADMIN, renames=True))[1]
        assert list(await self.state("/team")) == ["/team/s/a"]

    async def test_a_dry_run_sees_a_newer_private_directory_that_moves_back_with_its_parent(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/a/s/f", principal=CARL)
        to = await self.moment()
        await self.remove("/team/a/s")
        await self.share("/team/a/s", DORA)
        await self.move("/team/a", "/team/b")
        for dry_run in (True, False):
            (problem,) = (await self.roll_back("/team", to, ADMIN, dry_run, renames=True))[1].values()
            assert "newer private directory" in problem

    async def test_a_dry_run_counts_on_the_grants_of_the_parents_that_return(self):
        await self.share("/team", CARL)
        await self.put("/team/s/d/f", principal=CARL)
        await self.grant("/team/s/d", "user:bob", Level.READ)
        to = await self.moment()
        await self.move("/team/s/d/f", "/team/f")
        await self.remove("/team/s")
        await self.share("/team/s", CARL)
        assert await self.predicted_problems("/team", to, renames=True) == {}
        assert await self.content("/team/s/d/f", BOB) == b"content"

    async def test_a_rollback_uses_the_successor_of_a_private_directory_whatever_its_grants(self):
        await self.share("/team", CARL)
        await self.put("/team/f", principal=CARL)
        to = await self.moment()
        await self.remove("/team")
        await self.share("/team")
        assert await self.predicted_problems("/team", to) == {}
        assert list(await self.state("/team")) == ["/team/f"]

    async def test_a_dry_run_counts_on_the_private_directories_that_return(self):
        for name in ("deleted", "left", "replaced"):
            await self.share(f"/team/{name}")
        for name in ("deleted/f", "deleted/g", "left/d/f", "left/d/g", "replaced/f", "other/h"):
            await self.put(f"/team/{name}", principal=ADMIN)
        to, before = await self.moment(), await self.state("/team")
        for directory in ("deleted", "left/d"):
            await self.remove(f"/team/{directory}/f")
            await self.move(f"/team/{directory}/g", f"/team/g-from-{directory[:4]}")
        for path in ("/team/deleted", "/team/replaced/f", "/team/replaced"):
            await self.remove(path)
        await self.move("/team/left/d", "/team/d")
        await self.move("/team/other", "/team/replaced")
        assert await self.predicted_problems("/team", to, renames=True) == {}
        assert await self.state("/team") == before

    async def test_a_rollback_does_not_move_back_what_was_deleted_in_a_directory_that_was_private_then(self):
        await self.share("/team/drafts")
        for path in ("/team/f", "/team/drafts/g"):
            await self.put(path, b"old", principal=ADMIN)
        to = await self.moment()
        for path in ("/team/f", "/team/drafts/g"):
            await self.move(path, "/team/drafts/new")
            await self.put("/team/drafts/new", b"secret", principal=ADMIN)
            await self.remove("/team/drafts/new")
        await self.keep("/team", overwrites=False)
        await self.chmod("/team/drafts", 0o755)
        await self.grant("/team", "user:carl", Level.WRITE)
        problems = (await self.roll_back("/team", to, ADMIN, renames=True))[1]
        versions = [await self.old_content(each, CARL) for each in await self.listed(CARL)]
        assert b"secret" not in (*versions, *(await self.state("/team")).values())
        assert "private" in problems["/team/f"]

    async def test_a_rollback_does_not_move_a_file_into_the_open(self):
        for name in ("first", "second"):
            await self.share(f"/team/{name}")
        await self.put("/team/first/f", principal=ADMIN)
        to = await self.moment()
        await self.move("/team/first/f", "/team/second/f")
        await self.filesystem.session(ADMIN).remove("/team/first", permanent=True)
        assert "private" in (await self.predicted_problems("/team", to, renames=True))["/team/first/f"]
        assert list(await self.state("/team")) == ["/team/second/f"]

    async def test_a_rollback_moves_only_unchanged_files_out_of_a_private_directory(self):
        await self.share("/team/drafts")
        for path in ("/team/changed", "/team/same", "/team/d/f"):
            await self.put(path, b"public")
        to = await self.moment()
        for name in ("changed", "same", "d"):
            await self.move(f"/team/{name}", f"/team/drafts/{name}")
        for name in ("changed", "d/new"):
            await self.put(f"/team/drafts/{name}", b"secret", principal=ADMIN)
        assert list(await self.predicted_problems("/team", to, renames=True)) == ["/team/d"]
        outside = {path: content for path, content in (await self.state("/team")).items() if "drafts" not in path}
        assert outside == {"/team/changed": b"public", "/team/same": b"public"}

    async def test_a_dry_run_leaves_a_changed_file_without_a_version_in_a_private_directory(self):
        await self.share("/team/drafts")
        await self.keep("/team/drafts", overwrites=False)
        await self.put("/team/f", b"public")
        to = await self.moment()
        await self.move("/team/f", "/team/drafts/f")
        await self.put("/team/drafts/f", b"secret", principal=ADMIN)
        assert "private directory" in (await self.predicted_problems("/team", to, renames=True))["/team/f"]

    async def test_a_rollback_moves_a_directory_back_within_its_private_ancestor(self):
        await self.share("/team", CARL)
        await self.put("/team/d/f", principal=CARL)
        to = await self.moment()
        await self.move("/team/d", "/team/e")
        assert await self.predicted_problems("/team", to, renames=True) == {}
        assert list(await self.state("/team")) == ["/team/d/f"]

    async def test_the_refusal_of_a_private_version_names_its_owner(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/f", b"secret", principal=CARL, mode=0o600)
        await self.put("/team/f", b"public", principal=CARL)
        await self.chmod("/team/f", 0o644)
        await self.save("/team/f", b"3", principal=DORA)
        version = (await self.listed(ADMIN, "/team/f"))[-1].version
        error = await self.refused(PermissionDenied, self.history.open(DORA, "/team/f", version))
        assert "private to carl" in error.message

    async def test_the_owner_of_a_version_cannot_take_over_a_private_file(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/f", b"1", principal=CARL)
        await self.save("/team/f", b"2", principal=DORA)
        await self.filesystem.session(ADMIN).set_attributes("/team/f", AttributeChanges(owner="dora", mode=0o600))
        await self.refused(PermissionDenied, self.history.restore(CARL, "/team/f", overwrite=True))
        await self.refused(PermissionDenied, self.history.restore(CARL, "/team/f", destination="/team/g"))

    async def test_the_content_that_a_private_version_replaces_is_a_version_too(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/f", b"1", principal=DORA, mode=0o600)
        await self.put("/team/f", b"2", principal=DORA)
        await self.chmod("/team/f", 0o644)
        await self.refused(PermissionDenied, self.history.restore(CARL, "/team/f", overwrite=True))
        await self.history.restore(DORA, "/team/f", overwrite=True)
        [replaced] = await self.listed(DORA)
        await self.assert_unreadable(CARL, replaced)

    async def test_a_restore_leaves_a_private_file_with_its_owner(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/f", b"1", principal=CARL)
        await self.save("/team/f", b"2", principal=DORA)
        await self.filesystem.session(ADMIN).set_attributes("/team/f", AttributeChanges(owner="dora", mode=0o600))
        await self.history.restore(DORA, "/team/f", overwrite=True)
        assert await self.content("/team/f", DORA) == b"1"
        await self.refused(PermissionDenied, self.filesystem.session(CARL).open("/team/f"))

    async def test_a_private_version_does_not_pass_to_the_next_owner_of_its_file(self):
        await self.share("/team", CARL, DORA)
        await self.writes("/team/f", b"secret", b"public", principal=CARL, mode=0o600)
        await self.chmod("/team/f", 0o644)
        await self.save("/team/f", b"3", principal=DORA)
        await self.filesystem.session(ADMIN).set_attributes("/team/f", AttributeChanges(owner="dora", mode=0o600))
        version = (await self.listed(ADMIN, "/team/f"))[-1].version
        await self.refused(Conflict, self.history.restore(ADMIN, "/team/f", version, overwrite=True))
        assert (await self.history.restore(ADMIN, "/team/f", version, "/team/g")).inode.owner == "carl"

    async def test_a_copy_of_a_version_is_as_private_as_the_file(self):
        await self.share("/team", CARL, DORA)
        await self.share("/other", CARL, DORA)
        await self.keep("/other", keep=0)
        await self.writes("/team/f", b"1", b"2", principal=DORA)
        await self.chmod("/team/f", 0o600)
        assert (await self.history.restore(DORA, "/team/f", destination="/other/f")).inode.mode == 0o600
        assert await self.versions("/team/f", DORA) == [b"1"]

    async def test_a_version_does_not_reveal_where_its_former_directory_went(self):
        await self.share("/team", CARL, DORA)
        await self.share("/home/carl", CARL)
        await self.writes("/team/d/f", b"1", b"2", principal=DORA)
        await self.move("/team/d/f", "/team/f")
        await self.move("/team/d", "/home/carl/secret")
        assert (await self.paths(DORA, "/home"), await self.paths(DORA, "/team")) == ([], ["/team/f"])

    async def test_a_key_sees_only_what_was_in_its_directory(self):
        for path in ("/private/d/secret", "/old/own"):
            await self.put(path)
            await self.remove(path)
        await self.move("/old", "/public")
        await self.move("/private/d", "/public/d")
        assert await self.paths(ALICE.with_key("key", Level.WRITE, "/public")) == ["/public/own"]

    async def test_versions_are_as_private_as_an_old_file_that_replaced_theirs(self):
        await self.put("/team/old")
        await self.advance(DAY)
        await self.writes("/team/f", b"1", b"2")
        await self.rename("/team/old", "/team/f")
        await self.chmod("/team/f", 0o600)
        await self.grant("/team", "user:carl", Level.WRITE)
        first, second = await self.listed(ALICE, "/team/f")
        await self.assert_unreadable(CARL, first)
        await self.assert_unreadable(CARL, second)

    async def test_a_rollback_by_a_former_path_does_not_follow_out_of_reach(self):
        await self.share("/team", CARL)
        await self.share("/private")
        for name in "de":
            await self.put(f"/team/{name}/f", principal=CARL)
        to = await self.moment()
        await self.move("/team/d", "/private/secret")
        await self.move("/team/e", "/outside")
        key = ADMIN.with_key("key", Level.WRITE, "/team")
        for path, principal in (("/team/d", CARL), ("/team/e", key)):
            problems = (await self.roll_back(path, to, principal))[1]
            assert problems == {path: "it was moved, and then destroyed or put where you have no access"}

    async def test_a_directory_is_not_merged_outside_its_private_ancestor(self):
        await self.share("/top")
        await self.put("/top/d/secret", principal=ADMIN)
        item = await self.remove("/top/d")
        await self.filesystem.session(ADMIN).remove("/top", permanent=True)
        await self.put("/top/d/f")
        await self.remove("/top/d/f")
        await self.remove("/top/d")
        await self.history.restore(ALICE, "/top/d/f")
        await self.refused(Conflict, self.history.restore(ADMIN, "/top/d", item.version))
        assert list(await self.state("/top")) == ["/top/d/f"]

    async def test_a_merge_moves_nothing_that_the_user_could_not(self):
        for name, creator in (("d", ALICE), ("e", BOB)):
            await self.put(f"/{name}/f", principal=creator)
            await self.put(f"/{name}/g", principal=ALICE)
            await self.filesystem.session(ADMIN).set_attributes(f"/{name}", AttributeChanges(owner="alice"))
            await self.remove(f"/{name}/f")
            await self.remove(f"/{name}")
            await self.history.restore(creator, f"/{name}/f")
        await self.put("/d/other", principal=BOB)
        await self.remove("/e/f")
        for path in ("/d", "/e"):
            await self.refused(FileAlreadyExists, self.history.restore(ALICE, path))
        assert [each.path for each in await self.store.walk("/")] == ["/d", "/d/f", "/d/other", "/e"]

    async def test_a_merge_neither_names_nor_moves_entries_that_the_user_cannot_see(self):
        await self.share("/team", CARL)
        await self.share("/team/own")
        await self.put("/team/own/d/secret", principal=ADMIN)
        await self.remove("/team/own/d/secret")
        for user in (CARL, DORA):
            await self.grant("/team/own/d", f"user:{user.user}", Level.WRITE)
        await self.remove("/team/own/d")
        await self.history.restore(ADMIN, "/team/own/d/secret")
        for user in (CARL, DORA):  # Carl may delete /team/own, and Dora may not
            error = await self.refused(FileAlreadyExists, self.history.restore(user, "/team/own/d"))
            assert "secret" not in error.message
        assert list(await self.state("/team")) == ["/team/own/d/secret"]

    async def test_a_manager_cannot_purge_the_versions_of_a_file_that_has_left(self):
        await self.share("/first", CARL, level=Level.MANAGE)
        await self.share("/second", CARL)
        await self.writes("/first/f", b"1", b"2", principal=CARL)
        await self.move("/first/f", "/second/f")
        assert (await self.history.purge(CARL, "/second/f")).denied == 1

    async def test_the_author_of_a_version_loses_it_with_the_file(self):
        await self.writes("/d/f", b"1", b"2")
        await self.filesystem.session(ADMIN).set_attributes("/d/f", AttributeChanges(mode=0o600, owner="bob"))
        assert await self.paths(ALICE) == []


class TestEditors(IdentityCase):
    async def test_each_predecessor_is_a_version(self):
        for editor in ("word", "vim", "gedit"):
            tags = user_attributes.to_headers({"status": "draft"}, {"mtime": "1"})
            await self.put(path := f"/{editor}/plan.docx", b"1", headers=tags)
            to = await self.moment()
            for content in (b"2", b"3"):
                await self.save(path, content, editor)
            await self.move(path, renamed := f"/{editor}/final.docx")
            await self.save(renamed, b"4", editor)
            assert await self.versions(renamed) == [b"3", b"2", b"1"]
            assert await self.listed(ALICE, f"/{editor}", kinds=[Kind.DELETED, Kind.REPLACED]) == []
            headers = (await self.store.get(renamed)).headers
            assert (user_attributes.tags_in(headers), user_attributes.metadata_in(headers)) == (
                {"status": "draft"},
                {},
            )
            assert (await self.roll_back(f"/{editor}", to, renames=True))[1:] == ({}, 0, [])
            assert await self.state(f"/{editor}") == {path: b"1"}

    async def test_a_rollback_undoes_a_colleagues_save(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/plan.docx", b"1", principal=DORA)
        link = await self.filesystem.links.issue(ADMIN, "/team/plan.docx", 3600)
        to = await self.moment()
        await self.save("/team/plan.docx", b"2", principal=CARL)
        assert await self.roll_back("/team", to, DORA) == (["/team/plan.docx"], {}, 0, [])
        assert await self.state("/team") == {"/team/plan.docx": b"1"}
        assert (await self.filesystem.links.find(link.token)).inode.path == "/team/plan.docx"

    async def test_a_backup_that_stays_becomes_a_version_when_the_next_replaces_it(self):
        await self.put("/d/f", b"1")
        for content in (b"2", b"3"):
            await self.save("/d/f", content, "emacs")
            await self.advance(DAY)
        assert await self.versions("/d/f") == [b"1"]
        await self.put("/d/f~", b"notes")
        await self.remove("/d/f~")
        assert (await self.versions("/d/f"), await self.versions("/d/f~")) == ([b"1"], [b"notes", b"2"])

    async def test_the_deletion_of_a_backup_can_be_undone(self):
        await self.put("/d/f", b"1")
        await self.save("/d/f", b"2", "emacs")
        item = await self.remove("/d/f~")
        await self.history.restore(ALICE, "/d/f~", item.version)
        assert await self.state("/d") == {"/d/f": b"2", "/d/f~": b"1"}


class TestRestoring(IdentityCase):
    async def test_a_share_keeps_what_a_member_restores_to_their_home(self):
        await self.share("/team", CARL, DORA)
        await self.share("/carl", CARL, level=Level.MANAGE)
        await self.writes("/team/f", b"1", b"2", principal=DORA)
        await self.put("/team/d/e/g", b"3", principal=DORA)
        await self.remove("/team/d", DORA)
        for name in "fd":
            await self.history.restore(CARL, f"/team/{name}", destination=f"/carl/{name}")
        assert await self.state("/carl") == {"/carl/f": b"1", "/carl/d/e/g": b"3"}
        assert await self.paths(DORA) == ["/team/d", "/team/f"]
        await self.history.restore(CARL, "/team/d", destination="/team/e")
        assert await self.paths(DORA) == ["/team/f"]

    async def test_only_ones_own_deletion_can_be_undone_without_permission_to_create(self):
        await self.filesystem.session(ADMIN).create_directory("/home")
        await self.put("/home/alice/f")
        await self.store.apply(SetAccess(at=self.now(), principal=ADMIN, path="/home", others_may_create=False))
        await self.remove("/home/alice", ALICE)
        await self.refused(PermissionDenied, self.history.restore(ALICE, "/home/alice", destination="/home/bob"))
        await self.history.restore(ALICE, "/home/alice")
        await self.remove("/home/alice", ADMIN)
        await self.refused(PermissionDenied, self.history.restore(ALICE, "/home/alice"))

    async def test_a_private_entry_is_not_copied_out(self):
        await self.share("/team", CARL, DORA)
        await self.share("/carl", CARL, level=Level.MANAGE)
        await self.put("/team/d/f", principal=DORA, mode=0o600)
        await self.remove("/team/d", DORA)
        await self.refused(PermissionDenied, self.history.restore(CARL, "/team/d", destination="/carl/d"))
        assert await self.store.get("/carl/d") is None

    async def test_a_directory_merges_with_the_parent_that_a_restore_has_created(self):
        for name in ("e/f", "e/g", "h"):
            await self.put(f"/top/d/{name}")
        await self.grant("/top/d", "user:carl", Level.READ)
        before, identity = await self.state("/top"), (await self.store.get("/top/d")).id
        await self.remove("/top/d/e/f")
        await self.remove("/top/d")
        await self.history.restore(ALICE, "/top/d/e/f")
        await self.put("/top/d/h", b"new")
        await self.refused(FileAlreadyExists, self.history.restore(ALICE, "/top/d"))
        await self.move("/top/d/h", "/top/d/new")
        await self.chmod("/top/d", 0o700)
        await self.refused(FileAlreadyExists, self.history.restore(ALICE, "/top/d"))
        await self.chmod("/top/d", 0o755)
        assert (await self.history.restore(ALICE, "/top/d")).inode.id == identity
        assert await self.state("/top") == before | {"/top/d/new": b"new"}
        assert [each.path for each in await self.store.walk("/top", max_depth=0)] == ["/top/d"]
        assert await self.paths() == []


class TestRenames(IdentityCase):
    async def test_a_rename_is_named_or_undone(self):
        await self.put("/d/a", b"good")
        to = await self.moment()
        await self.move("/d/a", "/d/b")
        await self.put("/d/a", b"junk")
        assert (await self.roll_back("/d", to))[:2] == (
            [],
            {"/d/a": "it was moved to /d/b; roll back with --renames to undo that"},
        )
        assert await self.roll_back("/d", to, renames=True) == (["/d/a"], {}, 0, [])
        assert (await self.state("/d"), await self.versions("/d/a")) == ({"/d/a": b"good"}, [b"junk"])

    async def test_a_dry_run_predicts_the_result(self):
        await self.put("/d/a", b"good")
        to = await self.moment()
        await self.put("/d/a", b"junk")
        await self.move("/d/a", "/d/b")
        for _ in range(2):
            plan = await self.roll_back("/d", to, dry_run=True, renames=True)
            assert plan[1:] == (await self.roll_back("/d", to, renames=True))[1:] == ({}, 0, [])
            await self.put("/d/a", b"again")

    async def test_an_entry_that_has_left_is_named_without_revealing_where_it_is(self):
        await self.share("/team", CARL, DORA)
        await self.share("/carl", CARL)
        await self.put("/team/f", principal=DORA)
        to = await self.moment()
        await self.rename("/team/f", "/carl/secret", ADMIN)
        assert "secret" not in (await self.roll_back("/team", to, DORA, renames=True))[1]["/team/f"]
        problems = (await self.roll_back("/team", to, CARL, renames=True))[1]
        assert problems == {"/team/f": "it was moved to /carl/secret, outside /team"}

    async def test_a_directory_without_history_that_has_left_is_named(self):
        await self.put("/d/cache/f")
        await self.keep("/d/cache", keep=0)
        to = await self.moment()
        await self.move("/d/cache", "/elsewhere")
        assert list((await self.roll_back("/d", to))[1]) == ["/d/cache"]

    async def test_after_a_rename_by_an_older_release_the_former_path_is_restored(self):
        await self.put("/old/f")
        to = await self.moment()
        await self.remove("/old/f")
        with (
            mock.patch.object(rename, "track_move", return_value=(NO_LINEAGE, ())),
            mock.patch.object(rename, "trace_departure", return_value=()),
        ):
            await self.move("/old", "/new")
        assert await self.roll_back("/old/f", to) == (["/old/f"], {}, 0, [])

    async def test_an_item_that_was_restored_elsewhere_is_named(self):
        await self.put("/d/e/f")
        to = await self.moment()
        await self.remove("/d/e")
        await self.history.restore(ALICE, "/d/e/f", destination="/f")
        assert (await self.roll_back("/d", to))[1] == {"/d/e/f": "it was moved to /f, outside /d"}

    async def test_a_renamed_share_is_rolled_back_by_either_path(self):
        await self.share("/shared", CARL)
        await self.put("/shared/d/f", b"1", principal=CARL)
        to = await self.moment()
        await self.move("/shared", "/team")
        for path in ("/team", "/shared", "/shared/d"):
            await self.put("/team/d/f", b"2", principal=CARL)
            assert await self.roll_back(path, to, CARL) == (["/team/d/f"], {}, 0, [])
        assert await self.roll_back("/shared", to, ADMIN, renames=True) == (["/shared"], {}, 0, [])

    async def test_a_private_directory_with_changes_is_named(self):
        await self.share("/team", CARL, DORA)
        await self.put("/team/own/secret", principal=DORA)
        await self.chmod("/team/own", 0o700)
        to = await self.moment()
        assert (await self.roll_back("/team", to, CARL))[1] == {}
        await self.remove("/team/own/secret", DORA)
        assert list((await self.roll_back("/team", to, CARL))[1]) == ["/team/own"]

    async def test_a_renamed_file_without_a_version_is_reported(self):
        await self.put("/d/a", b"1")
        await self.keep("/d", overwrites=False)
        to = await self.moment()
        await self.move("/d/a", "/d/b")
        await self.put("/d/b", b"2")
        for dry_run in (True, False, False):
            assert list((await self.roll_back("/d", to, dry_run=dry_run, renames=True))[1]) == ["/d/a"]

    async def test_a_restored_version_does_not_hide_lost_content(self):
        await self.put("/d/f", b"version")
        await self.keep("/d", overwrites=False)
        await self.save("/d/f", b"lost")
        to = await self.moment()
        await self.put("/d/f", b"later")
        await self.history.restore(ALICE, "/d/f", overwrite=True)
        assert list((await self.roll_back("/d", to))[1]) == ["/d/f"]

    async def test_another_files_time_in_the_trash_does_not_hide_lost_content(self):
        await self.put("/d/b", b"other")
        await self.keep("/d", overwrites=False)
        other = await self.remove("/d/b")
        await self.put("/d/b", b"lost")
        to = await self.moment()
        await self.put("/d/b", b"later")
        await self.history.restore(ALICE, "/d/b", other.version, overwrite=True)
        assert list((await self.roll_back("/d", to))[1]) == ["/d/b"]

    async def test_any_history_with_renames_and_saves(self):
        await self.grant("/", "user:alice", Level.WRITE)
        for seed in range(sized(2, 40)):
            choose, top, states = random.Random(seed), f"/{seed}", {}
            await self.put(f"{top}/f")
            # A file that is saved over an unrelated one joins its history. Later rollbacks may then report it.
            joins = seed % 2
            for number in range(50):
                before, draw = await self.state(top), choose.random()
                if draw < 0.85 or not states:
                    with contextlib.suppress(CallFSError):
                        await self.change(choose, top, b"%d" % number, joins)
                else:
                    to, renames = choose.choice(list(states)), choose.random() < 0.6
                    with mock.patch.object(service, "MAX_EXAMINED", choose.choice((1, 3, 1000))):
                        plan = await self.roll_back(top, to, dry_run=True, renames=renames)
                        assert await self.state(top) == before
                        _, problems, _, warnings = await self.roll_back(top, to, renames=renames)
                    after, case = await self.state(top), (seed, number, problems)
                    assert not warnings, case
                    assert renames or joins or bool(plan[1]) == bool(problems), (*case, plan)
                    assert joins or not (renames and problems), case
                    assert problems or after.items() >= states[to].items(), case
                    assert problems or (await self.roll_back(top, to, renames=renames))[:2] == ([], {}), case
                states[await self.moment()] = await self.state(top)

    async def change(self, choose, top, content, joins):
        def directory():
            return "/".join([top, *choose.choices("de", k=choose.randrange(3))])

        entries, draw = await self.store.walk(top), choose.random()
        entry = choose.choice(entries) if entries else None
        if entry is None or draw < 0.3:
            await self.put(f"{directory()}/{choose.choice('fg')}", content)
        elif draw < 0.45:
            await self.remove(entry.path)
        elif draw < 0.6 and not entry.is_directory:
            await self.save(entry.path, content, choose.choice(("word", "vim", "gedit")))
        else:
            move = self.move if entry.is_directory or draw < 0.8 or not joins else self.rename
            await move(entry.path, f"{directory()}/{choose.choice('de' if entry.is_directory else 'fg')}")
