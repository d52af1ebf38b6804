"""
Narrows down many inode IDs to those in some trees, without looking each one up.

No index leads from a directory to the links and grants below it. A walk reads an entry much faster than a lookup by
ID does, so a list walks the trees unless they are far larger than the number of lookups that this saves.
"""

from collections.abc import Sequence

from callfs import paths
from callfs.metadata.history.items import HIDDEN_DIRECTORIES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode

FEW_LOOKUPS = 32
"""The number of lookups that are not worth a walk."""

_ENTRIES_PER_LOOKUP = 8
_PAGE_SIZE = 1000


async def whole_history(metadata: IMetadataStore) -> list[Inode]:
    """Return the directories with all retained entries."""
    return [top for path in HIDDEN_DIRECTORIES if (top := await metadata.get(path)) is not None]


async def ids_within(metadata: IMetadataStore, tops: Sequence[Inode], lookups: int) -> set[str] | None:
    """Return the IDs of some inodes and their descendants, or ``None`` if that costs more than ``lookups`` do."""
    found, directories = {each.id for each in tops}, [each for each in tops if each.is_directory]
    if len(directories) > lookups:
        return None
    for top in directories:
        after = ""
        while page := await metadata.walk_below(top.id, after, _PAGE_SIZE):
            found.update(each.id for each in page)
            # A walk does not enter a directory whose path is too long.
            is_too_deep = any(each.is_directory and paths.is_too_long(each.path) for each in page)
            if is_too_deep or len(found) > lookups * _ENTRIES_PER_LOOKUP:
                return None
            after = page[-1].path
    return found
