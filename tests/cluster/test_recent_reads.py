"""The reads of jobs that poll need no round trip, as long as the node is known to be up to date."""

from callfs.cluster import member
from callfs.errors import MetadataUnavailable
from tests.cluster.nodes import until
from tests.cluster.test_node import InMemoryCase, failure


class RecentReadTests(InMemoryCase):
    async def test_only_a_recent_confirmation_saves_the_round_trip(self) -> None:
        follower = await (await self.formed()).follower()
        first = follower.node.recent_read_barrier()
        assert not first.called
        await first
        await until(lambda: follower.node.recent_read_barrier().addErrback(lambda _: None).called, "a local read")
        self.patch(member, "_RECENT_SECONDS", 0.0)
        last = follower.node.recent_read_barrier()
        assert not last.called
        await last

    async def test_a_node_sees_its_own_writes(self) -> None:
        for number, place in enumerate((await self.formed()).places.values()):
            await place.node.read_barrier()
            await place.node.propose(b"%d" % number)
            await place.node.recent_read_barrier()
            assert place.state.values[-1] == str(number)

    async def test_a_node_without_a_leader_does_not_read(self) -> None:
        follower = await (await self.formed(apply_timeout_seconds=2.0)).follower()
        await follower.node.read_barrier()
        follower.network.isolate(follower.node_id)
        await until(lambda: follower.node.status().raft.leader is None, "the loss of the leader")
        assert isinstance(await failure(follower.node.recent_read_barrier()), MetadataUnavailable)
