"""The writer of the SQLite store: group commit, time limits, and failing commits."""

import sqlite3
import threading
from contextlib import closing
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import TestCase

from callfs.errors import InsufficientStorage, InternalError, MetadataUnavailable, OutcomeUnknown, PermissionDenied
from callfs.metadata.sqlite.disk import DatabaseDisk
from callfs.metadata.sqlite.store import SqliteStore
from callfs.metadata.sqlite.writer import CommandWriter
from callfs.model import MAX_INLINE_BYTES
from tests.contract.metadata_base import failure
from tests.metadata.processes import DatabaseUser
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands
from tests.support.mounts import SmallDisk

TIMEOUT = 5.0


class Observer:
    """Keeps what it was told."""

    def __init__(self) -> None:
        self.commits = 0
        self.errors: list[tuple[str, str]] = []

    def metadata_group_commit(self) -> None:
        """A transaction was committed."""
        self.commits += 1

    def error(self, component: str, error_type: str) -> None:
        """Something went wrong."""
        self.errors.append((component, error_type))


class CommitTests(SqliteBinding, TestCase):
    """Commands on their way to the disk."""

    base_folder = TMPFS

    async def setUp(self) -> None:
        self.make = Commands()
        self.path = self.folder() / "callfs.sqlite3"
        self.clock = Clock()
        self.observer = Observer()
        self.steps: list[str] = []
        self.gate = threading.Event()
        self.gate.set()
        self.store: SqliteStore = await self.opened(
            self.path,
            clock=self.clock,
            op_timeout_seconds=TIMEOUT,
            observer=self.observer,
            failpoint=self.reached,
        )
        # Before the store is closed, which waits for the writer, also when a test has failed with the gate closed.
        self.addCleanup(self.gate.set)

    def reached(self, step: str) -> None:
        """On the writer's thread: note the step, and wait before a commit when the test says so."""
        self.steps.append(step)
        if step == "metadata.before_commit":
            self.gate.wait()

    async def test_a_removal_writes_little(self) -> None:
        """The bytes of a small file that is replaced or removed aren't written once more."""
        log = self.path.with_name(self.path.name + "-wal")
        await self.store.apply(self.make.put("/f", **self.make.small(bytes(MAX_INLINE_BYTES))))
        for command in (self.make.put("/f", **self.make.small(b"x")), self.make.remove("/f")):
            before = log.stat().st_size
            await self.store.apply(command)
            assert log.stat().st_size - before < MAX_INLINE_BYTES

    def locked(self) -> DatabaseUser:
        """Another process that has the write lock."""
        user = DatabaseUser(self.path, "BEGIN IMMEDIATE")
        self.addCleanup(user.end)
        return user

    async def test_waiting_commands_share_a_commit(self) -> None:
        """All that waits is committed together, with one fsync, in the order of its coming."""
        user = self.locked()
        waiting = [self.store.apply(self.make.create(f"/{number}")) for number in range(200)]
        user.end()
        written = await gatherResults(waiting)
        assert self.observer.commits == 1
        assert self.steps == ["metadata.before_commit", "metadata.after_commit"]
        assert [result.inode.path for result in written] == [f"/{number}" for number in range(200)]

    async def test_commands_gather_while_more_come(self) -> None:
        """What the next turn of the reactor brings goes with commands that came together, in one commit."""
        results = [self.store.apply(self.make.put(f"/{number}")) for number in range(2)]
        await deferLater(reactor, 0, lambda: results.append(self.store.apply(self.make.put("/2"))))
        await gatherResults(results)
        assert self.observer.commits == 1

    async def test_directories_are_touched_whatever_follows(self) -> None:
        """In one transaction a move of a tree doesn't undo what the command before it did to its directory."""
        await self.store.apply(self.make.make_directory("/a"))
        await self.store.apply(self.make.make_directory("/b/c"))
        before = await self.store.get("/a")
        user = self.locked()
        commands = (self.make.create("/a/f"), self.make.move("/b", "/d"))
        waiting = [self.store.apply(command) for command in commands]
        user.end()
        await gatherResults(waiting)
        after = await self.store.get("/a")
        assert before is not None
        assert after is not None
        assert (after.generation, after.mtime) == (before.generation + 1, commands[0].at)

    async def test_nobody_is_answered_before_the_commit(self) -> None:
        """As long as the commit is under way there is no answer and nothing to be seen."""
        self.gate.clear()
        done = self.store.apply(self.make.create("/f"))
        await self.until(lambda: "metadata.before_commit" in self.steps)
        assert not done.called
        assert await self.store.get("/f") is None
        self.gate.set()
        await done
        assert await self.store.get("/f") is not None

    async def test_a_command_that_waits_too_long_is_withdrawn(self) -> None:
        """Locked out by another process, a command fails in time, and isn't applied when the lock is free."""
        user = self.locked()
        waiting = self.store.apply(self.make.create("/late"))
        await self.until(lambda: self.store.writer.is_locked_out)
        self.clock.advance(TIMEOUT - 1)
        assert not waiting.called
        defer_write = self.store.apply(self.make.create("/in-time"))
        self.clock.advance(1)
        await failure(waiting, MetadataUnavailable)
        assert self.observer.errors == [("metadata", "timeout")]
        assert await self.store.get("/") is not None
        user.end()
        await defer_write
        assert await self.store.get("/late") is None

    async def test_commands_wait_for_a_disk_that_spins_up(self) -> None:
        """Behind a slow commit, a command has six times as long."""
        self.gate.clear()
        first = self.store.apply(self.make.create("/first"))
        await self.until(lambda: "metadata.before_commit" in self.steps)
        late = self.store.apply(self.make.create("/late"))
        self.clock.advance(1)
        in_time = self.store.apply(self.make.create("/in-time"))
        self.clock.pump([1] * int(6 * TIMEOUT - 2))
        assert not late.called
        self.clock.advance(1)
        await failure(late, MetadataUnavailable)
        self.gate.set()
        await gatherResults([first, in_time])
        assert await self.store.get("/late") is None

    async def test_a_command_that_the_writer_has_is_awaited(self) -> None:
        """Once it is on its way to the disk its outcome is waited for, however long it takes."""
        self.gate.clear()
        done = self.store.apply(self.make.create("/f"))
        await self.until(lambda: "metadata.before_commit" in self.steps)
        self.clock.advance(100 * TIMEOUT)
        assert not done.called
        self.gate.set()
        assert (await done).created

    async def test_a_cancelled_command_is_withdrawn(self) -> None:
        """Cancelled while it waits, a command is never applied; others aren't touched."""
        user = self.locked()
        first, second = (self.store.apply(self.make.create(path)) for path in ("/a", "/b"))
        first.cancel()
        await failure(first, CancelledError)
        user.end()
        await second
        assert await self.store.get("/a") is None
        assert self.clock.getDelayedCalls() == []

    async def test_a_command_cancelled_too_late_goes_on(self) -> None:
        """Cancelled when the writer has it, a command goes to its end, and the store stays well."""
        self.gate.clear()
        done = self.store.apply(self.make.create("/f"))
        await self.until(lambda: "metadata.before_commit" in self.steps)
        done.cancel()
        await failure(done, CancelledError)
        self.gate.set()
        await self.store.apply(self.make.create("/g"))
        assert await self.store.get("/f") is not None

    async def test_closing_finishes_what_waits(self) -> None:
        """A store that is closed first applies what it was given."""
        waiting = [self.store.apply(self.make.create(f"/{number}")) for number in range(20)]
        await self.store.close()
        assert all(result.created for result in await gatherResults(waiting))

    async def test_a_command_that_can_not_be_applied_harms_no_other(self) -> None:
        """A command that breaks the store's own rules fails alone, and is logged."""
        blob = self.make.blob()
        results = [
            self.store.apply(command)
            for command in (
                self.make.create("/a", blob=blob),
                self.make.create("/b", blob=blob),
                self.make.create("/c"),
            )
        ]
        assert (await results[0]).created
        await failure(results[1], InternalError)
        assert (await results[2]).created
        assert await self.store.verify() == []
        assert len(self.flushLoggedErrors(sqlite3.IntegrityError)) == 1

    async def test_changes_by_another_connection_are_seen(self) -> None:
        """The inodes that the writer has cached from its last commit are not used after a foreign one."""
        await self.store.apply(self.make.make_directory("/a"))
        with closing(sqlite3.connect(self.path, isolation_level=None)) as other:
            other.execute("UPDATE inodes SET name = 'b' WHERE name = 'a'")
        assert (await self.store.apply(self.make.make_directory("/a"))).created

    async def test_the_log_does_not_grow_without_end(self) -> None:
        """The write-ahead log is brought into the database as it goes, also while a reader is open."""
        await self.opened(self.path, read_only=True)
        log = self.path.with_name(self.path.name + "-wal")
        largest = 0
        for round_number in range(30):
            await gatherResults(
                [self.store.apply(self.make.create(f"/{round_number}/{number}")) for number in range(300)]
            )
            largest = max(largest, log.stat().st_size)
        assert largest < 16 * 1024 * 1024

    async def test_lone_commits_soon_reuse_the_log(self) -> None:
        """The log stops growing, because overwriting it is faster to sync than extending it."""
        for number in range(200):
            await self.store.apply(self.make.create(f"/{number}"))
        assert self.path.with_name(self.path.name + "-wal").stat().st_size < 4 * 1024 * 1024

    async def until(self, condition: Any) -> None:
        """Let the reactor run until something holds."""
        while not condition():
            await deferLater(reactor, 0.001)


class FailingConnection(sqlite3.Connection):
    """
    A connection whose disk fails at a commit.

    :ivar failures: what the next commits fail with: an SQLite result code, or 0 for success.
    """

    failures: list[int]

    def execute(self, sql: str, *args: Any) -> sqlite3.Cursor:
        """Run a statement, or fail."""
        if sql == "COMMIT" and self.failures:
            code = self.failures.pop(0)
            if code:
                error = sqlite3.OperationalError("disk failed")
                error.sqlite_errorcode = code
                raise error
        return super().execute(sql, *args)


class FailedCommitTests(SqliteBinding, TestCase):
    """What becomes of commands when a COMMIT fails."""

    base_folder = TMPFS

    async def setUp(self) -> None:
        self.make = Commands()
        self.path = self.folder() / "callfs.sqlite3"
        store = self.sqlite_store(self.path)
        await store.open()
        await store.close()
        self.connection = sqlite3.connect(
            self.path, isolation_level=None, check_same_thread=False, factory=FailingConnection
        )
        self.connection.failures = []
        self.observer = Observer()
        self.writer = CommandWriter(
            self.connection,
            DatabaseDisk(self.path),
            reactor=reactor,
            clock=Clock(),
            op_timeout_seconds=TIMEOUT,
            observer=self.observer,
            failpoint=lambda step: None,
        )
        self.writer.start()

    async def reopened(self) -> SqliteStore:
        """The store as it is after the writer's end."""
        await self.writer.stop()
        return await self.opened(self.path)

    async def fails_with(self, error: type[Exception], *codes: int) -> None:
        """Two commands fail, with this error, when commits fail with these codes; nothing of them remains."""
        self.connection.failures = list(codes)
        waiting: list[Deferred[Any]] = [self.writer.submit(self.make.create(f"/{n}")) for n in range(2)]
        for deferred in waiting:
            await failure(deferred, error)
        assert self.connection.failures == []
        await self.writer.submit(self.make.create("/after"))
        store = await self.reopened()
        assert [inode.path for inode in await store.walk("/")] == ["/after"]
        self.flushLoggedErrors()

    async def test_a_failed_commit_leaves_nothing_in_the_cache(self) -> None:
        """A file whose commit failed can be created again."""
        await self.writer.submit(self.make.create("/before"))
        self.connection.failures = [sqlite3.SQLITE_IOERR_WRITE]
        await failure(self.writer.submit(self.make.create("/f")), MetadataUnavailable)
        assert (await self.writer.submit(self.make.create("/f"))).created
        await self.writer.stop()

    async def test_a_failed_fsync_that_was_overwritten(self) -> None:
        """When a further commit succeeds, the failed one is certain not to have happened."""
        await self.fails_with(MetadataUnavailable, sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_FSYNC, 0)
        assert self.observer.errors
        assert self.observer.commits == 1

    async def test_a_failed_fsync_that_stays(self) -> None:
        """When no further commit succeeds, it can't be told what a crash would bring back."""
        await self.fails_with(OutcomeUnknown, *[sqlite3.SQLITE_IOERR_FSYNC] * 4)

    async def test_a_full_disk(self) -> None:
        """A log that couldn't be written to its end has no commit in it."""
        await self.fails_with(InsufficientStorage, sqlite3.SQLITE_FULL)

    async def test_a_failed_write(self) -> None:
        """The same for any error of a write."""
        await self.fails_with(MetadataUnavailable, *[sqlite3.SQLITE_IOERR_WRITE] * 4)


@pytest.mark.root
class DiskTests(SqliteBinding, TestCase):
    """What SQLite calls an I/O error may be a full quota or a read-only file system: the disk itself tells."""

    base_folder = TMPFS

    async def writer_on(self, disk: SmallDisk, *codes: int, deleted: int = 0) -> CommandWriter:
        """
        A writer whose next commits fail with these codes, as if its database with the file ``/f`` were there.

        :param deleted: so many small files have left their room in it.
        """
        path = self.folder() / "callfs.sqlite3"
        store = self.sqlite_store(path)
        await store.open()
        await store.apply(self.make.create("/f"))
        for number in range(deleted):
            await store.apply(self.make.create(f"/{number}", **self.make.small(bytes(MAX_INLINE_BYTES))))
        for number in range(deleted):
            await store.apply(self.make.remove(f"/{number}"))
        await store.close()
        connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, factory=FailingConnection)
        connection.failures = list(codes)
        writer = CommandWriter(
            connection,
            DatabaseDisk(disk.inside / "callfs.sqlite3"),
            reactor=reactor,
            clock=Clock(),
            op_timeout_seconds=TIMEOUT,
            observer=self.observer,
            failpoint=lambda step: None,
        )
        writer.start()
        self.addCleanup(self.flushLoggedErrors)
        self.addCleanup(writer.stop)
        return writer

    def setUp(self) -> None:
        self.make = Commands()
        self.observer = Observer()
        self.disk = SmallDisk(self.folder(), 1 << 20)
        self.addCleanup(self.disk.close)

    async def test_read_only(self) -> None:
        """A file system that the kernel has made read-only after an error is called by its name."""
        self.disk.make_read_only()
        writer = await self.writer_on(self.disk, *[sqlite3.SQLITE_IOERR_WRITE] * 4)
        refusal = await failure(writer.submit(self.make.create("/g")), InsufficientStorage)
        assert "read-only" in refusal.message
        assert (await writer.submit(self.make.create("/g"))).created

    async def test_a_full_quota(self) -> None:
        """It counts as a full disk: new files are refused, and a removal is tried again until it succeeds."""
        self.disk.fill()
        writer = await self.writer_on(self.disk, sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_WRITE)
        refusal = await failure(writer.submit(self.make.create("/g")), InsufficientStorage)
        assert "full (0 B free)" in refusal.message
        assert (await writer.submit(self.make.remove("/f"))).count == 1
        self.disk.free()

    async def test_permissions_come_before_space(self) -> None:
        """A refusal for space would start a purge of the history."""
        self.disk.fill()
        writer = await self.writer_on(self.disk, sqlite3.SQLITE_FULL)
        await failure(writer.submit(self.make.put("/f")), InsufficientStorage)
        await failure(writer.submit(self.make.put("/f", "bob")), PermissionDenied)

    async def test_room_in_the_database(self) -> None:
        """It is tried on a full disk; while the log can't grow all the same, the operator is told once."""
        self.disk.fill()
        writer = await self.writer_on(self.disk, *[sqlite3.SQLITE_FULL] * 3, deleted=20)
        for _ in range(3):
            await failure(writer.submit(self.make.create("/g")), InsufficientStorage)
        assert len(self.observer.errors) == 1
        assert (await writer.submit(self.make.create("/g"))).created


class FailedWriterTests(SqliteBinding, TestCase):
    """A writer that meets a fault of the program itself."""

    base_folder = TMPFS

    async def test_nobody_waits_for_a_writer_that_is_gone(self) -> None:
        """What it had is of unknown outcome, what comes later is refused, readiness says so, reads go on."""

        def reached(step: str) -> None:
            raise RuntimeError(f"fault at {step}")

        make = Commands()
        store = await self.opened(self.folder() / "callfs.sqlite3", failpoint=reached)
        await failure(store.apply(make.create("/f")), OutcomeUnknown)
        await failure(store.apply(make.create("/g")), MetadataUnavailable)
        await failure(store.check(), MetadataUnavailable)
        assert await store.get("/") is not None
        assert len(self.flushLoggedErrors(RuntimeError)) == 1
