"""Changing the grants of a directory, and explaining who has access to a path."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

import msgspec

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.fs.access import access_to, checked, entry_points
from callfs.fs.context import FileContext
from callfs.fs.subtree_ids import FEW_LOOKUPS, ids_within
from callfs.grants import ANYONE, GROUP, USER, check_subject, settings_of, subjects_of
from callfs.metadata.accounts import REMOVED_USERS, is_name
from callfs.metadata.buckets.publishing import SetObjectAcl, first_private, has_public_acl
from callfs.metadata.decisions.namespace.grants import SHARED, SetAccess
from callfs.metadata.decisions.namespace.members import is_member, shares_as_owner
from callfs.metadata.records import SEPARATOR
from callfs.model import Inode, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.publishing import (
    NO_POLICY,
    NO_PUBLICATION,
    VISITOR,
    PublicPolicy,
    escaped,
    key_of,
    literal_start,
    prefix_of,
    publication_of,
)
from callfs.runtime.in_flight import map_in_order


@dataclass(frozen=True)
class Grant:
    """
    A grant on a path or on one of its ancestors.

    :param directory: the path of the directory that has the grant.
    :param blocked_by: the first closed entry between that directory and the path that stops the grant, if any. A
        closed entry's own owner is exempt.
    :param source: ``grant``, or for ``anyone`` also ``policy`` or ``acl``. For the ACL of a file, ``directory`` is
        that file.
    :param allows: ``all``, or only ``download`` or ``list``.
    :param description: what a policy or an ACL publishes.
    :param is_suspended: whether the public access block keeps clients without credentials out.
    """

    subject: str
    level: Level
    directory: str
    blocked_by: Inode | None
    source: Literal["grant", "policy", "acl"] = "grant"
    allows: Literal["all", "download", "list"] = "all"
    description: str | None = None
    is_suspended: bool = False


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
    :param has_access_as_other: whether the user has the access of other users, which needs no grant.
    :param owner_level: the level that ownership gives to the inode's owner.
    :param others_level: the level of unrestricted users who own nothing on the path and have no grant.
    :param closed: the closed inodes along the path, root first.
    :param chain: all inodes along the path.
    :param may_share: whether the caller may grant members up to ``write``, without managing the path.
    """

    inode: Inode
    user: str
    level: Level
    reasons: Sequence[str]
    has_access_as_other: bool
    owner_level: Level
    others_level: Level
    grants: Sequence[Grant]
    closed: Sequence[Inode]
    owners: Sequence[Owner]
    chain: Sequence[Inode]
    may_share: bool


async def change_grants(
    context: FileContext,
    principal: Principal,
    path: str,
    grants: Mapping[str, Level],
    others_may_create: bool | None = None,
    inherit_others_may_create: bool = False,
    ends_publication: bool = False,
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
            ends_publication=ends_publication,
            managers_may_publish=context.users.managers_may_publish
            and not principal.is_admin
            and bool(grants.get(ANYONE)),
        )
    )


async def reported_principal(context: FileContext, caller: Principal, user: str | None) -> Principal:
    """
    Return the principal that a report is about.

    A disabled user counts as enabled. A removed user stands for a restricted one of the same name.
    """
    if user is None or user == caller.user:
        return caller
    if (found := await context.users.resolve(user)) is not None:
        return found
    if (record := await context.users.record(user)) is not None:
        enabled = context.users.principal_of(user, msgspec.structs.replace(record, is_disabled=False))
        if enabled is not None:
            return enabled
    if is_name(user) and not await context.users.has_user(user):
        has_grants = await SHARED.read_page(context.metadata, USER + user + SEPARATOR, limit=1)
        if has_grants or await REMOVED_USERS.read(context.metadata, user) is not None:
            return Principal(user, is_restricted=True)
    raise BadRequest(f"there is no user {user[:80]!r}")


class Grants:
    """The access settings of directories."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def change(self, principal: Principal, path: str, grants: Mapping[str, Level]) -> Explanation:
        """
        Set or revoke grants, and explain the result. Raises the errors of :class:`SetAccess`.

        Revoking ``anyone`` also ends the publication of a bucket, or the ACL of a file.

        :raises callfs.errors.BadRequest: a user or group that would get a grant does not exist.
        """
        # Only users who could share the directory learn which names exist.
        access = await access_to(self._context.metadata, principal, path)
        for subject, level in grants.items() if access.level_at(path) >= Level.MANAGE else ():
            check_subject(subject)
            if level:
                await self._check_exists(subject)
        if grants == {ANYONE: Level.NONE} and access.inode.path == path and has_public_acl(access.chain):
            command = SetObjectAcl(
                at=self._context.now(), principal=principal, path=path, request=None, version_id=None
            )
            await self._context.metadata.apply(command)
            return await self.explain(principal, path)
        ends = grants.get(ANYONE) == Level.NONE and publication_of(access.inode) is not NO_PUBLICATION
        changed = await change_grants(self._context, principal, path, grants, ends_publication=ends)
        ancestors = access.whole_chain[: paths.depth(path)]
        return await self._explain(principal, principal, (*ancestors, changed))

    async def associates(self, principal: Principal) -> set[str]:
        """
        Return the subjects that a user has dealings with.

        These are their own groups, and the owners and grantees of the directories that are shared with them.
        """
        own = set(subjects_of(principal)) - {ANYONE}
        subjects = set(own)
        for access in await self.shared_with(principal):
            grants = settings_of(access.inode).grants
            if not own.isdisjoint(grants) or ANYONE not in grants:  # otherwise it is merely published
                subjects |= {USER + access.inode.owner, *grants}
        return subjects - {ANYONE}

    async def member_filter(self, principal: Principal, path: str) -> Callable[[str, Sequence[str]], bool] | None:
        """Return a test for a subject and its groups, if the principal may share a path only with members."""
        access = await access_to(self._context.metadata, principal, path)
        if access.inode.path == path and shares_as_owner(access):
            own, ancestors = subjects_of(principal), access.chain[:-1]
            return lambda subject, groups: subject not in own and is_member(subject, groups, ancestors)
        return None

    async def _check_exists(self, subject: str) -> None:
        users, name = self._context.users, subject.partition(":")[2]
        if subject.startswith(USER) and not await users.has_user(name):
            raise BadRequest(f"there is no user {name!r}; for a group, write group:NAME", unknown_subject=True)
        if subject.startswith(GROUP) and not await users.has_group(name):
            raise BadRequest(
                f"there is no group {name!r}; an administrator can create it with 'callfs group add'",
                unknown_subject=True,
            )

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
        reported = await reported_principal(self._context, principal, user)
        found = await self._explain(principal, reported, access.whole_chain)
        if reported is not principal and await self._context.users.resolve(reported.user) is None:
            reason = "removed, so this applies to a new user of that name"
            if await self._context.users.has_user(reported.user):
                reason = "disabled, so this applies only once they are enabled"
            return replace(found, reasons=[reason, *found.reasons])
        return found

    async def _explain(self, caller: Principal, principal: Principal, chain: Sequence[Inode]) -> Explanation:
        inode, closed = chain[-1], [each for each in chain if not each.mode & OTHERS_MAY_READ]
        owned = {each.owner: each.path for each in (*closed, inode)}
        users = {name: await self._context.users.resolve(name) for name in owned}
        owner = users[inode.owner]
        is_restricted = any(publication_of(each).blocks.restrict_public_buckets for each in chain[1:2])
        grants = [
            Grant(
                subject,
                level,
                directory.path,
                blocker_of(subject, directory, closed),
                is_suspended=is_restricted and subject == ANYONE,
            )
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
        access, published = Access.along(principal, chain), list(published_along(chain))
        reasons = list(_reasons(access, grants, closed))
        reasons += [
            f"anyone can {each.description}" for each in published if not (each.blocked_by or each.is_suspended)
        ]
        return Explanation(
            inode=inode,
            user=principal.user,
            level=access.level_at(inode.path),
            reasons=reasons,
            has_access_as_other=_has_access_as_other(principal, chain),
            owner_level=Level.NONE if owner is None else _by_ownership(owner, chain),
            others_level=_by_ownership(Principal(""), chain),
            grants=[*grants, *published],
            closed=closed,
            owners=[
                Owner(name, owned[name], Access.along(user, chain).level_at(inode.path))
                for name, user in users.items()
                if user is not None
            ],
            chain=chain,
            may_share=shares_as_owner(Access.along(caller, chain)),
        )

    async def below(self, principal: Principal, tops: Sequence[Inode], subject: str | None = None) -> list[Access]:
        """
        Return the access to the readable directories with grants at and below some others, ordered by path.

        :param subject: only the directories with a grant for this subject.
        """
        if not tops:
            return []
        metadata, prefix = self._context.metadata, "" if subject is None else subject + SEPARATOR
        ids = {record.name.rpartition(SEPARATOR)[2] async for record in SHARED.read_all(metadata, prefix)}
        if len(ids) > FEW_LOOKUPS and (within := await ids_within(metadata, tops, len(ids))) is not None:
            ids &= within
        found = []
        for directory in await map_in_order(ids, metadata.get_by_id):
            if directory is None or not paths.is_addressable(directory.path) or paths.is_hidden(directory.path):
                continue
            if any(paths.is_within(directory.path, top.path) for top in tops):
                access = Access.along(principal, await metadata.get_chain(directory.path))
                if access.inode.id == directory.id and access.level_at(directory.path):
                    found.append(access)
        return sorted(found, key=lambda access: access.inode.path)

    async def public_below(self, directory: str) -> list[str]:
        """Return the descendants of a directory that visitors can read through a grant of their own."""
        found = entry_points(self._context.metadata, VISITOR, directory)
        return [access.inode.path async for access in found if access.inode.path != directory]

    async def shared_with(self, caller: Principal, user: str | None = None) -> list[Access]:
        """
        Return the access to each directory that has a grant for a user, and to their key's path, ordered by path.

        :param user: another user than the caller, who must then be an administrator.
        """
        if user not in (None, caller.user) and not caller.is_admin:
            raise PermissionDenied("only administrators may list what is shared with another user")
        found = entry_points(
            self._context.metadata, await reported_principal(self._context, caller, user), paths.ROOT
        )
        by_path = {access.inode.path: access async for access in found}
        return [by_path[path] for path in sorted(by_path)]


def published_along(chain: Sequence[Inode]) -> Iterator[Grant]:
    """Yield the parts of the bucket's publication that can apply to the end of a chain, or to an entry below it."""
    if len(chain) < 2:
        return
    inode, bucket, publication = chain[-1], chain[1].path, publication_of(chain[1])
    policy, block, key = publication.policy or NO_POLICY, publication.blocks, key_of(inode.path)
    if inode.is_directory:
        key = prefix_of(inode.path)
        patterns = [each for each in policy.downloads if _overlap(key, literal_start(each))]
        prefixes = [each for each in policy.listings if _overlap(key, each)]
    else:
        patterns = [each for each in policy.downloads if PublicPolicy((each,)).allows_download(key)]
        prefixes = [each for each in policy.listings if key.startswith(each)]
    grant = partial(Grant, ANYONE, Level.READ, directory=bucket, blocked_by=first_private(chain))
    by_policy = partial(grant, source="policy", is_suspended=block.restrict_public_buckets)
    by_acl = partial(grant, source="acl", is_suspended=block.ignore_public_acls)
    for pattern in patterns:
        yield by_policy(allows="download", description=f"download {bucket}/{pattern} by the bucket policy")
    for prefix in prefixes:
        yield by_policy(allows="list", description=f"list {bucket}/{escaped(prefix)}* by the bucket policy")
    if publication.is_listed:
        yield by_acl(allows="list", description=f"list {bucket}/* by the bucket's ACL")
    if inode.is_directory and publication.acl_token is not None:
        yield by_acl(
            allows="download", description=f"download any objects in {bucket} that have the ACL public-read"
        )
    elif has_public_acl(chain):
        yield by_acl(
            directory=inode.path, allows="download", description="download this object by its ACL public-read"
        )


def _overlap(prefix: str, other: str) -> bool:
    return prefix.startswith(other) or other.startswith(prefix)


def _by_ownership(principal: Principal, chain: Sequence[Inode]) -> Level:
    access = Access.along(principal, chain)
    return access.by_ownership if len(access.chain) == len(chain) else Level.NONE


def _has_access_as_other(principal: Principal, chain: Sequence[Inode]) -> bool:
    if principal.is_admin or principal.is_limited_admin or chain[-1].owner == principal.user:
        return False
    return bool(_by_ownership(principal, chain))


def blocker_of(subject: str, directory: Inode, closed: Sequence[Inode]) -> Inode | None:
    """Return the first closed entry below a directory that stops its grant for a subject."""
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
    elif (first := blocker_of(USER + principal.user, access.whole_chain[0], closed)) is not None:
        yield f"{first.path} is private to {first.owner}"
    subjects, by_path = subjects_of(principal), {each.path: each for each in access.whole_chain}
    for grant in grants:
        if grant.subject in subjects:
            blocker = blocker_of(USER + principal.user, by_path[grant.directory], closed)
            text = f"{grant.subject} has {grant.level.label} on {grant.directory}"
            yield text if blocker is None else f"{text}, but {blocker.path} is private to {blocker.owner}"
    if principal.level < Level.MANAGE:
        yield f"this key allows only {principal.level.label}"
