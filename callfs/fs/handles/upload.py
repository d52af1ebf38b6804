"""The progress of the changes to one open file, and the mark that lets its key resume them."""

from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from callfs.errors import CallFSError, Conflict
from callfs.fs.handles.context import SessionContext
from callfs.fs.handles.resuming import Interrupted, Mark, cannot_continue, delete_mark, start_digest
from callfs.fs.handles.write import RETRY_SECONDS, despite_outage
from callfs.metadata.commands import AddRecords, Purge, PurgeReason, WriteRecords
from callfs.metadata.records import DropRecords, Stored, key_range
from callfs.metadata.upload_marks import UPLOAD_MARKS, UploadMark, content_stamp, mark_name
from callfs.model import Inode

_MIN_RECOGNIZED_BYTES = 8192
"""A shorter first write is usually the whole file, for which recording a digest would not be worth a commit."""


class Upload:
    """
    The changes to a file since it was opened or last published.

    :ivar mark: the key's mark at the file's path, as this session has last read or written it.
    :ivar interrupted: an earlier upload that the first change must continue or start over.
    :ivar shown_size: the progress of that upload, if the client has been given it.
    :ivar is_whole: whether the client is sending a whole file, which it may resume, and not changing a part of one.
    :ivar has_data: whether the client has written anything.
    :ivar prefix_bytes: the length of the prefix that the client has sent without a gap.
    :ivar end: the end of the furthest write.
    """

    def __init__(self, state: SessionContext) -> None:
        self.mark: Mark | None = None
        self.interrupted: Interrupted | None = None
        self.shown_size: int | None = None
        self.is_whole = self.has_data = False
        self.prefix_bytes = self.end = 0
        self._state = state
        self._began_at = self._written_at = state.context.now()
        self._is_marked = self._is_truncating = False
        self._resumed: Inode | None = None
        self._min_size: int | None = None
        """If the client may mean to edit the old content, the size that it must write without a gap, or set."""

    @property
    def is_resumed(self) -> bool:
        """Whether it continues the content of an interrupted upload."""
        return self._resumed is not None

    async def start(self, path: str, target: Inode | None, truncates: bool = False) -> None:
        """Start to send a whole file. If it replaces content, that is marked durably before this returns."""
        self.is_whole, self.interrupted, self._resumed = True, None, None
        self._is_truncating |= truncates
        if self._is_marked:
            return
        context = self._state.context
        if target is None or not target.size:
            if self.mark is not None:  # the progress of other content must not be shown for this upload
                drop = DropRecords(*key_range(self.mark.key))
                command = WriteRecords(at=context.now(), lock=self.mark.key, writes=(drop,))
                await despite_outage(context, partial(context.metadata.apply, command))
                self.mark = None
            return
        await self._put_mark(path, self._new_mark(target, target.mode))

    async def mark_large(self, path: str, target: Inode | None, mode: int) -> None:
        """Mark a new file that has become worth resuming, so that a later upload to its path can supersede it."""
        is_needed = self.is_whole and not self._is_marked and self.mark is None
        if is_needed:
            with suppress(CallFSError):  # no old content is at stake, so the upload need not wait or fail
                await self._put_mark(path, self._new_mark(target, mode), seconds=0)

    def _new_mark(self, target: Inode | None, mode: int) -> UploadMark:
        return UploadMark(
            self._began_at, "" if target is None else target.id, content_stamp(target), mode, self._is_truncating
        )

    async def _put_mark(self, path: str, value: UploadMark, seconds: float = RETRY_SECONDS) -> None:
        context, name = self._state.context, mark_name(self._state.principal, path)
        mark = Stored(UPLOAD_MARKS.prefix + name, name, value, msgspec.msgpack.encode(value))
        command = AddRecords(at=context.now(), lock=mark.key, writes=UPLOAD_MARKS.put(name, value))
        await despite_outage(context, partial(context.metadata.apply, command), seconds)
        self.mark, self._is_marked = mark, True

    async def follow(
        self, earlier: Interrupted, offset: int, data: bytes, appends: bool, is_write_only: bool
    ) -> Inode | None:
        """
        Judge the first write after an interrupted upload. Return the item that has the bytes before it, if any.

        :raises callfs.errors.Conflict: the write neither continues that upload nor starts over.
        """
        self.interrupted = None
        if not await self._may_follow(earlier, offset, data, appends, is_write_only):
            if earlier.is_shown and not earlier.old_bytes:  # the next attempt can safely start over
                await self._put_mark(earlier.path, replace(earlier.mark.value, item_id=""))
            raise cannot_continue(earlier.path)
        expects_no_old_content = bool(offset) or appends or self.shown_size == 0
        self._is_truncating = not earlier.old_bytes or (earlier.mark.value.is_truncating and expects_no_old_content)
        if not self._is_truncating:
            self._min_size = earlier.old_bytes
        if not offset:
            await self.start(earlier.path, earlier.target)
            return None
        self.is_whole, self._resumed = True, earlier.item
        self.prefix_bytes = self.end = offset
        return earlier.item

    async def _may_follow(
        self, earlier: Interrupted, offset: int, data: bytes, appends: bool, is_write_only: bool
    ) -> bool:
        if not offset:
            if appends and self.shown_size:
                return False  # the client does not say where it is
            if not earlier.is_shown or (not appends and (is_write_only or self.shown_size == 0)):
                return True
        return await earlier.is_continued_by(self._state.context, offset, data)

    async def record_start(self, path: str, data: bytes) -> None:
        """Add the digest of the first write to the mark, so that the upload is recognized after a crash."""
        if self._is_marked and self.mark is not None and len(data) >= _MIN_RECOGNIZED_BYTES:
            await self._put_mark(path, replace(self.mark.value, start_digest=start_digest(data)))

    def note_write(self, offset: int, end: int, at: int) -> None:
        """Record a write that has been accepted."""
        self.has_data, self.end, self._written_at = True, max(self.end, end), at
        if offset <= self.prefix_bytes < end:
            self.prefix_bytes = end

    def note_resize(self, size: int) -> None:
        """Record that the client has set the size."""
        self.prefix_bytes, self.end = min(self.prefix_bytes, size), min(self.end, size)
        if self._min_size is not None:
            self._min_size = size or None

    def check_complete(self, path: str, size: int) -> None:
        """Refuse to publish a file that the client may wrongly take for complete."""
        if self.interrupted is not None and self.interrupted.is_shown:
            raise cannot_continue(path)
        if self._min_size is not None and self.prefix_bytes < max(size, self._min_size):
            raise cannot_continue(path)

    async def note_published(self) -> None:
        """Remove what the interruptions of the upload have left behind."""
        if self.mark is not None:
            await delete_mark(self._state.context, self.mark)
        await self._purge_resumed()

    async def note_kept(self, path: str, target: Inode | None, mode: int, item: Inode) -> None:
        """Let the key resume from an item in the trash, unless the path has had a later upload."""
        if not self.is_whole:
            return
        context, name = self._state.context, mark_name(self._state.principal, path)
        stored, current = await UPLOAD_MARKS.read(context.metadata, name), await context.metadata.get(path)
        if stored is not None and stored.value.at > self._began_at:
            return
        if stored is None and self.mark is not None and current is None:
            return
        has_changed = content_stamp(current) != content_stamp(target)
        presence = self._state.presence
        sent_at = min(self._written_at, presence.input_at) if presence.has_left else self._written_at
        if has_changed and (current is None or current.is_directory or current.ctime >= sent_at):
            return
        value = replace(
            self._new_mark(current, mode),
            start_digest=b"" if self.mark is None else self.mark.value.start_digest,
            item_id=item.id,
            kept_bytes=min(self.prefix_bytes, item.size),
        )
        write = UPLOAD_MARKS.create(name, value) if stored is None else stored.replace(value)
        with suppress(Conflict):
            await context.metadata.apply(WriteRecords(at=context.now(), lock=write.key, writes=(write,)))
            await self._purge_resumed()

    async def _purge_resumed(self) -> None:
        """Purge the item that this upload has continued, if all of it has been superseded."""
        context, item = self._state.context, self._resumed
        if item is None or self.prefix_bytes < item.size:
            return
        at = context.now()
        not_before_at = context.garbage_not_before(at)
        with suppress(CallFSError):  # it expires in any case
            await context.metadata.apply(
                Purge(at=at, paths=(item.path,), garbage_not_before_at=not_before_at, reason=PurgeReason.EARLY)
            )
            context.on_garbage_queued()
