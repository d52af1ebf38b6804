"""The last step in upgrading a store on a database server to format 3."""

from callfs import paths
from callfs.metadata.commands import Activate
from callfs.metadata.decisions.root_values import needs_conversion
from callfs.metadata.interfaces import IMetadataStore


async def activate_or_close(store: IMetadataStore) -> None:
    """
    Convert the values that format 2 kept in the root inode, and close the store if that fails.

    Every node calls this before it serves, which completes an upgrade that was interrupted.
    """
    try:
        root = await store.get(paths.ROOT)
        if root is not None and needs_conversion(root):
            await store.apply(Activate(at=0))
    except BaseException:
        await store.close()
        raise
