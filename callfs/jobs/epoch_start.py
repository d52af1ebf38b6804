"""Begins an epoch when a node starts; see :mod:`callfs.fs.changes.epochs`."""

from collections.abc import Callable
from contextlib import suppress

from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import LoopingCall

from callfs.errors import CallFSError, Conflict
from callfs.fs.changes.epochs import begin_epoch, complete_epoch, create_epoch
from callfs.fs.feed_entries import Cursor, latest_cursor
from callfs.metadata.records import SetRecord
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.ipc import Procedure
from callfs.storage.context import StorageContext

RETRY_SECONDS = 2.0


class EpochStart(Service):
    """
    The service that records a node's start. If the store refuses that, the node starts anyway and this retries.

    :param share: returns a function that calls a handler in the node's main process.
    """

    def __init__(self, context: StorageContext, share: Callable[[str, Procedure], Procedure]) -> None:
        self._context = context
        self._is_recorded = False
        self._feed_end: Cursor | None = None
        """The end of the feed before the node changed any file, if it could be read."""
        self._created: SetRecord | None = None
        """The epoch's first step, once it has succeeded."""
        self._ask = share("epoch_start", lambda _: succeed(b"1" if self._is_recorded else b""))
        self._retries = LoopingCall(self._retry)
        self._retries.clock = context.clock
        self._retries_done: Deferred[LoopingCall] = succeed(self._retries)

    @returns_deferred
    async def record(self) -> None:
        """Try to begin the epoch. The startup calls this before the node changes any file."""
        with suppress(CallFSError):  # the store logs its own outages
            self._feed_end = await latest_cursor(self._context.metadata)
            await self._begin()
            self._is_recorded = True

    @returns_deferred
    async def _retry(self) -> None:
        """Try again. If the feed has moved, its end may hide that the store went back before the start."""
        context, store = self._context, self._context.metadata
        with suppress(CallFSError):
            if await latest_cursor(store) == self._feed_end:
                await self._begin()
            if await latest_cursor(store) != self._feed_end:  # it can also move during the attempt
                await begin_epoch(store, context.now(), context.token_bytes, is_rewind=True)
            self._is_recorded = True
            self._stop_retrying()

    async def _begin(self) -> None:
        context = self._context
        if self._created is None:
            self._created = await create_epoch(context.metadata, context.now(), context.token_bytes)
        try:
            await complete_epoch(context.metadata, context.now(), self._created)
        except Conflict:
            self._created = None
            raise

    async def is_recorded(self) -> bool:
        """Return whether the node's start has begun an epoch. This works in every process."""
        if not self._is_recorded and await self._ask(b""):
            self._is_recorded = True
        return self._is_recorded

    def startService(self) -> None:
        """Keep trying, if the first attempt has failed."""
        Service.startService(self)
        if not self._is_recorded:
            self._retries_done = self._retries.start(RETRY_SECONDS, now=False)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop trying. The Deferred fires when the current attempt has ended."""
        Service.stopService(self)
        self._stop_retrying()
        await self._retries_done

    def _stop_retrying(self) -> None:
        if self._retries.running:
            self._retries.stop()
