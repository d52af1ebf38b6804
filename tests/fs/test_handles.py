"""Open files: their content against a model, and their publication."""

import random

import pytest
from twisted.internet.defer import CancelledError, succeed

from callfs.errors import (
    BadRequest,
    Conflict,
    ContentLost,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    InsufficientStorage,
    MetadataUnavailable,
    NotADirectory,
    NotAFile,
    PayloadTooLarge,
    PermissionDenied,
    PreconditionFailed,
    RateLimited,
    ResourceLocked,
)
from callfs.fs.handles import table
from callfs.fs.handles.file import MAX_STREAMS
from callfs.fs.handles.staged import BLOCK_BYTES, MEMORY_BYTES
from callfs.fs.handles.table import OpenMode
from callfs.fs.handles.write import IDLE_SECONDS
from callfs.fs.types import MoveRequest
from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges
from callfs.model import Level
from callfs.runtime.requesters import Client
from tests import tiers
from tests.support.engine import ADMIN, ALICE, BOB, SteppedBackend, SteppedReader, started
from tests.support.handles import EDIT, LARGE, MAX_SIZE, NEW, HandlesCase


def damaging(read):
    """Return a read method for content whose first byte is wrong."""
    return lambda reader, offset, length: read(reader, offset, length).addCallback(
        lambda data: data if offset else bytes([data[0] ^ 1]) + data[1:]
    )


class TestHandles(HandlesCase):
    async def test_random_operations_match_a_byte_array(self):
        for seed in range(tiers.sized(40, 1000)):
            await self.check_random_operations(random.Random(seed), f"/file-{seed}")
        await self.all_released()

    async def check_random_operations(self, chance, path):
        def length():
            return chance.choice(
                (1, 1000, BLOCK_BYTES - 1, BLOCK_BYTES, MEMORY_BYTES + 5, chance.randrange(300_000))
            )

        published = chance.randbytes(chance.choice((0, 10, len(LARGE))))
        await self.put(path, published)
        mode = chance.choice((EDIT, NEW))
        handle, model, position = await self.table.open(path, mode), bytearray(b"" if mode is NEW else published), 0
        for step in range(chance.randrange(1, 20)):
            action = chance.choice(
                ("next",) * (30 if step < 4 else 3) + ("write", "read", "resize", "sync", "idle")
            )
            anywhere = chance.choice((0, len(model), chance.randrange(len(model) + BLOCK_BYTES)))
            if action in ("next", "write"):
                offset, data = position if action == "next" else anywhere, chance.randbytes(length() or 1)
                await handle.write(offset, data)
                model.extend(bytes(max(0, offset - len(model))))
                position = offset + len(data)
                model[offset:position] = data
            elif action == "read":
                count = length()
                assert await handle.read(anywhere, count) == model[anywhere : anywhere + count]
            elif action == "resize":
                await handle.resize(anywhere)
                model = model[:anywhere].ljust(anywhere, b"\0")
            elif action == "sync":
                await handle.file.publish()
                published = bytes(model)
            else:
                self.clock.pump([IDLE_SECONDS] * 2)
            assert (await self.table.stat(path)).size == len(model)
            assert await self.content(path) == published
        await self.table.close(handle)
        assert await self.content(path) == model

    async def test_sequential_writes_stream(self):
        """This includes scp, which overwrites a file in place and then truncates it."""
        await self.table.close(await self.streaming("/file"))
        handle = await self.table.open("/file", EDIT)
        await handle.write(0, LARGE[:0:-1])
        await handle.resize(len(LARGE) - 1)
        assert len(self.backend.stages) == 1
        assert not self.scratch_files()
        await self.table.close(handle)
        assert await self.content("/file") == LARGE[:0:-1]

    async def test_an_idle_stream_releases_its_upload(self):
        handle = await self.streaming("/file")
        self.clock.advance(IDLE_SECONDS)
        assert len(self.backend.stages) == 1
        self.clock.advance(IDLE_SECONDS)
        await handle.write(len(LARGE), b"end")
        assert (self.backend.stages, await self.blob_ids()) == (set(), [])
        await self.table.close(handle)
        assert await self.content("/file") == LARGE + b"end"

    async def test_further_files_are_staged(self):
        handles = [await self.streaming(f"/{number}") for number in range(MAX_STREAMS + 2)]
        assert (len(self.backend.stages), len(self.scratch_files())) == (MAX_STREAMS, 2)
        for number, handle in enumerate(handles):
            await self.table.close(handle)
            assert await self.content(f"/{number}") == LARGE

    async def test_uploads_do_not_wait_for_memory(self):
        memory = self.filesystem.context.memory
        with await memory.reserve(Client("user", "another"), "upload", memory.limit_bytes):
            handle = await self.streaming("/file")
            assert (len(self.backend.stages), len(self.scratch_files())) == (0, 1)
            await self.table.close(handle)
        assert await self.content("/file") == LARGE

    async def test_the_end_of_a_session_publishes_nothing(self):
        await self.put("/old", b"old")
        await self.streaming("/old")
        await (await self.streaming("/staged")).write(0, b"x")
        await self.all_released()
        assert [entry.path for entry in (await self.session.list_page("/")).entries] == ["/old"]
        assert await self.content("/old") == b"old"
        assert [type(error) for _, error in self.results] == [CancelledError] * 2

    async def test_a_failed_write_prevents_publication(self):
        await self.put("/file", b"old")
        handle = await self.table.open("/file", NEW)
        await handle.write(0, b"start")
        await self.refused(PayloadTooLarge, handle.write(MAX_SIZE, b"x"))
        await self.refused(PayloadTooLarge, handle.write(5, b"more"))
        await self.refused(PayloadTooLarge, self.table.close(handle))
        assert await self.content("/file") == b"old"
        assert len(self.results) == 1

    async def test_a_failed_stream_is_reported(self):
        for step in ("stage", "write", "commit"):
            self.backend.steps.fail(step, InsufficientStorage("full"))
            handle = await self.table.open("/file", NEW)
            with pytest.raises(InsufficientStorage):  # noqa: PT012
                await handle.write(0, LARGE)
                await handle.file.publish()
            await self.refused(InsufficientStorage, self.table.close(handle))
            await self.refused(FileNotFound, self.session.stat("/file"))
        await self.all_released()

    async def test_a_full_disk_is_reported_before_the_close(self):
        handle = await self.table.open("/staged", NEW)
        self.space.min_free_bytes = 2**60
        await self.refused(InsufficientStorage, handle.write(1, LARGE))
        await self.refused(InsufficientStorage, self.table.open("/small", NEW))

    async def test_damage_to_the_staged_copy_is_detected(self):
        handle = await self.table.open("/file", NEW)
        await handle.write(1, LARGE)
        assert LARGE[:64] not in self.damage_scratch_file()
        with pytest.raises(Exception, match="staged copy of the file was damaged"):
            await self.table.close(handle)
        await self.refused(FileNotFound, self.session.stat("/file"))

    async def test_a_concurrent_change_keeps_both_versions(self):
        for name, data in (("small", b"x"), ("streamed", LARGE[:-1])):
            await self.put(f"/{name}.txt", LARGE[::-1], mode=0o600)
            handle = await self.table.open(f"/{name}.txt", EDIT)
            await handle.write(0, data)
            await self.put(f"/{name}.txt", b"theirs")
            error = await self.refused(Conflict, self.table.close(handle))
            assert f"saved as /{name} (2).txt" in error.message
            assert await self.content(f"/{name}.txt") == b"theirs"
            assert await self.content(f"/{name} (2).txt") == data + LARGE[::-1][len(data) :]
            assert (await self.session.stat(f"/{name} (2).txt")).mode == 0o600

    async def test_a_new_private_file_does_not_replace_a_newer_readable_one(self):
        handle = await self.streaming("/file")
        await self.table.set_attributes(handle, 0o600, None)
        await self.put("/file", b"theirs")
        await self.refused(Conflict, self.table.close(handle))
        assert (await self.content("/file"), await self.content("/file (2)")) == (b"theirs", LARGE)
        assert (await self.session.stat("/file (2)")).mode == 0o600

    async def test_exclusive_creation(self):
        exclusive = NEW | OpenMode.EXCLUSIVE
        handle = await self.table.open("/lock", exclusive)
        await self.refused(FileAlreadyExists, self.table.open("/lock", exclusive))
        await self.put("/lock", b"theirs")
        await self.refused(FileAlreadyExists, self.table.close(handle))
        await self.refused(FileAlreadyExists, self.table.open("/lock", exclusive))
        assert await self.content("/lock") == b"theirs"

    async def test_locks(self):
        await self.put("/file", b"old")
        handle = await self.table.open("/file", NEW)
        await handle.write(0, b"new")
        await self.session.lock("/file", 60)
        await self.refused(Conflict, self.table.close(handle))
        await self.refused(ResourceLocked, self.table.open("/file", NEW))
        assert (await self.content("/file"), await self.content("/file (2)")) == (b"old", b"new")

    async def test_an_edit_keeps_tags_but_not_checksums(self):
        tags = user_attributes.to_headers({"state": "draft"}, {"by": "me"})
        await self.put("/file", b"old", headers=tags, content_type="text/x-a", stores_checksums=True)
        handle = await self.table.open("/file", OpenMode.WRITE | OpenMode.APPEND)
        await handle.write(0, b"er")
        await self.table.close(handle)
        inode = await self.session.stat("/file")
        assert (await self.content("/file"), inode.content_type) == (b"older", "text/x-a")
        assert {name: value for name, value in inode.headers.items() if name != ":stored"} == tags

    async def test_opening_without_a_change_writes_nothing(self):
        before = (await self.put("/file")).inode
        await self.table.close(await self.table.open("/file", EDIT | OpenMode.CREATE))
        assert await self.session.stat("/file") == before

    async def test_a_reader_keeps_its_version_but_follows_its_own_session(self):
        await self.put("/file", LARGE)
        first = await self.table.open("/file", OpenMode.READ)
        await self.put("/file", b"second")
        second = await self.table.open("/file", OpenMode.READ)
        await self.table.truncate("/file", 3)
        assert (await first.read(5, 5), await second.read(0, 9)) == (LARGE[5:10], b"sec")

    async def test_a_published_file_is_not_mixed_with_a_later_one(self):
        handle = await self.streaming("/file")
        await handle.file.publish()
        await self.put("/file", LARGE[::-1])
        await handle.write(0, b"x")
        await self.refused(Conflict, self.table.close(handle))
        assert await self.content("/file (2)") == b"x" + LARGE[1:]

    async def test_handles_allow_only_their_mode(self):
        await self.put("/file")
        reader = await self.table.open("/file", OpenMode.READ)
        await self.refused(PermissionDenied, reader.write(0, b"x"))
        await self.refused(PermissionDenied, reader.resize(0))
        await self.refused(PermissionDenied, (await self.table.open("/file", OpenMode.WRITE)).read(0, 1))
        await self.refused(BadRequest, self.table.open("/file", OpenMode.READ | OpenMode.TRUNCATE))
        other = self.begin(BOB)
        await other.open("/file", OpenMode.READ)
        await self.refused(PermissionDenied, other.open("/file", EDIT))

    async def test_only_its_session_sees_an_open_file(self):
        await self.table.create_directory("/d")
        await self.put("/d/old", b"old")
        for name in ("new", "old"):
            await (await self.table.open(f"/d/{name}", NEW)).write(0, b"12345")

        async def listed(table):
            return sorted(
                (entry.path, entry.size) for page in [p async for p in table.list("/d", 1)] for entry in page
            )

        assert await listed(self.table) == [("/d/new", 5), ("/d/old", 5)]
        assert await listed(self.begin(ALICE.with_key("other"))) == [("/d/old", 3)]
        await self.table.remove_file("/d/old")
        await self.refused(DirectoryNotEmpty, self.table.remove_directory("/d"))

    async def test_an_open_file_follows_renames(self):
        await self.table.create_directory("/a")
        inner, renamed = await self.streaming("/a/inner"), await self.streaming("/a/temporary")
        await self.table.rename("/a/temporary", "/final", overwrite=False)
        assert await self.content("/final") == LARGE
        await self.table.rename("/a", "/b", overwrite=False)
        for handle, path in ((inner, "/b/inner"), (renamed, "/final")):
            await handle.write(len(LARGE), b"end")
            await self.table.close(handle)
            assert await self.content(path) == LARGE + b"end"
        await self.refused(FileNotFound, self.session.stat("/a"))

    async def test_a_removed_or_replaced_file_does_not_return(self):
        await self.put("/source", b"source")
        removed, replaced = await self.streaming("/removed"), await self.streaming("/replaced")
        await self.table.remove_file("/removed")
        await self.refused(FileAlreadyExists, self.table.rename("/source", "/replaced", overwrite=False))
        await self.table.rename("/source", "/replaced", overwrite=True)
        for handle in (removed, replaced):
            assert await handle.read(0, 10) == LARGE[:10]
            await self.table.close(handle)
        await self.refused(FileNotFound, self.table.stat("/removed"))
        assert await self.content("/replaced") == b"source"
        await self.all_released()

    async def test_parents_are_never_created(self):
        await self.put("/d/file")
        await self.refused(FileNotFound, self.table.open("/missing/file", NEW))
        await self.refused(FileNotFound, self.table.create_directory("/missing/d"))
        await self.refused(FileNotFound, self.table.rename("/d/file", "/missing/file", overwrite=True))
        handle = await self.table.open("/d/new", NEW)
        await self.session.remove("/d", recursive=True)
        await self.refused(Conflict, self.table.close(handle))
        await self.refused(FileNotFound, self.session.stat("/d"))

    async def test_an_open_file_follows_its_directory_as_far_as_its_user_can_see(self):
        await self.table.create_directory("/d")
        await self.filesystem.session(BOB).create_directory("/hidden", mode=0o700)
        first, second = await self.streaming("/d/first"), await self.streaming("/d/second")
        await self.session.move(MoveRequest(source="/d", destination="/moved"))
        await self.table.close(first)
        assert await self.content("/moved/first") == LARGE
        await self.filesystem.session(ADMIN).move(MoveRequest(source="/moved", destination="/hidden/name"))
        assert "hidden" not in (await self.refused(Conflict, self.table.close(second))).message

    async def test_publishing_waits_for_the_store(self):
        for data in (b"small", LARGE):
            handle = await self.table.open("/file", NEW)
            await handle.write(0, data)
            self.store.steps.fail("PutFile", MetadataUnavailable("no leader"))
            failed, closing = self.store.steps.arrival("PutFile"), started(self.table.close(handle))
            await failed
            await self.advance(1)
            await closing
            assert await self.content("/file") == data
        await self.all_released()

    async def test_closing_an_unused_handle_publishes_nothing(self):
        await self.put("/file", b"old")
        writer = await self.streaming("/file")
        await self.table.close(await self.table.open("/file", EDIT))
        assert await self.content("/file") == b"old"
        await self.refused(PayloadTooLarge, writer.resize(MAX_SIZE + 1))
        await self.table.close(writer)
        assert await self.content("/file") == LARGE

    async def test_a_lost_permission_refuses_the_first_write_after_a_sync(self):
        handle = await self.table.open("/file", NEW)
        await handle.file.publish()
        self.table.state.principal = ALICE.with_key(None, Level.APPEND)
        await self.refused(PermissionDenied, handle.write(0, b"more"))

    async def test_a_mode_reaches_neither_old_content_nor_another_file(self):
        await self.put("/file", b"secret", mode=0o600)
        handle = await self.table.open("/file", NEW)
        await self.table.set_attributes(handle, 0o700, None)
        assert (await self.session.stat("/file")).mode == 0o700
        await self.table.set_attributes(handle, 0o644, None)
        await self.table.publish(handle.file)
        assert (await self.session.stat("/file")).mode == 0o640
        await self.session.remove("/file")
        await self.put("/file", b"another secret", mode=0o600)
        await self.refused(PreconditionFailed, self.table.set_attributes(handle, 0o644, None))

    async def test_damage_that_only_the_digest_reveals(self):
        """Neither a download nor an append succeeds for content that has no checksums."""
        self.patch(SteppedBackend, "read_sidecar", lambda *_: succeed(None))
        self.patch(SteppedReader, "read", damaging(SteppedReader.read))
        for path in ("/read", "/appended"):
            await self.put(path, LARGE)
        with pytest.raises(ContentLost):
            await (await self.table.open("/read", OpenMode.READ)).read(0, 1)

        async def append():
            appender = await self.table.open("/appended", OpenMode.WRITE | OpenMode.APPEND)
            await appender.write(0, b"end")
            await self.table.close(appender)

        await self.refused(ContentLost, append())

    async def test_open_files_are_limited_per_user(self):
        self.patch(table, "MAX_FILES_PER_USER", 1)
        await self.table.open("/first", NEW)
        await self.refused(RateLimited, self.begin(ALICE).open("/second", NEW))
        await self.begin(BOB).open("/second", NEW)

    async def test_a_rename_replaces_only_what_posix_allows(self):
        for path in ("/file", "/full/file", "/other/file"):
            await self.put(path)
        await self.session.create_directory("/empty", mode=0o700)
        await self.refused(FileAlreadyExists, self.table.rename("/file", "/full/file", overwrite=False))
        await self.refused(NotAFile, self.table.rename("/file", "/full", overwrite=True))
        await self.refused(NotADirectory, self.table.rename("/full", "/file", overwrite=True))
        await self.refused(DirectoryNotEmpty, self.table.rename("/other", "/full", overwrite=True))
        await self.refused(NotAFile, self.table.remove_file("/empty"))
        await self.refused(NotADirectory, self.table.remove_directory("/file"))
        await self.table.rename("/other", "/empty", overwrite=True)
        assert (await self.session.stat("/empty")).mode == 0o700

    async def test_modes_of_new_files(self):
        async def created(path, requested):
            await self.table.close(await self.table.open(path, NEW, requested))
            return (await self.session.stat(path)).mode

        assert [await created(f"/{mode}", mode) for mode in (0o600, 0o666, 0o700)] == [0o644, 0o644, 0o755]
        await self.put("/private", mode=0o600)
        source = await self.table.open("/private", OpenMode.READ)
        assert (await created("/copy", 0o600), await created("/unrelated", 0o666)) == (0o600, 0o644)
        await self.table.close(source)
        assert [await created(f"/{name}", 0o600) for name in ("tmpa1b2", "private.x", "other")] == [
            0o600,
            0o600,
            0o644,
        ]
        await self.table.rename("/private", "/private~", overwrite=True)
        assert await created("/private", 0o666) == 0o600

    async def test_the_copy_of_a_private_directory_is_private(self):
        await self.session.create_directory("/private", mode=0o700)
        for source, expected in (("/private", 0o700), ("/public", 0o755)):
            await self.put(f"{source}/sub/file")
            for path in (f"{source}-copy", f"{source}-copy/sub"):
                await self.table.create_directory(path, 0o700)
            reader = await self.table.open(f"{source}/sub/file", OpenMode.READ)
            await self.table.open(f"{source}-copy/sub/file", NEW, 0o644)
            await self.table.close(reader)
            modes = [(await self.session.stat(source + suffix)).mode for suffix in ("-copy", "-copy/sub")]
            assert modes == [expected, 0o755]

    async def test_a_copy_within_a_share_stays_shared(self):
        await self.session.create_directory("/team", mode=0o700)
        await self.put("/team/report")
        await self.table.create_directory("/team/out", 0o700)
        await self.table.open("/team/report", OpenMode.READ)
        await self.table.close(await self.table.open("/team/out/report", NEW, 0o600))
        assert [(await self.session.stat(path)).mode for path in ("/team/out", "/team/out/report")] == [
            0o755,
            0o644,
        ]

    async def test_a_write_excuses_a_closed_mode_only_for_a_while(self):
        await self.put("/file", b"old")
        await self.table.close(await self.table.open("/file", NEW))
        await self.table.set_attributes("/file", 0o600, None)
        assert (await self.session.stat("/file")).mode == 0o604
        await self.advance(600)
        await self.refused(PermissionDenied, self.table.set_attributes("/file", 0o400, None))

    async def test_a_new_directory_can_be_closed_after_a_slow_upload(self):
        await self.table.create_directory("/tax")
        await self.advance(600)
        await self.table.close(await self.table.open("/tax/file", NEW))
        await self.table.set_attributes("/tax", 0o700, None)
        assert (await self.session.stat("/tax")).mode == 0o700

    async def test_attributes_are_published_with_the_content(self):
        handle = await self.streaming("/file")
        await self.table.set_attributes(handle, 0o600, None)
        await self.table.set_attributes("/file", None, 5_000_000)
        await self.table.close(handle)
        inode = await self.session.stat("/file")
        assert (inode.mode, inode.mtime, inode.generation) == (0o600, 5_000_000, 1)

    async def test_reading_ends_when_the_file_becomes_private(self):
        await self.put("/f", b"12", BOB)
        handle = await self.table.open("/f", OpenMode.READ)
        assert await handle.read(0, 1) == b"1"
        await self.filesystem.session(BOB).set_attributes("/f", AttributeChanges(mode=0o600))
        await self.advance(1)
        await self.refused(PermissionDenied, handle.read(1, 1))
