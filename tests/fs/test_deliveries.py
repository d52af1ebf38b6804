"""An ``append`` key can finish its own upload, and gains nothing else by that."""

from msgspec.structs import replace

from callfs.errors import FileAlreadyExists, PermissionDenied
from callfs.fs import deliveries
from callfs.fs.deliveries import DELIVERIES, DIRECTORY_SECONDS, FILE_SECONDS, delete_expired_deliveries
from callfs.fs.drive_session import DriveSession
from callfs.fs.handles.table import OpenMode
from callfs.fs.types import MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.model import Level
from tests.support.engine import ADMIN, ALICE, BOB, as_write
from tests.support.handles import EDIT, LARGE, NEW, HandlesCase


class TestLimitedByKey(HandlesCase):
    key = BOB.with_key("key", Level.APPEND, "/box")

    async def setUp(self):
        await super().setUp()
        self.admin = self.filesystem.session(ADMIN)
        await self.session.create_directory("/box")
        await self.filesystem.grants.change(ADMIN, "/box", {"user:bob": Level.APPEND})
        self.patch(self.filesystem.context.users, "current", self.unchanged)
        self.table = self.begin(self.key)

    async def unchanged(self, principal):
        return principal

    async def send(self, path, content=b"content", table=None):
        table = table or self.table
        handle = await table.open(path, NEW)
        await handle.write(0, content)
        await table.close(handle)

    async def denied(self, *operations):
        for operation in operations:
            await self.refused(PermissionDenied, operation)

    async def has_no_power(self, path, table=None):
        table = table or self.table
        await self.denied(
            table.open(path, NEW),
            table.set_attributes(path, None, 5),
            table.set_attributes(path, 0o755, None),
            table.rename(path, "/box/free", False),
            table.remove_file(path),
        )

    async def test_a_temporary_name_then_attributes_then_a_rename(self):
        await self.send("/box/a.uploading", LARGE)
        await self.table.set_attributes("/box/a.uploading", 0o755, None)
        await self.table.rename("/box/a.uploading", "/box/a", True)
        await self.table.set_attributes("/box/a", None, 5)
        stored = await self.admin.stat("/box/a")
        assert (stored.mode, stored.mtime, await self.content("/box/a")) == (0o755, 5, LARGE)

    async def test_an_empty_file_is_filled_once(self):
        await self.send("/box/a", b"")
        await self.send("/box/a", LARGE)
        await self.denied(self.table.open("/box/a", NEW))
        assert await self.content("/box/a") == LARGE

    async def test_a_handle_keeps_writing_after_a_sync_and_a_rename(self):
        handle = await self.table.open("/box/a.tmp", NEW)
        await handle.write(0, b"one")
        await handle.file.publish()
        await self.advance(FILE_SECONDS)
        await handle.write(3, b"two")
        await self.table.set_attributes(handle, 0o755, None)
        await self.table.rename("/box/a.tmp", "/box/a", False)
        await handle.write(6, b"three")
        await self.table.close(handle)
        assert await self.content("/box/a") == b"onetwothree"

    async def test_an_open_handle_cannot_change_what_it_has_published(self):
        handle = await self.table.open("/box/a.tmp", NEW)
        await handle.write(0, b"backup")
        await self.table.rename("/box/a.tmp", "/box/a", False)
        await self.denied(handle.resize(5), handle.write(5, b"!"), self.table.close(handle))
        assert await self.content("/box/a") == b"backup"

    async def test_a_hidden_file_is_not_temporary(self):
        for name in (".env", ".a.Xy12Zq"):
            await self.send(f"/box/{name}")
        await self.denied(self.table.remove_file("/box/.env"))
        await self.table.remove_file("/box/.a.Xy12Zq")

    async def test_filling_a_file_does_not_make_a_session_its_creator(self):
        await self.send("/box/a", b"")
        await self.send("/box/a", table=(other := self.begin(self.key)))
        await self.denied(other.rename("/box/a", "/box/b", False))

    async def test_a_lock_reserves_an_empty_file_for_a_day_at_most(self):
        drive = DriveSession(self.filesystem.context, self.key)
        await drive.save("/box/a", *as_write(b""))
        tokens = ((await drive.lock("/box/a", 3600)).lock.token,)
        for _ in range(28):
            await self.advance(3000)
            await drive.refresh_lock("/box/a", tokens, 3600)
        await self.advance(3000)
        await self.denied(drive.refresh_lock("/box/a", tokens, 3600), drive.save("/box/a", *as_write(b"late")))

    async def test_closed_content_is_final_even_if_a_reader_keeps_the_file_open(self):
        handle = await self.table.open("/box/a", NEW)
        await handle.write(0, b"content")
        await self.table.open("/box/a", OpenMode.READ)
        await self.table.close(handle)
        await self.denied(*(self.table.open("/box/a", mode) for mode in (NEW, EDIT, EDIT | OpenMode.APPEND)))
        await self.denied(self.table.truncate("/box/a", 0), self.table.remove_file("/box/a"))

    async def test_a_rename_replaces_nothing_and_the_temporary_file_can_be_removed(self):
        for path in ("/box/a", "/box/a.filepart"):
            await self.send(path, path.encode())
        await self.refused(FileAlreadyExists, self.table.rename("/box/a.filepart", "/box/a", False))
        await self.denied(*(self.table.rename("/box/a.filepart", path, True) for path in ("/box/a", "/outside")))
        await self.table.remove_file("/box/a.filepart")
        assert (await self.content("/box/a"), await self.store.get("/box/a.filepart")) == (b"/box/a", None)

    async def test_a_renamed_file_stays_in_place(self):
        handle = await self.table.open("/box/a", NEW)
        await self.table.rename("/box/a", "/box/a.tmp", False)
        await handle.write(0, b"content")
        await self.table.close(handle)
        await self.table.set_attributes("/box/a.tmp", None, 5)
        await self.denied(self.table.remove_file("/box/a.tmp"), self.table.rename("/box/a.tmp", "/box/b", False))

    async def test_another_connection_of_the_key_finishes_the_upload(self):
        other = self.begin(self.key)
        for name in ("a.partial", "b.partial", "final"):
            await self.send(f"/box/{name}")
            await other.set_attributes(f"/box/{name}", None, 5)
        await other.rename("/box/a.partial", "/box/a", True)
        await self.table.set_attributes("/box/a", None, 6)
        await other.remove_file("/box/b.partial")
        await self.denied(
            other.rename("/box/final", "/box/b", False), other.set_attributes("/box/final", 0o600, None)
        )
        assert [each.path for each in (await self.admin.list_page("/box")).entries] == ["/box/a", "/box/final"]

    async def test_other_files_keys_and_users(self):
        await self.send("/box/own.tmp", b"")
        for writer in (ALICE, BOB):
            await self.filesystem.session(writer).write(f"/box/{writer.user}.tmp", *as_write(b""))
            await self.has_no_power(f"/box/{writer.user}.tmp")
        for other in (replace(self.key, key_id="other"), ALICE.with_key("key", Level.APPEND)):
            await self.has_no_power("/box/own.tmp", self.begin(other))

    async def test_a_delivery_ends_with_its_session(self):
        await self.send("/box/a.tmp", b"")
        await self.table.set_attributes("/box/a.tmp", None, 1)
        await self.table.create_directory("/box/d")
        await self.handles.end(self.table)
        await self.has_no_power("/box/a.tmp", self.begin(self.key))
        assert not await DELIVERIES.read_page(self.store)

    async def test_a_delivery_expires(self):
        await self.send("/box/a.tmp", b"")
        await self.table.create_directory("/box/d")
        await self.advance(FILE_SECONDS - 1)
        await self.table.set_attributes("/box/a.tmp", None, 1)
        await self.advance(2)
        for table in (self.table, self.begin(self.key)):
            await self.has_no_power("/box/a.tmp", table)
        await delete_expired_deliveries(self.store, self.now())
        assert len(await DELIVERIES.read_page(self.store)) == 1
        await self.table.set_attributes("/box/d", None, 1)
        await self.advance(DIRECTORY_SECONDS)
        await self.denied(self.table.set_attributes("/box/d", None, 2))

    async def test_a_session_has_a_limited_number_of_deliveries(self):
        self.patch(deliveries, "MAX_DELIVERIES", 2)
        for name in "abc":
            await self.send(f"/box/{name}.tmp", b"")
        await self.has_no_power("/box/a.tmp")
        await self.table.remove_file("/box/b.tmp")

    async def test_a_change_by_somebody_else_ends_a_delivery(self):
        async def move_and_return(path):
            await self.admin.move(MoveRequest(source=path, destination="/away"))
            await self.admin.move(MoveRequest(source="/away", destination=path))

        changes = (
            lambda path: self.admin.write(path, *as_write(b"")),
            lambda path: self.admin.set_attributes(path, AttributeChanges(content_type="text/csv")),
            move_and_return,
        )
        for number, change in enumerate(changes):
            path = f"/box/{number}.tmp"
            handle = await self.table.open(path, NEW)
            await handle.file.publish()
            await handle.write(0, b"late")
            await self.advance(1)
            await change(path)
            await self.denied(self.table.close(handle))
            await self.has_no_power(path)
            assert await self.content(path) == b""

    async def test_two_connections_cannot_both_fill_a_file(self):
        await self.send("/box/a", b"")
        late = await self.table.open("/box/a", OpenMode.WRITE)
        await self.send("/box/a", b"first", self.begin(self.key))
        await self.table.set_attributes("/box/a", None, 5)
        await self.denied(self.overwrite(late))
        assert await self.content("/box/a") == b"first"

    async def overwrite(self, handle):
        await handle.resize(0)
        await self.table.close(handle)

    async def test_a_delivery_needs_the_permission_to_create(self):
        await self.send("/box/a.tmp", b"")
        self.table.state.principal = replace(self.key, level=Level.READ)
        await self.has_no_power("/box/a.tmp")

    async def test_a_new_directory_gets_attributes_but_keeps_its_name_and_readers(self):
        await self.table.create_directory("/box/d.tmp")
        await self.denied(self.table.remove_directory("/box/d.tmp"))
        await self.send("/box/d.tmp/a")
        await self.table.set_attributes("/box/d.tmp", 0o775, 5)
        await self.denied(
            self.table.set_attributes("/box/d.tmp", 0o700, None),
            self.table.rename("/box/d.tmp", "/box/e", False),
            self.table.set_attributes("/box", None, 5),
        )
        stored = await self.admin.stat("/box/d.tmp")
        assert (stored.mode, stored.mtime) == (0o775, 5)

    async def test_a_writer_needs_no_records(self):
        writer = self.begin(ALICE)
        await writer.create_directory("/box/d")
        await self.send("/box/d/a", table=writer)
        assert not await DELIVERIES.read_page(self.store)


class TestLimitedByGrant(TestLimitedByKey):
    key = replace(BOB, is_restricted=True, key_id="key")
