"""
Predicts how an operation changes who can read, with the decisions that the operation itself uses.

A preview uses only what the caller can look up: the grants and links along paths that they can read, and the owner
and mode of the entries there. It covers the selected entries, but not the grants and links further inside them.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import cast

from msgspec import Struct
from msgspec.structs import replace

from callfs.errors import Conflict, FileNotFound, NotADirectory, PermissionDenied
from callfs.fs.access import access_to, checked
from callfs.fs.context import FileContext
from callfs.fs.links.creator import is_by_admin, is_foreign_private
from callfs.fs.links.shared import ListedLink, SharedLinks
from callfs.fs.prefetch import Prefetched
from callfs.fs.readers.comparison import may_read_only, owners_only_in, reads, subjects_only_in
from callfs.fs.types import MoveRequest
from callfs.grants import USER, without_later_grants
from callfs.metadata.commands import Move
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.directory_succession import with_settings_of
from callfs.metadata.decisions.namespace.moving_out import check_may_move_out
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.namespace.replacing import succession_of_move
from callfs.metadata.decisions.tree.lookup import PathLookup, resolve_path
from callfs.metadata.decisions.tree.publishing import after_move
from callfs.model import DIRECTORY_MODE, Inode, Level, Link, LinkKind, Principal
from callfs.permissions import Access
from callfs.sharing import Intent, closed, intent_of_copy, is_private

_REFUSALS = (Conflict, FileNotFound, NotADirectory, PermissionDenied)
_NO_INODE = "f" * 32
"""The ID of a parent that does not exist yet. It must be well-formed, because the store is asked for its links."""


class Reader(Struct, frozen=True, order=True, omit_defaults=True):
    """
    People who gain or lose a way to read an entry.

    :param subject: user:NAME, group:NAME, anyone, others (all unrestricted users) or link.
    :param path: the target of a link.
    :param created_by: the creator of a link.
    """

    subject: str
    path: str = ""
    created_by: str = ""


@dataclass
class Preview:
    """
    The effect of an operation on one entry. It is empty if the caller may not see it, or the operation is refused.

    :param loses: the readers of the entry, or of the one that it replaces, who cannot read the result.
    :param links_ended: the number of links to the replaced entry that do not pass to the result.
    """

    gains: set[Reader] = field(default_factory=set)
    loses: set[Reader] = field(default_factory=set)
    links_ended: int = 0
    is_private: bool = False
    needs_manage: bool = False


@dataclass(frozen=True)
class _State:
    """An entry with its ancestors, and the download links that show it."""

    chain: Sequence[Inode]
    links: Sequence[ListedLink]

    @property
    def own_links(self) -> list[ListedLink]:
        return [each for each in self.links if each.link.inode_id == self.chain[-1].id]


class Previews:
    """The previews of moves, copies and changes of privacy. They leave errors to the operation itself."""

    def __init__(self, context: FileContext, links: SharedLinks) -> None:
        self._context = context
        self._links = links

    async def of_move(self, principal: Principal, request: MoveRequest) -> Preview:
        """Preview a move that is not an editor's save."""
        with suppress(*_REFUSALS):
            return await self._of_move(principal, request)
        return Preview()

    async def of_copy(self, principal: Principal, source: str, path: str, overwrite: bool, share: bool) -> Preview:
        """Preview a copy with the intent ``source``. With ``share``, the ancestors of the source do not count."""
        with suppress(*_REFUSALS):
            return await self._of_copy(principal, source, path, overwrite, share)
        return Preview()

    async def of_making_private(self, principal: Principal, path: str) -> Preview:
        """Preview making an entry private."""
        with suppress(*_REFUSALS):
            before = await self._readable(principal, path)
            *ancestors, inode = before.chain
            after = await self._future(principal, (*ancestors, replace(inode, mode=closed(inode.mode))), before)
            return Preview(loses=await self._only_in(principal, before, after), is_private=True)
        return Preview()

    async def excludes_readers(self, principal: Principal, chain: Sequence[Inode]) -> bool:
        """Return whether a private entry keeps out any reader of its parent. Each link to the parent counts."""
        if not reads(principal, chain):
            return True
        parent = await self._current(principal, chain[:-1])
        return bool(await self._only_in(principal, parent, _State(chain, ())))

    async def _of_move(self, principal: Principal, request: MoveRequest) -> Preview:
        context, path = self._context, request.destination
        access = await access_to(context.metadata, principal, request.source)
        if not (
            access.inode.path == request.source and access.may_delete() and reads(principal, access.chain[:-1])
        ):
            checked(access, request.source, Level.READ)
        if request.replace_directory and (target := await access_to(context.metadata, principal, path)).level_at(
            path
        ):
            return await self._of_replacement(principal, access.chain, target.chain)
        lookup = await self._destination(principal, path, request.overwrite)
        command = Move(
            at=context.now(),
            principal=principal,
            source=request.source,
            destination=path,
            parent_ids=(),
            garbage_not_before_at=0,
            attributes=request.attributes,
            readers=request.readers or Intent.KEEP,
        )
        readers = succession_of_move(
            command, access.inode, lookup, cast(Facts, Prefetched(context.metadata))
        ).readers
        before = await self._current(principal, access.chain)
        chain = _placed(principal, after_move(before.chain[-1], path, lookup.ancestors), path, readers, lookup)
        after = await self._future(principal, chain, before)
        preview = await self._arrival(principal, before, after, lookup, readers)
        preview.loses |= await self._only_in(principal, before, after)
        preview.needs_manage = await self._needs_manage(access, lookup)
        return preview

    async def _of_replacement(
        self, principal: Principal, source: Sequence[Inode], chain: Sequence[Inode]
    ) -> Preview:
        """Return the effects of a directory that takes the place and the settings of the last one of a chain."""
        before, replaced = await self._current(principal, source), await self._current(principal, chain)
        successor = replace(with_settings_of(source[-1], chain[-1]), id=chain[-1].id, path=chain[-1].path)
        after = await self._future(principal, (*chain[:-1], successor), replaced)
        loses = await self._only_in(principal, before, after) | await self._only_in(principal, replaced, after)
        gains = await self._only_in(principal, after, before)
        return Preview(gains=gains, loses=loses, is_private=is_private(successor.mode))

    async def _of_copy(self, principal: Principal, source: str, path: str, overwrite: bool, share: bool) -> Preview:
        before = await self._readable(principal, source)
        lookup = await self._destination(principal, path, overwrite)
        inode, predecessor = before.chain[-1], None
        if lookup.inode is not None:
            predecessor = Predecessor(lookup.inode.mode, lookup.inode.owner, Relation.OVERWRITE)
        intent = intent_of_copy((inode,) if share else before.chain, path)
        own = Readers(inode.mode, principal.user)
        readers = decide_readers(principal, lookup.ancestors, path, intent, own, predecessor)
        chain = _placed(
            principal, replace(inode, id=self._context.new_inode_id(), headers=None), path, readers, lookup
        )
        return await self._arrival(principal, before, await self._future(principal, chain), lookup, readers)

    async def _arrival(
        self, principal: Principal, before: _State, after: _State, lookup: PathLookup, readers: Readers
    ) -> Preview:
        """Return the effects at the destination, including those on the entry that is replaced."""
        preview = Preview(is_private=is_private(readers.mode))
        if lookup.inode is not None:
            replaced = await self._current(principal, lookup.chain)
            if readers.gets_links:
                after = _State(after.chain, [*after.links, *_surviving(principal, replaced, after.chain)])
            else:
                ended = replaced.own_links
                preview.links_ended = len(ended)
                replaced = _State(replaced.chain, [each for each in replaced.links if each not in ended])
            preview.loses = await self._only_in(principal, replaced, after)
        preview.gains = await self._only_in(principal, after, before)
        return preview

    async def _destination(self, principal: Principal, path: str, overwrite: bool) -> PathLookup:
        facts = Prefetched(self._context.metadata)
        lookup = await facts.run(lambda: resolve_path(cast(Facts, facts), path, principal))
        if not (lookup.nearest_ancestor.is_directory and reads(principal, lookup.ancestors)):
            raise PermissionDenied(f"{path} is not in a readable directory")
        if lookup.inode is not None and not overwrite:
            raise Conflict(f"{path} already exists")
        return lookup

    async def _needs_manage(self, source: Access, lookup: PathLookup) -> bool:
        inode, foreign = source.inode, 0
        if inode.is_directory and inode.owner == source.principal.user:
            foreign = len(await self._context.metadata.with_foreign_entries([inode.id]))
        try:
            check_may_move_out(source, lookup.ancestors, foreign, self._context.now())
        except PermissionDenied:
            return True
        return False

    async def _readable(self, principal: Principal, path: str) -> _State:
        access = await access_to(self._context.metadata, principal, path)
        checked(access, path, Level.READ)
        return await self._current(principal, access.chain)

    async def _current(self, principal: Principal, chain: Sequence[Inode]) -> _State:
        """Return the state of an existing entry. An unreadable one comes without its grants and links."""
        if not reads(principal, chain):
            return _State((*chain[:-1], replace(chain[-1], headers=None)), ())
        return _State(chain, await self._links_showing(chain))

    async def _future(self, principal: Principal, chain: Sequence[Inode], before: _State | None = None) -> _State:
        """Return the state of an entry that does not exist yet, or that is in the state ``before`` now."""
        links: list[ListedLink] = []
        if reads(principal, chain):
            links += [each for each in await self._links_showing(chain) if each.link.inode_id != chain[-1].id]
        if before is not None:
            links += _surviving(principal, before, chain)
        return _State(chain, links)

    async def _links_showing(self, chain: Sequence[Inode]) -> list[ListedLink]:
        return [each async for each in self._links.reaching(chain) if each.link.terms.kind is not LinkKind.UPLOAD]

    async def _only_in(self, principal: Principal, first: _State, second: _State) -> set[Reader]:
        """Return the readers of the first state that the second lacks, apart from the principal."""
        subjects = subjects_only_in(first.chain, second.chain)
        for name in owners_only_in(first.chain, second.chain):
            owner = await self._context.users.resolve(name)
            if owner is not None and not owner.is_admin:
                subjects.add(USER + name)
        kept = {each.link.token_hash for each in second.links}
        links = [each for each in first.links if each.link.token_hash not in kept]
        return {
            *(Reader(subject) for subject in subjects - {USER + principal.user}),
            *(Reader("link", each.path or "", each.link.created_by) for each in links),
        }


def _placed(principal: Principal, inode: Inode, path: str, readers: Readers, lookup: PathLookup) -> Sequence[Inode]:
    """Return the chain that an entry would have at a path, with the parents that would be created."""
    parents = [
        replace(
            lookup.nearest_ancestor,
            id=_NO_INODE,
            path=each,
            mode=DIRECTORY_MODE,
            owner=principal.user,
            headers=None,
        )
        for each in lookup.missing
    ]
    return (*lookup.ancestors, *parents, replace(inode, path=path, mode=readers.mode, owner=readers.owner))


def _surviving(principal: Principal, before: _State, after: Sequence[Inode]) -> list[ListedLink]:
    """Return the links to an entry itself that are certain to work when it has another chain."""

    def survives(link: Link) -> bool:
        if is_by_admin(link):
            known = {each.id for each in before.chain if is_private(each.mode)}
            return all(each.id in known for each in after if is_foreign_private(Principal(link.created_by), each))
        if link.created_by == principal.user:
            return reads(principal, without_later_grants(principal, after, link.as_of, keeps_manage=False))
        if is_foreign_private(Principal(link.created_by), after[-1]) and not is_private(before.chain[-1].mode):
            return False
        return not may_read_only(link.created_by, before.chain, after)

    return [each for each in before.own_links if survives(each.link)]
