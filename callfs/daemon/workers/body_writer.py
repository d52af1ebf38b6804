"""
Direct writes of a forwarded request's body by the worker, so that the data bypasses the main process.

The main process sends one write instruction per chunk. It waits for the reply even if the request has been
canceled, which guarantees that only one process writes to a file at a time.
"""

import os
from collections.abc import AsyncIterator
from typing import Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from callfs.daemon.workers.channel import Channel
from callfs.runtime.deferreds import Signal
from callfs.runtime.threads import JobRunner

WRITE = "write"
CANCEL_WRITE = "withdraw"


class WriteInstruction(msgspec.Struct, frozen=True, array_like=True):
    """
    An instruction to write the next chunk of a request body at a position in a file.

    :param number: identifies the request.
    :param max_bytes: the maximum chunk size. A larger chunk is returned instead of being written.
    """

    number: int
    path: str
    offset: int
    max_bytes: int


class BodyWriter:
    """
    The worker's side, which executes write instructions.

    :param jobs: runs the blocking file writes.
    """

    def __init__(self, jobs: JobRunner) -> None:
        self._jobs = jobs
        self._waiting: dict[int, Deferred[bytes]] = {}

    async def write(self, instruction: WriteInstruction, body: AsyncIterator[bytes]) -> int | bytes:
        """
        Wait for the next chunk and write it.

        :return: the number of bytes written, or the chunk itself if it was not written. An empty chunk marks the
            end of the body.
        :raises callfs.errors.CallFSError: the body was interrupted.
        """
        waiting = self._waiting[instruction.number] = Deferred.fromCoroutine(_next_chunk(body))
        try:
            chunk = await waiting
        except CancelledError:
            return b""
        finally:
            del self._waiting[instruction.number]
        if not chunk or len(chunk) > instruction.max_bytes:
            return chunk
        try:
            await self._jobs.run(_write, instruction.path, instruction.offset, chunk)
        except OSError:
            # The main process retries the write and reports any error properly.
            return chunk
        return len(chunk)

    def cancel(self, number: int) -> None:
        """Stop waiting for the body of this request."""
        if (waiting := self._waiting.get(number)) is not None:
            waiting.cancel()


async def _next_chunk(body: AsyncIterator[bytes]) -> bytes:
    return await anext(body, b"")


def _write(path: str, offset: int, chunk: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        remaining = memoryview(chunk)
        while remaining:
            count = os.pwrite(fd, remaining, offset)
            remaining, offset = remaining[count:], offset + count
    finally:
        os.close(fd)


async def write_in_worker(channel: Channel, instruction: WriteInstruction) -> tuple[bytes, CancelledError | None]:
    """
    Send a write instruction from the main process. The worker has stopped writing by the time this returns.

    :return: the worker's reply, and the cancellation if one occurred. The caller raises the cancellation after
        processing the reply.
    :raises callfs.errors.MetadataUnavailable: the worker has exited.
    """
    outcomes: list[Any] = []
    done = Signal()
    channel.call(WRITE, msgspec.msgpack.encode(instruction)).addBoth(outcomes.append).addCallback(
        lambda _: done.fire()
    )
    cancelled: CancelledError | None = None
    while not outcomes:
        try:
            await done.wait()
        except CancelledError as error:
            cancelled = error
            channel.notify(CANCEL_WRITE, msgspec.msgpack.encode(instruction.number))
    (reply,) = outcomes
    if isinstance(reply, Failure):
        if cancelled is not None:
            raise cancelled
        reply.raiseException()
    return reply, cancelled
