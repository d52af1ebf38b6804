"""The pieces of a node are replaced once it has been down for the repair delay."""

from callfs.storage.cluster_state import HEARTBEAT_SECONDS
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.engine import HOUR_SECONDS, NODE
from tests.support.nodes import SECOND, THIRD

DELAY_SECONDS = 300.0


class TestLostNodes(CodedCase):
    is_new_store = True

    async def setUp(self) -> None:
        await super().setUp()
        for number in range(3):
            await self.put_at(THIRD, f"/coded/{number}", CONTENT, coding=CODED)
            await self.put_at(THIRD, f"/whole/{number}", CONTENT)
        self.before = await self.on_third()

    def start(self, *names):
        for name in names:
            self.make_reconciler(name, DELAY_SECONDS).startService()

    async def pass_time(self, seconds, *living):
        for _ in range(int(seconds / HEARTBEAT_SECONDS)):
            await self.advance(HEARTBEAT_SECONDS)
            await self.heartbeat(*living)
        await self.idle()

    async def on_third(self):
        return {blob.id for blob, _ in await self.store.list_blobs(instance_id=THIRD)}

    async def test_the_others_share_the_work_after_the_delay(self):
        self.start(NODE, SECOND)
        self.network.down = {THIRD}
        await self.pass_time(DELAY_SECONDS - 60, NODE, SECOND)
        assert await self.on_third() == self.before
        await self.pass_time(180, NODE, SECOND)
        assert await self.layout_of("/whole/0") == {NODE: 1, SECOND: 1}
        assert await self.layout_of("/coded/0") == {NODE: 2, SECOND: 2, THIRD: 2}
        assert sum(self.counts[name].of["replicated", "made"] for name in (NODE, SECOND)) == 3
        self.network.down = {SECOND}  # this would have destroyed three shards each on two nodes
        assert await self.read_at(NODE, "/coded/0") == CONTENT

    async def test_a_node_that_only_cannot_reach_the_store_is_not_lost(self):
        self.start(NODE, SECOND)
        await self.pass_time(2 * DELAY_SECONDS, NODE, SECOND)
        assert await self.on_third() == self.before

    async def test_heartbeats_count_whatever_time_they_carry(self):
        self.start(NODE, SECOND)
        self.network.down = {THIRD}
        for _ in range(int(2 * DELAY_SECONDS / HEARTBEAT_SECONDS)):
            await self.pass_time(HEARTBEAT_SECONDS, NODE, SECOND)
            await self.heartbeat(THIRD, late_seconds=HOUR_SECONDS)
        assert await self.on_third() == self.before

    async def test_a_node_that_is_cut_off_does_nothing(self):
        self.start(NODE)
        self.network.down = {SECOND, THIRD}
        await self.pass_time(2 * DELAY_SECONDS, NODE)
        assert await self.on_third() == self.before
        assert self.metrics.of["error", "repair", "most_nodes_lost"]

    async def test_the_delay_starts_again_after_all_nodes_were_off(self):
        await self.advance(7 * 24 * HOUR_SECONDS)
        self.network.down = {THIRD}
        await self.heartbeat(NODE, SECOND)
        self.start(NODE, SECOND)
        await self.pass_time(DELAY_SECONDS / 2, NODE, SECOND)
        assert await self.on_third() == self.before
