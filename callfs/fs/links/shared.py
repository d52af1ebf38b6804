"""Links with custom terms: a use limit, a password, or a directory to download or upload into."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from itertools import batched

import msgspec
from twisted.logger import Logger

from callfs import paths
from callfs.errors import LinkNotFound, LinkUsed, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.history_items import ItemReader
from callfs.fs.history_shortlist import Shortlists
from callfs.fs.links import browsing, links, passwords
from callfs.fs.links.allowance import LinkAllowance
from callfs.fs.links.creator import as_seen_by, is_lasting
from callfs.fs.links.managed import Managed
from callfs.fs.links.single_write import SingleWrite
from callfs.fs.links.tokens import LinkTokens
from callfs.fs.links.use import LinkUse
from callfs.fs.subtree_ids import FEW_LOOKUPS, ids_within, whole_history
from callfs.fs.types import FoundLink, IssuedLink, OpenFile
from callfs.metadata.accounts import KEYS
from callfs.metadata.commands import RevokeLink
from callfs.metadata.decisions.link_uses import is_overbooked
from callfs.metadata.history.items import original_path
from callfs.metadata.interfaces import ANY_CREATOR
from callfs.model import (
    DEFAULT_LINK_TERMS,
    UNLIMITED_USES,
    Claim,
    Delivery,
    Inode,
    InodeType,
    Level,
    Link,
    LinkKind,
    LinkTerms,
    Principal,
)
from callfs.permissions import Access
from callfs.runtime.fair_queue import FairQueue
from callfs.runtime.in_flight import map_in_order
from callfs.runtime.ipc import Procedure
from callfs.runtime.queued_jobs import QueuedJobs
from callfs.storage.placement.rules import backend_type

PAGE_SIZE = 1000
_WALK_FACTOR = 8
_NO_SUCH_ID = "you have no link with this ID"

_log = Logger()


class ListedLink(msgspec.Struct, frozen=True):
    """
    A link in a listing.

    :param path: the path of the target, or ``None`` if the caller can no longer read it.
    :param expires_at: the expiry under the current limit on lifetimes.
    :param deleted_path: the path of a target that the caller can see in the trash.
    :param within: for another user's link to a target that the caller cannot see, the deepest ancestor that the
        caller manages.
    :param is_suspended: whether the link does not work at present.
    """

    link: Link
    expires_at: int
    type: InodeType
    path: str | None
    deleted_path: str | None = None
    within: str | None = None
    is_suspended: bool = False

    @property
    def known_path(self) -> str:
        """The most that the caller knows of the target's path."""
        return self.path or self.deleted_path or self.within or paths.ROOT


class SharedLinks:
    """
    A service that issues, finds, lists and revokes links, and counts their uses.

    :param tokens: the token signer, shared with this node's single-use links.
    :param in_main_process: see :class:`LinkAllowance`.
    :ivar lifetime: the limit on the lifetime of links.
    :ivar allowance: the limit on their number.
    """

    def __init__(
        self, context: FileContext, tokens: LinkTokens, in_main_process: Callable[[str, Procedure], Procedure]
    ) -> None:
        self._context = context
        self._tokens = tokens
        self.lifetime = context.link_lifetime
        self.allowance = LinkAllowance(self._lasting_expiries, context.credential_time, in_main_process)
        # Hash one password at a time, so that the other threads stay free for disk I/O.
        hashing = FairQueue(context.queues, "link_passwords", "capacity for checking passwords", 1)
        self._hashing = QueuedJobs(hashing, context.jobs, context.background)
        sorting = FairQueue(context.queues, "link_listings", "capacity for sorting listings", 1)
        self._sorting = QueuedJobs(sorting, context.jobs, context.background)

    def single_write(self, found: FoundLink, upload: str) -> SingleWrite:
        """Return the write that ends an upload in chunks."""
        return SingleWrite(self._context, found, upload)

    async def issue(
        self,
        principal: Principal,
        path: str,
        expiry_seconds: int,
        terms: LinkTerms = DEFAULT_LINK_TERMS,
        password: str | None = None,
    ) -> IssuedLink:
        """
        Issue a link.

        :param terms: the link's terms, without the password.
        :raises callfs.errors.FileNotFound: the path does not exist.
        :raises callfs.errors.NotAFile: the link is for a file, but the path is a directory.
        :raises callfs.errors.NotADirectory: the link is for a directory, but the path is a file.
        :raises callfs.errors.PermissionDenied: the principal lacks the level that such a link requires.
        :raises callfs.errors.Conflict: the user has too many lasting links.
        """
        context = self._context
        self.lifetime.check(expiry_seconds)
        if password is not None:
            salt = passwords.new_salt(context.token_bytes)
            password_hash = await self._hashing.run(passwords.hash_password, password, salt)
            terms = msgspec.structs.replace(terms, password=password_hash)
        return await links.issue(context, self._tokens, self.allowance, principal, path, expiry_seconds, terms)

    async def _lasting_expiries(self, user: str) -> AsyncIterator[int]:
        async for link in self.unexpired(user):
            if self._is_lasting(link):
                yield self.lifetime.end_of(link)

    def _is_lasting(self, link: Link) -> bool:
        return is_lasting(link.terms, self.lifetime.end_of(link) - link.created_at)

    async def find(self, token: str, allows_used: bool = False) -> FoundLink:
        """
        Find a link without consuming it.

        :param allows_used: also find a link without remaining uses. No further use can be claimed.
        :raises callfs.errors.LinkNotFound: the link is unknown or forged, or its creator's account or key has
            ended, or its creator could no longer create it.
        :raises callfs.errors.LinkExpired: the link has expired.
        :raises callfs.errors.LinkUsed: the link has been redeemed.
        """
        return await links.find(self._context, self._tokens, token, allows_used)

    async def check_creator(self, found: FoundLink) -> None:
        """Raise :class:`callfs.errors.LinkNotFound` if the link's creator has lost access since it was found."""
        await links.authorize(self._context, found.link, found.inode)

    async def accepts_password(self, found: FoundLink, password: str) -> bool:
        """Return whether the password is correct, or the link has none."""
        password_hash = found.link.terms.password
        return password_hash is None or await self._hashing.run(passwords.verify_password, password, password_hash)

    def unlock_token(self, found: FoundLink) -> str:
        """Return the token that a browser stores after it has submitted the password."""
        return self._tokens.unlock_token(found.random, found.link)

    def is_unlocked(self, found: FoundLink, presented: str | None) -> bool:
        """Return whether the link has no password, or the browser has presented a valid unlock token."""
        if found.link.terms.password is None:
            return True
        return presented is not None and self._tokens.is_unlocked(found.random, found.link, presented)

    def check_available(self, found: FoundLink) -> None:
        """
        Check that a transfer could start now.

        :raises callfs.errors.LinkUsed: other transfers have claimed all remaining uses.
        """
        terms, now = found.link.terms, self._context.credential_time()
        if terms.max_uses == UNLIMITED_USES:
            return
        active = [claim for claim in terms.claims if claim.until_at > now]
        if is_overbooked(terms, (*active, Claim("", "", now)), found.inode.size):
            raise LinkUsed("the link is currently in use")

    async def begin_use(self, found: FoundLink, delivery: Delivery | None = None) -> LinkUse | None:
        """
        Claim one of the link's uses for a transfer. Return ``None`` if its uses are unlimited, and so not counted.

        :param delivery: see :class:`LinkUse`.
        :raises callfs.errors.LinkUsed: all uses are consumed or claimed.
        :raises callfs.errors.CallFSError: as for :class:`callfs.metadata.commands.ClaimLink`.
        """
        if found.link.terms.max_uses == UNLIMITED_USES:
            return None
        use = LinkUse(self._context, found.link.token_hash, delivery)
        await use.begin()
        return use

    async def open(self, token: str) -> OpenFile:
        """
        Open the link's file. Prepare its reader before :meth:`begin_use`, so that an unreadable file claims no use.

        Raises the errors of :meth:`find`, and :class:`callfs.errors.PeerUnavailable`.
        """
        context = self._context
        opened = await links.open_linked(context, self._tokens, token)
        context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    async def locate(self, found: FoundLink, relative: str) -> Sequence[Inode]:
        """See :func:`callfs.fs.links.browsing.locate`."""
        return await browsing.locate(self._context, found, relative)

    async def list_entries(self, found: FoundLink, chain: Sequence[Inode], after: str, limit: int) -> list[Inode]:
        """See :func:`callfs.fs.links.browsing.list_entries`."""
        return await browsing.list_entries(self._context, found, chain, after, limit)

    async def sort_entries(self, sort: Callable[[list[Inode]], list[Inode]], entries: list[Inode]) -> list[Inode]:
        """Run ``sort`` in a thread, for one visitor at a time. It takes seconds for thousands of unusual names."""
        return await self._sorting.run(sort, entries)

    async def has_entry(self, found: FoundLink, inode: Inode) -> bool:
        """See :func:`callfs.fs.links.browsing.has_entry`."""
        return await browsing.has_entry(self._context, found, inode)

    async def reaching(self, chain: Sequence[Inode]) -> AsyncIterator[ListedLink]:
        """Yield the working links of all users that give access to the last inode of a chain, ordered by expiry."""
        targets, inode = {each.id: each for each in chain}, chain[-1]
        now, stored = self._context.credential_time(), await self._context.metadata.links_to(list(targets))
        for link in sorted(stored, key=lambda link: (link.expires_at, link.token_hash)):
            if link.used_at is not None or now >= self.lifetime.end_of(link):
                continue
            target = targets[link.inode_id]
            try:
                creator, _ = await links.authorize(self._context, link, target)
            except LinkNotFound:
                continue
            if link.terms.kind is LinkKind.UPLOAD:
                reaches = inode.is_directory and Access.along(creator, chain).level_at(inode.path) >= Level.APPEND
            else:
                reaches = browsing.shows(link, creator, target, chain, inode.path)
            if target is inode or reaches:
                yield ListedLink(link, self.lifetime.end_of(link), target.type, target.path)

    async def open_entry(self, found: FoundLink, relative: str) -> OpenFile:
        """Open a file below the link's directory, as :meth:`open` opens the link's own file."""
        opened = await browsing.open_entry(self._context, found, relative)
        self._context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    async def usable_links(
        self,
        principal: Principal,
        of_everyone: bool = False,
        after: tuple[int, bytes] = (0, b""),
        below: str = paths.ROOT,
        only_own: bool = False,
    ) -> AsyncIterator[ListedLink]:
        """
        Yield the links that the principal can revoke and that are neither used up nor expired, ordered by expiry.

        These are their own links, and those to and into the entries that they manage, even if they are suspended.

        :param of_everyone: whether to yield the links of all users.
        :param after: the expiry and token hash of the last link on the previous page.
        :param below: the path at or below which the principal must see the target, also if that is deleted.
        :param only_own: whether to omit the links of other users.
        :raises callfs.errors.PermissionDenied: ``of_everyone`` is set and the principal is not an administrator.
        """
        if of_everyone and not principal.is_admin:
            raise PermissionDenied("only administrators can list the links of all users")
        context = self._context
        user = principal.user if only_own or principal.level < Level.MANAGE else ANY_CREATOR
        trash = ItemReader(context.metadata, principal, context.now())
        managed = None if of_everyone else Managed(context.metadata, principal)
        misses, walk_at = 0, FEW_LOOKUPS
        candidates = self.unexpired(user, after)
        while (link := await anext(candidates, None)) is not None:
            listed = await self._listed(principal, link, trash, managed)
            if listed and paths.is_within(listed.known_path, below):
                yield msgspec.structs.replace(listed, is_suspended=await self._is_suspended(link))
            elif (misses := misses + 1) == walk_at:
                # Most links seem to lead elsewhere. A walk may cost several times what they have cost so far.
                walk_at *= _WALK_FACTOR
                fewer = None
                if below != paths.ROOT:
                    if (ids := await self._target_ids(below, walk_at)) is not None:
                        fewer = self._stored_to(ids, user, _position(link))
                elif managed is not None and (ids := await self._managed_ids(managed, walk_at)) is not None:
                    fewer = self._stored_to(ids, user, _position(link), also_of=principal.user)
                if fewer is not None:
                    candidates, walk_at = self._unexpired(fewer), 0

    async def _listed(
        self, principal: Principal, link: Link, trash: ItemReader, managed: Managed | None
    ) -> ListedLink | None:
        inode, within = await self._context.metadata.get_by_id(link.inode_id), None
        if inode is None:
            return None
        if managed is not None and link.created_by != principal.user:
            if (within := await managed.path_above(inode)) is None:
                return None
        elif not _key_covers(principal, link, await self._last_path(inode)):
            return None
        listed = ListedLink(link, self.lifetime.end_of(link), inode.type, None)
        if paths.is_hidden(inode.path):
            if (item := await trash.at_hidden_path(inode.path)) is not None:
                return msgspec.structs.replace(listed, deleted_path=item.path)
        elif (readable := await as_seen_by(self._context, principal, inode)) is not None:
            return msgspec.structs.replace(listed, path=readable.path)
        return msgspec.structs.replace(listed, within=within)

    async def _is_suspended(self, link: Link) -> bool:
        try:
            await links.authorize(self._context, link, await links.link_target(self._context, link))
        except LinkNotFound:
            return True
        return False

    async def _managed_ids(self, managed: Managed, lookups: int) -> set[str] | None:
        """Like :meth:`_target_ids`, for all that a principal manages."""
        if (directories := await managed.directories()) is None or len(directories) > lookups:
            return None
        found = set[str]()
        for each in directories:
            if paths.is_reachable(each.path):
                ids = await self._target_ids(each.path, lookups)
            else:
                ids = await ids_within(self._context.metadata, await whole_history(self._context.metadata), lookups)
            if ids is None:
                return None
            found |= ids
        return found

    async def _target_ids(self, path: str, lookups: int) -> set[str] | None:
        """Return the IDs of all entries that may be listed at or below a path; see :func:`ids_within`."""
        metadata = self._context.metadata
        # The live tree comes first, so that an entry that is deleted in between is among the items.
        live = await metadata.get(path)
        if (found := await ids_within(metadata, [live] if live else [], lookups)) is None:
            return None
        items = await Shortlists(metadata, self._context.now()).of_path(path)
        deleted = await ids_within(metadata, await whole_history(metadata) if items is None else items, lookups)
        return None if deleted is None else found | deleted

    async def _stored_to(
        self, ids: set[str], user: str, after: tuple[int, bytes], also_of: str | None = None
    ) -> AsyncIterator[Link]:
        """
        Like :meth:`stored`, but only the links to some inodes.

        :param also_of: a user whose other links are included too.
        """
        targets, found = list(ids), list[Link]()
        for batch in batched(targets, PAGE_SIZE, strict=False):
            page = await self._context.metadata.links_to(batch)
            found += (each for each in page if user in (ANY_CREATOR, each.created_by) and _position(each) > after)
        if also_of is not None:
            found += [each async for each in self.stored(also_of, after) if each.inode_id not in ids]
        for link in sorted(found, key=_position):
            yield link

    def unexpired(self, user: str = ANY_CREATOR, after: tuple[int, bytes] = (0, b"")) -> AsyncIterator[Link]:
        """Yield the links that have uses left, and that have ended neither by time nor with their key."""
        return self._unexpired(self.stored(user, after))

    async def _unexpired(self, stored: AsyncIterator[Link]) -> AsyncIterator[Link]:
        now = self._context.credential_time()
        has_key: dict[str, bool] = {}
        async for link in stored:
            key_id = link.terms.key_id
            if key_id is not None and key_id not in has_key:
                has_key[key_id] = await self._has_key(link.created_by, key_id, now)
            if (key_id is None or has_key[key_id]) and link.used_at is None and now < self.lifetime.end_of(link):
                yield link

    async def _has_key(self, user: str, key_id: str, now: int) -> bool:
        """Return whether a key works, or will again once its disabled or absent user is back."""
        if await self._context.users.resolve(user, key_id) is not None:
            return True
        stored = await KEYS.read(self._context.metadata, key_id)
        return stored is not None and stored.value.user == user and not stored.value.is_expired(now)

    async def stored(self, user: str, after: tuple[int, bytes] = (0, b"")) -> AsyncIterator[Link]:
        after = max(after, (self._context.credential_time(), b""))
        while True:
            page = await self._context.metadata.list_links(user, after, PAGE_SIZE)
            for link in page:
                yield link
            if len(page) < PAGE_SIZE:
                return
            after = page[-1].expires_at, page[-1].token_hash

    async def revoke_of(self, user: str) -> None:
        """Revoke every link of a user."""

        async def revoke(link: Link) -> None:
            with suppress(LinkNotFound):  # another node was faster
                await self.revoke(Principal(user), link_id(link))

        await map_in_order(self.stored(user), revoke)

    async def revoke(self, principal: Principal, link_id: str) -> None:
        """
        Revoke a link.

        :param link_id: the ID returned by :func:`link_id`.
        :raises callfs.errors.LinkNotFound: the principal may revoke no link with this ID.
        :raises callfs.errors.PermissionDenied: the link is beyond the limits of the principal's key.
        """
        link = await self._context.metadata.get_link(_token_hash_of(link_id))
        if principal.is_limited:
            is_own = link is not None and link.created_by == principal.user
            if link is not None and is_own and not _key_covers(principal, link, await self.path_for_log(link_id)):
                raise PermissionDenied("revoking a link of another key requires a write key for the link's target")
        command = RevokeLink(
            at=self._context.credential_time(), principal=principal, token_hash=_token_hash_of(link_id)
        )
        await self._context.metadata.apply(command)
        if link is not None and self._is_lasting(link):
            await self.allowance.release(link.created_by, self.lifetime.end_of(link))

    async def recall(self, principal: Principal, link_id: str) -> IssuedLink:
        """
        Return the token of one of the principal's links again. Also raises the errors of :meth:`find`.

        :raises callfs.errors.LinkNotFound: the user has no link with this ID. Administrators are no exception.
        :raises callfs.errors.PermissionDenied: the principal's key could not create the link.
        :raises callfs.errors.Conflict: the link has no salt, or its secret was removed.
        """
        link = await self._context.metadata.get_link(_token_hash_of(link_id))
        if link is None or link.created_by != principal.user:
            raise LinkNotFound(_NO_SUCH_ID)
        return await links.recall(self._context, self._tokens, principal, link)

    async def path_for_log(self, link_id: str) -> str | None:
        """Return the path of a link's target, if both exist. No permissions are checked."""
        metadata = self._context.metadata
        link = await metadata.get_link(_token_hash_of(link_id))
        inode = None if link is None else await metadata.get_by_id(link.inode_id)
        return None if inode is None else await self._last_path(inode)

    async def _last_path(self, inode: Inode) -> str | None:
        """Return the path of an inode, or its former path if it is in the history."""
        if not paths.is_hidden(inode.path):
            return inode.path
        chain = await self._context.metadata.get_chain(inode.path)
        return original_path(chain) if chain[-1].id == inode.id else None


def _position(link: Link) -> tuple[int, bytes]:
    return link.expires_at, link.token_hash


def _key_covers(principal: Principal, link: Link, path: str | None) -> bool:
    """Return whether the principal's key may list and revoke one of its user's links, whose target is ``path``."""
    if principal.key_id is not None and principal.key_id == link.terms.key_id:
        return True
    return principal.level >= Level.WRITE and paths.is_within(path or paths.ROOT, principal.scope)


def _token_hash_of(link_id: str) -> bytes:
    try:
        return bytes.fromhex(link_id)
    except ValueError:
        raise LinkNotFound(_NO_SUCH_ID) from None


def link_id(link: Link) -> str:
    """Return the ID by which a link's creator refers to it. The ID does not grant access."""
    return link.token_hash.hex()
