"""Issues and carries out the records of :mod:`callfs.metadata.erase_orders`."""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from callfs.errors import CallFSError, Conflict, ServiceUnavailable
from callfs.fs.thumbnails.outdated import CheckRunning
from callfs.fs.uploads.erased import covered_by
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.jobs.erase.read_caches import nodes_with_caches
from callfs.jobs.services import new_job
from callfs.metadata.commands import WriteRecords
from callfs.metadata.erase_orders import ERASE_ORDERS, ERASE_SERIAL, EraseOrder, node_prefix, tag_of
from callfs.metadata.records import DropRecords, SetRecord, Stored, prefix_range
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 60.0
"""How often a node looks for the orders of which it was not notified."""

_PAGE_SIZE = 1000
_LOCK = "erase orders"


async def issue_orders(context: StorageContext, path: str, user: str | None, with_thumbnails: bool) -> None:
    """Give all nodes an order for a path. It replaces an earlier one with the same arguments."""
    metadata, now = context.metadata, context.now()
    serial = await ERASE_SERIAL.change(metadata, now, lambda latest: max(latest + 1, now))
    order = EraseOrder(serial, tag_of(path), user, with_thumbnails)
    name = hashlib.sha256(order.tag + bytes([with_thumbnails]) + (user or "").encode()).hexdigest()[:32]
    for node in await _node_ids(context):
        writes = ERASE_ORDERS.put(node_prefix(node) + name, order)
        await metadata.apply(WriteRecords(at=now, lock=_LOCK, writes=writes))


async def nodes_with_orders(context: StorageContext, serial: int, tag: bytes) -> list[str]:
    """Return the nodes that have an order up to some serial, or its replacement for a tag."""

    async def has_order(node: str) -> bool:
        async for order in ERASE_ORDERS.read_all(context.metadata, node_prefix(node)):
            if order.value.serial <= serial or order.value.tag == tag:
                return True
        return False

    return [node for node in await _node_ids(context) if await has_order(node)]


async def _node_ids(context: StorageContext) -> list[str]:
    """Return the nodes that get orders: the registered ones, and those that have left a read cache behind."""
    registered = {node.id for node in await context.metadata.instances()}
    return sorted({context.settings.instance_id, *registered, *await nodes_with_caches(context)})


class EraseOrders(PeriodicService):
    """
    The job that carries out this node's orders. The holder of the maintenance lease drops those of forgotten nodes.

    :param clean_cache: deletes what this node has cached of files that are gone, and fails unless it has.
    :param keep_up: does some of that in advance, so that an order does not pay for other customers' changes.
    """

    def __init__(
        self,
        context: StorageContext,
        uploads: UnfinishedUploads,
        clean_cache: Callable[[CheckRunning], Awaitable[None]],
        keep_up: Callable[[CheckRunning], Awaitable[None]],
    ) -> None:
        super().__init__(new_job(context, "janitor", "erase_orders", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._context = context
        self._uploads = uploads
        self._clean_cache = clean_cache
        self._keep_up = keep_up
        self._prefix = node_prefix(context.settings.instance_id)

    async def _run(self) -> None:
        groups = await self._context.recent.metadata.record_groups(ERASE_ORDERS.prefix)
        if groups and self._context.maintenance.is_held:
            await self._drop_forgotten(groups)
        if ERASE_ORDERS.prefix + self._prefix in groups:
            await self._carry_out()
        else:
            await self._keep_up(self._check_running)

    async def _carry_out(self) -> None:
        """Carry out this node's orders. One that fails stays for the next run, and its error is raised last."""
        errors, after = list[CallFSError](), None
        while page := await ERASE_ORDERS.read_page(self._context.metadata, self._prefix, after, _PAGE_SIZE):
            after, awaiting_cache = page[-1].name, []
            for order in page:
                if self.job.should_stop():
                    return
                try:
                    await self._uploads.remove_matching(order.value.tag, covered_by(order.value))
                except CallFSError as error:
                    errors.append(error)
                    continue
                if order.value.with_thumbnails:
                    awaiting_cache.append(order)
                else:
                    await self._complete(order)
            # One pass over the cache serves all orders that were read before it.
            if any(order.value.with_thumbnails for order in page):
                await self._clean_cache(self._check_running)
            for order in awaiting_cache:
                await self._complete(order)
        if errors:
            raise errors[0]

    def _check_running(self) -> None:
        if self.job.should_stop():
            raise ServiceUnavailable("the node is stopping")

    async def _complete(self, order: Stored[EraseOrder]) -> None:
        self._context.failpoint("erase_order_done")
        with suppress(Conflict):  # a newer order has replaced it
            await self._write(order.delete())

    async def _drop_forgotten(self, groups: Sequence[str]) -> None:
        """:param groups: the prefixes of the orders, read before the nodes so that a new node is known."""
        known = {ERASE_ORDERS.prefix + node_prefix(node) for node in await _node_ids(self._context)}
        for group in groups:
            if group not in known:
                await self._write(DropRecords(*prefix_range(group)))

    async def _write(self, change: SetRecord | DropRecords) -> None:
        await self._context.metadata.apply(WriteRecords(at=self._context.now(), lock=_LOCK, writes=(change,)))
