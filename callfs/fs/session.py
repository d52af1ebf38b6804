"""The file operations of one principal. Every front end reads and changes the tree through a session."""

import dataclasses
from collections.abc import Coroutine
from typing import Any

import msgspec
from msgspec.structs import replace

from callfs.fs import access, namespace, read, write_locks
from callfs.fs.actions import actions_in
from callfs.fs.context import FileContext
from callfs.fs.copies import live
from callfs.fs.copies.copy_file import (
    ContentDigests,
    CopyReaders,
    copy_content,
    copy_file,
    copy_natively,
    must_be_private_below,
)
from callfs.fs.copies.copy_tree import CopyOptions
from callfs.fs.history_items import Item
from callfs.fs.listing import Listing, list_page, open_listing
from callfs.fs.permanent_deletion import remove_permanently
from callfs.fs.recent import RecentFiles, recent_files
from callfs.fs.search import Criteria, search
from callfs.fs.tree_reader import READ_AHEAD_BYTES, Filter, TreeReader
from callfs.fs.types import MoveRequest, OpenFile, Page, Replacement
from callfs.fs.write.free_name import FreeNamePublisher
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher, Recheck
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.commands import AttributeChanges, Locked, Moved, Written
from callfs.model import NO_PRECONDITIONS, Inode, Level, Preconditions, Principal
from callfs.permissions import Access
from callfs.sharing import Intent

type Operation[T] = Coroutine[Any, Any, T]


class Session(msgspec.Struct, frozen=True):
    """
    The file operations of one principal. A session has no state, and is cheap to create.

    The operations check the principal's permissions, and raise the errors in ``callfs.errors``. They may be
    cancelled, but a change whose content has been fully received still runs to completion.

    :param recheck: the front end's own check, which a write repeats when its content has arrived. The principal's
        key and permissions are always checked again.
    """

    _context: FileContext
    principal: Principal
    recheck: Recheck | None = None

    # Lookup.

    def stat(self, path: str, directory_expected: bool = False) -> Operation[Inode]:
        """Return the inode at ``path``. See :func:`callfs.fs.read.stat`."""
        return read.stat(self._context, self.principal, path, directory_expected)

    def stat_for_change(self, path: str, directory_expected: bool = False) -> Operation[Inode]:
        """Like :meth:`stat`, but refuse an entry that the principal may not change or move."""
        return read.stat_for_change(self._context, self.principal, path, directory_expected)

    def stat_for_removal(self, path: str) -> Operation[Inode]:
        """Like :meth:`stat`, but also return a closed entry that a grant permits to move or delete."""
        return access.find_removable(self._context, self.principal, path)

    def require_level(self, path: str, level: Level) -> Operation[Inode]:
        """Return the inode at ``path`` if the principal has a level on it."""
        return access.require_level(self._context, self.principal, path, level)

    def access(self, path: str) -> Operation[Access]:
        """Return the principal's access to the deepest inode of a path that they can see."""
        return access.access_to(self._context.metadata, self.principal, path)

    def confine(
        self, path: str, directory: str, preconditions: Preconditions, is_private: bool = True
    ) -> Operation[Preconditions]:
        """See :func:`callfs.fs.access.confine`."""
        return access.confine(self._context.metadata, self.principal, path, directory, preconditions, is_private)

    # Reading.

    def open(
        self, path: str, directory_expected: bool = False, admit: read.Admit | None = None
    ) -> Operation[OpenFile]:
        """Open a file for reading. See :func:`callfs.fs.read.open_file`."""
        return read.open_file(self._context, self.principal, path, directory_expected, admit, is_download=True)

    def list_page(
        self, path: str, recursive: bool = False, max_depth: int | None = None, after: str = "", limit: int = 1000
    ) -> Operation[Page]:
        """Return one page of a directory listing. See :func:`callfs.fs.listing.list_page`."""
        return list_page(self._context, self.principal, path, recursive, max_depth, after, limit)

    def listing(
        self,
        path: str,
        recursive: bool = False,
        max_depth: int | None = None,
        after: str = "",
        limit: int | None = None,
    ) -> Operation[Listing]:
        """Begin a listing of at most ``limit`` entries that is read page by page."""
        return open_listing(self._context, self.principal, path, recursive, max_depth, after, limit)

    def search(self, path: str, criteria: Criteria, after: str, limit: int) -> Operation[Page]:
        """Return the next descendants of a directory that match. See :func:`callfs.fs.search.search`."""
        return search(self._context, self.principal, path, criteria, after, limit)

    def recent(self, path: str, limit: int, other_homes: bool = True) -> Operation[RecentFiles]:
        """Return the files that were added or changed last. See :func:`callfs.fs.recent.recent_files`."""
        return recent_files(self._context, self.principal, path, limit, other_homes)

    def actions(self, page: Page) -> Operation[dict[str, list[str]]]:
        """See :func:`callfs.fs.actions.actions_in`."""
        return actions_in(self._context.metadata, self.principal, page)

    def read_tree(
        self, path: str, includes: Filter | None = None, read_ahead_bytes: int = READ_AHEAD_BYTES
    ) -> TreeReader:
        """Return an iterator over a directory and its descendants. It raises the errors of :meth:`list_page`."""
        return TreeReader(self._context, self.principal, path, includes, read_ahead_bytes=read_ahead_bytes)

    # Writing.

    def write(self, path: str, spec: WriteSpec, source: Source) -> Operation[Written]:
        """Create a file or replace its content. See :class:`callfs.fs.write.pipeline.Write`."""
        return Write(Publisher(self._context, self.principal, path, spec, self.recheck)).store(source)

    def write_under_free_name(self, path: str, spec: WriteSpec, source: Source) -> Operation[Written]:
        """Create a file, with a number in its name if that is in use. The specification needs ``create_only``."""
        return Write(FreeNamePublisher(self._context, self.principal, path, spec, self.recheck)).store(source)

    async def check_write(self, path: str, spec: WriteSpec, under_free_name: bool) -> None:
        """Raise the error with which a write would be refused before its content is read."""
        publisher = FreeNamePublisher if under_free_name else Publisher
        await Write(publisher(self._context, self.principal, path, spec, self.recheck)).check()

    async def save(self, path: str, spec: WriteSpec, source: Source) -> Written:
        """Like :meth:`write`, but succeed a file that the user's editor has deleted or renamed."""
        return await self.write(path, replace(spec, save_began=self._context.now()), source)

    def copy_file(self, source: str, path: str, spec: WriteSpec, share: bool = False) -> Operation[Written]:
        """Copy a file on the server. See :func:`callfs.fs.copies.copy_file.copy_file`."""
        return copy_file(self._context, self.principal, source, path, spec, share)

    def copy_content(self, opened: OpenFile, path: str, spec: WriteSpec, max_size: int) -> Operation[Written]:
        """Write the content of an open file. See :func:`callfs.fs.copies.copy_file.copy_content`."""
        return copy_content(
            Write(Publisher(self._context, self.principal, path, spec, self.recheck)), opened, max_size
        )

    def copy_natively(
        self, source: Inode, path: str, spec: WriteSpec, digests: ContentDigests | None
    ) -> Operation[Written | None]:
        """Copy a readable file without opening it. See :func:`callfs.fs.copies.copy_file.copy_natively`."""
        return copy_natively(Publisher(self._context, self.principal, path, spec, self.recheck), source, digests)

    def is_copy_private(self, top: str, source: Inode, path: str, version_of: str | None) -> Operation[bool]:
        """See :func:`callfs.fs.copies.copy_file.must_be_private_below`."""
        return must_be_private_below(self._context, top, source, path, version_of)

    def copy(
        self, request: Replacement, shallow: bool = False, readers: Intent | None = None, mtime: int | None = None
    ) -> Operation[Written]:
        """
        Copy a file, or a directory and its contents. The copy is as private as the source and as what it replaces.

        :param shallow: whether to copy a directory without its contents.
        :param readers: the request's intent, by default ``source``.
        :param mtime: the modification time of the copy, if it is a file.
        :raises callfs.errors.PermissionDenied: the principal cannot read all of the directory. Nothing was copied.
        """
        source = live.LiveEntry(
            self._context, request.source, CopyReaders.of(request.source.path, readers or Intent.SOURCE)
        )
        return live.copy(source, self.principal, request, CopyOptions(shallow=shallow, is_save=True, mtime=mtime))

    def create_directory(
        self,
        path: str,
        preconditions: Preconditions = NO_PRECONDITIONS,
        mode: int | None = None,
        readers: Intent | None = None,
    ) -> Operation[Written]:
        """Create a directory. Raises the errors of :class:`callfs.metadata.commands.CreateDirectory`."""
        return namespace.create_directory(
            self._context, self.principal, path, preconditions, mode=mode, readers=readers
        )

    def move(self, request: MoveRequest) -> Operation[Moved]:
        """
        Rename, move or relocate an entry, or set its attributes. See :func:`callfs.fs.namespace.move`.

        A private file that is replaced stays private, unless the request sets a mode.
        """
        if request.readers is None and request.source != request.destination:
            request = dataclasses.replace(request, readers=Intent.KEEP)
        return namespace.move(self._context, self.principal, request)

    def set_attributes(
        self, path: str, changes: AttributeChanges, preconditions: Preconditions = NO_PRECONDITIONS
    ) -> Operation[Inode]:
        """Set attributes of a file or directory. Raises the errors of :class:`callfs.metadata.commands.Move`."""
        return namespace.set_attributes(self._context, self.principal, path, changes, preconditions)

    def remove(
        self,
        path: str,
        recursive: bool = False,
        directory_expected: bool = False,
        preconditions: Preconditions = NO_PRECONDITIONS,
        *,
        permanent: bool = False,
        **options: bool,
    ) -> Operation[Item | None]:
        """
        Remove a file or directory. See :func:`callfs.fs.namespace.remove`.

        :param permanent: see :func:`callfs.fs.permanent_deletion.remove_permanently`.
        """
        if permanent:
            return remove_permanently(
                self._context, self.principal, path, recursive, directory_expected, preconditions
            )
        return namespace.remove(
            self._context, self.principal, path, recursive, directory_expected, preconditions, **options
        )

    # Locks against changes by others.

    def lock(
        self, path: str, seconds: float, *, exclusive: bool = True, deep: bool = False, owner: str = ""
    ) -> Operation[Locked]:
        """Lock an entry for ``seconds``. Raises the errors of :class:`callfs.metadata.commands.LockPath`."""
        return write_locks.lock_path(self._context, self.principal, path, seconds, exclusive, deep, owner)

    def refresh_lock(self, path: str, tokens: tuple[str, ...], seconds: float) -> Operation[Locked]:
        """Extend a lock. Raises the errors of :class:`callfs.metadata.commands.RefreshLock`."""
        return write_locks.refresh_lock(self._context, self.principal, path, tokens, seconds)

    def unlock(self, path: str, token: str) -> Operation[None]:
        """Release a lock. Raises the errors of :class:`callfs.metadata.commands.UnlockPath`."""
        return write_locks.unlock_path(self._context, self.principal, path, token)
