"""The contract of metadata stores: a move with ``replace_directory``."""

from functools import partial

from callfs.errors import (
    BadRequest,
    Conflict,
    FileAlreadyExists,
    NotADirectory,
    PermissionDenied,
    ResourceLocked,
)
from callfs.grants import settings_of
from callfs.metadata.buckets.publishing import SetPublication
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, SetBucketSetting, setting_names
from callfs.metadata.commands import AttributeChanges, LockPath, SetDirectory, UnlockPath
from callfs.metadata.decisions.namespace.grants import SHARED, SetAccess
from callfs.metadata.history.policy import own_history
from callfs.metadata.quotas import CHILD_QUOTAS
from callfs.metadata.records import SEPARATOR
from callfs.model import HISTORY_ID, Level, LinkKind, LinkTerms, Preconditions, Principal
from callfs.publishing import AccessBlock
from tests.contract.history_model import set_history
from tests.contract.metadata_base import HOUR, StoreTests
from tests.contract.metadata_keys import ADMIN


class DirectoryReplacementContract(StoreTests):
    def replacing(self, user="alice", source="/new", destination="/site", **fields):
        return self.make.move(source, destination, user, replace_directory=True, **fields)

    async def two_trees(self, new_owner="alice", site_owner="alice"):
        await self.apply(self.make.create("/site/old", site_owner))
        await self.apply(self.make.create("/new/f", new_owner))

    async def give(self, path, user, level=Level.WRITE):
        await self.apply(SetAccess(at=self.make.tick(), principal=ADMIN, path=path, grants={f"user:{user}": level}))

    async def close(self, path):
        await self.apply(self.make.change(path, ADMIN, mode=0o700))

    async def directory_link(self, path, user):
        terms = LinkTerms(kind=LinkKind.FOLDER)
        return await self.apply(self.make.issue_link(await self.existing(path), user, more=terms))

    async def test_a_replaced_directory_keeps_its_settings(self):
        for keep in (0, 3600):
            await self.apply(set_history(self.make, "/", keep=keep))
            await self.two_trees(site_owner="bob")
            await self.give("/site", "alice")
            await self.give("/new", "carol")
            await self.close("/site")
            await self.apply(set_history(self.make, "/site", overwrites=False))
            await self.apply(set_history(self.make, "/new", keep=5))
            for path in ("/site", "/new"):
                setting = {"name": path[1:], "value": path.encode()}
                await self.apply(SetBucketSetting(at=self.make.tick(), principal=ADMIN, path=path, **setting))
            kept, ended = await self.directory_link("/site", "bob"), await self.directory_link("/new", "alice")
            old = await self.existing("/site")

            assert (await self.apply(self.replacing())).links_ended == 1
            site = await self.existing("/site")
            assert [each.path for each in await self.everything()][-2:] == ["/site", "/site/f"]
            assert (site.owner, site.mode) == ("bob", 0o700)
            assert (settings_of(site), own_history(site)) == (settings_of(old), own_history(old))
            assert [each.name for each in await SHARED.read_page(self.store)] == [f"user:alice{SEPARATOR}{site.id}"]
            stored = {each.name: each.value for each in await BUCKET_SETTINGS.read_page(self.store)}
            assert (setting_names(site), stored) == (["site"], {f"site/{site.id}": b"/site"})
            assert (await self.use_link(kept.token_hash)).inode_id == site.id
            assert await self.store.get_link(ended.token_hash) is None
            assert await self.store.with_foreign_entries([site.id]) == {site.id}
            if keep:
                item = await self.store.get_by_id(old.id)
                assert (item.parent_id, settings_of(item).grants, setting_names(item)) == (HISTORY_ID, {}, [])
            else:
                await self.give("/site", "alice", Level.NONE)
                await self.apply(
                    SetBucketSetting(at=self.make.tick(), principal=ADMIN, path="/site", name="site", value=None)
                )
                await self.remove_tree("/site", principal=ADMIN)

    async def test_replacing_needs_two_separate_directories(self):
        await self.two_trees()
        await self.apply(self.make.create("/site/inner/f"))
        await self.refused(self.replacing(source="/new/f"), NotADirectory)
        await self.refused(self.replacing(source="/new/f", destination="/missing"), NotADirectory)
        await self.refused(self.replacing(destination="/site/old", overwrite=True), FileAlreadyExists)
        await self.refused(self.replacing(source="/site/inner"), BadRequest)
        await self.refused(self.replacing(source="/site", destination="/site/inner"), BadRequest)
        await self.refused(self.replacing(attributes=AttributeChanges(mode=0o755)), BadRequest)
        await self.apply(self.replacing(destination="/a/b", create_parents=True))
        await self.existing("/a/b/f")

    async def test_replacing_needs_permission_to_delete_the_content(self):
        await self.two_trees(site_owner="bob")
        await self.refused(self.replacing(), PermissionDenied)
        await self.apply(self.make.create("/own/f"))
        await self.apply(self.make.create("/own/g", "bob"))
        await self.refused(self.replacing(destination="/own"), PermissionDenied)
        await self.give("/", "alice")
        await self.close("/site")
        await self.refused(self.replacing(), PermissionDenied)  # she may delete it, but not fill it
        await self.apply(self.replacing(destination="/own"))

    async def test_replacing_does_not_take_over_the_files_of_others(self):
        await self.two_trees()
        await self.apply(self.make.create("/new/g", "bob"))
        await self.give("/site", "alice")
        await self.refused(self.replacing(), PermissionDenied)
        await self.give("/site", "alice", Level.NONE)
        await self.close("/site")
        await self.refused(self.replacing(), PermissionDenied)

    async def test_only_a_manager_drops_the_settings_of_the_source(self):
        await self.two_trees("bob", "bob")
        await self.give("/", "alice")
        await self.give("/new", "alice")
        await self.refused(self.replacing(), PermissionDenied)
        await self.apply(self.replacing("bob"))

    async def test_only_a_manager_drops_the_quotas_or_the_bucket_settings_of_the_source(self):
        await self.give("/", "alice")
        settings = (
            partial(SetDirectory, quota={"files": 9}),
            partial(SetDirectory, child_quota={"files": 9}),
            partial(SetBucketSetting, name="encryption", value=b"required"),
            partial(SetPublication, block=AccessBlock(block_public_acls=True)),
        )
        for setting in settings:
            await self.two_trees("bob", "bob")
            await self.apply(setting(at=self.make.tick(), principal=ADMIN, path="/new"))
            await self.refused(self.replacing(), PermissionDenied)
            await self.apply(self.replacing("bob"))

    async def test_a_private_source_gets_no_reader_by_surprise(self):
        await self.two_trees(site_owner="bob")
        await self.close("/new")
        await self.give("/site", "alice", Level.MANAGE)
        await self.refused(self.replacing(), Conflict)
        await self.apply(self.make.create("/secret/f", "bob"))
        await self.close("/secret")
        await self.give("/", "alice", Level.MANAGE)  # she may destroy it, but not read it
        await self.apply(self.make.create("/shared/f", "bob"))
        await self.close("/shared")
        await self.give("/shared", "alice")
        await self.refused(self.replacing(source="/secret", destination="/shared"), PermissionDenied)
        await self.give("/secret", "carol", Level.MANAGE)
        await self.give("/", "carol")
        await self.refused(self.replacing("carol", "/secret"), PermissionDenied)
        await self.give("/secret", "carol", Level.NONE)
        moved = await self.apply(self.replacing(source="/secret", principal=Principal("bob", level=Level.WRITE)))
        assert (moved.inode.mode, moved.was_closed) == (0o700, True)

    async def test_a_child_quota_passes_only_for_a_manager(self):
        await self.two_trees(site_owner="bob")
        await self.give("/site", "alice")
        await self.apply(SetDirectory(at=self.make.tick(), principal=ADMIN, path="/site", child_quota={"files": 9}))
        await self.refused(self.replacing(), PermissionDenied)
        await self.give("/site", "alice", Level.MANAGE)
        site = (await self.apply(self.replacing())).inode
        assert (await CHILD_QUOTAS.read(self.store, site.id)).value.files == 9

    async def test_firm_retention_refuses_replacing(self):
        await self.two_trees()
        await self.apply(self.make.create("/site/inner/f"))
        await self.apply(set_history(self.make, "/site", keep=60, firm=True))
        await self.refused(self.replacing(), Conflict)
        await self.refused(self.replacing(destination="/site/inner"), Conflict)
        await self.refused(self.replacing(source="/site/inner", destination="/new"), Conflict)

    async def test_locks_refuse_replacing_and_the_movers_own_lock_stays(self):
        await self.two_trees()
        alice = Principal("alice")
        for path in ("/site/old", "/new/f", "/site"):
            at = self.make.tick()
            terms = {"token": "t", "ends_at": at + HOUR, "exclusive": True, "deep": True, "owner": ""}
            await self.apply(LockPath(at=at, principal=alice, path=path, **terms))
            await self.refused(self.replacing(), ResourceLocked)
            if path == "/site":
                await self.apply(self.replacing(preconditions=Preconditions(lock_tokens=("t",))))
                await self.refused(self.make.create("/site/g"), ResourceLocked)
            await self.apply(UnlockPath(at=self.make.tick(), principal=alice, path=path, token="t"))
