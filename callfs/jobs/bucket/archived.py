"""
The alarm about objects that a lifecycle rule of the bucket has archived. They are intact, but cannot be read.

The inventory finds most of them by their storage class. A listing does not show the archive tiers of
Intelligent-Tiering, so a failed read raises the alarm too. It names its blob, which the inventory then tries again.
"""

import math
from collections.abc import Mapping
from contextlib import suppress

from callfs.backends.interfaces import BlobArchived, BlobDamaged, BlobMissing
from callfs.errors import CallFSError
from callfs.jobs.stored_alarms import read_alarm, store_alarm
from callfs.runtime.quantities import count_text
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict
from callfs.storage.placement.rules import S3_BACKEND

ARCHIVED = "s3_archived"
_REWRITE_SECONDS = 60


class ArchiveAlarm:
    """Raises the alarm for the archived objects that one process reads, at most once a minute."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._raised_seconds = -math.inf

    def report(self, blob_id: str, storage_class: str) -> None:
        """Raise the alarm in the background."""
        if (seconds := self._context.clock.seconds()) - self._raised_seconds >= _REWRITE_SECONDS:
            self._raised_seconds = seconds
            self._context.background.run(self._store(blob_id, storage_class))

    async def _store(self, blob_id: str, storage_class: str) -> None:
        context = self._context
        with suppress(CallFSError):  # another process has just raised it, or the next read will
            if await context.metadata.get_by_blob(blob_id) and not await read_alarm(context, ARCHIVED):
                await _raise(context, f"at least one object in {storage_class}", blob_id)


async def update_archive_alarm(context: StorageContext, counts: Mapping[str, int]) -> None:
    """
    Raise or end the alarm after a complete inventory.

    :param counts: the number of referenced objects in each archive class.
    """
    blob_id = next(((each.details or {}).get("blob_id") for each in await read_alarm(context, ARCHIVED)), None)
    if counts:
        objects = " and ".join(f"{count_text(count, 'object')} in {name}" for name, count in sorted(counts.items()))
        await _raise(context, objects, blob_id)
    elif blob_id is None or not await _is_archived(context, blob_id):
        await store_alarm(context, ARCHIVED, None)


async def _is_archived(context: StorageContext, blob_id: str) -> bool:
    if await context.metadata.get_by_blob(blob_id) is None:
        return False
    try:
        with suppress(BlobMissing, BlobDamaged):  # those have findings of their own
            (await context.backends[S3_BACKEND].open(blob_id)).close()
    except BlobArchived:
        return True
    return False


async def _raise(context: StorageContext, objects: str, blob_id: str | None) -> None:
    text = f"the bucket has archived {objects}; that content is not lost, but cannot be read"
    step = (
        "remove the bucket's rule that archives objects, restore all archived objects below "
        "backend.s3_key_prefix, and copy each onto itself with the storage class STANDARD; then run callfs "
        "redundancy scrub"
    )
    details = {"blob_id": blob_id}
    finding = Finding(Code.S3_ARCHIVED, about(Kind.S3), text, step, Verdict.UNAVAILABLE, details=details)
    await store_alarm(context, ARCHIVED, finding)
