"""The write that publishes an open file, and the stream that feeds it while the client writes sequentially."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from callfs import paths
from callfs.errors import (
    CallFSError,
    ContentMoved,
    FileAlreadyExists,
    MetadataUnavailable,
    PeerUnavailable,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.fs.context import FileContext
from callfs.fs.handles.context import SessionContext
from callfs.fs.handles.staged import StagedCopy
from callfs.fs.write.free_name import FreeNamePublisher
from callfs.fs.write.pipeline import Write, open_unpublished
from callfs.fs.write.publisher import Admission, StoredContent
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.commands import CreateFile, PutFile, Written
from callfs.metadata.decisions.history.unfinished import KeepUnfinished
from callfs.metadata.history.items import unfinished_path
from callfs.model import MAX_INLINE_BYTES, Inode, Preconditions
from callfs.runtime.deferreds import Signal
from callfs.storage.content.copy_blob import NewContent, read_source
from callfs.storage.content.publishing import CommandOutcomeUnknown
from callfs.storage.content.read import Unreadable
from callfs.storage.content.relabeling import relabel_copies

IDLE_SECONDS = 5.0
"""A stream ends after one to two such periods without data, before a peer or S3 would time out."""
RETRY_SECONDS = 30.0
KEEP_RETRY_SECONDS = 3600.0
"""How long content waits for the metadata store in order to enter the trash."""


async def despite_outage[T](
    context: FileContext, attempt: Callable[[], Awaitable[T]], seconds: float = RETRY_SECONDS
) -> T:
    """Repeat a step of publishing through a short outage, because the client cannot repeat closing a file."""
    deadline = context.clock.seconds() + seconds
    while True:
        try:
            return await attempt()
        except MetadataUnavailable:
            if context.clock.seconds() >= deadline:
                raise
        await deferLater(context.clock, 1.0)


class HandlePublisher(FreeNamePublisher):
    """
    A publisher that uses a numbered name if another client has changed or locked the file.

    Some clients never see the result of closing a file, and have no other copy of their changes.

    :ivar conflict: the error that made the write change its name.
    """

    conflicts = (FileAlreadyExists, PreconditionFailed, ResourceLocked)
    conflict: CallFSError | None = None
    _is_unfinished = False
    _target_id = ""

    def __init__(self, state: SessionContext, path: str, spec: WriteSpec) -> None:
        super().__init__(state.context, state.principal, path, spec, None)
        self._presence = state.presence

    def aim_at_trash(self, target: Inode | None) -> None:
        """Keep the content as an unfinished upload instead of publishing it in place of ``target``."""
        self._is_unfinished, self._target_id = True, "" if target is None else target.id

    async def admit(self) -> Admission:
        """Admit the write. The trash takes all content that has been accepted."""
        if self._is_unfinished:
            return Admission(await self.context.metadata.get_chain(paths.parent(self.path)), None)
        return await super().admit()

    async def check_sender(self) -> None:
        """Check the sender if the content is to be published."""
        if not self._is_unfinished:
            await super().check_sender()

    def may_have_left(self) -> bool:
        """Return whether the session's client has left. Content for the trash cannot undo a later change."""
        return self._presence.has_left and not self._is_unfinished

    def publish(self, content: StoredContent, needs_lock: bool, /) -> Awaitable[Written]:
        """Publish or keep the content."""
        return self._keep(content) if self._is_unfinished else super().publish(content, needs_lock)

    async def _keep(self, content: StoredContent) -> Written:
        await relabel_copies(self.context, content.blob, unfinished_path(self.path))
        return await super().publish(content, False)

    def command(self, **fields: Any) -> CreateFile | PutFile:
        """Return the command that publishes or keeps the content."""
        if self._is_unfinished:
            return KeepUnfinished(target_id=self._target_id, **fields)
        return super().command(**fields)

    def take_next_name(self, error: CallFSError) -> None:
        """Move on to a new file, unless there is no content to save."""
        if self.size == 0 or (self.conflict is not None and not isinstance(error, FileAlreadyExists)):
            raise error
        self.conflict = self.conflict or error
        in_place = Preconditions(inside=self.spec.preconditions.inside)
        self.spec = replace(self.spec, create_only=True, preconditions=in_place, save_began=None)
        super().take_next_name(error)


async def store_staged(publisher: HandlePublisher, staged: StagedCopy, limit: int) -> Written:
    """Write the content of a staged copy. A wait for memory would block the session's other requests."""
    body = staged.chunks() if staged.size > MAX_INLINE_BYTES else b"".join([c async for c in staged.chunks()])
    return await Write(publisher).store(Source(body, limit, staged.size, may_wait=False))


class _NotPublished(Exception):
    """Ends a stream whose content is not to be published."""


class Stream(HandlePublisher):
    """
    The source and publisher of a write that starts at once, and whose content is sent piece by piece.

    It ends with :meth:`finish`, :meth:`stage`, :meth:`keep` or :meth:`abort`. When it is idle, it stages itself.
    If finishing or staging fails, it holds its content until one of the other two is called.

    :param staged: the copy that receives the content if the stream is staged.
    :param check_staging: raises an error if the staged copy may not take this many bytes.
    :ivar position: the number of bytes sent.
    """

    def __init__(
        self,
        state: SessionContext,
        path: str,
        spec: WriteSpec,
        staged: StagedCopy,
        check_staging: Callable[[int], Awaitable[object]],
    ) -> None:
        super().__init__(state, path, spec)
        self.position = 0
        self._staged = staged
        self._check_staging = check_staging
        self._chunk: bytes | None = None
        self._is_open = True
        self._is_aborted = self._is_idle = self._has_taken = False
        self._refusal: Failure | None = None
        self._tail: AsyncIterator[bytes] | None = None
        self._outcome: Written | Failure | None = None
        self._has_input, self._has_progressed = Signal(), Signal()
        self._timer = state.context.clock.callLater(IDLE_SECONDS, self._check_idle, 0)
        source = Source(self._body(), state.max_size, may_wait=False)
        Deferred.fromCoroutine(Write(self).store(source)).addBoth(self._ended)

    @property
    def is_open(self) -> bool:
        """Whether the stream accepts content. If not, :meth:`stage` waits for it and raises its error, if any."""
        return self._is_open

    async def send(self, data: bytes) -> None:
        """Append to an open stream, and wait until it can take more."""
        self._chunk = data
        self.position += len(data)
        self._has_input.fire()
        while self._chunk is not None and self._outcome is None:
            await self._has_progressed.wait()
        if isinstance(self._outcome, Failure):
            self._outcome.raiseException()

    async def finish(self, path: str, spec: WriteSpec) -> Written:
        """Append the rest of the staged copy to an open stream, and publish it with its final path and options."""
        self.start_over(path, spec)
        self.conflict = None
        self._tail = self._staged.chunks(self.position)
        outcome = await self._end()
        if isinstance(outcome, Failure):
            outcome.raiseException()
        return outcome

    async def stage(self) -> None:
        """Move the content that was sent into the staged copy."""
        outcome = await self._end()
        if isinstance(outcome, Failure) and not outcome.check(_NotPublished):
            outcome.raiseException()

    async def keep(self, path: str, spec: WriteSpec, target: Inode | None) -> Written | None:
        """Put the content that was sent into the trash. Return ``None`` if the staged copy has it instead."""
        self.start_over(path, spec)
        self.aim_at_trash(target)
        self._refusal = None
        outcome = await self._end()
        if not isinstance(outcome, Failure):
            return outcome
        if self._has_taken:
            outcome.raiseException()
        return None

    async def abort(self) -> None:
        """Discard the content that was sent."""
        self._is_aborted, self._refusal = True, None
        await self._end()

    async def _end(self) -> Written | Failure:
        self._is_open = False
        self._has_input.fire()
        while self._outcome is None:
            if self._refusal is not None:
                return self._refusal
            await self._has_progressed.wait()
        return self._outcome

    def _ended(self, outcome: Written | Failure) -> None:
        self._outcome, self._is_open = outcome, False
        if self._timer.active():
            self._timer.cancel()
        self._has_progressed.fire()

    def _check_idle(self, previous_position: int) -> None:
        if self.position == previous_position and self._chunk is None:
            self._is_idle, self._is_open = self._is_open, False
            self._has_input.fire()
        else:
            self._timer = self.context.clock.callLater(IDLE_SECONDS, self._check_idle, self.position)

    async def _body(self) -> AsyncIterator[bytes]:
        while not self._is_aborted and (self._is_open or self._chunk is not None):
            if (chunk := self._chunk) is None:
                await self._has_input.wait()
            else:
                self._chunk, self._has_taken = None, True
                self._has_progressed.fire()
                yield chunk
        if self._is_aborted:
            raise _NotPublished
        if self._tail is not None:
            async for chunk in self._tail:
                yield chunk

    async def admit(self) -> Admission:
        """Admit the write, as soon as the store is available. The file checks the quotas as it grows."""
        return (await despite_outage(self.context, super().admit))._replace(quota_bytes=None)

    async def check_sender(self) -> None:
        """Leave the check to :meth:`publish`, because a refusal before the commit would lose the content."""

    async def apply(self, content: StoredContent) -> Written:
        """Apply the command, as soon as the store is available."""
        seconds = KEEP_RETRY_SECONDS if self._is_unfinished else RETRY_SECONDS
        return await despite_outage(self.context, partial(super().apply, content), seconds)

    async def publish(self, content: StoredContent, needs_lock: bool, /) -> Written:
        """Publish a finished stream, and put a kept one into the trash. Move any other into the staged copy."""
        if not self._is_unfinished:
            try:
                if self._tail is None:
                    if not self._is_idle:  # a pause must not fail an upload
                        await self._check_staging(content.blob.size)
                    await self._move_to_staged(content)
                    raise _NotPublished
                await despite_outage(self.context, super().check_sender)
                # The lock only avoids conflicts in the store, and an outage of its service would fail the upload.
                return await super().publish(content, False)
            except _NotPublished, ContentMoved:
                raise
            except CommandOutcomeUnknown:
                # The file may reference the blob, so the trash needs a copy. No error may lead to its deletion.
                with suppress(Exception):
                    await self._move_to_staged(content)
                raise
            except Exception as error:
                await self._hold(Failure(error))
        return await super().publish(content, needs_lock)

    async def _hold(self, refusal: Failure) -> None:
        """Report a failure, and return once the content is to be kept."""
        if not (self._is_unfinished or self._is_aborted):
            self._refusal = refusal
            self._has_progressed.fire()
        while self._refusal is not None:
            await self._has_input.wait()
        if self._is_aborted:
            raise _NotPublished

    async def _move_to_staged(self, content: StoredContent) -> None:
        # Copies and shards can be read only once they are committed.
        try:
            with closing(
                await open_unpublished(self.context, self.path, NewContent(content.blob, content.data))
            ) as reader:
                offset = 0
                async for chunk in read_source(reader):
                    if self._is_aborted:
                        break
                    await self._staged.write(offset, chunk)
                    offset += len(chunk)
        except Unreadable:
            raise PeerUnavailable(f"the new content of {self.path} cannot be read back at the moment") from None
        self._has_taken = False
