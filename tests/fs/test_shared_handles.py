"""Exclusive opens and unchanged handles, while another session works on the same names."""

from callfs.errors import (
    AuthenticationFailed,
    Conflict,
    FileAlreadyExists,
    InsufficientStorage,
    MetadataUnavailable,
    PermissionDenied,
)
from callfs.fs.handles import staged
from callfs.fs.handles.file import File
from callfs.fs.handles.reservations import LIFETIME_SECONDS, RENEWAL_SECONDS
from callfs.fs.handles.table import OpenMode
from callfs.fs.read import open_by_id
from callfs.fs.types import MoveRequest
from callfs.jobs.maintenance.short_lived import delete_short_lived
from callfs.metadata.commands import AttributeChanges, WriteRecords
from callfs.metadata.short_lived import RESERVED_NAMES
from callfs.model import Level
from tests.support.engine import ALICE, outcome, started
from tests.support.handles import APPEND, EDIT, NEW, HandlesCase

EXCLUSIVE = NEW | OpenMode.EXCLUSIVE


class TestExclusiveOpens(HandlesCase):
    def rival(self, path="/lock"):
        return self.begin(ALICE).open(path, EXCLUSIVE)

    async def reserved(self):
        return len(await RESERVED_NAMES.read_page(self.store))

    async def test_one_of_concurrent_opens_succeeds(self):
        self.store.steps.hold("WriteRecords")
        opening = [started(outcome(self.rival())) for _ in range(3)]
        await self.idle()
        self.store.steps.release("WriteRecords")
        assert sorted([type(await each).__name__ for each in opening]) == ["FileAlreadyExists"] * 2 + ["Handle"]
        assert (await self.store.get("/lock"), await self.reserved()) == (None, 1)

    async def test_existence_is_checked_after_reserving(self):
        self.store.steps.hold("WriteRecords")
        opening = started(self.rival())
        await self.idle()
        await self.put("/lock")
        self.store.steps.release("WriteRecords")
        await self.refused(FileAlreadyExists, opening)
        assert not await self.reserved()

    async def test_a_name_stays_reserved_while_time_passes_and_its_directory_moves(self):
        await self.table.create_directory("/a")
        handle = await self.sending("/a/lock", b"mine", EXCLUSIVE)
        for _ in range(5):
            await self.advance(RENEWAL_SECONDS)
        await self.session.move(MoveRequest(source="/a", destination="/b"))
        await self.refused(FileAlreadyExists, self.rival("/b/lock"))
        await self.table.close(handle)
        assert await self.content("/b/lock") == b"mine"

    async def test_every_end_frees_the_name(self):
        async def fail(handle):
            self.store.steps.fail("CreateFile", InsufficientStorage("full"))
            await self.refused(InsufficientStorage, handle.file.publish())

        await self.put("/other")
        ends = (
            self.table.close,
            fail,
            lambda handle: self.table.remove_file(handle.file.path),
            lambda handle: self.table.rename(handle.file.path, "/renamed", False),
            lambda handle: self.table.rename("/other", handle.file.path, True),
            lambda _: self.reconnect(),
        )
        for number, end in enumerate(ends):
            handle = await self.sending(f"/{number}", b"x", EXCLUSIVE)
            assert await self.reserved()
            await end(handle)
            assert not await self.reserved()

    async def test_a_reader_reserves_nothing(self):
        await self.refused(PermissionDenied, self.begin(ALICE.with_key(None, Level.READ)).open("/lock", EXCLUSIVE))
        assert not await self.reserved()

    async def test_a_holder_that_cannot_renew_loses_the_name(self):
        handle = await self.sending("/lock", b"late", EXCLUSIVE)
        self.store.steps.fail("WriteRecords", MetadataUnavailable("down"))
        await self.advance(LIFETIME_SECONDS - 1)
        await self.refused(FileAlreadyExists, self.rival())
        await self.advance(1)
        await self.rival()
        await self.refused(Conflict, self.table.close(handle))
        assert (await self.trash(), await self.reserved()) == ([("/lock.unfinished", b"late")], 1)

    async def test_a_record_that_the_store_has_lost_is_taken_again(self):
        handle = await self.sending("/lock", b"mine", EXCLUSIVE)
        (stored,) = await RESERVED_NAMES.read_page(self.store)
        await self.store.apply(WriteRecords(at=self.now(), lock=stored.key, writes=(stored.delete(),)))
        await self.advance(RENEWAL_SECONDS)
        await self.refused(FileAlreadyExists, self.rival())
        await self.table.close(handle)
        assert await self.content("/lock") == b"mine"

    async def test_names_do_not_wait_for_the_trash(self):
        for path in ("/a", "/b"):
            await self.sending(path, b"x", EXCLUSIVE)
        self.store.steps.hold("KeepUnfinished")
        ending = started(self.reconnect())
        await self.idle()
        assert not await self.reserved()
        self.store.steps.release("KeepUnfinished")
        await ending

    async def test_the_janitor_deletes_only_old_records(self):
        await self.rival()
        for hours, count in ((0, 1), (2, 0)):
            await delete_short_lived(self.store, self.now() + hours * 3600 * 10**6, lambda: False)
            assert await self.reserved() == count

    async def test_a_revoked_key_neither_holds_a_name_nor_publishes(self):
        keys = self.filesystem.accounts.keys
        key = await keys.create("alice")
        self.table = self.begin(ALICE.with_key(key.id))
        await self.table.open("/lock", EXCLUSIVE)
        handle = await self.sending("/file", b"x")
        await self.refused(FileAlreadyExists, self.rival())
        revoking = started(keys.revoke(key.id))
        await self.advance(2)
        await revoking
        await self.rival()
        await self.refused(AuthenticationFailed, self.table.close(handle))
        assert await self.store.get("/file") is None


class TestUnchangedHandles(HandlesCase):
    async def test_only_a_download_stays_on_replaced_content(self):
        await self.put("/file", b"old")
        editor, download = [await self.table.open("/file", mode) for mode in (EDIT, OpenMode.READ)]
        await self.put("/file", b"new")
        await self.refused(Conflict, editor.read(0, 9))
        await self.refused(Conflict, editor.stat())
        await self.refused(Conflict, editor.resize(0))
        assert await download.read(0, 9) == b"old"
        assert await (await self.table.open("/file", EDIT)).read(0, 9) == b"new"
        await self.table.close(editor)
        assert await self.content("/file") == b"new"

    async def test_other_changes_and_outages_leave_a_handle_usable(self):
        handle = await self.sending("/file", b"own")
        for change in (
            handle.file.publish,
            lambda: self.session.set_attributes("/file", AttributeChanges(mtime=5)),
            lambda: self.session.move(MoveRequest(source="/file", destination="/moved")),
            lambda: self.session.remove("/moved"),
        ):
            await change()
            assert await handle.read(0, 9) == b"own"
        self.store.steps.fail("get_by_id", MetadataUnavailable("down"))
        assert await handle.read(0, 9) == b"own"


class TestChangesDuringAnOpen(HandlesCase):
    async def race(self, *changes):
        """Make one change each time between the lookup of a file and the opening of its content."""
        pending = list(changes)

        async def open_late(*arguments):
            if pending:
                await pending.pop(0)()
            return await open_by_id(*arguments)

        await self.put("/file", b"old")
        self.patch(staged, "open_by_id", open_late)

    async def test_an_append_follows_the_change(self):
        await self.put("/saved", b"saved,")
        save = MoveRequest(source="/saved", destination="/file", overwrite=True)
        for change, expected in (
            (lambda: self.put("/file", b"written,"), b"written,mine"),
            (lambda: self.session.move(save), b"saved,mine"),
            (lambda: self.session.remove("/file"), b"mine"),
        ):
            await self.race(change)
            await self.send("/file", b"mine", APPEND)
            assert await self.content("/file") == expected
        await self.all_released()

    async def test_an_append_follows_a_creation(self):
        async def check_late(file):
            patch.restore()
            await self.put("/file", b"created,")
            await file.check_may_open()

        patch = self.patch(File, "check_may_open", check_late)
        await self.send("/file", b"mine", APPEND)
        assert await self.content("/file") == b"created,mine"

    async def test_constant_changes_fail_the_open_and_not_a_write(self):
        await self.race(*[lambda: self.put("/file", b"theirs")] * 100)
        await self.refused(Conflict, self.table.open("/file", APPEND))
        await self.all_released()
