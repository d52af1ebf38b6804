"""
Lookups and listings below the directory of a download link.

They reveal only what its creator can read, and never other users' private entries. A link's terms say whether it
includes those of its creator.
"""

from collections.abc import Sequence

from callfs import paths
from callfs.errors import FileNotFound, NotADirectory, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.links.creator import is_foreign_private
from callfs.fs.listing import list_page
from callfs.fs.read import open_with_retry
from callfs.fs.types import FoundLink, OpenFile
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.system_attributes import WITHDRAWN
from callfs.model import Inode, Level, Link, Principal
from callfs.permissions import Access
from callfs.sharing import is_private
from callfs.storage.content.read import require_blob

_MIN_PAGE_SIZE = 200


async def locate(context: FileContext, found: FoundLink, relative: str) -> Sequence[Inode]:
    """
    Return an entry and its ancestors, starting with the root.

    :param relative: a canonical path, in which ``/`` stands for the link's directory.
    :raises callfs.errors.FileNotFound: the entry does not exist, or the creator cannot read it.
    """
    path = paths.canonical(f"{found.inode.path}/{relative}")
    chain = await context.metadata.get_chain(path)
    # Another directory may have taken the path since the link was looked up.
    is_inside = any(each.id == found.inode.id for each in chain)
    if not is_inside or not shows(found.link, found.creator, found.inode, chain, path):
        raise FileNotFound(f"{relative} does not exist")
    return chain


def shows(link: Link, creator: Principal, target: Inode, chain: Sequence[Inode], path: str) -> bool:
    """Return whether a link to ``target`` shows the entry at a path within it, given the path's inodes."""
    below = chain[paths.depth(target.path) + 1 :]
    for each in below:
        if is_private(each.mode) and (link.terms.omits_private or WITHDRAWN in (each.headers or ())):
            return False
    if any(is_foreign_private(creator, each) for each in below):
        return False
    return Access.along(creator, chain).level_at(path) >= Level.READ


async def has_entry(context: FileContext, found: FoundLink, inode: Inode) -> bool:
    """Return whether a link shows an inode that was read with its creator's permissions."""
    chain = await context.metadata.get_chain(inode.path)
    return chain[-1].id == inode.id and shows(
        found.link, found.creator, found.inode, (*chain[:-1], inode), inode.path
    )


async def list_entries(
    context: FileContext, found: FoundLink, chain: Sequence[Inode], after: str, limit: int
) -> list[Inode]:
    """
    Return the first readable entries of a directory whose names sort after ``after``.

    :param chain: the result of :func:`locate` for the directory.
    """
    directory, entries = chain[-1], list[Inode]()
    position: str | None = paths.join(directory.path, after) if after else ""
    while position is not None and len(entries) < limit:
        size = max(limit, _MIN_PAGE_SIZE)
        try:
            page = await list_page(context, found.creator, directory.path, False, None, position, size)
        except PermissionDenied, NotADirectory:
            page = None
        if page is None or page.directory.id != directory.id:
            raise FileNotFound("the directory has been moved or closed")
        entries += (
            each
            for each in page.entries
            if shows(found.link, found.creator, found.inode, (*chain, each), each.path)
        )
        position = page.after
    return entries[:limit]


async def open_entry(context: FileContext, found: FoundLink, relative: str) -> OpenFile:
    """Open a file. See :func:`locate` for the parameters."""

    async def stored() -> StoredFile:
        inode = (await locate(context, found, relative))[-1]
        require_blob(inode)
        return StoredFile(inode)

    return await open_with_retry(context, stored, is_download=True)
