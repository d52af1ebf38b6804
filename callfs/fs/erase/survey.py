"""Finds what erasing a path destroys, and refuses the operation unless all of that may be destroyed."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import groupby

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs import write_locks
from callfs.fs.context import FileContext
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.metadata.buckets.versioning import (
    VERSIONS,
    access_as_live,
    lock_in,
    version_id_of,
    versioning_of,
)
from callfs.metadata.decisions.tree.write_locks import locked_error
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.items import Kind, index_name, item_path
from callfs.metadata.history.lineage import ARRIVALS, known_paths
from callfs.metadata.history.policy import firm_keep
from callfs.metadata.history.traces import Trace
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import Stored, truncated
from callfs.model import DIRECTORY_MODE, ROOT_INODE, ROOT_USER, Inode, Level, Principal
from callfs.permissions import Access

_EVERYTHING = Principal(ROOT_USER, is_admin=True)
_BEFORE_ANY_EXPIRY = -1
"""The time at which the history is read, so that it includes the expired items that are not purged yet."""
_PAGE_SIZE = 1000


@dataclass
class Survey:
    """
    The entries at and below a path, as far as the commands that destroy them need to name them.

    It keeps only names, about 100 bytes for each version, because a tree can have very many.

    :param upload_user: the only user whose uploads the principal may delete, or ``None`` for all users.
    :param live: the inode at the path, if there is one.
    :param files: the number of live files.
    :param versions: the paths and IDs of the S3 versions and delete markers, each path's oldest first.
    :param directories: the live directories in a bucket with S3 versions, children first.
    :param items: the hidden paths of the history's items below the path, in an order in which they can be purged.
    :param own_items: those of the items at the path itself.
    :param has_hidden: whether there is further history that the principal cannot see.
    """

    upload_user: str | None
    live: Inode | None = None
    is_versioned: bool = False
    files: int = 0
    versions: list[tuple[str, str]] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    items: list[str] = field(default_factory=list)
    own_items: list[str] = field(default_factory=list)
    has_hidden: bool = False

    @property
    def is_empty(self) -> bool:
        """Whether the path has no entries, versions or items."""
        return self.live is None and not (self.versions or self.items or self.own_items)

    def release(self) -> None:
        """Free the memory of the names."""
        self.versions, self.directories, self.items, self.own_items = [], [], [], []


async def _check_may_erase(context: FileContext, principal: Principal, path: str) -> Access:
    """
    Check that a principal may delete a path permanently, or could if it were their own directory.

    :return: the access to that entry.
    """
    if path == paths.ROOT:
        raise BadRequest("the root can't be erased")
    access, foreign = Access.along(principal, await context.metadata.get_chain(path)), 0
    if access.inode.path == path:
        foreign = await _foreign_entries(context.metadata, access.inode)
    else:
        own = replace(ROOT_INODE, id="", path=path, mode=DIRECTORY_MODE, owner=principal.user)
        access = Access.along(principal, (*access.chain, own))
    if access.inode.path != path or not access.may_delete() or not access.may_destroy(foreign):
        raise access.refusal(Level.MANAGE, path, f"erasing {path} needs manage")
    return access


async def survey(context: FileContext, principal: Principal, path: str, earlier: Survey | None = None) -> Survey:
    """
    Find the entries at and below a path.

    :param earlier: the same operation's previous survey, which is released.
    :raises callfs.errors.Conflict: firm retention, an object lock or a legal hold protects one of them.
    :raises callfs.errors.PermissionDenied: the principal may not destroy one of them.
    :raises callfs.errors.ResourceLocked: a WebDAV client has locked one of them.
    """
    if earlier is not None:
        earlier.release()
    chain = await context.metadata.get_chain(path)
    if earlier is not None and chain[-1].path != path:  # the principal's grant may have ended with the directory
        found = Survey(upload_user=earlier.upload_user)
    else:
        access = await _check_may_erase(context, principal, path)
        found = Survey(upload_user=None if access.may_destroy(foreign_entries=1) else principal.user)
    found.is_versioned = versioning_of(chain) is not None
    if found.is_versioned:
        await _add_versions(context, principal, path, found)
    if chain[-1].path == path:
        if firm_keep(chain, context.earliest()):
            raise Conflict(f"{chain[1].path} has firm retention, so {path} can't be erased")
        for lock in await write_locks.locks_at(context, path, True):
            raise locked_error(lock, path, context.now())
        await _add_live(context, chain[-1], found)
    await _add_history(context, principal, path, found)
    async for _, entry in _traces(context.metadata, path):
        await _admit(context.metadata, principal, path, entry, found)
    # A refusal must not tell a stranger that a guessed name is in another user's trash.
    if found.has_hidden and (found.upload_user is None or not found.is_empty):
        raise _not_managed(path)
    return found


async def traces_within(metadata: IMetadataStore, principal: Principal, path: str) -> AsyncGenerator[Trace]:
    """Yield the traces that belong at or below a path, and that a principal can see."""
    async with aclosing(_traces(metadata, path)) as traces:
        async for trace, entry in traces:
            if access_to_item(principal, entry.place) is not None:
                yield trace


async def unused_arrivals(metadata: IMetadataStore, path: str) -> list[Stored[tuple[str, int]]]:
    """Return the arrivals in an erased directory, unless they may lead to the history of an entry that has left."""
    prefix = paths.subtree_start(path)
    if not (arrivals := [each async for each in ARRIVALS.read_all(metadata, prefix)]):
        return []
    reader = ItemReader(metadata, _EVERYTHING, _BEFORE_ANY_EXPIRY)
    async with aclosing(reader.indexed_below(path)) as tops:
        async for _, top in tops:
            if (item := await reader.locate(top)) is not None:
                former_paths = known_paths(item.place.file or item.place.slot, item.place.path)
                if any(each.startswith(prefix) for each in former_paths):
                    return []
    return arrivals


async def _traces(metadata: IMetadataStore, path: str) -> AsyncGenerator[tuple[Trace, FoundItem]]:
    async with aclosing(ItemReader(metadata, _EVERYTHING, _BEFORE_ANY_EXPIRY).traces(path, True)) as traces:
        async for _, each in traces:
            if each is not None and paths.is_within(each[1].place.path, path):
                yield each


async def _add_versions(context: FileContext, principal: Principal, path: str, found: Survey) -> None:
    """Add the noncurrent versions and the delete markers. Deleting the oldest first promotes none of them."""
    metadata, own, below = context.metadata, index_name(path), truncated(paths.subtree_start(path))
    for prefix in (below,) if own.startswith(below) else (own, below):  # a long path is truncated
        async for record in VERSIONS.read_all(metadata, prefix):
            if not paths.is_within((version := record.value).path, path):
                continue
            access = access_as_live(principal, await metadata.get_chain(version.path), version.as_inode())
            if access is None:
                found.has_hidden = True
                continue
            if not access.may_destroy(0):
                raise _not_managed(path)
            # The record lacks the locks that were set after the version became noncurrent.
            if version.file is not None and (file := await metadata.get(version.item_path)) is not None:
                _check_no_object_lock(file, path, context.earliest())
            is_same_path = found.versions and found.versions[-1][0] == version.path  # they then share the string
            found.versions.append((found.versions[-1][0] if is_same_path else version.path, version.id))
    found.versions.reverse()


async def _add_live(context: FileContext, top: Inode, found: Survey) -> None:
    found.live = top
    async for inode in _tree(context.metadata, top):
        if not inode.is_directory:
            found.files += 1
        if found.is_versioned and inode.is_directory:
            found.directories.append(inode.path)
        elif found.is_versioned:
            _check_no_object_lock(inode, top.path, context.earliest())
            found.versions.append((inode.path, version_id_of(inode)))
    found.directories.reverse()


async def _add_history(context: FileContext, principal: Principal, path: str, found: Survey) -> None:
    """Add the items that belong there now. The versions of a file that was moved away have followed it."""
    metadata, deleted = context.metadata, set[str]()
    async with aclosing(ItemReader(metadata, _EVERYTHING, _BEFORE_ANY_EXPIRY).scan(path, True)) as scan:
        async for _, item in scan:
            if item is None or not paths.is_within(item.place.path, path):
                continue
            if not await _admit(metadata, principal, path, item, found):
                continue
            if item.is_firm and item.retained.expires_at > context.earliest():
                raise Conflict(f"{path} has history under firm retention, so it can't be erased until that expires")
            (found.own_items if item.place.path == path else found.items).append(item.hidden_path)
            if item.retained.kind is not Kind.OVERWRITTEN:
                deleted.add(item.hidden_path)
    for hidden_paths in (found.items, found.own_items):
        hidden_paths.sort()
        hidden_paths[:] = (each for each, _ in groupby(hidden_paths))  # an item can be found under two paths
        # A version is found through its file, and a deleted entry through the directories that were deleted later.
        hidden_paths.sort(key=lambda each: paths.name(item_path(each)))
        hidden_paths.sort(key=deleted.__contains__)


async def _admit(metadata: IMetadataStore, principal: Principal, path: str, item: FoundItem, found: Survey) -> bool:
    """Return whether a principal can see an item, and refuse one that they can see but not purge."""
    if (access := access_to_item(principal, item.place)) is None:
        found.has_hidden = True
        return False
    if not access.may_destroy(await _foreign_entries(metadata, item.inode)):
        raise _not_managed(path)
    return True


def _not_managed(path: str) -> PermissionDenied:
    return PermissionDenied(f"{path} has history that you may not delete; ask an administrator to erase it")


def _check_no_object_lock(file: Inode, path: str, now: int) -> None:
    lock = lock_in(file.headers)
    if lock.legal_hold:
        raise Conflict(f"an object in {path} has a legal hold, so the path can't be erased until that is released")
    if lock.period is not None and lock.period.until > now:
        raise Conflict(f"an object in {path} is under object lock, so the path can't be erased until that ends")


async def _foreign_entries(metadata: IMetadataStore, inode: Inode) -> int:
    """Return 1 if an inode has a descendant with another owner, and otherwise 0."""
    return len(await metadata.with_foreign_entries([inode.id])) if inode.is_directory else 0


async def _tree(metadata: IMetadataStore, top: Inode) -> AsyncIterator[Inode]:
    """Yield an inode and its descendants at any depth, parents first."""
    yield top
    pending = [top] if top.is_directory else []
    while pending:
        directory, after = pending.pop(), ""
        while page := await metadata.walk_below(directory.id, after, _PAGE_SIZE):
            for each in page:
                yield (inode := replace(each, path=directory.path + each.path.removeprefix(paths.ELLIPSIS)))
                if each.is_directory and paths.is_too_long(each.path):
                    pending.append(inode)
            after = page[-1].path
