"""
The *ways in* that an entry carries itself: its grants and links, a bucket's policy, and an object's ACL.

They stay with a deleted entry. Grants of ``write`` still reach it in the trash, and a restore reopens the others.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from callfs import paths
from callfs.errors import FileNotFound, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.grants import reported_principal
from callfs.fs.history.stranded_owners import stranded_owners
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.links.shared import SharedLinks
from callfs.fs.subtree_ids import FEW_LOOKUPS, ids_within, whole_history
from callfs.grants import ANYONE, USER, check_subject, settings_of, subjects_of
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.decisions.namespace.retained_access import RevokeRetained
from callfs.metadata.interfaces import ANY_CREATOR, IMetadataStore
from callfs.metadata.records import SEPARATOR
from callfs.model import Inode, Level, Link, LinkKind, Principal
from callfs.permissions import check_scope
from callfs.publishing import publication_of
from callfs.runtime.in_flight import map_in_order

WayKind = Literal["grant", "link", "policy", "acl", "private", "owner"]


@dataclass(frozen=True)
class WayIn:
    """
    A way in to the entry at a path.

    :param kind: ``private`` stands for all those of a private entry that the caller may not read. ``owner`` is
        that of stranded files, and cannot be revoked.
    :param subject: the grantee, or the creator of a link.
    :param token_hash: tells links apart.
    :param owner: the owner of the stranded files, or ``None`` if there was too much history to examine.
    """

    kind: WayKind
    path: str
    subject: str | None = None
    level: Level = Level.NONE
    token_hash: bytes = b""
    owner: str | None = None

    @classmethod
    def of_link(cls, link: Link, path: str) -> WayIn:
        """Return the way in that a link to a path gives."""
        level = Level.APPEND if link.terms.kind is LinkKind.UPLOAD else Level.READ
        return cls("link", path, USER + link.created_by, level, link.token_hash)

    @property
    def description(self) -> str:
        """A noun phrase for people."""
        match self.kind:
            case "grant":
                return f"the {self.level.label} grant of {self.subject} on {self.path}"
            case "link":
                purpose = "upload" if self.level is Level.APPEND else "download"
                return f"the {purpose} link of {self.subject} to {self.path}"
            case "policy":
                return f"the public policy or ACL of the bucket {self.path}"
            case "acl":
                return f"the ACL public-read of {self.path}"
            case "private":
                return f"a grant or link within the private entry {self.path}"
            case "owner" if self.owner is None:
                return (
                    f"the right of members to copy their own deleted files from private directories in {self.path}"
                )
            case "owner":
                return f"the right of {USER}{self.owner} to copy their own deleted files from {self.path}"


class LinkIndex:
    """
    Unexpired links, for one request. Reading those of all users takes one query per thousand.

    :ivar by_target: the links by the ID of their target.
    :ivar by_origin: the links that have passed to another file, by the ID of their first target.
    """

    def __init__(self, links: Iterable[Link]) -> None:
        self.by_hash: dict[bytes, Link] = {}
        self.by_target: dict[str, list[Link]] = {}
        self.by_origin: dict[str, list[Link]] = {}
        for link in links:
            self.by_hash[link.token_hash] = link
            self.by_target.setdefault(link.inode_id, []).append(link)
            if link.terms.issued_for is not None:
                self.by_origin.setdefault(link.terms.issued_for, []).append(link)


def is_published(bucket: Inode) -> bool:
    """Return whether a bucket has a public policy or ACL."""
    publication = publication_of(bucket)
    return publication.policy is not None or publication.is_listed


def ways_of(inode: Inode, links: LinkIndex) -> Iterator[WayIn]:
    """Yield the grants, links and publication of an inode itself."""
    for subject, level in settings_of(inode).grants.items():
        yield WayIn("grant", inode.path, subject, level)
    for link in links.by_target.get(inode.id, ()):
        yield WayIn.of_link(link, inode.path)
    if is_published(inode):
        yield WayIn("policy", inode.path, ANYONE, Level.READ)


async def holders(
    metadata: IMetadataStore, links: LinkIndex, subjects: Sequence[str] = (), only_deleted: bool = False
) -> list[Inode]:
    """
    Return the inodes that have a link or a grant, optionally for given subjects.

    :param only_deleted: allows omitting the live ones, which otherwise take one query each.
    """
    ids = set(links.by_target)
    for prefix in [subject + SEPARATOR for subject in subjects] or [""]:
        async for record in SHARED.read_all(metadata, prefix):
            ids.add(record.name.rpartition(SEPARATOR)[2])
    if only_deleted and len(ids) > FEW_LOOKUPS:
        deleted = await ids_within(metadata, await whole_history(metadata), len(ids))
        if deleted is not None:
            ids &= deleted
    return [inode for inode in await map_in_order(sorted(ids), metadata.get_by_id) if inode is not None]


class TrashAccess:
    """Lists and revokes the ways in to deleted entries."""

    def __init__(self, context: FileContext, links: SharedLinks) -> None:
        self._context = context
        self._links = links

    async def ways_in(self, caller: Principal, path: str, user: str | None = None) -> list[WayIn]:
        """
        Return the ways in to the deleted entries at and below a path that the caller may read, ordered by path.

        :param user: list only the grants that apply to this user, and the links that they created.
        """
        context = self._context
        if user not in (None, caller.user) and not caller.is_admin:
            raise PermissionDenied("only administrators may list what is shared with another user")
        subjects = [] if user is None else subjects_of(await reported_principal(context, caller, user))
        reader = ItemReader(context.metadata, caller, context.now())
        # The index of paths would be faster, but can lack the items of a directory that forgot a former path.
        links = LinkIndex([link async for link in self._links.unexpired(ANY_CREATOR if user is None else user)])
        inodes = await holders(context.metadata, links, subjects, only_deleted=True)
        items = [await reader.at_hidden_path(inode.path) for inode in inodes if paths.is_hidden(inode.path)]
        # No index has the policies of buckets.
        items += [item async for _, item in reader.scan(paths.ROOT + path.split("/")[1], recursive=False)]
        found: dict[WayIn, None] = {}
        for item in items:
            if item is not None and item.is_readable and await self._concerns(reader, item, path):
                found |= dict.fromkeys(ways_of(item.inode, links))
        ways = [way for way in found if user is None or way.subject in subjects]
        for directory, owner in await stranded_owners(context, caller, path, user):
            ways.append(WayIn("owner", directory, level=Level.READ, owner=owner))
        return sorted(ways, key=lambda way: way.path)

    async def _concerns(self, reader: ItemReader, item: FoundItem, path: str) -> bool:
        """Return whether an item is at or below a path, or is an ancestor of a deleted entry there."""
        if paths.is_within(item.path, path):
            return True
        if not paths.is_within(path, item.path):
            return False
        versions = [each async for _, each in reader.scan(path, recursive=False) if each is not None]
        return any(ancestor.id == item.inode.id for each in versions for ancestor in each.place.chain)

    async def revoke(self, principal: Principal, path: str, subject: str) -> None:
        """
        Revoke a grant of every deleted directory at a path. Raises the errors of :class:`RevokeRetained`.

        :raises callfs.errors.FileNotFound: none that the principal may read has such a grant.
        """
        context = self._context
        check_subject(subject)
        check_scope(principal, path)
        found, no_links = [], LinkIndex(())
        async for _, item in ItemReader(context.metadata, principal, context.now()).scan(path, recursive=False):
            if item and item.is_readable and any(way.subject == subject for way in ways_of(item.inode, no_links)):
                found.append(item.hidden_path)
        if not found:
            raise FileNotFound(f"the trash has no directory {path} with a grant for {subject}")
        for each in found:
            command = RevokeRetained(at=context.now(), principal=principal, path=each, subject=subject)
            await context.metadata.apply(command)
