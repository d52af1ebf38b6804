"""
Recreates a deleted directory that has S3 object versions below its path, and therefore cannot return as a whole.

The new directory gets the mode of the deleted one, and also its owner if the principal may set that. It gets no
grants, because they would apply to those versions. The caller then restores its entries one by one.
"""

from callfs import paths
from callfs.errors import Conflict
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history_items import FoundItem
from callfs.metadata.buckets.objects import is_implicit
from callfs.metadata.buckets.versioning import VERSIONS, versioning_of
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.namespace.restore import check_private_ancestors, lost_private_ancestor
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import truncated
from callfs.model import DIRECTORY_MODE, NO_PRECONDITIONS, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access, may_change_owner

_ELSEWHERE = "restore it outside the bucket with --to"


async def has_versions_below(metadata: IMetadataStore, path: str) -> bool:
    """Return whether there is a noncurrent version or a delete marker below a path."""
    is_versioned = versioning_of(await metadata.get_chain(path)) is not None
    return is_versioned and bool(await VERSIONS.read_page(metadata, truncated(paths.subtree_start(path)), limit=1))


async def check_recreatable(metadata: IMetadataStore, principal: Principal, directory: FoundItem) -> None:
    """Refuse a private directory that cannot return as a whole, unless its path can be made as private."""
    path, owner = directory.path, directory.inode.owner
    if directory.inode.mode & OTHERS_MAY_READ:
        return
    chain = await metadata.get_chain(path)
    if chain[-1].path == path:
        if lost_private_ancestor((chain[0], directory.place.chain[-1]), chain) is not None:
            raise Conflict(f"{path} is in the way, and is not private to {owner}; remove it, or {_ELSEWHERE}")
    elif await has_versions_below(metadata, path):
        may_set_owner = owner == principal.user or may_change_owner(principal)
        may_hide_versions = Access.along(principal, chain).by_grants >= Level.MANAGE
        if not (may_set_owner and may_hide_versions and path == directory.place.path):
            raise Conflict(
                f"{path} was private and has S3 object versions, so only an administrator or an owner who manages "
                f"its parent can restore it, as {directory.place.path}; or {_ELSEWHERE}"
            )


async def recreate(context: FileContext, principal: Principal, directory: FoundItem) -> bool:
    """Create a directory, and return whether that was needed. An implicit one returns with its first entry."""
    path, inode, chain = directory.path, directory.inode, await context.metadata.get_chain(directory.path)
    is_plain = is_implicit(inode) and inode.mode == DIRECTORY_MODE
    if chain[-1].path == path or (is_plain and await context.metadata.list_children(inode.id, limit=1)):
        return False
    check_private_ancestors(path, directory.place, chain)
    is_new = Preconditions(if_none_match=("*",), inside=chain[-1].id)
    await namespace.create_directory(context, principal, path, is_new, mode=inode.mode)
    if inode.owner != principal.user and may_change_owner(principal):
        changes = AttributeChanges(owner=inode.owner)
        await namespace.set_attributes(context, principal, path, changes, NO_PRECONDITIONS)
    return True
