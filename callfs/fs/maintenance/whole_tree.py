"""Complete traversal of trees of any depth, using little memory."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence

import msgspec

from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from callfs.paths import ELLIPSIS, is_too_long

_PAGE = 1000


async def pages_below(metadata: IMetadataStore, directory: Inode) -> AsyncGenerator[Sequence[Inode], None]:
    """Yield all descendants of a directory, in pages. Paths that are too long are truncated."""
    waiting = [(directory.id, directory.path.rstrip("/"))]
    while waiting:
        (top, beginning), after = waiting.pop(), ""
        while page := await metadata.walk_below(top, after, _PAGE):
            after = page[-1].path
            waiting += [(inode.id, ELLIPSIS) for inode in _not_entered(page)]
            yield [
                msgspec.structs.replace(inode, path=beginning + inode.path.removeprefix(ELLIPSIS)) for inode in page
            ]


async def with_all_below(metadata: IMetadataStore, page: Sequence[Inode]) -> AsyncGenerator[Inode, None]:
    """Yield the inodes in a page of a walk, and the descendants of the directories that the walk did not enter."""
    for inode in page:
        yield inode
    for directory in _not_entered(page):
        async for below in pages_below(metadata, directory):
            for inode in below:
                yield inode


def _not_entered(page: Sequence[Inode]) -> list[Inode]:
    """Return the directories that a walk does not enter because their paths are too long."""
    return [inode for inode in page if inode.is_directory and is_too_long(inode.path)]
