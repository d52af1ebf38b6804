"""Decisions that issue, consume, claim and revoke share links."""

import msgspec

from callfs import paths
from callfs.errors import (
    Conflict,
    FileNotFound,
    LinkExpired,
    LinkNotFound,
    LinkUsed,
    NotADirectory,
    NotAFile,
    PermissionDenied,
    ResourceLocked,
)
from callfs.metadata.commands import ClaimLink, IssueLink, RecordLinkPrivacy, RevokeLink, SettleClaim
from callfs.metadata.decisions.effects import AddLink, ChangeLink, Decision, RemoveLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.link_uses import count_bytes, count_use, is_overbooked
from callfs.metadata.decisions.tree.lookup import existing_entry
from callfs.metadata.history.places import current_chain
from callfs.model import DEFAULT_LINK_TERMS, MAX_LINK_CLAIMS, Claim, Delivery, Link, LinkKind, Principal
from callfs.permissions import deepest_managed


def issue_link(command: IssueLink, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.IssueLink`."""
    terms = DEFAULT_LINK_TERMS if isinstance(command.more, msgspec.UnsetType) else command.more
    access = existing_entry(facts, command.path, command.principal)
    inode = access.inode
    if inode.id != command.inode_id:
        raise FileNotFound(f"{command.path} has been replaced by a different file")
    if inode.is_directory and terms.kind is LinkKind.FILE:
        raise NotAFile(f"{command.path} is a directory, but this type of link requires a file")
    if not inode.is_directory and terms.kind is not LinkKind.FILE:
        raise NotADirectory(f"{command.path} is a file, but this type of link requires a directory")
    if not access.level:
        raise PermissionDenied(f"{command.path} belongs to another user")
    if facts.link(command.token_hash) is not None:
        raise Conflict("this link already exists")
    link = Link(
        token_hash=command.token_hash,
        inode_id=inode.id,
        created_by=command.principal.user,
        created_at=command.at,
        expires_at=command.expires_at,
        more=command.more,
    )
    return Decision(link, (AddLink(link),))


_NOT_FOUND = "no such link, or its target no longer exists"


def claim_link(command: ClaimLink, facts: Facts) -> Decision:
    """Decide :class:`ClaimLink`."""
    link = facts.link(command.token_hash)
    inode = None if link is None else facts.inode(link.inode_id)
    if link is None or inode is None or not paths.is_reachable(inode.path):
        raise LinkNotFound(_NOT_FOUND)
    at, new, claims = command.at, command.claim, link.terms.claims
    is_renewal = any(claim.id == new.id for claim in claims)
    others = [claim for claim in claims if claim.id != new.id and claim.until_at > at]
    stalled = next((claim for claim in others if claim.is_stalled), None)
    if not is_renewal and stalled is not None and is_overbooked(link.terms, (*others, new), inode.size):
        others.remove(stalled)
    # A claim that expires or is taken over is never settled, so its bytes are counted here.
    for claim in claims:
        if claim.id != new.id and claim not in others and isinstance(claim.delivery, Delivery):
            link = count_bytes(link, claim.delivery, False, at)
    if not is_renewal:
        _check_available(at, link, (*others, new), inode.size)
    return _update_link(link.with_terms(msgspec.structs.replace(link.terms, claims=(*others, new))))


def _check_available(at: int, link: Link, claims: tuple[Claim, ...], size: int) -> None:
    if at >= link.expires_at:
        raise LinkExpired("the link has expired")
    if link.used_at is not None:
        raise LinkUsed("the link has been used")
    if is_overbooked(link.terms, claims, size):
        raise LinkUsed("the link is currently in use")
    if len(claims) > MAX_LINK_CLAIMS:
        raise ResourceLocked("too many transfers are using this link; retry shortly", 5.0)


def settle_claim(command: SettleClaim, facts: Facts) -> Decision:
    """Decide :class:`SettleClaim`."""
    link = facts.link(command.token_hash)
    if link is None:
        raise LinkNotFound(_NOT_FOUND)
    terms = link.terms
    remaining = tuple(claim for claim in terms.claims if claim.id != command.claim_id)
    if remaining == terms.claims:
        return Decision(link)
    link = link.with_terms(msgspec.structs.replace(terms, claims=remaining))
    if command.delivery is not None:
        return _update_link(count_bytes(link, command.delivery, command.used, command.at))
    return _update_link(count_use(link, command.at) if command.used and link.used_at is None else link)


def record_link_privacy(command: RecordLinkPrivacy, facts: Facts) -> Decision:
    """Decide :class:`RecordLinkPrivacy`."""
    link = facts.link(command.token_hash)
    if link is None or link.terms.closed is not None:
        return Decision(None)
    terms = msgspec.structs.replace(link.terms, closed=command.closed)
    return Decision(None, (ChangeLink(link.with_terms(terms)),))


def _update_link(link: Link) -> Decision:
    return Decision(link, (ChangeLink(link),))


def revoke_link(command: RevokeLink, facts: Facts) -> Decision:
    """Decide :class:`RevokeLink`."""
    link = facts.link(command.token_hash)
    principal = command.principal
    if link is None or not _may_revoke(principal, link, facts):
        raise LinkNotFound("no such link, or it belongs to another user")
    return Decision(None, (RemoveLink(command.token_hash),))


def _may_revoke(principal: Principal, link: Link, facts: Facts) -> bool:
    if link.created_by == principal.user or principal.is_admin:
        return True
    return deepest_managed(principal, current_chain(facts, facts.inode(link.inode_id)) or ()) is not None
