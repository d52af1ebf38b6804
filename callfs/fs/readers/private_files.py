"""
Finds the private files in shared directories, so that a sync can refuse to include them.

A sync client uploads a file that was renamed or copied on the device as a new one, which gets the readers of its
directory. The server cannot recognize that file, because its content may have changed too.
"""

import dataclasses

from msgspec.structs import replace

from callfs import paths
from callfs.fs.listing import Listing
from callfs.fs.readers.previews import Previews
from callfs.fs.types import Page
from callfs.model import Inode
from callfs.sharing import is_private


async def only_private_files(previews: Previews, listing: Listing) -> Listing:
    """
    Filter a listing that is neither recursive nor limited. All subdirectories remain, so that a client can descend.

    A file remains if it, or an ancestor below the key's path, is private and has fewer readers than its parent.
    """

    async def read(after: str, count: int) -> Page:
        return await _filtered(previews, await listing.read(after, count))

    return Listing(await _filtered(previews, listing.first), read, None)


async def _filtered(previews: Previews, page: Page) -> Page:
    access = page.directories[page.directory.path]
    principal, chain = access.principal, access.whole_chain
    for depth in range(paths.depth(principal.scope) + 1, len(chain)):
        if is_private(chain[depth].mode) and await previews.excludes_readers(principal, chain[: depth + 1]):
            return page
    by_owner: dict[str, bool] = {}

    async def excludes_readers(file: Inode) -> bool:
        if not is_private(file.mode):
            return False
        if file.owner not in by_owner:
            by_owner[file.owner] = await previews.excludes_readers(principal, (*chain, replace(file, headers=None)))
        return by_owner[file.owner]

    entries = [each for each in page.entries if each.is_directory or await excludes_readers(each)]
    return dataclasses.replace(page, entries=entries)
