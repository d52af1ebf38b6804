"""Bytes that have changed on a disk are found without a reader, and replaced where that is possible."""

from __future__ import annotations

from callfs.errors import PeerUnavailable
from callfs.fs.context import StorageContext
from callfs.fs.maintenance import scrub
from callfs.fs.maintenance.scrub import Scrubber
from callfs.fs.types import Coding
from callfs.model import DamagedShards
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.engine import NODE, settled
from tests.support.nodes import S3, SECOND, THIRD

RATE_BYTES = 10_000
INTERVAL_SECONDS = 1000.0


class ScrubCase(CodedCase):
    async def scrub(self, seconds: float = INTERVAL_SECONDS / 2) -> None:
        """Let the node verify its blobs for so long."""
        context = StorageContext(**self.parts_of(NODE), metrics=self.metrics)  # type: ignore[arg-type]
        scrubber = Scrubber(context, RATE_BYTES, INTERVAL_SECONDS, self.folder / "scrubbed")
        scrubber.startService()
        for _ in range(int(seconds)):
            await self.idle()
            await self.advance(1)
        stopped = scrubber.stopService()
        await self.advance(1)
        await stopped


class TestScrub(ScrubCase):
    """A node with a plain file, one with a second copy, and one in shards."""

    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(NODE, "/alone", b"alone")
        await self.put_at(NODE, "/coded", CONTENT, coding=CODED)
        self.options = {**self.options, "replica_backend": "s3", "require_replica_success": True}
        self.nodes[NODE] = self.make_node(NODE)
        await self.put_at(NODE, "/copied", b"copied")

    async def test_all_is_well(self) -> None:
        """Nothing is changed, and nothing is left open."""
        before = await self.ids_at(self.disks[NODE])
        await self.scrub(60)
        assert await self.ids_at(self.disks[NODE]) == before
        assert self.metrics.of["error", "engine", "blob_checksum_mismatch"] == 0
        await self.all_named()

    async def test_damage(self) -> None:
        """A shard's repair is ordered, a copy is made from the other one, and what has no other is kept."""
        shard = (await self.shards_of("/coded"))[0]
        copied, alone = await self.blob_of("/copied"), await self.blob_of("/alone")
        for blob_id, size in ((shard.id, shard.size), (copied.id, 6), (alone.id, 5)):
            await self.damage(self.disks[NODE], blob_id, b"?" * size)
        await self.scrub(60)
        (entry,) = await self.store.replications(2**62, NODE)
        assert entry.order.target == DamagedShards((shard.id,))
        assert await self.places_of("/copied") == [self.on(NODE), S3]
        assert (await self.blob_of("/copied")).id != copied.id
        assert await self.read_at(NODE, "/copied") == b"copied"
        assert await self.blob_of("/alone") == alone

    async def test_files_spread_again(self) -> None:
        """A node that was away gets shards of what came meanwhile. A file that is spread already stays as it is."""
        await self.put_at(NODE, "/f", CONTENT, coding=Coding(instances=(NODE, SECOND)))
        before = await self.shards_of("/coded")
        await self.scrub(60)
        (entry,) = await self.store.replications(2**62, NODE)
        assert isinstance(entry.order.target, DamagedShards)
        assert len(entry.order.target.ids) == 1
        await self.heartbeat(NODE, SECOND, THIRD)
        replicator = self.make_replicator(NODE)
        replicator.startService()
        await settled(lambda: self.metrics.of["replicated", "made"] > 0)
        await replicator.stopService()
        places = [shard.placement for shard in await self.shards_of("/f")]
        assert sorted(places.count(self.on(name)) for name in (NODE, SECOND, THIRD)) == [1, 2, 3]
        assert await self.shards_of("/coded") == before
        assert await self.read_at(SECOND, "/f") == CONTENT

    async def test_it_goes_on_where_it_was(self) -> None:
        """Also after a restart; a whole round begins from the first one again."""
        await self.scrub(60)
        assert (self.folder / "scrubbed").read_text() == ""
        last = (await self.store.list_blobs(instance_id=NODE))[-1][0]
        (self.folder / "scrubbed").write_text(last.id)
        await self.damage(self.disks[NODE], (await self.blob_of("/copied")).id, b"?" * 6)
        before = await self.blob_of("/copied")
        await self.scrub(5)
        assert await self.blob_of("/copied") == before

    async def test_one_pass_covers_all_pages(self):
        self.patch(scrub, "PAGE_SIZE", 1)
        await self.put_at(NODE, "/also copied", b"copied")
        paths = ("/copied", "/also copied")
        damaged = {(await self.blob_of(path)).id for path in paths}
        for blob_id in damaged:
            await self.damage(self.disks[NODE], blob_id, b"??????")
        await self.scrub(60)
        assert damaged.isdisjoint([(await self.blob_of(path)).id for path in paths])


class TestWaitingCopy(ScrubCase):
    options = {"replica_backend": "s3"}

    async def test_a_fault_that_passes(self) -> None:
        """A blob that can be read when it is looked at again still gets the second copy that it waits for."""
        blob = (await self.put_at(NODE, "/f")).blob
        assert blob is not None
        waiting = await self.store.replications(2**62, NODE)
        self.disks[NODE].steps.fail("read", PeerUnavailable("input/output error"))
        await self.scrub(60)
        assert [entry.blob_id for entry in waiting] == [blob.id]
        assert [each.order for each in await self.store.replications(2**62, NODE)] == [waiting[0].order]
        assert await self.blob_of("/f") == blob
