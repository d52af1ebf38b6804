"""Cleanup of the staged blobs that a process of this node was writing when it was killed."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

import msgspec
from twisted.internet.defer import FirstError, gatherResults
from twisted.python.failure import Failure

from callfs.backends.interfaces import IBlobBackend
from callfs.daemon.workers.channel import Channel
from callfs.errors import CallFSError, MetadataUnavailable
from callfs.runtime.deferreds import returns_deferred

CLEANUP_DELAY_SECONDS = 60.0
"""
Delay before the cleanup. No process reports its single-step writes of small blobs, so those must finish first.
"""


@returns_deferred
async def collect_staged_blobs(workers: Sequence[Channel]) -> Collection[str]:
    """
    Ask the workers which blobs they are writing.

    :raises callfs.errors.MetadataUnavailable: a worker did not reply.
    """
    try:
        replies = await gatherResults([worker.call("staged") for worker in workers], consumeErrors=True)
    except FirstError as error:
        raise MetadataUnavailable("a worker of this node didn't report its staged blobs") from error
    return {blob_id for reply in replies for blob_id in msgspec.msgpack.decode(reply, type=list[str])}


def schedule_cleanup(blobs: IBlobBackend, clock: Any, exited_at: int) -> None:
    """
    Schedule the removal of the staged blobs of a process that has exited.

    :param blobs: this node's disk backend, which knows the blobs that live processes are writing.
    :param exited_at: the time of the exit, in microseconds.
    """

    def remove() -> None:
        blobs.remove_stale_staged(exited_at).addErrback(_leave_to_janitor)

    clock.callLater(CLEANUP_DELAY_SECONDS, remove)


def _leave_to_janitor(failure: Failure) -> None:
    """Leave the blobs to the janitor if a process did not report its staged blobs or the disk is read-only."""
    failure.trap(CallFSError)
