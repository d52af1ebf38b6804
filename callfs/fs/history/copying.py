"""Copies an item out of the history. The copy is always a new inode: an existing one would keep its readers."""

from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, FileAlreadyExists, FileNotFound, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.copies.copy_file import copy_content, with_content_of
from callfs.fs.copies.copy_tree import CopyOptions, TreeCopier
from callfs.fs.history.stranded import StrandedFile
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.read import open_with_retry
from callfs.fs.types import MoveRequest
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.commands import Restored, Written
from callfs.metadata.decisions.history.protection import check_stays_inside
from callfs.metadata.history.policy import SECOND
from callfs.metadata.interfaces import StoredFile
from callfs.model import NO_PRECONDITIONS, Inode, Principal
from callfs.runtime.requesters import outliving
from callfs.runtime.unwinding import repeat_after_wait
from callfs.sharing import Intent, is_private

_PAGE_SIZE = 500


class RetainedEntry(msgspec.Struct, frozen=True):
    """A :class:`callfs.fs.copies.copy_tree.Original` in the history. The reader has determined the access to it."""

    context: FileContext
    reader: ItemReader
    item: FoundItem

    @property
    def inode(self) -> Inode:
        return self.item.inode

    @property
    def path(self) -> str:
        return self.item.path

    async def descendants(self, principal: Principal) -> AsyncIterator[RetainedEntry]:
        async for entry in entries_of(self.context, self.reader, self.item):
            if entry.path != self.path:
                yield replace(self, item=entry)

    async def check(self, principal: Principal) -> None:
        restorable(self.item, self.path)

    async def intent(self, path: str, is_covered: bool) -> Intent:
        return Intent.PRIVATE if is_private(self._mode(self.inode)) else Intent.KEEP

    async def write(self, principal: Principal, path: str, spec: WriteSpec, is_covered: bool) -> Written:
        return await repeat_after_wait(partial(self._write, principal, path, spec))

    async def _write(self, principal: Principal, path: str, spec: WriteSpec) -> Written:
        opened = await open_with_retry(self.context, self._find)
        with closing(opened.reader):
            inode = opened.inode
            spec = replace(with_content_of(inode, spec), mode=self._mode(inode), content_id=None)
            return await copy_content(Write(Publisher(self.context, principal, path, spec)), opened, inode.size)

    async def is_deleted(self) -> bool:
        return False  # a restore that lacks a purged entry is incomplete

    async def _find(self) -> StoredFile:
        if (found := await self.reader.at_hidden_path(self.item.hidden_path)) is None:
            raise FileNotFound(f"this version of {self.path} has left the history")
        return StoredFile(found.inode)

    def _mode(self, inode: Inode) -> int:
        """Return the mode of the copy. A version is never more readable than its file is now."""
        current = (self.item.place.file or self.item.place.slot)[-1]
        return current.mode if is_private(current.mode) else inode.mode


class _StrandedEntry(RetainedEntry, frozen=True):
    """A stranded file, whose copy gets only the attributes that its owner may know."""

    async def check(self, principal: Principal) -> None:
        pass  # only files that the principal may copy are recognized as stranded

    async def _find(self) -> StoredFile:
        if (found := await self.context.metadata.get(self.item.hidden_path)) is None:
            raise FileNotFound(f"this version of {self.path} has left the history")
        return StoredFile(replace(self.inode, blob=found.blob))

    def _mode(self, inode: Inode) -> int:
        return inode.mode


async def copy_stranded(
    context: FileContext, principal: Principal, file: StrandedFile, destination: str | None, overwrite: bool
) -> Restored:
    """Copy a stranded file. It stays in the history, so that its directory can still be restored whole."""
    if destination is None:
        raise Conflict(f"{file.path} was in the private directory {file.directory}; give a destination for a copy")
    if file.is_firm:
        check_stays_inside(await context.metadata.get_chain(file.path), destination, context.now())
    source = _StrandedEntry(context, ItemReader(context.metadata, principal, context.now()), file)
    return await _copy(source, principal, destination, overwrite)


async def copy_item(source: RetainedEntry, principal: Principal, destination: str, overwrite: bool) -> Restored:
    """Copy an item, if the principal may read all of it. An entry that it replaces is retained at least as long."""
    async for _ in entries_of(source.context, source.reader, source.item):
        pass  # this raises before anything is copied
    return await _copy(source, principal, destination, overwrite)


async def _copy(source: RetainedEntry, principal: Principal, destination: str, overwrite: bool) -> Restored:
    context, retained = source.context, source.item.retained
    copier = TreeCopier(context, principal, source, destination, NO_PRECONDITIONS, CopyOptions())
    live = await context.metadata.get_chain(destination)
    if not overwrite or live[-1].path != destination:
        top = await copier.in_place()
    elif versioning_of(live) is None:
        keep = max(1, (retained.expires_at - retained.at) // SECOND)
        publication = MoveRequest(source=source.path, destination=destination, overwrite=True, min_keep=keep)
        top = await context.background.run(outliving(copier.staged(publication)))
    else:  # nothing can be moved there, and a write would keep the file's readers and links
        raise FileAlreadyExists(
            f"a copy from the history cannot replace {destination} in a versioned bucket; delete it first",
            existing_path=destination,
        )
    return Restored(top.inode, retained.is_partial and top.inode.is_directory)


async def entries_of(context: FileContext, reader: ItemReader, item: FoundItem) -> AsyncIterator[FoundItem]:
    """Yield an item and everything in it, parents first. Raises the error of :func:`restorable`."""
    yield restorable(item, item.path)
    after = ""
    while item.inode.is_directory and (page := await context.metadata.walk_below(item.inode.id, after, _PAGE_SIZE)):
        for inode in page:
            relative = inode.path.removeprefix(paths.ELLIPSIS)
            entry = await reader.at_hidden_path(item.hidden_path + relative)
            yield restorable(entry, item.path).at(item.path + relative)
        after = page[-1].path


def restorable(entry: FoundItem | None, top: str) -> FoundItem:
    """Return an entry of the item at ``top``, or raise :class:`callfs.errors.PermissionDenied`."""
    if entry is None or not entry.is_readable:
        raise PermissionDenied(f"this version of {top} is or contains a private entry; nothing was restored")
    return entry
