"""Damage marks. A marked copy or shard does not count toward redundancy, and the reconciler replaces it."""

from collections.abc import Collection, Iterable
from contextlib import suppress

from twisted.logger import Logger

from callfs.errors import CallFSError
from callfs.metadata.commands import MarkDamaged
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, Inode
from callfs.storage.context import StorageContext
from callfs.telemetry.metrics import Metrics

_log = Logger()


async def mark(
    context: StorageContext, inode: Inode, damaged: Collection[str] = (), intact: Collection[str] = ()
) -> int:
    """Set and clear marks on a file's copies or shards, and return the number that changed."""
    marked = damaged_ids(inode)
    if marked.issuperset(damaged) and marked.isdisjoint(intact):
        return 0
    command = MarkDamaged(at=context.now(), inode_id=inode.id, damaged=tuple(damaged), intact=tuple(intact))
    count = (await context.metadata.apply(command)).count
    if count:
        context.on_replication_queued()
        if damaged and inode.blob is not None and inode.blob.shards:
            context.metrics.shards_damaged(count)
    return count


def report_damaged(context: StorageContext, blob_ids: Iterable[str]) -> list[str]:
    """
    Mark copies or shards of one file in the background.

    :return: the IDs that this process has not reported within the last minute. The others are ignored.
    """
    blob_ids = list(blob_ids)
    if context.read_cache is not None:
        context.read_cache.stored.discard(blob_ids)  # it has what the bucket has sent
    unreported = context.damage_reports.take_unreported(blob_ids, context.clock.seconds())
    if unreported:
        context.background.run(_mark_reported(context, unreported))
    return unreported


def report_read_failure(context: StorageContext, blob_id: str) -> None:
    """Mark a local copy that the disk refuses to read, unless the whole disk is gone."""

    async def report() -> None:
        if await context.has_disk():
            report_damaged(context, [blob_id])

    context.background.run(report())


async def _mark_reported(context: StorageContext, blob_ids: list[str]) -> None:
    # After a failure, a later reader or the scrubber reports the damage again.
    with suppress(CallFSError):
        for blob_id in blob_ids:
            if (inode := await context.metadata.get_by_blob(blob_id)) is not None:
                await mark(context, inode, blob_ids)
                return


def log_corrupt(metrics: Metrics, path: str, blob: BlobRef) -> None:
    """Log and count a stored blob whose content does not match its checksums."""
    metrics.error("engine", "blob_checksum_mismatch")
    _log.critical(
        "blob {blob_id} of {path} is corrupt: its checksum does not match",
        event="blob_checksum_mismatch",
        path=path,
        blob_id=blob.id,
    )
