"""Deletes the upload marks that no longer have an effect."""

from collections.abc import Callable
from contextlib import suppress

from callfs.errors import Conflict
from callfs.metadata.commands import WriteRecords
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.upload_marks import UPLOAD_MARKS, UploadMark

_PAGE_SIZE = 100


async def delete_outdated_marks(metadata: IMetadataStore, now: int, stopping: Callable[[], bool]) -> None:
    """Delete the marks of content that has been replaced, and those of new files with nothing left to resume."""
    after = None
    while not stopping() and (page := await UPLOAD_MARKS.read_page(metadata, after=after, limit=_PAGE_SIZE)):
        after = page[-1].name
        if writes := [each.delete() for each in page if await _is_outdated(metadata, each.value, now)]:
            with suppress(Conflict):  # an upload has just begun again, or another node was faster
                await metadata.apply(WriteRecords(at=now, lock=UPLOAD_MARKS.prefix, writes=tuple(writes)))


async def _is_outdated(metadata: IMetadataStore, mark: UploadMark, now: int) -> bool:
    if mark.target_id:
        return not mark.applies_to(await metadata.get_by_id(mark.target_id))
    return mark.has_ended(await mark.item(metadata, now), now)
