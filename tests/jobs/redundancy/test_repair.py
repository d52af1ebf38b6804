"""Shards that are damaged or lost are made anew."""

from collections.abc import Awaitable, Callable
from typing import Any

from twisted.internet.defer import succeed

from callfs.errors import ContentLost
from callfs.jobs.redundancy.drain import drain_batch, mark_draining
from callfs.jobs.redundancy.scans import scan_shards
from callfs.metadata.storage.stored import stored_of
from callfs.model import Inode, LocalPlacement, Shard
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.cluster_state import read_cluster
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.marks import mark
from callfs.storage.placement.planner import Planner
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support import unguarded
from tests.support.engine import ALICE, NODE, settled, started
from tests.support.nodes import NODES, SECOND, THIRD


class Meanwhile:
    """A metadata store; something happens just before the first look at a single file."""

    def __init__(self, store: object, act: Callable[[], Awaitable[object]]) -> None:
        self._store = store
        self._acts = [act]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    @returns_deferred
    async def get_by_id(self, inode_id: str) -> Inode | None:
        """See the store."""
        while self._acts:
            await self._acts.pop()()
        found: Inode | None = await self._store.get_by_id(inode_id)  # type: ignore[attr-defined]
        return found


class TestRepair(CodedCase):
    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        self.before = await self.shards_of("/f")

    async def file(self) -> Inode:
        """The file."""
        inode = await self.store.get("/f")
        assert inode is not None
        return inode

    async def lose(self, *shards: Shard) -> None:
        """Delete shards from their disks."""
        for shard in shards:
            await self.disk_of(shard).delete(shard.id)

    async def whole(self) -> tuple[Shard, ...]:
        """The shards of the file: all are there, are what was stored, and give it back on any two nodes."""
        shards = await self.shards_of("/f")
        assert [(shard.index, shard.size, shard.sha256) for shard in shards] == [
            (shard.index, shard.size, shard.sha256) for shard in self.before
        ]
        for shard in shards:
            assert (await self.disk_of(shard).stat(shard.id)).size == shard.size
        for name in NODES:
            self.network.down = {name}
            assert await self.read_at(next(other for other in NODES if other != name), "/f") == CONTENT
        self.network.down = set()
        return shards

    async def test_a_reader_has_damage_repaired(self) -> None:
        """One shard has gone, another has other bytes: both are replaced, the rest stays where it is."""
        await self.lose(self.before[0])
        damaged = self.before[1]
        place = self.disks[damaged.placement.instance_id]  # type: ignore[union-attr]
        await self.damage(place, damaged.id, b"x" * damaged.size)
        assert await self.read_at(SECOND, "/f") == CONTENT
        await self.idle()
        await self.reconcile()
        shards = await self.whole()
        assert shards[2:] == self.before[2:]
        assert not {self.before[0].id, damaged.id} & {shard.id for shard in shards}
        assert await self.marks_of("/f") == set()

    async def repaired(self, name: str = NODE, *damaged: Shard) -> int:
        """Mark shards, repair the file once through a node, and return the number of new shards."""
        context = self.context_of(name)
        await mark(context, await self.file(), [shard.id for shard in damaged])
        cluster = await read_cluster(context)

        def plan(inode, _failed):
            wanted = Planner(cluster=cluster, receivers=NODES).plan(layout_of(inode), stored_of(inode).goal)
            return wanted and Change(cluster=cluster, layout=wanted)

        changed = await change_layout(context, await self.file(), plan, ROOT)
        return 0 if changed is None else changed.pieces

    async def test_nothing_is_to_be_repaired(self) -> None:
        """A file that is whole stays as it is."""
        assert await self.repaired() == 0
        assert await self.shards_of("/f") == self.before

    async def test_as_many_as_may_be_lost(self) -> None:
        """Any two, data or parity; the new ones go where the fewest are."""
        for first in range(0, 6, 2):
            lost = (await self.shards_of("/f"))[first : first + 2]
            await self.lose(*lost)
            assert await self.repaired(THIRD, *lost) == 2
        shards = await self.whole()
        assert sorted(shard.placement.instance_id for shard in shards) == sorted(NODES * 2)  # type: ignore[union-attr]
        await self.all_named()

    async def test_repaired_while_it_is_looked_at(self) -> None:
        """A repair that was told of one lost shard doesn't hide the other from a look at all files."""
        first, second = self.before[:2]
        await self.lose(first, second)
        store = Meanwhile(self.store, lambda: self.repaired(SECOND, first))
        context = unguarded.storage_context(**{**self.parts_of(NODE), "metadata": store}, metrics=self.counts[NODE])  # type: ignore[arg-type]
        found = await scan_shards(context, "", 10, queue=True)  # type: ignore[arg-type]
        assert (found.coded, found.damaged, found.queued, found.lost) == (1, 1, 1, ())
        await self.reconcile()
        await self.whole()

    async def test_damaged_chunk_checksums_are_replaced(self):
        old, get_content = await self.blob_of("/f"), self.store.get_content
        damaged = bytes(4) + (await get_content(old.id))[4:]
        self.patch(
            self.store, "get_content", lambda each: succeed(damaged) if each == old.id else get_content(each)
        )
        assert await self.read_at(NODE, "/f") == CONTENT
        await self.reconcile()
        assert (await self.blob_of("/f")).id != old.id
        assert (await self.read_at(NODE, "/f"), await self.marks_of("/f")) == (CONTENT, set())

    async def test_too_many_are_lost(self) -> None:
        """Nothing of the file is touched."""
        await self.lose(*self.before[:3])
        await self.refused(ContentLost, self.repaired(NODE, *self.before[:3]))
        assert await self.shards_of("/f") == self.before

    async def test_shards_that_are_damaged_in_different_stripes(self):
        for stripe, shard in enumerate(self.before[:3]):
            disk = self.disks[shard.placement.instance_id]
            data = bytearray(await (await disk.inner.open(shard.id)).read(0, shard.size))
            data[stripe * 4096] ^= 1
            await self.damage(disk, shard.id, bytes(data))
        await mark(self.context_of(), await self.file(), [shard.id for shard in self.before[:3]])
        assert await self.reconcile() == 1
        await self.whole()

    async def test_a_node_that_was_away_during_the_upload(self) -> None:
        """The file is there without it, and is spread again when it returns."""
        self.network.down = {SECOND}
        await self.put_at(NODE, "/f", CONTENT, coding=CODED)
        self.network.down = set()
        await self.reconcile()
        assert len(await self.shards_of("/f")) == 6
        assert await self.read_at(SECOND, "/f") == CONTENT
        assert await self.layout_of("/f") == dict.fromkeys(NODES, 2)

    async def test_replaced_during_a_repair(self) -> None:
        """The new content stays; what was made for the old is deleted."""
        await self.lose(self.before[0])
        self.at_point = lambda point: started(self.put_at(THIRD, "/f", b"new")) if point == "repair.made" else None
        self.store.steps.hold("Relocate")
        arrival = self.store.steps.arrival("Relocate")
        repairing = started(self.repaired(NODE, self.before[0]))
        await arrival
        await settled(lambda: self.store.steps.passed["applied PutFile"] > 1)
        self.store.steps.release("Relocate")
        assert await repairing == 0
        assert await self.read_at(SECOND, "/f") == b"new"
        await self.all_named()

    async def test_two_repairs_at_once(self) -> None:
        """One wins, and the other deletes what it made."""
        await self.lose(self.before[0])
        repairs = [started(self.repaired(name, self.before[0])) for name in (NODE, SECOND)]
        assert sorted([await repair for repair in repairs]) == [0, 1]
        await self.whole()
        await self.all_named()

    async def test_draining(self) -> None:
        """A node's shards come to be on the others, whether it is up or not; then nothing of it is needed."""
        for number, is_up in enumerate((True, False)):
            path = f"/drained/{number}"
            await self.put_at(NODE, path, CONTENT, coding=CODED)
            self.network.down = set() if is_up else {THIRD}
            progress = await drain_batch(self.filesystem.context, THIRD, None, force=True)
            assert (progress.moved > 0, progress.failed) == (True, ())
            assert await mark_draining(self.filesystem.context, THIRD, False)
            assert await self.store.list_blobs(instance_id=THIRD) == []
            assert await self.read_at(NODE, path) == await self.read_at(NODE, "/f") == CONTENT

    async def test_a_drain_to_two_nodes_needs_force(self):
        progress = await drain_batch(self.filesystem.context, THIRD, None)
        assert [path for path, _ in progress.failed] == ["/f"]
        assert await self.shards_of("/f") == self.before

    async def test_each_shard_is_made_once(self) -> None:
        """Though a node is drained of several at a time, those of one file are made together."""
        committed = [disk.steps.passed["commit"] for disk in self.disks.values()]
        assert (await drain_batch(self.filesystem.context, THIRD, None, force=True)).moved == 2
        assert sum(disk.steps.passed["commit"] for disk in self.disks.values()) == sum(committed) + 2

    async def test_moved_while_it_is_read(self) -> None:
        """A reader finds the shards wherever they have come to be, under whatever name."""
        opened = await self.filesystem.session(ALICE).open("/f")
        begun = await opened.reader.read(0, 1)
        await self.move_at(SECOND, "/f", "/renamed")
        for name in (SECOND, THIRD):
            assert (await drain_batch(self.filesystem.context, name, None, force=True)).failed == ()
        await self.lose(*(shard for shard in self.before if shard.placement != LocalPlacement(NODE)))
        assert begun + await opened.reader.read(1, len(CONTENT)) == CONTENT
        opened.reader.close()

    async def test_scan_finds_a_shard_of_the_wrong_size(self):
        shard = self.before[0]
        await self.damage(self.disks[shard.placement.instance_id], shard.id, b"truncated")
        assert (await scan_shards(self.nodes[NODE].context)).damaged == 1
