"""Comparison of the shards expected in S3 with the bucket listing. Missing shards are queued for repair."""

from __future__ import annotations

from contextlib import closing

from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing
from callfs.fs.context import StorageContext, microseconds
from callfs.fs.erasure.repair_queue import queue_repair
from callfs.fs.maintenance.blob_inventory import Inventory
from callfs.fs.maintenance.heartbeat import ALIVE_SECONDS
from callfs.fs.maintenance.orphans import blob_pages
from callfs.fs.placement.rules import S3_BACKEND
from callfs.model import S3Placement
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService

PAGE_SIZE = 500
LIST_PAGE_SIZE = 1000

_log = Logger()


class BucketScanner(PeriodicService):
    """
    A periodic scan of the bucket. Only the live node with the lowest ID performs it.

    :param context: this node's context, with its store and backends open.
    """

    def __init__(self, context: StorageContext, interval_seconds: float) -> None:
        self._context = context
        job = PeriodicJob(
            "bucket_census",
            self._compare,
            interval_seconds=interval_seconds,
            clock=context.clock,
            metrics=context.metrics,
            on_failure=self._failed,
        )
        super().__init__(job)

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("repair", type(error).__name__)
        text = "the scan for missing shards in S3 failed; it will be retried"
        log_failed(_log, text, error, event="bucket_census_failed")

    async def _compare(self) -> None:
        if not await self._has_lowest_id():
            return
        context, after = self._context, ""
        with closing(Inventory()) as inventory:
            while page := await context.metadata.list_blobs(after, PAGE_SIZE):
                if self.job.should_stop():
                    return
                expected = [blob for blob, path in page if path and isinstance(blob.placement, S3Placement)]
                await context.jobs.run(inventory.expect, expected)
                after = page[-1][0].id
            expected_count = len(inventory)
            if not expected_count:
                return
            async for listed in blob_pages(context.backends[S3_BACKEND], LIST_PAGE_SIZE):
                if self.job.should_stop():
                    return
                await context.jobs.run(inventory.mark_seen, listed)
            if 2 * len(inventory) > expected_count:
                context.metrics.error("repair", "most_of_the_bucket_missing")
                _log.critical(
                    "{count} of {all} blobs are missing from the bucket listing, so no shards will be rebuilt. "
                    "Check that the correct bucket is configured",
                    event="most_of_the_bucket_missing",
                    count=len(inventory),
                    all=expected_count,
                )
                return
            after = ""
            while missing := inventory.missing(after, PAGE_SIZE):
                for blob_id in missing:
                    if self.job.should_stop():
                        return
                    await self._repair_if_missing(blob_id)
                after = missing[-1]

    async def _has_lowest_id(self) -> bool:
        context = self._context
        heartbeat_cutoff = context.now() - microseconds(ALIVE_SECONDS)
        alive = [node.id for node in await context.metadata.instances() if node.last_seen_at >= heartbeat_cutoff]
        return context.settings.instance_id == min([context.settings.instance_id, *alive])

    async def _repair_if_missing(self, blob_id: str) -> None:
        """
        Queue the repair of a shard if its file still references it and S3 confirms that it is missing or damaged.
        """
        context = self._context
        inode = await context.metadata.get_by_blob(blob_id)
        shards = () if inode is None or inode.blob is None else inode.blob.shards
        size = next((shard.size for shard in shards if shard.id == blob_id), None)
        if inode is not None and size is not None and not await self._is_present(blob_id, size):
            await queue_repair(context, inode, [blob_id])

    async def _is_present(self, blob_id: str, size: int) -> bool:
        try:
            return (await self._context.backends[S3_BACKEND].stat(blob_id)).size == size
        except BlobMissing:
            return False
