"""
Lists a range of blob IDs in a bucket, and holds the state that the bucket's inventory and sweep share.

A bucket has 1,024 prefixes, one for each suffix of an ID. Within a prefix, as in the metadata store, IDs sort by
key number and then by time. A range therefore costs one request per prefix, and one for each further 1,000 blobs.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from itertools import batched

import msgspec

from callfs.backends.interfaces import BlobStat, IBlobBackend
from callfs.ids import BLOB_SUFFIXES, position_before
from callfs.jobs.maintenance import orphans
from callfs.jobs.progress import StoredProgress
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_range

RANGE_BLOBS = 1_000_000
"""The number of blobs after which a job stores its cursor. A smaller bucket is listed as a whole."""
END = "~"
"""Sorts after every blob ID."""

_MIN_PAGE_SIZE = 50
_MAX_PAGE_SIZE = 1000
_WRITE_BATCH_SIZE = 100


async def range_pages(
    bucket: IBlobBackend, start: str, end: str, after: str = ""
) -> AsyncIterator[Sequence[BlobStat]]:
    """
    Yield the blobs from ``start`` (inclusive) to ``end`` (exclusive), one page per request. Pages may be empty.

    :param start: the beginning of a blob ID.
    :param after: the last blob that an interrupted listing of the same range has yielded.
    """
    # A listing cannot be told where to stop, so the pages only grow to the size that the range needs.
    next_suffix, size = after[-2:], _MIN_PAGE_SIZE
    for suffix in BLOB_SUFFIXES:
        if suffix < next_suffix:
            continue
        position = after if after.endswith(suffix) else position_before(start, suffix)
        while True:
            page = await bucket.list_blobs(position, size)
            inside = [blob for blob in page if blob.id.endswith(suffix) and blob.id < end]
            yield inside
            if len(inside) < size:
                break
            position, size = page[-1].id, _MAX_PAGE_SIZE
        later = [blob.id[-2:] for blob in page if not blob.id.endswith(suffix)]
        if later:
            next_suffix = later[0]  # the prefixes before it are empty
        elif len(page) < size:
            return


class Census(msgspec.Struct, frozen=True):
    """The number of uploads from before a time, and of the orphans among them."""

    before_at: int = 0
    examined: int = 0
    orphaned: int = 0


class InventoryProgress(msgspec.Struct, frozen=True):
    """
    The state of the bucket's inventory.

    :param began_at: the start of the latest pass.
    :param cursor: the start of its next range, :data:`END` if only deferred ones remain, or empty if it has ended.
    :param counted: its findings so far.
    :param census: the findings of the last complete pass, if that had several ranges.
    :param ranges: the number of ranges that the latest pass has listed.
    :param expected: the number of referenced blobs in them, of which ``missing`` were not listed.
    :param deferred: the starts of the ranges that are mostly missing. They are marked last, if the totals show that
        the bucket is the right one.
    :param request: the last scrub request before the latest pass.
    :param archived: the number of referenced blobs in each archive class, in the ranges of the latest pass.
    """

    began_at: int = 0
    cursor: str = ""
    counted: Census = Census()
    census: Census | None = None
    ranges: int = 0
    expected: int = 0
    missing: int = 0
    deferred: tuple[str, ...] = ()
    request: int = 0
    archived: dict[str, int] = {}

    @property
    def is_large(self) -> bool:
        """Whether the bucket needs several ranges."""
        return bool(self.cursor) or self.census is not None


def inventory_progress(metadata: IMetadataStore, now: Callable[[], int]) -> StoredProgress[InventoryProgress]:
    """Return the record of the bucket's inventory."""
    return StoredProgress(metadata, now, "bucket inventory", InventoryProgress)


_CANDIDATES = RecordKind("job/orphan", int)


class Candidates:
    """The blobs in the bucket that one pass has found orphaned. Only a later pass of the sweep acts on them."""

    def __init__(self, metadata: IMetadataStore, now: Callable[[], int]) -> None:
        self._metadata = metadata
        self._now = now

    async def load(self) -> dict[str, int]:
        """Return when each was first seen, in the order of their IDs."""
        return {each.name: each.value async for each in _CANDIDATES.read_all(self._metadata)}

    async def add(self, blob_ids: Iterable[str]) -> bool:
        """Store the blobs that are new, and return whether there was room for all."""
        known = await self.load()
        new, room = [each for each in blob_ids if each not in known], max(0, orphans.MAX_CANDIDATES - len(known))
        await self._write([_CANDIDATES.put(each, self._now()) for each in new[:room]])
        return len(new) <= room

    async def remove(self, blob_ids: Iterable[str]) -> None:
        """Delete the records of blobs."""
        await self._write([(DropRecords(*key_range(_CANDIDATES.prefix + each)),) for each in blob_ids])

    async def _write(self, changes: Sequence[Sequence[SetRecord | DropRecords]]) -> None:
        for batch in batched(changes, _WRITE_BATCH_SIZE, strict=False):
            writes = tuple(write for change in batch for write in change)
            await self._metadata.apply(WriteRecords(at=self._now(), lock="orphans", writes=writes))
