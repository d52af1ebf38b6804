"""Changing the grants of a directory, and explaining who has access to a path."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.fs.access import access_to, checked, entry_points
from callfs.fs.context import FileContext
from callfs.grants import GROUP, USER, check_subject, settings_of, subjects_of
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.model import Inode, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, Access


@dataclass(frozen=True)
class Grant:
    """
    A grant on a path or on one of its ancestors.

    :param directory: the path of the directory that has the grant.
    :param blocked_by: the first closed entry between that directory and the path that stops the grant, if any. A
        closed entry's own owner is exempt.
    """

    subject: str
    level: Level
    directory: str
    blocked_by: Inode | None


@dataclass(frozen=True)
class Owner:
    """
    The owner of a path or of a closed ancestor, whom that entry does not keep out.

    :param path: the deepest of those entries that the user owns.
    :param level: the user's level on the explained path.
    """

    user: str
    path: str
    level: Level


@dataclass(frozen=True)
class Explanation:
    """
    Everything that determines the access to a path.

    :param user: the user that ``level`` and ``reasons`` are about.
    :param owner_level: the level that ownership gives to the inode's owner.
    :param others_level: the level of unrestricted users who own nothing on the path and have no grant.
    :param closed: the closed inodes along the path, root first.
    :param chain: all inodes along the path.
    """

    inode: Inode
    user: str
    level: Level
    reasons: Sequence[str]
    owner_level: Level
    others_level: Level
    grants: Sequence[Grant]
    closed: Sequence[Inode]
    owners: Sequence[Owner]
    chain: Sequence[Inode]


async def change_grants(
    context: FileContext,
    principal: Principal,
    path: str,
    grants: Mapping[str, Level],
    others_may_create: bool | None = None,
    inherit_others_may_create: bool = False,
) -> Inode:
    """Apply :class:`SetAccess`, whether or not the subjects exist."""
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

    async def change(self, principal: Principal, path: str, grants: Mapping[str, Level]) -> Explanation:
        """
        Set or revoke grants, and explain the result. Raises the errors of :class:`SetAccess`.

        :raises callfs.errors.BadRequest: a user or group that would get a grant does not exist.
        """
        # Only users who could share the directory learn which names exist.
        access = await access_to(self._context.metadata, principal, path)
        for subject, level in grants.items() if access.level_at(path) >= Level.MANAGE else ():
            check_subject(subject)
            if level:
                await self._check_exists(subject)
        changed = await change_grants(self._context, principal, path, grants)
        ancestors = access.whole_chain[: paths.depth(path)]
        return await self._explain(principal, principal, (*ancestors, changed))

    async def _check_exists(self, subject: str) -> None:
        users, name = self._context.users, subject.partition(":")[2]
        if subject.startswith(USER) and not await users.has_user(name):
            raise BadRequest(f"there is no user {name!r}; for a group, write group:NAME")
        if subject.startswith(GROUP) and not await users.has_group(name):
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
        return await self._explain(principal, await self._principal_of(principal, user), access.whole_chain)

    async def _principal_of(self, caller: Principal, user: str | None) -> Principal:
        found = caller if user is None or user == caller.user else await self._context.users.resolve(user)
        if found is None:
            raise BadRequest(f"there is no user {str(user)[:80]!r}, or the user is disabled")
        return found

    async def _explain(self, caller: Principal, principal: Principal, chain: Sequence[Inode]) -> Explanation:
        inode, closed = chain[-1], [each for each in chain if not each.mode & OTHERS_MAY_READ]
        owned = {each.owner: each.path for each in (*closed, inode)}
        users = {name: await self._context.users.resolve(name) for name in owned}
        owner = users[inode.owner]
        grants = [
            Grant(subject, level, directory.path, _blocker(subject, directory, closed))
            for directory in chain
            for subject, level in settings_of(directory).grants.items()
        ]
        # Other subjects' grants on a directory that the caller cannot read are shown only if they reach the path.
        own = subjects_of(caller)
        grants = [
            each
            for each in grants
            if each.blocked_by is None
            or each.subject in own
            or Access.along(caller, chain[: paths.depth(each.directory) + 1]).level_at(each.directory)
        ]
        access = Access.along(principal, chain)
        return Explanation(
            inode=inode,
            user=principal.user,
            level=access.level_at(inode.path),
            reasons=list(_reasons(access, grants, closed)),
            owner_level=Level.NONE if owner is None else _by_ownership(owner, chain),
            others_level=_by_ownership(Principal(""), chain),
            grants=grants,
            closed=closed,
            owners=[
                Owner(name, owned[name], Access.along(user, chain).level_at(inode.path))
                for name, user in users.items()
                if user is not None
            ],
            chain=chain,
        )

    async def shared_with(self, caller: Principal, user: str | None = None) -> list[Access]:
        """
        Return the access to each directory that has a grant for a user, and to their key's path, ordered by path.

        :param user: another user than the caller, who must then be an administrator.
        """
        if user not in (None, caller.user) and not caller.is_admin:
            raise PermissionDenied("only administrators may list what is shared with another user")
        found = entry_points(self._context.metadata, await self._principal_of(caller, user), paths.ROOT)
        by_path = {access.inode.path: access async for access in found}
        return [by_path[path] for path in sorted(by_path)]


def _by_ownership(principal: Principal, chain: Sequence[Inode]) -> Level:
    access = Access.along(principal, chain)
    return access.by_ownership if len(access.chain) == len(chain) else Level.NONE


def _blocker(subject: str, directory: Inode, closed: Sequence[Inode]) -> Inode | None:
    below = (each for each in closed if len(each.path) > len(directory.path))
    return next((each for each in below if USER + each.owner != subject), None)


def _reasons(access: Access, grants: Sequence[Grant], closed: Sequence[Inode]) -> Iterator[str]:
    """Describe each rule that raises or limits one principal's level."""
    principal, inode = access.principal, access.whole_chain[-1]
    by_ownership = _by_ownership(principal, access.whole_chain)
    if principal.is_admin or principal.is_limited_admin:
        yield "administrator"
    elif principal.is_restricted:
        yield "restricted, so only grants count"
    elif by_ownership:
        yield "owner" if inode.owner == principal.user else f"other users have {by_ownership.label}"
    elif (first := _blocker(USER + principal.user, access.whole_chain[0], closed)) is not None:
        yield f"{first.path} is private to {first.owner}"
    subjects, by_path = subjects_of(principal), {each.path: each for each in access.whole_chain}
    for grant in grants:
        if grant.subject in subjects:
            blocker = _blocker(USER + principal.user, by_path[grant.directory], closed)
            text = f"{grant.subject} has {grant.level.label} on {grant.directory}"
            yield text if blocker is None else f"{text}, but {blocker.path} is private to {blocker.owner}"
    if principal.level < Level.MANAGE:
        yield f"this key allows only {principal.level.label}"
