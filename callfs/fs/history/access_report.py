"""
Reports the ways in that a restore or a rollback reopens, and those that it does not bring back.

Before an entry returns, :meth:`AccessReport.collect` finds the ways that led to it. Afterward,
:meth:`AccessReport.verify` tries each one on the live tree, however the entry has returned.
A dry run tries them on the inodes that it expects.
"""

import dataclasses
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.fs.context import FileContext
from callfs.fs.history.ways_in import LinkIndex, WayIn, holders, is_published, ways_of
from callfs.fs.history_items import FoundItem
from callfs.fs.links.browsing import shows
from callfs.fs.links.creator import creator_of, is_lasting, is_shut_out
from callfs.grants import ANYONE, GROUP, USER, without_grant
from callfs.metadata.buckets.publishing import has_public_acl, is_public, seal_of
from callfs.metadata.decisions.namespace.grants import blocking_flag
from callfs.metadata.history.items import Kind, retained_of
from callfs.metadata.history.lineage import document_id, stay_of, was_in_place
from callfs.metadata.history.periods import NEVER
from callfs.metadata.system_attributes import PUBLIC, RETAINED, with_attribute
from callfs.model import Inode, Level, Link, Principal
from callfs.permissions import Access
from callfs.publishing import publication_of
from callfs.sharing import is_private

_PAGE_SIZE = 1000


@dataclass(frozen=True)
class FormerWay:
    """
    A way that led to an entry before it left its path.

    :param chain: the inodes that led to the entry.
    :param relative: the entry's path within the returning one, or an empty string for that one itself.
    :param holder_id: the inode of ``chain`` that carried the way.
    :param is_deleted: whether the way returns from the history together with the entry.
    """

    way: WayIn
    chain: Sequence[Inode]
    relative: str
    holder_id: str
    is_deleted: bool


class AccessReport:
    """
    The changes of access in one request.

    :param time: the time of a rollback. A newer link is not expected to lead to the entries of that time.
    :ivar reopened: the ways in that work again, as an ordered set.
    :ivar lost: the ways in that do not lead to the recovered entries, likewise.
    """

    def __init__(self, context: FileContext, principal: Principal, links: LinkIndex, time: int = NEVER) -> None:
        self._context = context
        self._principal = principal
        self._links = links
        self._time = time
        self._holders: list[Inode] | None = None
        self.reopened: dict[WayIn, None] = {}
        self.lost: dict[WayIn, None] = {}

    async def collect(
        self, entry: FoundItem, *, is_in_place: bool = True, recursive: bool = True
    ) -> list[FormerWay]:
        """
        Return the ways that led to an item, or to the entry of a move's trace.

        :param is_in_place: false for another destination. As in a move, the entry then leaves its ancestors behind.
        :param recursive: whether to include the ways to the entries of a directory.
        """
        metadata, chain = self._context.metadata, entry.place.chain
        is_version = entry.retained.kind is Kind.OVERWRITTEN
        if is_version and not is_in_place:
            return []
        if entry.place.file is not None and is_private((file := entry.place.file[-1]).mode):
            # Making the file private has closed its versions too, which is no loss of the recovery.
            chain = (*chain[:-1], replace(chain[-1], mode=file.mode, owner=file.owner))
        current = await metadata.get_by_id(entry.inode.id)
        is_deleted = current is not None and paths.is_hidden(current.path)
        found = self._own_ways(entry, chain, "", is_deleted)
        if current is not None:  # a trace still has the grants that were revoked after the move
            kept = set(ways_of(replace(current, path=chain[-1].path), self._links))
            found = [each for each in found if each.way.kind == "acl" or each.way in kept]
        if is_in_place:
            for ancestor in chain[:-1]:
                found += (FormerWay(way, chain, "", ancestor.id, False) for way in ways_of(ancestor, self._links))
            is_moved = current is None or current.path != entry.hidden_path
            if not entry.inode.is_directory and (is_version or is_moved):
                for link in await self._links_of_document(entry):
                    found.append(FormerWay(WayIn.of_link(link, entry.path), chain, "", chain[-1].id, False))
        if recursive and current is not None and current.is_directory and current.path.startswith(paths.ROOT):
            async for relative in self._holders_below(current, publication_of(chain[1]).acl_token is not None):
                below = (await metadata.get_chain(current.path + relative))[paths.depth(current.path) + 1 :]
                placed = _moved(below, current.path, chain[-1].path)
                found += self._own_ways(entry, (*chain, *placed), relative, is_deleted)
        return found

    def _own_ways(
        self, entry: FoundItem, chain: Sequence[Inode], relative: str, is_deleted: bool
    ) -> list[FormerWay]:
        inode = chain[-1]
        found = [FormerWay(way, chain, relative, inode.id, is_deleted) for way in ways_of(inode, self._links)]
        if PUBLIC in (inode.headers or ()):
            then = list(chain)
            if not relative and RETAINED in (inode.headers or ()):  # earlier content has an ID of its own
                then[-1] = replace(inode, id=entry.retained.file_id)
            is_trace = inode.blob is None
            if is_trace or not all(was_in_place(each, entry.retained.at) for each in chain[1:-1]):
                # The sealed attributes have changed since, so assume that the seal was valid.
                then[-1] = with_attribute(then[-1], PUBLIC, seal_of(then))
            if has_public_acl(then):
                found.append(
                    FormerWay(WayIn("acl", inode.path, ANYONE, Level.READ), then, relative, then[-1].id, False)
                )
        return found

    async def _links_of_document(self, entry: FoundItem) -> list[Link]:
        """Return the links of the files that have continued an earlier version or a moved file."""
        if not self._links.by_hash:
            return []
        file_id, document = entry.retained.file_id, document_id(entry.inode, entry.retained.file_id)
        ids = {file_id, *(each.id for each in (entry.place.file or ())[-1:])}
        found = [link for each in sorted(ids) for link in self._links.by_target.get(each, ())]
        passed = [link for each in sorted({file_id, document}) for link in self._links.by_origin.get(each, ())]
        if (occupant := await self._context.metadata.get(entry.path)) is not None:
            passed += [link for link in self._links.by_target.get(occupant.id, ()) if link.terms.issued_for]
        for link in passed:
            if link.created_at <= entry.retained.at and not await self._stayed_with_predecessor(link, entry):
                found.append(link)
        return [link for link in found if link.inode_id != entry.inode.id]

    async def _stayed_with_predecessor(self, link: Link, entry: FoundItem) -> bool:
        """Return whether a link left the name with an earlier file, so that it never led to the entry."""
        target = await self._context.metadata.get_by_id(link.inode_id)
        if target is None or target.id == entry.retained.file_id:
            return False
        # A link passes only to a file that arrives later. A deleted or moved entry may be older than its last name.
        arrived_at = stay_of(entry.inode).since if entry.retained.kind is Kind.OVERWRITTEN else 0
        if RETAINED not in (target.headers or ()):
            return paths.name(target.path) != paths.name(entry.path) and stay_of(target).since < arrived_at
        left_at = retained_of(target).at
        return left_at < entry.retained.at and (target.created_at < entry.inode.created_at or left_at <= arrived_at)

    async def _holders_below(self, directory: Inode, may_have_acls: bool) -> AsyncIterator[str]:
        """Yield the relative paths of the descendants that may carry a way in."""
        metadata = self._context.metadata
        page = await metadata.walk_below(directory.id, "", _PAGE_SIZE)
        if len(page) == _PAGE_SIZE and not may_have_acls:
            # Grants and links have indexes, so a restore stays quick for a tree of any size.
            if self._holders is None:
                self._holders = await holders(metadata, self._links)
            for inode in self._holders:
                if inode.path.startswith(paths.subtree_start(directory.path)):
                    yield inode.path.removeprefix(directory.path)
            return
        while page:
            for inode in page:
                if PUBLIC in (inode.headers or ()) or any(ways_of(inode, self._links)):
                    yield inode.path.removeprefix(paths.ELLIPSIS)
            page = await metadata.walk_below(directory.id, page[-1].path, _PAGE_SIZE)

    async def verify(self, ways: Sequence[FormerWay], path: str) -> None:
        """Record what has become of the ways to an entry that has returned to a path."""
        if any(former.relative or former.holder_id == former.chain[-1].id for former in ways):
            self._holders = None  # some of them have moved
        metadata, chains = self._context.metadata, dict[str, Sequence[Inode]]()
        for former in ways:
            if former.relative not in chains:
                chains[former.relative] = await metadata.get_chain(path + former.relative)
            target_id = former.holder_id
            if former.way.kind == "link" and target_id == former.chain[-1].id:
                if (link := await metadata.get_link(former.way.token_hash)) is None:
                    continue
                target_id = link.inode_id
            await self._judge(former, chains[former.relative], target_id)

    async def predict(
        self, ways: Sequence[FormerWay], planned: Sequence[Inode], succeeds: str | None = None
    ) -> None:
        """
        Like :meth:`verify`, for a dry run.

        :param planned: the inodes that would lead to the entry.
        :param succeeds: the ID of the file whose links would pass to the entry.
        """
        is_blocked = blocking_flag(planned[:-1])
        for former in ways:
            top = len(former.chain) - former.relative.count("/") - 1
            tree = [planned[-1], *_moved(former.chain[top + 1 :], former.chain[top].path, planned[-1].path)]
            if is_blocked and former.is_deleted:
                tree = [without_grant(each, ANYONE) for each in tree]
            tree[-1] = with_attribute(tree[-1], PUBLIC, None)
            target_id = former.holder_id
            if former.way.kind == "link":
                target_id = self._links.by_hash[former.way.token_hash].inode_id
            await self._judge(former, (*planned[:-1], *tree), tree[0].id if target_id == succeeds else target_id)

    async def _judge(self, former: FormerWay, chain: Sequence[Inode], target_id: str) -> None:
        way, is_held = former.way, any(each.id == target_id for each in chain)
        if is_held and former.holder_id != former.chain[-1].id:
            return  # the entry is below the same ancestor again
        if await self._works(way, chain, target_id):
            if former.is_deleted and is_held:
                self.reopened[self._as_visible(dataclasses.replace(way, path=chain[-1].path), chain)] = None
            return
        is_newer = way.kind == "link" and self._links.by_hash[way.token_hash].created_at > self._time
        if not is_newer and await self._works(way, former.chain, former.holder_id):
            self.lost[self._as_visible(way, former.chain)] = None

    async def _works(self, way: WayIn, chain: Sequence[Inode], target_id: str) -> bool:
        """Return whether a way leads to the end of a chain. Except for links, equal access also counts."""
        if way.kind == "link":
            return await self._link_works(self._links.by_hash[way.token_hash], way.level, chain, target_id)
        if way.kind == "grant":
            grantee = await self._grantee(way.subject or ANYONE)
            return Access.along(grantee, chain).level_at(chain[-1].path) >= way.level
        if chain[-1].is_directory:
            return len(chain) > 1 and is_published(chain[1])
        return is_public(chain)

    async def _link_works(self, link: Link, level: Level, chain: Sequence[Inode], target_id: str) -> bool:
        ids, creator = [each.id for each in chain], await creator_of(self._context, link)
        if creator is None or target_id not in ids:
            return False
        to_target = chain[: ids.index(target_id) + 1]
        if is_lasting(link.terms, self._context.link_lifetime.end_of(link) - link.created_at):
            level = Level.WRITE
        if Access.along(creator, to_target).level_at(to_target[-1].path) < level:
            return False
        if is_shut_out(creator, link, to_target, level):
            return False
        return shows(link, creator, to_target[-1], chain, chain[-1].path)

    async def _grantee(self, subject: str) -> Principal:
        name = subject.partition(":")[2]
        if subject.startswith(USER):
            return await self._context.users.resolve(name) or Principal(name, is_restricted=True)
        # No user has the name "/". Unlike a visitor, this principal is not subject to RestrictPublicBuckets.
        return Principal("/", is_restricted=True, groups=(name,) if subject.startswith(GROUP) else ())

    def _as_visible(self, way: WayIn, chain: Sequence[Inode]) -> WayIn:
        access = Access.along(self._principal, chain)
        return way if access.level_at(chain[-1].path) else WayIn("private", access.inode.path)


def _moved(inodes: Sequence[Inode], source: str, destination: str) -> list[Inode]:
    return [replace(each, path=destination + each.path.removeprefix(source)) for each in inodes]
