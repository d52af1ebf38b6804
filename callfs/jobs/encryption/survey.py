"""Counts of the content under each encryption key."""

from collections import Counter
from collections.abc import Iterable

import msgspec

from callfs.ids import key_number
from callfs.jobs.maintenance.orphans import PAGE_SIZE, find_orphans
from callfs.metadata.storage.encryption import Encryption, encryption_of
from callfs.model import Garbage, LocalPlacement, Placement, S3Placement
from callfs.storage.cluster_state import read_root
from callfs.storage.context import StorageContext
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

MAX_GARBAGE = 100_000
"""The number of entries of a garbage queue that are examined."""
_PAGE_SIZE = 1000
_PAGES_PER_BATCH = 50
_LISTINGS_PER_BATCH = 10
_END_OF_TIME = 1 << 62


class KeyUsage(msgspec.Struct, frozen=True):
    """
    The blobs under one key in one kind of location.

    :param location: ``disks``, which includes inline content, or ``bucket``.
    :param is_outdated: whether new content there gets another key.
    """

    key: int
    location: str
    blobs: int
    bytes: int
    is_outdated: bool


class UsagePage(msgspec.Struct, frozen=True):
    """:param after: the cursor for the next page, or ``None`` after the last one."""

    usage: list[KeyUsage]
    after: str | None


class Leftovers(msgspec.Struct, frozen=True):
    """
    Content under an outdated key that belongs to no file, and that a rewrite therefore leaves alone.

    :param garbage: the number of blobs that are queued for deletion, up to :data:`MAX_GARBAGE`.
    :param garbage_until: the time at which the last of them is due.
    """

    garbage: int
    garbage_until: int | None
    quarantined: int
    uploads: int


async def count_usage(context: StorageContext, after: str) -> UsagePage:
    """Count a batch of the blobs of all files, including the history."""
    state, blobs, sizes = (
        encryption_of(await read_root(context)),
        Counter[tuple[int, str, bool]](),
        Counter[object](),
    )
    for _ in range(_PAGES_PER_BATCH):
        page = await context.metadata.list_blobs(after, _PAGE_SIZE)
        for blob, path in page:
            if path:  # otherwise the file has been removed
                location = "bucket" if isinstance(blob.placement, S3Placement) else "disks"
                group = key_number(blob.id), location, is_outdated(state, blob.id, blob.placement)
                blobs[group] += 1
                sizes[group] += blob.size
            after = blob.id
        if not page:
            break
    usage = [KeyUsage(*group[:2], count, sizes[group], group[2]) for group, count in blobs.items()]
    return UsagePage(usage, after if page else None)


def is_outdated(state: Encryption, blob_id: str, placement: Placement) -> bool:
    """Return whether a blob has another key than a new one would."""
    return key_number(blob_id) != state.key_for(placement)


async def outdated_garbage(context: StorageContext, state: Encryption, backend: str) -> list[Garbage]:
    """Return the outdated blobs among the first :data:`MAX_GARBAGE` in the queue of this disk or of the bucket."""
    node = context.settings.instance_id if backend == LOCAL_BACKEND else None
    rows = await context.metadata.garbage(_END_OF_TIME, backend, node, MAX_GARBAGE)
    return [row for row in rows if is_outdated(state, row.blob.id, row.blob.placement)]


async def count_orphans(context: StorageContext, backend: str, after: str) -> tuple[int, str | None]:
    """
    Count a batch of the outdated blobs on this node's disk or in the bucket that the metadata does not refer to.

    :return: their number, and the cursor for the next batch or ``None`` after the last one.
    """
    state, count = encryption_of(await read_root(context)), 0
    if backend not in context.backends or not state.fingerprints:
        return 0, None
    for _ in range(_LISTINGS_PER_BATCH):
        if not (page := await context.backends[backend].list_blobs(after, PAGE_SIZE)):
            return count, None
        outdated = [blob.id for blob in page if is_outdated(state, blob.id, _placement(context, backend))]
        count += len(await find_orphans(outdated, context.backends[backend], context.metadata))
        after = page[-1].id
    return count, after


def _placement(context: StorageContext, backend: str) -> Placement:
    return S3Placement() if backend == S3_BACKEND else LocalPlacement(context.settings.instance_id)


async def count_leftovers(context: StorageContext, backend: str, upload_ids: Iterable[str]) -> Leftovers:
    """
    Count the leftovers on this node's disk or in the bucket.

    :param upload_ids: the unfinished uploads on this node's disk.
    """
    if backend not in context.backends:
        return Leftovers(0, None, 0, 0)
    state = encryption_of(await read_root(context))
    placement = _placement(context, backend)
    garbage = await outdated_garbage(context, state, backend)
    quarantined, after = 0, ""
    while page := await context.backends[backend].list_set_aside(after, _PAGE_SIZE):
        quarantined += sum(is_outdated(state, blob.id, placement) for blob in page)
        after = page[-1].id
    uploads = 0 if backend == S3_BACKEND else sum(is_outdated(state, each, placement) for each in upload_ids)
    return Leftovers(len(garbage), max((row.not_before_at for row in garbage), default=None), quarantined, uploads)
