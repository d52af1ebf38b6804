"""Issues and carries out the records of :mod:`callfs.metadata.erase_orders`."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from callfs.errors import CallFSError, Conflict
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.jobs.services import new_job
from callfs.metadata.commands import WriteRecords
from callfs.metadata.erase_orders import ERASE_ORDERS, ERASE_SERIAL, EraseOrder, node_prefix, tags_along
from callfs.metadata.records import DropRecords, SetRecord, prefix_range
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 60.0
"""How often a node looks for the orders of which it was not notified."""

_TAGS_PER_ORDER = 2000
"""This keeps an order well below the size limit of a record."""
_LOCK = "erase orders"

Cache = Callable[[Collection[bytes]], Awaitable[None]]
"""A function that deletes a node's cached content with any of some tags, and fails unless it has."""


async def issue_orders(context: StorageContext, tags: Sequence[bytes], user: str | None) -> None:
    """Order all registered nodes to delete what has one of some tags. This replaces an order for the same tags."""
    metadata, now = context.metadata, context.now()
    serial = await ERASE_SERIAL.change(metadata, now, lambda latest: max(latest + 1, now))
    nodes = await _node_ids(context)
    for start in range(0, len(tags), _TAGS_PER_ORDER):
        some = tags[start : start + _TAGS_PER_ORDER]
        name = hashlib.sha256(b"".join(some) + (user or "").encode()).hexdigest()[:32]
        for node in nodes:
            writes = ERASE_ORDERS.put(node_prefix(node) + name, EraseOrder(serial, frozenset(some), user))
            await metadata.apply(WriteRecords(at=now, lock=_LOCK, writes=writes))


async def nodes_with_orders(context: StorageContext, serial: int, tag: bytes) -> list[str]:
    """Return the registered nodes that have an order up to some serial, or its replacement for a tag."""

    async def has_order(node: str) -> bool:
        async for order in ERASE_ORDERS.read_all(context.metadata, node_prefix(node)):
            if order.value.serial <= serial or tag in order.value.tags:
                return True
        return False

    return [node for node in await _node_ids(context) if await has_order(node)]


async def _node_ids(context: StorageContext) -> list[str]:
    return sorted({context.settings.instance_id, *(node.id for node in await context.metadata.instances())})


class EraseOrders(PeriodicService):
    """
    The job that carries out this node's orders. The holder of the maintenance lease drops those of forgotten nodes.

    :param caches: this node's caches of content.
    """

    def __init__(self, context: StorageContext, uploads: UnfinishedUploads, caches: Sequence[Cache]) -> None:
        super().__init__(new_job(context, "janitor", "erase_orders", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._context = context
        self._uploads = uploads
        self._caches = caches
        self._prefix = node_prefix(context.settings.instance_id)

    async def _run(self) -> None:
        groups = await self._context.recent.metadata.record_groups(ERASE_ORDERS.prefix)
        if groups and self._context.maintenance.is_held:
            await self._drop_forgotten(groups)
        if ERASE_ORDERS.prefix + self._prefix in groups:
            await self._carry_out()

    async def _carry_out(self) -> None:
        """Carry out this node's orders. One that fails stays for the next run, and its error is raised last."""
        errors = []
        async for order in ERASE_ORDERS.read_all(self._context.metadata, self._prefix):
            if self.job.should_stop():
                return
            try:
                for remove in self._caches:
                    await remove(order.value.tags)
                await self._uploads.remove_matching(partial(_is_covered, order.value))
            except CallFSError as error:
                errors.append(error)
                continue
            self._context.failpoint("erase_order_done")
            with suppress(Conflict):  # a newer order has replaced it
                await self._write(order.delete())
        if errors:
            raise errors[0]

    async def _drop_forgotten(self, groups: Sequence[str]) -> None:
        """:param groups: the prefixes of the orders, read before the nodes so that a new node is known."""
        known = {ERASE_ORDERS.prefix + node_prefix(node) for node in await _node_ids(self._context)}
        for group in groups:
            if group not in known:
                await self._write(DropRecords(*prefix_range(group)))

    async def _write(self, change: SetRecord | DropRecords) -> None:
        await self._context.metadata.apply(WriteRecords(at=self._context.now(), lock=_LOCK, writes=(change,)))


def _is_covered(order: EraseOrder, plan: UploadPlan) -> bool:
    """Return whether an order deletes an upload."""
    if plan.erase_serial >= order.serial or order.user not in (None, plan.user):
        return False
    return not order.tags.isdisjoint(tags_along(plan.target))
