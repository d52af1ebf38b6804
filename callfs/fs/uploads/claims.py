"""
Lets one process of the cluster at a time join the parts of a large shared upload, or of one through a link.

A claim is a record, because nodes need not share a lock service. It only avoids wasted work, so it can rely on the
wall clock: the command publishes a shared upload once in any case. For links, see
:mod:`callfs.fs.links.single_write`.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from twisted.internet.task import LoopingCall

from callfs.errors import CallFSError, Conflict
from callfs.fs.context import FileContext
from callfs.fs.uploads.errors import not_yet_published
from callfs.metadata.buckets.multipart import CLAIMS, Claim
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import DropRecords, SetRecord, key_range
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.context import microseconds

CLAIM_SECONDS = 15.0
"""How long the claim of a process that has crashed delays the others."""
MIN_CLAIMED_BYTES = 64 * 1024 * 1024
"""A smaller upload is joined before its client has polled many nodes."""


@asynccontextmanager
async def claimed(context: FileContext, upload_id: str, size: int | None = None) -> AsyncIterator[None]:
    """
    Hold the claim to complete an upload.

    :param size: the size of an upload that needs no claim if it is small.
    :raises callfs.errors.ResourceLocked: another process holds it.
    """
    if size is not None and size < MIN_CLAIMED_BYTES:
        yield
        return
    key = CLAIMS.prefix + upload_id

    async def write(*writes: SetRecord | DropRecords) -> None:
        await context.metadata.apply(WriteRecords(at=context.now(), lock=key, writes=writes))

    @returns_deferred
    async def renew() -> None:
        with suppress(CallFSError):
            await write(*CLAIMS.put(upload_id, Claim(context.now())))

    stored, claim = await CLAIMS.read(context.metadata, upload_id), Claim(context.now())
    if stored is not None and abs(claim.at - stored.value.at) < microseconds(CLAIM_SECONDS):
        raise not_yet_published()
    try:
        await write(CLAIMS.create(upload_id, claim) if stored is None else stored.replace(claim))
    except Conflict:
        raise not_yet_published() from None
    renewals = LoopingCall(renew)
    renewals.clock = context.clock
    stopped = renewals.start(CLAIM_SECONDS / 3, now=False)
    try:
        yield
    finally:
        renewals.stop()
        await stopped
        with suppress(CallFSError):
            await write(DropRecords(*key_range(key)))
