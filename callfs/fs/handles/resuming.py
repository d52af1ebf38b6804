"""
What a key sees of its own interrupted uploads, and which writes may continue them.

On other servers an interrupted upload leaves its start in the file, and clients resume at the file's size. Here the
file keeps its old content. The key that has a mark (:mod:`callfs.metadata.upload_marks`) is therefore shown the
upload's progress as the size.

That size omits the last bytes that were kept. A client thus never takes a file that was not closed for complete,
and by sending these bytes again it shows that it is continuing the same content.

The programs on a mount do not resume. They skip a file that exists, do not open one that is empty, and may never
learn of a failed write. A mount therefore sees no new file and no size of 0, and cannot open the file to append.
"""

import hashlib
from contextlib import closing, suppress
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, Conflict
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.handles.context import Entry, SessionContext
from callfs.fs.handles.staged import Version
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import BY_PATH, index_name, is_unfinished, retained_of, unfinished_path
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.traces import TRACES
from callfs.metadata.records import Stored
from callfs.metadata.upload_marks import UPLOAD_MARKS, UploadMark, directory_prefix, mark_name
from callfs.model import Inode, Level

OVERLAP_BYTES = 256
"""The number of bytes by which a resumed upload is recognized."""
RESUMABLE_BYTES = 1024 * 1024
"""The size above which a new file is worth the cost of a mark."""
_OUTDATED = SECOND
"""The modification time of an unfinished file, which must not make a client skip its source as older."""

Mark = Stored[UploadMark]


def start_digest(data: bytes) -> bytes:
    """Return the ``start_digest`` of an upload whose first write has this data."""
    return hashlib.sha256(data[:OVERLAP_BYTES]).digest()


def cannot_continue(path: str) -> Conflict:
    """Return the error for a change that could join two different files."""
    return Conflict(
        f"an earlier upload to {path} was not finished, and this request does not continue it; upload the file "
        "from the start instead of resuming or appending"
    )


def cannot_read(path: str) -> Conflict:
    """Return the error for a client that would read the old content only up to the progress of its upload."""
    return Conflict(
        f"an upload to {path} with this key was not finished; finish it, or rename the file to give it up; other "
        "keys and the web UI read the last complete version"
    )


async def check_nothing_missing(context: FileContext, user: str, file: Inode) -> None:
    """Refuse to write beyond the end of a file if the user's last changes to it have gone to the trash."""
    for record in await BY_PATH.read_page(context.metadata, index_name(unfinished_path(file.path)), limit=1):
        item = record.value
        if is_unfinished(item) and item.owner == user and item.ctime >= file.ctime and item.size > file.size:
            raise cannot_continue(file.path)


async def delete_mark(context: FileContext, mark: Mark) -> None:
    """Delete a mark, unless another upload has replaced it. After a failure, the janitor deletes it."""
    with suppress(CallFSError):
        await context.metadata.apply(WriteRecords(at=context.now(), lock=mark.key, writes=(mark.delete(),)))


@dataclass(frozen=True)
class Interrupted:
    """
    An upload of the session's key that has not finished. Its session may still be running.

    :param target: the file that it was to replace.
    :param item: its content in the trash.
    """

    path: str
    mark: Mark
    target: Inode | None
    item: Inode | None

    @property
    def old_bytes(self) -> int:
        """The size of the content that it was to replace."""
        return 0 if self.target is None else self.target.size

    @property
    def kept_bytes(self) -> int:
        """The largest offset at which it can continue."""
        return 0 if self.item is None else self.mark.value.kept_bytes

    @property
    def is_shown(self) -> bool:
        """Whether its key sees its progress. A small new file stays invisible, so its client starts over."""
        return bool(self.old_bytes) or self.kept_bytes > RESUMABLE_BYTES

    def entry(self, user: str) -> Entry:
        """Return the attributes that its key sees."""
        size, mark = max(self.kept_bytes - OVERLAP_BYTES, self.kept_bytes // 2), self.mark.value
        if self.target is None:
            return Entry(self.path, False, size, mark.mode, _OUTDATED, user)
        return Entry(self.path, False, size, self.target.mode, _OUTDATED, self.target.owner)

    async def is_continued_by(self, context: FileContext, offset: int, data: bytes) -> bool:
        """Return whether a client's first write belongs to the same content."""
        if not offset and start_digest(data) == self.mark.value.start_digest:
            return True
        if self.item is None or offset > self.kept_bytes:
            return False
        if offset == self.kept_bytes:  # the client has counted the bytes itself, unless it has the old size
            return offset not in (0, self.old_bytes)
        length = min(self.kept_bytes - offset, max(len(data), OVERLAP_BYTES))
        with closing(Version(context, self.item)) as content:
            return await content.read(offset, length) == data[:length]


class Interruptions:
    """The interrupted uploads of one session's key. The caller has checked the access to their paths."""

    def __init__(self, state: SessionContext) -> None:
        self._state = state
        self._shown: dict[str, int] = {}
        """The progress that the client has last been given in place of a file's size, by path."""
        self._mounted: set[str] = set()
        """The paths of the uploads that were last looked up in the manner of a mount."""

    async def mark_at(self, path: str) -> Mark | None:
        """Return the key's mark, even if it is outdated."""
        name = mark_name(self._state.principal, path)
        await self._state.wait_for_kept(name)
        return await UPLOAD_MARKS.read(self._state.context.metadata, name)

    async def marks_in(self, directory: str) -> dict[str, Mark]:
        """Return the key's marks in a directory, by their names."""
        prefix = directory_prefix(self._state.principal, directory)
        return {mark.name: mark async for mark in UPLOAD_MARKS.read_all(self._state.context.metadata, prefix)}

    async def find(self, path: str, file: Inode | None, mark: Mark | None) -> Interrupted | None:
        """Return the upload that a mark stands for, if it applies to the file that is at its path now."""
        if mark is None or not mark.value.applies_to(file):
            return None
        context = self._state.context
        item = await mark.value.item(context.metadata, context.now())
        if file is not None and mark.value.has_ended(item, context.now()):
            return None
        if file is None and not await self._is_still_wanted(path, mark.value, item):
            return None
        return Interrupted(path, mark, file, item)

    async def _is_still_wanted(self, path: str, mark: UploadMark, item: Inode | None) -> bool:
        """Return whether a new file still has its directory, and no other file is known to have had its path."""
        metadata = self._state.context.metadata
        departed = [each.value for each in await BY_PATH.read_page(metadata, index_name(path), limit=1)]
        departed += [each.value.entry for each in await TRACES.read_page(metadata, index_name(path), limit=1)]
        if any(retained_of(each).at > mark.at for each in departed):
            return False
        if item is None:
            return True
        chain = await metadata.get_chain(paths.parent(path))
        ids = retained_of(item).ancestor_ids
        return chain[-1].path == paths.parent(path) and tuple(each.id for each in chain[1 : len(ids) + 1]) == ids

    async def progress(self, path: str, file: Inode | None, mark: Mark | None, is_mount: bool) -> Entry | None:
        """Return the attributes to give the client in place of the file's, if any."""
        upload = await self.find(path, file, mark)
        self.forget(path)
        if upload is None or not upload.is_shown or not await self._may_finish(upload):
            return None
        entry = upload.entry(self._state.principal.user)
        if is_mount:
            self._mounted.add(path)
            if not upload.old_bytes:
                return None
            entry = replace(entry, size=max(entry.size, 1))
        self._shown[path] = entry.size
        return entry

    async def _may_finish(self, upload: Interrupted) -> bool:
        access = await access_to(self._state.context.metadata, self._state.principal, upload.path)
        if upload.target is None:
            return access.may_create(upload.path)
        return access.level_at(upload.path) >= Level.WRITE

    async def listed(self, inode: Inode, marks: dict[str, Mark], is_mount: bool) -> Entry:
        """Return an entry of a listing, given the result of :meth:`marks_in`."""
        mark = marks.get(mark_name(self._state.principal, inode.path)) if marks else None
        return await self.progress(inode.path, inode, mark, is_mount) or Entry.of(inode)

    def is_mounted(self, path: str) -> bool:
        """Return whether the client has last looked up an unfinished file in the manner of a mount."""
        return path in self._mounted

    def shown_size(self, path: str) -> int | None:
        """Return the progress that the client takes for the size of a file, if it does."""
        return self._shown.get(path)

    def forget(self, path: str) -> None:
        """Record that the client no longer has a reason to take an upload's progress for the size of a file."""
        self._shown.pop(path, None)
        self._mounted.discard(path)

    async def abandon(self, path: str) -> None:
        """End the upload to a path from which the client has removed or renamed the file."""
        self.forget(path)
        with suppress(CallFSError):
            if (mark := await self.mark_at(path)) is not None:
                await delete_mark(self._state.context, mark)
