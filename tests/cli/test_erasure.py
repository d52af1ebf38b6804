"""``callfs erasure``: over real HTTP, with three nodes in one process behind it."""

from __future__ import annotations

from callfs.fs.filesystem import Coding
from callfs.fs.settings import ErasureSettings
from callfs.model import DamagedShards, Shard
from tests.cli.test_node import CommandCase
from tests.support.engine import NODE
from tests.support.nodes import NODES


class TestErasure(CommandCase):
    """A file in 4 + 2 shards, one that isn't, and the commands."""

    options = {"erasure": ErasureSettings(enabled=True, chunk_size=4096)}

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        for number, name in enumerate(NODES):
            await self.register(name, f"{number}" * 32, silent_seconds=0.0)
        await self.put_at(NODE, "/plain")
        await self.put_at(NODE, "/coded", b"x" * 10_000, coding=Coding())

    async def lose(self, count: int) -> tuple[Shard, ...]:
        """Delete some shards from their disks."""
        lost = (await self.blob_of("/coded")).shards[:count]
        for shard in lost:
            await self.disks[shard.placement.instance_id].inner.delete(shard.id)  # type: ignore[union-attr]
        return lost

    async def test_whole(self) -> None:
        """Nothing is missing, and a repair orders nothing."""
        assert (await self.run_command("erasure", "status"))[:2] == (
            0,
            "1 erasure-coded files, 0 with missing shards.\n",
        )
        answer = "1 erasure-coded files, 0 with missing shards, 0 repairs queued.\n"
        assert (await self.run_command("erasure", "repair"))[:2] == (0, answer)

    async def test_shards_are_missing(self) -> None:
        """The status counts the file; the repair orders just these shards."""
        lost = await self.lose(2)
        assert (await self.run_command("erasure", "status"))[:2] == (
            1,
            "1 erasure-coded files, 1 with missing shards.\n",
        )
        answer = "1 erasure-coded files, 1 with missing shards, 1 repairs queued.\n"
        assert (await self.run_command("erasure", "repair"))[:2] == (0, answer)
        (entry,) = await self.store.replications(2**62, NODE)
        assert entry.order.target == DamagedShards(tuple(shard.id for shard in lost))

    async def test_a_node_is_away(self) -> None:
        """Its shards aren't lost, but the file isn't at its full strength either."""
        self.network.down = {NODES[1]}
        status, out, _ = await self.run_command("erasure", "status")
        assert (status, out.splitlines()) == (
            1,
            [
                "1 erasure-coded files, 0 with missing shards.",
                "1 other files have shards on nodes that are not responding.",
            ],
        )

    async def test_lost(self) -> None:
        """A file that can't be repaired is named."""
        await self.lose(3)
        for command in ("status", "repair"):
            status, out, _ = await self.run_command("erasure", command)
            assert (status, out.splitlines()[1:]) == (1, ["lost: /coded: restore it from a backup or remove it"])
        assert await self.store.replications(2**62, NODE) == []
