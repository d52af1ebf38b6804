"""
Restores an item on request. That is usually one command, but three cases take several:

- A directory is merged with the stand-in that an earlier restore has created at its path.
- A directory returns to a bucket with S3 versions file by file, so that each file becomes a version.
- An item that the principal may not destroy is copied to a destination where they could destroy it.
  The copy is always a new inode, because an existing one would keep its readers and links.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing, suppress

from callfs import paths
from callfs.errors import CallFSError, Conflict, FileAlreadyExists, FileNotFound, PermissionDenied
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history.recreating import check_recreatable, recreate
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.read import open_with_retry, stat
from callfs.fs.types import MoveRequest
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.commands import Restored
from callfs.metadata.decisions.namespace.restore import (
    NEEDS_COPY,
    NEEDS_SINGLE_FILES,
    check_private_ancestors,
    lost_private_ancestor,
)
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.system_attributes import ARRIVED, IMPLICIT, LINEAGE, of_content
from callfs.model import DIRECTORY_MODE, NO_PRECONDITIONS, Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access
from callfs.storage.content.read import require_blob

_PAGE_SIZE = 500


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
            follows = item.path != item.place.path and self._context.metadata.rules >= 4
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
                return await self._copy(item, destination or item.path, overwrite)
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
        try:
            for path in moves:
                await self._move(path, temporary + path[len(item.path) :])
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

    async def _entries(self, item: FoundItem) -> AsyncGenerator[FoundItem, None]:
        """Yield an item and everything in it, parents first, if the principal may read all of that."""
        yield _readable(item, item.path)
        after = ""
        while item.inode.is_directory and (
            page := await self._context.metadata.walk_below(item.inode.id, after, _PAGE_SIZE)
        ):
            for inode in page:
                relative = inode.path.removeprefix(paths.ELLIPSIS)
                entry = await self._reader.at_hidden_path(item.hidden_path + relative)
                yield _readable(entry, item.path).at(item.path + relative)
            after = page[-1].path

    async def _check_readable(self, item: FoundItem) -> None:
        async for _ in self._entries(item):
            pass

    async def _restore_files(self, item: FoundItem, overwrite: bool) -> Restored:
        async for entry in self._entries(item):
            await self._check_fits(entry, overwrite)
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
        after = ""
        while page := await self._context.metadata.list_children(directory.inode.id, after, _PAGE_SIZE):
            for inode in page:
                after = paths.name(inode.path)
                entry = _readable(await self._reader.at_hidden_path(inode.path), directory.path)
                entry = entry.at(paths.join(directory.path, after))
                try:
                    await self._apply(entry, None, overwrite and not inode.is_directory)
                except Conflict as conflict:
                    is_blocked = NEEDS_SINGLE_FILES in conflict.details or isinstance(conflict, FileAlreadyExists)
                    if not (inode.is_directory and is_blocked):
                        raise
                    await self._restore_children(entry, overwrite)

    async def _copy(self, item: FoundItem, destination: str, overwrite: bool) -> Restored:
        await self._check_readable(item)
        live = await self._context.metadata.get_chain(destination)
        if not overwrite or live[-1].path != destination:
            top = await self._copy_entry(item, destination)
        elif versioning_of(live) is None:
            top = await self._context.background.run(self._replace(item, destination))
        else:  # nothing can be moved there, and a write would keep the file's readers and links
            raise FileAlreadyExists(
                f"a copy from the history cannot replace {destination} in a versioned bucket; delete it first",
                existing_path=destination,
            )
        copies = {item.inode.id: top.id}
        async for entry in self._entries(item):
            if relative := entry.path[len(item.path) :]:
                # If the parent were moved meanwhile, the write would otherwise recreate it as a public one.
                copy = await self._copy_entry(entry, destination + relative, copies[entry.place.slot[-2].id])
                if copy.is_directory:
                    copies[entry.inode.id] = copy.id
        return Restored(top, item.retained.is_partial and top.is_directory)

    async def _replace(self, item: FoundItem, destination: str) -> Inode:
        """Move the copy of a file, or of a directory without its entries, over an entry, which is retained."""
        context, keep = self._context, max(1, (item.retained.expires_at - item.retained.at) // SECOND)
        temporary = paths.join(paths.parent(destination), f"restoring-{context.new_inode_id()}")
        await self._copy_entry(item, temporary)
        request = MoveRequest(source=temporary, destination=destination, overwrite=True, min_keep=keep)
        try:
            return (await namespace.move(context, self._principal, request)).inode
        except CallFSError:
            with suppress(CallFSError):
                await namespace.remove(
                    context, self._principal, temporary, False, False, NO_PRECONDITIONS, is_scratch=True
                )
            raise

    async def _copy_entry(self, entry: FoundItem, path: str, inside: str | None = None) -> Inode:
        """Create the copy of a file or directory at a free path."""
        if not entry.inode.is_directory:
            return await self._copy_file(entry, path, inside)
        is_new = Preconditions(if_none_match=("*",), inside=inside)
        return (
            await namespace.create_directory(self._context, self._principal, path, is_new, mode=entry.inode.mode)
        ).inode

    async def _copy_file(self, file: FoundItem, path: str, inside: str | None) -> Inode:
        async def find() -> StoredFile:
            if (found := await self._reader.at_hidden_path(file.hidden_path)) is None:
                raise FileNotFound(f"this version of {file.path} has left the history")
            return StoredFile(found.inode)

        opened = await open_with_retry(self._context, find)
        inode, current = opened.inode, (file.place.file or file.place.slot)[-1]
        spec = WriteSpec(
            create_only=True,
            preconditions=Preconditions(inside=inside),
            size=inode.size,
            digests=(ExpectedDigest("sha256", require_blob(inode).sha256),),
            content_type=inode.content_type,
            headers=of_content(inode.headers),
            mode=inode.mode if current.mode & OTHERS_MAY_READ else current.mode,
            mtime=inode.mtime,
        )
        with closing(opened.reader):
            async with aclosing(opened.chunks()) as body:
                return (
                    await Write(Publisher(self._context, self._principal, path, spec)).store(
                        Source(body, inode.size)
                    )
                ).inode


def _is_stand_in(directory: Inode) -> bool:
    """Return whether a directory was created as the parent of a restored entry, and has no settings to lose."""
    is_plain = directory.mode == DIRECTORY_MODE and (directory.headers or {}).keys() <= {IMPLICIT, LINEAGE, ARRIVED}
    return is_plain and lineage_of(directory).is_stand_in


def _readable(entry: FoundItem | None, top: str) -> FoundItem:
    if entry is None or entry.access is None or entry.access.level < Level.WRITE:
        raise PermissionDenied(f"this version of {top} is or contains a private entry; nothing was restored")
    return entry


def _in_the_way(path: str) -> FileAlreadyExists:
    return FileAlreadyExists(f"{path} is in the way; nothing was restored", existing_path=path)
