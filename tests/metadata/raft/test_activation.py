"""The switch of a replicated state to format 3."""

import signal
import sqlite3
import sys
from contextlib import closing

import msgspec
import pytest

from callfs.errors import FileNotFound, InternalError, ResourceLocked
from callfs.metadata.commands import LockPath, NoteCopy
from callfs.metadata.raft.codec import decode_outcome
from callfs.metadata.raft.store import RecentStore, ReplicatedStore
from callfs.metadata.sqlite.activation import FORMAT_2, FORMAT_3
from callfs.model import Preconditions, Principal
from tests.metadata.raft.test_state_machine import StateCase, beginning, step
from tests.support.commands import HOUR, Commands
from tests.support.forking import run
from tests.support.single_log import SingleLog

KILLED = """
import os, signal, sys
from pathlib import Path
from twisted.internet import reactor, task
from callfs.encryption.keys import Keyring
from callfs.metadata.commands import Activate
from callfs.metadata.raft.state_machine import MetadataState
from callfs.telemetry.metrics import Metrics
from tests.metadata.raft.test_state_machine import step

def failpoint(name):
    if name == sys.argv[2]:
        os.kill(os.getpid(), signal.SIGKILL)

async def main(reactor):
    pool = reactor.getThreadPool()
    state = MetadataState(
        Path(sys.argv[1]), reactor=reactor, pool=pool, query_pool=pool, token_bytes=os.urandom,
        op_timeout_seconds=20, observer=Metrics(), failpoint=failpoint,
        keys=Keyring(), on_damaged_content=lambda blob_ids: None,
    )
    await state.open()
    await state.apply([step(5, 3, Activate(at=0), version=6)])

task.react(main)
"""


class TestActivation(StateCase):
    def lock(self, make, path, token):
        at = make.tick()
        return LockPath(
            at=at,
            principal=Principal("alice"),
            path=path,
            token=token,
            ends_at=at + HOUR,
            exclusive=True,
            deep=False,
            owner="",
        )

    def stored(self, folder):
        (path,) = (folder / "state").glob("state-*.sqlite3")
        with closing(sqlite3.connect(path)) as connection:
            keys = [key for (key,) in connection.execute("SELECT key FROM records")]
            return connection.execute("PRAGMA user_version").fetchone()[0], keys

    async def test_the_first_new_entry_activates_all_later_ones(self):
        """This holds even if that entry is rejected, and if a failure makes the batch run under savepoints."""
        for has_failure in (False, True):
            make, folder = Commands(), self.folder()
            state = await self.opened(folder)
            await state.apply(beginning())
            first = make.put("/locked")
            before = [
                first,
                self.lock(make, "/locked", "kept"),
                make.put("/replaced"),
                self.lock(make, "/replaced", "ended"),
                make.remove("/replaced", preconditions=Preconditions(lock_tokens=("ended",))),
                NoteCopy(at=make.tick(), inode_id="a", ends_at=9),
            ]
            await state.apply([step(3 + n, 1 + n, command, version=5) for n, command in enumerate(before)])
            assert self.stored(folder) == (FORMAT_2, [])

            after = [make.remove("/missing"), make.put("/locked"), make.put("/replaced")]
            expected = [FileNotFound, ResourceLocked, None]
            if has_failure:
                after.append(msgspec.structs.replace(make.put("/duplicate"), inode_id=first.inode_id))
                expected.append(InternalError)
            outcomes = await state.apply(
                [step(9 + n, 7 + n, each, version=5 if n else 6) for n, each in enumerate(after)]
            )
            for command, outcome, error in zip(after, outcomes, expected, strict=True):
                if error is not None:
                    with pytest.raises(error):
                        decode_outcome(command, outcome)
            keys = ["change/0000000000000001", "copy/a", "lock//locked\x01kept", "locks-of/alice\x01kept"]
            assert self.stored(folder) == (FORMAT_3, keys)
        await state.close()
        assert len(self.flushLoggedErrors()) == 1

    async def test_kill_during_activation(self):
        """The conversion, the format number and the applied index commit together."""
        before = [self.make.put("/locked"), self.lock(self.make, "/locked", "kept")]
        await self.current.apply([step(3 + n, 1 + n, command, version=5) for n, command in enumerate(before)])
        await self.current.close()
        activated = (FORMAT_3, ["lock//locked\x01kept", "locks-of/alice\x01kept"])
        for failpoint, stored, index in (("before_commit", (FORMAT_2, []), 4), ("after_commit", activated, 5)):
            child = run([sys.executable, "-c", KILLED, str(self.place), f"metadata.{failpoint}"])
            assert child.returncode == -signal.SIGKILL, child.stderr
            assert (await self.current.open()).index == index
            await self.current.close()
            assert self.stored(self.place) == stored

    async def test_reading_records_activates(self):
        """Otherwise an older entry could change the tree after a reader has taken its cursor."""
        folder = self.folder()
        state = self.state(folder)
        log = SingleLog(state)
        await log.start()
        self.addCleanup(log.stop)
        store = ReplicatedStore(log, state)
        await store.open()
        assert self.stored(folder)[0] == FORMAT_2
        assert list(await store.records("change/", "change0")) == []
        assert self.stored(folder)[0] == FORMAT_3

    async def test_a_recent_view_shares_the_state_of_its_store(self):
        """The feed's first cursor depends on the store's ID, which is unknown when the view is created."""
        state = self.state(self.folder())
        log = SingleLog(state)
        await log.start()
        self.addCleanup(log.stop)
        store = ReplicatedStore(log, state)
        view = RecentStore(store, log.read_barrier)
        await store.open()
        assert (view.store_id, await view.get("/")) == (store.store_id, await store.get("/"))
