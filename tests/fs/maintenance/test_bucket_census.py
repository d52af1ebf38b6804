"""Shards that are missing in the bucket are noticed without a reader."""

from __future__ import annotations

from callfs.fs.context import StorageContext
from callfs.fs.maintenance.bucket_scan import BucketScanner
from callfs.model import DamagedShards
from tests.fs.test_coded_content import CODED, CONTENT, CodedCase
from tests.support.engine import settled
from tests.support.nodes import NODES

INTERVAL_SECONDS = 3600.0


class TestBucketCensus(CodedCase):
    """Two files in shards in S3, beside one that isn't."""

    erasure = {"shard_backend": "s3"}

    async def setUp(self) -> None:
        await super().setUp()
        await self.put_at(NODES[0], "/plain")
        for path in ("/f", "/g"):
            await self.put_at(NODES[0], path, CONTENT, coding=CODED)

    async def take(self) -> None:
        """Take the census on all nodes."""
        services = []
        for name in NODES:
            context = StorageContext(**self.parts_of(name), metrics=self.counts[name])  # type: ignore[arg-type]
            services.append(BucketScanner(context, INTERVAL_SECONDS))
            services[-1].startService()
        await settled(lambda: all(self.counts[name].finished["bucket_census"] for name in NODES))
        for service in services:
            await service.stopService()

    async def orders(self) -> dict[str, set[str]]:
        """The shards that each node has to make anew."""
        found: dict[str, set[str]] = {}
        for name in NODES:
            for entry in await self.store.replications(2**62, name):
                assert isinstance(entry.order.target, DamagedShards)
                found.setdefault(name, set()).update(entry.order.target.ids)
        return found

    async def test_missing_shards(self) -> None:
        """One node orders them, and nothing else."""
        lost = [(await self.shards_of("/f"))[0], (await self.shards_of("/g"))[5]]
        for shard in lost:
            await self.s3.inner.delete(shard.id)
        await self.take()
        assert await self.orders() == {min(NODES): {shard.id for shard in lost}}

    async def test_another_bucket(self) -> None:
        """Where most is missing nothing is ordered, and it is said loudly."""
        for blob_id in (await self.ids_at(self.s3))[:8]:
            await self.s3.inner.delete(blob_id)
        await self.take()
        assert await self.orders() == {}
        assert self.counts[min(NODES)].of["error", "repair", "most_of_the_bucket_missing"] == 1
