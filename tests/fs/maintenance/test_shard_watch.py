"""Lost shards are noticed without a reader: with a disk, and with a node."""

from __future__ import annotations

from callfs.fs.context import StorageContext
from callfs.fs.maintenance.heartbeat import HEARTBEAT_SECONDS
from callfs.fs.maintenance.shard_monitor import DISK_SCAN_SECONDS, ShardMonitor
from callfs.model import DamagedShards, LocalPlacement
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.commands import Commands
from tests.support.engine import HOUR_SECONDS, NODE
from tests.support.nodes import NODES, SECOND, THIRD

DELAY_SECONDS = 900.0
FILES = tuple(f"/{number}" for number in range(6))


class TestShardWatch(CodedCase):
    """Six files in 4 + 2 shards on three nodes."""

    async def setUp(self) -> None:
        await super().setUp()
        for path in FILES:
            await self.put_at(NODE, path, CONTENT, coding=CODED)

    def watch(self, name: str) -> ShardMonitor:
        """The watch of a node, running."""
        context = StorageContext(**self.parts_of(name), metrics=self.counts[name])  # type: ignore[arg-type]
        watch = ShardMonitor(context, DELAY_SECONDS)
        watch.startService()
        self.addCleanup(watch.stopService)
        return watch

    async def pass_time(self, seconds: float, *living: str) -> None:
        """Let time pass in which some nodes give signs of life."""
        for _ in range(int(seconds / HEARTBEAT_SECONDS)):
            await self.advance(HEARTBEAT_SECONDS)
            await self.heartbeat(*living)
        await self.idle()

    async def repairs(self) -> set[str]:
        """The shards that are to be made anew."""
        entries = [entry for name in NODES for entry in await self.store.replications(2**62, name)]
        targets = [entry.order.target for entry in entries]
        return {shard_id for target in targets if isinstance(target, DamagedShards) for shard_id in target.ids}

    async def repairs_come(self, expected: set[str]) -> None:
        """Wait until these are to be made anew; and no others."""
        while (found := await self.repairs()) < expected:
            await self.idle()
        assert found == expected

    async def shards_on(self, name: str) -> set[str]:
        """The shards that a node has, by the metadata."""
        return {
            shard.id
            for path in FILES
            for shard in await self.shards_of(path)
            if shard.placement == LocalPlacement(name)
        }

    async def test_a_wiped_disk(self) -> None:
        """At its start a node orders all that isn't there, and nothing else."""
        lost = await self.shards_on(SECOND)
        for shard_id in lost:
            await self.disks[SECOND].inner.delete(shard_id)
        for name in NODES:
            self.watch(name)
        await self.repairs_come(lost)

    async def test_paths_that_are_too_long(self) -> None:
        """Files that no request can name lose nothing either, also where the ends of their paths are the same."""
        make, deep = Commands(), "/d" * 2000
        for top in ("/a", "/b"):
            await self.put_at(NODE, f"{top}{deep}/f", CONTENT, coding=CODED)
            await self.store.apply(make.make_directory(f"/below{top}{deep}"))
            await self.move_at(NODE, top, f"/below{top}{deep}/x")
        lost = {blob.id for blob, _ in await self.store.list_blobs(instance_id=SECOND)}
        assert len(lost) == 2 * (len(FILES) + 2)
        for shard_id in lost:
            await self.disks[SECOND].inner.delete(shard_id)
        self.watch(SECOND)
        await self.repairs_come(lost)

    async def test_a_shard_of_another_size(self) -> None:
        """An hour later a node looks again."""
        self.watch(SECOND)
        await self.idle()
        assert await self.repairs() == set()
        shard_id = min(await self.shards_on(SECOND))
        await self.damage(self.disks[SECOND], shard_id, b"short")
        await self.pass_time(DISK_SCAN_SECONDS, *NODES)
        await self.repairs_come({shard_id})

    async def test_a_lost_node(self) -> None:
        """After its time the others share the work on what it had."""
        for name in (NODE, SECOND):
            self.watch(name)
        self.network.down = {THIRD}
        await self.pass_time(DELAY_SECONDS - 60, NODE, SECOND)
        assert await self.repairs() == set()
        await self.pass_time(180, NODE, SECOND)
        await self.repairs_come(await self.shards_on(THIRD))
        assert await self.store.replications(2**62, THIRD) == []

    async def test_a_node_that_only_cannot_reach_the_store(self) -> None:
        """It answers, so nothing of it is lost."""
        self.watch(NODE)
        await self.pass_time(2 * DELAY_SECONDS, NODE, SECOND)
        assert await self.repairs() == set()

    async def test_a_clock_that_is_an_hour_slow(self) -> None:
        """What counts is that signs of life come, not what time they say; without an answer, too."""
        self.watch(NODE)
        self.network.down = {THIRD}
        for _ in range(int(2 * DELAY_SECONDS / HEARTBEAT_SECONDS)):
            await self.advance(HEARTBEAT_SECONDS)
            await self.heartbeat(NODE, SECOND)
            await self.heartbeat(THIRD, late_seconds=HOUR_SECONDS)
        await self.idle()
        assert await self.repairs() == set()

    async def test_most_nodes_seem_lost(self) -> None:
        """Then it is this one that is cut off: nothing is done, and it is said loudly."""
        self.watch(NODE)
        self.network.down = {SECOND, THIRD}
        await self.pass_time(2 * DELAY_SECONDS, NODE)
        assert await self.repairs() == set()
        assert self.metrics.of["error", "repair", "most_nodes_lost"]

    async def test_all_were_off_for_a_week(self) -> None:
        """Those that come first don't take the others for lost."""
        await self.advance(7 * 24 * HOUR_SECONDS)
        self.network.down = {THIRD}
        await self.heartbeat(NODE, SECOND)
        self.watch(NODE)
        await self.pass_time(DELAY_SECONDS / 2, NODE, SECOND)
        assert await self.repairs() == set()
