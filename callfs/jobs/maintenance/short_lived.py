"""Deletes the short-lived records that crashes and failed uploads have left behind."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from callfs.errors import Conflict
from callfs.metadata.commands import MAX_RECORD_WRITES, WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.metadata.short_lived import FAILED_REPLACEMENTS, RESERVED_NAMES
from callfs.storage.context import microseconds

_KINDS: tuple[RecordKind[Any], ...] = (FAILED_REPLACEMENTS, RESERVED_NAMES)
_MIN_AGE = microseconds(3600)


async def delete_short_lived(metadata: IMetadataStore, earliest: int, stopping: Callable[[], bool]) -> None:
    """Delete the records that had long expired at a time. All nodes may do so concurrently."""
    for kind in _KINDS:
        after = None
        while not stopping() and (page := await kind.read_page(metadata, after=after, limit=MAX_RECORD_WRITES)):
            after = page[-1].name
            if writes := tuple(each.delete() for each in page if each.value.at + _MIN_AGE < earliest):
                with suppress(Conflict):  # one has just been replaced, or another node was faster
                    await metadata.apply(WriteRecords(at=earliest, lock=kind.prefix, writes=writes))
