"""
One open file.

Writes that start at offset 0 and follow each other stream through the write pipeline. Any other access first moves
the streamed content into the staged copy, from which the file is then published.

A change that fails makes the file unusable, so that closing it cannot publish content with a piece missing. Its
changes then go to the trash, as do those of a file that is never closed.
"""

import sys
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from callfs import paths
from callfs.errors import CallFSError, Conflict, MetadataUnavailable, PayloadTooLarge, PermissionDenied
from callfs.fs.access import access_to
from callfs.fs.deliveries import Step
from callfs.fs.handles.context import Entry, SessionContext
from callfs.fs.handles.reservations import NameReservation
from callfs.fs.handles.resuming import (
    RESUMABLE_BYTES,
    Interrupted,
    cannot_continue,
    cannot_read,
    check_nothing_missing,
)
from callfs.fs.handles.staged import MEMORY_BYTES, StagedCopy, Version
from callfs.fs.handles.unfinished import Unfinished
from callfs.fs.handles.upload import Upload
from callfs.fs.handles.write import HandlePublisher, Stream, despite_outage, store_staged
from callfs.fs.leftovers import with_room
from callfs.fs.quotas import check_size
from callfs.fs.upload_index import quota_holders
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import CHECKSUMS_HEADER, WriteSpec
from callfs.metadata import user_attributes
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.decisions.tree.deliveries import stamp_of
from callfs.metadata.quotas import Totals
from callfs.metadata.system_attributes import RENAMED_FROM
from callfs.model import FILE_MODE, Inode, Preconditions
from callfs.permissions import OTHERS_MAY_READ
from callfs.runtime.quantities import size_text
from callfs.runtime.requesters import client_of
from callfs.sharing import closed, is_private
from callfs.storage.content.new_content import CopiesPlan
from callfs.storage.placement.rules import LOCAL_BACKEND

MAX_STREAMS = 4
"""Maximum number of a session's files that stream at once. Each stream has buffers of several MiB."""

_QUOTA_STEP_BYTES = 4 * 1024 * 1024
"""The growth after which a file under a quota is checked again, because other files grow too."""


@dataclass
class SessionState(SessionContext):
    """
    The state that the open files of a session share.

    :param files_of_user: returns the open files of all the user's sessions in this process.
    """

    files_of_user: Callable[[], Collection[File]]
    files: set[File] = field(default_factory=set)


class File:
    """
    An open file. Only one coroutine may use it at a time.

    :param base: the stored file, or ``None`` for a new one.
    :ivar inode: the stored file that this one was opened from or last published as.
    :ivar parent_id: the directory that must contain the file when it is published.
    :ivar mode: the mode that the file gets if publishing creates it.
    :ivar next_mode: a closed mode that a new file has ignored. It is set again after publishing, to record that.
    :ivar is_dirty: whether the file has unpublished changes.
    :ivar is_removed: whether the session has removed or replaced the file. It is then never published.
    :ivar is_exclusive: whether publishing must not replace a file that another client has created meanwhile.
    :ivar opened_at: when the file was opened, which is when an upload begins.
    :ivar error: the error that made the file unusable.
    :ivar upload: the progress of the unpublished changes.
    """

    def __init__(self, state: SessionState, path: str, parent_id: str, base: Version | None) -> None:
        self.path = path
        self.parent_id = parent_id
        self.inode = None if base is None else base.inode
        self.mode = FILE_MODE if self.inode is None else self.inode.mode
        self.next_mode: int | None = None
        self.is_dirty = self.is_removed = self.is_exclusive = False
        self.opened_at = state.context.now()
        self.error: Exception | None = None
        self.readers = self.writers = 0
        self.upload = Upload(state)
        self._state = state
        self._staged = StagedCopy(state.scratch, base)
        self._stream: Stream | None = None
        self._reservation: NameReservation | None = None
        self._sequential_bytes: int | None = 0
        """The length of the prefix that was written in order, or ``None`` after any other write."""
        self._is_edit = base is not None
        """Whether the content derives from ``inode``, which must then still be current when it is replaced."""
        self._mtime: int | None = None
        self._changed_at = 0
        self._needs_check = False
        """Whether publishing has changed what :meth:`check_writable` found. A key may allow only creation."""
        self._is_delivery = False
        """Whether the key may not change the stored file, except to finish its upload."""
        self._allowed_bytes = -1

    @property
    def size(self) -> int:
        """The current size."""
        return self._staged.size

    def entry(self) -> Entry:
        """Return the file's current attributes."""
        if (earlier := self.upload.interrupted) is not None and earlier.is_shown:
            progress = earlier.entry(self._state.principal.user)
            self.upload.shown_size = progress.size
            return progress
        if self.inode is not None and not self.is_dirty:
            return replace(Entry.of(self.inode), path=self.path)
        owner = self._state.principal.user if self.inode is None else self.inode.owner
        mtime = self._changed_at if self._mtime is None else self._mtime
        return Entry(self.path, False, self.size, self.mode, mtime, owner)

    def update(self, inode: Inode) -> None:
        """Adopt the current attributes of the stored file, unless it has other content by now."""
        if self.inode is not None and self.inode.content_id == inode.content_id:
            self.inode, self.mode = inode, inode.mode

    def set_mtime(self, mtime: int) -> None:
        """Set the modification time with which the changes are published. A later change resets it."""
        self._mtime = mtime

    async def _set_mode(self, mode: int) -> None:
        assert self.inode is not None
        state = self._state
        change = partial(state.set_attributes, self.path, AttributeChanges(mode=mode))
        unchanged = Preconditions(if_match=(self.inode.etag or "",))
        self.update(await despite_outage(state.context, lambda: change(unchanged)))

    async def check_may_open(self) -> None:
        """Like :meth:`check_writable`, for a new handle. That cannot continue what earlier ones have published."""

        async def check(stamp: str | None) -> Inode | None:
            if stamp is not None and (self.inode is None or stamp != stamp_of(self.inode)):
                stamp = None  # another file has taken the path
            await self._check_publication(stamp)
            self._is_delivery |= stamp is not None
            return self.inode

        await self._state.deliveries.attempt(self._state.principal, self.path, Step.FILL, check)

    async def check_writable(self) -> None:
        """Raise the error that publishing would raise now, as far as that is known without content."""
        await self._check_publication(self._stamp())

    def _stamp(self) -> str | None:
        if self.inode is None or not self._is_delivery:
            return None
        return self._state.deliveries.own_stamp(self.inode)

    def _check_keeps_delivered(self, offset: int) -> None:
        """Refuse a change from an offset on, if the key may only add to what it has published."""
        if self._is_delivery and offset < self._stored_bytes:
            raise PermissionDenied(f"the level append cannot change the part of {self.path} that has been stored")

    @property
    def _is_create_only(self) -> bool:
        # A file that another client has created meanwhile would keep its mode, and expose private content.
        return self.inode is None and (self.is_exclusive or not self.mode & OTHERS_MAY_READ)

    async def _check_publication(self, stamp: str | None) -> None:
        context, conditions = self._state.context, Preconditions(inside=self.parent_id, delivery=stamp)
        spec = WriteSpec(create_only=self._is_create_only, preconditions=conditions)
        publisher = Publisher(context, self._state.principal, self.path, spec)
        plan = await Write(publisher).check()
        if self.inode is None:
            self._is_delivery = not publisher.access.may_change_new(self.path)
        if isinstance(plan, CopiesPlan) and plan.copies and list(plan.nodes) == [context.settings.instance_id]:
            await self._state.scratch.check_space(MEMORY_BYTES)

    async def reserve_name(self) -> None:
        """Exclude other exclusive opens until this new file is published, removed or released."""
        context = self._state.context
        reservation = NameReservation(context, self._state.principal.key_id, self.path, self.parent_id)
        await reservation.acquire()
        self._reservation = reservation

    async def free_name(self) -> None:
        """End the reservation, if there is one."""
        reservation, self._reservation = self._reservation, None
        if reservation is not None:
            await reservation.release()

    async def note_removed(self) -> None:
        """Record that the session has removed or replaced the file."""
        self.is_removed = True
        await self.free_name()

    async def pin(self) -> bool:
        """Keep the stored content readable even if another client replaces it. Return false if it is too late."""
        if self._staged.base is not None and self._staged.base_bytes:
            return await self._staged.base.pin()
        return True

    async def read(self, offset: int, length: int) -> bytes:
        """Return a range, or fewer bytes if the file ends first."""
        if self.upload.interrupted is not None and self.upload.shown_size is not None:
            raise cannot_read(self.path)
        if self._stream is not None or self.error is not None:
            await self._guarded(self._stop_streaming)
        return await self._staged.read(offset, length)

    async def write(self, offset: int, data: bytes, appends: bool, is_write_only: bool) -> None:
        """
        Write at any offset. A gap is filled with zeros.

        :param appends: whether to write at the end. The offset then only tells where the client expects that to be.
        :param is_write_only: whether the handle cannot read, as is usual for an upload.
        """
        if not data:
            return
        if not self.upload.has_data:
            await self._guarded(lambda: self._begin_writing(offset, data, appends, is_write_only))
        await self._guarded(lambda: self._write(self.size if appends else offset, data))

    async def resize(self, size: int) -> None:
        """Truncate the file, or extend it with zeros."""
        if self.error is None:
            self._check_keeps_delivered(size)
            await self._check_change(size)  # a refusal leaves the file usable
        await self._guarded(lambda: self._resize(size))

    async def publish(self, stays_open: bool = True) -> None:
        """
        Store the changes atomically and durably.

        :raises callfs.errors.Conflict: another client has changed the file. The message names the file that holds
            this session's content instead.
        """
        await self._guarded(self._publish)
        if stays_open:
            await self.pin()
        if self.next_mode is not None and not self.is_dirty:
            mode, self.next_mode = self.next_mode, None
            with suppress(CallFSError):  # the content is stored, and so is the mode
                await self._set_mode(mode)

    async def close(self) -> None:
        """Release the file, and put its unpublished changes into the trash."""
        if self.is_dirty and not self.is_removed:
            self._state.on_result(self.path, self.size, CancelledError())
        self.is_dirty = False
        await self._release(CancelledError())

    async def _release(self, cause: Exception) -> None:
        # A client that reconnects needs both, so neither waits for the other.
        freeing = self._state.context.background.run(self.free_name())
        await self._release_content(cause)
        await freeing

    async def _release_content(self, cause: Exception) -> None:
        state, upload, stream, staged = self._state, self.upload, self._stream, self._staged
        self._stream = None
        if not upload.has_data or self.is_removed:
            if stream is not None:
                await stream.abort()
            await staged.close()
            return
        self.upload, self._staged = Upload(state), StagedCopy(state.scratch, None)
        unfinished = Unfinished(state, self.path, self.parent_id, self.inode, self.mode, upload, stream, staged)
        await unfinished.keep(cause)

    async def _guarded(self, change: Callable[[], Awaitable[None]]) -> None:
        if self.error is not None:
            raise self.error.with_traceback(None)
        try:
            await change()
        except Exception as error:
            self.error, self.is_dirty = error, False
            self._state.on_result(self.path, self.size, error)
            await self._release(error)
            raise

    async def _begin_writing(self, offset: int, data: bytes, appends: bool, is_write_only: bool) -> None:
        """Find out from the first write whether the client resumes an upload, starts one, or edits the file."""
        state, upload = self._state, self.upload
        if (earlier := upload.interrupted) is not None:
            item = await upload.follow(earlier, offset, data, appends, is_write_only)
            await self._take_over(earlier, item, offset)
        elif self.inode is None:
            if appends and self.size < offset <= state.max_size:  # the start of the upload has been lost
                raise cannot_continue(self.path)
            upload.is_whole = not appends
        elif self.inode.size and not self.is_dirty and (offset or appends):
            if (appends or offset >= self.size) and upload.mark and upload.mark.value.applies_to(self.inode):
                raise cannot_continue(self.path)  # a late resume takes the old size for its progress
            if offset > self.size:
                check = partial(check_nothing_missing, state.context, state.principal.user, self.inode)
                await despite_outage(state.context, check)
        elif not offset and not appends and is_write_only and not self.is_removed:
            await upload.start(self.path, self.inode)  # scp truncates the file only at the end
        if not offset:
            await upload.record_start(self.path, data)

    async def _take_over(self, earlier: Interrupted, item: Inode | None, offset: int) -> None:
        """Replace the old content with what an interrupted upload has left before an offset."""
        if item is None and not earlier.old_bytes:
            return
        await self._staged.close()
        self._staged = StagedCopy(self._state.scratch, None if item is None else Version(self._state.context, item))
        self._staged.resize(offset)
        self._is_edit = False
        if self.inode is None and not is_private(self.mode):
            self.mode = earlier.mark.value.mode
        await self.pin()

    async def _write(self, offset: int, data: bytes) -> None:
        state, end = self._state, offset + len(data)
        size = max(self.size, end)
        self._check_keeps_delivered(offset)
        await self._check_change(size)
        is_next = offset == self._sequential_bytes
        is_long_upload = is_next and offset <= MEMORY_BYTES < end
        if is_long_upload and not self.upload.is_whole and self._stored_bytes and not self.is_removed:
            await self.upload.start(self.path, self.inode)
        if offset <= RESUMABLE_BYTES < end and not self.is_removed:
            await self.upload.mark_large(self.path, self.inode, self.mode)
        self._mark_changed()
        self._sequential_bytes = end if is_next else None
        if is_long_upload and self._stream is None and self._may_stream():
            data = await self._staged.read(0, offset) + data
            self._stream = Stream(state, self.path, self._spec(), self._staged, self._check_staging)
        if is_next and self._stream is not None and self._stream.is_open:
            self._staged.resize(size)
            await self._stream.send(data)
        else:
            await self._stop_streaming()
            await self._staged.write(end - len(data), data)
        self.upload.note_write(offset, end, self._changed_at)

    async def _resize(self, size: int) -> None:
        if size and (earlier := self.upload.interrupted) is not None and earlier.is_shown:
            raise cannot_continue(self.path)
        if not size and not self.is_removed:
            await self.upload.start(self.path, self.inode, truncates=True)
        self.upload.note_resize(size)
        if size == self.size and self.inode is not None and size:
            return
        self._mark_changed()
        if self._stream is not None and size < self._stream.position:
            await self._stop_streaming()
        self._staged.resize(size)
        if self._sequential_bytes is not None:
            self._sequential_bytes = min(self._sequential_bytes, size)
        if not size:
            self._is_edit = False

    def _may_stream(self) -> bool:
        state = self._state
        if sum(each._stream is not None for each in state.files) >= MAX_STREAMS:
            return False
        if LOCAL_BACKEND not in state.context.backends:
            return True  # the staged copy would be in the temporary directory, which may be small or in memory
        return state.context.memory.would_admit(client_of(state.principal), "upload")

    async def _stop_streaming(self) -> None:
        if self._stream is not None:
            await self._stream.stage()
            self._stream = self._sequential_bytes = None

    def _mark_changed(self) -> None:
        self.is_dirty, self._mtime, self._changed_at = True, None, self._state.context.now()
        if self._is_delivery and self.inode is not None:
            self._state.deliveries.note_write(self.inode)

    async def _check_change(self, size: int) -> None:
        """Check that the file may change and have a size. An outage postpones the checks that need the store."""
        if size > self._state.max_size:
            raise PayloadTooLarge(
                f"{self.path} would exceed the limit of {size_text(self._state.max_size)} for a file"
            )
        on_disk = 0 if self.upload.is_resumed else self._staged.disk_bytes  # it must fit wherever its start did
        needed = max(size, on_disk and on_disk + self._stored_bytes)
        if needed <= self._allowed_bytes:
            return
        limit: int | None = needed + _QUOTA_STEP_BYTES
        with suppress(MetadataUnavailable):
            if self._needs_check and not self.is_removed:
                await self._follow_parent()
                await self.check_writable()
            self._needs_check = False
            limit = await self._check_quotas(needed)
        self._allowed_bytes = sys.maxsize if limit is None else min(limit, needed + _QUOTA_STEP_BYTES)

    async def _check_staging(self, size: int) -> None:
        with suppress(MetadataUnavailable):
            await self._check_quotas(size + self._stored_bytes)

    async def _follow_parent(self) -> None:
        """Update the path if another client has moved the file's directory to where the user can see it."""
        metadata = self._state.context.metadata
        parent = await metadata.get_by_id(self.parent_id)
        if parent is not None and parent.path != paths.parent(self.path) and paths.is_reachable(parent.path):
            access = await access_to(metadata, self._state.principal, parent.path)
            if access.level_at(parent.path):
                self.path = paths.canonical(paths.join(parent.path, paths.name(self.path)))

    @property
    def _stored_bytes(self) -> int:
        return 0 if self.inode is None else self.inode.size

    async def _check_quotas(self, size: int) -> int | None:
        """Check a size together with the growth and the staged copies of the user's other open files."""
        context, principal = self._state.context, self._state.principal
        chain = await context.metadata.get_chain(self.path)
        existing = chain[-1] if chain[-1].path == self.path else None
        others = [
            (each.path, max(each.size - each._stored_bytes, each._staged.disk_bytes))
            for each in self._state.files_of_user()
            if each.is_dirty and each is not self
        ]
        reserved = {}
        for holder in quota_holders(principal, chain, self.path):
            start = paths.subtree_start(holder or paths.ROOT)
            sizes = [growth for path, growth in others if path.startswith(start)]
            reserved[holder] = Totals(len(sizes), sum(sizes))
        check = partial(check_size, context, principal, self.path, chain, existing, size, reserved)
        return await with_room(context, check, principal)

    def _spec(self) -> WriteSpec:
        edited = self.inode if self._is_edit else None
        if_match = None if edited is None else (edited.etag or "",)
        return WriteSpec(
            create_only=self._is_create_only,
            preconditions=Preconditions(if_match=if_match, inside=self.parent_id, delivery=self._stamp()),
            content_type=None if edited is None else edited.content_type,
            headers=None if edited is None else _headers_after_edit(edited),
            mode=None if self.mode == FILE_MODE else self.mode,
            mtime=self._mtime,
            save_began=self.opened_at,
        )

    async def _publish(self) -> None:
        if self.is_removed:
            return
        self.upload.check_complete(self.path, self.size)
        if not self.is_dirty:
            return
        state = self._state
        await despite_outage(state.context, self._follow_parent)
        if self.inode is not None:  # the file may have become private, and a conflict would store a copy of it
            current = await despite_outage(state.context, lambda: state.context.metadata.get(self.path))
            if current is not None and is_private(current.mode):
                self.mode = closed(self.mode)
        if self._reservation is not None:
            await despite_outage(state.context, self._reservation.confirm)
        if (stream := self._stream) is not None and stream.is_open:
            publisher: HandlePublisher = stream
            written = await stream.finish(self.path, self._spec())
        else:
            await self._stop_streaming()
            publisher, written = await despite_outage(state.context, self._store_staged)
        upload, self.upload = self.upload, Upload(state)
        state.on_result(publisher.path, self.size, None)
        if publisher.conflict is not None:
            raise Conflict(
                f"another client has changed or locked {self.path} while it was open; your version was saved as "
                f"{publisher.path}"
            )
        self.is_dirty, self._stream, self._sequential_bytes, self._is_edit = False, None, 0, True
        self._allowed_bytes, self._needs_check = -1, True
        inode = written.inode
        self.inode, self.mode = inode, inode.mode
        await self._staged.close()
        self._staged = StagedCopy(state.scratch, Version(state.context, inode))
        await self.free_name()
        await upload.note_published()
        if self._is_delivery:
            await state.deliveries.note(state.principal, inode)

    async def _store_staged(self) -> tuple[HandlePublisher, Written]:
        state = self._state
        publisher = HandlePublisher(state, self.path, self._spec())
        await publisher.check_sender()  # the key may have been revoked during an outage
        return publisher, await store_staged(publisher, self._staged, state.max_size)


def _headers_after_edit(inode: Inode) -> dict[str, str] | None:
    """Return a file's tags, user metadata and response headers, without those that describe its old bytes."""
    headers = inode.headers or {}
    kept = {name: value for name, value in headers.items() if not name.startswith((":", "{"))}
    kept |= user_attributes.to_headers(user_attributes.tags_in(headers), user_attributes.metadata_in(headers))
    return {name: value for name, value in kept.items() if name not in (CHECKSUMS_HEADER, RENAMED_FROM)} or None
