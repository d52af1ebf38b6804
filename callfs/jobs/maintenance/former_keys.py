"""Deletes the labels of the ended keys that the history no longer needs."""

from collections.abc import Callable
from contextlib import suppress

from callfs.errors import Conflict
from callfs.metadata.accounts import FORMER_KEYS
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, HISTORY_KINDS, retained_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.interfaces import IMetadataStore

MIN_AGE = 90 * 86_400 * SECOND
"""How long a label is kept at least. A key that has only created or moved files leaves no item."""
_PAGE_SIZE = 100


async def delete_former_keys(metadata: IMetadataStore, now: int, stopping: Callable[[], bool]) -> None:
    """Delete the records of the keys that ended long ago, and before the oldest item of the history."""
    after, oldest = None, None
    while not stopping() and (page := await FORMER_KEYS.read_page(metadata, after=after, limit=_PAGE_SIZE)):
        after = page[-1].name
        if not (old := [each for each in page if each.value.ended_at < now - MIN_AGE]):
            continue
        if oldest is None:
            oldest = min([await _oldest_item(metadata, each, now) for each in HIDDEN_DIRECTORIES.values()])
        if writes := tuple(each.delete() for each in old if each.value.ended_at < oldest):
            with suppress(Conflict):  # another node was faster
                await metadata.apply(WriteRecords(at=now, lock=FORMER_KEYS.prefix, writes=writes))


async def _oldest_item(metadata: IMetadataStore, directory_id: str, now: int) -> int:
    """Return a time that no item of a hidden directory precedes. S3 versions never expire, and do not count."""
    first = [retained_of(each) for each in await metadata.list_children(directory_id, "", _PAGE_SIZE)]
    bound = first[-1].at if len(first) == _PAGE_SIZE else now
    return next((each.at for each in first if each.kind in HISTORY_KINDS), bound)
