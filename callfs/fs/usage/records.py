"""
The stored form of usage totals. All of these records change together with ``job/usage``, in one command.

==================================  ==========================================================================
``usage/<ID>``                      A directory's :class:`DirectoryUsage`
``usage/@<user>``                   The totals that are charged to a user
``usage/in/<ID>/@<user>``           The part of them that is directly in a directory
``usage/in/<ID>/<subdirectory>``    An index of subdirectories
``usage/in/removed/<ID>``           A removed tree whose files are still charged to their users
``usage/in/uncounted/<ID>``         A directory that has a mark
==================================  ==========================================================================

The records below ``usage/in/`` form *groups*. They let the job release a removed tree without reading its inodes,
which the janitor deletes concurrently.
"""

from __future__ import annotations

import msgspec

from callfs.metadata.quotas import Totals
from callfs.metadata.records import RecordKind

REMOVED = "removed"
UNCOUNTED = "uncounted"
STATE_NAME = "usage"


class DirectoryUsage(msgspec.Struct, frozen=True, array_like=True):
    """
    The usage of a directory.

    :param parent_id: the parent, which always has a record, or ``None`` for the root and for a removed tree.
    :param totals: the files at all depths, less the carries of this directory and its descendants.
    :param mark: the last name that a recount has reached, or ``None`` if all entries are counted. Changes to later
        names are ignored, because the recount will see their result.
    """

    parent_id: str | None
    totals: Totals
    mark: str | None


class UsageState(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The progress of the usage job.

    :param cursor: the last feed entry that the records include.
    :param holder: the node that holds the lease, or empty. Every write renews the lease.
    :param recount_started_at: when the current recount began, or ``None`` if there is none.
    :param has_removed: whether the group of removed trees may have members.
    :param carries: the amounts that have yet to be added to a directory and its ancestors, by the directory's ID.
        A tree can have more ancestors than one command can write.
    :param step: a count of the commands, so that the state changes whenever any of the records does.
    """

    cursor: str
    holder: str = ""
    recount_started_at: int | None = None
    has_removed: bool = False
    carries: dict[str, Totals] = {}
    step: int = 0


STATES = RecordKind("job", UsageState)
DIRECTORIES = RecordKind("usage", DirectoryUsage)
TOTALS = RecordKind("usage", Totals)
"""The records of users and of group members. A member that is only an index entry has zero totals."""


def member_name(group: str, member: str = "") -> str:
    """Return the name of a group member's record, or without ``member`` the prefix of all of them."""
    return f"in/{group}/{member}"
