"""Functions that issue, look up and redeem links."""

from __future__ import annotations

import msgspec

from callfs.backends.interfaces import ILazyReader
from callfs.errors import BadRequest, LinkExpired, LinkNotFound, LinkUsed
from callfs.fs.content.read import MAX_LOOKUP_ATTEMPTS, open_with_retry, require_blob, stat
from callfs.fs.context import FileContext, microseconds
from callfs.fs.links.tokens import NOT_FOUND, LinkTokens, parse_token, token_hash
from callfs.fs.placement.rules import backend_type
from callfs.fs.types import FoundLink, IssuedLink, OpenFile
from callfs.metadata.commands import ConsumeLink, IssueLink
from callfs.metadata.interfaces import StoredFile
from callfs.model import DEFAULT_LINK_TERMS, ROOT_USER, Inode, Link, LinkKind, LinkTerms, Principal
from callfs.paths import ELLIPSIS
from callfs.permissions import may_read, owns, visible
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
    if principal.is_admin and context.metadata.supports_link_terms and inode.owner != principal.user:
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
    await _check_readable(context, link, inode)
    return FoundLink(link, inode, random)


async def _check_readable(context: FileContext, link: Link, inode: Inode) -> None:
    """
    Check that the link's creator can still read the file, because its owner cannot revoke another user's link.

    Directory links need no such check, because their contents are read with the creator's permissions.
    """
    creator = Principal(link.created_by, link.terms.as_admin or link.created_by == ROOT_USER)
    if link.terms.kind is not LinkKind.FILE or not context.metadata.enforces_mode or owns(creator, inode.owner):
        return
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        chain = await context.metadata.get_chain(inode.path)
        if chain[-1].id == inode.id:
            if visible(creator, chain)[-1] is chain[-1] and may_read(creator, chain[-1]):
                return
            break
        inode = await _link_target(context, link)  # it was renamed between the two lookups
    raise LinkNotFound(NOT_FOUND)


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
