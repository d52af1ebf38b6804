"""
Compares who can read an entry before and after a change. Each state is a chain of inodes, root first.

The permission rules are applied to *probes*: invented principals that each have one way in, such as one group. Real
accounts would reveal who is in which group, which the grants of a path do not. A reported reader has gained
or lost one way in, and may have another.
"""

from collections.abc import Iterator, Sequence

from callfs.fs.grants import blocker_of, published_along
from callfs.grants import ANYONE, GROUP, USER, settings_of
from callfs.model import Inode, Principal
from callfs.permissions import Access
from callfs.publishing import VISITOR
from callfs.sharing import is_private

OTHERS = "others"
"""The subject that stands for all unrestricted users."""

_STRANGER = "*"
"""A user who owns nothing and has no grant, because the name is invalid."""


def subjects_only_in(first: Sequence[Inode], second: Sequence[Inode]) -> set[str]:
    """Return the subjects that can read the last inode of the first chain, but not that of the second."""
    closed = [each for each in first if is_private(each.mode)]
    candidates = {OTHERS}
    for directory in first:
        candidates |= {
            each for each in settings_of(directory).grants if blocker_of(each, directory, closed) is None
        }
    found = {each for each in candidates if _reads_only(_probe(each, _STRANGER), first, second)}
    if _is_public(first) and not _is_public(second):
        found.add(ANYONE)
    return found


def owners_only_in(first: Sequence[Inode], second: Sequence[Inode]) -> set[str]:
    """Return the owners of private entries who may be able to read only the last inode of the first chain."""
    return {each.owner for each in first if is_private(each.mode) and may_read_only(each.owner, first, second)}


def may_read_only(user: str, first: Sequence[Inode], second: Sequence[Inode]) -> bool:
    """Return whether any way in that a user might have leads to the end of the first chain, but not the second."""
    return any(_reads_only(probe, first, second) for probe in _probes_of(user, first))


def _probes_of(user: str, chain: Sequence[Inode]) -> Iterator[Principal]:
    yield _probe(USER + user, user)
    yield _probe(OTHERS, user)
    for directory in chain:
        yield from (_probe(each, user) for each in settings_of(directory).grants if each.startswith(GROUP))


def _probe(subject: str, user: str) -> Principal:
    """Return the least principal to which a subject applies. It is named ``user``, unless the subject is a user."""
    if subject.startswith(USER):
        return Principal(subject.removeprefix(USER), is_restricted=True)
    if subject.startswith(GROUP):
        return Principal(user, is_restricted=True, groups=(subject.removeprefix(GROUP),))
    return Principal(user, is_restricted=subject != OTHERS)


def reads(principal: Principal, chain: Sequence[Inode]) -> bool:
    """Return whether a principal can read the last inode of a chain."""
    return bool(Access.along(principal, chain).level_at(chain[-1].path))


def _reads_only(principal: Principal, first: Sequence[Inode], second: Sequence[Inode]) -> bool:
    return reads(principal, first) and not reads(principal, second)


def _is_public(chain: Sequence[Inode]) -> bool:
    for grant in published_along(chain):
        # For a directory, an ACL only says that its bucket has public objects somewhere.
        applies = grant.source == "policy" or not chain[-1].is_directory
        if applies and grant.allows == "download" and not (grant.blocked_by or grant.is_suspended):
            return True
    return reads(VISITOR, chain)
