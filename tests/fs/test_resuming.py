"""A key that resumes an interrupted upload ends with exactly its file, or gets an error."""

import random

from callfs.errors import Conflict, FileNotFound, InsufficientStorage
from callfs.fs.handles.resuming import OVERLAP_BYTES, RESUMABLE_BYTES
from callfs.fs.handles.table import OpenMode
from callfs.fs.types import MoveRequest
from callfs.jobs.maintenance.upload_marks import delete_outdated_marks
from callfs.metadata.commands import AttributeChanges, SetDirectory
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.upload_marks import UPLOAD_MARKS
from callfs.model import Level
from tests import tiers
from tests.support.engine import ADMIN, ALICE, BOB, started
from tests.support.handles import APPEND, EDIT, NEW, OVERWRITE, HandlesCase

LARGE = random.Random(0).randbytes(RESUMABLE_BYTES + 100_000)
OLD = b"old content " * 1000
OTHER_KEY = ALICE.with_key("other")


class TestResuming(HandlesCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/file", OLD)

    async def size(self, path="/file"):
        return (await self.table.stat(path)).size

    async def marks(self):
        return len(await UPLOAD_MARKS.read_page(self.store))

    async def test_random_interruptions_end_with_the_file(self):
        for seed in range(tiers.sized(30, 1000)):
            await self.check_interruptions(random.Random(seed), f"/{seed}")
        await self.all_released()

    async def check_interruptions(self, chance, path):
        new = chance.randbytes(chance.choice((1, 300, 9000, 200_000, 1_500_000)))
        old = chance.choice((None, b"", bytes(len(new) // 2), bytes(len(new)), bytes(2 * len(new))))
        if old is not None:
            await self.put(path, old)
        mode, offset, half_open = NEW, 0, []
        for _ in range(chance.randrange(1, 4)):
            end = chance.choice((offset, len(new), chance.randint(offset, len(new)) + OVERLAP_BYTES))
            await self.sending(path, new[offset:end], mode, offset)
            half_open.append(self.table)
            if chance.random() < 0.7:
                await self.handles.end(half_open.pop())
            self.table = self.begin(ALICE)
            try:
                mode, offset = OVERWRITE, await self.size(path)
            except FileNotFound:
                mode, offset = NEW, 0
            assert offset < len(new)
            assert old is None or await self.content(path) == old
        await self.send(path, new[offset:], chance.choice((mode, APPEND)) if offset else mode, offset)
        for table in half_open:
            await self.handles.end(table)
        assert await self.content(path) == new
        assert await self.size(path) == len(new)

    async def test_only_its_key_sees_the_progress(self):
        await self.interrupt("/file", LARGE)
        assert await self.size() == len(LARGE) - OVERLAP_BYTES
        assert [each.size async for page in self.table.list("/", 10) for each in page] == [await self.size()]
        assert (await self.table.open("/file", OpenMode.WRITE)).file.entry().size == await self.size()
        for principal in (OTHER_KEY, BOB):
            table = self.begin(principal)
            assert (await table.stat("/file")).size == len(OLD)
            assert await (await table.open("/file", OpenMode.READ)).read(0, len(LARGE)) == OLD

    async def test_a_key_that_can_no_longer_write_sees_the_stored_files(self):
        for path in ("/file", "/new"):
            await self.interrupt(path, LARGE)
        self.table = self.begin(ALICE.with_key(None, Level.READ))
        assert await self.size() == len(OLD)
        await self.refused(FileNotFound, self.size("/new"))

    async def test_a_download_is_never_cut_to_the_progress(self):
        await self.interrupt("/file", LARGE[:1000])
        handle = await self.table.open("/file", OpenMode.READ)
        assert await handle.read(0, await self.size()) == OLD
        assert [each.size async for page in self.table.list("/", 10) for each in page] == [len(OLD)]
        await self.table.close(handle)
        await self.size()
        await self.refused(Conflict, self.table.open("/file", OpenMode.READ))
        await self.refused(Conflict, (await self.table.open("/file", EDIT)).read(0, 10))

    async def test_a_resumed_upload_leaves_nothing_behind(self):
        await self.interrupt("/file", LARGE[:1000])
        await self.interrupt("/file", LARGE[1000:2000], APPEND, 1000)
        assert await self.trash() == [("/file.unfinished", LARGE[:2000])]
        await self.send("/file", LARGE[2000:], APPEND, 2000)
        assert (await self.content("/file"), await self.trash(), await self.marks()) == (LARGE, [], 0)

    async def test_the_progress_ends_at_the_first_gap(self):
        handle = await self.sending("/file", LARGE[:1000])
        await handle.write(2000, LARGE[2000:3000])
        await self.reconnect()
        assert await self.size() == 1000 - OVERLAP_BYTES

    async def test_an_ambiguous_change_is_refused(self):
        for kept in (0, 1000, len(OLD), 2 * len(OLD)):
            await self.interrupt("/file", LARGE[:kept])
            for mode, offset, data in (
                (APPEND, 0, b"a line"),
                (APPEND, len(OLD), b"a line"),
                (APPEND, await self.size(), b"another file" * 100),
                (APPEND, await self.size(), LARGE[await self.size() :][:1]),
                (OVERWRITE, kept + 1, LARGE[kept + 1 :]),
                (OVERWRITE, 0, b""),
                (EDIT, 0, b"a header"),
                (OVERWRITE, 0, b"a header"),
            ):
                await self.reconnect()
                error = await self.refused(Conflict, self.send("/file", data, mode, offset))
                assert "from the start" in error.message
            await self.refused(Conflict, self.table.truncate("/file", 5))
            assert await self.content("/file") == OLD

    async def test_writes_that_follow_a_refused_one_fail_too(self):
        await self.interrupt("/file", LARGE[:1000])
        handle = await self.table.open("/file", OVERWRITE)
        await self.refused(Conflict, handle.write(500, bytes(500)))
        await self.refused(Conflict, handle.write(1000, bytes(500)))
        await self.refused(Conflict, self.table.close(handle))

    async def test_an_upload_that_truncates_at_the_end_is_marked_and_can_start_over(self):
        await self.interrupt("/file", LARGE[:1000], OVERWRITE)
        assert (await self.size(), await self.trash()) == (744, [("/file.unfinished", LARGE[:1000])])
        handle = await self.sending("/file", b"short", OVERWRITE)
        await handle.resize(5)
        await self.table.close(handle)
        assert await self.content("/file") == b"short"

    async def test_without_its_content_an_upload_is_recognized_by_its_start(self):
        await self.sending("/file", LARGE[:50_000])
        self.table = self.begin(ALICE)
        assert await self.size() == 0
        await self.refused(Conflict, self.send("/file", LARGE[1:], APPEND))
        await self.send("/file", LARGE, APPEND)
        assert await self.content("/file") == LARGE

    async def test_a_replacement_does_not_begin_without_its_mark(self):
        self.store.steps.fail("AddRecords", InsufficientStorage("full"))
        await self.refused(InsufficientStorage, self.table.open("/file", NEW))

    async def test_a_late_close_does_not_double_the_file(self):
        first, handle = self.table, await self.sending("/file", LARGE)
        self.table = self.begin(ALICE)
        assert await self.size() == 0
        await first.close(handle)
        await self.refused(Conflict, self.send("/file", LARGE, APPEND))
        assert await self.content("/file") == LARGE

    async def test_a_client_waits_for_content_that_is_being_kept(self):
        await self.sending("/file", LARGE)
        self.store.steps.hold("KeepUnfinished")
        arrival, ending = self.store.steps.arrival("KeepUnfinished"), started(self.handles.end(self.table))
        await arrival
        asking = started(self.begin(ALICE).stat("/file"))
        await self.idle()
        self.store.steps.release("KeepUnfinished")
        assert (await asking).size == len(LARGE) - OVERLAP_BYTES
        await ending

    async def test_any_publication_ends_the_mark(self):
        policy = HistoryPolicy(3600, overwrites=True)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=policy))
        await self.interrupt("/file", b"xx")
        await self.session.set_attributes("/file", AttributeChanges(mtime=5))
        await delete_outdated_marks(self.store, self.now(), lambda: False)
        assert await self.size() == 1
        await self.put("/file", b"other")
        assert await self.size() == 5
        await self.filesystem.history.restore(ALICE, "/file", overwrite=True)
        assert await self.size() == len(OLD)
        await delete_outdated_marks(self.store, self.now(), lambda: False)
        assert await self.marks() == 0

    async def test_a_publication_during_the_upload_does_not_become_its_progress(self):
        handle = await self.sending("/file", LARGE[:500])
        await self.put("/file", b"other")
        await self.advance(1)
        await handle.write(500, LARGE[500:1000])
        await self.reconnect()
        assert await self.size() == 1000 - OVERLAP_BYTES

    async def test_a_mark_ends_when_nothing_is_left_to_resume(self):
        paths = ("/restored", "/expired", "/crashed")
        for path in paths:
            await self.put(path, OLD)
            await self.interrupt(path, b"" if path == "/crashed" else b"xx")
        await self.filesystem.history.restore(ALICE, "/restored.unfinished")
        for days, ended in ((0, 0), (2, 1), (6, 3)):
            self.clock.advance(days * 86_400)
            assert tuple([path for path in paths if await self.size(path) == len(OLD)]) == paths[:ended]
            await delete_outdated_marks(self.store, self.now(), lambda: False)
        for path in paths:
            await self.refused(Conflict, self.table.open(path, APPEND))
            await self.refused(Conflict, self.send(path, b"rest", OVERWRITE, len(OLD)))
            await self.send(path, b"new", EDIT)
            assert await self.content(path) == b"new" + OLD[3:]
        assert await self.marks() == 0

    async def test_renaming_the_file_abandons_the_upload(self):
        await self.interrupt("/file", b"xx")
        await self.table.rename("/file", "/other", False)
        await self.table.rename("/other", "/file", False)
        assert await self.size() == len(OLD)

    async def test_other_appends_keep_working(self):
        for path, mode, start in (("/file", APPEND, OLD), ("/log", APPEND, b""), ("/small", NEW, b"")):
            await self.interrupt(path, b"first", mode)
            await self.send(path, b"second", APPEND)
            assert await self.content(path) == start + b"second"

    async def test_a_new_file_resumes_with_its_mode(self):
        handle = await self.sending("/new", LARGE[:-1000])
        await self.table.set_attributes(handle, 0o600, None)
        await self.reconnect()
        await self.refused(FileNotFound, self.begin(OTHER_KEY).stat("/new"))
        offset = await self.size("/new")
        await self.send("/new", LARGE[offset:], OpenMode.WRITE, offset)
        assert (await self.content("/new"), (await self.session.stat("/new")).mode) == (LARGE, 0o600)

    async def test_a_new_file_that_starts_over_loses_its_progress(self):
        await self.interrupt("/new", LARGE)
        await self.sending("/new", b"other content")
        await self.refused(FileNotFound, self.begin(ALICE).stat("/new"))

    async def test_a_delivered_file_does_not_reappear_as_unfinished(self):
        await self.sending("/late", LARGE)
        half_open, self.table = self.table, self.begin(ALICE)
        await self.send("/late", LARGE)
        await self.session.remove("/late")
        await self.handles.end(half_open)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(3600)))
        for path in ("/deleted", "/moved"):
            await self.interrupt(path, LARGE)
            await self.put(path)
        await self.advance(1)
        await self.session.remove("/deleted")
        await self.session.move(MoveRequest(source="/moved", destination="/done"))
        for path in ("/late", "/deleted", "/moved"):
            await self.refused(FileNotFound, self.size(path))

    async def test_an_edit_never_publishes_zeros_in_place_of_the_old_content(self):
        for finish in (lambda handle: handle.write(len(OLD), b"record"), lambda handle: handle.resize(len(OLD))):
            await self.interrupt("/file", b"xx")
            handle = await self.sending("/file", b"header", OVERWRITE)
            await finish(handle)
            await self.refused(Conflict, self.table.close(handle))

    async def test_an_interrupted_edit_never_costs_the_rest_of_the_file(self):
        await self.interrupt("/file", LARGE[:1000], OVERWRITE)
        await self.refused(Conflict, self.send("/file", b"more", OVERWRITE, 1000))
        await self.sending("/file", b"header", OVERWRITE)
        self.table = self.begin(ALICE)
        assert await self.size() == 0
        await self.refused(Conflict, self.send("/file", b"header", OVERWRITE))
        assert await self.content("/file") == OLD

    async def test_an_append_without_an_offset_does_not_become_the_whole_file(self):
        for path in ("/file", "/new"):
            await self.interrupt(path, bytes(len(LARGE)))
            await self.size(path)
            await self.refused(Conflict, self.send(path, bytes(1000), APPEND))

    async def test_changes_in_the_trash_do_not_become_a_gap(self):
        await self.interrupt("/file", b"first", APPEND)
        for mode in (APPEND, OVERWRITE):
            await self.refused(Conflict, self.send("/file", b"second", mode, len(OLD) + 5))

    async def test_a_new_file_can_be_abandoned(self):
        await self.interrupt("/new", LARGE)
        await self.table.remove_file("/new")
        await self.refused(FileNotFound, self.size("/new"))
        await self.interrupt("/new", LARGE)
        await self.refused(Conflict, self.send("/new", bytes(500), APPEND, await self.size("/new")))
        await self.refused(FileNotFound, self.size("/new"))

    async def test_a_new_file_ends_with_its_directory_or_its_content(self):
        await self.table.create_directory("/d")
        for path in ("/new", "/d/new"):
            await self.interrupt(path, LARGE)
        await self.table.remove_directory("/d")
        await self.table.create_directory("/d")
        await self.filesystem.history.restore(ALICE, "/new.unfinished")
        for path in ("/new", "/d/new"):
            await self.refused(FileNotFound, self.size(path))
        await delete_outdated_marks(self.store, self.now(), lambda: False)
        assert await self.marks() == 1

    async def test_the_rest_of_a_lost_new_file_is_refused(self):
        await self.refused(Conflict, self.send("/new", b"rest", APPEND, 1000))
        await self.sending("/new", LARGE)
        self.table = self.begin(ALICE)
        for _ in range(2):
            await self.refused(Conflict, self.send("/new", b"rest", OVERWRITE, len(LARGE)))
        await self.refused(FileNotFound, self.size("/new"))
