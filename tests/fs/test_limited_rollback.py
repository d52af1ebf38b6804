"""Rolling back one user or key: conflicts with others' work, gaps in the history, and permissions."""

from unittest import mock

from msgspec.structs import replace

from callfs.errors import BadRequest, FileNotFound, NotFound, PermissionDenied
from callfs.fs.grants import change_grants
from callfs.fs.history.access_report import AccessReport
from callfs.fs.history.batch import Batch
from callfs.fs.history.limited.selection import Selection
from callfs.fs.types import MoveRequest
from callfs.metadata.buckets.versions import SetVersioning
from callfs.metadata.commands import AttributeChanges, Purge, PurgeReason
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history import authors
from callfs.model import Level
from tests.fs.limited_rollback import LAPTOP, MEMBER, OWNER, PHONE, LimitedRollbackCase
from tests.fs.test_history import DAY
from tests.support.engine import ADMIN, SECOND


class Case(LimitedRollbackCase):
    async def originals(self, *names, principal=OWNER):
        """Write files that contain their names, and return a time at which they are no longer young."""
        for name in names:
            await self.put(f"/s/{name}", name.encode(), principal)
        await self.advance(3600)
        return self.now()

    async def files(self):
        return {path[3:]: data.decode() for path, data in (await self.state("/s")).items()}

    async def destroy(self, *contents, shortage="disk"):
        doomed = [item.hidden_path for item in await self.listed() if await self.old_content(item) in contents]
        at = await self.moment()
        purge = Purge(
            at=at, paths=tuple(doomed), garbage_not_before_at=at, reason=PurgeReason.EARLY, shortage=shortage
        )
        assert len((await self.store.apply(purge)).paths) >= len(contents)


class TestOthersWork(Case):
    async def test_later_changes_stay_and_are_named(self):
        to = await self.originals("before", "after", "deleted", "renamed")
        await self.put("/s/before", b"edit", MEMBER)
        await self.put("/s/new", b"new", MEMBER)
        for name in ("before", "after", "deleted", "renamed", "new"):
            await self.put(f"/s/{name}", b"junk", LAPTOP)
            await self.rename(f"/s/{name}", f"/s/{name}.locked")
        await self.put("/s/after.locked", b"edit", MEMBER)
        await self.remove("/s/deleted.locked", MEMBER)
        await self.rename("/s/renamed.locked", "/s/other", MEMBER)
        await self.undo(to)
        assert await self.files() == {"before": "edit", "after": "edit", "other": "renamed", "new": "new"}
        assert self.reasons == {
            "/s/after": "ben changed it later",
            "/s/deleted": "ben deleted it later",
            "/s/other": "ben moved it later",
        }

    async def test_changes_without_a_recorded_key_stay_and_are_reported(self):
        with mock.patch.object(authors, "CONFIGURED", authors.UNKNOWN):
            to = await self.originals("written", "deleted", "moved", "superseded", "later")
            for name in ("written", "superseded"):
                await self.put(f"/s/{name}", b"unknown", OWNER)
            await self.remove("/s/deleted", OWNER)
            await self.rename("/s/moved", "/s/moved.locked", OWNER)
            assert [item.retained.credential for item in await self.listed()] == [authors.UNKNOWN] * 3
        await self.put("/s/superseded", b"edit", PHONE)
        await self.put("/s/later", b"junk", LAPTOP)
        found = {step.path[3:]: "not recorded" in (step.problem or "") for step in await self.steps(to)}
        assert found == {"written": True, "deleted": True, "moved": True, "later": False}
        files = await self.files()
        assert (files["later"], files["written"]) == ("later", "unknown")

    async def test_a_file_that_is_moved_while_its_return_is_queued_stays(self):
        to = await self.originals("a")
        await self.rename("/s/a", "/s/b")
        run = Batch.run

        async def move_first(batch):
            if batch and await self.store.get("/s/b"):
                await self.filesystem.session(MEMBER).move(MoveRequest(source="/s/b", destination="/s/c"))
            await run(batch)

        self.patch(Batch, "run", move_first)
        assert [bool(step.problem) for step in await self.steps(to)] == [True]
        assert await self.files() == {"c": "a"}

    async def test_the_time_can_lie_within_the_work_of_the_device(self):
        await self.put("/s/a", b"draft", LAPTOP)
        await self.save("/s/a", b"good")
        await self.rename("/s/a", "/s/b")
        to = await self.moment()
        await self.save("/s/b", b"junk")
        await self.rename("/s/b", "/s/c")
        await self.undo(to)
        assert await self.files() == {"b": "good"}

    async def test_only_files_that_nobody_else_has_touched_are_trashed(self):
        to = await self.moment()
        for name in ("note", "edited", "moved", "both"):
            await self.put(f"/s/{name}", b"junk", LAPTOP)
        await self.put("/s/edited", b"edit", MEMBER)
        await self.put("/s/edited", b"junk", LAPTOP)
        await self.rename("/s/moved", "/s/wanted", MEMBER)
        await self.put("/s/both", b"phone", PHONE)
        await self.put("/s/guest", b"guest", replace(LAPTOP, via="link"))
        assert await self.undo(to) == ["keep /s/both", "restore /s/edited", "trash /s/note"]
        assert await self.undo(to, user="ann") == ["trash /s/both"]
        assert await self.files() == {"edited": "edit", "wanted": "junk", "guest": "guest"}

    async def test_a_new_file_gives_way_without_being_trashed(self):
        to = await self.originals("a")
        await self.remove("/s/a", LAPTOP)
        await self.put("/s/a", b"junk", LAPTOP)
        assert await self.undo(to, trash_new=False) == ["restore /s/a"]
        assert (await self.files(), self.newer) == ({"a": "a", "a.displaced-1": "junk"}, 1)
        assert await self.undo(to) == ["trash /s/a.displaced-1"]

    async def test_the_latest_file_of_a_name_gets_it(self):
        to = await self.originals("a", "b")
        await self.remove("/s/a", LAPTOP)
        await self.rename("/s/b", "/s/b.1")
        for name in "ab":
            await self.put(f"/s/{name}", b"later", MEMBER)
        await self.rename("/s/a", "/s/a.2")
        await self.remove("/s/b", LAPTOP)
        assert await self.undo(to) == ["keep /s/a", "keep /s/b", "move /s/a", "restore /s/b"]
        assert await self.files() == {"a": "later", "b": "later", "b.1": "b"}

    async def test_a_recreated_directory_gets_the_originals(self):
        to = await self.originals("d/a", "d/sub/b", "e/a", "e/sub/b")
        await self.put("/s/d/a", b"junk", LAPTOP)
        await self.rename("/s/d/a", "/s/d/a.locked")
        await self.rename("/s/d", "/s/d.locked")
        await self.put("/s/e/a", b"junk", LAPTOP)
        await self.remove("/s/e", LAPTOP)
        for name in ("d/sub/new", "e/new"):
            await self.put(f"/s/{name}", name.encode(), MEMBER)
        await self.undo(to)
        assert await self.files() == {
            name: name for name in ("d/a", "d/sub/b", "d/sub/new", "e/a", "e/sub/b", "e/new")
        }

    async def test_saves_that_keep_a_backup(self):
        to = await self.originals("once", "twice")
        for name in ("once", "twice", "twice"):
            await self.put("/s/new.tmp", b"junk", LAPTOP)
            await self.rename(f"/s/{name}", f"/s/{name}~", is_save=True, overwrite=True)
            await self.rename("/s/new.tmp", f"/s/{name}", is_save=True)
        await self.undo(to)
        assert (await self.files(), self.reasons) == ({"once": "once", "twice": "twice"}, {})

    async def test_a_long_rotation_of_names(self):
        to = await self.originals(*map(str, range(45)))
        before = await self.files()
        for number in reversed(range(45)):
            await self.rename(f"/s/{number}", f"/s/{number + 1}")
        await self.rename("/s/45", "/s/0")
        await self.steps(to)
        assert await self.files() == before

    async def test_the_rollback_can_be_undone(self):
        to = await self.originals("a", "b")
        await self.save("/s/a", b"junk")
        await self.put("/s/b", b"junk", LAPTOP)
        await self.rename("/s/b", "/s/b.locked")
        await self.put("/s/note", b"note", LAPTOP)
        ruined, before = await self.files(), await self.moment()
        await self.undo(to, "/", principal=PHONE)
        repaired = await self.moment()
        assert (await self.roll_back("/s", before, MEMBER, renames=True))[1] == {}
        assert await self.files() == ruined
        await self.undo(repaired, user="ben")
        assert await self.files() == {"a": "a", "b": "b", "note": "note"}


class TestRepeatedAndConcurrent(Case):
    async def test_a_second_rollback_reaches_further_back(self):
        times = [await self.originals("0")]
        for number, device in enumerate((LAPTOP, LAPTOP, PHONE)):
            await self.put(f"/s/{number}", b"%d" % (number + 1), device)
            await self.rename(f"/s/{number}", f"/s/{number + 1}", device)
            times.append(await self.moment())
        for to, device, name in ((times[0], PHONE, "2"), (times[1], LAPTOP, "1"), (times[0], LAPTOP, "0")):
            await self.undo(to, key_id=device.key_id)
            assert await self.files() == {name: name}

    async def test_a_version_that_a_member_has_chosen_stays(self):
        to = await self.originals("a")
        for data in (b"good", b"junk"):
            await self.put("/s/a", data, LAPTOP)
        await self.advance(1)
        await self.history.restore(MEMBER, "/s/a", overwrite=True)
        assert await self.undo(to) == ["keep /s/a"]

    async def test_a_file_that_was_overwritten_and_deleted_counts_once(self):
        to = await self.originals("a")
        await self.put("/s/a", b"junk", LAPTOP)
        await self.remove("/s/a", LAPTOP)
        assert (await self.undo(to), await self.files()) == (["restore /s/a"], {"a": "a"})

    async def test_a_write_between_the_verdict_and_its_action_stays(self):
        to, collect = await self.originals("a", "b"), AccessReport.collect
        await self.put("/s/a", b"junk", LAPTOP)
        await self.remove("/s/b", LAPTOP)

        async def write_first(report, item):
            await self.put(item.path, b"edit", MEMBER)
            return await collect(report, item)

        self.patch(AccessReport, "collect", write_first)
        assert ["during the rollback" in step.problem for step in await self.steps(to)] == [True, True]
        assert await self.files() == {"a": "edit", "b": "edit"}

    async def test_the_reads_grow_only_linearly_with_the_saves_of_a_file(self):
        to, reads = await self.originals("a"), []
        for _ in range(2):
            for device in (LAPTOP, PHONE) * 10:
                await self.save("/s/a", b"junk", device, "aside")
            with mock.patch.object(self.store, "records", wraps=self.store.records) as records:
                await self.steps(to, user="ann", dry_run=True)
            reads.append(records.call_count)
        assert reads[1] < 2.2 * reads[0]


class TestTooEarly(Case):
    """The laptop has uploaded good files, and has damaged them later."""

    async def setUp(self):
        await super().setUp()
        names = ("written", "saved", "locked", "moved", "deleted", "intact")
        self.good, self.early = {name: name for name in names}, await self.moment()
        self.right = await self.originals(*names, principal=LAPTOP)
        for name in ("written", "locked", "note"):
            await self.put(f"/s/{name}", b"junk", LAPTOP)
        await self.save("/s/saved", b"junk", style="aside")
        for name in ("locked", "moved"):
            await self.rename(f"/s/{name}", f"/s/{name}.x")
        await self.remove("/s/deleted", LAPTOP)

    async def check_repetitions(self, **options):
        assert (await self.undo(self.early, trash_new=False, **options), self.newer_changed) == ([], 4)
        await self.undo(self.early, **options)
        assert (await self.files(), self.newer_changed) == ({}, 4)
        for to in (self.right, self.early):
            await self.undo(to, **options)
            assert (await self.files(), self.reasons, self.newer_changed) == (self.good, {}, 0)

    async def test_a_later_time_brings_back_the_files_of_a_key(self):
        await self.check_repetitions()

    async def test_a_later_time_brings_back_ones_own_files(self):
        await self.check_repetitions(user="ann")

    async def test_repaired_files_are_not_trashed(self):
        await self.undo(self.right)
        await self.put("/s/written", b"junk again", LAPTOP)
        assert await self.undo(self.early) == ["trash /s/intact"]

    async def test_other_rollbacks_and_deletions_are_not_affected(self):
        await self.undo(self.early)
        assert await self.undo(self.right, key_id=PHONE.key_id) == []
        assert await self.undo(await self.moment()) == []
        await self.history.restore(MEMBER, "/s/written")
        await self.remove("/s/written", MEMBER)
        await self.undo(self.right)
        assert self.reasons == {"/s/written": "ben deleted it later"}


class TestGaps(Case):
    async def test_a_new_directory_cannot_take_others_files_away_unnoticed(self):
        await self.share("/h", OWNER)
        await self.grant("/s", "user:ann", Level.MANAGE)
        to = await self.moment()
        for name in ("moved", "closed", "own"):
            await self.mkdir(f"/s/{name}", LAPTOP)
            await self.put(f"/s/{name}/photo", b"photo", LAPTOP if name == "own" else MEMBER)
        for name in ("moved", "own"):
            await self.rename(f"/s/{name}", f"/h/{name}")
        await self.filesystem.session(LAPTOP).set_attributes("/s/closed", AttributeChanges(mode=0o700))
        await self.remove("/s/closed", LAPTOP)
        assert await self.undo(to, principal=MEMBER) == ["problem /s", "problem /s/moved"]
        assert await self.undo(to, "/") == ["problem /s/closed/photo", "problem /s/moved", "trash /h/own/photo"]
        await self.rename("/h/moved", "/s/moved", ADMIN)
        assert "problem /s/moved" not in await self.undo(to)

    async def test_only_the_purged_versions_that_are_needed_are_reported(self):
        to = await self.originals("thinned", "lost", "between", "deleted", "edited")
        for name in ("thinned", "lost", "between", "edited", "temporary"):
            await self.put(f"/s/{name}", b"burst", LAPTOP)
        await self.put("/s/between", b"edit", MEMBER)
        for name in ("thinned", "between", "edited"):
            await self.save(f"/s/{name}", b"burst")
            await self.save(f"/s/{name}", b"junk")
        await self.put("/s/edited", b"later", MEMBER)
        for name in ("deleted", "temporary"):
            await self.remove(f"/s/{name}", LAPTOP)
        await self.destroy(b"burst", b"lost", b"edit", b"deleted", b"edited")
        problems = [f"problem /s/{name}" for name in ("between", "deleted", "lost")]
        assert await self.undo(to) == ["keep /s/edited", *problems, "restore /s/thinned"]
        assert "may be its only copy" in self.reasons["/s/deleted"]
        for name in ("between", "deleted", "lost"):
            assert "purged" in self.reasons[f"/s/{name}"]
            await self.put(f"/s/{name}", b"from a backup", OWNER)
        assert not any(step.problem for step in await self.steps(to))

    async def test_nameless_losses_count_only_for_the_device(self):
        to = await self.originals("a", "b", "c")
        for data in (b"burst", b"junk"):
            await self.put("/s/a", data, LAPTOP)
        await self.remove("/s/b", MEMBER)
        await self.destroy(b"burst", b"b", shortage="metadata")
        assert await self.undo(to) == ["restore /s/a"]
        await self.grant("/s", "user:ann", Level.MANAGE)
        await self.filesystem.session(LAPTOP).remove("/s/c", permanent=True)
        assert await self.undo(to) == ["problem /s"]

    async def test_without_versions_another_user_s_new_file_is_not_trashed(self):
        await self.keep("/s", overwrites=False)
        to = await self.moment()
        await self.put("/s/a", b"edit", MEMBER)
        await self.put("/s/a", b"junk", LAPTOP)
        assert await self.undo(to) == ["problem /s/a"]

    async def test_nothing_is_trashed_without_a_trash(self):
        to = await self.originals("cache/a")
        await self.put("/s/cache/note", b"note", LAPTOP)
        await self.keep("/s/cache", keep=0)
        assert await self.undo(to) == ["problem /s/cache", "problem /s/cache/note"]
        assert "cache/note" in await self.files()

    async def test_a_time_beyond_the_history(self):
        to = await self.originals("d/a")
        await self.remove("/s/d/a", LAPTOP)
        await self.advance(8 * DAY)
        assert await self.undo(to, "/") == ["problem /s"]

    async def test_the_path_itself_was_renamed_and_recreated(self):
        to = await self.originals("d/a")
        await self.rename("/s/d", "/s/e")
        await self.refused(FileNotFound, self.steps(to, "/s/d"))
        await self.put("/s/d/new", b"new", MEMBER)
        for path in ("/s/d", "/s/e"):
            await self.undo(to, path)
            assert "roll back a directory above it" in self.warnings[0]


class TestPermissions(Case):
    async def test_refused_requests(self):
        to = await self.originals("a")
        for limit in ({"user": "nobody"}, {"key_id": "c" * 16}, {"user": "ben", "key_id": LAPTOP.key_id}):
            await self.refused(NotFound, self.steps(to, **limit))
        await self.refused(BadRequest, self.steps(to + 60 * SECOND))
        await self.refused(PermissionDenied, self.steps(to, principal=replace(OWNER, level=Level.APPEND)))

    async def test_a_reader_learns_and_changes_nothing(self):
        to = await self.originals("a", "b")
        for name in ("a", "note"):
            await self.put(f"/s/{name}", b"junk", LAPTOP)
        await self.rename("/s/b", "/s/c")
        await self.grant("/s", "user:ben", Level.READ)
        await self.refused(PermissionDenied, self.steps(to, principal=MEMBER))
        await self.refused(PermissionDenied, self.history.activity(MEMBER, "/s", to))
        assert await self.undo(to, "/", MEMBER) == []
        assert await self.history.activity(MEMBER, "/", to) == ({}, None)
        await self.refused(PermissionDenied, self.history.timeline(MEMBER, "/s", to, self.now()))
        assert (await self.history.timeline(MEMBER, "/", to, self.now()))[0].groups == {}

    async def test_a_limited_key_stays_within_its_path(self):
        to = await self.originals("d/a", "b")
        for name in ("d/a", "b"):
            await self.put(f"/s/{name}", b"junk", LAPTOP)
        assert await self.undo(to, "/", replace(PHONE, scope="/s/d")) == ["restore /s/d/a"]

    async def test_private_names_stay_hidden(self):
        await self.mkdir("/s/p", OWNER, mode=0o700)
        to = await self.originals("p/secret1", "p/secret2", "p/secret3", "open")
        await self.put("/s/p/secret1", b"junk", LAPTOP)
        await self.remove("/s/p/secret2", LAPTOP)
        await self.rename("/s/p/secret3", "/s/out")
        await self.rename("/s/open", "/s/p/secret4")
        assert await self.undo(to, principal=MEMBER) == ["problem /s", "problem /s/open", "problem /s/out"]
        assert "secret" not in str(self.reasons)
        await self.undo(to)
        assert await self.files() == {name: name for name in ("p/secret1", "p/secret2", "p/secret3", "open")}

    async def test_content_from_a_home_does_not_reach_the_share(self):
        await self.share("/h", OWNER)
        for name in ("redacted", "d/dropped"):
            await self.put(f"/h/{name}", b"secret", OWNER)
        to = await self.originals("a", "b")
        for name in "ab":
            await self.rename(f"/s/{name}", f"/h/{name}")
        await self.put("/h/a", b"junk", LAPTOP)
        await self.put("/h/b", b"secret", OWNER)
        await self.put("/h/redacted", b"harmless", LAPTOP)
        await self.remove("/h/d/dropped", LAPTOP)
        for name in ("redacted", "d"):
            await self.rename(f"/h/{name}", f"/s/{name}", OWNER)
        assert "problem /s/a" in await self.undo(to)
        await self.undo(to, "/")
        assert await self.files() == {"a": "a", "redacted": "harmless"}
        assert sorted(self.reasons) == ["/s/b", "/s/d/dropped", "/s/redacted"]

    async def test_a_private_directory_is_not_merged(self):
        await self.mkdir("/s/p", OWNER, mode=0o700)
        to = await self.originals("p/secret")
        await self.rename("/s/p", "/s/q")
        await self.mkdir("/s/p", MEMBER)
        assert await self.undo(to) == ["problem /s/p"]
        await self.rename("/s/p", "/s/newer", OWNER)
        assert await self.undo(to) == ["move /s/p"]

    async def test_a_private_version_needs_its_owner(self):
        await self.put("/s/a", b"secret", OWNER, mode=0o600)
        to = await self.moment()
        await self.put("/s/a", b"junk", LAPTOP)
        await self.filesystem.session(ADMIN).set_attributes("/s/a", AttributeChanges(mode=0o644))
        assert await self.undo(to, principal=MEMBER) == ["problem /s", "problem /s/a"]

    async def test_a_member_cannot_rename_the_share_back(self):
        to = await self.originals("a")
        await self.rename("/s", "/t", replace(LAPTOP, is_admin=True))
        assert await self.undo(to, "/", MEMBER) == ["problem /s"]

    async def test_the_fate_of_what_left_for_a_home_stays_hidden(self):
        await self.share("/secret", OWNER)
        await change_grants(self.filesystem.context, ADMIN, "/s", {f"user:{OWNER.user}": Level.MANAGE})
        to = await self.originals("a")
        await self.mkdir("/s/new", LAPTOP)
        await self.put("/s/new/photo", b"photo", MEMBER)
        for name in ("a", "new"):
            await self.rename(f"/s/{name}", f"/secret/{name}")
        await self.remove("/secret/a", PHONE)
        assert await self.undo(to, principal=MEMBER) == ["problem /s/new"]
        assert "secret" not in str(self.reasons)

    async def test_private_files_are_not_counted(self):
        to = await self.moment()
        await self.mkdir("/s/p", LAPTOP, mode=0o700)
        await self.put("/s/p/secret", b"secret", LAPTOP)
        await self.remove("/s/p", LAPTOP)
        for principal, count in ((MEMBER, 0), (OWNER, 1)):
            await self.steps(to, principal=principal, dry_run=True)
            assert self.newer_changed == count

    async def test_nothing_is_taken_from_a_read_only_share(self):
        await self.share("/h", OWNER)
        await self.grant("/h", "user:ben", Level.READ)
        to = await self.originals("a", "d/b")
        await self.grant("/s/d", "user:ben", Level.WRITE)
        for name in "ad":
            await self.rename(f"/s/{name}", f"/h/{name}", replace(LAPTOP, is_admin=True))
        assert await self.undo(to, "/", MEMBER) == ["problem /s/a", "problem /s/d"]
        assert "where you have no access" in self.reasons["/s/a"]
        assert "no write permission" in self.reasons["/s/d"]

    async def test_nothing_returns_to_where_the_owner_may_not_create(self):
        ann = replace(LAPTOP, is_restricted=False)
        await self.mkdir("/o", ADMIN)
        await self.put("/o/a", b"a", ann)
        to = await self.moment()
        await self.rename("/o/a", "/a", ann)
        await self.store.apply(SetAccess(at=self.now(), principal=ADMIN, path="/o", others_may_create=False))
        assert await self.undo(to, "/", ann) == ["problem /o/a"]

    async def test_the_owner_of_a_directory_cannot_merge_the_files_of_others(self):
        ann = replace(PHONE, is_restricted=False)
        await self.mkdir("/o", ann)
        await self.mkdir("/o/d", ann)
        await self.put("/o/d/foreign", b"a", ADMIN)
        to = await self.moment()
        await self.remove("/o/d", replace(LAPTOP, is_admin=True))
        await self.mkdir("/o/d", ann)
        assert await self.undo(to, "/o", ann) == ["keep /o/d", "problem /o/d"]

    async def test_moving_a_foreign_file_to_a_shorter_history_needs_manage(self):
        await self.mkdir("/s/short", OWNER)
        await self.keep("/s/short", keep=DAY)
        to = await self.originals("short/a")
        await self.rename("/s/short/a", "/s/a")
        assert await self.undo(to, principal=MEMBER) == ["problem /s/short/a"]
        assert "needs manage" in self.reasons["/s/short/a"]

    async def test_a_private_version_does_not_lock_the_members_out(self):
        await self.test_a_private_version_needs_its_owner()
        assert "lock others out" in self.reasons["/s/a"]

    async def test_append_permission_gets_a_warning(self):
        await self.grant("/s", "user:ben", Level.APPEND)
        await self.undo(await self.moment(), principal=MEMBER)
        assert "only your own entries" in self.warnings[0]

    async def test_a_versioned_bucket_is_left_alone(self):
        to = await self.moment()
        await self.put("/s/note", b"note", LAPTOP)
        await self.store.apply(SetVersioning(at=self.now(), principal=ADMIN, path="/s", is_suspended=False))
        assert (await self.undo(to), await self.files()) == (["problem /s"], {"note": "note"})

    async def test_a_grant_that_returns_is_reported(self):
        to = await self.originals("d/a")
        await self.grant("/s/d", "user:guest", Level.READ)
        await self.remove("/s/d", replace(LAPTOP, is_admin=True))
        pages = self.pages(to, principal=ADMIN)
        assert [way.subject async for page in pages for way in page.reopened] == ["user:guest"]

    async def test_a_change_without_a_recorded_key_counts_only_for_its_user(self):
        to = await self.originals("a")
        await self.remove("/s/a", MEMBER)
        (item,) = await self.listed()
        change = replace(item.retained, credential="")
        assert [Selection(user, None, to).may_include(change) for user in ("ann", "ben")] == [False, True]

    async def test_an_acl_that_does_not_return_is_reported(self):
        await self.originals("a")
        await self.filesystem.publishing.set_acl(ADMIN, "/s/a", True, None)
        to = await self.moment()
        await self.put("/s/a", b"junk", LAPTOP)
        assert await self.undo(to) == ["restore /s/a"]
        assert [way.kind for way in self.warnings] == ["acl"]

    async def test_a_private_destination_outside_the_path_is_not_named(self):
        await self.mkdir("/s/p", OWNER, mode=0o700)
        to = await self.originals("d/a")
        await self.rename("/s/d/a", "/s/p/secret")
        await self.undo(to, "/s/d", MEMBER)
        assert self.reasons == {"/s/d/a": "it was moved to where you have no access"}
