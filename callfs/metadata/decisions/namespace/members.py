"""
The owner of a private directory can share it with the members of its parent.

A *member* is a user or group whose grants reach the parent. Members could read the directory if its owner made it
not private, so these grants reveal nothing that the owner could not reveal anyway.
"""

from collections.abc import Mapping, Sequence

from callfs.errors import PermissionDenied
from callfs.grants import ANYONE, GROUP, USER, settings_of, subjects_of
from callfs.metadata.accounts import USERS, is_name
from callfs.metadata.decisions.facts import Facts
from callfs.model import Inode, Level
from callfs.permissions import Access
from callfs.sharing import is_private


def shares_as_owner(access: Access) -> bool:
    """Return whether a principal who does not manage a directory may still share it with members."""
    directory, principal = access.inode, access.principal
    if not directory.is_directory or not is_private(directory.mode) or directory.owner != principal.user:
        return False
    # Grants outlast a key, so the key needs the same level as for any other grant.
    return access.level == Level.WRITE and principal.level >= Level.MANAGE


def is_member(subject: str, groups: Sequence[str], ancestors: Sequence[Inode]) -> bool:
    """
    Return whether the grants of a subject reach the last of some directories. Those to ``anyone`` do not count.

    :param groups: the groups of a subject that is a user.
    """
    subjects = {subject, *(GROUP + each for each in groups)} - {ANYONE}
    for directory in reversed(ancestors):
        if not subjects.isdisjoint(settings_of(directory).grants):
            return True
        if is_private(directory.mode) and subject != USER + directory.owner:
            break
    return False


def check_owners_grants(access: Access, grants: Mapping[str, Level], facts: Facts) -> None:
    """Check the changes that a principal asks for, given that :func:`shares_as_owner` holds."""
    directory, ancestors = access.inode, access.chain[:-1]
    for subject, level in grants.items():
        old = settings_of(directory).grants.get(subject, Level.NONE)
        if subject == ANYONE or max(old, level) > Level.WRITE:
            raise PermissionDenied(
                f"as the owner of {directory.path}, you can change only grants up to write for users and groups; "
                "ask a user who has the level manage"
            )
        if not level:
            continue
        if subject in subjects_of(access.principal):  # this grant would outlast the owner's membership
            raise PermissionDenied(
                f"you own {directory.path}, and cannot give yourself or your groups a grant on it"
            )
        if not is_member(subject, _groups_of(subject, facts), ancestors):
            raise PermissionDenied(
                f"{subject[:80]} is not a member of {ancestors[-1].path}, so sharing {directory.path} with them "
                "needs the level manage"
            )


def _groups_of(subject: str, facts: Facts) -> Sequence[str]:
    name = subject.removeprefix(USER)
    if subject.startswith(USER) and is_name(name) and (stored := USERS.get(facts, name)) is not None:
        return stored.value.groups
    return ()
