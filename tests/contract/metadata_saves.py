"""The contract of metadata stores: the readers of a result, editors' saves, and moving out of a share."""

from itertools import count, product

from msgspec.structs import replace
from twisted.internet.defer import gatherResults

from callfs.errors import FileAlreadyExists, PermissionDenied, PreconditionFailed
from callfs.fs.history_items import ItemReader
from callfs.jobs.maintenance.vacancies import delete_expired_vacancies
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.history.items import Kind, retained_of
from callfs.metadata.history.lineage import document_id
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.quotas import charged_user
from callfs.metadata.redis.store import RedisStore
from callfs.metadata.vacancies import LIFETIME, VACANCIES
from callfs.model import Level, Preconditions, Principal
from callfs.sharing import Intent, is_private
from tests.contract.history_model import SECOND, check_indexes, set_history
from tests.contract.metadata_base import StoreTests
from tests.support.commands import ADMIN

ALICE, BOB = Principal("alice", is_restricted=True), Principal("bob", is_restricted=True)
USERS = {"alice": ALICE, "bob": BOB, "admin": ADMIN, "append": replace(ALICE, level=Level.APPEND)}
SAVES = (
    "put t; mv t doc",
    "put t; put t; mv t doc",
    "put t; rm doc; mv t doc",
    "put t; mv doc x; mv t doc; rm x",
    "put t; mv doc x; rm x; mv t doc",
    "mv doc x; put doc; put doc; rm x",
    "mv doc x; rm x; wait 50; put doc",
    "mv doc x; rm x; put doc 3600",
    "mv doc doc~; put doc; rm doc~",
    "put t; mv doc x; mv t doc; put u; mv u doc; rm x",
    "put t; rm doc; mv t doc; put t; rm doc; mv t doc",
)
NAMESAKES = (
    "mv doc x; put doc",
    "mv doc x; rm x; wait 61; put doc",
    "put t; rm doc; wait 61; mv t doc",
    "mv doc x; put doc; wait 600; rm x",
    "mv doc x; put doc; put x; rm x",
    "mv doc x; put x; rm x; put doc",
    "mv doc x; put doc; mv x y; rm y",
    "mv doc x; put doc; delete x",
    "mv doc x; delete x; put doc",
    "mv doc x; put doc; as admin; rm x",
    "mv doc x; put doc; mv doc y; put doc; rm x",
    "mv doc x; rm x; as append; put doc",
    "rm doc; wait 80000; put doc",
    "mv doc x; put doc; mv doc y; put doc; mv doc y; put doc",
)
STRANGERS = (
    "delete doc; put doc",
    "rm doc; upload doc",
    "rm doc; as bob; put doc",
    "as bob; rm doc; put doc",
    "rm doc; wait 86400; put doc",
    "rm doc; put doc; delete doc; put doc",
    "put other; wait 600; mv doc x; mv other doc; mv x other",
)


class SaveSteps(StoreTests):
    _numbers = count()

    async def team(self, path="/team", keep=10**6):
        make, grants = self.make, {"user:alice": Level.WRITE, "user:bob": Level.WRITE}
        await self.apply_all(
            make.make_directory(path, principal=ADMIN, mode=0o700),
            SetAccess(at=make.tick(), principal=ADMIN, path=path, grants=grants),
            set_history(make, path, keep=keep, overwrites=True),
        )

    async def document(self, mode):
        """Give Alice a linked document in a new directory of the share."""
        self.directory = f"/team/{next(self._numbers)}"
        self.doc = f"{self.directory}/doc"
        self.old = (await self.apply(self.make.put(self.doc, principal=ALICE, mode=mode))).inode
        self.link = await self.apply(self.make.issue_link(self.old, principal=ALICE))

    def step(self, principal, verb, name, argument=None):
        """Return a command of an editor, or with ``upload`` and ``delete`` one of the REST API."""
        make, path = self.make, f"{self.directory}/{name}"
        if verb == "put":
            began = make.now
            make.now += int(argument or 0) * SECOND
            return make.put(path, principal=principal, save_began=began)
        if verb == "mv":
            options = {"overwrite": True, "readers": Intent.KEEP, "save_began": make.now + 2 * SECOND}
            return make.move(path, f"{self.directory}/{argument}", principal=principal, **options)
        if verb == "chmod":
            return make.change(path, principal, mode=int(argument, 8))
        if verb == "open":
            return replace(make.change(path, principal, mode=0o644), readers=Intent.KEEP, save_began=make.now)
        if verb == "rm":
            return make.remove(path, principal=principal, is_save=True)
        return {"upload": make.put, "delete": make.remove}[verb](path, principal=principal)

    async def play(self, script, principal=ALICE):
        """Apply steps, and return whether the document was private whenever it existed."""
        was_private = True
        for verb, *arguments in map(str.split, script.split(";")):
            if verb == "wait":
                self.make.now += int(arguments[0]) * SECOND
            elif verb == "as":
                principal = USERS[arguments[0]]
            else:
                await self.apply(self.step(principal, verb, *arguments))
            if (file := await self.store.get(self.doc)) is not None:
                was_private &= is_private(file.mode)
        return was_private

    async def inheritance(self):
        """Return the document's owner, and whether it has the first file's link and has that file as a version."""
        file, old = await self.existing(self.doc), await self.store.get_by_id(self.old.id)
        is_linked = any(each.inode_id == file.id for each in await self.store.list_links("alice"))
        is_version = (
            old is not None and old.parent_id != file.parent_id and retained_of(old).kind is Kind.OVERWRITTEN
        )
        return file.owner, is_linked, is_version and document_id(old) == document_id(file)

    async def check_store(self):
        assert await self.store.verify() == []
        await check_indexes(self.store)


class SaveContract(SaveSteps):
    async def test_a_save_keeps_the_readers_owner_link_and_versions(self):
        await self.team()
        for script, (mode, saver) in product(SAVES, ((0o600, ALICE), (0o600, ADMIN), (0o755, BOB))):
            await self.document(mode)
            assert await self.play(script, saver) == is_private(mode), script
            assert await self.inheritance() == ("alice", True, True), script
            saved = await self.existing(self.doc)
            assert (saved.mode, charged_user(saved)) == (mode, saver.user), script
        await self.check_store()

    async def test_a_doubtful_successor_inherits_only_privacy(self):
        await self.team()
        for script in NAMESAKES:
            await self.document(0o600)
            assert await self.play(script), script
            assert await self.inheritance() == ("alice", False, False), script

    async def test_other_files_at_a_vacated_name_inherit_nothing(self):
        await self.team()
        for script in STRANGERS:
            await self.document(0o600)
            assert not await self.play(script), script
            assert (await self.inheritance())[1:] == (False, False), script

    async def test_an_upload_after_a_deletion_ends_the_links(self):
        await self.team()
        for script in ("rm doc; put doc", "rm doc; put t; mv t doc"):
            await self.document(0o644)
            await self.play(script, BOB)
            assert await self.inheritance() == ("alice", False, True), script

    async def test_saves_without_a_trash(self):
        await self.team(keep=0)
        for script, is_linked in (("put t; rm doc; mv t doc", False), ("mv doc x; put doc; rm x", True)):
            await self.document(0o644)
            await self.play(script, BOB)
            assert await self.inheritance() == ("alice", is_linked, False), script
        await self.check_store()

    async def test_a_private_successor_gets_no_link_and_keeps_its_owner(self):
        await self.team()
        for script in ("mv t doc", "rm doc; mv t doc", "mv doc x; mv t doc; rm x"):
            await self.document(0o644)
            await self.play(f"put t; chmod t 600; {script}", BOB)
            assert await self.inheritance() == ("bob", False, False), script
            assert is_private((await self.existing(self.doc)).mode)

    async def test_an_editor_opens_its_file_once_it_is_in_place(self):
        await self.team()
        for script in (
            "mv t doc; open doc",
            "rm doc; mv t doc; open doc",
            "mv doc doc~; mv t doc; open doc; rm doc~",
        ):
            await self.document(0o644)
            await self.play(f"put t; put t; chmod t 600; {script}", BOB)
            assert await self.inheritance() == ("alice", True, True), script
        await self.document(0o644)
        await self.play("put t; chmod t 600; mv t doc; wait 60; open doc", BOB)
        assert await self.inheritance() == ("bob", False, False)
        await self.check_store()

    async def test_an_administrator_hands_no_private_file_to_another_user(self):
        await self.team()
        for script, owner in (("rm doc; put t; chmod t 600", ADMIN.user), ("as bob; put t; chmod t 600", "bob")):
            await self.document(0o600)
            await self.play(f"{script}; as admin; mv t doc", ADMIN)
            assert await self.inheritance() == (owner, False, False)

    async def test_a_reused_name_passes_no_link_between_documents(self):
        await self.team()
        for script in (
            "mv doc a.bak; wait 600; put t; mv t a.bak; put t; mv t doc",
            "mv doc a; wait 600; put doc; wait 600; mv a x; rm x; mv doc x; rm x; put a; put doc",
        ):
            await self.document(0o644)
            await self.play(script)
            assert await self.inheritance() == ("alice", False, False), script

    async def test_a_document_with_a_backup_suffix_stays_private(self):
        await self.team()
        await self.document(0o600)
        await self.play("mv doc db.bak; put db.part; rm db.bak; mv db.part db.bak")
        assert is_private((await self.existing(f"{self.directory}/db.bak")).mode)

    async def test_drafts_are_never_more_readable_than_their_document(self):
        await self.team()
        await self.document(0o600)
        await self.play("put t; put t; mv t doc")
        await self.apply(self.make.remove(self.doc, principal=ADMIN, permanent=True))
        for principal, readable in ((ALICE, 2), (BOB, 0)):
            items = [each async for _, each in ItemReader(self.store, principal, self.make.now).scan("/team", True)]
            assert sum(bool(each and each.access.level) for each in items) == readable

    async def test_a_link_to_the_renamed_file_stays_with_it(self):
        await self.team()
        for script in ("put doc; rm x", "rm x; put doc"):
            await self.document(0o644)
            await self.play("mv doc x")
            await self.apply(self.make.issue_link(await self.store.get_by_id(self.old.id), principal=BOB))
            await self.play(script)
            assert await self.inheritance() == ("alice", True, True)
            assert self.old.id in [each.inode_id for each in await self.store.list_links("bob")]

    async def test_a_temporary_name_that_has_created_the_document(self):
        await self.team()
        for name, mode in product(("doc.part", "t"), (600, 644)):
            await self.document(0o644)
            await self.play(f"delete doc; put {name}; mv {name} doc; chmod doc {mode}")
            self.old = await self.existing(self.doc)
            await self.apply(self.make.issue_link(self.old, principal=ALICE))
            assert await self.play(f"put {name}; rm doc; mv {name} doc") == (mode == 600)
            assert await self.inheritance() == ("alice", True, True), (name, mode)

    async def test_earlier_saves_do_not_close_a_document_that_was_shared_since(self):
        await self.team()
        for script in (*SAVES, "mv doc doc~; put doc"):
            await self.document(0o600)
            await self.play(f"{script.replace('put t', 'put t; chmod t 600')}; chmod doc 644; {script}")
            assert (await self.existing(self.doc)).mode == 0o644, script

    async def test_moving_a_file_over_ones_own_does_not_take_it_over(self):
        await self.team()
        for script in ("put mine; mv doc mine", "put mine; chmod mine 600; rm mine; mv doc mine"):
            await self.document(0o644)
            await self.play(script, BOB)
            moved = await self.existing(f"{self.directory}/mine")
            assert (moved.owner, moved.mode) == ("alice", 0o644)
        await self.play("put secret; chmod secret 600", BOB)
        await self.refused(self.step(BOB, "mv", "mine", "secret"), PermissionDenied)

    async def test_replacing_another_users_private_file_inherits_no_link(self):
        await self.team()
        await self.document(0o600)
        await self.play("put t; mv t doc", BOB)
        assert await self.inheritance() == ("bob", False, False)

    async def test_racing_savers_keep_the_link(self):
        other = await self.open_other() if isinstance(self.store, PostgresStore | RedisStore) else self.store
        await self.team()
        for _ in range(5):
            await self.document(0o644)
            await self.play("put a; as bob; put b; mv doc x")
            for first, second in (
                (self.step(BOB, "put", "doc"), self.step(BOB, "rm", "x")),
                (self.step(ALICE, "mv", "a", "doc"), self.step(BOB, "mv", "b", "doc")),
            ):
                await gatherResults([self.store.apply(first), other.apply(second)], consumeErrors=True)
            assert await self.inheritance() == ("alice", True, True)
        await self.check_store()

    async def test_vacancies_are_swept_after_a_day(self):
        await self.team()
        await self.document(0o600)
        await self.play("rm doc")
        for age, left in ((LIFETIME, 1), (LIFETIME + 1, 0)):
            await delete_expired_vacancies(self.store, self.make.now + age, lambda: False)
            assert len(await VACANCIES.read_page(self.store)) == left

    async def test_a_plain_move_over_a_file(self):
        await self.team()
        for mode in (None, 0o644):
            await self.document(0o600)
            await self.play("put t")
            move = replace(self.step(ALICE, "mv", "t", "doc"), save_began=None, attributes=AttributeChanges(mode))
            moved = await self.apply(move)
            assert (moved.inode.mode, moved.links_ended) == (mode or 0o600, 0)
            assert await self.inheritance() == ("alice", True, True)

    async def test_intents(self):
        await self.team()
        for intent in Intent:
            await self.document(0o644)
            options, closes = {"principal": ALICE, "readers": intent}, intent is Intent.PRIVATE
            file, directory, over = await self.apply_all(
                self.make.create(f"{self.doc}1", mode=0o755, **options),
                self.make.make_directory(f"{self.doc}2", **options),
                self.make.put(self.doc, **options),
            )
            assert file.inode.mode == directory.inode.mode == (0o700 if closes else 0o755)
            assert over.was_closed == is_private(over.inode.mode) == closes
        await self.check_store()

    async def test_a_closed_local_mode_counts_outside_homes_and_shares_and_in_public(self):
        make, anyone = self.make, {"anyone": Level.READ}
        await self.team()
        closed = ("/own", "/home/alice", "/home/alice/closed", "/team/public/closed")
        await self.apply_all(
            *(make.make_directory(path, principal=ADMIN) for path in ("/open", "/home", "/team/public")),
            SetAccess(at=make.tick(), principal=ADMIN, path="/open", grants={"user:alice": Level.WRITE}),
            SetAccess(at=make.tick(), principal=ADMIN, path="/team/public", grants=anyone),
            *(make.make_directory(path, mode=0o700) for path in closed),
        )
        counts = {"", "/open", "/own", "/team/public"}
        for directory in {*counts, *closed, "/team"}:
            options = {"readers": Intent.LOCAL}
            await self.apply(make.put(f"{directory}/old"))
            written = await self.apply_all(
                make.put(f"{directory}/file", **options),
                make.make_directory(f"{directory}/directory", **options),
                make.put(f"{directory}/old", **options),
            )
            expected = [directory in counts, directory in counts, False]
            assert [is_private(each.inode.mode) for each in written] == expected, directory

    async def test_a_refused_private_write_changes_nothing(self):
        await self.team()
        await self.document(0o644)
        make, stale = self.make, Preconditions(if_match=('"other"',))
        await self.refused(make.put(self.doc, principal=BOB, readers=Intent.PRIVATE), PermissionDenied)
        await self.refused(make.put(self.doc, readers=Intent.PRIVATE, preconditions=stale), PreconditionFailed)
        await self.refused(make.make_directory(self.directory, readers=Intent.PRIVATE), FileAlreadyExists)
        assert await self.existing(self.doc) == self.old

    async def test_a_copied_mode(self):
        def chmod(principal, mode):
            return replace(self.make.change(self.doc, principal, mode=mode), readers=Intent.LOCAL)

        await self.team()
        await self.document(0o600)
        assert (await self.apply(chmod(ALICE, 0o755))).inode.mode == 0o751
        await self.document(0o644)
        assert (await self.apply(chmod(BOB, 0o700))).inode.mode == 0o704
        await self.refused(chmod(USERS["append"], 0o644), PermissionDenied)
        await self.refused(self.make.change(self.doc, BOB, mode=0o600), PermissionDenied)

    async def test_moving_other_users_entries_out_needs_manage(self):
        make = self.make
        await self.team()
        await self.team(path="/other")
        inside = {name: f"/team/{name}" for name in ("private", "brief", "unversioned", "managed", "plain")}
        await self.apply_all(*(make.make_directory(path, principal=BOB) for path in inside.values()))
        await self.apply_all(
            make.change(inside["private"], BOB, mode=0o700),
            set_history(make, inside["brief"], keep=1),
            set_history(make, inside["unversioned"], overwrites=False),
            SetAccess(at=make.tick(), principal=ADMIN, path=inside["managed"], grants={"user:bob": Level.MANAGE}),
            make.create("/team/photos/his", principal=BOB),
        )
        await self.apply(make.create("/team/photos/hers", principal=ALICE))  # afterwards, so Bob owns the directory
        plain = inside.pop("plain")
        for source, directory in product(("/team/photos", "/team/photos/hers"), ("/other", *inside.values())):
            refusal = await self.refused(make.move(source, f"{directory}/x", principal=BOB), PermissionDenied)
            assert refusal.details == {"needs": "manage"}
            assert refusal.message.startswith("something in") == (source == "/team/photos")
        await self.apply_all(
            make.move("/team/photos/his", "/other/his", principal=BOB),
            make.move("/team/photos", f"{plain}/photos", principal=BOB),
            SetAccess(at=make.tick(), principal=ADMIN, path=plain, grants={"user:bob": Level.MANAGE}),
            make.move(f"{plain}/photos", "/other/photos", principal=BOB),
        )

    async def test_another_users_file_inherits_no_mode(self):
        await self.team()
        for mode, script in ((0o755, "mv t doc"), (0o600, "mv doc doc~; mv t doc")):
            await self.document(mode)
            await self.play(f"as bob; put t; as alice; {script}")
            moved = await self.existing(self.doc)
            assert (moved.owner, moved.mode) == ("bob", 0o644), script

    async def test_closing_the_backup_does_not_take_over_a_colleagues_new_file(self):
        await self.team()
        await self.document(0o644)
        await self.play("mv doc doc~; as alice; chmod doc~ 600; as bob; put doc", BOB)
        assert await self.inheritance() == ("bob", False, False)

    async def test_a_key_for_the_old_file_alone_completes_no_save(self):
        await self.team()
        await self.document(0o644)
        await self.play("mv doc x; put doc", BOB)
        await self.play("rm x", replace(BOB, scope=f"{self.directory}/x"))
        assert await self.inheritance() == ("bob", False, False)
