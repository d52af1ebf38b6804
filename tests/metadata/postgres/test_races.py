"""Two nodes on one PostgreSQL: one is held in the middle of a command, and the other goes on as far as it can."""

import threading
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from callfs.errors import (
    BadRequest,
    CallFSError,
    Conflict,
    FileNotFound,
    LinkNotFound,
    LinkUsed,
    PermissionDenied,
    ResourceLocked,
)
from callfs.metadata.commands import (
    Command,
    Locked,
    LockPath,
    MarkDamaged,
    Moved,
    Purged,
    Removed,
    TakeApart,
    UnlockPath,
    WriteRecords,
    Written,
)
from callfs.metadata.feed import CHANGES
from callfs.metadata.postgres import commit, standby
from callfs.metadata.postgres.locks import MAX_LOCKED_DEPTH
from callfs.metadata.postgres.statements import execute_statements
from callfs.metadata.postgres.store import PostgresStore
from callfs.metadata.records import SetRecord
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import Preconditions, Principal
from tests.contract.metadata_records import replay
from tests.metadata.postgres.binding import PostgresBinding
from tests.support.commands import ADMIN, NODE, Commands

STEPS = ("metadata.decided", "metadata.before_commit")
"""All is asked and nothing written; all is written and nobody sees it."""
SECONDS = 30


class HeldStep:
    """Stops the first command that comes to a step, on its thread, until it is let go."""

    def __init__(self, step: str) -> None:
        self.reached = threading.Event()
        self.let_go = threading.Event()
        self._step = step
        self._threads = set()

    def __call__(self, step: str) -> None:
        self._threads.add(threading.current_thread())
        if step == "metadata.decided":
            self._hold(step)

    def commit(self, connection, statements=()):
        """Commit as a slow server does, with a pause after the statements that arrive with the COMMIT."""
        if threading.current_thread() in self._threads:
            execute_statements(connection, statements)
            statements = ()
            self._hold("metadata.before_commit")
        standby.commit(connection, statements)

    def _hold(self, step):
        if step == self._step and not self.reached.is_set():
            self.reached.set()
            assert self.let_go.wait(SECONDS)


class RaceTests(PostgresBinding, TestCase):
    """Every race is run with the first command held at each of the steps."""

    async def new_stores(self, step: str) -> None:
        """Two nodes on an empty store; the first command of one of them will be held."""
        self.make = Commands()
        self.held = HeldStep(step)
        self.patch(commit, "commit", self.held.commit)
        self.addCleanup(self.held.let_go.set)
        self.dsn = self.server().new_schema()
        self.holding = await self.opened(self.dsn, failpoint=self.held)
        self.other: PostgresStore = await self.opened(self.dsn)

    async def race(self, held: Command[Any], *others: Command[Any]) -> list[Any]:
        """The results or refusals of a command that is held, and of others, one after the other, meanwhile."""
        first = outcome(self.holding.apply(held))
        assert await deferToThread(self.held.reached.wait, SECONDS)
        outcomes = []
        for command in others:
            result = outcome(self.other.apply(command))
            await self.ended_or_waits(result)
            outcomes.append(result)
        self.held.let_go.set()
        results = [await first, *[await result for result in outcomes]]
        assert await self.other.verify() == []
        changes = [record.value for record in await CHANGES.read_page(self.other)]
        assert sorted(replay(changes)) == await self.listed()
        return results

    async def ended_or_waits(self, result: Deferred[Any]) -> None:
        """A command is done, or can't go on before another one ends."""
        while not result.called:
            if self.server().execute("SELECT 1 FROM pg_locks WHERE NOT granted"):
                break
            await deferLater(reactor, 0.005)

    async def take_apart(self) -> None:
        """All that was removed goes."""
        while (await self.other.apply(self.taking_apart())).count:
            pass
        assert await self.other.verify() == []

    def taking_apart(self) -> TakeApart:
        """A step of the janitor's."""
        return TakeApart(at=self.make.tick(), garbage_not_before_at=self.make.now)

    async def listed(self) -> list[str]:
        """All paths."""
        return [inode.path for inode in await self.other.walk("/")]

    async def create(self, *paths: str) -> None:
        """Files that are there before."""
        for path in paths:
            await self.other.apply(self.make.create(path))

    async def test_a_write_and_a_rename_of_its_ancestor(self) -> None:
        """The feed has the path that the file had when it was written, also below the deepest locked level."""
        for step in STEPS:
            for top in ("", "/deep" * (MAX_LOCKED_DEPTH + 1)):
                await self.new_stores(step)
                await self.create(f"{top}/a/b/old")
                await self.race(self.make.put(f"{top}/a/b/f"), self.make.move(f"{top}/a", f"{top}/z"))
                assert await self.other.get(f"{top}/z/b/f") is not None

    async def test_nodes_started_before_and_after_a_restore(self) -> None:
        """They still exclude each other, although the restored tables have new OIDs."""
        await self.new_stores("metadata.decided")
        with self.server().connect(self.dsn) as connection:
            (schema,) = connection.execute("SELECT current_schema()").fetchone()
            connection.execute(f"DROP SCHEMA {schema} CASCADE; CREATE SCHEMA {schema}")
        self.other = await self.opened(self.dsn)
        await self.create("/a/b/old")
        await self.race(self.make.put("/a/b/f"), self.make.move("/a", "/z"))

    async def test_a_change_that_commits_late(self) -> None:
        """A reader that is already past a later change still gets it, at the next position."""
        await self.new_stores("metadata.before_commit")
        await self.create("/a/f", "/b/f")
        late = self.holding.apply(self.make.create("/a/late"))
        assert await deferToThread(self.held.reached.wait, SECONDS)
        await self.create("/b/early")
        early = await CHANGES.read_last(self.other)
        self.held.let_go.set()
        await late
        found = [early, *await CHANGES.read_page(self.other, after=early.name)]
        assert [(int(each.name), each.value.after.path) for each in found] == [(5, "/b/early"), (6, "/a/late")]

    async def test_a_link_is_used_while_it_passes_to_a_successor(self) -> None:
        """It works exactly once, whichever command is first."""
        for step in STEPS:
            for used_first in (True, False):
                await self.new_stores(step)
                old = (await self.other.apply(self.make.create("/old"))).inode
                link = await self.other.apply(self.make.issue_link(old))
                await self.other.apply(self.make.move("/old", "/old~"))
                await self.other.apply(self.make.put("/saved"))
                pair = [self.make.claim_link(link.token_hash), self.make.move("/saved", "/new", succeeds=old.id)]
                outcomes = await self.race(*(pair if used_first else reversed(pair)))
                assert not any(isinstance(each, CallFSError) for each in outcomes)
                assert (await self.other.get_link(link.token_hash)).inode_id == (await self.other.get("/new")).id
                assert type(await outcome(self.other.apply(self.make.claim_link(link.token_hash)))) is LinkUsed

    async def test_two_assert_that_the_other_record_is_absent(self) -> None:
        """Only one is applied, although they have different locks."""
        for step in STEPS:
            await self.new_stores(step)
            first, second = (
                WriteRecords(at=0, lock=own, writes=(SetRecord(other, None, None), SetRecord(own, None, b"")))
                for own, other in (("a/", "b/"), ("b/", "a/"))
            )
            assert {type(each) for each in await self.race(first, second)} == {type(None), Conflict}

    async def test_an_unlock_through_a_descendant(self) -> None:
        """It changes the locked directory, so it waits for the writes in that directory."""
        await self.new_stores("metadata.decided")
        await self.create("/d/f")
        lock = {"at": self.make.tick(), "principal": Principal("alice"), "token": "t"}
        await self.other.apply(LockPath(**lock, path="/d", ends_at=2**62, exclusive=True, deep=True, owner=""))
        write = self.holding.apply(self.make.create("/d/g", preconditions=Preconditions(lock_tokens=("t",))))
        assert await deferToThread(self.held.reached.wait, SECONDS)
        unlock = self.other.apply(UnlockPath(**lock, path="/d/f"))
        await self.ended_or_waits(unlock)
        assert not unlock.called
        self.held.let_go.set()
        await write
        await unlock

    async def test_a_successor_waits_for_a_fenced_write(self) -> None:
        """The write is on another path, and must still not commit after the next holder has its lock."""
        await self.new_stores(STEPS[1])
        await self.create("/inbox/f", "/films/old")
        lease = {"principal": Principal("alice"), "path": "/inbox/f", "exclusive": True, "deep": True, "owner": ""}
        await self.other.apply(LockPath(**lease, at=self.make.tick(), token="t", ends_at=2**61, within=()))
        write = self.holding.apply(self.make.create("/films/f", preconditions=Preconditions(leases=("t",))))
        assert await deferToThread(self.held.reached.wait, SECONDS)
        successor = self.other.apply(LockPath(**lease, at=2**61, token="u", ends_at=2**62, within=()))
        await self.ended_or_waits(successor)
        has_waited = not successor.called
        self.held.let_go.set()
        await write
        await successor
        assert has_waited

    async def test_two_moves_towards_each_other(self) -> None:
        """One folder comes into the other, and never each into the other, where no path would lead."""
        for step in STEPS:
            await self.new_stores(step)
            await self.create("/x/f", "/y/g")
            moved, refused = await self.race(self.make.move("/x", "/y/x"), self.make.move("/y", "/x/y"))
            assert (type(moved), type(refused)) == (Moved, BadRequest)
            assert await self.listed() == ["/y", "/y/g", "/y/x", "/y/x/f"]

    async def test_a_folder_is_moved_out_of_a_tree_that_is_removed(self) -> None:
        """It is saved with all that is in it, or gone with the tree: its files are never lost under a new name."""
        for step in STEPS:
            for saved in (True, False):
                await self.new_stores(step)
                await self.create("/t/sub/f", "/t/g")
                pair = [self.make.move("/t/sub", "/sub"), self.make.remove("/t", recursive=True)]
                first, second = await self.race(*(pair if saved else reversed(pair)))
                assert (type(first), type(second)) == ((Moved, Removed) if saved else (Removed, FileNotFound))
                await self.take_apart()
                assert await self.listed() == (["/sub", "/sub/f"] if saved else [])

    async def test_somebody_elses_file_is_created_in_a_tree_that_is_removed(self) -> None:
        """Its owner keeps it: the tree stays, or the file is where the tree was."""
        for step in STEPS:
            for path in ("/t/theirs", "/t/a/b/theirs"):
                for created_first in (True, False):
                    await self.new_stores(step)
                    await self.create("/t/a/b/mine")
                    pair = [self.make.create(path, "bob"), self.make.remove("/t", recursive=True)]
                    first, second = await self.race(*(pair if created_first else reversed(pair)))
                    created, removed = (first, second) if created_first else (second, first)
                    assert isinstance(created, Written)
                    assert isinstance(removed, Removed | PermissionDenied)
                    await self.take_apart()
                    assert await self.other.get(path) == created.inode
                    assert (await self.other.get("/t/a/b/mine") is None) == isinstance(removed, Removed)

    async def test_a_folder_is_given_away_while_a_file_is_created_in_it(self) -> None:
        """Whose a tree is stays known: nobody removes a file of another user with a folder of his own."""
        for step in STEPS:
            for given_first in (True, False):
                await self.new_stores(step)
                await self.create("/t/mine")
                give = self.make.change("/t", principal=ADMIN, owner="bob")
                pair = [give, self.make.create("/t/f", "bob")]
                outcomes = await self.race(*(pair if given_first else reversed(pair)))
                assert {type(each) for each in outcomes} == {Moved, Written}
                remove = self.make.remove("/t", recursive=True, principal=Principal("bob"))
                assert type(await outcome(self.other.apply(remove))) is PermissionDenied

    async def test_a_file_is_moved_out_of_a_tree_that_is_taken_apart(self) -> None:
        """The removal waits for the move, so the file keeps its content."""
        for step in STEPS:
            await self.new_stores(step)
            await self.create("/t/f", "/t/g")
            removed = self.make.remove("/t", recursive=True)
            move, *others = await self.race(self.make.move("/t/f", "/f"), removed, self.taking_apart())
            assert type(others[0]) is Removed
            await self.take_apart()
            assert isinstance(move, Moved)
            assert await self.listed() == ["/f"]
            assert len(await self.other.garbage(2**62, "localfs", "node-1")) == 1

    async def test_a_file_comes_into_a_tree_that_is_taken_apart(self) -> None:
        """It goes with its folder, or the folder is made again for it: it is never without one."""
        for step in STEPS:
            await self.new_stores(step)
            await self.create("/t/a/f")
            removed = self.make.remove("/t", recursive=True)
            created, *_ = await self.race(self.make.create("/t/a/new"), removed, self.taking_apart())
            assert isinstance(created, Written)
            await self.take_apart()
            assert await self.listed() in ([], ["/t", "/t/a", "/t/a/new"])

    async def test_a_file_is_locked_while_it_is_written(self) -> None:
        """Who has a lock has it after every write that began without one; who writes later is refused."""
        for step in STEPS:
            for written_first in (True, False):
                await self.new_stores(step)
                await self.create("/f")
                at = self.make.tick()
                lock = LockPath(
                    at=at,
                    principal=Principal("alice"),
                    path="/f",
                    token="urn:x",
                    ends_at=at + 10**9,
                    exclusive=True,
                    deep=False,
                    owner="",
                )
                pair = [self.make.put("/f"), lock]
                first, second = await self.race(*(pair if written_first else reversed(pair)))
                written, locked = (first, second) if written_first else (second, first)
                assert type(written) is (Written if written_first else ResourceLocked)
                assert isinstance(locked, Locked)
                assert locked.inode == await self.other.get("/f")

    async def test_a_link_to_what_is_removed(self) -> None:
        """A link that is used while its file's tree goes works once before, or not at all."""
        for step in STEPS:
            await self.new_stores(step)
            await self.create("/t/f")
            inode = await self.other.get("/t/f")
            assert inode is not None
            link = await self.other.apply(self.make.issue_link(inode))
            use = self.make.claim_link(link.token_hash)
            removed, used = await self.race(self.make.remove("/t", recursive=True), use)
            assert isinstance(removed, Removed)
            again = await outcome(self.other.apply(self.make.claim_link(link.token_hash)))
            assert not isinstance(used, CallFSError) or type(used) is LinkNotFound
            assert type(again) is LinkNotFound

    async def test_two_find_damage_in_one_file(self) -> None:
        """Both marks are kept."""
        for step in STEPS:
            await self.new_stores(step)
            inode = (await self.other.apply(self.make.create("/f", **self.make.coded(NODE, NODE, NODE)))).inode
            assert inode.blob is not None
            damaged = [shard.id for shard in inode.blob.shards[:2]]
            marks = [MarkDamaged(at=self.make.tick(), inode_id=inode.id, damaged=(each,)) for each in damaged]
            assert await self.race(*marks) == [Purged(1), Purged(1)]
            assert damaged_ids(await self.other.get("/f")) == set(damaged)

    async def test_who_never_waits_for_a_tree_that_is_moved(self) -> None:
        """A move blocks no read, and no write outside its source and destination."""
        for step in STEPS:
            await self.new_stores(step)
            await self.create("/x/a/f", "/y/g", "/z/1", "/z/2")
            others: list[Command[Any]] = [
                self.make.create("/z/3"),
                self.make.put("/z/1"),
                self.make.move("/z/2", "/z/a/2", create_parents=True),
                self.make.put("/y/g"),
                self.make.remove("/z/1"),
            ]
            moving = outcome(self.holding.apply(self.make.move("/x", "/y/x")))
            assert await deferToThread(self.held.reached.wait, SECONDS)
            for command in others:
                assert not isinstance(await outcome(self.other.apply(command)), CallFSError)
            assert await self.other.get("/x/a/f") is not None
            assert not moving.called
            self.held.let_go.set()
            assert isinstance(await moving, Moved)
            assert await self.listed() == [
                "/y",
                "/y/g",
                "/y/x",
                "/y/x/a",
                "/y/x/a/f",
                "/z",
                "/z/3",
                "/z/a",
                "/z/a/2",
            ]
            assert await self.other.verify() == []


def outcome(result: Deferred[Any]) -> Deferred[Any]:
    """The result of a command, or its refusal as a value."""

    def refused(failure: Any) -> CallFSError:
        failure.trap(CallFSError)
        refusal: CallFSError = failure.value
        return refusal

    return result.addErrback(refused)
