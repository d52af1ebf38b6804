"""Upgraded nodes take over the Raft directories of the samples."""

import errno
import secrets
import shutil
import sqlite3
from contextlib import closing

import pytest
from twisted.trial.unittest import TestCase

from callfs.cluster.log.file import FILE_NAME, LogFile, LogUnusable
from callfs.cluster.log.lost_majority import Recovery
from callfs.errors import MetadataUnavailable, UpgradeWaiting
from callfs.metadata.raft.state_files import current_state
from callfs.metadata.refused_changes import REFUSED_CHANGES
from callfs.metadata.sqlite.statements import INLINE_CONTENTS
from callfs.offline.store_files import read_snapshot_meta
from callfs.raft.messages import Entry, EntryKind
from callfs.raft.types import HardState, Write
from tests.cluster.nodes import logged, until
from tests.migrations.raft.old_clusters import SAMPLES, equal_rows, old_cluster, rows
from tests.support.commands import Commands

OLD_LOG_VERSION = 2
STEPS = ["copied", "applied", "stored", "downloaded", "switched", "finished"]


class Crash(Exception):
    """Stops a node at a step, without any cleanup of its files."""


def log_version(place):
    with closing(sqlite3.connect(place.folder / FILE_NAME)) as connection:
        return connection.execute("PRAGMA user_version").fetchone()[0]


def refusal(place):
    """Return the error with which a node refuses a read."""
    errors = []
    place.node.read_barrier().addErrback(lambda failure: errors.append(failure.value))
    return errors[0] if errors else None


async def waits_for(place, names):
    await until(lambda: getattr(refusal(place), "nodes", None) == names, f"a wait for {names}")


async def start(places):
    for place in places:
        await place.start()


async def paths_of(place):
    return {each.path for each in await (await place.store()).walk("/", limit=10_000)}


async def assert_serves(places):
    """Check that some nodes have equal rows, that those are consistent, and that a change reaches all."""
    store = await places[0].store()
    await store.apply(Commands().make_directory("/after-the-upgrade", "root"))
    await equal_rows(places)
    assert await (await places[-1].store()).verify() == []
    assert "/after-the-upgrade" in await paths_of(places[-1])


class SampleTests(TestCase):
    """One test for each sample is added below."""

    async def check(self, sample):
        cluster = old_cluster(self, sample)
        places = list(cluster.places.values())
        await start(places)
        await assert_serves(places)
        for place in places:
            assert len(list((place.folder / "state").glob("*.sqlite3"))) == 1
        assert await REFUSED_CHANGES.read_page(await places[0].store()) == []


for _sample in SAMPLES:

    async def _test(self, sample=_sample):
        await self.check(sample)

    setattr(SampleTests, f"test_{_sample.replace('-', '_').replace('/', '_')}", _test)


class TakeoverTests(TestCase):
    def setUp(self):
        self.cluster = old_cluster(self)
        self.places = self.first, self.second, self.third = list(self.cluster.places.values())

    async def expected_paths(self):
        """Return the tree after an undisturbed upgrade of another copy of the sample."""
        places = list(old_cluster(self).places.values())
        await start(places)
        return await paths_of(places[0]) | {"/after-the-upgrade"}

    async def test_a_minority_waits_and_changes_nothing(self):
        before = rows(self.first.folder), sorted((self.first.folder / "state").glob("*.sqlite3"))
        await self.first.start()
        await waits_for(self.first, ("node-2", "node-3"))
        assert isinstance(refusal(self.first), UpgradeWaiting)
        assert "node-2, node-3" in refusal(self.first).message
        await self.first.node.stop()
        assert log_version(self.first) == OLD_LOG_VERSION
        assert (rows(self.first.folder), sorted((self.first.folder / "state").glob("*.sqlite3"))) == before

    async def test_the_node_with_the_shortest_log_comes_first_and_the_last_node_late(self):
        await start([self.third, self.second])
        await assert_serves([self.third, self.second])
        for place in (self.third, self.second):
            await place.node.stop()
            await place.start()
        await self.first.start()
        await equal_rows(self.places)
        assert await paths_of(self.first) == await self.expected_paths()

    async def test_a_late_node_cannot_serve_its_old_state(self):
        await start([self.first, self.second])
        await equal_rows([self.first, self.second])
        self.third.reached = self.crash_at("finished")
        await self.third.start()
        await until(lambda: self.third.failures, "the crash")
        await self.third.node.stop()
        assert read_snapshot_meta(current_state(self.third.folder)).index == 0
        self.flushLoggedErrors(Crash)

    async def test_a_late_node_dials_its_former_peers(self):
        """Its address may have changed, and it has no membership until its snapshot arrives."""
        await start([self.first, self.second])
        await equal_rows([self.first, self.second])
        self.third.reached = self.crash_at("finished")
        await self.third.start()
        await until(lambda: self.third.failures, "the crash")
        for place in self.places:
            await place.node.stop()
        await self.third.start()
        assert self.third.transport.connected() == ("node-1", "node-2")
        self.flushLoggedErrors(Crash)

    async def test_nodes_that_went_back_do_not_lose_their_changes_to_an_earlier_upgrade(self):
        other = old_cluster(self)
        await start([other["node-2"], other["node-3"]])
        await equal_rows([other["node-2"], other["node-3"]])
        await other["node-3"].node.stop()
        with closing(LogFile(self.first.folder, "node-1")) as log:
            saved = log.open(secrets.token_bytes).saved
            term, index = saved.hard_state.term + 1, saved.entries[-1].index + 1
            entries = (Entry(index, term, EntryKind.NOOP, b""),)
            log.apply_write(Write(number=0, entries=entries, hard_state=HardState(term, None, index)))
        shutil.rmtree(self.third.folder)
        shutil.copytree(other["node-3"].folder, self.third.folder)
        await start([self.third, self.first])
        await until(lambda: self.first.failures, "the refusal")
        assert "node-3 is from an earlier upgrade" in self.first.failures[0]
        await self.first.node.stop()
        assert log_version(self.first) == OLD_LOG_VERSION

    def crash_at(self, step, count=1):
        seen = []

        def reached(name):
            if name == f"takeover.{step}":
                seen.append(name)
                if len(seen) == count:
                    raise Crash

        return reached

    async def crash_and_restart(self, step, count):
        """Crash each node at a step. Only a majority runs at first, so that it needs every node."""
        self.setUp()
        running = [self.first, self.third]
        for place in running:
            place.reached = self.crash_at(step, count)
        await start(running)
        crashes = 0
        while crashed := await until(
            lambda: (
                (not any(each.failures for each in running) and all(each.is_up for each in running))
                or [each for each in running if each.failures]
            ),
            "a crash or the end",
        ):
            if crashed is True:
                break
            for place in crashed:
                crashes += 1
                await place.node.stop()
                place.failures.clear()
                await place.start()
        assert crashes == len(self.flushLoggedErrors(Crash)) > 0
        await self.second.start()
        await assert_serves(self.places)
        return await paths_of(self.second)

    async def test_a_crash_at_every_step(self):
        expected = await self.expected_paths()
        for step, count in [*((each, 1) for each in STEPS), ("stored", 2), ("stored", 3)]:
            assert await self.crash_and_restart(step, count) == expected, (step, count)

    test_a_crash_at_every_step.timeout = 200

    async def test_the_candidate_dies_for_good(self):
        """It has accepted its own copy, which no other node has."""
        self.first.reached = self.crash_at("stored", 2)
        await start([self.first, self.third])
        await until(lambda: self.first.failures, "the crash")
        await self.second.start()
        await assert_serves([self.second, self.third])
        await self.first.node.stop()
        self.first.failures.clear()
        await self.first.start()
        await equal_rows(self.places)
        self.flushLoggedErrors(Crash)

    async def test_a_full_disk_delays_the_takeover_and_leaves_the_way_back(self):
        def no_space(step):
            if step == "takeover.applied":
                raise OSError(errno.ENOSPC, "No space left on device")

        self.first.reached = no_space
        with logged("raft_takeover_failed") as lines:
            await start([self.first, self.third])
            await until(lambda: lines, "the failure")
        assert "No space left" in lines[0]
        assert type(refusal(self.first)) is MetadataUnavailable
        await self.third.node.stop()
        assert log_version(self.third) == OLD_LOG_VERSION
        await until(lambda: len(list((self.first.folder / "state").glob("*.sqlite3"))) == 1, "the cleanup")
        self.first.reached = lambda _: None
        await self.third.start()
        await assert_serves([self.first, self.third])

    def corrupt(self, place, statement):
        with closing(sqlite3.connect(current_state(place.folder), isolation_level=None)) as connection:
            connection.executescript(statement)

    async def test_a_damaged_state_does_not_replace_the_others(self):
        self.corrupt(
            self.first,
            "CREATE TABLE rot (a, b); CREATE INDEX rotten ON rot (a); INSERT INTO rot VALUES (1, 2);"
            "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE INDEX rotten ON rot (b)' "
            "WHERE name = 'rotten'",
        )
        with logged("raft_takeover_failed") as lines:
            await start([self.first, self.third])
            await until(lambda: lines, "the failure")
        assert "damaged" in lines[0]
        await self.second.start()
        assert "rot" not in await equal_rows(self.places)

    async def test_a_damaged_download_is_repeated(self):
        handle, damaged = None, []

        def handle_request(peer, payload):
            def flip(data):
                if len(data) < 4096 or damaged:
                    return data
                damaged.append(data)
                return data[:-1] + bytes([data[-1] ^ 1])

            return handle(peer, payload).addCallback(flip)

        await self.first.start()
        handle, self.first.node.handle_request = self.first.node.handle_request, handle_request
        with logged("raft_takeover_failed") as lines:
            await self.third.start()
            await assert_serves([self.first, self.third])
        assert ["checksum" in line for line in lines] == [True]

    async def keeps_intact_inline_content(self, first):
        """The copy comes from a node on which all inline content is damaged."""
        intact = {blob_id: data for _, blob_id, data in rows(self.third.folder)["contents"]}
        inline = f"SELECT blob_id FROM ({INLINE_CONTENTS})"
        self.corrupt(self.first, f"UPDATE contents SET data = zeroblob(length(data)) WHERE blob_id IN ({inline})")
        await start(first)
        await first[-1].store()
        if self.third not in first:
            await self.third.start()
        await self.third.store()
        now = {blob_id: data for _, blob_id, data in rows(self.third.folder)["contents"] if blob_id in intact}
        assert len(now) > 50
        assert now.items() <= intact.items()

    async def test_a_download_keeps_intact_inline_content(self):
        await self.keeps_intact_inline_content([self.first, self.third])

    async def test_a_late_node_keeps_intact_inline_content(self):
        def no_space(step):
            if step == "takeover.copied":
                raise OSError(errno.ENOSPC, "No space left on device")

        self.second.reached = no_space  # otherwise its copy might be chosen
        await self.keeps_intact_inline_content([self.first, self.second])

    async def test_a_recovery_from_a_lost_majority_ends_the_wait(self):
        await self.first.start()
        await waits_for(self.first, ("node-2", "node-3"))
        await self.first.node.stop()
        meta = read_snapshot_meta(current_state(self.first.folder))
        recovery = Recovery(self.first.folder, "node-1", meta, secrets.token_bytes)
        recovery.execute(raft_address=self.first.address, api_endpoint="")
        await self.first.start()
        await assert_serves([self.first])
        assert await paths_of(self.first) == await self.expected_paths()

    async def test_a_command_does_not_upgrade(self):
        self.first.make_migration = lambda _: None
        with pytest.raises(LogUnusable, match="start the daemon once"):
            await self.first.start()
