"""The history, the quotas and the rollbacks of a directory that is published again."""

from unittest import mock

from callfs.errors import FileNotFound, PermissionDenied, QuotaExceeded
from callfs.fs.history import service
from callfs.fs.history_items import ItemReader
from callfs.fs.listing import list_page
from callfs.fs.types import MoveRequest
from callfs.jobs.maintenance.lineages import delete_unused_lineages
from callfs.metadata.commands import (
    AttributeChanges,
    BeginImport,
    FinishImport,
    ImportRecords,
    Purge,
    PurgeReason,
    SetDirectory,
    WriteRecords,
)
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.history.lineage import FATES
from callfs.metadata.history.traces import TRACES
from callfs.model import Level
from tests.fs import test_limited_rollback
from tests.fs.limited_rollback import LAPTOP
from tests.fs.test_history import CARL
from tests.fs.test_history_identity import DORA, IdentityCase
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, BOB


class Publishing:
    async def publish(self, principal=ALICE, source="/new", destination="/site", **files):
        for name, content in files.items():
            await self.put(f"{source}/{name}", content, principal=principal)
        await self.advance(1)
        request = MoveRequest(source=source, destination=destination, replace_directory=True)
        return await self.filesystem.session(principal).move(request)

    async def grants(self, path):
        return (await self.store.get(path)).headers.get(":access")


class TestOldTrees(Publishing, IdentityCase):
    async def shared_site(self):
        """Publish a share twice from Carl's own directory, after a deletion in it."""
        await self.share("/site", CARL, DORA)
        await self.share("/carl", CARL, level=Level.MANAGE)
        await self.put("/site/f", b"1", principal=CARL)
        await self.put("/site/gone", principal=CARL)
        await self.remove("/site/gone", CARL)
        for content in (b"2", b"3"):
            await self.publish(CARL, "/carl/new", f=content)

    async def test_they_follow_the_grants_of_the_directory(self):
        await self.shared_site()
        assert await self.paths(DORA) == await self.paths(DORA, "/site") == ["/site", "/site", "/site/gone"]
        assert await self.versions("/site/f", DORA) == [b"2", b"1"]
        items = await self.listed(DORA, "/site/f")
        await self.grant("/site", "user:dora", Level.NONE)
        await self.advance(1)
        await self.grant("/site", "user:bob", Level.WRITE)
        assert await self.paths(DORA) == await self.paths(BOB) == []
        for item in items:
            await self.refused(FileNotFound, self.old_content(item, DORA))

    async def test_they_still_do_after_an_export(self):
        await self.shared_site()
        chunks, reader = [], ExportReader()
        await unguarded.export_metadata(self.store, chunks.append, 0, lambda _: None)
        records = tuple(filter(None, map(reader.line, b"".join(chunks).splitlines(keepends=True))))
        store = await self.open_store("imported")
        await store.apply(BeginImport(at=0, import_id="import"))
        await store.apply(ImportRecords(at=0, import_id="import", records=records))
        await store.apply(FinishImport(at=0, import_id="import", store_id=store.store_id))
        reader = ItemReader(store, DORA, self.now())
        assert len([item async for item in reader.versions_since("/site/f", 0)]) == 2

    async def test_they_follow_the_directory_when_it_moves_or_is_deleted(self):
        await self.shared_site()
        await self.move("/site", "/www")
        await self.move("/www", "/web")
        assert await self.versions("/web/f", DORA) == [b"2", b"1"]
        await self.grant("/web", "user:dora", Level.NONE)
        await self.remove("/web")
        assert await self.versions("/web/f", CARL) == [b"3", b"2", b"1"]
        assert await self.paths(DORA) == []

    async def test_they_become_private_with_the_directory(self):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.put("/site/f", b"1")
        await self.put("/site/gone")
        await self.remove("/site/gone")
        for content in (b"2", b"3"):
            await self.publish(f=content)
        assert await self.versions("/site/f", BOB) == [b"2", b"1"]
        await self.chmod("/site", 0o700)
        assert await self.versions("/site/f", BOB) == await self.paths(BOB, "/site/gone") == []
        second, first = await self.listed(ALICE, "/site", recursive=False)
        await self.purge(first)
        assert await self.paths(BOB, "/site/gone") == []
        await self.filesystem.session(ADMIN).remove("/site", recursive=True, permanent=True)
        assert await self.versions("/site/f", BOB) == []
        assert (await self.history.restore(ALICE, "/site", second.version)).inode.mode == 0o700

    async def test_they_stay_private_after_one_has_returned_and_is_destroyed(self):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.put("/site/f", b"1")
        for content in (b"2", b"3"):
            await self.publish(f=content)
        await self.chmod("/site", 0o700)
        await self.remove("/site")
        _, second, _ = await self.listed(ALICE, "/site", recursive=False)
        await self.history.restore(ALICE, "/site", second.version)
        await self.filesystem.session(ADMIN).remove("/site", recursive=True, permanent=True)
        assert await self.versions("/site/f", BOB) == []

    async def test_they_stay_private_after_a_private_source_is_destroyed(self):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.put("/site/f", b"1")
        await self.put("/new/f", b"2")
        await self.chmod("/new", 0o700)
        await self.publish()
        await self.filesystem.session(ADMIN).remove("/site", recursive=True, permanent=True)
        assert await self.versions("/site/f", BOB) == []

    async def check_privacy_outlasts_the_newest_tree(self, closes_last):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.put("/site/f", b"1")
        await self.publish(f=b"2")
        await self.filesystem.session(ALICE).move(MoveRequest(source="/site", destination="/www"))
        if not closes_last:
            await self.chmod("/www", 0o700)
        await self.publish(destination="/www", f=b"3")
        if closes_last:
            await self.chmod("/www", 0o700)
        await self.filesystem.session(ADMIN).remove("/www", recursive=True, permanent=True)
        # As if everything but the oldest tree had been purged, with its traces.
        for item in await self.listed(ADMIN, "/www", recursive=False):
            await self.purge(item)
        traces = [each.delete() for each in await TRACES.read_page(self.store)]
        await self.store.apply(WriteRecords(at=self.now(), lock="test", writes=tuple(traces)))
        await delete_unused_lineages(self.store, self.now, lambda: False)
        assert await self.versions("/site/f", ALICE) == [b"1"]
        assert await self.versions("/site/f", BOB) == []

    async def test_privacy_outlasts_the_newest_tree_at_another_path(self):
        await self.check_privacy_outlasts_the_newest_tree(closes_last=False)

    async def test_later_privacy_outlasts_the_newest_tree_at_another_path(self):
        await self.check_privacy_outlasts_the_newest_tree(closes_last=True)

    async def test_the_fates_of_a_private_directory_do_not_pile_up(self):
        await self.share("/site", ALICE)
        for _ in range(10):
            await self.publish(f=b"1")
        assert len(await FATES.read_page(self.store)) == 1

    async def test_drafts_stay_private_after_their_tree_is_purged(self):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.share("/site", ALICE)
        await self.put("/new/draft")
        await self.remove("/new/draft")
        for content in (b"1", b"2"):
            await self.publish(f=content)
        first, _ = await self.listed(ADMIN, "/site", recursive=False)
        await self.purge(first)
        assert await self.paths(BOB, "/new") == []

    async def purge(self, item):
        at = await self.moment()
        purge = Purge(at=at, paths=(item.hidden_path,), garbage_not_before_at=at, reason=PurgeReason.EARLY)
        await self.store.apply(purge)

    async def test_the_drafts_of_the_source_do_not_get_the_grants(self):
        await self.share("/site", ALICE, DORA)
        await self.put("/new/draft", b"secret")
        await self.remove("/new/draft")
        await self.put("/new/f", b"secret")
        await self.publish(f=b"1")
        assert await self.paths(DORA) == ["/site"]
        assert await self.paths(ALICE, "/site") == ["/site", "/site/draft", "/site/f"]
        await self.publish(f=b"2")
        assert await self.paths(DORA) == ["/site", "/site"]

    async def test_a_writer_can_restore_one_and_publish_it_again(self):
        await self.shared_site()
        grants = await self.grants("/site")
        for item, content in zip(await self.listed(CARL, "/site", recursive=False), (b"2", b"1"), strict=True):
            await self.history.restore(CARL, "/site", item.version, destination="/carl/old")
            await self.refused(FileNotFound, self.content("/carl/old/f", DORA))
            await self.publish(CARL, "/carl/old")
            assert await self.content("/site/f", DORA) == content
        assert await self.grants("/site") == grants

    async def test_a_restore_does_not_take_one_out_of_its_readers_reach(self):
        await self.share("/site", BOB, DORA)
        await self.grant("/site", "user:alice", Level.MANAGE)
        await self.put("/site/f", b"1", principal=DORA)
        await self.publish(f=b"2")
        await self.move("/site", "/www")
        for user, destination in ((BOB, "/bobs"), (ALICE, "/alices"), (BOB, "/site")):
            (item,) = await self.listed(DORA, "/www", recursive=False)
            await self.history.restore(user, "/www", item.version, destination=destination)
            assert await self.content(f"{destination}/f", user) == b"1"
        assert await self.versions("/www/f", DORA) == [b"1"]

    async def test_a_writer_of_the_parent_cannot_restore_a_private_one(self):
        await self.grant("/", "user:bob", Level.WRITE)
        await self.share("/site", ALICE)
        await self.publish(f=b"1")
        (item,) = await self.listed(BOB, "/site")
        await self.refused(PermissionDenied, self.history.restore(BOB, "/site", item.version, destination="/old"))

    async def test_the_grants_return_only_for_a_user_who_could_restore_the_deleted_directory(self):
        await self.share("/site", ALICE, DORA)
        await self.publish(f=b"1")
        await self.remove("/site")
        _, old = await self.listed(ALICE, "/site")
        await self.history.restore(ALICE, "/site", old.version)
        assert await self.grants("/site") is None

    async def test_the_quota_stays_and_applies_to_the_new_tree(self):
        await self.put("/site/f", bytes(60))
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/site", quota={"bytes": 100}))
        await self.refused(QuotaExceeded, self.publish(f=bytes(101)))
        await self.publish(f=bytes(90))
        await self.refused(QuotaExceeded, self.put("/site/g", bytes(11)))
        await self.put("/site/g", bytes(10))

    async def test_the_owner_stays(self):
        await self.publish(f=b"1")
        await self.filesystem.session(ADMIN).set_attributes("/site", AttributeChanges(owner="bob"))
        await self.grant("/site", "user:alice", Level.WRITE)
        assert (await self.publish(f=b"2")).inode.owner == "bob"


class TestListing(Publishing, IdentityCase):
    async def test_a_resumed_page_does_not_skip_a_directory_that_is_replaced_meanwhile(self):
        await self.publish(destination="/site", a=b"1", b=b"1")
        walk, pending = self.store.walk, [{"a": b"2", "c": b"2"}]

        async def walk_and_publish(*arguments):
            page = await walk(*arguments)
            if pending:
                await self.publish(**pending.pop())
            return page

        with mock.patch.object(self.filesystem.context.metadata, "walk", walk_and_publish):
            page = await list_page(self.filesystem.context, ALICE, "/", True, None, "/site/a", 10)
        assert [each.path for each in page.entries] == ["/site/c"]


class TestRollback(Publishing, IdentityCase):
    async def setUp(self):
        await super().setUp()
        await self.share("/site", ALICE, DORA)
        await self.publish(f=b"1", old=b"1")
        self.original = await self.grants("/site")

    async def check(self, path, to, expected, renames=False, problems=()):
        with mock.patch.object(service, "MAX_EXAMINED", 1):
            plan, done = [await self.roll_back(path, to, ADMIN, dry_run, renames) for dry_run in (True, False)]
        assert await self.state("/site") == {f"/site/{name}": content for name, content in expected.items()}
        assert (list(plan[1]), list(done[1])) == (list(problems), list(problems))
        assert await self.grants("/site") == self.original
        return done[2]

    async def test_the_old_files_return_and_the_new_ones_stay(self):
        for path, renames in (("/site", False), ("/", True)):
            to = await self.moment()
            await self.publish(f=b"2", second=b"2")
            await self.publish(f=b"3", new=b"3")
            assert await self.check(path, to, {"f": b"1", "old": b"1", "new": b"3"}, renames) == 1
            assert (await self.roll_back(path, to, ADMIN))[:2] == ([], {})
            await self.remove("/site/new")

    async def test_files_that_were_only_staged_at_the_time_are_newer(self):
        await self.put("/new/f", b"draft")
        await self.put("/new/second", b"2")
        await self.put("/later/new", b"3")
        to = await self.moment()
        await self.publish(f=b"2")
        await self.publish(source="/later", f=b"3")
        assert await self.check("/site", to, {"f": b"1", "old": b"1", "new": b"3"}) == 1

    async def test_the_source_does_not_move_back_with_the_grants(self):
        await self.put("/new/f", b"2")
        to = await self.moment()
        await self.publish()
        await self.check("/", to, {"f": b"1", "old": b"1"}, renames=True, problems=["/new"])

    async def test_a_staged_file_does_not_hide_a_loss(self):
        await self.keep("/site", overwrites=False)
        await self.put("/new/f", b"2")
        to = await self.moment()
        await self.put("/site/f", b"edited")
        await self.publish()
        await self.check("/site", to, {"f": b"2", "old": b"1"}, problems=["/site/f"])

    async def test_a_rollback_can_be_repeated_after_the_next_publication(self):
        await self.put("/new/f", b"2")
        to = await self.moment()
        for files in ({}, {"f": b"3"}):
            await self.publish(**files)
            await self.check("/site", to, {"f": b"1", "old": b"1"})

    async def test_a_later_rename_is_undone(self):
        to = await self.moment()
        await self.publish(f=b"2")
        await self.move("/site", "/www")
        assert (await self.roll_back("/", to, ADMIN, renames=True))[1] == {}
        assert await self.state("/site") == {"/site/f": b"1", "/site/old": b"1"}
        assert await self.grants("/site") == self.original

    async def test_a_later_deletion_is_undone(self):
        to = await self.moment()
        await self.publish(f=b"2")
        await self.remove("/site")
        assert (await self.roll_back("/", to, ADMIN))[1] == {}
        assert await self.content("/site/f", DORA) == b"1"
        assert await self.grants("/site") == self.original


class TestLimitedRollback(Publishing, test_limited_rollback.Case):
    async def check(self, is_staged):
        await self.originals("site/f")
        await self.grant("/s/site", "user:dora", Level.READ)
        grants = await self.grants("/s/site")
        if is_staged:
            await self.put("/s/new/f", b"junk", LAPTOP)
        to = await self.originals()
        await self.publish(LAPTOP, "/s/new", "/s/site", **({} if is_staged else {"f": b"junk"}))
        steps = await self.steps(to)
        assert await self.grants("/s/site") == grants
        return sorted(step.path for step in steps if step.problem)

    async def test_a_new_source(self):
        assert await self.check(is_staged=False) == []
        assert await self.files() == {"site/f": "site/f"}

    async def test_an_old_source(self):
        assert await self.check(is_staged=True) == ["/s/new", "/s/site"]
