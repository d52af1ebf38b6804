"""A node's sign of life in the metadata store."""

from itertools import pairwise

import pytest

from callfs.errors import Conflict, MetadataUnavailable, ServiceUnavailable
from callfs.jobs.clock import ClockWatch
from callfs.jobs.duplicate_id import DuplicateIdWatch
from callfs.jobs.heartbeat import Heartbeat
from callfs.metadata.commands import RegisterInstance
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Instance
from callfs.runtime.clock import NodeClock
from callfs.storage.alarms import Alarms
from tests.support import unguarded
from tests.support.advice import follows_advice
from tests.support.engine import NODE, EngineCase, settled

ROOT_ID = "a" * 32
ENDPOINT = "http://127.0.0.1:8443"


class TestPresence(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.displaced: list[str] = []
        self.has_root = True

    def presence(self, root_id: str = ROOT_ID, **options) -> Heartbeat:
        """The presence of a node with that root folder."""
        presence = unguarded.heartbeat(
            metadata=self.store,
            instance_id=NODE,
            root_id=root_id,
            api_endpoint=ENDPOINT,
            now=self.now,
            clock=self.clock,
            metrics=self.metrics,
            on_displaced=self.displaced.append,
            has_data_directory=self.root_is_there,
            interval_seconds=10.0,
            **options,
        )
        self.addCleanup(lambda: presence.stopService())
        return presence

    async def root_is_there(self) -> bool:
        """What the node finds of its root folder."""
        return self.has_root

    @follows_advice("callfs.jobs.duplicate_id", "stop one of them")
    async def test_two_diskless_nodes_with_one_id(self) -> None:
        alarms = Alarms()
        heartbeat = self.presence(None, before_beat=DuplicateIdWatch(self.store, alarms, NODE, ENDPOINT).check)

        async def alarms_after(*other_beats: bool) -> list[str]:
            for beats in other_beats:
                await self.advance(10)
                if beats:
                    await self.store.apply(
                        RegisterInstance(at=self.now(), instance_id=NODE, root_id=None, api_endpoint="other")
                    )
                await heartbeat._beat()
            return [each.text for each in alarms.findings()]

        for _restart in range(2):
            assert await alarms_after(False, False, True, True) == []
        assert await alarms_after(True, False) == [f"the nodes at {ENDPOINT} and other both run as {NODE}"]
        assert await alarms_after(False) == []

    async def test_an_overwritten_node_moves_its_heartbeats(self) -> None:
        """They would otherwise stay simultaneous with those of a twin that has started in the same second."""
        began, checks = self.clock.seconds(), []

        async def is_overwritten() -> bool:
            checks.append(round(self.clock.seconds() - began))
            return len(checks) == 2

        self.presence(None, before_beat=is_overwritten).startService()
        while len(checks) < 4:
            await self.advance(1)
        assert [later - earlier for earlier, later in pairwise(checks[1:])] == [9, 10]

    async def test_an_idle_node_that_is_alone_stores_only_news(self) -> None:
        state, omitted = {"commits": 0, "free": 1000}, []
        heartbeat = self.presence(
            commit_count=lambda: state["commits"],
            on_omitted=omitted.append,
            report=lambda: NodeReport(state["free"] << 20, state["commits"]),
        )
        await heartbeat.register()

        async def is_stored(**changes: int) -> bool:
            state.update(changes)
            await self.advance(10)
            await heartbeat._beat()
            assert (await self.seen_at() == self.now()) != (self.now() in omitted)
            return self.now() not in omitted

        steps = [{}, {"commits": 1}, {}, {"free": 999}, {"free": 900}, {}]
        assert [await is_stored(**each) for each in steps] == [False, True, False, False, True, False]
        self.has_root = False
        await self.advance(10)
        with pytest.raises(ServiceUnavailable):
            await heartbeat._beat()
        assert self.now() not in omitted
        heartbeat.startService()
        await heartbeat.stopService()
        assert await self.seen_at() == self.now()

    async def seen_at(self) -> int:
        """When the node was last seen."""
        (instance,) = await self.store.instances()
        return instance.last_seen_at

    async def test_registers(self) -> None:
        """A node writes down its root folder and where its peers reach it."""
        await self.presence().register()
        assert list(await self.store.instances()) == [Instance(NODE, ROOT_ID, ENDPOINT, self.now())]

    async def test_again_and_again(self) -> None:
        """The sign of life is repeated as long as the service runs, and not after."""
        presence = self.presence()
        await presence.register()
        presence.startService()
        first = await self.seen_at()
        await self.advance(10)
        while await self.seen_at() == first:
            await self.idle()
        await presence.stopService()
        last = await self.seen_at()
        await self.advance(60)
        assert await self.seen_at() == last

    async def beats(self, intervals: int) -> int:
        """Return the number of heartbeats that are attempted in the next intervals."""
        before = self.store.steps.passed["RegisterInstance"]
        for _ in range(10 * intervals):
            await self.advance(1)
        return self.store.steps.passed["RegisterInstance"] - before

    async def test_saving_writes(self) -> None:
        """Every second heartbeat is omitted, unless it has news or the one before it failed."""
        report = NodeReport(free_bytes=10_000)
        await self.advance(3)
        presence = self.presence(saves_writes=True, report=lambda: report)
        await presence.register()
        presence.startService()
        await self.beats(2)
        report = NodeReport(free_bytes=9_999)
        assert await self.beats(4) == 2
        assert await self.seen_at() // 10**6 % 20 == 0
        for free_bytes in (5000, 2000):
            report = NodeReport(free_bytes=free_bytes)
            assert await self.beats(1) == 1
        self.store.steps.fail("RegisterInstance", *[MetadataUnavailable("no leader")] * 4)
        assert await self.beats(4) >= 3

    async def test_a_node_whose_clock_is_behind_omits_nothing(self) -> None:
        watch = ClockWatch(self.filesystem.context, NodeClock(self.now, lambda: int(self.clock.seconds() * 10**6)))
        presence = self.presence(saves_writes=True, may_be_behind=lambda: watch.may_be_behind)
        await presence.register()
        presence.startService()
        await self.beats(2)
        for skew_seconds, expected in ((0, 2), (40, 4), (-40, 2)):
            at = self.now() + skew_seconds * 10**6
            await self.store.apply(RegisterInstance(at=at, instance_id="peer", root_id=None, api_endpoint=ENDPOINT))
            await watch.check()
            assert await self.beats(4) == expected

    async def test_without_its_root_folder(self) -> None:
        """A node whose disk is away gives no sign of life until it is back."""
        self.has_root = False
        presence = self.presence()
        await presence.register()
        first = await self.seen_at()
        presence.startService()
        await self.advance(10)
        await settled(lambda: self.metrics.of["error", "presence", "heartbeat_failed"] == 1)
        assert await self.seen_at() == first
        self.has_root = True
        await self.advance(10)
        while await self.seen_at() == first:
            await self.idle()

    async def test_store_down(self) -> None:
        """A store that doesn't answer costs one sign of life; the next is given."""
        presence = self.presence()
        await presence.register()
        first = await self.seen_at()
        self.store.steps.fail("RegisterInstance", MetadataUnavailable("down"))
        presence.startService()
        await self.advance(10)
        while not self.metrics.of["error", "presence", "heartbeat_failed"]:
            await self.idle()
        await self.advance(10)
        while await self.seen_at() == first:
            await self.idle()

    async def test_two_nodes_of_one_id(self) -> None:
        """A node whose id another root folder has taken can't register, says so at each turn, and gives way."""
        presence = self.presence()
        await self.presence("b" * 32).register()
        with pytest.raises(Conflict):
            await presence.register()
        presence.startService()
        await self.advance(10)
        while not self.metrics.of["error", "presence", "instance_id_taken"]:
            await self.idle()
        while not self.displaced:
            await self.idle()
        assert "a different data directory" in self.displaced[0]

    async def test_another_refusal(self) -> None:
        """A refusal for another reason (an import that isn't finished) costs a sign of life and nothing else."""
        presence = self.presence()
        await presence.register()
        self.store.steps.fail("RegisterInstance", Conflict("an import isn't finished"))
        presence.startService()
        await self.advance(10)
        while not self.metrics.of["error", "presence", "instance_id_taken"]:
            await self.idle()
        first = await self.seen_at()
        await self.advance(10)
        while await self.seen_at() == first:
            await self.idle()
        assert self.displaced == []
