"""Puts the changes of a file that cannot be published into the trash, and logs the outcome."""

from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.defer import CancelledError
from twisted.logger import Logger

from callfs.errors import CallFSError, InsufficientStorage
from callfs.fs.handles.context import SessionContext
from callfs.fs.handles.staged import StagedCopy
from callfs.fs.handles.upload import Upload
from callfs.fs.handles.write import KEEP_RETRY_SECONDS, HandlePublisher, Stream, despite_outage, store_staged
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Written
from callfs.metadata.history.items import retained_of
from callfs.metadata.upload_marks import mark_name
from callfs.model import FILE_MODE, MAX_INLINE_BYTES, Inode, Preconditions
from callfs.runtime.deferreds import Signal, with_timeout
from callfs.runtime.quantities import size_text
from callfs.storage.placement.rules import LOCAL_BACKEND

_WAIT_SECONDS = 5.0

_log = Logger()


@dataclass(frozen=True)
class Unfinished:
    """
    The content of a file that has ended without being published.

    :param target: the stored file that it was to replace.
    :param mode: the mode that it was to have as a new file.
    :param stream: holds the content, if it has taken any. Otherwise ``staged`` does.
    """

    state: SessionContext
    path: str
    parent_id: str
    target: Inode | None
    mode: int
    upload: Upload
    stream: Stream | None
    staged: StagedCopy

    async def keep(self, cause: Exception) -> None:
        """Store the content and release it. If that takes long, as in an outage, it continues in the background."""
        context = self.state.context
        try:
            await with_timeout(
                context.background.run(self._keep(cause)), _WAIT_SECONDS, context.clock, TimeoutError
            )
        except TimeoutError:
            _log.warn(
                "the unfinished upload of {user} to {path} is not in the trash yet, and is lost if this node stops",
                event="upload_waiting",
                path=self.path,
                user=self.state.principal.user,
            )

    async def _keep(self, cause: Exception) -> None:
        fields = {"path": self.path, "user": self.state.principal.user, "reason": _describe(cause)}
        name, kept = mark_name(self.state.principal, self.path), Signal()
        self.state.keeping[name] = kept
        try:
            item = (await self._store()).inode
        except Exception as error:
            self.state.context.metrics.error("sftp", "upload_lost")
            _log.error(
                "the upload of {user} to {path} was not finished ({reason}), and its content could not be kept: "
                "{problem}",
                event="upload_lost",
                problem=_describe(error),
                **fields,
            )
        else:
            with suppress(CallFSError):  # the client then starts over
                await self.upload.note_kept(self.path, self.target, self.mode, item)
            _log.warn(
                "the upload of {user} to {path} was not finished ({reason}); {amount} are in the trash as "
                "{kept_as}",
                event="upload_unfinished",
                kept_as=retained_of(item).path,
                bytes=item.size,
                amount=size_text(item.size),
                **fields,
            )
        finally:
            if self.state.keeping.get(name) is kept:
                del self.state.keeping[name]
            kept.fire()
            if self.stream is not None:
                await self.stream.abort()
            await self.staged.close()

    async def _store(self) -> Written:
        context, staged, upload = self.state.context, self.staged, self.upload
        if self.stream is not None and (written := await self.stream.keep(self.path, self._spec(), self.target)):
            return written
        # Neither the rest of a file that was being overwritten nor preallocated space is the client's content.
        staged.resize(upload.end if upload.is_whole else max(upload.end, staged.base_bytes))
        needs_disk = staged.size > MAX_INLINE_BYTES and LOCAL_BACKEND in context.backends
        if needs_disk and not await self.state.scratch.has_space(staged.size):
            raise InsufficientStorage("the disk has no space for it without purging other history")
        return await despite_outage(context, self._store_staged, KEEP_RETRY_SECONDS)

    async def _store_staged(self) -> Written:
        publisher = HandlePublisher(self.state, self.path, self._spec())
        publisher.aim_at_trash(self.target)
        return await store_staged(publisher, self.staged, self.state.max_size)

    def _spec(self) -> WriteSpec:
        mode = None if self.mode == FILE_MODE else self.mode
        return WriteSpec(preconditions=Preconditions(inside=self.parent_id), mode=mode)


def _describe(error: Exception) -> str:
    if isinstance(error, CancelledError):
        return "the session ended before the file was closed"
    return error.message if isinstance(error, CallFSError) else repr(error)
