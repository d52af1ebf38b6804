"""
The hold on blobs that predate a restore, a salvage or a rewind.

Recovered metadata may be older than the disks and the bucket, so a missing reference does not prove that a blob is
unwanted. Such a blob is *unclaimed* instead of orphaned. It stays until the operator adopts or discards it.
"""

from collections.abc import Callable
from contextlib import suppress

import msgspec

from callfs.errors import Conflict
from callfs.ids import blob_created_at, is_blob_id
from callfs.metadata.commands import WriteRecords
from callfs.metadata.export_format import TableRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind

_HOLDS = RecordKind("recovery", int)
"""The time before which unreferenced blobs are unclaimed. The record is exported, so it survives a migration."""
_NAME = "hold"
HOLD_KEY = _HOLDS.prefix + _NAME


def hold_record(before_at: int) -> TableRecord:
    """Return the record with which an import holds the blobs that were created before a time."""
    return TableRecord(key=HOLD_KEY, value=msgspec.msgpack.encode(before_at))


async def extend_hold(store: IMetadataStore, at: int, before_at: int) -> None:
    """Hold the blobs that were created before a time, in addition to those that are held already."""
    while (hold := await _HOLDS.read(store, _NAME)) is None or hold.value < before_at:
        write = _HOLDS.create(_NAME, before_at) if hold is None else hold.replace(before_at)
        with suppress(Conflict):
            await store.apply(WriteRecords(at=at, lock=_NAME, writes=(write,)))


async def held_blobs(store: IMetadataStore) -> Callable[[str], bool]:
    """Return a predicate for the IDs of the blobs that must be kept even if no file references them."""
    hold = await _HOLDS.read(store, _NAME)
    return lambda blob_id: hold is not None and is_blob_id(blob_id) and blob_created_at(blob_id) < hold.value


async def release_hold(store: IMetadataStore, at: int) -> bool:
    """Turn the unclaimed blobs of all nodes and the bucket into orphans, and return whether there was a hold."""
    if (hold := await _HOLDS.read(store, _NAME)) is not None:
        await store.apply(WriteRecords(at=at, lock=_NAME, writes=(hold.delete(),)))
    return hold is not None
