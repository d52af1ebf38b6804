"""Removal of the temporary directories of copies whose node or worker has died."""

from __future__ import annotations

from collections.abc import Callable

from twisted.logger import Logger

from callfs import paths
from callfs.errors import Conflict, FileNotFound, ResourceLocked
from callfs.fs.copies.unfinished import has_temporary_name
from callfs.metadata.commands import NoteCopy, Remove
from callfs.metadata.decisions.root_values import copies_in
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ROOT_USER, Principal

_CLEANER = Principal(ROOT_USER, is_admin=True)

_log = Logger()


async def copy_leases(metadata: IMetadataStore) -> dict[str, int]:
    """Return the directory IDs of in-progress copies, each mapped to the time at which it counts as abandoned."""
    leases = {lease.name: lease.value async for lease in COPY_LEASES.read_all(metadata)}
    # The root holds the leases while a Raft cluster has older nodes.
    return {**copies_in((await metadata.get_chain(paths.ROOT))[0]), **leases}


async def remove_abandoned(
    metadata: IMetadataStore, now: Callable[[], int], due_at: int, garbage_delay: int
) -> int:
    """
    Remove the temporary directories of copies whose lease had expired by ``due_at``.

    Only directories whose inode IDs are recorded in a lease are considered, because a name alone proves nothing. A
    directory that its user has renamed is treated as an ordinary directory.

    :param garbage_delay: how long blobs that are not on a local disk outlive the directory, in microseconds.
    :return: the number of directories removed.
    """
    removed, leases = 0, await copy_leases(metadata)
    for inode_id in [inode_id for inode_id, ends_at in leases.items() if ends_at <= due_at]:
        inode = await metadata.get_by_id(inode_id)
        if inode is not None and has_temporary_name(inode.path) and not paths.is_hidden(inode.path):
            at = now()
            removal = Remove(
                at=at,
                principal=_CLEANER,
                path=inode.path,
                garbage_not_before_at=at + garbage_delay,
                recursive=True,
                is_scratch=True,
            )
            try:
                await metadata.apply(removal)
            except (FileNotFound, ResourceLocked):
                # Another node removed it first, or a client holds a lock on it. The next run checks again.
                continue
            except Conflict as error:  # the bucket got versioning during the copy
                text = "cannot remove {path}, left behind by an interrupted copy: {reason}"
                _log.warn(text, event="copy_not_removed", path=inode.path, reason=error.message)
            else:
                removed += 1
                text = "removed {path}, left behind by an interrupted copy"
                _log.info(text, event="copy_removed", path=inode.path)
        await metadata.apply(NoteCopy(at=now(), inode_id=inode_id, ends_at=0))
    return removed
