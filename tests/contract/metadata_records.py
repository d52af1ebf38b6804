"""The contract of metadata stores: records, the change feed, lock records and the conditions of writes."""

import random

from twisted.internet.defer import DeferredList

from callfs import paths
from callfs.errors import BadRequest, CallFSError, Conflict, PermissionDenied, ResourceLocked
from callfs.fs.write_locks import delete_expired
from callfs.metadata.commands import LockPath, UnlockPath, WriteRecords
from callfs.metadata.export_format import TableRecord
from callfs.metadata.feed import CHANGES, ChangeKind, name_of
from callfs.metadata.records import MAX_VALUE_BYTES, DropRecords, RecordKind, SetRecord, key_range, prefix_range
from callfs.model import Preconditions, Principal
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN, HOUR

BOB = Principal("bob")
NOTES = RecordKind("note", str)


class RecordTests(StoreTests):
    """The base of the suites below."""

    def writing(self, *writes):
        return WriteRecords(at=self.make.tick(), lock="test", writes=writes)

    async def feed(self):
        return [record.value async for record in CHANGES.read_all(self.store)]

    async def keys(self, prefix):
        return [key for key, _ in await self.store.records(*prefix_range(prefix))]


class RecordContract(RecordTests):
    """The record table and ``WriteRecords``."""

    async def test_records_are_ordered_bytewise(self):
        names = ["", "A", "a", "a\x01b", "a b", "a%", "a/b", "ab", "b", "é", "\uffff", "\U0001f600", "\U0010ffff"]
        await self.apply(self.writing(*(NOTES.create(name, name) for name in reversed(names))))
        await self.apply(self.writing(SetRecord("note0", None, b""), SetRecord("note.", None, b"\0\xff")))
        assert [record.value for record in await NOTES.read_page(self.store)] == names
        assert [record.name for record in await NOTES.read_page(self.store, "a", after="a", limit=2)] == names[3:5]
        assert (await NOTES.read_last(self.store)).name == names[-1]
        for name in names:
            assert (await NOTES.read(self.store, name)).value == name
        assert await NOTES.read(self.store, "c") is None
        assert list(await self.store.records("note", "note/")) == [("note.", b"\0\xff")]
        assert list(await self.store.records("note0", "note1")) == [("note0", b"")]
        await self.apply(self.writing(DropRecords("note/a", "note/b")))
        assert [record.name for record in await NOTES.read_page(self.store)] == [*names[:2], *names[8:]]
        assert await self.store.verify() == []

    async def test_compare_and_set_is_atomic(self):
        await self.apply(self.writing(NOTES.create("a", "one")))
        first = await NOTES.read(self.store, "a")
        await self.apply(self.writing(first.replace("two")))
        for stale in (first.replace("three"), first.delete(), NOTES.create("a", "three")):
            await self.refused(self.writing(NOTES.create("b", "new"), stale), Conflict)
        (second,) = await NOTES.read_page(self.store)
        assert second.value == "two"
        absent = SetRecord("note/b", None, None)
        await self.apply(self.writing(second.replace("two"), absent))
        await self.apply(self.writing(second.delete()))
        assert await self.keys("note/") == []

    async def test_one_concurrent_writer_wins(self):
        """The commands have different locks, so only the store's comparison orders them."""
        commands = [
            WriteRecords(at=self.make.tick(), lock=str(number), writes=(NOTES.create("a", str(number)),))
            for number in range(8)
        ]
        outcomes = await DeferredList([self.store.apply(command) for command in commands], consumeErrors=True)
        (winner,) = [number for number, (succeeded, _) in enumerate(outcomes) if succeeded]
        assert all(succeeded or outcome.check(Conflict) for succeeded, outcome in outcomes)
        assert (await NOTES.read(self.store, "a")).value == str(winner)

    async def test_record_limits(self):
        for writes in (
            [SetRecord("note/\0", None, b"")],
            [SetRecord("note/" + "é" * 1000, None, b"")],
            [SetRecord("note/a", None, bytes(MAX_VALUE_BYTES + 1))],
            [SetRecord("change/1", None, b"")],
            [NOTES.create("a", "")] * 2,
            [NOTES.create(str(number), "") for number in range(1001)],
        ):
            await self.refused(self.writing(*writes), BadRequest)
        generator = random.Random(1)
        row = ("note/" + generator.randbytes(997).hex(), generator.randbytes(MAX_VALUE_BYTES))
        await self.apply(self.writing(SetRecord(row[0], None, row[1])))
        assert list(await self.store.records("note/", "note0")) == [row]

    async def test_groups_and_counts(self):
        groups = ["n/a b/1/", "n/a.b/1/", "n/a//", "n/a/1,2/", "n/a/1/", "n/a/10/", "n/a0/1/", "n/é\n/%/"]
        rows = [SetRecord(group + name, None, b"/") for group in groups for name in ("", "a1", "é")]
        await self.apply(self.writing(*rows, SetRecord("n./a/1/x", None, b""), SetRecord("n0/a/1/x", None, b"")))
        assert list(await self.store.record_groups("n/")) == groups
        assert list(await self.store.record_groups("n/a/")) == groups[2:6]
        assert list(await self.store.record_groups("n/a/1/a")) == ["n/a/1/"]
        assert list(await self.store.record_groups("n/b")) == []
        assert await self.store.count_records(*prefix_range("n/")) == len(rows)
        assert await self.store.count_records("n/a/1/", "n/a/1/é") == 2
        await self.apply(self.writing(DropRecords(*prefix_range("n/a/1/"))))
        assert list(await self.store.record_groups("n/a/1")) == ["n/a/1,2/", "n/a/10/"]
        assert await self.store.count_records(*prefix_range("n/a/1/")) == 0
        await self.assertFailure(self.store.record_groups("n"), ValueError)

    async def test_drops_and_writes_of_one_key_apply_in_order(self):
        def drop(name):
            return DropRecords(*key_range("note/" + name))

        def add(name, value):
            return SetRecord("note/" + name, None, value)

        steps = [
            ((drop("a"), drop("b"), add("a", b"1"), add("ab", b"1")), {"a": b"1", "ab": b"1"}),
            ((drop("a"), drop("c"), add("a", b"2"), add("b", b"")), {"a": b"2", "ab": b"1", "b": b""}),
            ((drop("b"), add("b", b""), drop("a"), add("a", b"3"), drop("a")), {"ab": b"1", "b": b""}),
            ((add("c", b"4"), drop("c"), add("d", b"4"), drop("b")), {"ab": b"1", "d": b"4"}),
            ((add("e", b"5"), DropRecords("note/b", "note/z"), add("f", b"5")), {"ab": b"1", "f": b"5"}),
        ]
        for writes, expected in steps:
            await self.apply(self.writing(*writes))
            assert {key[5:]: value for key, value in await self.store.records("note/", "note0")} == expected

    async def test_export_omits_the_feed_jobs_and_layouts(self):
        await self.apply(self.make.create("/f"))
        await self.apply(
            self.writing(*(SetRecord(key, None, b"\1") for key in ("z/", "job/a", "layout/a", "hook/a", "a/")))
        )
        exported = []
        await self.store.export(exported.extend)
        rows = [(record.key, record.value) for record in exported if isinstance(record, TableRecord)]
        assert rows == [("a/", b"\1"), ("hook/a", b"\1"), ("z/", b"\1")]


def replay(changes):
    """Return the tree that changes describe, and check that each starts from the state before it."""
    tree = {}
    for change in changes:
        moved = {}
        if change.before is not None:
            old = change.before.path
            assert tree.pop(old)[0] == change.inode_id
            moved = {path[len(old) :]: tree.pop(path) for path in list(tree) if paths.is_within(path, old)}
        if (new := change.after) is not None:
            assert new.path not in tree
            assert paths.parent(new.path) == "/" or tree[paths.parent(new.path)][0] == new.parent_id
            tree[new.path] = (change.inode_id, change.content_id, new.size, new.mode, new.owner)
            tree |= {new.path + rest: entry for rest, entry in moved.items()}
    return tree


class FeedContract(RecordTests):
    """The changes that commands append."""

    async def test_each_change_is_appended(self):
        make = self.make
        await self.apply_all(
            make.create("/a/f"),
            make.make_directory("/a"),
            make.put("/a/f"),
            make.change("/a", mode=0o700),
            make.create("/a/b/g"),
            make.move("/a/b/g", "/a/f", overwrite=True),
            make.move("/a/f", "/c/f", create_parents=True),
            make.remove("/a", recursive=True, principal=ADMIN),
        )
        await self.refused(
            make.create("/c/f", principal=BOB, preconditions=Preconditions(inside="1" * 32)), Conflict
        )
        await self.taken_apart()
        changes = await self.feed()
        anchor = (changes[0].inode_id,)
        assert [
            (
                each.kind,
                each.user,
                *[(state.path, state.anchor_ids) for state in (each.before, each.after) if state],
            )
            for each in changes
        ] == [
            (ChangeKind.CREATE, "alice", ("/a", ())),
            (ChangeKind.CREATE, "alice", ("/a/f", ())),
            (ChangeKind.WRITE, "alice", ("/a/f", ()), ("/a/f", ())),
            (ChangeKind.ATTRIBUTES, "alice", ("/a", ()), ("/a", ())),
            (ChangeKind.CREATE, "alice", ("/a/b", anchor)),
            (ChangeKind.CREATE, "alice", ("/a/b/g", anchor)),
            (ChangeKind.DELETE, "alice", ("/a/f", anchor)),
            (ChangeKind.MOVE, "alice", ("/a/b/g", anchor), ("/a/f", anchor)),
            (ChangeKind.CREATE, "alice", ("/c", ())),
            (ChangeKind.MOVE, "alice", ("/a/f", anchor), ("/c/f", ())),
            (ChangeKind.DELETE, ADMIN.user, ("/a", ())),
        ]

    async def test_positions_continue_after_trimming(self):
        await self.apply(self.make.create("/a/b/c"))
        assert await self.keys("change/") == [f"change/{name_of(position)}" for position in (1, 2, 3)]
        await self.apply(self.writing(DropRecords(CHANGES.prefix, CHANGES.prefix + name_of(3))))
        await self.apply(self.make.create("/f"))
        assert await self.keys("change/") == [f"change/{name_of(position)}" for position in (3, 4)]

    async def test_replaying_the_feed_reproduces_the_tree(self):
        generator, make = random.Random(24), self.make

        def path():
            return "/" + "/".join(generator.choices("abc", k=generator.randint(1, 3)))

        kinds = (
            lambda: make.put(path()),
            lambda: make.put(path(), **make.small(generator.randbytes(generator.randrange(9)))),
            lambda: make.make_directory(path()),
            lambda: make.move(path(), path(), create_parents=True, overwrite_tree=True),
            lambda: make.change(path(), mode=generator.choice((0o700, 0o755))),
            lambda: make.remove(path(), recursive=True),
        )
        commands = [generator.choice(kinds)() for _ in range(300)]
        outcomes = await DeferredList([self.store.apply(command) for command in commands], consumeErrors=True)
        assert all(succeeded or outcome.check(CallFSError) for succeeded, outcome in outcomes)
        changes = await self.feed()
        assert {change.kind for change in changes} == set(ChangeKind) - {ChangeKind.RESCAN}
        assert replay(changes) == {
            each.path: (each.id, each.content_id, each.size, each.mode, each.owner)
            for each in (await self.everything())[1:]
        }


class LockAndWriteContract(RecordTests):
    """Lock records, and the optional fields of writes and moves."""

    async def locked(self, path, token="t", user="alice", lifetime=HOUR, **fields):
        at = self.make.tick()
        given = {"exclusive": True, "deep": False, "owner": ""} | fields
        await self.apply(
            LockPath(at=at, principal=Principal(user), path=path, token=token, ends_at=at + lifetime, **given)
        )
        return {"preconditions": Preconditions(lock_tokens=(token,))}

    async def test_a_lock_ends_with_its_file(self):
        make, long = self.make, "/d" + ("/" + "é" * 120) * 8
        for path in ("/d/f", long):
            for ending in (
                lambda own, path=path: make.remove(path, **own),
                lambda own, path=path: make.move(path, "/moved", **own),
                lambda own, path=path: make.move(paths.parent(path), "/moved", **own),
                lambda own, path=path: make.move("/other", path, overwrite=True, **own),
                lambda own: make.move("/other", "/d", overwrite_tree=True, **own),
                lambda own: make.remove("/d", recursive=True, **own),
            ):
                await self.apply_all(make.put(path), make.put("/other"))
                own = await self.locked(path)
                await self.refused(ending({}), ResourceLocked)
                await self.apply(ending(own))
                assert await self.keys("lock") == []
                for entry in await self.store.list_children((await self.existing("/")).id):
                    await self.apply(make.remove(entry.path, recursive=True))

    async def test_long_paths_with_a_common_start_have_their_own_locks(self):
        start = ("/" + "x" * 250) * 7
        await self.apply_all(self.make.put(start + "/a/f"), self.make.put(start + "/b/f"))
        await self.locked(start + "/a/f")
        await self.apply(self.make.remove(start + "/b", recursive=True))
        await self.refused(self.make.put(start + "/a/f"), ResourceLocked)

    async def test_a_lock_survives_writes_and_changes_nothing_else(self):
        make = self.make
        before = (await self.apply(make.create("/f"))).inode
        own = await self.locked("/f")
        locked = await self.existing("/f")
        assert (locked.ctime, (await self.existing("/")).headers, len(await self.feed())) == (before.ctime, None, 1)
        await self.apply_all(
            make.put("/f", **own),
            make.move("/f", "/f", attributes=make.change("/f", headers={":locked": ""}).attributes, **own),
        )
        await self.refused(make.put("/f"), ResourceLocked)
        assert (await self.apply(make.create("/copy", headers=locked.headers))).inode.headers is None
        await self.apply(UnlockPath(at=make.tick(), principal=Principal("alice"), path="/f", token="t"))
        assert ((await self.existing("/f")).headers, await self.keys("lock")) == (None, [])

    async def test_expired_locks_are_deleted(self):
        await self.apply_all(self.make.put("/a"), self.make.put("/b", principal=BOB))
        await self.locked("/a", "ended", lifetime=1)
        await self.locked("/b", "ended-too", "bob", lifetime=1)
        await self.locked("/a", "active")
        assert await self.keys("lock/") == ["lock//a\x01active", "lock//b\x01ended-too"]
        await delete_expired(self.store, self.make.tick())
        assert await self.keys("lock") == ["lock//a\x01active", "locks-of/alice\x01active"]

    async def test_mtime_of_a_write(self):
        for mtime in (0, 5):
            command = self.make.put("/d/f", mtime=mtime)
            inode = (await self.apply(command)).inode
            assert (inode.mtime, inode.ctime) == (mtime, command.at)
            assert await self.existing("/d/f") == inode

    async def test_a_write_stays_inside_its_directory(self):
        inside = Preconditions(inside=(await self.apply(self.make.make_directory("/d"))).inode.id)
        await self.apply(self.make.put("/d/e/f", preconditions=inside))
        await self.apply(self.make.move("/d", "/moved"))
        await self.refused(self.make.create("/d/e/f", preconditions=inside), Conflict)
        await self.refused(self.make.make_directory("/d/e", preconditions=inside), Conflict)
        await self.apply(self.make.put("/d/e/f"))
        await self.refused(self.make.put("/d/e/f", preconditions=inside), Conflict)

    async def test_a_move_stays_inside_its_directory(self):
        inside = (await self.apply(self.make.make_directory("/d"))).inode.id
        await self.apply(self.make.put("/f"))
        await self.apply(self.make.move("/f", "/d/e/f", create_parents=True, destination_inside=inside))
        await self.apply(self.make.move("/d", "/moved"))
        move = self.make.move("/moved/e/f", "/d/f", create_parents=True, destination_inside=inside)
        await self.refused(move, Conflict)

    async def saved_as(self, path, predecessor):
        await self.apply(self.make.put("/saved"))
        return (await self.apply(self.make.move("/saved", path, succeeds=predecessor.id))).inode

    async def test_a_successor_gets_links_and_locks(self):
        make = self.make
        old, new = [written.inode for written in await self.apply_all(make.put("/f"), make.put("/f.tmp"))]
        link = await self.apply(make.issue_link(old))
        own = await self.locked("/f")
        await self.apply(make.put("/bobs", principal=BOB))
        await self.refused(make.move("/bobs", "/stolen", principal=BOB, succeeds=old.id), PermissionDenied)
        await self.apply(make.move("/f.tmp", "/f", overwrite=True, succeeds=old.id, **own))
        assert (await self.store.get_link(link.token_hash)).inode_id == new.id
        await self.refused(make.put("/f"), ResourceLocked)
        await self.apply(make.move("/f", "/f~", **own))
        third = await self.saved_as("/f", new)
        await self.apply(make.remove("/f~"))
        assert (await self.store.get_link(link.token_hash)).inode_id == third.id
        await self.saved_as("/g", new)
        assert await self.store.verify() == []

    async def test_concurrent_saves_keep_the_links(self):
        make = self.make
        old, _, second = [each.inode for each in await self.apply_all(*map(make.put, ("/f", "/one", "/two")))]
        link = await self.apply(make.issue_link(old))
        await self.apply_all(
            *(make.move(path, "/f", overwrite_tree=True, succeeds=old.id) for path in ("/one", "/two"))
        )
        assert (await self.store.get_link(link.token_hash)).inode_id == second.id

    async def test_a_link_to_a_backup_stays_with_it(self):
        make = self.make
        await self.apply(make.put("/f"))
        backup = (await self.apply(make.move("/f", "/f.old"))).inode
        link = await self.apply(make.issue_link(backup))
        await self.saved_as("/f", backup)
        assert (await self.store.get_link(link.token_hash)).inode_id == backup.id
