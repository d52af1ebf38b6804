"""
The stored form of usage totals. All of these records change together with ``job/usage``, in one command.

=======================================  =====================================================================
``usage/<ID>``                           A directory's :class:`DirectoryUsage`
``usage/@<user>``                        The :class:`UserTotals` of a user
``usage/in/<ID>/<area>/@<user>``         The part of them that is directly in a directory
``usage/in/<ID>/<area>/<subdirectory>``  An index of subdirectories, by their own area
``usage/in/moved/<ID>``                  A directory that has former areas
``usage/in/uncounted/<ID>``              A directory that has a mark
=======================================  =====================================================================

The records below ``usage/in/`` form *groups*. They let the job transfer a tree to another area without reading its
inodes, which the janitor may be deleting concurrently.
"""

import enum

import msgspec

from callfs.metadata.quotas import NOTHING, Totals
from callfs.metadata.records import RecordKind
from callfs.model import FIRM_ID, HISTORY_ID, ROOT_INODE_ID

MOVED = "moved"
UNCOUNTED = "uncounted"
STATE_NAME = "usage"
VERSION = 1
"""The version of these records. Totals of another version are counted again."""


class Area(enum.IntEnum):
    """The part of the store that a file is in. The numbers are stored."""

    LIVE = 0
    ORDINARY = 1
    FIRM = 2
    REMOVED = 3
    """A tree that was deleted permanently. Its files are charged to nobody."""


ROOTS = {ROOT_INODE_ID: Area.LIVE, HISTORY_ID: Area.ORDINARY, FIRM_ID: Area.FIRM}
"""The directories that are counted separately. The hidden ones have totals even before they exist."""


class UserTotals(msgspec.Struct, frozen=True, array_like=True):
    """The files of a user that are live, in the ordinary history, and in the firm history."""

    live: Totals = NOTHING
    ordinary: Totals = NOTHING
    firm: Totals = NOTHING

    @property
    def charged(self) -> Totals:
        """The files that count against the user's quota."""
        return self.live + self.firm

    @property
    def total(self) -> Totals:
        """The files in all areas."""
        return self.charged + self.ordinary

    def plus(self, area: Area, growth: Totals) -> UserTotals:
        """Return the totals after a change in one area."""
        parts = enumerate((self.live, self.ordinary, self.firm))
        return UserTotals(*(part + growth if number == area else part for number, part in parts))


NO_FILES = UserTotals()


class DirectoryUsage(msgspec.Struct, frozen=True, array_like=True):
    """
    The usage of a directory.

    :param parent_id: the parent, which always has a record, or ``None`` for a root and for a removed tree.
    :param totals: the files at all depths, less the carries of this directory and its descendants.
    :param mark: the last name that a recount has reached, or ``None`` if all entries are counted. Changes to later
        names are ignored, because the recount will see their result.
    :param area: the area in which changes to the directory's own files are charged. It differs from the parent's
        only while the parent has former areas.
    :param former_areas: the other areas in which the directory's groups may still have members.
    """

    parent_id: str | None
    totals: Totals
    mark: str | None
    area: Area = Area.LIVE
    former_areas: tuple[Area, ...] = ()


class UsageState(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The progress of the usage job.

    :param cursor: the last feed entry that the records include.
    :param holder: the node that holds the lease, or empty. Every write renews the lease.
    :param recount_started_at: when the current recount began, or ``None`` if there is none.
    :param has_moved: whether the group of moved directories may have members.
    :param carries: the amounts that have yet to be added to a directory and its ancestors, by the directory's ID.
        A tree can have more ancestors than one command can write.
    :param step: a count of the commands, so that the state changes whenever any of the records does.
    :param version: the :data:`VERSION` of the records.
    """

    cursor: str
    holder: str = ""
    recount_started_at: int | None = None
    has_moved: bool = False
    carries: dict[str, Totals] = {}
    step: int = 0
    version: int = 0


STATES = RecordKind("job", UsageState)
DIRECTORIES = RecordKind("usage", DirectoryUsage)
USERS = RecordKind("usage", UserTotals)
TOTALS = RecordKind("usage", Totals)
"""The records of group members. A member that is only an index entry has zero totals."""


def group_of(directory_id: str, area: Area) -> str:
    """Return the group of a directory's users and subdirectories in an area."""
    return f"{directory_id}/{area:d}"


def member_name(group: str, member: str = "") -> str:
    """Return the name of a group member's record, or without ``member`` the prefix of all of them."""
    return f"in/{group}/{member}"
