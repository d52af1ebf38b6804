"""Files expire by the policy of their directory, and never before their time."""

import secrets
from hashlib import sha256

import pytest
from msgspec.structs import replace

from callfs.errors import BadRequest, FileNotFound, PermissionDenied, ServiceUnavailable
from callfs.fs.imports.operations import MakeDirectory, Store, Update
from callfs.fs.imports.service import Imports
from callfs.fs.policies import PolicyChange
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import WriteSpec
from callfs.jobs.expiring_files import ExpiringFilesJob
from callfs.jobs.purge.rules import PurgeRules
from callfs.metadata.buckets.directories import DropDirectoryMarker, PutDirectoryMarker
from callfs.metadata.buckets.versioning import Mode, Period
from callfs.metadata.buckets.versions import SetVersionAttributes, SetVersioning
from callfs.metadata.commands import (
    AttributeChanges,
    NoteCopy,
    RegisterInstance,
    Remove,
    SetDirectory,
    WriteRecords,
)
from callfs.metadata.export.copy_store import Import
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.feed import CHANGES
from callfs.metadata.history.expiry import EXPIRING
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.records import DropRecords
from callfs.model import HISTORY_ID, NO_PRECONDITIONS, Level, Principal
from tests.support import unguarded
from tests.support.advice import follows_advice
from tests.support.engine import ADMIN, ALICE, BOB, SECOND, EngineCase

PERIOD = 600


class ExpiryCase(EngineCase):
    """Alice manages /d, and Bob may write in it."""

    step = 0

    async def setUp(self):
        await super().setUp()
        await self.filesystem.session(ALICE).create_directory("/d")
        await self.grant("/d", alice=Level.MANAGE, bob=Level.WRITE)
        self.restart()

    def now(self):
        return super().now() + self.step * SECOND

    def restart(self):
        self.job = ExpiringFilesJob(self.filesystem.buckets, self.filesystem.policies.expiry)
        self.job.job.should_stop = lambda: False

    def grant(self, path, **levels):
        return self.filesystem.grants.change(ADMIN, path, {f"user:{name}": each for name, each in levels.items()})

    def expire(self, path="/d", after=PERIOD, principal=ALICE):
        change = PolicyChange(expire_after=after, unset_expiry=after is None)
        return self.filesystem.policies.change(principal, path, change)

    def keep(self, path="/d", **fields):
        return self.filesystem.policies.change(ADMIN, path, PolicyChange(history=HistoryPolicy(**fields)))

    def move(self, source, destination, principal=ALICE, **options):
        request = MoveRequest(source=source, destination=destination, **options)
        return self.filesystem.session(principal).move(request)

    def chmod(self, path, mode, principal=ALICE):
        return self.filesystem.session(principal).set_attributes(path, AttributeChanges(mode=mode))

    async def after(self, seconds, top="/d"):
        """Run the job now and some time later, and return what is left."""
        await self.job.run()
        await self.advance(seconds)
        await self.job.run()
        return [each.path.removeprefix(top + "/") for each in await self.store.walk(top)]

    async def check_full_period(self, path, period=PERIOD):
        """Check that a file lasts for exactly a period from now, even if the queue says otherwise."""
        await self.after(period - 1)
        await self.check_command_refuses(path)
        await self.after(1)
        assert await self.store.get(path) is None

    async def check_command_refuses(self, path, principal=ALICE, error=FileNotFound):
        await self.refused(error, self.filesystem.buckets.versions.delete(principal, path, reached_at=self.now()))
        assert await self.store.get(path) is not None


class TestPeriod(ExpiryCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/d/sub/f")
        await self.put("/other/tree/f")
        await self.advance(10 * PERIOD)
        await self.expire()

    async def test_existing_files_get_the_full_period(self):
        await self.check_full_period("/d/sub/f")
        assert await self.after(10 * PERIOD, "/other") == ["tree", "tree/f"]

    async def test_the_modification_time_does_not_count(self):
        for mtime in (1, self.now() + 10**14):
            await self.after(100)
            await self.put("/d/sub/f", mtime=mtime)
            await self.check_full_period("/d/sub/f")

    async def test_a_moved_file(self):
        await self.after(100)
        await self.move("/other/tree/f", "/d/f")
        await self.check_full_period("/d/f")

    async def test_a_moved_tree(self):
        await self.after(100)
        await self.move("/other", "/d/other")
        await self.check_full_period("/d/other/tree/f")

    async def test_a_file_that_has_left_stays(self):
        await self.after(100)
        await self.move("/d/sub", "/other/sub")
        await self.after(PERIOD)
        await self.check_command_refuses("/other/sub/f")

    async def test_the_policy_follows_its_directory(self):
        await self.after(100)
        await self.put("/d/new")
        await self.move("/d", "/other/d")
        await self.move("/other", "/moved")
        await self.check_full_period("/moved/d/new")

    async def test_a_tree_that_replaces_the_directory(self):
        await self.keep("/", keep=10 * PERIOD)
        await self.expire("/other", 1)
        await self.move("/other", "/d", replace_directory=True)
        await self.check_full_period("/d/tree/f")
        await self.put("/next/f")
        await self.move("/next", "/d", replace_directory=True)
        await self.check_full_period("/d/f")
        assert len(await EXPIRING.read_page(self.store)) == 1

    async def test_an_editors_save(self):
        await self.after(PERIOD - 1)
        await self.put("/d/sub/f.tmp")
        await self.move("/d/sub/f.tmp", "/d/sub/f", overwrite=True, is_save=True)
        await self.check_full_period("/d/sub/f")

    async def test_a_restored_file(self):
        await self.keep(keep=10 * PERIOD)
        assert await self.after(PERIOD) == []
        await self.filesystem.history.restore(ALICE, "/d/sub/f")
        await self.check_full_period("/d/sub/f")

    async def test_a_restored_version(self):
        await self.keep(keep=10 * PERIOD, overwrites=True)
        await self.put("/d/sub/f", b"new")
        await self.after(PERIOD - 1)
        await self.filesystem.history.restore(ALICE, "/d/sub/f", overwrite=True)
        await self.check_full_period("/d/sub/f")

    async def test_a_copy(self):
        await self.after(100)
        await self.filesystem.session(ALICE).copy_file("/other/tree/f", "/d/f", WriteSpec())
        await self.check_full_period("/d/f")

    async def test_a_restored_tree(self):
        await self.keep("/", keep=10 * PERIOD)
        for path in ("/d/sub", "/d"):
            await self.put("/d/sub/f")
            await self.filesystem.session(ALICE).remove(path, recursive=True)
            await self.job.run()
            await self.advance(2 * PERIOD)
            await self.job.run()
            await self.filesystem.history.restore(ALICE, path)
            await self.check_full_period("/d/sub/f")

    async def test_an_import_of_old_files(self):
        await self.after(100)
        store = Store("/d/old/f", "alice", None, 1, None, None, None, None, None, 1, sha256(b"x").digest(), b"x")
        operations = [MakeDirectory("/d/old", "alice", None), store, Update("/d/old", mtime=1)]
        results = await Imports(self.filesystem.context, None).execute(operations)
        assert [each.mtime for each in results[1:]] == [1, 1]
        await self.check_full_period("/d/old/f")

    async def test_s3_markers_leave_an_exemption(self):
        await self.expire("/d/sub", 0)
        marker = {"at": self.now(), "principal": BOB, "path": "/d/sub"}
        await self.store.apply(
            PutDirectoryMarker(**marker, inode_id="unused", parent_ids=(), headers={"cache-control": "no-cache"})
        )
        await self.store.apply(DropDirectoryMarker(**marker, preconditions=NO_PRECONDITIONS))
        assert await self.after(2 * PERIOD) == ["sub", "sub/f"]

    async def test_a_rollback(self):
        await self.keep(keep=10 * PERIOD, overwrites=True)
        await self.put("/d/changed", b"old")
        await self.after(1)
        before = self.now()
        await self.after(100)
        await self.put("/d/changed", b"new")
        assert await self.after(PERIOD - 1) == ["changed"]
        await self.filesystem.history.rollback(ALICE, "/d", before, False, None, False)
        assert await self.after(PERIOD - 1) == ["changed", "sub", "sub/f"]
        assert await self.after(1) == []

    async def test_a_directory_does_not_keep_the_exemption_of_a_deleted_one(self):
        await self.expire("/d/sub", 0)
        await self.after(100)
        # A tree is taken apart later, and its policy stays in the index until then.
        at = self.now()
        await self.store.apply(
            Remove(at=at, principal=ALICE, path="/d/sub", garbage_not_before_at=at, recursive=True)
        )
        await self.put("/d/sub/f")
        assert len(await EXPIRING.read_page(self.store)) == 2
        await self.check_full_period("/d/sub/f")

    async def test_a_shorter_period_starts_anew(self):
        await self.after(100)
        await self.expire(after=60)
        await self.check_full_period("/d/sub/f", 60)
        await self.put("/d/new")
        await self.check_full_period("/d/new", 60)

    async def test_a_longer_period(self):
        await self.after(100)
        await self.expire(after=2 * PERIOD)
        await self.check_full_period("/d/sub/f", 2 * PERIOD)

    async def test_repeating_the_setting_postpones_nothing(self):
        await self.after(100)
        await self.expire()
        await self.check_full_period("/d/sub/f", PERIOD - 100)

    async def test_an_unset_policy_deletes_nothing_and_leaves_no_records(self):
        await self.after(100)
        await self.expire(after=None)
        assert await self.after(PERIOD) == ["sub", "sub/f"]
        await self.check_command_refuses("/d/sub/f")
        assert await self.store.records("job/due", "job/f") == []

    async def test_the_nearest_policy_decides_until_it_is_unset(self):
        for own in (0, 10 * PERIOD):
            await self.put("/d/sub/f")
            await self.expire("/d/sub", own)
            await self.after(2 * PERIOD)
            await self.check_command_refuses("/d/sub/f")
            await self.expire("/d/sub", None)
            await self.check_full_period("/d/sub/f")

    async def test_a_clock_that_jumps_ahead(self):
        for step in (50, 10**8):
            await self.put("/d/f")
            await self.after(100)
            self.step += step
            assert "f" in await self.after(PERIOD - 101)
            assert "f" not in await self.after(1)

    async def test_a_clock_that_jumps_ahead_and_is_corrected(self):
        await self.after(100)
        self.step = 10**8
        await self.after(100)
        self.step = 0
        await self.check_full_period("/d/sub/f", PERIOD - 200)

    async def test_a_time_in_doubt(self):
        certain = self.now()
        self.filesystem = self.make_filesystem(lower_bound=lambda: certain)
        self.restart()
        assert await self.after(10 * PERIOD) == ["sub", "sub/f"]

    async def test_a_takeover_by_a_node_whose_clock_is_ahead(self):
        await self.store.apply(RegisterInstance(at=0, instance_id="other", root_id=None, api_endpoint=""))
        await self.after(100)
        self.step = 50
        self.restart()
        assert await self.after(PERIOD - 101) == ["sub", "sub/f"]
        assert await self.after(60) == []

    async def test_a_write_on_a_node_whose_clock_is_behind(self):
        await self.after(100)
        behind = self.make_filesystem(now=lambda: self.now() - 50 * SECOND)
        self.filesystem, own = behind, self.filesystem
        await self.put("/d/f")
        self.filesystem = own
        assert "f" in await self.after(PERIOD - 1)

    async def test_an_overwrite_by_such_a_node_while_the_file_is_due(self):
        await self.after(PERIOD - 1)
        await self.advance(1)
        walk = self.job._walk

        async def overwrite_first():  # the job has just read the feed
            self.job._walk, self.step = walk, -2 * PERIOD
            await self.put("/d/sub/f")
            self.step = 0
            return await walk()

        self.job._walk = overwrite_first
        assert await self.after(PERIOD - 1) == ["sub", "sub/f"]
        assert await self.after(1) == []

    async def test_walks_allow_for_a_node_whose_clock_is_behind(self):
        await self.store.apply(RegisterInstance(at=0, instance_id="slow", root_id=None, api_endpoint=""))
        for name, change in (
            ("sub/f", lambda: self.expire(after=PERIOD + 1)),
            ("other/tree/f", lambda: self.move("/other", "/d/other")),
        ):
            await self.after(100)
            self.step = -50
            await change()
            self.step = 0
            assert name in await self.after(PERIOD)
            assert name not in await self.after(1)

    async def test_nothing_expires_after_lost_commits(self):
        async def is_rewound():
            return True

        await self.job.run()
        self.filesystem = self.make_filesystem(is_rewound=is_rewound)
        self.restart()
        assert await self.after(PERIOD) == ["sub", "sub/f"]

    async def test_a_backup_that_is_restored_much_later(self):
        lines, reader = [], ExportReader()
        await unguarded.export_metadata(self.store, lines.append, self.now(), lambda _: None)
        await self.store.inner.close()
        self.store.inner = await self.open_store("restored.sqlite3")
        restore = Import(self.store, now=self.now, token_bytes=secrets.token_bytes)
        await restore.begin(again=False)
        await restore.add([each for line in b"".join(lines).splitlines(True) if (each := reader.line(line))])
        await restore.finish(self.store.store_id)
        await self.advance(10 * PERIOD)
        await self.check_command_refuses("/d/sub/f")
        await self.check_full_period("/d/sub/f")

    async def test_a_gap_in_the_feed_loses_no_file(self):
        await self.job.run()
        await self.put("/d/f")
        await self.put("/other/f")
        last = await CHANGES.read_last(self.store)
        await self.store.apply(WriteRecords(at=0, lock="feed", writes=(DropRecords(CHANGES.prefix, last.key),)))
        await self.check_full_period("/d/f")


class TestHolds(ExpiryCase):
    async def test_a_lock(self):
        await self.expire()
        await self.put("/d/f")
        await self.filesystem.session(ALICE).lock("/d/f", PERIOD + 10)
        assert await self.after(PERIOD) == ["f"]
        assert await self.after(30) == []

    async def test_a_file_goes_soon_after_a_long_lock(self):
        await self.expire(after=60)
        await self.put("/d/f")
        await self.filesystem.session(ALICE).lock("/d/f", 3000)
        assert await self.after(2999) == ["f"]
        assert await self.after(50) == []

    async def test_a_file_goes_when_a_long_retention_ends(self):
        at = self.now()
        await self.store.apply(SetVersioning(at=at, principal=ADMIN, path="/d", is_suspended=False, has_lock=True))
        await self.expire()
        await self.put("/d/f")
        period = Period(Mode.COMPLIANCE, at + 100 * PERIOD * SECOND)
        await self.store.apply(SetVersionAttributes(at=at, principal=ADMIN, path="/d/f", period=period))
        assert await self.after(100 * PERIOD - 1) == ["f"]
        assert await self.after(1) == []

    async def test_object_locks(self):
        at = self.now()
        await self.store.apply(SetVersioning(at=at, principal=ADMIN, path="/d", is_suspended=False, has_lock=True))
        await self.expire()
        for name in ("free", "held", "retained"):
            await self.put(f"/d/{name}")
        period = Period(Mode.COMPLIANCE, at + 2 * PERIOD * SECOND)
        await self.store.apply(SetVersionAttributes(at=at, principal=ADMIN, path="/d/held", legal_hold=True))
        await self.store.apply(SetVersionAttributes(at=at, principal=ADMIN, path="/d/retained", period=period))
        assert await self.after(PERIOD) == ["held", "retained"]
        assert await self.after(PERIOD) == ["held"]
        assert len(await self.store.records("version/", "version0")) == 4

    async def test_one_that_fails_does_not_hold_the_others(self):
        await self.expire()
        for name in "abc":
            await self.put(f"/d/{name}")
        self.store.steps.fail("DeleteObject", ServiceUnavailable("the time is in doubt", 30))
        assert len(await self.after(PERIOD)) == 1
        assert await self.after(30) == []

    async def test_a_copy_in_progress(self):
        await self.expire()
        await self.put("/d/copy/f")
        copy = await self.store.get("/d/copy")
        await self.store.apply(NoteCopy(at=self.now(), inode_id=copy.id, ends_at=self.now() + 10**12))
        assert await self.after(PERIOD) == ["copy", "copy/f"]

    async def test_expired_files_give_way_unless_they_are_firm(self):
        await self.expire()
        for firm in (False, True):
            await self.keep(keep=10 * PERIOD, firm=firm)
            await self.put("/d/f")
            assert await self.after(PERIOD) == []
            (item,) = await self.store.list_children(HISTORY_ID)
            assert await PurgeRules(self.filesystem.context).gives_way(item, item)
        await self.filesystem.history.restore(ALICE, "/d/f")


class TestDirectories(ExpiryCase):
    async def test_only_those_that_expiry_leaves_empty_go(self):
        await self.expire()
        session = self.filesystem.session(ALICE)
        for name in ("a/b/c", "granted", "kept", "private", "busy", "cleared"):
            await self.put(f"/d/{name}/f")
        await session.create_directory("/d/empty")
        await session.remove("/d/cleared/f")
        await self.grant("/d/granted", bob=Level.READ)
        await self.keep("/d/kept", keep=0)
        await self.chmod("/d/private", 0o700)
        await self.after(PERIOD - 1)
        await session.create_directory("/d/busy/new")
        assert await self.after(1) == ["busy", "busy/new", "cleared", "empty", "granted", "kept", "private"]

    async def test_a_crash_leaves_none_behind(self):
        await self.expire()
        await self.put("/d/a/f")
        self.store.steps.fail("applied DeleteObject", OSError())
        with pytest.raises(OSError):  # noqa: PT011
            await self.after(PERIOD)
        self.restart()
        assert await self.after(0) == []


class TestPermissions(ExpiryCase):
    async def test_setting_needs_manage(self):
        await self.expire()
        for after in (1, 0, None):
            await self.refused(PermissionDenied, self.expire(after=after, principal=BOB))
            await self.refused(
                PermissionDenied, self.expire(after=after, principal=replace(ALICE, level=Level.WRITE))
            )

    async def test_an_owner_can_only_stop_it_once_others_have_added_files(self):
        await self.put("/own/f")
        await self.expire("/own")
        await self.put("/own/bobs", principal=BOB)
        assert await self.after(PERIOD, "/own") == ["bobs"]
        await self.refused(PermissionDenied, self.expire("/own", 1))
        await self.expire("/own", None)

    async def test_an_exemption_that_holds_the_files_of_others_is_not_a_way_in(self):
        await self.put("/d/tmp/f")
        await self.expire("/d/tmp")
        await self.filesystem.session(BOB).create_directory("/d/tmp/bobs")
        await self.expire("/d/tmp/bobs", 0, BOB)
        await self.put("/d/tmp/bobs/alices")
        await self.refused(PermissionDenied, self.expire("/d/tmp/bobs", None, BOB))

    async def test_the_root_and_the_homes_cannot_have_it(self):
        await self.expire()
        await self.refused(BadRequest, self.move("/d", "/home", ADMIN))
        await self.put("/home/f", principal=ADMIN)
        for path in ("/", "/home"):
            await self.refused(BadRequest, self.expire(path, principal=ADMIN))

    async def test_a_policy_that_a_restore_brings_to_the_homes_has_no_effect(self):
        await self.keep("/", keep=10 * PERIOD)
        await self.put("/d/f")
        await self.expire()
        await self.filesystem.session(ALICE).remove("/d", recursive=True)
        await self.filesystem.history.restore(ADMIN, "/d", destination="/home")
        assert await self.after(PERIOD, "/home") == ["f"]

    async def test_not_even_an_administrator_reaches_private_entries(self):
        for name in ("open", "secret", "closed/f"):
            await self.put(f"/d/{name}", principal=BOB)
        await self.chmod("/d/secret", 0o600, BOB)
        await self.chmod("/d/closed", 0o700, BOB)
        await self.expire(principal=ADMIN)
        assert (await self.filesystem.policies.count_expiring(ADMIN, "/d")).files == 1
        assert await self.after(PERIOD) == ["closed", "closed/f", "secret"]
        for path in ("/d/secret", "/d/closed/f"):
            await self.check_command_refuses(path, ADMIN)
        await self.chmod("/d/closed", 0o755, BOB)
        assert "closed/f" in await self.after(PERIOD - 1)
        assert await self.after(1) == ["secret"]

    @follows_advice("callfs.jobs.expiring_files", "set its expire-after again")
    async def test_it_stops_with_the_permission_of_its_user(self):
        await self.grant("/d", bob=Level.MANAGE)
        await self.put("/d/f")
        await self.expire(principal=BOB)
        await self.grant("/d", bob=Level.WRITE)
        await self.advance(PERIOD)
        await self.check_command_refuses("/d/f", BOB, PermissionDenied)
        await self.check_command_refuses("/d/f", ALICE)
        assert await self.after(PERIOD) == ["f"]
        assert (await self.filesystem.policies.read(ALICE, "/d")).expiry.is_stopped
        alarms = self.filesystem.context.alarms.active
        assert "bob no longer manages" in alarms["expiry"].line
        await self.expire()
        await self.check_full_period("/d/f")
        assert not alarms

    async def test_files_get_the_full_period_when_it_resumes(self):
        await self.grant("/d", bob=Level.MANAGE)
        await self.expire(principal=BOB)
        for restarts in (False, True):
            await self.put("/d/f")
            await self.grant("/d", bob=Level.WRITE)
            assert await self.after(10 * PERIOD) == ["f"]
            await self.grant("/d", bob=Level.MANAGE)
            await self.check_command_refuses("/d/f", BOB)
            if restarts:
                self.restart()
            await self.check_full_period("/d/f")

    async def test_it_does_not_pass_to_a_new_user_of_the_same_name(self):
        await self.filesystem.accounts.add("dora")
        await self.grant("/d", dora=Level.MANAGE)
        await self.put("/d/f")
        change = SetDirectory(at=self.now(), principal=Principal("dora"), path="/d", expire_after=PERIOD)
        await self.store.apply(replace(change, account_id="of a removed account"))
        assert await self.after(PERIOD) == ["f"]

    async def test_moving_the_files_of_others_in_needs_manage(self):
        await self.put("/d/tree/alices")
        await self.put("/d/bobs", principal=BOB)
        await self.put("/d/tmp/alices")
        await self.expire("/d/tmp")
        for source in ("/d/tree/alices", "/d/tree"):
            error = await self.refused(PermissionDenied, self.move(source, "/d/tmp/new", BOB))
            assert "files expire in /d/tmp" in error.message
        error = await self.refused(PermissionDenied, self.move("/d/tree", "/d/tmp", BOB, replace_directory=True))
        assert "files expire in /d/tmp" in error.message
        await self.move("/d/tmp/alices", "/d/tmp/sub/renamed", BOB, create_parents=True)
        await self.move("/d/bobs", "/d/tmp/bobs", BOB)
        await self.move("/d/tree", "/d/tmp/tree")

    async def test_so_does_restoring_them_there(self):
        await self.keep(keep=10 * PERIOD)
        await self.put("/d/alices")
        await self.put("/d/tmp/f")
        await self.expire("/d/tmp")
        await self.filesystem.session(ALICE).remove("/d/alices")
        await self.filesystem.history.restore(BOB, "/d/alices", destination="/d/tmp/copy")
        assert len(await self.store.list_children(HISTORY_ID)) == 1

    async def test_dropping_the_policy_in_a_replacement_needs_manage(self):
        await self.put("/d/new/f")
        await self.put("/d/old/f")
        await self.expire("/d/new")
        await self.refused(PermissionDenied, self.move("/d/new", "/d/old", BOB, replace_directory=True))
        await self.move("/d/new", "/d/old", replace_directory=True)
        assert await EXPIRING.read_page(self.store) == []


class TestCost(ExpiryCase):
    def count_rows(self):
        """Return a list that gets the number of rows of each later read."""
        counts, store = [], self.store.inner

        def count(result):
            counts.append(len(result) if isinstance(result, list | tuple) else 1)
            return result

        for name in ("get", "get_by_id", "get_chain", "list_children", "walk_below", "records", "record_pages"):
            read = getattr(store, name)
            self.patch(store, name, lambda *args, read=read, **more: read(*args, **more).addCallback(count))
        return counts

    async def test_it_follows_the_expired_files_even_after_a_restart(self):
        await self.expire()
        counts, costs = self.count_rows(), []
        for others in (0, 400):
            for number in range(5):
                await self.put(f"/d/old{number}")
            await self.after(PERIOD - 1)
            for number in range(others):
                await self.put(f"/d/sub/new{number}")
            await self.job.run()
            self.restart()
            await self.advance(1)
            counts.clear()
            await self.job.run()
            costs.append(sum(counts))
            assert await self.store.get("/d/old4") is None
        assert costs[1] <= costs[0]

    async def test_neither_time_nor_writes_elsewhere_cause_a_command(self):
        await self.expire()
        await self.job.run()
        before = self.store.steps.passed["WriteRecords"]
        await self.put("/other/f")
        await self.after(PERIOD)
        assert self.store.steps.passed["WriteRecords"] == before

    async def test_a_walk_has_several_pages(self):
        for number in range(320):
            await self.put(f"/d/{number % 3}/{number}")
        await self.expire()
        assert (await self.filesystem.policies.count_expiring(ALICE, "/d")).files == 320
        assert await self.after(PERIOD) == []

    async def test_live_streams_need_constant_space(self):
        await self.expire(after=30)
        sizes = []
        for segment in range(30):
            for stream in range(10):
                await self.put(f"/d/{stream}/{segment}.ts")
                await self.put(f"/d/{stream}/index.tmp")
                await self.move(f"/d/{stream}/index.tmp", f"/d/{stream}/index.m3u8", overwrite=True)
            files = await self.after(5)
            records = await self.store.count_records("a", "change/") + await self.store.count_records(
                "change0", "{"
            )
            sizes.append((len(files), records))
        assert len(set(sizes[10:])) == 1
        assert await self.after(30) == []
