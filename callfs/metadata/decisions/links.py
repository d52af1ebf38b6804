"""Decisions that issue, consume, claim and revoke share links."""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs import permissions as access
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
from callfs.metadata.commands import ClaimLink, ConsumeLink, IssueLink, RevokeLink, SettleClaim
from callfs.metadata.decisions.effects import AddLink, ChangeLink, Decision, RemoveLink, UseLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import existing_inode
from callfs.model import DEFAULT_LINK_TERMS, MAX_LINK_CLAIMS, Link, LinkKind, LinkTerms


def issue_link(command: IssueLink, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.IssueLink`."""
    terms = DEFAULT_LINK_TERMS if isinstance(command.more, msgspec.UnsetType) else command.more
    inode, _ = existing_inode(facts, command.path, command.principal)
    if inode.id != command.inode_id:
        raise FileNotFound(f"{command.path} has been replaced by a different file")
    if inode.is_directory and terms.kind is LinkKind.FILE:
        raise NotAFile(f"{command.path} is a directory, but this type of link requires a file")
    if not inode.is_directory and terms.kind is not LinkKind.FILE:
        raise NotADirectory(f"{command.path} is a file, but this type of link requires a directory")
    if facts.enforces_mode and not access.may_read(command.principal, inode):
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


def consume_link(command: ConsumeLink, facts: Facts) -> Decision:
    """Decide :class:`callfs.metadata.commands.ConsumeLink`."""
    link = facts.link(command.token_hash)
    inode = None if link is None else facts.inode(link.inode_id)
    if link is None or inode is None or inode.path.startswith(paths.ELLIPSIS):
        raise LinkNotFound("no such link, or its file no longer exists")
    if command.at >= link.expires_at:
        raise LinkExpired("the link has expired")
    if link.used_at is not None:
        raise LinkUsed("the link has been used")
    used = msgspec.structs.replace(link, used_at=command.at)
    return Decision(used, (UseLink(link.token_hash, command.at),))


_NOT_FOUND = "no such link, or its target no longer exists"


def claim_link(command: ClaimLink, facts: Facts) -> Decision:
    """Decide :class:`ClaimLink`."""
    link = facts.link(command.token_hash)
    inode = None if link is None else facts.inode(link.inode_id)
    if link is None or inode is None or inode.path.startswith(paths.ELLIPSIS):
        raise LinkNotFound(_NOT_FOUND)
    terms, new = link.terms, command.claim
    others = tuple(claim for claim in terms.claims if claim.id != new.id and claim.until_at > command.at)
    if all(claim.id != new.id for claim in terms.claims):
        stalled = next((claim for claim in others if claim.is_stalled), None)
        if stalled is not None and terms.uses + len(others) >= terms.max_uses:
            others = tuple(claim for claim in others if claim is not stalled)
        _check_available(command.at, link, len(others))
    return _update_link(link.with_terms(msgspec.structs.replace(terms, claims=(*others, new))))


def _check_available(at: int, link: Link, claimed: int) -> None:
    if at >= link.expires_at:
        raise LinkExpired("the link has expired")
    if link.used_at is not None:
        raise LinkUsed("the link has been used")
    if link.terms.uses + claimed >= link.terms.max_uses:
        raise LinkUsed("the link is currently in use")
    if claimed >= MAX_LINK_CLAIMS:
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
    uses = terms.uses + 1
    if link.used_at is not None or not command.used:
        return _update_link(link.with_terms(msgspec.structs.replace(terms, claims=remaining)))
    if uses < terms.max_uses:
        return _update_link(link.with_terms(msgspec.structs.replace(terms, claims=remaining, uses=uses)))
    used_up: LinkTerms = msgspec.structs.replace(terms, claims=remaining, uses=0)
    return _update_link(msgspec.structs.replace(link.with_terms(used_up), used_at=command.at))


def _update_link(link: Link) -> Decision:
    return Decision(link, (ChangeLink(link),))


def revoke_link(command: RevokeLink, facts: Facts) -> Decision:
    """Decide :class:`RevokeLink`."""
    link = facts.link(command.token_hash)
    principal = command.principal
    if link is None or (link.created_by != principal.user and not principal.is_admin):
        raise LinkNotFound("no such link, or it belongs to another user")
    return Decision(None, (RemoveLink(command.token_hash),))
