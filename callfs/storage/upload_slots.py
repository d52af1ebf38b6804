"""The limit on a node's erasure-coded uploads to S3. Clients take turns for its slots."""

import sys
from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from callfs.errors import ServiceUnavailable
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.fair_queue import FairQueue, Queues
from callfs.runtime.requesters import Client

MAX_S3_CODED_UPLOADS = 2
"""Maximum number of concurrent erasure-coded uploads to S3 per node. Each uses up to 32 MiB of memory per shard."""


class NoUploadSlot(ServiceUnavailable):
    """No slot became free in time."""

    def __init__(self) -> None:
        super().__init__("too many erasure-coded uploads to S3 are in progress; retry later")


class Slots(Protocol):
    """Access to the slots from one process."""

    def acquire(self, client: Client) -> Deferred[Callable[[], None]]:
        """Wait for a slot until cancelled, and return the function that releases it."""


class LocalSlots:
    """The slots, in the process that owns them."""

    def __init__(self, queues: Queues, count: int = MAX_S3_CODED_UPLOADS) -> None:
        # Each waiter has been admitted to the memory for transfers, which limits their number.
        self.queue = FairQueue(queues, "coded_uploads", "slot for coded uploads", count, max_waiting=sys.maxsize)

    @returns_deferred
    async def acquire(self, client: Client) -> Callable[[], None]:
        """See :class:`Slots`."""
        requesters.detach()  # the caller ends the wait, in whichever process it is
        return (await self.queue.acquire(client)).release
