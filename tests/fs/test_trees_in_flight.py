"""Work on trees keeps several entries in flight, and reports them in order."""

import io
import zipfile

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred

from callfs.errors import PermissionDenied
from callfs.fs import tree_reader
from callfs.fs.copies import copy_tree
from callfs.fs.copies.selection import Selected, Settings
from callfs.fs.types import Replacement
from callfs.runtime.in_flight import IN_FLIGHT
from callfs.web.rest.files.directory_archive import Closed, Reading, archive
from tests.fs.limited_rollback import LAPTOP, OWNER, LimitedRollbackCase
from tests.support.engine import ADMIN

FILES = [f"/s/d/{number:02}" for number in range(2 * IN_FLIGHT + 3)]
CONTENT = bytes(1000)


class TreeCase(LimitedRollbackCase):
    async def setUp(self):
        await super().setUp()
        for path in FILES:
            await self.put(path, CONTENT, OWNER)
        self.session = self.filesystem.session(ADMIN)

    async def in_flight(self, steps, step, work):
        """Return how many entries reach a step while it is held, and then the result of the work."""
        before = steps.passed[step]
        steps.hold(step)
        done = ensureDeferred(work)
        await self.idle()
        count = steps.passed[step] - before
        steps.release(step)
        return count, await done


class TestCopies(TreeCase):
    async def copy(self):
        await self.session.copy(Replacement(await self.session.stat("/s/d"), "/s/copy", None))

    async def copy_selected(self, sources, jobs=None, stops=False):
        entries = [Selected(each, f"/s/{each[5:] or 'copy'}", False) for each in sources]
        settings = Settings(readers=None, share=False, in_place=False, stops=stops, jobs=jobs)
        await self.filesystem.copies.start(ADMIN, "/s", entries, settings, lambda *_: None)
        await self.filesystem.wait_for_background_tasks()
        return (await self.filesystem.copies.list(ADMIN))[-1].progress

    async def files_in_flight(self, work):
        return (await self.in_flight(self.store.steps, "CreateFile", work))[0]

    async def test_files(self):
        assert await self.files_in_flight(self.copy()) == IN_FLIGHT
        assert list((await self.state("/s/copy")).values()) == [CONTENT] * len(FILES)

    async def test_files_in_many_directories(self):
        for path in FILES:
            await self.move(path, f"{path}.d/inner/file")
        assert await self.files_in_flight(self.copy()) == IN_FLIGHT
        assert len(await self.state("/s/copy")) == len(FILES)

    async def test_large_files_are_limited_by_their_size(self):
        self.patch(copy_tree, "MAX_BYTES_IN_FLIGHT", 2 * len(CONTENT))
        assert await self.files_in_flight(self.copy()) == 2

    async def test_an_explicit_number_applies_whatever_the_size(self):
        self.patch(copy_tree, "MAX_BYTES_IN_FLIGHT", 1)
        assert await self.files_in_flight(self.copy_selected(["/s/d"], jobs=3)) == 3

    async def test_selected_files(self):
        count, progress = await self.in_flight(self.store.steps, "CreateFile", self.copy_selected(FILES))
        assert (count, progress.copied, progress.files) == (IN_FLIGHT, len(FILES), len(FILES))

    async def test_no_selected_file_starts_before_an_error_could_stop_it(self):
        assert await self.files_in_flight(self.copy_selected(FILES, stops=True)) == 1

    async def test_selected_files_with_one_destination_take_turns(self):
        assert await self.files_in_flight(self.copy_selected(FILES[:1] * 2)) == 1

    async def test_problems_keep_their_order(self):
        self.store.steps.fail("CreateFile", PermissionDenied("late"))
        _, progress = await self.in_flight(self.store.steps, "CreateFile", self.copy_selected([FILES[0], "/s/d/x"]))
        assert [path for path, *_ in progress.problems] == [FILES[0], "/s/d/x"]


class TestArchives(TreeCase):
    async def names(self, tops=(), ahead_bytes=tree_reader.READ_AHEAD_BYTES):
        reading = Reading(ahead_bytes)
        stream = archive(self.filesystem, ADMIN, "/s/d", Closed.NAMED, tops, None, reading, None)
        chunks = [each async for each in stream]
        return [f"/s/{each}" for each in zipfile.ZipFile(io.BytesIO(b"".join(chunks))).namelist()]

    async def test_a_directory(self):
        assert await self.in_flight(self.backend.steps, "open", self.names()) == (IN_FLIGHT, ["/s/d/", *FILES])

    async def test_selected_files(self):
        tops = [await self.session.stat(each) for each in FILES]
        assert await self.in_flight(self.backend.steps, "open", self.names(tops)) == (IN_FLIGHT, FILES)

    async def test_the_read_ahead_is_limited_in_bytes(self):
        for limit, expected in ((4 * len(CONTENT), 4), (len(CONTENT) - 1, 1)):
            assert (await self.in_flight(self.backend.steps, "open", self.names(ahead_bytes=limit)))[0] == expected

    async def test_cancellation_closes_everything(self):
        self.backend.steps.hold("read")
        done = Deferred.fromCoroutine(self.names())
        await self.idle()
        assert len(self.backend.readers) == IN_FLIGHT
        done.cancel()
        await self.refused(CancelledError, done)
        self.backend.steps.release("read")
        await self.idle()
        assert not self.backend.readers


class TestRollbacks(TreeCase):
    async def check(self, damage, command):
        for is_limited in (False, True):
            to = await self.moment()
            for path in FILES:
                await damage(path)
            await self.advance(1)
            if is_limited:
                work = self.history.limited_rollback(OWNER, "/s", to, key_id=LAPTOP.key_id)
            else:
                work = self.history.rollback(OWNER, "/s", to, renames=True)
            count, page = await self.in_flight(self.store.steps, command, work)
            assert (count, [each.path for each in page.steps]) == (IN_FLIGHT, FILES)
            assert await self.state("/s") == dict.fromkeys(FILES, CONTENT)

    async def test_overwritten_files(self):
        await self.check(lambda path: self.put(path, b"encrypted", LAPTOP), "Restore")

    async def test_deleted_files(self):
        await self.check(lambda path: self.remove(path, LAPTOP), "Restore")

    async def test_renamed_files(self):
        await self.check(lambda path: self.rename(path, f"{path}.locked"), "Move")

    async def test_files_of_a_deleted_directory_whose_path_is_taken(self):
        to = await self.moment()
        await self.remove("/s/d")
        await self.mkdir("/s/d", OWNER)
        count, page = await self.in_flight(self.store.steps, "Restore", self.history.rollback(OWNER, "/s", to))
        assert (count, [each.path for each in page.steps]) == (IN_FLIGHT, FILES)

    async def test_a_refusal_keeps_its_place(self):
        for is_limited in (False, True):
            to = await self.moment()
            for path in FILES:
                await self.put(path, b"encrypted", LAPTOP)
            self.store.steps.fail("Restore", None, PermissionDenied("refused"))
            steps = await self.steps(to) if is_limited else (await self.history.rollback(OWNER, "/s", to)).steps
            assert [each.path for each in steps] == FILES
            assert [each.problem for each in steps[:3]] == [None, "refused", None]
