"""
Finds the files that were most recently added or changed, with a bounded amount of work.

The change feed is read from its end. It only suggests files: each is then looked up where it is now, and checked
like any read. The feed is trimmed, and other users can fill it. If it has too few files, the directory is therefore
also listed, provided that it is small.
"""

from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.account_rules import HOMES
from callfs.fs.context import FileContext
from callfs.fs.copies.unfinished import has_temporary_name
from callfs.fs.feed_entries import newest_changes
from callfs.fs.links.creator import without_admin
from callfs.fs.listing import open_directory, open_listing
from callfs.fs.types import Page
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal
from callfs.permissions import Access, may_read_entry

MAX_FILES = 200
MAX_CHANGES = 50_000
MAX_LOOKUPS = 2000
"""The number of files and directories from the feed that are looked up."""
MAX_LISTED = 5000

_BATCH_SIZE = 500


@dataclass(frozen=True)
class RecentFiles:
    """
    Readable files, the most recent first.

    :param page: the files. Unlike in a listing, they are not in path order.
    :param changed_at: when each file was added or changed, by inode ID.
    :param is_incomplete: whether a bound ended the search before it had found enough files.
    """

    page: Page
    changed_at: Mapping[str, int]
    is_incomplete: bool


async def recent_files(
    context: FileContext, principal: Principal, path: str, limit: int, other_homes: bool
) -> RecentFiles:
    """
    Return the most recent files below a directory. Raises the errors of :func:`callfs.fs.listing.list_page`.

    :param other_homes: whether to include the files in other users' homes that only an administrator can read.
    """
    directory, access = await open_directory(context.metadata, principal, path)
    found = await _FeedSearch(context.metadata, principal, path, other_homes).find(limit)
    files, changed_at = [file for file, _ in found], {file.id: at for file, at in found}
    listed = await _all_files(context, access, path, other_homes) if len(files) < limit else []
    others = sorted((each for each in listed or () if each.id not in changed_at), key=_changed_at, reverse=True)
    for file in others[: limit - len(files)]:
        files.append(file)
        changed_at[file.id] = _changed_at(file)
    return RecentFiles(Page(directory, files, None, {path: access}), changed_at, listed is None)


def _changed_at(file: Inode) -> int:
    """Estimate when a file was added or changed. Clients can set any mtime, and renames also change the ctime."""
    return max(file.created_at, min(file.mtime, file.ctime))


def _is_in_unfinished_copy(path: str) -> bool:
    return "/." in path and any(map(has_temporary_name, paths.ancestors(path)))


def _is_kept_in_other_home(principal: Principal, chain: Sequence[Inode]) -> bool:
    """Return whether an entry is in another user's home, and is not shared with the principal."""
    path = chain[-1].path
    if not paths.is_within(path, HOMES) or paths.is_within(path, paths.join(HOMES, principal.user)):
        return False
    return not Access.along(without_admin(principal), chain).level_at(path)


async def _all_files(context: FileContext, access: Access, path: str, other_homes: bool) -> list[Inode] | None:
    """Return the readable files below a directory, or ``None`` if it has too many entries."""
    principal = access.principal
    files: list[Inode] = []
    directories = {each.path: each for each in access.whole_chain}
    async for page in (await open_listing(context, principal, path, recursive=True, limit=MAX_LISTED)).pages():
        files += [each for each in page.entries if not each.is_directory and may_read_entry(principal, each)]
        directories |= {each.path: each for each in page.entries if each.is_directory}

    def chain_to(file: Inode) -> Sequence[Inode]:
        return [*(directories[each] for each in paths.ancestors(file.path) if each in directories), file]

    if not other_homes and (principal.is_admin or principal.is_limited_admin):
        files = [each for each in files if not _is_kept_in_other_home(principal, chain_to(each))]
    return [each for each in files if not _is_in_unfinished_copy(each.path)] if page.after is None else None


def _adds_content(change: Change) -> bool:
    is_restore = change.kind is ChangeKind.MOVE and change.before and paths.is_hidden(change.before.path)
    return bool(is_restore) or change.kind in (ChangeKind.CREATE, ChangeKind.WRITE)


class _FeedSearch:
    """One pass over the end of the feed. Other users' private files cost one lookup per directory, not per file."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, path: str, other_homes: bool) -> None:
        self._metadata = metadata
        self._principal = principal
        self._path = path
        self._other_homes = other_homes
        self._chains: dict[str, Sequence[Inode]] = {}
        self._lookups = 0

    async def find(self, limit: int) -> list[tuple[Inode, int]]:
        """Return the files with the times of their changes."""
        found: list[tuple[Inode, int]] = []
        # The directory of each file after its newest change, or None if the file is deleted or has been handled.
        parent_ids: dict[str, str | None] = {}
        async with aclosing(newest_changes(self._metadata, _BATCH_SIZE, MAX_CHANGES)) as changes:
            async for change in changes:
                if change.is_directory:
                    continue
                after = None if change.after is None or paths.is_hidden(change.after.path) else change.after
                parent_id = parent_ids.setdefault(change.inode_id, None if after is None else after.parent_id)
                if parent_id is None or not _adds_content(change):
                    continue
                parent_ids[change.inode_id] = None
                if await self._chain(parent_id) and (file := await self._file(change.inode_id)) is not None:
                    found.append((file, change.at))
                if len(found) == limit or self._lookups >= MAX_LOOKUPS:
                    break
        return found

    async def _lookup(self, inode_id: str) -> Inode | None:
        self._lookups += 1
        inode = await self._metadata.get_by_id(inode_id)
        is_in_tree = inode is not None and paths.is_addressable(inode.path) and not paths.is_hidden(inode.path)
        return inode if is_in_tree else None

    async def _chain(self, directory_id: str) -> Sequence[Inode]:
        """Return the chain to a directory, or an empty one if it cannot have any file of interest."""
        if directory_id not in self._chains:
            self._chains[directory_id] = ()
            directory = await self._lookup(directory_id)
            if directory is not None and paths.is_within(directory.path, self._path):
                chain = await self._metadata.get_chain(directory.path)
                # A key can be limited to one file, so its path applies only to the files.
                user = replace(self._principal, scope=paths.ROOT)
                if chain[-1].id == directory_id and self._may_read(user, chain):
                    self._chains[directory_id] = chain
        return self._chains[directory_id]

    async def _file(self, inode_id: str) -> Inode | None:
        file = await self._lookup(inode_id)
        if file is None or _is_in_unfinished_copy(file.path):
            return None
        chain = await self._chain(file.parent_id)
        is_in_place = chain and chain[-1].path == paths.parent(file.path)
        return file if is_in_place and self._may_read(self._principal, (*chain, file)) else None

    def _may_read(self, principal: Principal, chain: Sequence[Inode]) -> bool:
        if not self._other_homes and _is_kept_in_other_home(principal, chain):
            return False
        return bool(Access.along(principal, chain).level_at(chain[-1].path))
