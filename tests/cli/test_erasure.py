"""``callfs erasure``: over real HTTP, with three nodes in one process behind it."""

import json

from callfs.cli import erasure
from callfs.fs.write.spec import Coding
from callfs.model import Shard
from callfs.storage.marks import mark
from callfs.storage.settings import ErasureSettings
from callfs.web.rest.files.shards import build_manifest
from callfs.web.semantics.representation import tolerance_header
from tests.cli.test_node import CommandCase
from tests.support.engine import ALICE, NODE
from tests.support.nodes import NODES


class TestErasure(CommandCase):
    """A file in 4 + 2 shards, one that isn't, and the commands."""

    options = {"erasure": ErasureSettings(enabled=True, chunk_size=4096)}

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        await self.heartbeat()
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
        """The status counts the file; the repair succeeds once the reconcilers have rebuilt the shards."""
        await self.lose(2)
        assert (await self.run_command("erasure", "status"))[:2] == (
            1,
            "1 erasure-coded files, 1 with missing shards.\n",
        )
        answer = "1 erasure-coded files, 1 with missing shards, 1 repairs queued.\n"
        self.patch(erasure, "STALL_SECONDS", 0)
        status, out, err = await self.run_command("erasure", "repair")
        assert (status, out, "1 file at risk" in err) == (1, answer, True)
        report = json.loads((await self.run_command("erasure", "repair", "--json"))[1])
        assert (report["exit_status"], report["damaged"], "1 file at risk" in report["findings"][0]) == (1, 1, True)
        for name in NODES:
            self.make_reconciler(name).startService()
        self.patch(erasure, "STALL_SECONDS", 30)
        self.patch(erasure, "POLL_SECONDS", 0.01)
        status, out, _ = await self.run_command("erasure", "repair", "--json")
        report = json.loads(out)
        assert (status, report["ok"], report["files"], report["lost"], report["findings"]) == (0, True, 1, [], [])
        assert (await self.run_command("erasure", "status"))[0] == 0

    async def test_damage_lowers_the_reported_tolerance(self) -> None:
        """The header and the manifest leave out the shards that are marked as damaged."""
        lost = await self.lose(1)
        inode = await self.nodes[NODE].session(ALICE).stat("/coded")
        assert tolerance_header(inode) == {"X-CallFS-Erasure-Tolerance": "1"}
        await mark(self.context_of(), inode, [lost[0].id])
        manifest = build_manifest(await self.nodes[NODE].session(ALICE).stat("/coded"), "", NODE)
        assert (manifest.tolerance, len(manifest.shards)) == (0, 5)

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
