"""
Commands and decisions for links whose uses count only when a transfer completes.

A transfer *claims* one of the link's uses, renews the claim while it runs, and finally *settles* it, which either
counts the use or releases it. A claim that is not renewed expires, so a dead node cannot block a link. A new
transfer can preempt a stalled one.
"""

from __future__ import annotations

import msgspec

from callfs import paths
from callfs.errors import LinkExpired, LinkNotFound, LinkUsed, ResourceLocked
from callfs.metadata.commands import ClaimLink, RevokeLink, SettleClaim
from callfs.metadata.decisions.effects import ChangeLink, Decision, RemoveLink
from callfs.metadata.decisions.facts import Facts
from callfs.model import MAX_LINK_CLAIMS, Link, LinkTerms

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
