"""The receive path of resumable uploads, which appends a request body to an upload."""

import hashlib
from collections.abc import AsyncIterator
from typing import Protocol, runtime_checkable

from callfs.backends.interfaces import IPartialUpload
from callfs.errors import ChecksumMismatch
from callfs.fs.uploads.errors import length_exceeded
from callfs.fs.write.spec import ExpectedDigest

CHECKPOINT_BYTES = 64 * 1024 * 1024
"""Number of bytes between checkpoints, and thus the most that a client must resend after a crash."""


class Source(Protocol):
    """A request body. See :class:`callfs.web.messages.Body`."""

    declared_length: int | None

    def __aiter__(self) -> AsyncIterator[bytes]:
        """Iterate over the chunks as they arrive."""


@runtime_checkable
class WritingSource(Protocol):
    """A body held by another process of this node, which can write it directly to a file."""

    async def write_next(self, path: str, offset: int, max_bytes: int) -> int | bytes:
        """See :data:`callfs.backends.interfaces.WriteNext`."""


async def append_body(
    content: IPartialUpload, remaining: int, body: Source, checksum: ExpectedDigest | None
) -> None:
    """Append a body to an upload. With a checksum the append is all or nothing, however the request ends."""
    hasher = None if checksum is None else hashlib.new(checksum.algorithm, usedforsecurity=False)
    received = since_checkpoint = 0
    should_keep = checksum is None
    chunks = aiter(body)

    async def append_next() -> int:
        """Append the next chunk unless it exceeds the upload's length, and return its size."""
        if hasher is None and isinstance(body, WritingSource):
            return await content.append_from(body.write_next, remaining - received)
        chunk = await anext(chunks, b"")
        if len(chunk) <= remaining - received:
            await content.write(chunk, () if hasher is None else (hasher,))
        return len(chunk)

    try:
        while size := await append_next():
            received += size
            if received > remaining:
                should_keep = False
                raise length_exceeded(remaining)
            since_checkpoint += size
            if hasher is None and since_checkpoint >= CHECKPOINT_BYTES:
                await content.checkpoint()
                since_checkpoint = 0
        if checksum is not None and hasher is not None:
            _check_digest(checksum, hasher.digest())
            should_keep = True
    finally:
        await (content.checkpoint() if should_keep else content.rollback())


async def collect_body(
    content: IPartialUpload, length: int, body: Source, checksum: ExpectedDigest | None
) -> bytes:
    """
    Return a small body that is the whole content of an upload, without appending it.

    If the body is interrupted, its bytes are appended as by :func:`append_body`.
    """
    data, chunks = bytearray(), aiter(body)
    try:
        while len(data) <= length and (chunk := await anext(chunks, b"")):
            data += chunk
    except Exception:
        if checksum is None and data:
            await append_durably(content, bytes(data))
        raise
    if len(data) > length:
        raise length_exceeded(length)
    if checksum is not None:
        _check_digest(checksum, hashlib.new(checksum.algorithm, data, usedforsecurity=False).digest())
    return bytes(data)


async def append_durably(content: IPartialUpload, data: bytes) -> None:
    """Append data to an upload, and make it durable."""
    try:
        await content.write(data)
    finally:
        await content.checkpoint()


def _check_digest(checksum: ExpectedDigest, digest: bytes) -> None:
    if digest != checksum.value:
        raise ChecksumMismatch(f"the body's {checksum.algorithm} digest does not match the declared digest")
