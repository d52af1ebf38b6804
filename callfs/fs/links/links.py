"""Functions that issue, look up and open links."""

import msgspec

from callfs.errors import Conflict, LinkExpired, LinkNotFound, LinkUsed, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.links.allowance import LinkAllowance
from callfs.fs.links.creator import (
    as_seen_by,
    closed_in,
    creator_of,
    is_lasting,
    is_shut_out,
    latest_change,
    linkable,
    needed_level,
    without_admin,
)
from callfs.fs.links.tokens import NOT_FOUND, SALT_BYTES, LinkTokens, parse_token, token_hash
from callfs.fs.read import open_with_retry, stat
from callfs.fs.types import FoundLink, IssuedLink, OpenFile
from callfs.metadata.accounts import is_session
from callfs.metadata.commands import IssueLink
from callfs.metadata.ended_links import ENDED_LINKS
from callfs.metadata.interfaces import StoredFile
from callfs.model import Inode, Level, Link, LinkKind, LinkTerms, Principal
from callfs.paths import is_reachable
from callfs.storage.content.read import require_blob
from callfs.storage.context import microseconds

_EXPIRED = "the link has expired"
_USED = "the link has been used"


async def issue(
    context: FileContext,
    tokens: LinkTokens,
    allowance: LinkAllowance,
    principal: Principal,
    path: str,
    expiry_seconds: int,
    terms: LinkTerms,
) -> IssuedLink:
    inode = await stat(context, principal, path)
    if terms.kind is LinkKind.FILE:
        require_blob(inode)
    lasting = is_lasting(terms, microseconds(expiry_seconds))
    if (chain := await linkable(context, principal, inode, terms, lasting)) is None:
        raise PermissionDenied(await _refusal(context, principal, inode, terms))
    if principal.is_admin or principal.is_limited_admin:
        terms = msgspec.structs.replace(terms, as_admin=True, closed=closed_in(chain))
    if principal.key_id is not None and not is_session(principal.key_id):
        terms = msgspec.structs.replace(terms, key_id=principal.key_id)
    salt = context.token_bytes(SALT_BYTES)
    random = tokens.new_random(salt)
    at = context.credential_time()
    if (changed_at := latest_change(principal, chain)) > at:
        terms = msgspec.structs.replace(terms, as_of=changed_at)
    expires_at = at + microseconds(expiry_seconds)
    if lasting:
        await allowance.take(principal.user, expires_at)
    link = await context.metadata.apply(
        IssueLink(
            at=at,
            principal=principal,
            path=path,
            inode_id=inode.id,
            token_hash=token_hash(random),
            expires_at=expires_at,
            more=msgspec.structs.replace(terms, salt=salt),
        )
    )
    return IssuedLink(tokens.token(random, link), link.expires_at)


async def recall(context: FileContext, tokens: LinkTokens, principal: Principal, link: Link) -> IssuedLink:
    """Return the token of a link to its creator, if the link works. See :meth:`SharedLinks.recall`."""
    if not await _could_create(context, principal, link):
        raise PermissionDenied(
            "the link was created with other credentials; sign in, or use a key that has no limits and no expiry"
        )
    token = tokens.recall(link)
    if token is None:
        raise Conflict("the address of this link is not known any more; create a new link")
    await find(context, tokens, token)
    return IssuedLink(token, context.link_lifetime.end_of(link))


async def _could_create(context: FileContext, principal: Principal, link: Link) -> bool:
    """Return whether a link stays within the limits and the lifetime of the key that its creator uses now."""
    key_id = principal.key_id
    if key_id is not None and key_id == link.terms.key_id:
        return True
    if principal.is_limited:
        return False
    if key_id is None or is_session(key_id):
        return True
    credential = await context.users.credential(key_id)
    return credential is not None and credential.key.expires_at is None


async def _refusal(context: FileContext, principal: Principal, inode: Inode, terms: LinkTerms) -> str:
    """Explain why the principal may not create a link."""
    path = inode.path
    if await as_seen_by(context, principal, inode) is None:
        return f"you may not read {path}, so you cannot share it"
    if terms.kind is LinkKind.UPLOAD and await as_seen_by(context, principal, inode, Level.APPEND) is None:
        return f"an upload link requires the append level on {path}"
    if await linkable(context, principal, inode, terms, False) is None:
        return (
            f"only administrator permissions let you add files to {path}, and upload links do not have "
            "administrator permissions; ask the owner to create the link"
        )
    return (
        f"a link that lasts more than a day or has unlimited uses requires the write level on {path}; "
        "choose a day or less, and a number of uses"
    )


async def find(context: FileContext, tokens: LinkTokens, token: str, allows_used: bool = False) -> FoundLink:
    random, signature = parse_token(token)
    link = await context.metadata.get_link(token_hash(random))
    if link is None and (ended := await ENDED_LINKS.read(context.metadata, token_hash(random).hex())):
        raise LinkUsed(_USED) if ended.value.is_used else LinkExpired(_EXPIRED)
    if link is None or not tokens.is_authentic(random, signature, link):
        raise LinkNotFound(NOT_FOUND)
    inode = await link_target(context, link)
    if context.credential_time() >= context.link_lifetime.end_of(link):
        raise LinkExpired(_EXPIRED)
    if link.used_at is not None and not allows_used:
        raise LinkUsed(_USED)
    creator, readable = await authorize(context, link, inode)
    return FoundLink(link, readable, random, creator)


async def authorize(context: FileContext, link: Link, inode: Inode) -> tuple[Principal, Inode]:
    """Return the principal for requests through a link, and its target with the current path."""
    creator = await creator_of(context, link)
    lasting = is_lasting(link.terms, context.link_lifetime.end_of(link) - link.created_at)
    chain = None if creator is None else await linkable(context, creator, inode, link.terms, lasting)
    if creator is None or chain is None or is_shut_out(creator, link, chain, needed_level(lasting)):
        raise LinkNotFound(NOT_FOUND)
    return without_admin(creator) if link.terms.kind is LinkKind.UPLOAD else creator, chain[-1]


async def link_target(context: FileContext, link: Link) -> Inode:
    """Return the target of a link, or raise :class:`LinkNotFound` if it is deleted."""
    inode = await context.metadata.get_by_id(link.inode_id)
    if inode is None or not is_reachable(inode.path):
        raise LinkNotFound(NOT_FOUND)
    return inode


async def open_linked(context: FileContext, tokens: LinkTokens, token: str) -> OpenFile:
    async def stored() -> StoredFile:
        return StoredFile((await find(context, tokens, token)).inode)

    return await open_with_retry(context, stored, is_download=True)
