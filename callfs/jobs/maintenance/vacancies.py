"""Deletes the vacancies that no successor can fill anymore."""

from collections.abc import Callable
from contextlib import suppress

from callfs.errors import Conflict
from callfs.metadata.commands import MAX_RECORD_WRITES, WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.vacancies import LIFETIME, VACANCIES


async def delete_expired_vacancies(metadata: IMetadataStore, earliest: int, stopping: Callable[[], bool]) -> None:
    """Delete the vacancies that had expired at a time. All nodes may do so concurrently."""
    after = None
    while not stopping() and (page := await VACANCIES.read_page(metadata, after=after, limit=MAX_RECORD_WRITES)):
        after = page[-1].name
        if writes := tuple(each.delete() for each in page if each.value.at + LIFETIME < earliest):
            with suppress(Conflict):  # a name has just been vacated again, or another node was faster
                await metadata.apply(WriteRecords(at=earliest, lock=VACANCIES.prefix, writes=writes))
