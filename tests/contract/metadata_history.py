"""The contract of metadata stores: retaining, restoring and purging."""

import random
from secrets import token_bytes
from types import SimpleNamespace

from msgspec.structs import replace
from twisted.internet import reactor
from twisted.internet.defer import DeferredList

from callfs.errors import BadRequest, Conflict, FileAlreadyExists, FileNotFound, LinkNotFound, PermissionDenied
from callfs.fs import history_order
from callfs.jobs.purge import trace_purge
from callfs.jobs.purge.pacing import Pacer
from callfs.metadata.commands import (
    AttributeChanges,
    BeginImport,
    ChargeFiles,
    FinishImport,
    ImportRecords,
    PurgeReason,
    RegisterInstance,
    SetDirectory,
)
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.history.early_purges import EARLY_PURGES
from callfs.metadata.history.items import Kind, retained_of
from callfs.metadata.history.lineage import ARRIVALS
from callfs.metadata.history.policy import HistoryPolicy, own_history
from callfs.metadata.history.traces import TRACE_ENDS, TRACES, Cause
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.quotas import writer_of
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.selections import Selection
from callfs.metadata.storage.policy import StoragePolicy, policy_of
from callfs.model import FIRM_ID, HISTORY_ID, ROOT_INODE_ID, Level, Principal
from callfs.storage.context import QuotaSettings
from tests.contract.history_model import OTHER, SECOND, Run, all_inodes, check_indexes, purge, restore, set_history
from tests.contract.metadata_base import StoreTests
from tests.contract.metadata_keys import filesystem_over
from tests.support import unguarded
from tests.support.commands import ADMIN, NODE
from tests.tiers import sized

ALICE, BOB = Principal("alice"), Principal("bob")


class HistoryContract(StoreTests):
    async def keep(self, path="/", keep=1000, **fields):
        await self.apply(self.make.make_directory(path))
        await self.apply(set_history(self.make, path, keep=keep, **fields))

    async def deleted(self, path, **fields):
        return (await self.apply(self.make.remove(path, recursive=True, **({"principal": ADMIN} | fields)))).item

    async def test_a_selection_is_complete_or_unknown(self):
        await self.keep("/d", overwrites=True)
        await self.keep("/firm", firm=True)
        for path, owner in (("/d/a", "alice"), ("/d/b", "bob"), ("/firm/c", "bob"), ("/d/tree/f", "alice")):
            await self.apply(self.make.create(path, owner))
        await self.apply(self.make.change("/d/tree", ADMIN, mode=0o700))
        a, b, c, tree = [(await self.deleted(path)).path for path in ("/d/a", "/d/b", "/firm/c", "/d/tree")]

        async def selected(selection, owner=None, limit=10):
            found = await self.store.select(selection, owner, limit)
            return None if found is None else {each.path for each in found}

        assert await selected(Selection.TRASH, limit=3) is None
        if (trash := await selected(Selection.TRASH, limit=4)) is None:
            assert type(self.store).__name__ == "RedisStore"
            return
        assert trash == {a, b, c, tree}
        assert await selected(Selection.TRASH, "bob") == {b, c}
        assert await selected(Selection.VERSIONS) == set()
        assert tree in await selected(Selection.PRIVATE_DIRECTORIES)
        assert await selected(Selection.POLICIES) - {"/"} == {"/d", "/firm"}

    async def test_newest_first(self):
        """The order by time has the items of the order by path, whatever their intervals and the reader's clock."""
        self.patch(history_order, "_WINDOW_SIZE", 4)
        history, rng = filesystem_over(self).history, random.Random(1)
        assert (await history.list(ADMIN, "/", True, by_time=True)).items == []
        await self.keep("/a", keep=10**6)
        await self.keep("/firm", keep=10**6, firm=True)
        await self.keep("/closed", keep=10**6)
        for number in range(30):
            path = f"{rng.choice(('/a', '/a/b', '/a/b/c', '/firm', '/closed'))}/{number}"
            await self.apply(self.make.create(path, principal=ALICE if number % 4 else BOB))
            await self.deleted(path, at=self.make.tick() + rng.choice((0, 0, -(10**10), 10**8, 10**11)))
        await self.apply(self.make.create("/a/b/c/last", principal=ALICE))
        await self.deleted("/a/b")
        for principal, path in ((ADMIN, "/"), (ALICE, "/"), (BOB, "/a"), (ADMIN, "/a/b/c"), (ADMIN, "/firm")):
            by_path = (await history.list(principal, path, True)).items
            found, cursor = [], ""
            while cursor is not None:
                page = await history.list(principal, path, True, cursor=cursor, limit=7, by_time=True)
                found, cursor = [*found, *page.items], page.cursor
            assert found
            assert found == sorted(by_path, key=lambda item: item.version, reverse=True)

    async def race(self, first, second, head_start):
        """Apply two commands. The second waits for some round trips, or with 4 for the first one's result."""
        applying = DeferredList([first[0].apply(first[1])], consumeErrors=True)
        for _ in range(head_start):
            await second[0].get("/")
        results = await applying if head_start == 4 else None
        later = await DeferredList([second[0].apply(second[1])], consumeErrors=True)
        return (results or await applying) + later

    async def test_traces_are_merged(self):
        await self.keep("/d")
        await self.apply(self.make.make_directory("/d/0"))
        for number in range(7):
            await self.apply(self.make.move(f"/d/{number}", f"/d/{number + 1}"))
        assert len(await TRACES.read_page(self.store)) == 7
        self.patch(trace_purge, "_PAGE_SIZE", 3)
        self.patch(trace_purge, "MAX_USER_BYTES", 0)
        context = SimpleNamespace(
            quotas=QuotaSettings(),
            settings=SimpleNamespace(instance_id="node"),
            metadata=self.store,
            clock=reactor,
            now=self.make.tick,
            earliest=self.make.tick,
            token_bytes=token_bytes,
        )
        await trace_purge.TracePurge(context, Pacer(reactor, lambda: False)).keep_limit()
        (summary,) = await TRACES.read_page(self.store, "/d/")
        assert summary.value.cause is Cause.MERGED
        assert [each.value for each in await TRACE_ENDS.read_page(self.store)] == [summary.name]

    async def test_no_sequence_of_commands_destroys_protected_content(self):
        run = Run(self.store, self.make, seed=0)
        await run.run(sized(150, 1000))
        assert run.applied >= {"PutFile", "Remove", "Move", "Restore", "Purge", "SetDirectory"}

    async def test_the_history_follows_moves_and_saves(self):
        make = self.make
        await self.keep(overwrites=True)
        first = (await self.apply(make.put("/a/d/f", **make.small(b"1")))).inode
        await self.apply_all(make.put("/a/d/f", **make.small(b"2")), make.move("/a/d/f", "/a/d/f~"))
        await self.apply(make.put("/a/d/new", **make.small(b"3")))
        saved = (await self.apply(make.move("/a/d/new", "/a/d/f", succeeds=first.id))).inode
        await self.deleted("/a/d/f~")
        await self.apply_all(make.move("/a", "/b"), make.move("/b/d", "/c/e", create_parents=True))
        await self.apply(make.move("/c/e/f", "/c/e/g", attributes=AttributeChanges(mode=0o600)))
        oldest, newest = await self.store.list_children(HISTORY_ID)
        restored = await self.apply(restore(make, oldest, "/c/e/g", overwrite=True))
        assert (restored.inode.path, restored.inode.mode, restored.inode.size) == ("/c/e/g", 0o600, 1)
        await self.apply(restore(make, await self.store.get_by_id(saved.id), "/c/e/g", overwrite=True))
        await self.apply(purge(make, newest.path))
        assert (await self.store.get("/c/e/g")).id == saved.id
        assert await self.store.verify() == []
        await check_indexes(self.store)

    async def test_concurrent_moves_between_two_directories(self):
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        await self.keep(overwrites=True)
        await self.apply(self.make.make_directory("/to"))
        for number in range(10):
            names = (f"{number}a", f"{number}b")
            await self.apply_all(*(self.make.put(f"/from/{name}") for name in names * 2))
            moves = [self.make.move(f"/from/{name}", f"/to/{name}") for name in names]
            results = await self.race((self.store, moves[0]), (other, moves[1]), head_start=0)
            assert [is_success for is_success, _ in results] == [True, True]
        assert [each.value[0] for each in await ARRIVALS.read_page(self.store)] == ["/from"]

    async def test_a_purge_that_races_a_restore_never_deletes_a_restored_file(self):
        # One client of a database server would run the two commands in order.
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        await self.keep(overwrites=True)
        outcomes = set()
        for number in range(sized(30, 300)):
            path, shape = f"/{number}/d/file", number % 3
            file = (await self.apply(self.make.create(path, **self.make.small(b"only copy")))).inode
            if shape == 0:
                await self.apply(self.make.put(path, **self.make.small(b"later")))
                item = (await self.store.list_children(HISTORY_ID))[-1]
            else:
                item = await self.deleted(f"/{number}")
            doomed = item.path + "/d/file" if shape == 1 else item.path
            restoring = restore(self.make, item, f"/{number}" if shape == 1 else path, overwrite=True)
            racers = [(self.store, restoring), (other, purge(self.make, doomed, reason=PurgeReason.EARLY))]
            order = 1 if number % 2 else -1
            results = await self.race(*racers[::order], head_start=number // 6 % 5)
            (succeeded, restored), (_, purged) = results[::order]
            assert succeeded or restored.check(FileNotFound)
            is_restored = succeeded and not restored.is_partial
            await self.taken_apart()
            found = await self.store.get(path)
            assert is_restored == (found is not None and found.content_id == file.content_id)
            assert await self.store.get_content(file.blob.id) == (b"only copy" if is_restored else None)
            assert shape == 2 or is_restored != bool(purged.paths)
            outcomes.add(is_restored)
        assert outcomes == {True, False}
        assert await self.store.verify() == []
        await check_indexes(self.store)

    async def test_concurrent_losses_are_all_recorded(self):
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        await self.keep()
        commands = []
        for number in range(48):
            await self.apply(self.make.create(f"/d/{number}", **self.make.small(b"x")))
            if number % 2:
                item = await self.deleted(f"/d/{number}")
                commands.append(replace(purge(self.make, item.path, reason=PurgeReason.EARLY), shortage="metadata"))
            else:
                commands.append(self.make.remove(f"/d/{number}", principal=ADMIN, permanent=True))
        applying = [(self.store, other)[number // 2 % 2].apply(each) for number, each in enumerate(commands)]
        assert all(succeeded for succeeded, _ in await DeferredList(applying))
        traces = sorted((each.value.cause.value, each.value.size) for each in await TRACES.read_page(self.store))
        assert traces == [("erased", 24), ("purged", 24)]
        assert len(await TRACE_ENDS.read_page(self.store)) == 2
        assert (await EARLY_PURGES.read(self.store, "metadata")).value.files == 24

    async def test_moved_files_are_charged(self):
        for name in ("d/in", "out"):
            await self.apply(self.make.create(f"/{name}"))
        top, at = await self.store.get("/d"), self.make.tick()
        await self.apply(self.make.create("/d/later"))
        named = ("/d/in", "/d/later", "/d/missing", "/out")
        await self.apply(
            ChargeFiles(at=self.make.tick(), paths=named, directory_id=top.id, user="eve", moved_at=at)
        )
        assert [each.path for each in await self.store.walk("/") if writer_of(each) == "eve"] == ["/d/in"]

    async def test_a_tree_returns_with_its_attributes_grants_and_links(self):
        await self.keep()
        file = (await self.apply(self.make.create("/d/e/f", "bob", headers={":tag:k": "=v"}, mode=0o640))).inode
        await self.apply(SetAccess(at=self.make.tick(), principal=ADMIN, path="/d", grants={"group:g": Level.READ}))
        link, before = await self.apply(self.make.issue_link(file, "bob")), await self.everything()
        item = await self.deleted("/d")
        assert await self.listed_paths() == []
        await self.refused(self.make.claim_link(link.token_hash), LinkNotFound)
        await self.apply(restore(self.make, item))
        _, top, *below = await self.everything()
        assert below == before[2:]
        assert (top.id, top.owner, top.mtime) == (before[1].id, "bob", before[1].mtime)
        assert top.headers.items() >= before[1].headers.items()
        await self.use_link(link.token_hash)
        assert await self.garbage_ids() == set()

    async def test_a_version_takes_the_place_of_the_content(self):
        await self.keep(overwrites=True)
        old = (await self.apply(self.make.put("/f", headers={":tag:k": "=v"}, **self.make.small(b"old")))).inode
        new = (await self.apply(self.make.put("/f", **self.make.coded(NODE, OTHER, NODE)))).inode
        link = await self.apply(self.make.issue_link(new))
        (version,) = await self.store.list_children(HISTORY_ID)
        await self.refused(restore(self.make, version), FileAlreadyExists)
        await self.apply(set_history(self.make, "/", keep=0))
        file = (await self.apply(restore(self.make, version, overwrite=True))).inode
        assert file == await self.existing("/f")
        assert (file.id, file.blob, file.mtime, file.headers[":tag:k"]) == (old.id, old.blob, old.mtime, "=v")
        (replaced,) = await self.store.list_children(HISTORY_ID)
        assert (replaced.blob, retained_of(replaced).kind) == (new.blob, Kind.OVERWRITTEN)
        assert retained_of(replaced).expires_at == self.make.now + 1000 * SECOND
        await self.use_link(link.token_hash)
        assert await self.store.verify() == []

    async def test_the_hidden_directories_are_in_no_listing(self):
        await self.keep()
        await self.apply(self.make.create("/d/secret"))
        item = await self.deleted("/d")
        for cursor in ("", "/", "x", "/\x01", "/\x01history", item.path):
            assert await self.store.walk("/", cursor) == []
            assert await self.store.list_children(ROOT_INODE_ID, cursor.lstrip("/")) == []
        for command in (
            self.make.remove(item.path, principal=ADMIN, recursive=True),
            self.make.move(item.path, "/e", principal=ADMIN),
            self.make.put(item.path + "/secret", principal=ADMIN),
        ):
            await self.refused(command, PermissionDenied)
        await self.refused(purge(self.make, "/\x01history"), BadRequest)
        await self.apply(self.make.create("/live/file"))
        await self.refused(purge(self.make, "/live/file"), BadRequest)
        assert (await self.store.statistics()).directories == 3

    async def test_an_import_brings_the_history(self):
        await self.keep(overwrites=True)
        await self.keep("/firm", firm=True)
        for path in ("/f", "/f", "/firm/g", "/firm/g", "/d/e"):
            await self.apply(self.make.put(path, **self.make.small(path.encode())))
        await self.apply(self.make.create("/d/of-bob", "bob"))
        item, chunks, reader = await self.deleted("/d"), [], ExportReader()
        await unguarded.export_metadata(self.store, chunks.append, 0, lambda _: None)
        records = list(filter(None, map(reader.line, b"".join(chunks).splitlines(keepends=True))))
        target = await self.open_store()
        await target.apply(BeginImport(at=0, import_id="import"))
        await target.apply(ImportRecords(at=0, import_id="import", records=tuple(records)))
        await target.apply(FinishImport(at=0, import_id="import", store_id=target.store_id))
        assert await all_inodes(target) == await all_inodes(self.store)
        await check_indexes(target)
        await target.apply(restore(self.make, item))
        assert await target.verify() == []

    async def test_firm_retention_holds_against_an_administrator(self):
        make = self.make
        await self.keep("/b", firm=True)
        await self.apply(make.create("/b/d/f"))
        await self.apply(make.make_directory("/other"))
        await self.apply(set_history(make, "/b/d", keep=0, overwrites=False))
        for command in (
            make.remove("/b", principal=ADMIN, recursive=True),
            make.remove("/b/d/f", principal=ADMIN, permanent=True),
            make.move("/b", "/c", principal=ADMIN),
            make.move("/b/d", "/b.d", principal=ADMIN),
            make.move("/other", "/b", principal=ADMIN, overwrite_tree=True),
        ):
            await self.refused(command, Conflict)
        await self.apply(make.put("/b/d/f"))
        item = await self.deleted("/b/d")
        await self.refused(make.remove("/b", principal=ADMIN), Conflict)
        await self.refused(restore(make, item, destination="/other/d"), Conflict)
        items = [each.path for each in await self.store.list_children(FIRM_ID)]
        assert len(items) == 2
        for reason in (PurgeReason.EXPIRED, PurgeReason.EARLY, PurgeReason.REQUESTED):
            assert (await self.apply(purge(make, *items, item.path + "/f", reason=reason))).paths == ()
        make.now += 1000 * SECOND
        await self.refused(restore(make, item), FileNotFound)
        assert list((await self.apply(purge(make, *items, reason=PurgeReason.EXPIRED))).paths) == items
        assert await self.deleted("/b") is None

    async def test_lowering_firm_retention_takes_the_old_period(self):
        make = self.make
        await self.keep("/b", firm=True)
        for name in "fgh":
            await self.apply(make.create(f"/b/{name}"))
        await self.apply(set_history(make, "/b", keep=10))
        await self.apply(set_history(make, "/b", unset=("firm", "keep")))
        make.now += 990 * SECOND
        await self.refused(set_history(make, "/b", ALICE, keep=1), PermissionDenied)
        await self.refused(make.move("/b/f", "/f", principal=ADMIN), Conflict)
        item = await self.deleted("/b/f")
        assert (item.parent_id, retained_of(item).expires_at) == (FIRM_ID, make.now + 1000 * SECOND)
        make.now += 10 * SECOND
        assert await self.deleted("/b/g") is None
        await self.apply(make.move("/b/h", "/h"))

    async def test_who_may_set_a_policy(self):
        make = self.make
        await self.apply(make.make_directory("/a/b"))
        await self.apply(set_history(make, "/a", ALICE, keep=10, overwrites=True))
        for command in (
            set_history(make, "/a", BOB, keep=0),
            set_history(make, "/", ALICE, keep=0),
            set_history(make, "/a", ALICE, firm=True),
            set_history(make, "/a", ALICE.with_key("key", Level.WRITE), keep=0),
            replace(set_history(make, "/a", ALICE, keep=1), storage=StoragePolicy(survive=0)),
        ):
            await self.refused(command, PermissionDenied)
        for path, fields in (
            ("/", {"keep": 1, "firm": True}),
            ("/a/b", {"keep": 1, "firm": True}),
            ("/a", {"keep": 0, "firm": True}),
            ("/a", {"overwrites": False, "firm": True}),
            ("/a", {"keep": -1}),
            ("/a", {"unset": ("held_until",)}),
        ):
            await self.refused(set_history(make, path, **fields), BadRequest)

    async def test_destroying_needs_manage(self):
        make, writer = self.make, ALICE.with_key("key", Level.WRITE)
        await self.keep()
        for path, user in (("/d/f", "alice"), ("/d/g", "alice"), ("/d/e/own", "alice"), ("/d/e/other", "bob")):
            await self.apply(make.create(path, user))
        grants = {"user:alice": Level.WRITE, "user:bob": Level.WRITE}
        await self.apply(SetAccess(at=make.tick(), principal=ADMIN, path="/d", grants=grants))
        for path, principal in (("/d/f", writer), ("/d/f", BOB), ("/d/e", ALICE)):
            await self.refused(
                make.remove(path, principal=principal, recursive=True, permanent=True), PermissionDenied
            )
        assert await self.deleted("/d/g", principal=ALICE, permanent=True) is None
        file, tree = await self.deleted("/d/f"), await self.deleted("/d/e")
        for principal in (writer, BOB, None):
            assert (await self.apply(purge(make, file.path, tree.path, principal=principal))).paths == ()
        assert (await self.apply(purge(make, file.path, tree.path, principal=ALICE))).paths == (file.path,)

    async def test_a_restore_is_checked_as_a_move(self):
        make = self.make
        await self.keep()
        await self.apply(make.make_directory("/private", mode=0o700))
        for path, user in (("/private/f", "alice"), ("/open/f", "alice"), ("/open/of-bob", "bob")):
            await self.apply(make.create(path, user))
        await self.apply(make.make_directory("/shared"))
        grants = {"user:carl": Level.WRITE}
        await self.apply(SetAccess(at=make.tick(), principal=ALICE, path="/shared", grants=grants))
        await self.refused(make.move("/open", "/shared/open"), PermissionDenied)
        secret, tree = await self.deleted("/private/f"), await self.deleted("/open")
        await self.refused(restore(make, secret, principal=BOB, destination="/stolen"), FileNotFound)
        await self.refused(restore(make, tree, "/open/f", BOB, destination="/stolen"), FileNotFound)
        await self.refused(restore(make, tree, principal=ALICE, destination="/shared/open"), PermissionDenied)
        shared = await self.deleted("/shared")
        await self.refused(restore(make, shared, principal=Principal("carl"), destination="/x"), PermissionDenied)
        await self.deleted("/private")
        await self.refused(restore(make, secret, principal=ALICE), Conflict)
        await self.apply(make.make_directory("/private", "bob", mode=0o700))
        await self.refused(restore(make, secret), Conflict)
        await self.apply(restore(make, secret, principal=ALICE, destination="/chosen/f"))
        await self.apply(make.create("/open/of-bob", "alice"))
        await self.refused(restore(make, tree, "/open/of-bob", BOB, overwrite=True), PermissionDenied)

    async def test_a_version_is_written_only_with_permission(self):
        await self.keep(overwrites=True)
        for _ in range(2):
            await self.apply(self.make.put("/f"))
        await self.apply(self.make.change("/f", ADMIN, owner="bob"))
        (version,) = await self.store.list_children(HISTORY_ID)
        await self.refused(restore(self.make, version, principal=ALICE, overwrite=True), PermissionDenied)

    async def test_restored_content_stays_private(self):
        make = self.make
        await self.keep(overwrites=True)
        await self.apply(make.put("/f", mode=0o600))
        await self.apply(make.put("/f"))
        await self.apply(make.change("/f", mode=0o644))
        (version,) = await self.store.list_children(HISTORY_ID)
        assert (await self.apply(restore(make, version, overwrite=True))).inode.mode == 0o600

    async def test_an_item_keeps_its_storage_policy(self):
        await self.keep()
        await self.apply(self.make.create("/d/e/f"))
        await self.apply(SetDirectory(at=0, principal=ADMIN, path="/d", storage=StoragePolicy(survive=3)))
        item = await self.deleted("/d/e")
        assert policy_of(await self.store.get_chain(item.path + "/f")).survive == 3
        await self.apply(restore(self.make, item, destination="/e"))
        assert policy_of(await self.store.get_chain("/e/f")).survive is None

    async def test_only_a_new_store_gets_the_root_defaults(self):
        command = RegisterInstance(
            at=1, instance_id="n", root_id="r", api_endpoint="", zone="z", history=HistoryPolicy(70)
        )
        await self.apply(command)
        await self.apply(self.make.create("/f"))
        assert retained_of(await self.deleted("/f")).expires_at == self.make.now + 70 * SECOND
        used = await self.open_store()
        await used.apply(self.make.create("/f"))
        await used.apply(command)
        assert own_history(await used.get("/")).keep is None
