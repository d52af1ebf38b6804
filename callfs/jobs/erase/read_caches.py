"""
Keeps track of the read caches that outlast their node's registration, so that erasing a path covers them.

A diskless node is unregistered when it stops, but its cache stays on its machine. The node therefore keeps a record
while its cache may have content, and gets erase orders as long as that record exists. It writes the record itself,
because the node that unregisters it after a crash knows nothing of its cache.
"""

from collections.abc import Callable
from contextlib import suppress

from twisted.logger import Logger

from callfs.errors import CallFSError, Conflict, InsufficientStorage
from callfs.jobs.read_cache import CacheKeeper
from callfs.jobs.services import new_job
from callfs.metadata.commands import WriteRecords
from callfs.metadata.erase_orders import ERASE_ORDERS, READ_CACHES, ReadCacheRecord, node_prefix
from callfs.metadata.records import DropRecords, SetRecord
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext, microseconds

RENEWAL_SECONDS = 3600.0
EXPIRY_SECONDS = 30 * 86400.0
"""The absence after which a node counts as removed. Nobody else reports that an autoscaled machine is gone."""
TEMPORARY_EXPIRY_SECONDS = 86400.0
"""The same for a cache that is deleted with its pod. Only a pod that has crashed leaves a record behind."""

_log = Logger()


async def nodes_with_caches(context: StorageContext) -> set[str]:
    """Return the diskless nodes whose read caches may have content, and delete the expired records."""
    nodes = set()
    async for record in READ_CACHES.read_all(context.metadata):
        seconds = TEMPORARY_EXPIRY_SECONDS if record.value.is_temporary else EXPIRY_SECONDS
        if context.earliest() - record.value.seen_at > microseconds(seconds):
            with suppress(Conflict):  # the node has returned
                await _write(context, record.delete())
                text = "the node {node} counts as removed, so callfs erase no longer reports its read cache"
                _log.warn(text, event="s3_cache_forgotten", node=record.name)
                continue
        nodes.add(record.name)
    return nodes


async def forget_cache(context: StorageContext, node: str) -> None:
    """Stop tracking a node's read cache."""
    if (record := await READ_CACHES.read(context.metadata, node)) is not None:
        with suppress(Conflict):  # the node is running
            await _write(context, record.delete())


async def _write(context: StorageContext, *changes: SetRecord | DropRecords) -> None:
    await context.metadata.apply(WriteRecords(at=context.now(), lock="read caches", writes=changes))


class CacheTracker(PeriodicService):
    """
    The service that maintains this node's record. Only a node that :attr:`needs_record` starts it.

    :param keeper: ``None`` if this node has no read cache.
    :param can_depart: whether this node is unregistered when it stops; see :mod:`callfs.jobs.departures`.
    """

    def __init__(self, context: StorageContext, keeper: CacheKeeper | None, can_depart: bool) -> None:
        super().__init__(
            new_job(context, "s3_cache", "s3_cache_record", "janitor_failed", self._run, RENEWAL_SECONDS)
        )
        self.needs_record = can_depart and keeper is not None
        self._context = context
        self._keeper = keeper
        self._can_depart = can_depart
        self._node = context.settings.instance_id
        self._written: ReadCacheRecord | None = None

    @returns_deferred
    async def open(self, should_stop: Callable[[], bool]) -> None:
        """
        Remove from the cache what was erased in this node's absence, and write the record.

        Call this after the node has registered, so that it misses no order, and before it serves requests.
        """
        if self._keeper is not None and await self._may_have_missed_erasure():
            await self._keeper.remove_deleted_at_startup(should_stop)
        with suppress(InsufficientStorage):  # reads need no free space, and the job tries again
            if self.needs_record and not should_stop():
                await self._renew()
            elif self._can_depart and self._keeper is None:
                await forget_cache(self._context, self._node)

    async def _may_have_missed_erasure(self) -> bool:
        """Return whether the whole cache must be checked. That can take minutes, so a plain restart omits it."""
        metadata = self._context.metadata
        if self.needs_record and await READ_CACHES.read(metadata, self._node) is None:
            return True  # the node was forgotten or renamed, so it has got no orders
        return bool(await ERASE_ORDERS.read_page(metadata, node_prefix(self._node), limit=1))

    @returns_deferred
    async def close(self) -> None:
        """Delete the record if nothing stays in the cache. Call this after the last download."""
        if self._keeper is None or self._written is None:
            return
        is_empty = await self._keeper.close()
        try:
            record = await READ_CACHES.read(self._context.metadata, self._node)
            if not is_empty:
                await self._renew()
            elif record is not None and record.value == self._written:  # otherwise it is a successor's
                await _write(self._context, record.delete())
        except CallFSError as error:
            text = "this node could not update the record of its read cache: {reason}; callfs erase may report it"
            _log.warn(text, event="node_not_forgotten", reason=error.message)

    async def _run(self) -> None:
        await self._renew()
        await nodes_with_caches(self._context)  # expired records would pile up if nobody erases anything

    async def _renew(self) -> None:
        assert self._keeper is not None
        record = ReadCacheRecord(self._context.now(), self._keeper.directory.disk.is_temporary)
        await _write(self._context, *READ_CACHES.put(self._node, record))
        self._written = record
