"""
The scrubber, which repeatedly reads this node's blobs at a limited rate and replaces corrupt ones.

A damaged shard is rebuilt from the other shards, and a damaged copy from another copy. A blob with no redundancy is
reported and left unchanged. An intact shard is rebuilt elsewhere if this node holds too many shards of its file.
"""

from __future__ import annotations

import hashlib
from pathlib import Path

from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, IBlobReader
from callfs.errors import CallFSError
from callfs.fs.content.read import Unreadable
from callfs.fs.context import StorageContext
from callfs.fs.erasure.repair_queue import queue_repair, rebalance_shards
from callfs.fs.placement.copy_blob import CHUNK_BYTES, report_damage
from callfs.fs.placement.relocate import RelocationPlan, relocate_copies
from callfs.fs.placement.rules import LOCAL_BACKEND, replace_copy_at, replica_task
from callfs.model import ROOT_USER, BlobRef, LocalPlacement, Principal, ReplicationTask
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService

PAGE_SIZE = 100
_OVERDUE_SECONDS = 30 * 24 * 3600.0
"""Time after which the job counts as overdue. The duration of a pass depends on the rate limit."""

_log = Logger()
_ROOT = Principal(ROOT_USER, is_admin=True)


class Scrubber(PeriodicService):
    """
    A service that verifies the blobs on this node's disk in repeated passes.

    :param context: this node's context, with its store and backends open.
    :param rate_bytes: the read rate in bytes per second.
    :param interval_seconds: the time between the starts of two passes, unless a pass takes longer.
    :param position: the file that stores the ID of the last verified blob.
    """

    def __init__(self, context: StorageContext, rate_bytes: int, interval_seconds: float, position: Path) -> None:
        self._context = context
        self._rate_bytes = rate_bytes
        self._position = position
        self._own_placement = LocalPlacement(context.settings.instance_id)
        job = PeriodicJob(
            "scrub",
            self._run_pass,
            interval_seconds=interval_seconds,
            overdue_seconds=_OVERDUE_SECONDS,
            clock=context.clock,
            metrics=context.metrics,
            on_failure=self._failed,
        )
        super().__init__(job)

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("scrub", type(error).__name__)
        log_failed(_log, "scrubbing failed; it will be retried", error, event="scrub_failed")

    async def _run_pass(self) -> None:
        context = self._context
        after: str = await context.jobs.run(self._load_position)
        while page := await context.metadata.list_blobs(after, PAGE_SIZE, self._own_placement.instance_id):
            for blob, path in page:
                if self.job.should_stop():
                    return
                if path and await self._is_intact(blob):
                    await rebalance_shards(context, blob.id)
                elif path:
                    await self._replace(blob, path)
            after = page[-1][0].id
            await context.jobs.run(self._save_position, after)
        await context.jobs.run(self._save_position, "")

    def _load_position(self) -> str:
        try:
            return self._position.read_text("ascii").strip()
        except (OSError, UnicodeDecodeError):
            return ""

    def _save_position(self, blob_id: str) -> None:
        self._position.write_text(blob_id, "ascii")

    async def _is_intact(self, blob: BlobRef) -> bool:
        """Verify a blob at the configured rate. A missing or replaced blob is not this job's concern and passes."""
        try:
            reader = await self._context.backends[LOCAL_BACKEND].open(blob.id)
        except (BlobMissing, CallFSError):
            return True
        try:
            return await self._digest(reader) in (b"", blob.sha256)
        except CallFSError:
            return False
        finally:
            reader.close()

    async def _digest(self, reader: IBlobReader) -> bytes:
        """Return the SHA-256 of the content, or empty bytes if the node is stopping."""
        context, hasher, offset = self._context, hashlib.sha256(), 0
        length = min(CHUNK_BYTES, self._rate_bytes)
        while offset < reader.size:
            if self.job.should_stop():
                return b""
            chunk = await reader.read(offset, length)
            if not chunk:
                break
            await context.jobs.run(hasher.update, chunk)
            offset += len(chunk)
            await deferLater(context.clock, len(chunk) / self._rate_bytes)
        return hasher.digest()

    async def _replace(self, blob: BlobRef, path: str) -> None:
        """Replace a damaged blob, or queue its repair, if its file still references it."""
        context = self._context
        inode = await context.metadata.get_by_blob(blob.id)
        if inode is None or inode.blob is None or blob.id not in inode.blob.ids():
            return
        report_damage(context.metrics, path, blob)
        if inode.blob.shards:
            await queue_repair(context, inode, [blob.id])
            return

        def plan(current: BlobRef) -> RelocationPlan | None:
            if blob.id not in current.ids():
                return None
            return RelocationPlan(
                self._own_placement, lambda old, copy: replace_copy_at(old, copy, self._own_placement)
            )

        def task_for(current: BlobRef) -> ReplicationTask | None:
            """Return the task for a replica that the file may still lack."""
            return replica_task(current, context.settings.replica_backend, context.write_target_id)

        try:
            await relocate_copies(context, _ROOT, inode, plan, task_for)
        except Unreadable:
            _log.critical(
                "{path} is damaged and has no other copy, so it was left unchanged. Restore it from a backup "
                "with 'callfs restore --deep'",
                event="blob_damaged",
                path=path,
                blob_id=blob.id,
            )
