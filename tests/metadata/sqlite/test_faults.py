"""The SQLite store when things go wrong under it: killed, disk full, file damaged."""

import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.defer import DeferredList
from twisted.trial.unittest import TestCase

from callfs.errors import FileNotFound, MetadataUnavailable
from callfs.metadata.commands import BeginImport, FinishImport
from callfs.metadata.interfaces import StoreUnusable
from tests.contract.metadata_base import failure
from tests.metadata.processes import DatabaseUser, run_store
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.metadata.sqlite.test_writer import Observer
from tests.support.commands import Commands
from tests.support.mounts import SmallDisk

KILLED_AT = """
count = 0
def reached(step):
    global count
    count += step == {step!r}
    if count == 5:
        os.kill(os.getpid(), signal.SIGKILL)
"""

CREATE_TEN = """
for number in range(10):
    await store.apply(make.create(f"/d/{number}"))
    print(number, flush=True)
"""

OUT_OF_SPACE = """
await store.apply(make.create("/before"))
ballast = open(os.path.join(os.path.dirname(sys.argv[1]), "ballast"), "wb")
status = os.fstatvfs(ballast.fileno())
os.posix_fallocate(ballast.fileno(), 0, status.f_bavail * status.f_frsize)
failures = []
for number in range(300):
    try:
        await store.apply(make.create(f"/during/{number}"))
    except Exception as error:
        failures.append(type(error).__name__)
assert failures
print(set(failures))
assert await store.get("/before") is not None
assert len(await store.walk("/during")) == 300 - len(failures)
ballast.truncate(0)
await store.apply(make.create("/after"))
print(await store.verify())
"""

FREE_PAGES_ONLY_IN_THE_LOG = """
import sqlite3
from callfs.errors import InsufficientStorage
other = sqlite3.connect(sys.argv[1], isolation_level=None)
other.executescript("CREATE TABLE deleted AS SELECT zeroblob(1500000); DROP TABLE deleted")
ballast = open(os.path.join(os.path.dirname(sys.argv[1]), "ballast"), "wb")
status = os.fstatvfs(ballast.fileno())
os.posix_fallocate(ballast.fileno(), 0, status.f_bavail * status.f_frsize)
try:
    await store.apply(make.create("/first"))
except InsufficientStorage:
    await store.apply(make.create("/first"))
print([inode.path for inode in await store.walk("/")])
print(await store.verify())
"""

REMOVALS_ON_A_FULL_DISK = """
for number in range(400):
    await store.apply(make.create(f"/x/{number}"))
await store.apply(make.remove("/x", recursive=True))
from callfs.metadata.commands import DropGarbage
await store.apply(DropGarbage(at=1, ids=tuple(range(1, 401))))
for number in range(200):
    await store.apply(make.create(f"/d/{number}"))
await store.close()
await store.open()
ballast = open(os.path.join(os.path.dirname(sys.argv[1]), "ballast"), "wb")
status = os.fstatvfs(ballast.fileno())
os.posix_fallocate(ballast.fileno(), 0, status.f_bavail * status.f_frsize - 512 * 1024)
for number in range(200):
    await store.apply(make.remove(f"/d/{number}"))
print([inode.path for inode in await store.walk("/")])
print(await store.verify())
"""

ALWAYS_FULL = """
import sqlite3
from callfs.metadata.commands import DropGarbage
for number in range(400):
    await store.apply(make.create(f"/d/{number}"))
ballast = os.open(os.path.join(os.path.dirname(sys.argv[1]), "ballast"), os.O_WRONLY | os.O_CREAT | os.O_APPEND)

def fill():
    try:
        while os.write(ballast, bytes(4096)):
            pass
    except OSError:
        pass

# A restart removes the write-ahead log, which can have reusable space after a checkpoint.
await store.close()
await store.open()

for number in range(300):
    if number == 100:
        fill()
        await store.close()
        fill()
        await store.open()
    fill()
    await store.apply(make.remove(f"/d/{number}"))
    fill()
    await store.apply(DropGarbage(at=1, ids=(number + 1,)))
    fill()
    try:
        await store.apply(make.create("/new"))
    except Exception as error:
        assert type(error).__name__ == "InsufficientStorage" and "full (0 B free)" in error.message, error
    else:
        raise AssertionError(f"there was room after removal {number}")
assert len(await store.walk("/d")) == 100
await store.check()
os.ftruncate(ballast, 0)
await store.apply(make.create("/new"))
print(await store.verify())
"""

OUT_OF_FILE_SIZE = """
await store.apply(make.create("/before"))
size = os.stat(sys.argv[1] + "-wal").st_size
resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
try:
    await store.apply(make.create("/during"))
except Exception as error:
    print(type(error).__name__)
assert await store.get("/during") is None and await store.get("/before") is not None
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
await store.apply(make.create("/after"))
print(await store.verify())
"""


class KillTests(SqliteBinding, TestCase):
    """``kill -9`` in the middle of a commit."""

    async def left_after_kill(self, step: str) -> set[str]:
        """What is there after a daemon was killed at the step of its fifth commit, four answers given."""
        path = self.folder() / "callfs.sqlite3"
        killed = run_store(path, CREATE_TEN, KILLED_AT.format(step=step))
        assert killed.returncode == -9, killed.stderr
        assert killed.stdout.split() == ["0", "1", "2", "3"]
        store = await self.opened(path)
        assert await store.verify() == []
        left = {inode.path for inode in await store.walk("/d")}
        await store.apply(Commands(2).create("/d/new"))
        return left

    async def test_before_the_commit(self) -> None:
        """All that was answered is there, what wasn't committed isn't."""
        assert await self.left_after_kill("metadata.before_commit") == {f"/d/{n}" for n in range(4)}

    async def test_after_the_commit(self) -> None:
        """What was committed is there, though nobody was answered."""
        assert await self.left_after_kill("metadata.after_commit") == {f"/d/{n}" for n in range(5)}


@pytest.mark.root
class FullDiskTests(SqliteBinding, TestCase):
    """A disk without room."""

    async def test_a_full_disk(self) -> None:
        """Changes are refused with the reason and leave nothing, reads go on, and with room all is well again."""
        disk = SmallDisk(self.folder(), 8 * 1024 * 1024)
        self.addCleanup(disk.close)
        process = run_store(disk.folder / "callfs.sqlite3", OUT_OF_SPACE, wrapper=disk.wrapper)
        assert process.stdout.splitlines() == ["{'InsufficientStorage'}", "[]"], process.stderr

    async def test_removals_on_a_full_disk(self) -> None:
        """Files can be removed though the log can't grow."""
        disk = SmallDisk(self.folder(), 64 * 1024 * 1024)
        self.addCleanup(disk.close)
        process = run_store(disk.folder / "callfs.sqlite3", REMOVALS_ON_A_FULL_DISK, wrapper=disk.wrapper)
        assert process.stdout.splitlines() == ["['/d']", "[]"], process.stderr

    async def test_free_pages_that_only_the_log_has(self) -> None:
        """New files can use them on a full disk, although the database file must grow before the log restarts."""
        disk = SmallDisk(self.folder(), 32 * 1024 * 1024)
        self.addCleanup(disk.close)
        process = run_store(disk.folder / "callfs.sqlite3", FREE_PAGES_ONLY_IN_THE_LOG, wrapper=disk.wrapper)
        assert process.stdout.splitlines() == ["['/first']", "[]"], process.stderr

    async def test_removals_never_fail(self) -> None:
        """While another program takes every free byte at once, each removal succeeds, also after a restart."""
        disk = SmallDisk(self.folder(), 32 * 1024 * 1024)
        self.addCleanup(disk.close)
        process = run_store(disk.folder / "callfs.sqlite3", ALWAYS_FULL, wrapper=disk.wrapper)
        assert process.stdout.splitlines() == ["[]"], process.stderr

    async def test_a_write_error(self) -> None:
        """A log that can't grow (here by a limit on file sizes) refuses the change, and no more than that."""
        process = run_store(self.folder() / "callfs.sqlite3", OUT_OF_FILE_SIZE)
        assert process.stdout.splitlines() == ["MetadataUnavailable", "[]"], process.stderr


class RestoreTests(SqliteBinding, TestCase):
    """A backup is put in the place of the database of a killed daemon."""

    base_folder = TMPFS

    async def killed(
        self, backup: Callable[[sqlite3.Connection, Path], object], changes_after: int, was_idle: bool = False
    ) -> Path:
        """A database as a kill leaves it, with a backup beside it that is older than the last changes."""
        path, make = self.folder() / "callfs.sqlite3", Commands()
        store = await self.opened(path)
        for number in range(30):
            await store.apply(make.create(f"/{number}"))
        if was_idle:
            await store.close()
            await store.open()
            await failure(store.apply(make.remove("/missing")), FileNotFound)
        connection = sqlite3.connect(path)
        backup(connection, path.with_name("backup"))
        connection.close()
        for number in range(changes_after):
            await store.apply(make.create(f"/later/{number}"))
        left = self.folder() / "callfs.sqlite3"
        for suffix in ("", "-wal"):
            shutil.copy(f"{path}{suffix}", f"{left}{suffix}")
        shutil.copy(path.with_name("backup"), left.with_name("backup"))
        return left

    async def test_without_a_restore(self) -> None:
        """The log of the database itself is taken."""
        path = await self.killed(vacuumed, 10)
        store = await self.opened(path)
        assert (await store.statistics()).files == 40

    async def test_after_an_import(self) -> None:
        """The log in which the store took another identity is its own, too."""
        path, make = self.folder() / "callfs.sqlite3", Commands()
        store = await self.opened(path)
        await store.apply(BeginImport(at=make.tick(), import_id="i"))
        await store.apply(FinishImport(at=make.tick(), import_id="i", store_id="f" * 32))
        left = self.folder() / "callfs.sqlite3"
        for suffix in ("", "-wal"):
            shutil.copy(f"{path}{suffix}", f"{left}{suffix}")
        assert (await self.opened(left)).store_id == "f" * 32

    async def test_a_copy_by_vacuum(self) -> None:
        """The log is refused, however little has changed since the backup; without it the backup is whole."""
        for changes_after, was_idle in ((1, False), (1500, False), (1, True)):
            path = await self.killed(vacuumed, changes_after, was_idle)
            shutil.copy(path.with_name("backup"), path)
            with pytest.raises(StoreUnusable, match="a backup is copied over the database") as caught:
                await self.opened(path)
            follow(str(caught.value))
            store = await self.opened(path)
            assert await store.verify() == []
            assert (await store.statistics()).files == 30

    async def test_a_copy_of_the_pages(self) -> None:
        """An older copy of the file itself is told apart by the number of commits."""
        path = await self.killed(copied, 1500)
        shutil.copy(path.with_name("backup"), path)
        with pytest.raises(StoreUnusable, match="a backup is copied over the database"):
            await self.opened(path)


def follow(message: str) -> None:
    """Run the command at the end of a message."""
    subprocess.run(message.rpartition(": ")[2], shell=True, check=True)


def vacuumed(connection: sqlite3.Connection, target: Path) -> None:
    """Back up as the operator's guide says."""
    connection.execute("VACUUM INTO ?", (str(target),))


def copied(connection: sqlite3.Connection, target: Path) -> None:
    """Back up page by page."""
    other = sqlite3.connect(target)
    connection.backup(other)
    other.close()


class IdleTests(SqliteBinding, TestCase):
    """A store whose commands change nothing, like those of an idle node's jobs."""

    base_folder = TMPFS

    async def test_no_checkpoint_wakes_the_disk(self):
        path, make = self.folder() / "callfs.sqlite3", Commands()
        store = await self.opened(path)
        await store.apply(make.create("/file"))
        before = path.read_bytes()
        for _ in range(130):
            await failure(store.apply(make.remove("/missing")), FileNotFound)
        assert path.read_bytes() == before


class DamageTests(SqliteBinding, TestCase):
    """A file that becomes damaged, or locked, while it is in use."""

    base_folder = TMPFS

    async def test_damage_under_a_running_store(self) -> None:
        """Reads and writes that meet the damage say that the store is unavailable; the operator is told."""
        path, make, observer = self.folder() / "callfs.sqlite3", Commands(), Observer()
        filling = self.sqlite_store(path)
        await filling.open()
        await DeferredList([filling.apply(make.create(f"/{number}")) for number in range(400)])
        await filling.close()
        store = await self.opened(path, observer=observer)
        self.overwrite_pages(path)
        refusal = await failure(store.walk("/", limit=1000), MetadataUnavailable)
        assert refusal.is_damaged
        assert "damaged" in refusal.message
        assert str(path) not in refusal.message
        await failure(store.apply(make.create("/200/x")), MetadataUnavailable)
        await failure(store.apply(make.make_directory("/sound")), MetadataUnavailable)
        assert (await failure(store.check(), MetadataUnavailable)).is_damaged
        assert {component for component, _ in observer.errors} == {"metadata"}
        assert any("CORRUPT" in error_type for _, error_type in observer.errors)
        self.flushLoggedErrors()

    def overwrite_pages(self, path: Path) -> None:
        """Replace all but the first page with noise."""
        with path.open("r+b") as file:
            file.seek(4096)
            file.write(os.urandom(path.stat().st_size - 4096))

    async def test_a_lock_of_another_process(self) -> None:
        """While another process writes for long, reads go on as ever, in the store and in a reader beside it."""
        path, make = self.folder() / "callfs.sqlite3", Commands()
        store = await self.opened(path)
        await store.apply(make.create("/f"))
        user = DatabaseUser(path, "BEGIN IMMEDIATE", "UPDATE inodes SET owner = 'mallory'")
        self.addCleanup(user.end)
        tool = await self.opened(path, read_only=True)
        for reader in (store, tool):
            inode = await reader.get("/f")
            assert inode is not None
            assert inode.owner == "alice"
            assert len(await reader.walk("/")) == 1
            assert (await reader.statistics()).files == 1
