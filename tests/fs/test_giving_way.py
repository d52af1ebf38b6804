"""A shortage purges the history of applications, and refuses a write rather than purge that of a person."""

import pytest
from msgspec.structs import replace
from twisted.internet.defer import succeed

from callfs.errors import HistoryProtected, InsufficientStorage, PermissionDenied
from callfs.fs.policies import PolicyChange
from callfs.fs.types import MoveRequest
from callfs.jobs.purge import candidates
from callfs.jobs.purge.space_requests import Resource
from callfs.jobs.purge.store_purge import StoreSpace
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.items import BY_PATH
from callfs.metadata.history.policy import HistoryPolicy, own_history, root_defaults
from callfs.migrations.history import HistoryUpgrade
from callfs.model import HISTORY_ID, Level
from tests.fs.test_early_purge import FILE, MIB, PurgeCase
from tests.fs.test_history_allowance import DAY
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase

PROGRAM = replace(ALICE, is_application=True)
WEEK = 7 * DAY


class TestShortages(PurgeCase):
    """Alice has deleted ten files."""

    is_purgeable = False

    async def setUp(self):
        await super().setUp()
        await self.set("/", keep=WEEK)

    def set(self, path, **fields):
        return self.filesystem.policies.change(ADMIN, path, PolicyChange(history=HistoryPolicy(**fields)))

    async def discard(self, path, writer=ALICE, remover=ALICE):
        await self.write(path, FILE, writer)
        await self.remove(path, remover)

    async def purged(self):
        """Take all the disk space that gives way, and return the paths that this has cost."""

        async def fill():
            await self.disk.leave(MIB)
            while await self.ask(Resource.DISK, FILE):
                await self.disk.leave(MIB)

        with pytest.raises(HistoryProtected):
            await fill()
        losses, _ = await self.filesystem.history.losses(ADMIN, "/", recursive=True)
        return sorted(item.path for _, item in losses if not item.inode.is_directory)

    async def test_only_what_applications_both_wrote_and_removed_gives_way(self):
        await self.discard("/both", PROGRAM, PROGRAM)
        await self.discard("/written", PROGRAM, ALICE)
        await self.discard("/removed", ALICE, PROGRAM)
        for writer in (ALICE, PROGRAM, PROGRAM):
            await self.advance(601)
            await self.write("/overwritten", FILE, writer)
        await self.purge._run()
        assert self.purge.reclaimable_bytes == 2 * FILE
        assert await self.purged() == ["/both", "/overwritten"]

    async def test_the_margin_costs_a_person_nothing(self):
        await self.disk.leave(MIB)
        self.space = StoreSpace(MIB - 1, 0, MIB, 1)
        await self.purge._run()
        assert await self.items() == 10

    async def test_a_full_store_takes_only_the_history_of_applications(self):
        await self.discard("/temporary", PROGRAM, PROGRAM)
        self.space = StoreSpace(0, MIB - 1, MIB, MIB)
        await self.ask(Resource.METADATA)
        assert await self.items() == 10
        await self.refused(HistoryProtected, self.ask(Resource.METADATA))
        assert await self.items() == 10

    async def test_each_file_of_a_tree_is_judged_by_itself(self):
        for path, writer in (("/t/a/own", PROGRAM), ("/t/a/photo", ALICE), ("/t/cache/deep/f", ALICE)):
            await self.write(path, FILE, writer)
        await self.set("/t/cache", purgeable=True)
        await self.remove("/t", PROGRAM)
        assert await self.purged() == ["/t/a/own", "/t/cache/deep/f"]
        await self.filesystem.history.restore(ALICE, "/t")
        assert await self.content("/t/a/photo") == bytes(FILE)

    async def test_a_version_that_a_person_has_restored_is_theirs(self):
        for _ in range(2):
            await self.advance(601)
            await self.write("/f", FILE, PROGRAM)
        (version,) = (await self.filesystem.history.list(ALICE, "/f")).items
        await self.filesystem.history.restore(ALICE, "/f", version.version, overwrite=True)
        await self.remove("/f", PROGRAM)
        assert await self.purged() == []

    async def test_the_policy_applies_to_the_existing_history_at_once(self):
        await self.discard("/cache/f")
        await self.discard("/cache/kept/f")
        await self.advance(3000)
        assert await self.purged() == []
        await self.set("/cache", purgeable=True)
        await self.set("/cache/kept", purgeable=False)
        await self.disk.leave(9 * MIB)
        await self.purge._run()
        assert self.purge.reclaimable_bytes == FILE
        await self.set("/cache", purgeable=False)
        assert await self.purged() == []
        await self.set("/cache", purgeable=True)
        assert await self.purged() == ["/cache/f"]

    async def test_a_move_into_a_purgeable_directory_exposes_no_earlier_history(self):
        await self.discard("/photos/f")
        await self.write("/cache/f", 1)
        await self.set("/cache", purgeable=True)
        await self.filesystem.session(ALICE).move(MoveRequest(source="/photos", destination="/cache/photos"))
        assert await self.purged() == []

    async def test_only_a_manager_moves_the_files_of_others_into_a_purgeable_directory(self):
        for path in ("/team/cache/f", "/team/plan"):
            await self.write(path, 1)
        await self.filesystem.grants.change(ADMIN, "/team", {"user:bob": Level.WRITE})
        await self.set("/team/cache", purgeable=True)
        move = MoveRequest(source="/team/plan", destination="/team/cache/plan")
        await self.refused(PermissionDenied, self.filesystem.session(BOB).move(move))
        await self.set("/team/cache", purgeable=False)
        await self.filesystem.session(BOB).move(move)

    async def test_the_history_under_a_child_quota_gives_way_after_a_day(self):
        await self.discard("/app/eve/f")
        await self.discard("/app/beside")
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/app", child_quota={"files": 9}))
        await self.advance(DAY - 60)
        assert await self.purged() == []
        await self.advance(61)
        assert await self.purged() == ["/app/eve/f"]

    async def test_new_scans_skip_the_old_history_of_persons(self):
        self.patch(candidates, "_PAGE_SIZE", 1)
        await self.advance(3000)
        await self.discard("/temporary", PROGRAM, PROGRAM)
        found, passed = candidates.Candidates(self.context, "disk", lambda inode: 1), self.store.steps.passed
        await found.count()
        found._restart()
        before = passed["list_children"]
        await found.count()
        assert (found.weight, passed["list_children"] - before) == (1, 2)

    async def test_a_deletion_announces_a_shortage_only_if_it_can_purge(self):
        for remover, expected in ((ALICE, ()), (PROGRAM, ("disk",))):
            await self.write("/f", 1, remover)
            assert await self.filesystem.history.shortages(remover, await self.remove("/f", remover)) == expected


class TestUpgradeOfTheTrash(PurgeCase):
    """An old store has directories that kept versions in its trash."""

    is_purgeable = False
    set, discard, purged = TestShortages.set, TestShortages.discard, TestShortages.purged
    kept = ("/ann", "/tree/share", "/tree/share/cache/kept", "/tree/early")

    async def setUp(self):
        await super().setUp()
        unset = ("overwrites", "purgeable")
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", unset_history=unset))
        await self.set("/", keep=WEEK)
        for path in (*self.kept, "/ann/tmp", "/tree/share/cache", "/tree"):
            await self.write(f"{path}/f", FILE)
            await self.set(path, overwrites=path in self.kept)
        await self.discard("/ann/earlier")
        for path in ("/ann/tmp", "/ann", "/tree/early", "/tree"):
            await self.advance(1)
            await self.remove(path)

    def upgrade(self):
        return HistoryUpgrade(self.filesystem.context, self.filesystem.policies, WEEK).attempt()

    async def check(self):
        await self.upgrade()
        async for record in BY_PATH.read_all(self.store):
            assert own_history(record.value) == own_history(await self.store.get(record.value.path))
        lost = [path for path in await self.purged() if path.startswith(("/ann", "/tree"))]
        assert lost == ["/ann/tmp/f", "/tree/f", "/tree/share/cache/f"]
        for path in ("/ann", "/tree", "/tree/early"):
            await self.filesystem.history.restore(ADMIN, path)
        for path in self.kept:
            assert own_history(await self.store.get(path)).purgeable is False

    async def test_they_stay_protected(self):
        await self.check()

    async def test_a_store_without_an_index_of_policies(self):
        self.patch(self.filesystem.context.metadata, "select", lambda *_: succeed(None))
        await self.check()

    async def test_an_interrupted_upgrade_is_repeated(self):
        self.store.steps.fail("SetDirectory", InsufficientStorage("the store is full"))
        await self.upgrade()
        assert own_history(await self.store.get("/")).purgeable is None
        await self.check()


class TestRoot(EngineCase):
    def set(self, path, **fields):
        return self.store.apply(
            SetDirectory(at=self.now(), principal=ADMIN, path=path, history=HistoryPolicy(**fields))
        )

    async def upgrade(self, *paths, keep=WEEK):
        """Upgrade twice, and return the paths that are purgeable then."""
        for _ in range(2):
            await HistoryUpgrade(self.filesystem.context, self.filesystem.policies, keep).attempt()
        views = {path: await self.filesystem.policies.read(ADMIN, path) for path in paths}
        return [path for path, view in views.items() if view.history.effective["purgeable"].value]

    async def setUp(self):
        await super().setUp()
        for path in ("/home/ann/cache/f", "/home/ann/photos/f", "/docs/f", "/firm/f"):
            await self.put(path)
        await self.set("/home/ann", overwrites=True)
        await self.set("/home/ann/cache", overwrites=False)
        await self.set("/firm", keep=DAY, firm=True)
        self.paths = ("/", "/docs", "/home/ann/photos", "/home/ann/cache", "/firm")

    async def test_a_store_without_history_keeps_it_everywhere_but_cannot_fill_up(self):
        assert await self.upgrade(*self.paths) == ["/", "/docs", "/home/ann/photos", "/home/ann/cache"]
        assert own_history(await self.store.get("/")) == HistoryPolicy(WEEK, overwrites=True, purgeable=True)
        await self.put("/docs/f", b"new")
        assert len(await self.store.list_children(HISTORY_ID)) == 1

    async def test_the_directories_that_kept_versions_are_protected(self):
        await self.set("/", keep=30 * DAY)
        assert await self.upgrade(*self.paths) == ["/", "/docs", "/home/ann/cache"]
        assert own_history(await self.store.get("/")).keep == 30 * DAY

    async def test_a_root_that_kept_versions_is_protected(self):
        await self.set("/", keep=DAY, overwrites=True)
        assert await self.upgrade(*self.paths) == ["/home/ann/cache"]

    async def test_a_stored_zero_stays(self):
        await self.set("/", keep=0, overwrites=False)
        await self.upgrade()
        assert own_history(await self.store.get("/")) == HistoryPolicy(0, overwrites=False, purgeable=True)

    async def test_a_configured_zero_stays(self):
        await self.upgrade(keep=0)
        assert own_history(await self.store.get("/")).keep == 0

    async def test_unsetting_returns_the_root_to_the_defaults(self):
        await self.set("/", keep=0, overwrites=False, purgeable=True)
        change = PolicyChange(unset_history=("keep", "overwrites", "purgeable", "firm"))
        await self.filesystem.policies.change(ADMIN, "/", change)
        assert own_history(await self.store.get("/")) == root_defaults(WEEK)
