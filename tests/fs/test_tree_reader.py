"""Reading a tree while other clients change it."""

import pytest

from callfs.errors import Conflict, FileNotFound, InvalidPath
from callfs.fs import listing
from callfs.fs.types import MoveRequest, OpenFile
from callfs.metadata.commands import AttributeChanges
from tests.support.engine import ALICE, BOB, EngineCase

TREE = ["/t", "/t/a", "/t/m", "/t/m/1", "/t/m/2", "/t/m/3", "/t/m/4", "/t/z", "/t/z/1"]


class TestTreeReader(EngineCase):
    async def setUp(self):
        await super().setUp()
        self.patch(listing, "PAGE_ENTRIES", 3)
        for path in ("/t/a", "/t/m/1", "/t/m/2", "/t/m/3", "/t/m/4", "/t/z/1"):
            await self.put(path)
        await self.advance(1)

    async def read(self, after=None, change=None):
        """Return the paths that are read if ``change`` runs right after the entry ``after``."""
        self.tree, paths = self.filesystem.session(ALICE).read_tree("/t"), []
        async for entry in self.tree:
            if isinstance(entry, OpenFile):
                entry.reader.close()
            paths.append(entry.inode.path if isinstance(entry, OpenFile) else entry.path)
            if paths[-1] == after:
                await change()
        return paths

    def move(self, source, destination):
        return lambda: self.filesystem.session(ALICE).move(MoveRequest(source=source, destination=destination))

    async def test_complete_across_pages(self):
        assert await self.read() == TREE
        assert self.tree.unreadable == 0

    async def test_top_directory_renamed(self):
        await self.refused(Conflict, self.read("/t/a", self.move("/t", "/u")))

    async def test_top_directory_renamed_after_the_last_entry(self):
        await self.refused(FileNotFound, self.read("/t/z/1", self.move("/t", "/u")))

    async def test_top_directory_replaced(self):
        async def replace():
            await self.move("/t", "/u")()
            await self.put("/t/new")

        await self.refused(Conflict, self.read("/t/m/4", replace))

    async def test_directory_moved_away_between_pages(self):
        await self.refused(Conflict, self.read("/t/m/1", self.move("/t/m", "/elsewhere")))

    async def test_directory_moved_behind_the_cursor(self):
        await self.refused(Conflict, self.read("/t/m/1", self.move("/t/z", "/t/b")))

    async def test_file_moved_behind_the_cursor(self):
        await self.refused(Conflict, self.read("/t/a", self.move("/t/m/4", "/t/b")))

    async def test_other_changes_do_not_interrupt(self):
        async def change():
            await self.advance(1)
            await self.put("/t/b")
            await self.put("/t/m/2", b"new content")
            await self.filesystem.session(ALICE).remove("/t/m/1")
            await self.move("/t/a", "/t/A")()

        assert await self.read("/t/a", change) == [path for path in TREE if path != "/t/m/1"]

    async def test_unreadable_entries_are_counted(self):
        await self.put("/t/zz", principal=BOB, mode=0o600)
        await self.put("/t/zzz/file", principal=BOB)
        private = MoveRequest(source="/t/zzz", destination="/t/zzz", attributes=AttributeChanges(mode=0o700))
        await self.filesystem.session(BOB).move(private)
        assert await self.read() == [*TREE, "/t/zzz"]
        assert self.tree.unreadable == 2

    async def test_entries_that_are_too_deep(self):
        long = "/".join(["x" * 250] * 10)
        await self.put(f"/deep/{long}/file")
        await self.put(f"/t/{long}/file")
        await self.move("/deep", f"/t/{long}/deep")()
        with pytest.raises(InvalidPath, match="too long"):
            await self.read()
