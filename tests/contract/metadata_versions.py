"""The contract of metadata stores: versions, delete markers and object locks."""

import contextlib
import random

from msgspec.structs import replace
from twisted.internet.defer import DeferredList

from callfs.errors import (
    BadRequest,
    Conflict,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    ParentNotADirectory,
    PermissionDenied,
    QuotaExceeded,
)
from callfs.jobs.maintenance.lineages import delete_unused_lineages
from callfs.metadata.buckets.versioning import (
    DAY,
    NULL,
    NULL_POSITIONS,
    VERSIONS,
    DefaultRetention,
    Mode,
    ObjectLock,
    Period,
    lock_in,
    version_id_of,
)
from callfs.metadata.buckets.versions import DeleteObject, SetVersionAttributes, SetVersioning, fingerprint
from callfs.metadata.commands import BeginImport, FinishImport, ImportRecords, PurgeReason
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.history.items import Kind, index_name, retained_of
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.quotas import Totals, user_account
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.system_attributes import RETENTION
from callfs.model import FIRM_ID, HISTORY_ID, Level, Principal, Quota
from tests.contract.history_model import purge, restore, set_history
from tests.contract.metadata_base import StoreTests, failure
from tests.contract.metadata_keys import filesystem_over
from tests.support import unguarded
from tests.support.commands import ADMIN, HOUR
from tests.support.engine import started
from tests.tiers import sized

ALICE, BOB = Principal("alice"), Principal("bob")
APPENDER, WRITER = (replace(ALICE, level=level) for level in (Level.APPEND, Level.WRITE))


class VersionContract(StoreTests):
    def versioning(self, principal=ADMIN, path="/b", **fields):
        return SetVersioning(at=self.make.tick(), principal=principal, path=path, **fields)

    def deletion(self, path, version_id=None, principal=ALICE, **fields):
        return DeleteObject(
            at=self.make.tick(),
            principal=principal,
            path=path,
            parent_ids=self.make.parent_ids(path),
            garbage_not_before_at=0,
            version_id=version_id,
            **fields,
        )

    def lock_change(self, version_id=None, principal=ALICE, **fields):
        at = self.make.tick()
        return SetVersionAttributes(at=at, principal=principal, path="/b/k", version_id=version_id, **fields)

    async def versioned_bucket(self, **fields):
        await self.apply(self.make.make_directory("/b"))
        await self.apply(self.versioning(is_suspended=False, **fields))

    async def put_version(self, path="/b/k", **fields):
        return version_id_of((await self.apply(self.make.put(path, **fields))).inode)

    async def versions_of(self, path):
        """Return the ID and the content ID of each version, newest first. A marker has no content."""
        live = await self.store.get(path)
        found = [] if live is None else [(version_id_of(live), live.content_id)]
        async for record in VERSIONS.read_all(self.store, index_name(path)):
            item = record.value.file and await self.existing(record.value.item_path)
            assert item is None or version_id_of(item) == record.value.id
            found.append((record.value.id, item and item.content_id))
        return found

    async def check_version_records(self):
        records = [each.value async for each in VERSIONS.read_all(self.store)]
        items = [each for each in await self.store.list_children(FIRM_ID) if retained_of(each).kind is Kind.VERSION]
        assert sorted(each.item_path for each in records if each.file) == [each.path for each in items]
        nulls = {each.name: each.value async for each in NULL_POSITIONS.read_all(self.store)}
        assert sorted(nulls.items()) == [(each.path, each.position) for each in records if each.id == NULL]
        assert await self.store.verify() == []

    async def test_versions_stay_private_to_the_last_owner_of_a_destroyed_file(self):
        await self.versioned_bucket()
        oldest, _, newest = [await self.put_version() for _ in range(3)]
        await self.apply(self.make.change("/b/k", mode=0o600, owner="bob", principal=ADMIN))
        file = await self.existing("/b/k")
        marker = (await self.apply(self.deletion("/b/k", principal=ADMIN))).version_id
        await self.apply(self.deletion("/b/k", newest, ADMIN))
        await self.apply(purge(self.make, (await self.store.get_by_id(file.id)).path))
        assert await self.store.get_by_id(file.id) is None
        await delete_unused_lineages(self.store, self.make.tick, lambda: False)
        versions = filesystem_over(self).buckets.versions
        await failure(started(versions.find(ALICE, "/b/k", oldest)), PermissionDenied)
        await self.apply(self.deletion("/b/k", marker, ADMIN))
        promoted = await self.existing("/b/k")
        assert (promoted.mode, promoted.owner) == (0o600, "bob")
        await self.check_version_records()

    async def test_versions_follow_a_model_whatever_the_clocks_say(self):
        rng, make, state = random.Random(1), self.make, None
        model = {"/b/k": [], "/b/d/k": []}
        await self.apply(make.make_directory("/b"))
        await self.apply(set_history(make, "/b", keep=10**8))

        def add(path, version_id, content_id):
            assert (version_id == NULL) == (state != "enabled")
            model[path] = [(version_id, content_id), *(each for each in model[path] if each[0] != version_id)]

        for step in range(sized(150, 600)):
            make.now += rng.choice((0, -HOUR, HOUR))
            path, action = rng.choice(list(model)), rng.choice("ppprsvvvvuc")
            is_live = bool(model[path] and model[path][0][1])
            if action == "p":
                write = make.put if is_live or step % 2 else make.create
                file = (await self.apply(write(path, **make.small(b"%d" % step)))).inode
                add(path, version_id_of(file), file.content_id)
            elif action == "s" or (action == "r" and is_live):
                result = await self.apply(make.remove(path) if action == "r" else self.deletion(path))
                if state is None:
                    model[path] = []
                else:
                    add(path, result.marker_id if action == "r" else result.version_id, None)
            elif action == "v" and model[path]:
                version_id, content_id = model[path].pop(rng.choice((0, rng.randrange(len(model[path])))))
                assert (await self.apply(self.deletion(path, version_id))).is_marker == (content_id is None)
            elif action == "u" and (items := await self.store.list_children(HISTORY_ID)):
                path = retained_of(item := rng.choice(items)).path
                file = (await self.apply(restore(make, item, overwrite=True))).inode
                add(path, version_id_of(file), item.content_id)
            elif action == "c" and step > 10:
                state = "suspended" if state == "enabled" else "enabled"
                await self.apply(self.versioning(is_suspended=state == "suspended"))
            assert await self.versions_of(path) == model[path], (step, action)
        await self.check_version_records()

    async def test_concurrent_changes_of_a_key_lose_no_version(self):
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        await self.versioned_bucket()
        expected = set()
        for number in range(sized(10, 50)):
            current = await self.versions_of("/b/d/k")
            commands = [self.make.put("/b/d/k"), self.deletion("/b/d/k"), self.make.put("/b/d/k")]
            commands += [self.deletion("/b/d/k", version_id) for version_id, _ in current[:2]]
            random.Random(number).shuffle(commands)
            applying = [(self.store, other)[index % 2].apply(each) for index, each in enumerate(commands)]
            for command, (_, result) in zip(commands, await DeferredList(applying), strict=True):
                if not isinstance(command, DeleteObject):
                    expected.add(version_id_of(result.inode))
                else:
                    expected ^= {result.version_id}
            assert [each for each, _ in await self.versions_of("/b/d/k")] == sorted(expected, reverse=True)
        await self.check_version_records()

    async def test_a_bucket_is_never_removed_while_a_marker_is_added(self):
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        for number in range(sized(6, 60)):
            await self.apply(self.make.make_directory(path := f"/b{number}"))
            await self.apply(self.versioning(path=path, is_suspended=False))
            commands = [self.deletion(f"{path}/k"), self.make.remove(path)][:: 1 if number % 2 else -1]
            racers = [self.store.apply(commands[0]), other.apply(commands[1])]
            assert sum(succeeded for succeeded, _ in await DeferredList(racers, consumeErrors=True)) == 1
            assert bool(await self.versions_of(f"{path}/k")) == (await self.store.get(path) is not None)

    async def test_nothing_leaves_a_versioned_bucket_without_a_marker(self):
        make = self.make
        await self.apply(set_history(make, "/", keep=1000))
        await self.apply_all(make.put("/b/old/k"), make.put("/b/d/k"), make.put("/other/k"))
        tree = (await self.apply(make.remove("/b/old", recursive=True))).item
        await self.apply(self.versioning(is_suspended=False))
        await self.apply_all(make.put("/b/old/k"), make.remove("/b/old/k"), make.remove("/b/old"))
        for command in (
            make.move("/b/d/k", "/k"),
            make.move("/b/d/k", "/b/k"),
            make.move("/b", "/c"),
            make.move("/other/k", "/b/d/k", overwrite=True),
            make.move("/other", "/b", overwrite_tree=True),
            make.remove("/b/d", recursive=True),
            make.remove("/b", recursive=True),
            make.remove("/b/d/k", permanent=True),
            restore(make, tree),
            restore(make, tree, destination="/b/new"),
        ):
            await self.refused(command, Conflict)
        await self.apply(make.put("/b/empty", **make.small(b"")))
        await self.apply(make.remove("/b/empty", is_scratch=True))
        assert len(await self.versions_of("/b/empty")) == 2

    async def test_the_history_cannot_reach_a_version(self):
        await self.versioned_bucket()
        await self.put_version(), await self.put_version()
        (item,) = await self.store.list_children(FIRM_ID)
        self.make.now += 10**15
        await self.refused(restore(self.make, item, overwrite=True), FileNotFound)
        for reason in (PurgeReason.REQUESTED, PurgeReason.EARLY, PurgeReason.EXPIRED):
            assert not (await self.apply(purge(self.make, item.path, reason=reason))).paths
        assert (await self.apply(purge(self.make, item.path, reason=PurgeReason.LOST))).paths
        assert len(await self.versions_of("/b/k")) == 1
        await self.check_version_records()

    async def test_versions_survive_an_export(self):
        await self.apply(self.make.put("/b/k"))
        await self.apply(self.versioning(is_suspended=False))
        await self.apply_all(self.make.put("/b/k"), self.deletion("/b/k"))
        before, chunks, reader = await self.versions_of("/b/k"), [], ExportReader()
        await unguarded.export_metadata(self.store, chunks.append, 0, lambda _: None)
        records = tuple(filter(None, map(reader.line, b"".join(chunks).splitlines(keepends=True))))
        self.store = await self.open_store()
        await self.apply(BeginImport(at=0, import_id="import"))
        await self.apply(ImportRecords(at=0, import_id="import", records=records))
        await self.apply(FinishImport(at=0, import_id="import", store_id=self.store.store_id))
        assert await self.versions_of("/b/k") == before
        await self.apply(self.deletion("/b/k", before[0][0]))
        await self.apply(self.deletion("/b/k", NULL))
        assert await self.versions_of("/b/k") == before[1:2]
        await self.check_version_records()

    async def test_a_directory_that_guards_versions_stays(self):
        await self.versioned_bucket()
        await self.apply(self.make.make_directory("/b/private", mode=0o700))
        for path in ("/b/private/k", "/b/open/k"):
            await self.put_version(path)
            await self.apply(self.deletion(path))
        await self.refused(self.make.remove("/b/private"), DirectoryNotEmpty)
        await self.apply(self.make.remove("/b/open"))
        await self.apply(self.make.make_directory("/b/open", "bob"))
        grant = SetAccess(at=self.make.tick(), principal=BOB, path="/b/open", grants={"user:bob": Level.MANAGE})
        await self.refused(grant, PermissionDenied)
        await self.apply(self.make.remove("/b/open", "bob"))
        for version_id, _ in reversed(await self.versions_of("/b/private/k")):
            await self.apply(self.deletion("/b/private/k", version_id))
        await self.apply(self.make.remove("/b/private"))
        await self.refused(self.make.remove("/b"), DirectoryNotEmpty)

    async def test_a_promotion_recreates_parents_unless_something_is_in_the_way(self):
        await self.versioned_bucket()
        version_id = await self.put_version("/b/d/k")
        marker = (await self.apply(self.deletion("/b/d/k"))).version_id
        await self.apply(self.make.make_directory("/b/d/k"))
        await self.refused(self.deletion("/b/d/k", marker), FileAlreadyExists)
        await self.apply_all(self.make.remove("/b/d/k"), self.make.remove("/b/d"), self.make.put("/b/d"))
        await self.refused(self.deletion("/b/d/k", marker), ParentNotADirectory)
        await self.apply(self.deletion("/b/d"))
        await self.apply(self.deletion("/b/d/k", marker))
        assert version_id_of(await self.existing("/b/d/k")) == version_id

    async def test_each_change_of_versions_needs_its_level(self):
        await self.apply(self.make.make_directory("/b"))
        null = await self.put_version()
        await self.refused(self.versioning(WRITER, is_suspended=False), PermissionDenied)
        await self.apply(self.versioning(ALICE, is_suspended=False))
        current = await self.put_version()
        for principal in (BOB, APPENDER, WRITER):
            for version_id in (null, current):
                await self.refused(self.deletion("/b/k", version_id, principal), PermissionDenied)
        await self.refused(self.lock_change(null, APPENDER, headers={":tag:k": "=v"}), PermissionDenied)
        await self.refused(self.deletion("/b/missing", principal=APPENDER), PermissionDenied)
        marker = (await self.apply(self.deletion("/b/k", principal=WRITER))).version_id
        for principal in (BOB, APPENDER):
            await self.refused(self.deletion("/b/k", marker, principal), PermissionDenied)
            await self.refused(self.deletion("/b/k", None, principal), PermissionDenied)
        await self.apply(self.versioning(is_suspended=True))
        for principal in (BOB, APPENDER):
            await self.refused(self.make.put("/b/k", principal=principal), PermissionDenied)
        await self.apply(self.deletion("/b/k", marker, WRITER))
        assert [each for each, _ in await self.versions_of("/b/k")] == [current, null]

    async def test_a_null_marker_is_replaced_only_with_write(self):
        await self.versioned_bucket()
        await self.put_version()
        await self.apply(self.versioning(is_suspended=True))
        await self.apply(self.deletion("/b/k"))
        await self.refused(self.make.create("/b/k", "bob"), PermissionDenied)

    async def test_an_overwrite_does_not_free_the_quota_of_its_writer(self):
        await self.versioned_bucket()
        await self.put_version()
        full = {"principal": replace(ALICE, quota=Quota(bytes=3)), "usage": {user_account("alice"): Totals(1, 3)}}
        await self.refused(self.make.put("/b/k", **full), QuotaExceeded)

    async def test_an_expiry_spares_what_has_changed(self):
        await self.versioned_bucket()
        version_id = await self.put_version()
        judged = fingerprint(await self.existing("/b/k"))
        await self.apply(self.lock_change(headers={":tag:keep": "=yes"}))
        await self.refused(self.deletion("/b/k", unchanged=judged), FileNotFound)
        marker = (await self.apply(self.deletion("/b/k"))).version_id
        await self.refused(self.deletion("/b/k", marker, unchanged=marker), FileNotFound)
        await self.apply(self.deletion("/b/k", version_id))
        await self.apply(self.deletion("/b/k", marker, unchanged=marker))

    async def test_object_lock_needs_an_administrator_and_enabled_versioning(self):
        await self.apply(self.make.make_directory("/b"))
        await self.refused(self.versioning(has_lock=True), Conflict)
        await self.apply(self.versioning(is_suspended=False))
        await self.refused(self.make.put("/b/k", headers={RETENTION: ObjectLock(None, True).encode()}), BadRequest)
        await self.put_version()
        await self.refused(self.lock_change(legal_hold=True), BadRequest)
        await self.refused(self.versioning(ALICE, has_lock=True), PermissionDenied)
        await self.apply(self.versioning(ALICE, has_lock=True, managers_may_lock=True))
        await self.refused(self.versioning(is_suspended=True), Conflict)

    async def test_a_compliance_period_can_only_be_extended(self):
        await self.versioned_bucket(has_lock=True, default=DefaultRetention(Mode.COMPLIANCE, years=1))
        old = await self.put_version()
        period = lock_in((await self.existing("/b/k")).headers).period
        assert period.until == self.make.now + 366 * DAY  # it includes 29 February 2024
        new, forced = await self.put_version(), {"principal": ADMIN, "bypass_governance": True}
        for version_id in (old, new):
            await self.refused(self.deletion("/b/k", version_id, **forced), PermissionDenied)
            for weaker in (None, replace(period, until=period.until - 1), Period(Mode.GOVERNANCE, 2**60)):
                await self.refused(self.lock_change(version_id, period=weaker, **forced), PermissionDenied)
        await self.apply(self.lock_change(new, WRITER, period=replace(period, until=period.until + DAY)))
        self.make.now = period.until + HOUR
        await self.refused(self.deletion("/b/k", new), PermissionDenied)
        await self.apply(self.deletion("/b/k", old))

    async def test_only_managers_bypass_governance_and_release_legal_holds(self):
        await self.versioned_bucket(has_lock=True, default=DefaultRetention(Mode.GOVERNANCE, days=1))
        version_id = await self.put_version()
        await self.refused(self.deletion("/b/k", version_id), PermissionDenied)
        await self.refused(self.lock_change(period=None), PermissionDenied)
        await self.refused(self.lock_change(None, WRITER, period=None, bypass_governance=True), PermissionDenied)
        await self.apply(self.lock_change(None, WRITER, legal_hold=True))
        await self.refused(self.deletion("/b/k", version_id, bypass_governance=True), PermissionDenied)
        await self.refused(self.lock_change(None, WRITER, legal_hold=False), PermissionDenied)
        await self.apply(self.lock_change(legal_hold=False))
        await self.apply(self.deletion("/b/k", version_id, bypass_governance=True))
        assert await self.versions_of("/b/k") == []

    async def test_no_command_destroys_a_locked_version(self):
        rng, make, written = random.Random(2), self.make, set()
        await self.versioned_bucket(has_lock=True, default=DefaultRetention(Mode.COMPLIANCE, days=1))
        await self.apply(set_history(make, "/", keep=1000))
        await self.put_version()  # an empty bucket can be removed
        names, forced = ("/b", "/b/d", "/b/d/k", "/b/k", "/o"), {"principal": ADMIN}
        for _ in range(sized(120, 360)):
            path, other = rng.choice(names), rng.choice(names)
            items = [each for top in (FIRM_ID, HISTORY_ID) for each in await self.store.list_children(top)]
            choices = [
                make.put(path, **forced),
                make.put(rng.choice(names[2:4]), **forced),
                make.remove(path, recursive=True, **forced, **rng.choice(({}, {"permanent": True}))),
                make.move(path, other, overwrite_tree=True, create_parents=True, **forced),
                self.versioning(is_suspended=True),
                *(
                    self.deletion(path, version_id, bypass_governance=True, **forced)
                    for version_id, _ in (await self.versions_of(path) if path.endswith("k") else [])[:1]
                ),
            ]
            for item in rng.sample(items, min(1, len(items))):
                choices += (purge(make, item.path), restore(make, item, destination=other, overwrite=True))
            with contextlib.suppress(BadRequest, Conflict, FileNotFound, PermissionDenied):
                file = getattr(await self.apply(rng.choice(choices)), "inode", None)
                if file is not None and file.blob is not None and file.path.startswith("/b/"):
                    written.add((version_id_of(file), file.content_id))
        assert len(written) > 5
        assert written <= {each for path in names[1:4] for each in await self.versions_of(path)}
        await self.check_version_records()
