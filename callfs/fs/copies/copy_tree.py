"""
The tree copier, which creates a new file or directory from a live or retained one.

Every copy has the mode of its original. If it would otherwise gain readers, only the topmost copy is closed, so
that one change of mode can share the whole tree later.
"""

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    CallFSError,
    Conflict,
    ContentLost,
    FileAlreadyExists,
    FileNotFound,
    InsufficientShards,
    InvalidPath,
    PayloadTooLarge,
    PeerUnavailable,
    PermissionDenied,
    PreconditionFailed,
    ResourceLocked,
    ServerBusy,
    ServiceUnavailable,
)
from callfs.fs import namespace
from callfs.fs.access import check_may_change_new
from callfs.fs.context import FileContext
from callfs.fs.copies.progress import Progress
from callfs.fs.copies.unfinished import CopyDirectory, UnfinishedCopies
from callfs.fs.types import MoveRequest
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.decisions.history.protection import check_not_versioned
from callfs.metadata.decisions.namespace.readers import Predecessor, Readers, Relation, decide_readers
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import NO_PRECONDITIONS, Inode, Preconditions, Principal
from callfs.runtime.deferreds import Signal
from callfs.runtime.in_flight import IN_FLIGHT, in_order
from callfs.sharing import Intent, is_private

MAX_BYTES_IN_FLIGHT = 64 << 20
"""By default, larger files are copied one at a time. They gain nothing from overlapping, and make a disk seek."""

_ERRORS_OF_ONE_ENTRY = (
    FileAlreadyExists,
    PayloadTooLarge,
    ResourceLocked,
    PermissionDenied,
    FileNotFound,
    InvalidPath,
    PeerUnavailable,
    ContentLost,
    InsufficientShards,
)


class Original(Protocol):
    """An entry to copy. ``is_covered`` says that the copy of one of its ancestors is private."""

    @property
    def inode(self) -> Inode:
        """The entry as it was when it was found."""

    @property
    def path(self) -> str:
        """The path by which the user knows the entry."""

    def descendants(self, principal: Principal) -> AsyncIterator[Original]:
        """Yield everything in a directory, parents first."""

    async def check(self, principal: Principal) -> None:
        """Raise an error unless the principal can read the entry."""

    async def intent(self, path: str, is_covered: bool) -> Intent:
        """Return the intent for the command that creates a copy at a path."""

    async def write(self, principal: Principal, path: str, spec: WriteSpec, is_covered: bool) -> Written:
        """Copy a file, with its mode and its intent."""

    async def is_deleted(self) -> bool:
        """Return whether a user has deleted the entry since it was found, so that a copy is complete without it."""


@dataclass(frozen=True, kw_only=True)
class CopyOptions:
    """
    The variants of a copy.

    :param shallow: whether to copy a directory without its contents.
    :param is_save: whether the copy of a single file can be part of an editor's save.
    :param mtime: the modification time of the copy of a single file. By default, it is the source's.
    :param skips: whether to skip a descendant that cannot be copied. Otherwise its error stops the copy.
    :param jobs: the number of entries that are copied concurrently. By default, it depends on their sizes.
    :param progress: receives the results.
    :param save: stores the progress, or raises.
    """

    shallow: bool = False
    is_save: bool = False
    mtime: int | None = None
    skips: bool = False
    jobs: int | None = None
    progress: Progress = field(default_factory=Progress)
    save: Callable[[], Awaitable[None]] | None = None


def share_of(inode: Inode, jobs: int | None) -> float:
    """Return the fraction of the bytes in flight that the copy of an entry needs."""
    return inode.size / MAX_BYTES_IN_FLIGHT if jobs is None else 0


class _Outcome(NamedTuple):
    """
    The result for a descendant.

    :param is_topmost_private: whether its copy is private, and not inside a private copy.
    :param error: why it was skipped.
    """

    original: Original
    is_topmost_private: bool = False
    error: CallFSError | None = None


class _Directory(NamedTuple):
    """
    The copy of a directory.

    :param covers: whether it is private or inside a private copy, once it is published.
    """

    path: str
    id: str
    covers: bool


class TreeCopier:
    """
    One copy.

    :param conditions: the client's lock tokens, and the directory that must contain the copy.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        top: Original,
        destination: str,
        conditions: Preconditions,
        options: CopyOptions,
    ) -> None:
        self._context = context
        self._principal = principal
        self._top = top
        self._destination = destination
        self._conditions = conditions
        self._tokens = conditions.only_locks()
        self._options = options
        self._is_staged = False
        self._directories: dict[str, _Directory] = {}
        """The copies of directories, by the path of the original. A skipped directory is missing."""
        self._creating: dict[str, Signal] = {}
        """The directories in flight, by the path of the original. Their entries wait for them."""
        self._private: list[str] = []
        """The final paths of the topmost private copies."""

    async def in_place(self) -> Written:
        """Copy to a free path. Each entry is visible at once, and stays if the copy fails."""
        is_directory = self._top.inode.is_directory
        if is_directory:
            await self._save()  # after a crash, the progress must name the partial copy
        copy = await self._create(self._principal, self._top, self._destination, self._conditions, False)
        if is_private(copy.mode):
            self._private.append(self._destination)
        try:
            if is_directory:
                await self._copy_contents()
        except CallFSError as error:
            consequence = f"; the copy at {self._destination} is incomplete"
            if isinstance(error, ServerBusy):  # it promises that nothing has changed, so clients repeat the request
                raise ServiceUnavailable("the server was too busy to continue" + consequence) from None
            error.message += consequence
            raise
        finally:
            self._report_private()
        return Written(copy, created=True)

    async def staged(self, publication: MoveRequest, of_source: Preconditions = NO_PRECONDITIONS) -> Written:
        """
        Copy into a private directory next to the destination, and move the result into place once it is complete.

        :param publication: says what that move may replace. Its source is filled in. If it has an intent, a file
            gets the current one of its original.
        :param of_source: the conditions that the copied content of a file must meet.
        """
        context, principal, destination = self._context, self._principal, self._destination
        self._is_staged = True
        await check_may_change_new(context, principal, destination)
        problem = "only single files can be copied into it, without a condition on the source"
        check_not_versioned(await context.metadata.get_chain(destination), problem)
        unfinished = UnfinishedCopies(context)
        async with unfinished.temporary_directory(
            principal, paths.parent(destination), self._conditions
        ) as staging:
            try:
                if self._top.inode.is_directory:
                    publication = await self._stage_directory(staging, publication)
                else:
                    publication = await self._stage_file(staging, publication, of_source)
            except Conflict:
                await staging.check()
                raise
            except PermissionDenied as error:
                error.message += "; nothing was copied"
                raise
            await staging.check()
            moved = await namespace.move(context, principal, publication)
        if is_private(moved.inode.mode):
            self._private = [destination]
        self._report_private()
        return Written(moved.inode, created=True, was_closed=moved.was_closed)

    async def _stage_file(
        self, staging: CopyDirectory, publication: MoveRequest, of_source: Preconditions
    ) -> MoveRequest:
        path = paths.join(staging.path, paths.name(self._top.path))
        inside = replace(self._tokens, inside=staging.inode_id)
        copy = await self._create(self._principal, self._top, path, inside, False)
        if is_private(copy.mode):
            self._private.append(self._destination)
        check_preconditions(copy, of_source)  # the copy has the entity tag of the content that was read
        if publication.readers is None:
            return dataclasses.replace(publication, source=path)
        readers = await self._top.intent(self._destination, False)  # the source may have become private meanwhile
        return dataclasses.replace(publication, source=path, readers=readers)

    async def _stage_directory(self, staging: CopyDirectory, publication: MoveRequest) -> MoveRequest:
        path = self._destination
        mode = await self._decide_mode(path, await self._top.intent(path, False), self._top.inode.mode)
        self._directories[self._top.path] = _Directory(staging.path, staging.inode_id, is_private(mode))
        await self._copy_properties(self._principal, self._top, staging.path)
        await self._copy_contents()
        # The source may have become private meanwhile.
        mode = await self._decide_mode(path, await self._top.intent(path, False), mode)
        return dataclasses.replace(publication, source=staging.path, attributes=AttributeChanges(mode=mode))

    async def _decide_mode(self, path: str, intent: Intent, mode: int) -> int:
        """Return the mode that a staged directory must have when it is published."""
        principal = self._principal
        chain, predecessor = await self._context.metadata.get_chain(path), None
        if chain[-1].path == path:
            chain, predecessor = chain[:-1], Predecessor(chain[-1].mode, chain[-1].owner, Relation.NAMESAKE)
        return decide_readers(principal, chain, path, intent, Readers(mode, principal.user), predecessor).mode

    async def _copy_contents(self) -> None:
        if self._options.shallow:
            return
        jobs, originals = self._options.jobs, self._top.descendants(self._principal)
        copies = in_order(
            originals, self._copy_after_parent, jobs or IN_FLIGHT, share=lambda each: share_of(each.inode, jobs)
        )
        async with aclosing(copies):
            async for original, is_topmost_private, error in copies:
                if error is not None:
                    self._options.progress.skip(original.path, error)
                elif is_topmost_private:
                    self._private.append(self._final_path(original))
        if self._options.progress.skipped:
            await self._save()  # a copy with gaps must not appear before they are on record

    async def _copy_after_parent(self, original: Original) -> _Outcome:
        if original.inode.is_directory:
            self._creating[original.path] = Signal()
        try:
            if (parent := self._creating.get(paths.parent(original.path))) is not None:
                await parent.wait()
            outcome = await self._copy_descendant(original)
        except Exception:
            self._wake_entries_of(original)
            raise
        self._wake_entries_of(original)
        return outcome

    def _wake_entries_of(self, original: Original) -> None:
        if (created := self._creating.pop(original.path, None)) is not None:
            created.fire()

    async def _copy_descendant(self, original: Original) -> _Outcome:
        parent = self._directories.get(paths.parent(original.path))
        if parent is None:
            return _Outcome(original)
        principal = await self._context.users.current(self._principal)
        path = paths.join(parent.path, paths.name(original.path))
        try:
            if paths.is_too_long(path) or paths.is_too_long(self._final_path(original)):
                raise InvalidPath(f"the path of the copy would be longer than {paths.MAX_PATH_BYTES} bytes")
            await original.check(principal)
            # If a private parent were moved meanwhile, the write would otherwise recreate it as a public one.
            inside = replace(self._tokens, inside=parent.id)
            copy = await self._create(principal, original, path, inside, parent.covers)
        except _ERRORS_OF_ONE_ENTRY as error:
            if self._options.skips:
                return _Outcome(original, error=error)
            if not isinstance(error, FileNotFound):
                raise
            if not await original.is_deleted():
                raise Conflict(f"{original.path} was moved or removed during the copy; try again") from None
            return _Outcome(original)
        return _Outcome(original, is_private(copy.mode) and not parent.covers)

    async def _create(
        self, principal: Principal, original: Original, path: str, conditions: Preconditions, is_covered: bool
    ) -> Inode:
        """Create the copy of a file, or of a directory without its contents."""
        if original.inode.is_directory:
            try:
                copy = await self._create_directory(principal, original, path, conditions, is_covered)
            except PreconditionFailed:
                if original is self._top:
                    raise
                raise FileAlreadyExists(f"{path} already exists", existing_path=path) from None
            self._directories[original.path] = _Directory(path, copy.id, is_covered or is_private(copy.mode))
        else:
            mtime = self._options.mtime if original is self._top else None
            spec = WriteSpec(create_only=True, preconditions=conditions, mtime=mtime)
            if self._options.is_save and path == self._destination:
                spec = replace(spec, save_began=self._context.now())
            copy = (await original.write(principal, path, spec, is_covered)).inode
            self._options.progress.add_file(copy)
        return copy

    async def _create_directory(
        self, principal: Principal, original: Original, path: str, conditions: Preconditions, is_covered: bool
    ) -> Inode:
        context, mode, is_new = self._context, original.inode.mode, replace(conditions, if_none_match=("*",))
        intent = await original.intent(path, is_covered)
        if self._is_staged:
            # Nobody sees the default mode, and the oldest nodes cannot create a directory with another.
            copy = (await namespace.create_directory(context, principal, path, is_new)).inode
            if (mode := await self._decide_mode(path, intent, mode)) != copy.mode:
                copy = await namespace.set_attributes(
                    context, principal, path, AttributeChanges(mode=mode), self._tokens
                )
        else:
            copy = (
                await namespace.create_directory(context, principal, path, is_new, mode=mode, readers=intent)
            ).inode
        with suppress(PermissionDenied):  # the level ``append`` cannot set properties
            await self._copy_properties(principal, original, path)
        return copy

    async def _copy_properties(self, principal: Principal, original: Original, path: str) -> None:
        stored = original.inode.headers or {}
        if properties := {name: stored[name] for name in property_names(stored)}:
            changes = AttributeChanges(headers=properties)
            await namespace.set_attributes(self._context, principal, path, changes, self._tokens)

    def _final_path(self, original: Original) -> str:
        return self._destination + original.path.removeprefix(self._top.path)

    def _report_private(self) -> None:
        for path in self._private:
            self._options.progress.add_private(path)

    async def _save(self) -> None:
        if self._options.save is not None:
            await self._options.save()
