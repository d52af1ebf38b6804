"""
The series of directories that have replaced each other through ``Move.replace_directory``.

Only the newest directory of a series has its grants, and the fate with the series' ID names that directory. The
earlier ones are judged by it while they are in the history; see :mod:`callfs.metadata.history.places`.
"""

from collections.abc import Sequence

import msgspec

from callfs.metadata.history.lineage import stay_of
from callfs.metadata.system_attributes import OUTDATED, SERIES, with_attribute
from callfs.model import Inode


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """
    The record of a directory that has replaced another.

    :param since: when it did so.
    :param source: the path that it had until then.
    """

    series_id: str
    since: int
    source: str


_decode = msgspec.json.Decoder(Membership).decode


def membership_of(inode: Inode) -> Membership | None:
    """Return how a directory has last replaced another, if it ever has."""
    text = inode.headers.get(SERIES) if inode.headers else None
    return None if text is None else _decode(text)


def with_membership(directory: Inode, membership: Membership) -> Inode:
    """Return a directory with its membership replaced."""
    return with_attribute(directory, SERIES, msgspec.json.encode(membership).decode())


def outdated_in(item: Inode) -> str | None:
    """Return the ID of the series in which a retained directory has been replaced, if it has."""
    return item.headers.get(OUTDATED) if item.headers else None


def joined_after(inode: Inode, at: int) -> bool:
    """Return whether a directory has replaced another after a time, and so had other settings and another path."""
    return (membership := membership_of(inode)) is not None and membership.since > at


def staged_path(chain: Sequence[Inode], at: int) -> str | None:
    """Return the earlier path of a chain's last entry, if it came with an ancestor that joined after a time."""
    for depth, each in enumerate(chain[:-1], 1):
        if (membership := membership_of(each)) is None or membership.since <= at:
            continue
        if all(stay_of(inner).since <= membership.since for inner in chain[depth:]):
            return membership.source + chain[-1].path.removeprefix(each.path)
    return None
