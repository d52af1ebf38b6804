"""Dora's files in a shared directory that Carl closes and deletes. Whatever is named secret must stay so."""

from functools import partial
from unittest import mock

from callfs.errors import Conflict, FileNotFound, PermissionDenied
from callfs.fs.history import service, stranded_owners, stranded_search
from callfs.fs.history.stranded import StrandedFile
from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.namespace import rename
from callfs.metadata.history.items import Kind
from callfs.model import Level, Principal
from tests.fs.test_history import CARL, DAY
from tests.fs.test_history_identity import DORA, IdentityCase
from tests.fs.test_list_costs import cost_of
from tests.support.engine import ADMIN

ERIN = Principal("erin", is_restricted=True)
FILES = {"/team/trip/a": b"edited by erin", "/team/trip/sub/b": b"b"}


class TestStrandedFiles(IdentityCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/team", CARL, DORA, ERIN)
        await self.share("/dora", DORA, level=Level.MANAGE)
        await self.put("/team/trip/sub/secret", b"secret", CARL)
        await self.writes("/team/trip/a", b"draft", b"a", principal=DORA)
        await self.put("/team/trip/a", b"edited by erin", ERIN)
        await self.put("/team/trip/sub/b", b"b", DORA)

    async def close(self, path="/team/trip", mode=0o700):
        await self.advance(1)
        await self.filesystem.session(CARL).set_attributes(path, AttributeChanges(mode=mode))

    async def close_and_delete(self):
        await self.close()
        return (await self.remove("/team/trip", CARL)).version

    async def stranded(self, principal=DORA, path="/"):
        """Return the content of the stranded files by path. All ways to list and read them must agree."""
        listings = [await self.listed(principal, path)]
        with mock.patch.object(stranded_search, "_PAGE_SIZE", 2), mock.patch.object(service, "MAX_EXAMINED", 2):
            listings.append(await self.listed(principal, path, limit=1))
        listings.append(await self.listed(principal, path, limit=1, by_time=True, kinds=[Kind.DELETED]))
        assert "secret" not in str([item.inode.path for items in listings for item in items])
        first, *others = ([item for item in items if isinstance(item, StrandedFile)] for items in listings)
        files = {item.path: await self.old_content(item, principal) for item in first}
        for items in (first, *others):
            assert sorted(item.path for item in items) == sorted(files)
        for each, content in files.items():
            assert (await self.versions(each, principal))[0] == content
        return files

    async def ways(self, caller, path="/team", user=None):
        async def resolve(name, key_id=None):
            return Principal(name, is_restricted=True)

        with mock.patch.object(self.filesystem.context.users, "resolve", resolve):
            return [(way.path, way.owner) for way in await self.filesystem.trash_access.ways_in(caller, path, user)]

    async def test_the_owner_copies_them_out_and_the_directory_stays_whole(self):
        before = await self.state("/team")
        version = await self.close_and_delete()
        assert await self.stranded() == await self.stranded(path="/team/trip") == FILES
        assert await self.stranded(path="/team/trip/sub") == {"/team/trip/sub/b": b"b"}
        assert await self.stranded(ERIN) == {}
        await self.refused(Conflict, self.history.restore(DORA, "/team/trip/a"))
        await self.refused(PermissionDenied, self.history.restore(DORA, "/team/trip/a", None, "/elsewhere"))
        await self.history.restore(DORA, "/team/trip/a", None, "/dora/new/copy")
        assert await self.content("/dora/new/copy", DORA) == b"edited by erin"
        await self.history.restore(DORA, "/team/trip/sub/b", version, "/dora/new/copy", overwrite=True)
        assert await self.content("/dora/new/copy", DORA) == b"b"
        for principal, name in ((DORA, "sub/secret"), (DORA, "sub"), (ERIN, "a")):
            await self.refused(FileNotFound, self.history.find(principal, f"/team/trip/{name}", version))
        await self.refused(PermissionDenied, self.history.children(DORA, "/team/trip", version))
        assert (await self.history.purge(DORA, "/team", recursive=True)).purged == 0
        await self.history.restore(DORA, "/team/trip")
        assert (await self.state("/team"), await self.stranded()) == (before, {})
        await self.remove("/team/trip", DORA)
        assert await self.stranded() == FILES

    async def test_later_content_names_and_attributes_stay_secret(self):
        await self.close()
        await self.put("/team/trip/a", b"secret", CARL)
        await self.save("/team/trip/a", b"secret too", principal=CARL)
        assert await self.stranded() == {}  # nothing has been deleted
        await self.rename("/team/trip/sub", "/team/trip/secret", CARL)
        await self.rename("/team/trip/secret/b", "/team/trip/secret-b", CARL)
        await self.rename("/team/trip/a", "/team/trip/secret/a", CARL)
        changes = AttributeChanges(content_type="x/secret", headers=user_attributes.to_headers({"secret": ""}, {}))
        await self.filesystem.session(CARL).set_attributes("/team/trip/secret-b", changes)
        await self.rename("/team/trip", "/team/old", CARL)
        version = (await self.remove("/team/old", CARL)).version
        assert await self.stranded() == {path.replace("trip", "old"): content for path, content in FILES.items()}
        for guess in ("/team/old/secret-b", "/team/old/secret/a", "/team/old/secret"):
            await self.refused(FileNotFound, self.history.find(DORA, guess, version))
            assert await self.listed(DORA, guess) == await self.ways(DORA, guess) == []
        copy = await self.history.restore(DORA, "/team/old/sub/b", None, "/dora/b")
        assert "secret" not in repr(copy.inode)

    async def test_a_lookup_costs_the_same_among_more_renamed_files(self):
        costs = []
        for count in (3, 20):
            top = f"/team/{count}"
            await self.put(f"{top}/sub/secret", b"secret", CARL)
            for number in range(count):
                await self.put(f"{top}/sub/{number:02}", b"own", DORA)
            await self.close(top)
            await self.rename(f"{top}/sub", f"{top}/secret", CARL)
            for number in range(count):
                await self.rename(f"{top}/secret/{number:02}", f"{top}/secret/secret-{number:02}", CARL)
            version = (await self.remove(top, CARL)).version
            find = partial(self.history.find, DORA, f"{top}/sub/{count - 1:02}", version)
            costs.append((await cost_of(self.store.inner, find))[1])
        assert costs[0] == costs[1]

    async def test_a_listing_walks_only_the_private_parts_of_a_readable_tree(self):
        self.patch(stranded_search, "_PAGE_SIZE", 2)
        await self.close("/team/trip/sub")
        costs = []
        for start in (0, 10):
            for number in range(start, start + 10):
                await self.put(f"/team/trip/b{number}", b"own", DORA)
                await self.put(f"/team/trip/z{number}", b"own", DORA)
            await self.remove("/team/trip", CARL)
            found, cost = await cost_of(self.store.inner, partial(self.paths, DORA, kinds=[Kind.DELETED]))
            assert found == ["/team/trip", "/team/trip/sub/b"]
            costs.append(cost)
            await self.history.restore(CARL, "/team/trip")
        assert costs[1] - costs[0] < 10

    async def test_a_name_whose_trace_has_expired_is_replaced(self):
        await self.close()
        await self.rename("/team/trip/sub", "/team/trip/secret", CARL)
        await self.rename("/team/trip", "/team/tour", CARL)
        await self.move("/team", "/club")
        await self.advance(8 * DAY)
        await self.remove("/club/tour", CARL)
        first, second = sorted(await self.stranded())
        assert (first, second[:17], second[-2:]) == ("/club/tour/a", "/club/tour/moved-", "/b")

    async def test_opening_the_directory_again_hides_nothing(self):
        await self.close()
        await self.remove("/team/trip/a", CARL)
        await self.close(mode=0o755)
        assert await self.stranded() == {"/team/trip/a": b"edited by erin"}

    async def test_a_file_that_is_moved_into_a_closed_directory(self):
        await self.close("/team/trip/sub")
        await self.move("/team/trip/a", "/team/trip/sub/secret-a")
        await self.remove("/team/trip/sub/secret-a", CARL)
        assert list((await self.stranded()).values()) == [b"edited by erin"]

    async def test_being_charged_for_content_is_not_having_written_it(self):
        await self.close()
        await self.put("/team/trip/secret", b"secret", CARL)
        await self.filesystem.session(ADMIN).set_attributes("/team/trip/secret", AttributeChanges(owner="dora"))
        await self.remove("/team/trip", CARL)
        assert await self.stranded() == FILES

    async def test_a_time_outside_the_share_does_not_count(self):
        await self.advance(1)
        await self.grant("/team", "user:dora", Level.NONE)
        await self.put("/team/trip/a", b"secret", CARL)
        await self.close_and_delete()
        await self.grant("/team", "user:dora", Level.WRITE)
        assert await self.stranded() == {"/team/trip/sub/b": b"b"}

    async def test_deleting_one_by_one_before_and_after_closing(self):
        await self.remove("/team/trip/a", CARL)
        await self.close()
        for path in ("sub/b", "sub/secret", "sub"):
            await self.remove(f"/team/trip/{path}", CARL)
            assert await self.stranded() == FILES
        assert await self.stranded(ERIN) == {}
        reader = Principal("reader", is_restricted=True)
        await self.grant("/team", "user:reader", Level.READ)
        for principal in (DORA, CARL, reader):
            error = await self.refused(FileNotFound, self.history.restore(principal, "/team/trip/missing"))
            assert ("private to carl" in error.message) == (principal is DORA)
        await self.close(mode=0o755)
        assert await self.stranded() == {"/team/trip/sub/b": b"b"}

    async def test_a_closed_directory_inside_a_deleted_one(self):
        await self.close("/team/trip/sub")
        await self.remove("/team/trip", CARL)
        assert await self.stranded() == {"/team/trip/sub/b": b"b"}
        assert await self.ways(CARL) == [("/team/trip/sub", "dora")]

    async def test_an_emptied_directory_that_leaves_the_share(self):
        await self.share("/carl", CARL, level=Level.MANAGE)
        for path in FILES:
            await self.remove(path, CARL)
        await self.rename("/team/trip", "/carl/secret", CARL)
        assert await self.stranded() == await self.stranded(path="/team") == FILES

    async def test_all_directories_must_have_been_open_at_the_same_time(self):
        await self.close()
        await self.put("/team/trip/sub/b", b"secret", CARL)
        await self.close("/team/trip/sub")
        await self.close(mode=0o755)
        await self.remove("/team/trip/sub", CARL)
        assert await self.stranded() == {"/team/trip/sub/b": b"b"}

    async def test_a_move_out_of_a_closed_directory_reveals_nothing(self):
        await self.close()
        await self.put("/team/trip/sub/b", b"secret", CARL)
        await self.close("/team/trip/sub")
        await self.rename("/team/trip/sub", "/team/sub", CARL)
        await self.remove("/team/sub", CARL)
        assert list((await self.stranded()).values()) == [b"b"]

    async def test_revoking_a_grant_counts_as_closing(self):
        await self.close()
        await self.grant("/team/trip", "user:dora", Level.WRITE)
        await self.put("/team/trip/a", b"shared again", CARL)
        await self.advance(1)
        await self.grant("/team/trip", "user:dora", Level.NONE)
        await self.put("/team/trip/a", b"secret", CARL)
        await self.remove("/team/trip", CARL)
        assert await self.stranded() == FILES | {"/team/trip/a": b"shared again"}

    async def test_a_grant_that_ended_in_the_trash_proves_nothing(self):
        await self.close()
        await self.grant("/team/trip", "user:dora", Level.READ)
        await self.remove("/team/trip", CARL)
        await self.filesystem.trash_access.revoke(CARL, "/team/trip", "user:dora")
        await self.history.restore(CARL, "/team/trip")
        await self.put("/team/trip/a", b"secret", CARL)
        await self.remove("/team/trip", CARL)
        assert await self.stranded() == FILES

    async def test_without_a_record_of_the_closing_only_the_owners_own_content_returns(self):
        with mock.patch.object(rename, "with_reader_periods", lambda old, new, ancestors, at: new):
            await self.close()
        await self.put("/team/trip/sub/b", b"secret", CARL)
        await self.remove("/team/trip", CARL)
        assert await self.stranded() == {"/team/trip/sub/b": b"b"}

    async def test_it_needs_write_on_the_share_and_a_key_that_covers_the_file(self):
        version = await self.close_and_delete()
        for key in (DORA.with_key("k", Level.APPEND), DORA.with_key("k", Level.WRITE, "/dora")):
            await self.refused(PermissionDenied, self.history.open(key, "/team/trip/a", version))
            assert await self.ways(key) == []
        key = DORA.with_key("k", Level.WRITE, "/team/trip/sub")
        assert await self.stranded(key) == {"/team/trip/sub/b": b"b"}
        await self.refused(PermissionDenied, self.history.restore(key, "/team/trip/sub/b", version, "/dora/b"))
        await self.grant("/team", "user:dora", Level.APPEND)
        assert (await self.stranded(), await self.ways(ADMIN)) == ({}, [])
        await self.refused(FileNotFound, self.history.open(DORA, "/team/trip/a", version))

    async def test_firm_retention_keeps_the_restore_inside(self):
        await self.keep("/team", keep=7 * DAY, firm=True)
        await self.close_and_delete()
        await self.refused(Conflict, self.history.restore(DORA, "/team/trip/a", None, "/dora/a"))
        await self.history.restore(DORA, "/team/trip/a", None, "/team/a")
        assert await self.stranded() == FILES

    async def test_the_way_in_is_listed_for_the_owner_and_the_readers(self):
        await self.close_and_delete()
        for caller in (ADMIN, CARL, DORA):
            for path in ("/", "/team/trip", "/team/trip/sub/b"):
                assert await self.ways(caller, path) == [("/team/trip", "dora")]
        assert await self.ways(ADMIN, user="dora") == [("/team/trip", "dora")]
        assert await self.ways(ERIN) == await self.ways(ADMIN, user="erin") == []
        with mock.patch.object(stranded_owners, "MAX_EXAMINED", 1):
            assert await self.ways(CARL) == [("/team", None)]

    async def test_the_search_itself_applies_the_limits_of_a_key(self):
        await self.close()
        await self.rename("/team/trip/a", "/team/trip/sub/a", CARL)
        await self.remove("/team/trip", CARL)
        for limits, expected in (((Level.APPEND,), []), ((Level.WRITE, "/team/trip/sub"), ["/team/trip/sub/b"])):
            scan = stranded_search.StrandedSearch(self.store, DORA.with_key("k", *limits), self.now()).scan(
                "/", True
            )
            assert [item.path async for _, item in scan if isinstance(item, StrandedFile)] == expected

    async def test_a_name_from_the_time_of_another_owner_is_replaced(self):
        await self.put("/team/trip/sub/secret", b"by dora", DORA)
        await self.close()
        await self.rename("/team/trip/sub/secret", "/team/trip/secret", CARL)
        await self.filesystem.session(ADMIN).set_attributes("/team/trip/secret", AttributeChanges(owner="dora"))
        await self.remove("/team/trip", CARL)
        assert b"by dora" in (await self.stranded()).values()
