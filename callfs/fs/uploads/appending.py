"""
Appends a request body to a shared upload, as one or more parts.

Each part's command checks the upload's offset, so only one of several concurrent requests succeeds. The content
before an offset never changes. A last part that is too small for the bucket to join is stored again together with
the next bytes.
"""

import hashlib
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred

from callfs import paths
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    ChecksumMismatch,
    ContentLost,
    ServiceUnavailable,
)
from callfs.fs.buckets.parts import MultipartUpload, PartPublisher, read_parts
from callfs.fs.context import FileContext
from callfs.fs.uploads.errors import length_exceeded
from callfs.fs.uploads.intake import CHECKPOINT_BYTES
from callfs.fs.uploads.intake import Source as Body
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Admission
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.metadata.buckets.multipart import (
    MAX_PARTS,
    PutPart,
    check_offset,
    find_resumable,
    no_such_upload,
    part_name,
    state_of,
)
from callfs.model import Inode, Principal
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred, uninterrupted
from callfs.storage.content.joining import MIN_JOINED_BYTES
from callfs.storage.placement.rules import S3_BACKEND

_PARTS_PER_DOUBLING = 400


def min_part_bytes(number: int, remaining: int, is_deferred: bool) -> int:
    """
    Return the size that a part must reach before another may follow it, so that the upload fits ``MAX_PARTS``.

    :param remaining: the bytes from the start of the part to the end of the upload.
    :param is_deferred: whether ``remaining`` is only a limit. The parts then grow once half of them are used.
    """
    needed = -(-remaining // (MAX_PARTS - number + 1))
    if is_deferred and number < MAX_PARTS:
        doublings = max(0, number - MAX_PARTS // 2) // _PARTS_PER_DOUBLING
        needed = min(needed, MIN_JOINED_BYTES << doublings)
    return max(needed, MIN_JOINED_BYTES)


class _InterruptibleBody:
    """
    A request body that ends at an interruption instead of failing, so that its bytes can still be stored.

    :param max_bytes: the length above which the body is refused.
    :ivar taken_bytes: the number of bytes that :meth:`take` has returned.
    """

    def __init__(self, body: Body, max_bytes: int) -> None:
        self.taken_bytes = 0
        self._chunks = aiter(body)
        self._max_bytes = max_bytes
        self._next = b""
        self._is_complete = False
        self._reading: Deferred[None] | None = None
        self._interruption: Exception | None = None

    async def has_more(self) -> bool:
        """Wait for the next chunk, and return whether there is one."""
        if not self._next and not self._is_complete and self._interruption is None:
            self._reading = self._read()
            await self._reading
        if self.taken_bytes + len(self._next) > self._max_bytes:
            raise length_exceeded(self._max_bytes)
        return bool(self._next)

    def take(self, max_bytes: int) -> bytes:
        """Return up to ``max_bytes`` of the chunk that :meth:`has_more` has found."""
        chunk, self._next = self._next[:max_bytes], self._next[max_bytes:]
        self.taken_bytes += len(chunk)
        return chunk

    def interrupt(self, error: CallFSError | None = None) -> None:
        """Stop waiting for the client."""
        self._interruption = self._interruption or error or BadRequest("the request was interrupted")
        if self._reading is not None:
            self._reading.cancel()

    def raise_if_interrupted(self) -> None:
        """Raise the error that ended the body, if any."""
        if self._interruption is not None:
            raise self._interruption

    @returns_deferred
    async def _read(self) -> None:
        try:
            self._next = await anext(self._chunks, b"")
            self._is_complete = not self._next
        except AuthenticationFailed:
            raise
        except (CallFSError, CancelledError) as error:
            self._interruption = self._interruption or error


class _AppendedPart(PartPublisher):
    """
    The publisher of a part whose size is unknown, because its request may be interrupted.

    :ivar offset: the size that the upload must have before this part.
    :ivar expected_size: the size that must fit within the quotas before any content is read.
    """

    offset: int
    expected_size: int

    async def admit(self) -> Admission:
        admission = await self.admit_size(self.expected_size)
        return admission._replace(quota_bytes=self.expected_size + CHECKPOINT_BYTES)

    def find_item(self, hidden: Sequence[Inode], _chain: Sequence[Inode], /) -> Inode:
        item = find_resumable(hidden)
        check_offset(state_of(item), self.offset)
        return item

    async def check_quotas(self, _chain: Sequence[Inode], _existing: Inode | None, size: int) -> int | None:
        await self.admit_size(size)
        return size + CHECKPOINT_BYTES

    def command(self, **fields: Any) -> PutPart:
        return replace(super().command(**fields), offset=self.offset)


class Append:
    """
    One request that appends to a shared upload.

    :param length: the upload's length, or its limit if the length is deferred.
    :param checksum: the digest of the body. If given, the body is stored in a single part, or not at all.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        upload: MultipartUpload,
        length: int,
        body: Body,
        checksum: ExpectedDigest | None,
        expiry_seconds: float,
    ) -> None:
        self._context = context
        self._principal = principal
        self._upload = upload
        self._length = length
        self._start = upload.state.parts.bytes
        self._declared_end = self._start + (body.declared_length or 0)
        self._body = _InterruptibleBody(body, length - self._start)
        self._checksum = checksum
        self._hasher = None if checksum is None else hashlib.new(checksum.algorithm, usedforsecurity=False)
        self._expiry_seconds = expiry_seconds

    async def run(self) -> None:
        """
        Store the body. An interruption or a cancellation is raised only after the received bytes are stored.

        :raises callfs.errors.Conflict: another request has appended to the upload.
        :raises callfs.errors.ContentLost: the upload's last part is lost.
        """
        if self._declared_end > self._length:
            raise length_exceeded(self._length - self._start)
        await uninterrupted(self._store_in_background(), self._body.interrupt)
        self._body.raise_if_interrupted()

    def stop(self) -> None:
        """Store the bytes received so far, and ask the client to resume. A body with a checksum continues."""
        if self._checksum is None:
            self._body.interrupt(ServiceUnavailable("this node is shutting down; resume the upload", 1))

    @property
    def _offset(self) -> int:
        return self._start + self._body.taken_bytes

    async def _store_in_background(self) -> None:
        await self._context.background.run(self._store_parts())  # a shutdown waits for this

    async def _store_parts(self) -> None:
        number, tail = self._upload.state.parts.files, await self._short_tail()
        if tail is None:
            number += 1
        while await self._body.has_more():
            await self._store_part(number, tail)
            number, tail = number + 1, None
        self._check_checksum()  # an empty body has no part

    async def _short_tail(self) -> Inode | None:
        """Return the last part if it must grow before another may follow."""
        if not (number := self._upload.state.parts.files):
            return None
        if (last := await self._context.metadata.get(self._part_path(number))) is None:
            raise await self._missing_tail_error()
        return last if last.size < self._min_bytes(number, self._start - last.size) else None

    def _min_bytes(self, number: int, start: int) -> int:
        return min_part_bytes(number, self._length - start, self._upload.state.length is None)

    def _part_path(self, number: int) -> str:
        return paths.join(self._upload.item.path, part_name(number))

    async def _store_part(self, number: int, tail: Inode | None) -> None:
        start, end = self._offset - (0 if tail is None else tail.size), self._length
        if self._checksum is None:
            end = start + max(CHECKPOINT_BYTES, self._min_bytes(number, start))
        spec = WriteSpec(backend=S3_BACKEND if S3_BACKEND in self._context.backends else None)
        part = _AppendedPart(self._context, self._principal, self._part_path(number), spec)
        part.upload, part.max_total, part.expiry_seconds = self._upload, self._length, self._expiry_seconds
        part.offset, part.expected_size = self._offset, max(self._offset, min(end, self._declared_end)) - start
        part.requester = None  # the received bytes are kept even if their client leaves
        async with aclosing(self._content(tail, end)) as content:
            # Only the first part waits for memory, because a refusal promises that nothing was stored.
            await Write(part).store(Source(content, self._length, may_wait=not self._body.taken_bytes))

    async def _content(self, tail: Inode | None, end: int) -> AsyncGenerator[bytes]:
        """Yield the tail, and then the body until the upload's offset has reached ``end``."""
        requesters.detach()  # the request has been admitted, and no later wait may drop its bytes
        if tail is not None:
            try:
                async with aclosing(read_parts(self._context, [tail])) as stored:
                    async for chunk in stored:
                        yield chunk
            except BadRequest:
                raise await self._missing_tail_error() from None
        # Waiting for one more chunk keeps a body that is too long from completing the upload.
        while await self._body.has_more() and self._offset < end:
            chunk = self._body.take(end - self._offset)  # R2 joins only parts of equal size
            if self._hasher is not None:
                hashing: Deferred[None] = self._context.jobs.run(self._hasher.update, chunk)
                await hashing
            yield chunk
        self._check_checksum()

    async def _missing_tail_error(self) -> CallFSError:
        if (item := await self._context.metadata.get(self._upload.item.path)) is None:
            return no_such_upload()
        check_offset(state_of(item), self._start)
        return ContentLost("a part of the upload is lost; start a new one")

    def _check_checksum(self) -> None:
        if self._checksum is None or self._hasher is None:
            return
        self._body.raise_if_interrupted()
        if self._hasher.digest() != self._checksum.value:
            raise ChecksumMismatch(
                f"the body's {self._checksum.algorithm} digest does not match the declared digest"
            )
