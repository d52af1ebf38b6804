"""
Decides which history a shortage may purge before it expires. For the rest, a write is refused instead.

A person expects to undo a mistake. An application expects a deletion to free space, so its history *gives way*.
"""

from collections.abc import Sequence

from callfs.metadata.history.authors import Actor, edits_of
from callfs.metadata.history.expiry import expiry_along
from callfs.metadata.history.items import is_unfinished, retained_of
from callfs.metadata.history.policy import is_purgeable
from callfs.metadata.quotas import has_child_quota, has_new_limit
from callfs.metadata.records import RecordKind
from callfs.model import Inode

RULE_CHANGES = RecordKind("job/history-rules", int)
LAST_CHANGE = "changed"
"""The name of the only such record, which has the time at which a policy that matters here last changed."""


def actors_of(item: Inode, entry: Inode) -> Sequence[Actor]:
    """Return who removed an entry of an item, followed by those who are known to have written or restored it."""
    return [retained_of(item).actor, *(each.actor for each in edits_of(entry))]


def gives_way(ancestors: Sequence[Inode | None], hidden: Sequence[Inode], actors: Sequence[Actor], at: int) -> bool:
    """
    Return whether a shortage may purge an entry of the ordinary history.

    :param ancestors: the directories that contained the item, root first, with their present policies. A move thus
        changes nothing for the earlier history. ``None`` stands for one that is gone.
    :param hidden: the item, followed by the inodes down to the entry.
    :param actors: the result of :func:`actors_of`. A writer of an unknown kind counts as the remover does.
    """
    item, (remover, *writers) = hidden[0], actors
    if is_unfinished(item) or (
        remover.is_application and all(each.is_application is not False for each in writers)
    ):
        return True
    if remover.is_application and remover.credential == "job" and expiry_along(list(filter(None, ancestors))):
        return True  # it has expired, whoever wrote it
    return all_gives_way((*ancestors, item) if item.is_directory else ancestors, at, hidden[1:])


def all_gives_way(directories: Sequence[Inode | None], at: int, inner: Sequence[Inode] = ()) -> bool:
    """
    Return whether everybody's history gives way at the end of a chain of directories, root first.

    :param inner: the chain's continuation in a deleted tree. The child quotas there limit nothing any more.
    """
    if is_purgeable(filter(None, (*directories, *inner))):
        return True
    # A child quota covers the subdirectories, but not the files beside them.
    return any(has_child_quota(each) and not has_new_limit(each, at) for each in filter(None, directories[:-1]))
