"""Changing the grants of a directory, and explaining who has access to a path."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.access import access_to, checked, entry_points
from callfs.fs.context import FileContext
from callfs.grants import GROUP, USER, check_subject, settings_of
from callfs.metadata.decisions.tree.grants import SetAccess
from callfs.metadata.features import Feature, require
from callfs.model import Inode, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, Access

_CLAIMED_GROUP = GROUP + "oidc:"
"""Such a group exists only in the claims of its members, who may not have signed in yet."""


@dataclass(frozen=True)
class Grant:
    """
    A grant on a path or on one of its ancestors.

    :param directory: the path of the directory that has the grant.
    :param blocked_by: the closed entries between that directory and the path. The grant applies only to a user who
        owns all of them.
    """

    subject: str
    level: Level
    directory: str
    blocked_by: Sequence[Inode]


@dataclass(frozen=True)
class Explanation:
    """
    Everything that determines the access to a path.

    :param access: the access of the user in question.
    :param closed: the closed inodes along the path, root first.
    :param others_level: the level of unrestricted users who own nothing on the path and have no grant.
    """

    access: Access
    grants: Sequence[Grant]
    closed: Sequence[Inode]
    others_level: Level


async def change_grants(
    context: FileContext,
    principal: Principal,
    path: str,
    grants: Mapping[str, Level],
    others_may_create: bool | None = None,
    inherit_others_may_create: bool = False,
) -> Inode:
    """Apply :class:`SetAccess`, whether or not the subjects exist."""
    require(context.metadata, Feature.FORMAT_3, "changing the access to a directory")
    return await context.metadata.apply(
        SetAccess(
            at=context.now(),
            principal=principal,
            path=path,
            grants=dict(grants),
            others_may_create=others_may_create,
            inherit_others_may_create=inherit_others_may_create,
        )
    )


class Grants:
    """The access settings of directories."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def change(self, principal: Principal, path: str, grants: Mapping[str, Level]) -> None:
        """
        Set or revoke grants. Raises the errors of :class:`SetAccess`.

        :raises callfs.errors.BadRequest: a user or group that would get a grant does not exist.
        """
        # Only users who could share the directory learn which names exist.
        access = await access_to(self._context.metadata, principal, path)
        for subject, level in grants.items() if access.level_at(path) >= Level.MANAGE else ():
            check_subject(subject)
            if level:
                await self._check_exists(subject)
        await change_grants(self._context, principal, path, grants)

    async def _check_exists(self, subject: str) -> None:
        users, name = self._context.users, subject.partition(":")[2]
        if subject.startswith(USER) and not await users.has_user(name):
            raise BadRequest(f"there is no user {name!r}; for a group, write group:NAME")
        if subject.startswith(GROUP) and not subject.startswith(_CLAIMED_GROUP) and not await users.has_group(name):
            raise BadRequest(f"there is no group {name!r}; an administrator can create it with 'callfs group add'")

    async def set_others_may_create(self, principal: Principal, path: str, value: bool | None) -> None:
        """Set a directory's ``others_may_create``, or inherit it if ``value`` is ``None``."""
        await change_grants(self._context, principal, path, {}, value, value is None)

    async def explain(self, principal: Principal, path: str, user: str | None = None) -> Explanation:
        """
        Explain the access to a path that the principal can read.

        :param user: the user whose access to report instead of the principal's. It requires ``manage``.
        """
        access = await access_to(self._context.metadata, principal, path)
        checked(access, path, Level.READ if user in (None, principal.user) else Level.MANAGE)
        chain = access.whole_chain
        if user is not None and user != principal.user:
            other = await self._context.users.resolve(user)
            if other is None:
                raise BadRequest(f"there is no user {user[:80]!r}, or the user is disabled")
            access = Access.along(other, chain)
        closed = [inode for inode in chain if not inode.mode & OTHERS_MAY_READ]
        grants = [
            Grant(subject, level, inode.path, [each for each in closed if len(each.path) > len(inode.path)])
            for inode in chain
            for subject, level in settings_of(inode).grants.items()
        ]
        others = Access.along(Principal(""), chain)
        return Explanation(access, grants, closed, others.by_ownership if others.inode.path == path else Level.NONE)

    async def shared_with(self, principal: Principal) -> list[Access]:
        """Return the access to each directory that has a grant for the principal, and to their key's path."""
        return [access async for access in entry_points(self._context.metadata, principal, paths.ROOT)]
