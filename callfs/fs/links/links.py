"""Functions that issue, look up and redeem links."""

from __future__ import annotations

import msgspec

from callfs.backends.interfaces import ILazyReader
from callfs.errors import BadRequest, LinkExpired, LinkNotFound, LinkUsed, PermissionDenied
from callfs.fs.content.read import MAX_LOOKUP_ATTEMPTS, open_with_retry, require_blob, stat
from callfs.fs.context import FileContext, microseconds
from callfs.fs.links.tokens import NOT_FOUND, LinkTokens, parse_token, token_hash
from callfs.fs.placement.rules import backend_type
from callfs.fs.types import FoundLink, IssuedLink, OpenFile
from callfs.metadata.commands import ConsumeLink, IssueLink
from callfs.metadata.features import Feature
from callfs.metadata.interfaces import StoredFile
from callfs.model import DEFAULT_LINK_TERMS, Inode, Link, LinkKind, LinkTerms, Principal
from callfs.paths import ELLIPSIS
from callfs.permissions import Access
from callfs.runtime.deferreds import returns_deferred

MIN_EXPIRY_SECONDS = 1
MAX_EXPIRY_SECONDS = 86_400


async def issue(
    context: FileContext,
    tokens: LinkTokens,
    principal: Principal,
    path: str,
    expiry_seconds: int,
    terms: LinkTerms,
) -> IssuedLink:
    if not MIN_EXPIRY_SECONDS <= expiry_seconds <= MAX_EXPIRY_SECONDS:
        raise BadRequest(f"expiry_seconds must be from {MIN_EXPIRY_SECONDS} to {MAX_EXPIRY_SECONDS}")
    inode = await stat(context, principal, path)
    if terms.kind is LinkKind.FILE:
        require_blob(inode)
    if terms.kind is LinkKind.UPLOAD and await as_seen_by(context, Principal(principal.user), inode) is None:
        raise PermissionDenied(
            f"{path} is private to another user, and upload links do not have administrator permissions; ask the "
            "owner to create the link"
        )
    # Only older versions read this term, instead of looking up the creator's current role.
    if principal.is_admin and context.metadata.supports(Feature.LINK_TERMS) and inode.owner != principal.user:
        terms = msgspec.structs.replace(terms, as_admin=True)
    random = tokens.new_random(context.token_bytes)
    at = context.now()
    link = await context.metadata.apply(
        IssueLink(
            at=at,
            principal=principal,
            path=path,
            inode_id=inode.id,
            token_hash=token_hash(random),
            expires_at=at + microseconds(expiry_seconds),
            more=msgspec.UNSET if terms == DEFAULT_LINK_TERMS else terms,
        )
    )
    return IssuedLink(tokens.token(random, link), link.expires_at)


async def look_up(context: FileContext, tokens: LinkTokens, token: str) -> Inode:
    return (await find(context, tokens, token)).inode


async def find(context: FileContext, tokens: LinkTokens, token: str) -> FoundLink:
    random, signature = parse_token(token)
    link = await context.metadata.get_link(token_hash(random))
    if link is None or not tokens.is_authentic(random, signature, link):
        raise LinkNotFound(NOT_FOUND)
    inode = await _link_target(context, link)
    if context.now() >= link.expires_at:
        raise LinkExpired("the link has expired")
    if link.used_at is not None:
        raise LinkUsed("the link has been used")
    creator = context.users.get(link.created_by)
    if creator is not None and link.terms.kind is LinkKind.UPLOAD:
        creator = Principal(creator.user)  # anonymous uploads never use administrator permissions
    readable = None if creator is None else await as_seen_by(context, creator, inode)
    if creator is None or readable is None:
        raise LinkNotFound(NOT_FOUND)
    return FoundLink(link, readable, random, creator)


async def as_seen_by(context: FileContext, principal: Principal, inode: Inode) -> Inode | None:
    """Return the inode with its current path, or ``None`` if the principal cannot read it or reach it."""
    if principal.is_admin or not context.metadata.enforces_mode:
        return inode
    found: Inode | None = inode
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        if found is None or found.path.startswith(ELLIPSIS):
            break
        chain = await context.metadata.get_chain(found.path)
        if chain[-1].id == inode.id:
            return chain[-1] if Access.along(principal, chain).level_at(found.path) else None
        found = await context.metadata.get_by_id(inode.id)  # it was renamed between the two lookups
    return None


async def _link_target(context: FileContext, link: Link) -> Inode:
    inode = await context.metadata.get_by_id(link.inode_id)
    if inode is None or inode.path.startswith(ELLIPSIS):
        raise LinkNotFound(NOT_FOUND)
    return inode


async def open_linked(context: FileContext, tokens: LinkTokens, token: str) -> OpenFile:
    async def stored() -> StoredFile:
        return StoredFile(await look_up(context, tokens, token))

    return await open_with_retry(context, stored)


async def redeem(context: FileContext, tokens: LinkTokens, token: str) -> OpenFile:
    opened = await open_linked(context, tokens, token)
    try:
        if ILazyReader.providedBy(opened.reader):
            await opened.reader.prepare(0, opened.inode.size)
        await context.background.shield(_consume(context, token))
    except Exception:
        opened.reader.close()
        raise
    context.metrics.file_operation("read", backend_type(opened.inode))
    return opened


@returns_deferred
async def _consume(context: FileContext, token: str) -> None:
    random, _ = parse_token(token)
    await context.metadata.apply(ConsumeLink(at=context.now(), token_hash=token_hash(random)))
