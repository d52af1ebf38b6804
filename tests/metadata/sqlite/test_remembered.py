"""What the SQLite store remembers of earlier reads is never older than the last commit."""

from __future__ import annotations

import os
from typing import Any

from hypothesis.stateful import invariant
from twisted.internet import reactor
from twisted.internet.task import Clock
from twisted.internet.threads import blockingCallFromThread
from twisted.trial.unittest import TestCase

from callfs.metadata.interfaces import StoredFile
from callfs.metadata.sqlite.activity import COUNTER_BYTES, WriterActivity
from callfs.metadata.sqlite.shared_store import SharedSqliteStore
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import INLINE, Principal
from callfs.permissions import Access
from callfs.runtime.shared_memory import shared_memory
from tests.contract.metadata_machine import MachineContract, MetadataMachine
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands

ALICE, BOB = Principal("alice"), Principal("bob")
WATCHED = ("/a", "/a!", "/a/a", "/a/a!", "/a/a/a")


class FileMachine(MetadataMachine):
    """Compares what is looked up with what the database says."""

    @invariant()
    def same_files(self) -> None:
        """A file is found as the chain of directories above it and its bytes say."""
        for path in WATCHED:
            for user in (ALICE, BOB):
                inode = Access.along(user, self.call(self.store.get_chain, path)).inode
                expected = None
                if inode.path == path:
                    blob = inode.blob
                    small = blob is not None and blob.placement == INLINE
                    expected = StoredFile(inode, self.call(self.store.get_content, blob.id) if small else None)
                assert self.call(self.store.get_with_content, path, user) == expected


class RememberedTests(SqliteBinding, MachineContract, TestCase):
    """Random commands, and the same files looked up after each of them."""

    provider = SqliteStore
    base_folder = TMPFS
    machine = FileMachine
    machine_examples = 15

    async def test_reads_beside_a_commit(self) -> None:
        """As soon as the database has a change, a read shows it, though nobody was told that it is done."""
        seen: list[tuple[str, bytes | None]] = []

        def look(step: str) -> None:
            """On the writer's thread."""
            found: Any = blockingCallFromThread(reactor, store.get_with_content, "/file", ALICE)
            seen.append((step.removeprefix("metadata."), found and found.content))

        make = Commands()
        store = await self.opened(self.folder() / "callfs.sqlite3", failpoint=look)
        for content in (b"one", b"two"):
            await self.check_seen(make, content, store, store)
        assert seen == [
            ("before_commit", None),
            ("after_commit", b"one"),
            ("before_commit", b"one"),
            ("after_commit", b"two"),
        ]

    async def test_commits_of_another_process(self) -> None:
        """A store that only reads sees what the one beside it commits."""
        make = Commands()
        self.database = self.folder() / "callfs.sqlite3"
        writing = await self.opened(self.database)
        reading: Any = await self.open_other()
        for content in (b"one", b"two"):
            await self.check_seen(make, content, writing, reading)

    async def test_a_process_that_is_left_over(self) -> None:
        """One that stood still while the daemon was killed and started again sees what the new one commits."""
        make, clock = Commands(), Clock()
        path, memory = self.folder() / "callfs.sqlite3", shared_memory("activity", COUNTER_BYTES)
        self.addCleanup(os.close, memory)
        former = await self.opened(path, activity=WriterActivity(memory))
        reading = SharedSqliteStore(
            path,
            reactor=reactor,
            clock=clock,
            pool=self.pool(),
            token_bytes=make.token_bytes,
            op_timeout_seconds=20.0,
            submit=former.apply,
            on_corruption=former.stop_changes,
            activity=WriterActivity(memory),
        )
        await reading.open()
        self.addCleanup(reading.close)
        await self.check_seen(make, b"one", former, reading)
        await former.close()
        clock.advance(1)
        await self.check_seen(make, b"two", await self.opened(path), reading)

    async def check_seen(self, make: Commands, content: bytes, writing: SqliteStore, reading: SqliteStore) -> None:
        """What one store writes is what the other one reads next."""
        await writing.apply(make.put("/file", principal=ALICE, **make.small(content)))
        found = await reading.get_with_content("/file", ALICE)
        assert found is not None
        assert found.content == content


def test_writer_activity() -> None:
    """At rest there is a number, another one after each commit; during a commit there is none."""
    activity = WriterActivity()
    before = activity.idle_sequence()
    with activity:
        during = activity.idle_sequence()
    assert during is None
    assert before != activity.idle_sequence() is not None
