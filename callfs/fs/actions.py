"""The actions that a principal's permissions allow on the entries of a listing, for user interfaces."""

from callfs import paths
from callfs.fs.types import Page
from callfs.metadata.decisions.namespace.members import shares_as_owner
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Level, Principal
from callfs.permissions import Access


def permitted_actions(access: Access, has_foreign_entries: bool) -> list[str]:
    """Return the names of the actions that are permitted on the last inode of ``access.whole_chain``."""
    inode = access.whole_chain[-1]
    if access.inode.path != inode.path:
        return []
    may_delete_contents = not has_foreign_entries or access.may_delete_foreign()
    permitted = {
        "read": access.level >= Level.READ,
        "create": inode.is_directory and access.may_create(paths.join(inode.path, "*")),
        "write": access.level >= Level.WRITE,
        "delete": inode.path != paths.ROOT and access.may_delete() and may_delete_contents,
        "manage": inode.is_directory and access.may_manage(has_foreign_entries),
        "share": shares_as_owner(access),
    }
    return [name for name, is_permitted in permitted.items() if is_permitted]


async def actions_in(metadata: IMetadataStore, principal: Principal, page: Page) -> dict[str, list[str]]:
    """
    Return the permitted actions on a page's directory and entries, by path.

    This takes one query for the page, and one for each unreadable directory that has visible entries.
    """
    chains = {path: access.whole_chain for path, access in page.directories.items()}
    found = [page.directories[page.directory.path]]
    for inode in page.entries:
        parent = paths.parent(inode.path)
        if parent not in chains:
            # The ancestors have no effect on an administrator's permissions.
            chains[parent] = () if principal.is_admin else await metadata.get_chain(parent)
        found.append(Access.along(principal, (*chains[parent], inode)))
    inodes = [access.whole_chain[-1] for access in found]
    # Foreign entries limit only what ownership allows.
    owned = [inode.id for inode in inodes if inode.is_directory and inode.owner == principal.user]
    mixed = await metadata.with_foreign_entries(owned) if owned and not principal.is_admin else frozenset()
    return {
        inode.path: permitted_actions(access, inode.id in mixed)
        for inode, access in zip(inodes, found, strict=True)
    }
