"""A session's open files, and the operations on paths with the semantics that POSIX clients expect."""

import dataclasses
import enum
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress

from callfs import paths
from callfs.backends.interfaces import IScratchSpace
from callfs.errors import (
    BadRequest,
    CallFSError,
    Conflict,
    DirectoryNotEmpty,
    FileAlreadyExists,
    FileNotFound,
    MetadataUnavailable,
    NotADirectory,
    NotAFile,
    PermissionDenied,
    RateLimited,
)
from callfs.fs.accounts.homes import HOMES
from callfs.fs.context import FileContext
from callfs.fs.deliveries import Deliveries, Step
from callfs.fs.handles.chmod import RecentWrites, log_if_ignored
from callfs.fs.handles.context import Entry, OnResult
from callfs.fs.handles.file import File, SessionState
from callfs.fs.handles.modes import CreationModes
from callfs.fs.handles.presence import Presence
from callfs.fs.handles.read_access import ReadAccess
from callfs.fs.handles.resuming import Interruptions, cannot_continue, cannot_read
from callfs.fs.handles.staged import Version
from callfs.fs.handles.write import despite_outage
from callfs.fs.session import Session
from callfs.fs.types import MoveRequest
from callfs.fs.write.vacated import inherited_mode
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.namespace.readers import copied_mode, needs_mark
from callfs.metadata.upload_marks import mark_name
from callfs.model import Inode, Preconditions, Principal
from callfs.runtime.deferreds import Signal
from callfs.sharing import Intent, ignores_local_modes, is_private

MAX_FILES_PER_USER = 1024
"""Maximum number of open files in all of a user's sessions in one process. A reader can buffer several MiB."""

_MAX_OPEN_ATTEMPTS = 8


class OpenMode(enum.Flag):
    """The flags of ``open``."""

    READ = enum.auto()
    WRITE = enum.auto()
    APPEND = enum.auto()
    CREATE = enum.auto()
    TRUNCATE = enum.auto()
    EXCLUSIVE = enum.auto()


def _check_not_appending(path: str, mode: OpenMode) -> None:
    if OpenMode.APPEND in mode and OpenMode.TRUNCATE not in mode:
        raise cannot_continue(path)


class Handle:
    """
    One use of an open file.

    :ivar has_changed: whether the file's content was changed through this handle.
    """

    def __init__(self, state: SessionState, file: File, mode: OpenMode) -> None:
        self.file = file
        self.is_readable = OpenMode.READ in mode
        self.is_writable = OpenMode.WRITE in mode
        self.has_changed = False
        self._appends = OpenMode.APPEND in mode
        self._access = ReadAccess(state, file)

    async def read(self, offset: int, length: int) -> bytes:
        """See :meth:`File.read`."""
        if not self.is_readable:
            raise PermissionDenied(f"{self.file.path} was not opened for reading")
        await self._access.check()
        await self._check_current()
        data = await self.file.read(offset, length)
        self._access.note_read()
        return data

    async def stat(self) -> Entry:
        """Return the file's attributes. A mount asks for them before it serves a read from its cache."""
        await self._check_current()
        return self.file.entry()

    async def _check_current(self) -> None:
        if self.is_readable and self.is_writable:
            await self._access.check_current()

    async def write(self, offset: int, data: bytes) -> None:
        """See :meth:`File.write`."""
        self._begin_change()
        await self.file.write(offset, data, self._appends, is_write_only=not self.is_readable)

    async def resize(self, size: int) -> None:
        """See :meth:`File.resize`."""
        await self._check_current()
        self._begin_change()
        await self.file.resize(size)

    def _begin_change(self) -> None:
        if not self.is_writable:
            raise PermissionDenied(f"{self.file.path} was not opened for writing")
        self.has_changed = True


class Handles:
    """The sessions of this process that have file handles."""

    def __init__(self, context: FileContext, scratch: IScratchSpace) -> None:
        self._context = context
        self._scratch = scratch
        self._by_user: dict[str, list[SessionState]] = {}
        self._keeping: dict[str, Signal] = {}

    def begin(self, principal: Principal, max_size: int, on_result: OnResult) -> HandleTable:
        """Return the empty table of a new session. The caller must pass it to :meth:`end`."""
        sessions = self._by_user.setdefault(principal.user, [])

        def files_of_user() -> list[File]:
            return [file for each in sessions for file in each.files]

        presence = Presence(self._context)
        context = dataclasses.replace(self._context, session_began_at=lambda: presence.input_at)
        state = SessionState(
            context=context,
            scratch=self._scratch,
            principal=principal,
            max_size=max_size,
            on_result=on_result,
            keeping=self._keeping,
            deliveries=Deliveries(context),
            presence=presence,
            files_of_user=files_of_user,
        )
        sessions.append(state)
        return HandleTable(state)

    async def end(self, table: HandleTable) -> None:
        """Put the unpublished changes of a session into the trash."""
        state = table.state
        # Keeping one file can take seconds, for which the other names must not stay reserved.
        freeing = [self._context.background.run(file.free_name()) for file in state.files]
        while state.files:
            await state.files.pop().close()
        for each in freeing:
            await each
        await state.deliveries.end()
        sessions = self._by_user[state.principal.user]
        sessions[:] = [each for each in sessions if each is not state]
        if not sessions:
            del self._by_user[state.principal.user]


class HandleTable:
    """
    The tree as a session sees it: the stored entries, and its own unpublished changes.

    Only one coroutine may use it at a time, and it must not be cancelled. Missing parent directories are never
    created. The methods raise the errors of :class:`callfs.fs.session.Session`.

    :ivar state: the front end keeps its ``principal`` and ``presence`` current.
    """

    def __init__(self, state: SessionState) -> None:
        self.state = state
        self._modes = CreationModes(state)
        self._writes = RecentWrites(state.context.now)
        self._interruptions = Interruptions(state)

    @property
    def _session(self) -> Session:
        return Session(self.state.context, self.state.principal)

    @property
    def has_changes(self) -> bool:
        """Whether any file has unpublished changes."""
        return any(file.is_dirty for file in self.state.files)

    def _files_within(self, path: str) -> Iterator[File]:
        return (file for file in self._usable_files() if paths.is_within(file.path, path))

    def _usable_files(self) -> Iterator[File]:
        return (file for file in self.state.files if not file.is_removed and file.error is None)

    def _changed_file(self, path: str) -> File | None:
        return next((file for file in self._usable_files() if file.is_dirty and file.path == path), None)

    async def _find(self, path: str, for_removal: bool = False) -> Inode | None:
        with suppress(FileNotFound):
            return await (self._session.stat_for_removal if for_removal else self._session.stat)(path)
        return None

    async def _parent_id(self, path: str) -> str:
        parent = await self._session.stat(paths.parent(path))
        if not parent.is_directory:
            raise NotADirectory(f"{parent.path} is a file, not a directory")
        return parent.id

    async def start_directory(self) -> str:
        """Return the directory for relative paths: that of a limited key, or else the user's home or the root."""
        principal, context = self.state.principal, self.state.context
        is_limited = principal.scope != paths.ROOT
        path = principal.scope if is_limited else paths.join(HOMES, principal.user)
        try:
            inode = await despite_outage(context, lambda: self._session.stat(path))
        except FileNotFound, PermissionDenied:
            return principal.scope
        if is_limited:
            return path if inode.is_directory else paths.parent(path)
        # Without stored users, anybody can create a directory at that path.
        return path if inode.is_directory and inode.owner == principal.user else paths.ROOT

    # Files.

    async def open(self, path: str, mode: OpenMode, permissions: int | None = None) -> Handle:
        """
        Open a file. The caller must pass the handle to :meth:`close`.

        :param permissions: the mode that the client requests for a new file; see :mod:`callfs.fs.handles.modes`.
        """
        if len(self.state.files_of_user()) >= MAX_FILES_PER_USER:
            raise RateLimited(f"your sessions have {MAX_FILES_PER_USER} open files; close some first")
        if OpenMode.WRITE in mode:
            file = await self._open_for_writing(path, mode, permissions)
        elif OpenMode.TRUNCATE in mode:
            raise BadRequest("a file can be truncated only if it is opened for writing")
        elif OpenMode.CREATE in mode and (OpenMode.EXCLUSIVE in mode or not await self._exists(path)):
            await self.close(await self.open(path, mode | OpenMode.WRITE, permissions))
            file = await self._open_for_reading(path)
        else:
            file = self._changed_file(path) or await self._open_for_reading(path)
        handle = Handle(self.state, file, mode)
        handle.has_changed = handle.is_writable and OpenMode.TRUNCATE in mode
        if not handle.is_writable:
            self._modes.note_read(file)
        file.writers += handle.is_writable
        file.readers += not handle.is_writable
        self.state.files.add(file)
        return handle

    async def _exists(self, path: str) -> bool:
        return self._changed_file(path) is not None or await self._find(path) is not None

    def _file_of(self, inode: Inode) -> File | None:
        """Return the open file that holds the current content of a stored one."""
        for file in self._usable_files():
            if file.upload.interrupted is not None:
                continue
            if file.path == inode.path and file.inode is not None and file.inode.content_id == inode.content_id:
                file.update(inode)
                file.parent_id = inode.parent_id
                return file
        return None

    async def _open_for_reading(self, path: str) -> File:
        if self._interruptions.shown_size(path) is not None:
            await self.stat(path, self._interruptions.is_mounted(path))
            if self._interruptions.shown_size(path) is not None:
                raise cannot_read(path)
        opened = await self._session.open(path)
        if (file := self._file_of(opened.inode)) is not None:
            opened.reader.close()
            return file
        version = Version(self.state.context, opened.inode, opened.reader)
        return File(self.state, path, opened.inode.parent_id, version)

    async def _open_for_writing(self, path: str, mode: OpenMode, permissions: int | None) -> File:
        file = self._changed_file(path)
        if file is None:
            return await self._open_unchanged(path, mode, permissions)
        if OpenMode.CREATE | OpenMode.EXCLUSIVE in mode:
            raise FileAlreadyExists(f"{path} already exists")
        await file.check_writable()
        if OpenMode.TRUNCATE in mode:
            await file.resize(0)
        return file

    async def _open_unchanged(self, path: str, mode: OpenMode, permissions: int | None) -> File:
        """Open a file for writing that this session has no unpublished changes to."""
        for attempts_left in reversed(range(_MAX_OPEN_ATTEMPTS)):
            try:
                file = await self._prepare_file(path, mode, permissions)
            except FileAlreadyExists:
                if OpenMode.EXCLUSIVE in mode or not attempts_left:
                    raise
                continue  # another client has created the file since the lookup
            # A handle without its content would refuse the first write. sshfs reports that only when the file is
            # closed, which shells and many other programs do not check.
            if await file.pin():
                return file
        raise Conflict(f"other clients kept replacing {path} while it was being opened; try again")

    async def _prepare_file(self, path: str, mode: OpenMode, permissions: int | None) -> File:
        """Return a file for writing to what is stored at a path now. Its content is not pinned yet."""
        state, interruptions = self.state, self._interruptions
        mark, inode = await interruptions.mark_at(path), await self._find(path)
        is_exclusive = OpenMode.CREATE | OpenMode.EXCLUSIVE in mode
        if inode is not None and is_exclusive:
            raise FileAlreadyExists(f"{path} already exists")
        await state.presence.check(path, inode)
        earlier, shown_size = await interruptions.find(path, inode, mark), interruptions.shown_size(path)
        if earlier is not None and interruptions.is_mounted(path):
            if not earlier.old_bytes:
                earlier = None
            else:
                _check_not_appending(path, mode)
        if (
            earlier is None
            and mark is not None
            and inode is not None
            and inode.size
            and mark.value.applies_to(inode)
        ):
            _check_not_appending(path, mode)  # a mount might never learn that the write has failed
        seems_to_exist = inode is not None or (earlier is not None and earlier.is_shown)
        if OpenMode.TRUNCATE in mode or is_exclusive:
            earlier = None
        if earlier is None:
            interruptions.forget(path)
            if shown_size is not None and not (OpenMode.TRUNCATE in mode or is_exclusive):
                raise cannot_continue(path)  # the file has changed since the client chose its offset
        if inode is not None:
            if inode.size:
                self._modes.forget_file(path)
            shared = self._file_of(inode) if earlier is None else None
            file = shared or File(state, path, inode.parent_id, Version(state.context, inode))
        elif OpenMode.CREATE in mode or seems_to_exist:
            file = await self._new_file(path, mode, permissions)
        else:
            raise FileNotFound(f"{path} does not exist")
        await file.check_may_open()
        if is_exclusive:
            await file.reserve_name()
        if earlier is not None and not seems_to_exist:
            await file.resize(0)  # this creates the file, and only its first write may end the mark
        file.upload.mark = mark
        if earlier is None and (OpenMode.TRUNCATE in mode or inode is None):
            try:
                await file.resize(0)
            except Exception:
                await file.free_name()
                raise
        file.upload.interrupted, file.upload.shown_size = earlier, shown_size
        return file

    async def _new_file(self, path: str, mode: OpenMode, permissions: int | None) -> File:
        state = self.state
        file = File(state, path, await self._parent_id(path), None)
        file.is_exclusive = OpenMode.EXCLUSIVE in mode or OpenMode.TRUNCATE not in mode
        inherited = await inherited_mode(state.context, state.principal, path, file.parent_id)
        file.mode = self._modes.of_file(path, permissions) if inherited is None else inherited
        self._modes.note_file(path, file, is_guarded=inherited is None and is_private(file.mode))
        await self._modes.protect_copied_directories(self._session, path)
        return file

    async def close(self, handle: Handle) -> None:
        """Publish the file, unless its changes are only those of other open handles. Release the handle."""
        file = handle.file
        try:
            if handle.has_changed or (handle.is_writable and file.writers == 1):
                await self.publish(file, stays_open=file.writers + file.readers > 1)
                self._interruptions.forget(file.path)
        finally:
            await self._release(handle)

    async def publish(self, file: File, stays_open: bool = True) -> None:
        """See :meth:`File.publish`."""
        is_new, has_changes = file.inode is None, file.is_dirty
        await file.publish(stays_open)
        if has_changes:
            self._writes.note(file.path, file.inode if is_new else None)

    async def _release(self, handle: Handle) -> None:
        file = handle.file
        file.writers -= handle.is_writable
        file.readers -= not handle.is_writable
        if not file.writers and not file.readers:
            self.state.files.discard(file)
            await file.close()

    async def truncate(self, path: str, size: int) -> None:
        """Set the size of a file. If the session is writing it, that is published with the other changes."""
        handle = await self.open(path, OpenMode.WRITE)
        try:
            await handle.resize(size)
            if handle.file.writers == 1:
                await self.publish(handle.file, stays_open=handle.file.readers > 0)
        finally:
            await self._release(handle)

    # Attributes.

    async def stat(self, path: str, is_mount: bool = False) -> Entry:
        """
        Return the attributes of a file or directory.

        :param is_mount: whether the request may come from a mount; see :mod:`callfs.fs.handles.resuming`.
        """
        if (file := self._changed_file(path)) is not None:
            return file.entry()
        try:
            inode = await self._session.stat(path)
        except FileNotFound:
            if (progress := await self._progress(path, None, is_mount)) is None:
                raise
            return progress
        # curl asks for the size of a download after opening it.
        is_being_read = any(each.readers and each.path == path for each in self._usable_files())
        if inode.is_directory or is_being_read:
            return Entry.of(inode)
        return await self._progress(path, inode, is_mount) or Entry.of(inode)

    async def _progress(self, path: str, inode: Inode | None, is_mount: bool = False) -> Entry | None:
        return await self._interruptions.progress(path, inode, await self._interruptions.mark_at(path), is_mount)

    async def list(self, path: str, page_size: int, is_mount: bool = False) -> AsyncIterator[list[Entry]]:
        """Yield the entries of a directory in pages, at least one. Pages may be empty."""
        page = await self._session.list_page(path, limit=page_size)
        files = (file for file in self._usable_files() if file.is_dirty and paths.parent(file.path) == path)
        changed = {file.path: file.entry() for file in files}
        own = list(changed.values())
        for start in range(0, len(own), page_size):
            yield own[start : start + page_size]
        marks = await self._interruptions.marks_in(path)
        for file in self._usable_files() if marks else ():
            if file.readers:  # a mount would stop reading at the progress
                marks.pop(mark_name(self.state.principal, file.path), None)
        while True:
            yield [
                await self._interruptions.listed(each, marks, is_mount)
                for each in page.entries
                if each.path not in changed
            ]
            if page.after is None:
                return
            page = await self._session.list_page(path, after=page.after, limit=page_size)

    async def set_attributes(self, target: str | Handle, mode: int | None, mtime: int | None) -> None:
        """Set the mode and the modification time. Those of unpublished content are published with it."""
        file = self._changed_file(target) if isinstance(target, str) else target.file
        path = target if isinstance(target, str) else target.file.path
        if file is not None and file.error is not None:
            raise file.error
        is_pending = file is not None and (file.is_dirty or file.is_removed)
        if mtime is not None:
            self._writes.note_time(path)
        elif is_pending:
            self._writes.note(path)
        if file is not None and is_pending and mtime is not None:
            file.set_mtime(mtime)
            mtime = None
        chain: Sequence[Inode] = ()
        if mode is not None:
            self._modes.forget(path)
            with suppress(MetadataUnavailable):  # without the ancestors, a closed mode makes a new file private
                chain = await self.state.context.metadata.get_chain(path)
            if file is not None and is_pending and (file.inode is None or file.is_removed):
                self._set_new_mode(file, mode, chain)
                return
        if (changes := AttributeChanges(mode=mode, mtime=mtime)).any():
            await self._set_stored_attributes(path, file, changes, chain)

    def _set_new_mode(self, file: File, mode: int, chain: Sequence[Inode]) -> None:
        """Set the mode with which a new file will be published."""
        if self._reopens(file.path, None, mode):
            file.mode = mode
        elif is_private(mode) and not is_private(file.mode) and not ignores_local_modes(chain):
            file.mode = mode
            self._modes.guard(file.path, None)
        else:
            file.mode = copied_mode(file.mode, mode)
        file.next_mode = mode if is_private(mode) and file.mode != mode and needs_mark(mode) else None
        log_if_ignored(self.state.principal.user, file.path, mode, file.mode)

    def _reopens(self, path: str, stored: Inode | None, mode: int | None) -> bool:
        """Return whether a mode undoes the session's guess that a new file is private. That works only once."""
        created = self._modes.created(path, stored)
        if mode is None or is_private(mode) or created is None or not created.is_guarded:
            return False
        self._modes.note_file(path, created.file, is_guarded=False)
        return True

    async def _set_stored_attributes(
        self, path: str, file: File | None, changes: AttributeChanges, chain: Sequence[Inode]
    ) -> None:
        stored = chain[-1] if chain and chain[-1].path == path else None
        # Another client may have put a different file at the path of a handle.
        etags: tuple[str, ...] | None = None
        if file is not None and file.inode is not None:
            etags = (file.inode.etag or "",)
        elif self.state.presence.has_left:
            etags = await self.state.presence.check(path, await self._find(path, for_removal=True))
        closes = opens = False
        if stored is not None and (mode := changes.mode) is not None:
            closes = is_private(mode) and not is_private(stored.mode)
            if closes and not (self._writes.has_created(stored) and not ignores_local_modes(chain[:-1])):
                closes = False
                self._writes.check_chmod(
                    self.state.principal.user, await self._session.stat_for_removal(path), mode
                )
            opens = self._reopens(path, stored, mode)
            if (closes or opens) and not stored.is_directory:
                etags = etags or (stored.etag or "",)
        inode = await self.state.set_attributes(path, changes, Preconditions(if_match=etags), closes or opens)
        if closes:
            self._modes.guard(path, inode)
        for each in self._files_within(path):
            if each.path == path:
                each.update(inode)

    # Names.

    async def create_directory(self, path: str, permissions: int | None = None) -> None:
        """Create a directory. For the requested mode, see :mod:`callfs.fs.handles.modes`."""
        if await self._exists(path):
            raise FileAlreadyExists(f"{path} already exists")
        conditions = Preconditions(inside=await self._parent_id(path))
        access = await self._session.access(paths.parent(path))
        written = await self._session.create_directory(path, conditions)
        if not written.created:
            raise FileAlreadyExists(f"{path} already exists")
        if not access.may_change_new(path):
            await self.state.deliveries.note(self.state.principal, written.inode)
        self._modes.note_directory(path, permissions)
        self._writes.note(path, written.inode)

    async def remove_directory(self, path: str) -> None:
        """Remove an empty directory."""
        self._check_no_changes_below(path)
        await self._session.remove(path, directory_expected=True)
        self._modes.forget(path)
        self._writes.note(paths.parent(path))

    def _check_no_changes_below(self, path: str) -> None:
        if any(file.is_dirty and file.path != path for file in self._files_within(path)):
            raise DirectoryNotEmpty(f"{path} isn't empty")

    async def remove_file(self, path: str) -> None:
        """Remove a file. Its open handles stay usable."""
        file = self._changed_file(path)
        if file is None or file.inode is not None:
            await self._remove_stored(path)
            self._writes.note(paths.parent(path))
        await self._forget(path)
        await self._interruptions.abandon(path)

    async def abandon_upload(self, path: str) -> None:
        """Give up the key's unfinished upload to a path, so that the key sees the stored file again."""
        await self._interruptions.abandon(path)

    async def _remove_stored(self, path: str) -> None:
        try:
            inode = await self._session.stat_for_removal(path)
        except FileNotFound:
            if await self._progress(path, None) is None:
                raise
            return
        if inode.is_directory:
            raise NotAFile(f"{path} is a directory")
        etags = await self.state.presence.check(path, inode)

        async def remove(stamp: str | None) -> None:
            conditions = Preconditions(if_match=etags, delivery=stamp)
            await self._session.remove(path, preconditions=conditions, is_save=True)

        await self.state.deliveries.attempt(self.state.principal, path, Step.REMOVE, remove)

    async def _forget(self, path: str) -> None:
        for file in list(self._files_within(path)):
            await file.note_removed()

    async def rename(self, source: str, destination: str, overwrite: bool) -> None:
        """
        Move a file or directory. An open file is published first, and its handles follow it.

        :param overwrite: whether to replace a file with a file, or an empty directory with a directory.
        """
        if source == destination:
            await self.stat(source)
            return
        self._check_no_changes_below(destination)
        if not overwrite and self._changed_file(destination) is not None:
            raise FileAlreadyExists(f"{destination} already exists")
        parent_id = await self._parent_id(destination)
        if (changed := self._changed_file(source)) is not None:
            await self.publish(changed)
        await self._move(source, destination, overwrite)
        await self._forget(destination)
        self._modes.forget(source)
        await self._interruptions.abandon(source)
        await self._interruptions.abandon(destination)
        for file in list(self._files_within(source)):
            file.path = destination + file.path[len(source) :]
            if file.path == destination:
                file.parent_id = parent_id
                with suppress(CallFSError):  # the file may have inherited the mode of the one that it replaced
                    file.update(await self._session.stat(destination))

    async def _move(self, source: str, destination: str, overwrite: bool) -> None:
        session = self._session
        inode = await session.stat_for_removal(source)
        replaced = await self._find(destination, for_removal=True) if overwrite else None
        if replaced is not None and replaced.is_directory != inode.is_directory:
            raise (NotAFile if replaced.is_directory else NotADirectory)(
                f"a file and a directory cannot replace each other; remove {destination} first"
            )
        presence = self.state.presence
        etags, replaced_etags = await presence.check(source, inode), await presence.check(destination, replaced)
        if presence.has_left and replaced is None:
            overwrite = False
        created = self._modes.created(source, inode)
        opened_at = None if created is None else created.file.opened_at
        # rsync gives its temporary file the local mode, which must not close the file that it saves.
        is_local = created is not None and created.has_local_mode_for(inode)
        if is_local:
            etags = etags or (inode.etag or "",)

        async def move(stamp: str | None) -> Inode:
            request = MoveRequest(
                source=source,
                destination=destination,
                overwrite=overwrite,
                attributes=AttributeChanges(mode=inode.mode if is_local else None),
                readers=Intent.LOCAL if is_local else None,
                preconditions=Preconditions(if_match=etags, delivery=stamp),
                destination_if_match=replaced_etags,
                is_save=True,
                opened_at=opened_at,
            )
            moved = await session.move(request)
            if is_local:
                log_if_ignored(self.state.principal.user, destination, inode.mode, moved.inode.mode)
            self._writes.note_move(source, destination, is_replacing=replaced is not None)
            self._modes.forget_file(source)
            self._modes.forget_file(destination)
            if created is not None and moved.was_closed:  # the editor may yet give it the mode of the shared file
                self._modes.note_file(destination, created.file, created.is_guarded)
            return moved.inode

        await self.state.deliveries.attempt(self.state.principal, source, Step.RENAME, move)
