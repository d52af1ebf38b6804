"""The write that publishes an open file, and the stream that feeds it while the client writes sequentially."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from callfs.errors import (
    CallFSError,
    FileAlreadyExists,
    MetadataUnavailable,
    PeerUnavailable,
    PreconditionFailed,
    ResourceLocked,
)
from callfs.fs.context import FileContext
from callfs.fs.handles.staged import StagedCopy
from callfs.fs.write.free_name import FreeNameWrite, numbered
from callfs.fs.write.pipeline import Admission
from callfs.fs.write.spec import Source, WriteSpec
from callfs.metadata.commands import Written
from callfs.metadata.storage.stored import Goal
from callfs.model import BlobRef, Preconditions, Principal
from callfs.runtime.deferreds import Signal
from callfs.storage.content.copy_blob import NewContent, read_source
from callfs.storage.content.read import Unreadable
from callfs.storage.discard import discard_all

IDLE_SECONDS = 5.0
"""A stream ends after one to two such periods without data, before a peer or S3 would time out."""
_RETRY_SECONDS = 30.0

T = TypeVar("T")


async def despite_outage(context: FileContext, attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat a step of publishing through a short outage, because the client cannot repeat closing a file."""
    deadline = context.clock.seconds() + _RETRY_SECONDS
    while True:
        try:
            return await attempt()
        except MetadataUnavailable:
            if context.clock.seconds() >= deadline:
                raise
        await deferLater(context.clock, 1.0)


class HandleWrite(FreeNameWrite):
    """
    A write that stores its content under a numbered name if another client has changed or locked the file.

    Some clients never see the result of closing a file, and have no other copy of their changes.

    :ivar conflict: the error that made the write change its name.
    """

    conflicts = (FileAlreadyExists, PreconditionFailed, ResourceLocked)
    conflict: CallFSError | None = None

    def _take_next_name(self, error: CallFSError) -> None:
        if self.size == 0 or (self.conflict is not None and not isinstance(error, FileAlreadyExists)):
            raise error
        self.conflict = self.conflict or error
        in_place = Preconditions(inside=self.spec.preconditions.inside)
        self.spec = replace(self.spec, create_only=True, preconditions=in_place, succeeds=None)
        super()._take_next_name(error)


class _NotPublished(Exception):
    """Ends a stream whose content is not to be published."""


class Stream(HandleWrite):
    """
    A write that starts with its creation, and whose content is sent to it piece by piece.

    It ends with :meth:`finish`, :meth:`stage` or :meth:`abort`. When it is idle, it stages itself.

    :param staged: the copy that receives the content if the stream is staged.
    :param check_staging: raises an error if the staged copy may not take this many bytes.
    :ivar position: the number of bytes sent.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        path: str,
        spec: WriteSpec,
        staged: StagedCopy,
        limit: int,
        check_staging: Callable[[int], Awaitable[object]],
    ) -> None:
        super().__init__(context, principal, path, spec, None)
        self.position = 0
        self._staged = staged
        self._check_staging = check_staging
        self._chunk: bytes | None = None
        self._is_open = True
        self._is_aborted = self._is_idle = False
        self._tail: AsyncIterator[bytes] | None = None
        self._outcome: Written | Failure | None = None
        self._has_input, self._has_progressed = Signal(), Signal()
        self._timer = context.clock.callLater(IDLE_SECONDS, self._check_idle, 0)
        Deferred.fromCoroutine(self.store(Source(self._body(), limit))).addBoth(self._ended)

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
        self.path, self.spec, self.conflict, self._other_paths = path, spec, None, numbered(path)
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

    async def abort(self) -> None:
        """Discard the content that was sent."""
        self._is_aborted = True
        await self._end()

    async def _end(self) -> Written | Failure:
        self._is_open = False
        self._has_input.fire()
        while self._outcome is None:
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
                self._chunk = None
                self._has_progressed.fire()
                yield chunk
        if self._is_aborted:
            raise _NotPublished
        if self._tail is not None:
            async for chunk in self._tail:
                yield chunk

    async def admit(self) -> Admission:
        """Admit the write, as soon as the store is available."""
        return await despite_outage(self.context, super().admit)

    async def _check_sender(self) -> None:
        if self._tail is not None:
            await despite_outage(self.context, super()._check_sender)

    async def _apply(self, blob: BlobRef, content: bytes, goal: Goal | None, is_guess: bool) -> Written:
        return await despite_outage(self.context, partial(super()._apply, blob, content, goal, is_guess))

    async def _publish(
        self, blob: BlobRef, content: bytes = b"", goal: Goal | None = None, **options: Any
    ) -> Written:
        if self._tail is not None:
            # The lock only avoids conflicts in the store, and an outage of its service would lose the content.
            return await super()._publish(blob, content, goal, **options | {"needs_lock": False})
        # Copies and shards can be read only once they are committed.
        try:
            if not self._is_idle:  # a pause must not cost content that was accepted
                await self._check_staging(blob.size)
            with closing(await self._open(NewContent(blob, content))) as reader:
                offset = 0
                async for chunk in read_source(reader):
                    if self._is_aborted:
                        break
                    await self._staged.write(offset, chunk)
                    offset += len(chunk)
        except Unreadable:
            raise PeerUnavailable(f"the new content of {self.path} cannot be read back at the moment") from None
        finally:
            await discard_all(self.context, [blob])
        raise _NotPublished
