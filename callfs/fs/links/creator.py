"""
The permissions of a link, which are those that its creator has at the time of each request.

A link never has more than its creator had when creating it: it keeps the limits of the key that was used, and it
gains neither administrator permissions nor grants later. A new grant therefore revives no link.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs.fs.context import FileContext
from callfs.fs.read import MAX_LOOKUP_ATTEMPTS
from callfs.grants import USER, settings_of, without_later_grants
from callfs.metadata.history.lineage import lineage_of, was_in_place
from callfs.metadata.system_attributes import CLOSED_AT
from callfs.model import (
    ROOT_USER,
    SHORT_LINK_SECONDS,
    UNLIMITED_USES,
    Closed,
    Inode,
    Level,
    Link,
    LinkKind,
    LinkTerms,
    Principal,
)
from callfs.paths import ROOT, is_reachable, parent
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.storage.context import microseconds


def is_lasting(terms: LinkTerms, lifetime: int) -> bool:
    """Return whether a link has unlimited uses or a lifetime, in microseconds, of more than a day."""
    return terms.max_uses == UNLIMITED_USES or lifetime > microseconds(SHORT_LINK_SECONDS)


def without_admin(principal: Principal) -> Principal:
    """Return the principal without administrator permissions. Its groups, quota and key stay the same."""
    return replace(principal, is_admin=False, is_limited_admin=False)


def is_foreign_private(creator: Principal, inode: Inode) -> bool:
    """Return whether an entry is private to another user than a link's creator."""
    return not inode.mode & OTHERS_MAY_READ and inode.owner != creator.user


def is_shut_out(creator: Principal, link: Link, chain: Sequence[Inode], level: Level) -> bool:
    """
    Return whether a link has stopped although its creator has ``level`` on the target, which ends a chain.

    That is so if they have it only by later grants, or if a directory that they do not manage has become private.
    """
    earlier = without_later_grants(creator, chain, link.as_of, keeps_manage=False)
    for depth, each in enumerate(chain, 1):
        if not is_foreign_private(creator, each) or _closed_at(each) <= link.as_of:
            continue
        if Access.along(without_admin(creator), earlier[:depth]).level_at(each.path) < Level.MANAGE:
            return True
    if creator.is_admin or creator.is_limited_admin:
        if is_newly_private(creator, link, chain):
            return True
        if link.terms.kind is not LinkKind.UPLOAD:
            return False
    if earlier is chain:
        return False
    path = chain[-1].path
    if Access.along(creator, earlier).level_at(path) < level:
        return True
    is_upload = link.terms.kind is LinkKind.UPLOAD
    return is_upload and Access.along(without_admin(creator), earlier).level_at(path) < Level.APPEND


def latest_change(creator: Principal, chain: Sequence[Inode]) -> int:
    """Return the latest of the times in a chain that :func:`is_shut_out` compares with that of a link."""
    granted = (at for each in chain for at in settings_of(each).received_at(creator).values())
    return max((*granted, *map(_closed_at, chain)))


def _closed_at(inode: Inode) -> int:
    return int((inode.headers or {}).get(CLOSED_AT, 0))


def is_newly_private(creator: Principal, link: Link, chain: Sequence[Inode]) -> bool:
    """
    Return whether an administrator's target is behind another user's private entry that it was not linked behind.

    A link to something that was private already is deliberate. Other creators lose their own access instead.
    """
    target, closed = chain[-1], link.terms.closed
    if closed is None:
        return seems_newly_private(creator, chain, link.created_at)
    # An editor may have replaced the private file.
    closed += tuple((target.id, owner) for inode_id, owner in closed if inode_id == link.terms.issued_for)
    return any(is_foreign_private(creator, each) and _as_closed(each) not in closed for each in chain)


def closed_in(chain: Sequence[Inode]) -> Closed:
    """Return the private entries of a chain."""
    return tuple(_as_closed(each) for each in chain if not each.mode & OTHERS_MAY_READ)


def _as_closed(inode: Inode) -> tuple[str, str]:
    # An editor's save can give a file to any writer. Only an administrator can hand over a home or a share.
    return inode.id, "" if inode.is_directory else inode.owner


def seems_newly_private(creator: Principal, chain: Sequence[Inode], since: int) -> bool:
    """
    Estimate :func:`is_newly_private` for a link that does not record what was private.

    A private file counts if it has changed. The ctime of a directory changes with its entries, so an unshared
    private directory counts only if the path from it to the target has changed.
    """
    has_moved = False
    for each in reversed(chain):
        is_unshared = settings_of(each).grants.keys() <= {USER + each.owner}
        has_changed = has_moved if each.is_directory else each.ctime > since
        if has_changed and is_unshared and is_foreign_private(creator, each):
            return True
        # A newer file without a recorded stay is an editor's save, which has inherited the link.
        has_moved |= (each.is_directory or lineage_of(each).stay is not None) and not was_in_place(each, since)
    return False


async def chain_to(context: FileContext, target: Inode) -> Sequence[Inode]:
    """Return an inode with its ancestors, root first."""
    ancestors = await context.metadata.get_chain(parent(target.path)) if target.path != ROOT else ()
    return (*ancestors, target)


async def creator_of(context: FileContext, link: Link) -> Principal | None:
    """Return the creator's current principal, or ``None`` if their account or key has ended."""
    creator = await context.users.resolve(link.created_by, link.terms.key_id)
    if creator is None:
        return None
    creator = replace(creator, via="link")
    return creator if is_by_admin(link) else without_admin(creator)


def is_by_admin(link: Link) -> bool:
    """Return whether a link was created with administrator permissions."""
    return link.terms.as_admin or link.created_by == ROOT_USER  # root's links may lack the flag


async def as_seen_by(
    context: FileContext, principal: Principal, inode: Inode, level: Level = Level.READ
) -> Inode | None:
    """Return the inode with its current path, or ``None`` if the principal lacks ``level`` on it."""
    if principal.is_admin:
        return inode
    chain = await _chain_seen_by(context, principal, inode, level)
    return None if chain is None else chain[-1]


async def _chain_seen_by(
    context: FileContext, principal: Principal, inode: Inode, level: Level
) -> Sequence[Inode] | None:
    found: Inode | None = inode
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        if found is None or not is_reachable(found.path):
            break
        chain = await context.metadata.get_chain(found.path)
        if chain[-1].id == inode.id:
            return chain if Access.along(principal, chain).level_at(found.path) >= level else None
        found = await context.metadata.get_by_id(inode.id)  # it was renamed between the two lookups
    return None


async def linkable(
    context: FileContext, creator: Principal, inode: Inode, terms: LinkTerms, lasting: bool
) -> Sequence[Inode] | None:
    """Return the current chain to a link's target, or ``None`` if the creator may not share it on these terms."""
    # Anonymous uploads never use administrator permissions.
    if (
        terms.kind is LinkKind.UPLOAD
        and await as_seen_by(context, without_admin(creator), inode, Level.APPEND) is None
    ):
        return None
    if creator.is_admin:
        return await chain_to(context, inode)
    return await _chain_seen_by(context, creator, inode, needed_level(lasting))


def needed_level(lasting: bool) -> Level:
    """Return the level that the creator of a link needs on its target."""
    return Level.WRITE if lasting else Level.READ
