"""
Restores an item on request. That is usually one command, but three cases take several:

- A directory is merged with the stand-in that an earlier restore has created at its path.
- A directory returns to a bucket with S3 versions file by file, so that each file becomes a version.
- An item that the principal may not destroy is copied to a destination where they could destroy it. So is a
  replaced directory that would lose the grants of its successor.
"""

from collections.abc import Sequence
from functools import partial
from math import inf

from callfs import paths
from callfs.errors import CallFSError, Conflict, FileAlreadyExists
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history.copying import RetainedEntry, copy_item, entries_of, restorable
from callfs.fs.history.recreating import check_recreatable, recreate
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.read import stat
from callfs.fs.types import MoveRequest
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.commands import Restored
from callfs.metadata.decisions.namespace.restore import (
    NEEDS_COPY,
    NEEDS_SINGLE_FILES,
    check_private_ancestors,
    lost_private_ancestor,
)
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.system_attributes import ARRIVED, EDITS, IMPLICIT, LINEAGE
from callfs.model import DIRECTORY_MODE, NO_PRECONDITIONS, Inode, Level, Principal
from callfs.permissions import Access
from callfs.runtime import requesters
from callfs.runtime.in_flight import in_order, map_in_order

_PAGE_SIZE = 500
_BOOKKEEPING = {IMPLICIT, LINEAGE, ARRIVED, EDITS}


class Restoring:
    """The restores of one request. All methods raise the errors of :class:`callfs.metadata.commands.Restore`."""

    def __init__(self, context: FileContext, principal: Principal, reader: ItemReader) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader

    async def restore(self, item: FoundItem, destination: str | None, overwrite: bool) -> Restored:
        """Restore an item to a destination, or else to the path under which it was found."""
        if destination is None:
            live = await self._context.metadata.get_chain(item.path)
            follows = item.path != item.place.path
            if follows and not self._may_return(item, live):
                item = item.at(item.place.path)
                live = await self._context.metadata.get_chain(item.path)
            if item.inode.is_directory and live[-1].path == item.path and _is_stand_in(live[-1]):
                check_private_ancestors(item.path, item.place, live)
                if versioning_of(live) is None:
                    return await self._context.background.run(self._merge(item, live[-1]))
                return await self._restore_files(item, overwrite)
        try:
            return await self._apply(item, destination, overwrite)
        except Conflict as conflict:
            if NEEDS_COPY in conflict.details:
                source = RetainedEntry(self._context, self._reader, item)
                return await copy_item(source, self._principal, destination or item.path, overwrite)
            if NEEDS_SINGLE_FILES not in conflict.details:
                raise
        return await self._restore_files(item, overwrite)

    def _may_return(self, item: FoundItem, live: Sequence[Inode]) -> bool:
        """Return whether an item can go to a former path. If its share has been renamed, it cannot."""
        access = Access.along(self._principal, live)
        is_allowed = access.level_at(item.path) or access.may_create(item.path)
        return bool(is_allowed) and lost_private_ancestor(item.place.chain[:-1], live) is None

    async def _apply(self, item: FoundItem, destination: str | None, overwrite: bool) -> Restored:
        return await namespace.restore(self._context, self._principal, item, destination, overwrite)

    async def _merge(self, item: FoundItem, stand_in: Inode) -> Restored:
        """
        Restore a directory in the place of its stand-in, whose entries move into it.

        The directory keeps its identity and settings, and the time depends only on the entries of the stand-in.
        """
        moves, emptied = list[str](), list[str]()
        await self._plan_merge(item, stand_in, moves, emptied)
        temporary = paths.join(paths.parent(item.path), f"restoring-{item.version}")
        restored = await self._apply(item, temporary, overwrite=False)
        requesters.detach()  # the directory must not keep its temporary name because its client has left
        try:
            await map_in_order(moves, lambda path: self._move(path, temporary + path[len(item.path) :]))
            for path in emptied:
                await namespace.remove(
                    self._context, self._principal, path, False, True, NO_PRECONDITIONS, is_scratch=True
                )
            return Restored(await self._move(temporary, item.path), restored.is_partial)
        except CallFSError as error:
            raise Conflict(
                f"{item.path} was restored as {temporary}, but could not be merged: {error.message}"
            ) from error

    async def _plan_merge(self, item: FoundItem, directory: Inode, moves: list[str], emptied: list[str]) -> None:
        """Collect the entries to move out of a stand-in, and the stand-ins to remove, deepest first."""
        metadata, after = self._context.metadata, ""
        access = Access.along(self._principal, await metadata.get_chain(directory.path))
        while page := await metadata.list_children(directory.id, after, _PAGE_SIZE):
            for entry in page:
                retained = await metadata.get(item.hidden_path + entry.path[len(item.path) :])
                if retained is None and access.child(entry).may_delete():
                    moves.append(entry.path)
                elif retained is not None and retained.is_directory and _is_stand_in(entry):
                    await self._plan_merge(item, entry, moves, emptied)
                else:
                    raise _in_the_way(entry.path if access.level >= Level.READ else item.path)
            after = paths.name(page[-1].path)
        if not access.level_at(directory.path) or not access.may_delete():
            raise _in_the_way(item.path)
        emptied.append(directory.path)

    async def _move(self, source: str, destination: str) -> Inode:
        request = MoveRequest(source=source, destination=destination)
        return (await namespace.move(self._context, self._principal, request)).inode

    async def _restore_files(self, item: FoundItem, overwrite: bool) -> Restored:
        entries = entries_of(self._context, self._reader, item)
        async for _ in in_order(entries, lambda entry: self._check_fits(entry, overwrite)):
            pass
        await self._restore_children(item, overwrite)
        return Restored(await stat(self._context, self._principal, item.path), item.retained.is_partial)

    async def _check_fits(self, entry: FoundItem, overwrite: bool) -> None:
        """Refuse an entry at which the restore of its tree would stop halfway."""
        access = Access.along(self._principal, await self._context.metadata.get_chain(entry.path))
        if access.inode.path != entry.path:
            fits = access.may_create(entry.path)
        elif entry.inode.is_directory:
            fits = access.inode.is_directory
        else:
            fits = overwrite and not access.inode.is_directory and access.may_delete()
        if not fits:
            raise _in_the_way(access.inode.path)
        if entry.inode.is_directory:
            await check_recreatable(self._context.metadata, self._principal, entry)

    async def _restore_children(self, directory: FoundItem, overwrite: bool) -> None:
        """Restore each entry of a directory, as a whole if that is possible."""
        await recreate(self._context, self._principal, directory)
        after, restore = "", partial(self._restore_child, directory, overwrite)
        while page := await self._context.metadata.list_children(directory.inode.id, after, _PAGE_SIZE):
            # A directory runs alone, because it has its own entries in flight.
            async for _ in in_order(page, restore, share=lambda inode: inf if inode.is_directory else 0):
                pass
            after = paths.name(page[-1].path)

    async def _restore_child(self, directory: FoundItem, overwrite: bool, inode: Inode) -> None:
        entry = restorable(await self._reader.at_hidden_path(inode.path), directory.path)
        entry = entry.at(paths.join(directory.path, paths.name(inode.path)))
        try:
            await self._apply(entry, None, overwrite and not inode.is_directory)
        except Conflict as conflict:
            is_blocked = NEEDS_SINGLE_FILES in conflict.details or isinstance(conflict, FileAlreadyExists)
            if not (inode.is_directory and is_blocked):
                raise
            await self._restore_children(entry, overwrite)


def _is_stand_in(directory: Inode) -> bool:
    """Return whether a directory was created as the parent of a restored entry, and has no settings to lose."""
    is_plain = directory.mode == DIRECTORY_MODE and (directory.headers or {}).keys() <= _BOOKKEEPING
    return is_plain and lineage_of(directory).is_stand_in


def _in_the_way(path: str) -> FileAlreadyExists:
    return FileAlreadyExists(f"{path} is in the way; nothing was restored", existing_path=path)
