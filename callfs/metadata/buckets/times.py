"""
The time of an S3 object: when its content was written, restored or moved to its key.

S3 clients use it to order versions and to find changes, so it is not the mtime, which other clients set to the date
of their own file. It is derived from what a write stores anyway. A tree moves in one step, so its entries inherit
the arrival of their ancestors when they are looked up.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from callfs.metadata.buckets.versioning import NULL, version_id_of
from callfs.metadata.history.authors import last_edit
from callfs.metadata.history.lineage import Stay, lineage_of, stay_of, with_lineage
from callfs.metadata.history.periods import current_since
from callfs.metadata.system_attributes import LINEAGE, RESTORED
from callfs.model import Inode


def object_time(inode: Inode) -> int:
    """Return the time of an object. A live one must have passed through :func:`with_arrival`."""
    if inode.is_directory:  # it has no content for a client to compare
        return min(inode.mtime, inode.ctime)
    if (version_id := version_id_of(inode)) != NULL:
        # The ID starts with the time of the commit. A version keeps it when newer ones are deleted.
        return min(int(version_id[:16], 16), inode.ctime)
    since = max(current_since(inode), stay_of(inode).since)
    if inode.mtime >= since:  # a later mtime counts, because a copy onto itself changes nothing else
        return max(since, min(inode.mtime, inode.ctime))
    edit = last_edit(inode)  # it has the end of the upload, whereas the blob has the start
    return since if edit is None else max(since, min(edit.at, inode.ctime))


def arrival_of(directories: Iterable[Inode]) -> int:
    """Return when any of some directories was last moved or restored, or 0 if none was."""
    arrival = 0
    for each in directories:
        if each.headers and (LINEAGE in each.headers or RESTORED in each.headers):
            arrival = max(arrival, stay_of(each).since, current_since(each))
    return arrival


def with_arrival(inode: Inode, arrival: int) -> Inode:
    """Return a live inode as if it had moved at the :func:`arrival_of` its ancestors. Never store the result."""
    if arrival <= inode.created_at or arrival <= stay_of(inode).since:
        return inode
    return with_lineage(inode, replace(lineage_of(inode), stay=Stay(arrival, arrival)))
