"""The single-statement lookups of a file agree with the other queries, and show the last commit."""

from typing import Any

from hypothesis.stateful import invariant
from twisted.internet import reactor
from twisted.internet.threads import blockingCallFromThread
from twisted.trial.unittest import TestCase

from callfs.metadata.interfaces import StoredFile
from callfs.metadata.sqlite.store import SqliteStore
from callfs.model import INLINE, Principal
from callfs.permissions import Access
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
                if expected is not None:
                    chain, content = self.call(self.store.get_likely_chain, path, True)
                    assert StoredFile(chain[-1], content) == expected


class FileLookupTests(SqliteBinding, MachineContract, TestCase):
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

    async def check_seen(self, make: Commands, content: bytes, writing: SqliteStore, reading: SqliteStore) -> None:
        """What one store writes is what the other one reads next."""
        await writing.apply(make.put("/file", principal=ALICE, **make.small(content)))
        found = await reading.get_with_content("/file", ALICE)
        assert found is not None
        assert found.content == content
