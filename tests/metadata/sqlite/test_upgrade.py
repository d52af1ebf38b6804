"""A database of the first format becomes one of today's, whole, whatever ends the upgrade."""

import os
import shutil
import signal
import sqlite3
import stat
import sys
from pathlib import Path

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.sqlite.database_file import DatabaseFile, schema
from callfs.migrations.sqlite.paths_to_tree import copy
from tests.metadata.processes import run, run_store
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.archives import unpack
from tests.support.disk_calls import DiskCalls
from tests.support.mounts import SmallDisk

ARCHIVE = Path(__file__).parents[2] / "data/format-1/sqlite.tar.xz"
KILLED = """
import os, signal, sys
from pathlib import Path
from callfs.migrations.sqlite import paths_to_tree
from callfs.metadata.sqlite.database_file import DatabaseFile

left = int(sys.argv[2])

def packed(text):
    global left
    left -= 1
    if left == 0:
        os.kill(os.getpid(), signal.SIGKILL)
    return real(text)

real, paths_to_tree.pack_id = paths_to_tree.pack_id, packed
DatabaseFile(Path(sys.argv[1]), False, 1.0).prepare(os.urandom)
"""


class UpgradeTests(SqliteBinding, TestCase):
    base_folder = TMPFS

    def old_store(self, folder: Path) -> Path:
        """A database of the first format, whose last changes are in its write-ahead log."""
        unpack(ARCHIVE, folder)
        return folder / "callfs.sqlite3"

    async def contents(self, path: Path) -> list[str]:
        """All paths of a store that holds together."""
        store = await self.opened(path)
        assert await store.verify() == []
        found = [inode.path for inode in await store.walk("/")]
        await store.close()
        return found

    async def test_killed_at_any_step(self) -> None:
        """An upgrade that ends in the middle is begun anew, and nothing of the first try is left."""
        expected = await self.contents(self.old_store(self.folder()))
        assert len(expected) > 10
        for step in (1, 30, 60):
            path = self.old_store(self.folder())
            assert run([sys.executable, "-c", KILLED, str(path), str(step)]).returncode == -signal.SIGKILL
            assert await self.contents(path) == expected
            assert [file.name for file in path.parent.glob("*upgrade*")] == []

    async def test_before_it_takes_its_name(self) -> None:
        """A complete new database that hasn't its name yet counts for nothing."""
        path = self.old_store(self.folder())
        beside = path.with_name(path.name + "-upgrade")
        other = self.old_store(self.folder())
        await self.contents(other)
        shutil.copy(other, beside)
        assert await self.contents(path) == await self.contents(other)
        assert not beside.exists()

    async def test_the_file_stays_what_it_was(self) -> None:
        """Its users, and a symbolic link that leads to it, are those of the old one; no step is lost with power."""
        path = self.old_store(self.folder())
        path.chmod(0o640)
        link = self.folder() / "link.sqlite3"
        link.symlink_to(path)
        with DiskCalls(path.parent) as calls:
            DatabaseFile(link, read_only=False, busy_seconds=1.0).prepare(os.urandom)
        assert calls.seen == [
            ("fsync", "."),
            ("fsync", "callfs.sqlite3-upgrade"),
            ("rename", "callfs.sqlite3"),
            ("fsync", "."),
        ]
        assert (link.is_symlink(), stat.S_IMODE(path.stat().st_mode)) == (True, 0o640)
        assert len(await self.contents(path)) > 10

    @pytest.mark.root
    async def test_no_room(self) -> None:
        """Where the new database doesn't fit beside the old one, the old one stays as it is."""
        disk = SmallDisk(self.folder(), 512 * 1024)
        self.addCleanup(disk.close)
        self.old_store(disk.inside)
        disk.fill(leave_bytes=32 * 1024)
        path = disk.folder / "callfs.sqlite3"
        refused = run_store(path, "print('open')", wrapper=disk.wrapper)
        assert "StoreUnusable" in refused.stderr
        assert "full" in refused.stderr
        (disk.inside / "ballast").unlink()
        assert run_store(path, "print(len(await store.walk('/')) > 10)", wrapper=disk.wrapper).stdout == "True\n"

    def test_what_a_try_left(self) -> None:
        """A new database that couldn't be completed is removed."""
        path = self.old_store(self.folder())
        new = path.with_name("new")
        with pytest.raises(sqlite3.OperationalError, match="already exists"):
            copy(path, new, schema() + "CREATE TABLE store (id)", lambda _: None)
        assert not new.exists()
