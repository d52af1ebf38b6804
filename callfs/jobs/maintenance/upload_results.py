"""Deletes the results of shared uploads and of uploads through links once their clients can no longer need them."""

from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import Any

from callfs.errors import Conflict
from callfs.metadata.buckets.multipart import CLAIMS, LINK_RESULTS, RESULT_RETENTION_SECONDS, RESULTS
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind
from callfs.storage.context import microseconds

_PAGE_SIZE = 100


async def delete_expired_results(metadata: IMetadataStore, now: int, stopping: Callable[[], bool]) -> None:
    """Delete the results and the abandoned claims that have been kept long enough."""
    for kind in (RESULTS, CLAIMS):
        await delete_expired(metadata, kind, RESULT_RETENTION_SECONDS, now, stopping)
    await delete_expired(
        metadata, LINK_RESULTS, RESULT_RETENTION_SECONDS, now, stopping, lambda each: max(each.at, each.expires_at)
    )


async def delete_expired(
    metadata: IMetadataStore,
    kind: RecordKind[Any],
    seconds: float,
    now: int,
    stopping: Callable[[], bool],
    time_of: Callable[[Any], int] = attrgetter("at"),
) -> None:
    """Delete the records of a kind whose time is more than some seconds ago."""
    after, before_at = None, now - microseconds(seconds)
    while not stopping() and (page := await kind.read_page(metadata, after=after, limit=_PAGE_SIZE)):
        after = page[-1].name
        if writes := tuple(each.delete() for each in page if time_of(each.value) < before_at):
            with suppress(Conflict):  # another node was faster
                await metadata.apply(WriteRecords(at=now, lock=kind.prefix, writes=writes))
