"""
Puts the items of the history in the order of a listing: by path, or from the newest to the oldest.

Their names start with the time of retention, but a store lists a directory only in ascending order. The names are
therefore read as numbers, in windows that move into the past. A window that has too many items shrinks, and one
that has few grows.
"""

from collections.abc import AsyncGenerator, Iterable

from callfs import paths
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, index_name, retained_of, version_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode

_WINDOW_SIZE = 200
_FACTOR = 4
_MICROSECOND = int(version_of("0" * 10, 1), 16)
_FIRST_WIDTH = 60_000_000 * _MICROSECOND


async def sorted_by_path(items: Iterable[Inode], after: str) -> AsyncGenerator[tuple[str, Inode]]:
    """Yield some items with their names in the index of paths, in its order and starting after a name."""
    by_name = {index_name(retained_of(each).path, paths.name(each.path)): each for each in items}
    for name in sorted(by_name):
        if name > after:
            yield name, by_name[name]


async def sorted_by_time(items: Iterable[Inode], before_version: str) -> AsyncGenerator[Inode]:
    """Like :func:`newest_first`, but only some items."""
    by_version = {paths.name(each.path): each for each in items}
    for version in sorted(by_version, reverse=True):
        if not before_version or version < before_version:
            yield by_version[version]


def _number_of(item: Inode) -> int:
    return int(paths.name(item.path), 16)


async def _read_from(metadata: IMetadataStore, start: int, limit: int) -> list[Inode]:
    """Return the first items of each hidden directory whose numbers are at least ``start``."""
    after = f"{start - 1:024x}" if start > 0 else ""
    pages = [await metadata.list_children(each, after, limit) for each in HIDDEN_DIRECTORIES.values()]
    return [item for page in pages for item in page]


async def newest_first(metadata: IMetadataStore, now: int, before_version: str) -> AsyncGenerator[Inode]:
    """
    Yield the entries of the hidden directories, newest first.

    :param before_version: the version at which the previous page ended, or empty.
    """
    end, width = int(before_version, 16) if before_version else now * _MICROSECOND, _FIRST_WIDTH
    # The clock of another node may be ahead.
    while not before_version and (later := await _read_from(metadata, end, 1)):
        end, width = max(map(_number_of, later)) + width, width * _FACTOR
    oldest = min(map(_number_of, await _read_from(metadata, 0, 1)), default=end)
    while oldest < end:
        start = end - width
        window = [each for each in await _read_from(metadata, start, _WINDOW_SIZE + 1) if _number_of(each) < end]
        if len(window) > _WINDOW_SIZE:
            width //= _FACTOR
            continue
        for item in sorted(window, key=_number_of, reverse=True):
            yield item
        end, width = start, width * (_FACTOR if len(window) < _WINDOW_SIZE // _FACTOR else 1)
