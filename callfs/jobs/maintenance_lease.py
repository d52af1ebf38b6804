"""
The lease whose holder does the periodic work on shared state. Jobs ask ``context.maintenance.is_held``.

The lease only avoids duplicate work, so each job must be safe if two nodes run it. A node that is cut off from the
store considers itself the holder until it learns otherwise.

A Raft cluster uses the lease only if it has a bucket. A holder that cannot reach the bucket gives way.

Shared state means the metadata store and the bucket; each node maintains its own disk. Another node takes over two
seconds after the holder stops, or about 20 seconds after a crash, and continues from its stored progress.
"""

import zlib
from collections.abc import Callable
from contextlib import suppress

import msgspec

from callfs.errors import CallFSError, InsufficientStorage, MetadataUnavailable, OutcomeUnknown, ServiceUnavailable
from callfs.jobs.leases import Lease
from callfs.jobs.services import new_job
from callfs.metadata.records import MAX_VALUE_BYTES
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

LEASE_SECONDS = 18.0
POLL_SECONDS = 2.0


class MaintenanceLease(PeriodicService):
    """
    The service that competes for the lease, and sets ``context.maintenance``.

    :param has_bucket: returns whether this node can use the bucket. Such a node takes over from one that cannot.
    """

    def __init__(self, context: StorageContext, has_bucket: Callable[[], bool]) -> None:
        super().__init__(
            new_job(context, "janitor", "maintenance_lease", "janitor_failed", self.poll, POLL_SECONDS)
        )
        self._context = context
        self._has_bucket = has_bucket
        self._lease = Lease(
            context.metadata,
            context.settings.instance_id,
            context.now,
            context.clock,
            name="maintenance",
            lock="maintenance",
            seconds=LEASE_SECONDS,
        )

    async def poll(self) -> None:
        """Acquire or renew the lease if possible."""
        context = self._context
        try:
            is_held = await self._lease.hold(int(self._has_bucket()), self._message())
        except InsufficientStorage:
            is_held = True  # a full store cannot record a holder, and maintenance is what frees it
        except MetadataUnavailable, OutcomeUnknown, ServiceUnavailable:
            context.maintenance.received = {}  # each node must now find out and report what is wrong
            return  # the store logs its own outages
        if is_held:
            context.maintenance.set_held(True)
        else:
            message = self._lease.message
            context.maintenance.receive(msgspec.msgpack.decode(zlib.decompress(message)) if message else {})

    def _message(self) -> bytes:
        """Encode this node's results. The largest are omitted if the record cannot hold them all."""
        results = sorted(self._context.maintenance.published.items(), key=lambda each: len(each[1]))
        while len(message := zlib.compress(msgspec.msgpack.encode(dict(results)))) > MAX_VALUE_BYTES // 2:
            results.pop()
        return message

    @returns_deferred
    async def stopService(self) -> None:
        """Release the lease, so that another node need not wait."""
        await super().stopService()
        if self._context.maintenance.is_held:
            self._context.maintenance.set_held(False)
            with suppress(CallFSError):
                await self._lease.release()
