"""Complete traversal of trees of any depth, using little memory."""

from collections.abc import AsyncGenerator, Sequence

import msgspec

from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode
from callfs.paths import ELLIPSIS, is_too_long

_PAGE_SIZE = 1000


async def descendant_pages(metadata: IMetadataStore, directory: Inode) -> AsyncGenerator[Sequence[Inode]]:
    """Yield all descendants of a directory, in pages. Paths that are too long are truncated."""
    pending = [(directory.id, directory.path.rstrip("/"))]
    while pending:
        (top, prefix), after = pending.pop(), ""
        while page := await metadata.walk_below(top, after, _PAGE_SIZE):
            after = page[-1].path
            pending += [(inode.id, ELLIPSIS) for inode in _not_entered(page)]
            yield [
                msgspec.structs.replace(inode, path=prefix + inode.path.removeprefix(ELLIPSIS)) for inode in page
            ]


async def with_deep_descendants(
    metadata: IMetadataStore, page: Sequence[Inode], top: str = ELLIPSIS
) -> AsyncGenerator[Inode]:
    """
    Yield the inodes in a page of a walk, and the descendants of the directories that the walk did not enter.

    :param top: for a page of ``walk_below``, the text that replaces the ellipsis in the paths.
    """

    def placed(inode: Inode) -> Inode:
        if top == ELLIPSIS:
            return inode
        return msgspec.structs.replace(inode, path=top + inode.path.removeprefix(ELLIPSIS))

    for inode in page:
        yield placed(inode)
    for directory in _not_entered(page):
        async for below in descendant_pages(metadata, placed(directory)):
            for inode in below:
                yield inode


def _not_entered(page: Sequence[Inode]) -> list[Inode]:
    """Return the directories that a walk does not enter because their paths are too long."""
    return [inode for inode in page if inode.is_directory and is_too_long(inode.path)]
