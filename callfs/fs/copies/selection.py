"""Copies entries that a user has selected into a directory. An entry that cannot be copied is skipped and named."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    ContentLost,
    FileAlreadyExists,
    FileNotFound,
    InvalidPath,
    PeerUnavailable,
    PermissionDenied,
)
from callfs.fs import namespace
from callfs.fs.access import access_for_write
from callfs.fs.context import FileContext
from callfs.fs.copies.copy_file import copy_file
from callfs.fs.copies.copy_tree import Copy, mode_of_copy
from callfs.fs.read import stat
from callfs.fs.tree_reader import TreeReader
from callfs.fs.types import Replacement
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.buckets.versioning import versioning_of
from callfs.model import Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, may_read_entry

_MAX_PROBLEM_BYTES = 40_000
"""The progress is stored in one record."""
_ERRORS_OF_ONE_ENTRY = (PermissionDenied, FileNotFound, InvalidPath, PeerUnavailable, ContentLost)


@dataclass(frozen=True)
class Selected:
    """
    An entry to copy.

    :param overwrite: whether a file replaces the content of an existing file.
    """

    source: str
    destination: str
    overwrite: bool


Report = Callable[[Selected, BaseException | None], None]


class Progress(msgspec.Struct):
    """
    The progress of a copy. It is stored.

    :param current: the destination of the selected entry that is being copied.
    :param copied: the number of selected entries that have been copied without any problem.
    :param problems: the path, error code and message of the first entries that were skipped.
    """

    current: str = ""
    copied: int = 0
    files: int = 0
    bytes: int = 0
    skipped: int = 0
    problems: list[tuple[str, str, str]] = []

    def add_file(self, file: Inode) -> None:
        """Count a file that has been copied."""
        self.files += 1
        self.bytes += file.size

    def skip(self, path: str, error: CallFSError) -> None:
        """Count an entry that was not copied, and name it if there is room."""
        self.skipped += 1
        problems = [*self.problems, (path, error.code, error.message)]
        if len(msgspec.msgpack.encode(problems)) <= _MAX_PROBLEM_BYTES:
            self.problems = problems


@dataclass(frozen=True)
class Selection:
    """
    The settings that the selected entries of one copy share.

    :param directory_id: the directory that must still contain the destinations. It is never created again.
    :param share: see :func:`callfs.permissions.is_copy_private`.
    :param save: stores the progress, or raises.
    :param report: receives each selected entry when it has ended, with the error if it was not copied.
    """

    context: FileContext
    principal: Principal
    directory_id: str
    share: bool
    progress: Progress
    save: Callable[[], Awaitable[None]]
    report: Report

    async def copy(self, entry: Selected) -> None:
        """Copy one entry, and add the result to the progress."""
        progress, skipped = self.progress, self.progress.skipped
        progress.current = entry.destination
        try:
            await self._copy(entry)
        except BaseException as error:
            self.report(entry, error)
            if not isinstance(error, CallFSError):
                raise
            progress.skip(entry.source, error)
        else:
            self.report(entry, None)
        progress.copied += progress.skipped == skipped

    async def _copy(self, entry: Selected) -> None:
        context, principal, path = self.context, await self.context.users.current(self.principal), entry.destination
        source, inside = await stat(context, principal, entry.source), Preconditions(inside=self.directory_id)
        if not may_read_entry(principal, source):
            raise _unreadable(principal, source)
        if paths.is_within(path, source.path):
            raise BadRequest(f"{source.path} cannot be copied into itself")
        access = await access_for_write(context.metadata, principal, path, inside)
        replaced = access.inode if access.inode.path == path else None
        if replaced is not None and (not entry.overwrite or source.is_directory or replaced.is_directory):
            raise FileAlreadyExists(f"{path} already exists")
        copy = _TolerantCopy(self, principal, Replacement(source, path, replaced, of_destination=inside))
        if source.is_directory and not (access.may_change_new(path) and versioning_of(access.whole_chain) is None):
            await copy.run_in_place()
        else:
            await copy.run(shallow=False)
        if not source.is_directory:
            self.progress.add_file(source)


def _unreadable(principal: Principal, entry: Inode) -> PermissionDenied:
    return PermissionDenied(f"{principal.user} is not allowed to {Level.READ.label} {entry.path}")


class _TolerantCopy(Copy):
    """A copy that skips the entries of a directory that cannot be read."""

    def __init__(self, selection: Selection, principal: Principal, request: Replacement) -> None:
        super().__init__(selection.context, principal, request, selection.share)
        self._selection = selection
        self._private: set[str] = set()
        """The source directories whose copies are private."""

    async def _mode(self) -> int:
        mode = await super()._mode()
        self._note_mode(self._request.source, mode)
        return mode

    def _note_mode(self, source: Inode, mode: int) -> None:
        if not mode & OTHERS_MAY_READ:
            self._private.add(source.path)

    async def _keeps_mode(self, entry: Inode) -> bool:
        """Return whether only an entry's own mode counts, although an ancestor may have become private by now."""
        # The contents of a private copy keep their modes, so that it can be shared later in one step.
        if not self._private.isdisjoint(paths.ancestors(entry.path)):
            return True
        if not self._share:
            return False
        chain = await self._context.metadata.get_chain(paths.parent(entry.path))
        return all(each.mode & OTHERS_MAY_READ for each in chain[paths.depth(self._request.source.path) :])

    async def run_in_place(self) -> None:
        """Copy a directory to where it could not be renamed: with only ``append``, or in a versioned bucket."""
        request, mode = self._request, await self._mode()
        await self._selection.save()  # after a crash, the progress must name the partial copy
        is_new = replace(request.of_destination, if_none_match=("*",))
        top = await namespace.create_directory(
            self._context, self._principal, request.destination, is_new, mode=mode
        )
        try:
            await self._copy_contents(request.source.path, request.destination, Preconditions(inside=top.inode.id))
        except CallFSError as error:
            error.message += f"; the copy at {request.destination} is incomplete"
            raise

    async def _copy_contents(self, source: str, staged: str, conditions: Preconditions) -> None:
        progress, skipped = self._selection.progress, set[str]()
        async for entry in TreeReader(self._context, self._principal, source, opens_files=False):
            assert isinstance(entry, Inode)
            if entry.path == source or not skipped.isdisjoint(paths.ancestors(entry.path)):
                continue
            principal = await self._context.users.current(self._principal)
            try:
                await self._copy_descendant(principal, entry, staged, entry.path.removeprefix(source), conditions)
            except _ERRORS_OF_ONE_ENTRY as error:
                progress.skip(entry.path, error)
                if entry.is_directory:
                    skipped.add(entry.path)
        if progress.skipped:
            await self._selection.save()  # a copy with gaps must not appear before they are on record

    async def _copy_descendant(
        self, principal: Principal, entry: Inode, top: str, relative: str, conditions: Preconditions
    ) -> None:
        if not may_read_entry(principal, entry):
            raise _unreadable(principal, entry)
        if any(paths.is_too_long(each + relative) for each in (top, self._request.destination)):
            raise InvalidPath(f"the path of the copy would be longer than {paths.MAX_PATH_BYTES} bytes")
        share = await self._keeps_mode(entry)
        if entry.is_directory:
            mode = await mode_of_copy(self._context, entry, top + relative, share)
            await namespace.create_directory(self._context, principal, top + relative, conditions, mode=mode)
            self._note_mode(entry, mode)
            return
        spec = WriteSpec(create_only=True, preconditions=conditions)
        written = await copy_file(self._context, principal, entry.path, top + relative, spec, share)
        self._selection.progress.add_file(written.inode)
