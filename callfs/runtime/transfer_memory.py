"""
A process's memory for transfers.

Buffers shrink as transfers become numerous, so that a slow transfer costs little. Each transfer also reserves the
memory that it needs at the smallest buffer size, and waits if there is none. Three rules keep that wait harmless:

- A transfer reserves once, before it involves another node or starts a timeout.
- Requests from other nodes never wait, nor does the reading side of a copy, so no cycle of waits can form.
- The last quarter is kept for clients that have few transfers, so that one client's slow ones cannot starve others.
  Visitors get only half of it, because one person can appear as many.
"""

from __future__ import annotations

import socket
import sys
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from twisted.internet.defer import Deferred, fail, succeed

from callfs.errors import ServiceUnavailable

TRANSFER_BYTES = 512 * 1024
"""The cost of an ordinary transfer with the smallest buffers, including its TLS connection."""

SMALL_BYTES = 256 * 1024
"""A transfer up to this size is neither counted nor delayed."""

MIN_BUFFER_BYTES = 32 * 1024
MAX_BUFFER_BYTES = 1024 * 1024
FEW_TRANSFERS = 4
MAX_WAITING = 512
"""The number of one client's transfers that may wait. A burst of 400 is never refused, whatever each one costs."""
MAX_WAITING_PER_VISITOR = 64
"""The same for a visitor, who needs no credentials to occupy connections."""
_RETRY_SECONDS = 5
_TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""Builds of Python for old C libraries, such as the self-contained file's, lack Linux's constant."""

_BUFFER_SHARE = 16
"""The sum of the transfers' buffer sizes is the limit divided by this. Each has up to four such buffers."""
_MIN_SPARE_BYTES = 16 * 1024 * 1024
"""Enough for the windows of two fast uploads from far away."""
_MAX_QUEUED_BYTES = 8 * 1024 * 1024
"""The sum of the sizes of the queues for received data. Longer queues do not make a busy process faster."""


@dataclass(frozen=True)
class Visitor:
    """
    A client without credentials.

    :param name: what tells it from other visitors, such as its address.
    """

    direction: str
    name: str


class Reservation:
    """The memory of one transfer. It is released by ``release``, or at the end of a ``with`` block."""

    def __init__(self, release: Callable[[], None]) -> None:
        self.release = release

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.release()


class TransferMemory:
    """
    The accounts of a process's memory for transfers.

    :param on_freed: called with an estimate of the freed bytes, whenever the number of transfers has halved.
    :ivar used_bytes: the sum of the reservations, and of the spare memory that was taken.
    :ivar buffer_bytes: the size that a transfer's buffers should not exceed at the moment.
    :ivar queue_bytes: the same for the queue of received data that a transfer has yet to process.
    :ivar read_bytes: the same for one read from a socket.
    """

    def __init__(self, limit_bytes: int = sys.maxsize, on_freed: Callable[[int], None] = lambda _: None) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self._on_freed = on_freed
        self._streams = self._peak_streams = 0
        self._reported_streams = 0
        """The number of streams at their latest peak, or when they have last halved since."""
        self._spare_bytes = 0
        self._held: Counter[Hashable] = Counter()
        self._waiting: dict[Hashable, deque[tuple[int, Deferred[Reservation]]]] = {}
        """The waiting transfers and their costs, by client. The first client is next. No queue is empty."""
        self._is_admitting = self._is_congested = False
        self._count_streams(0)

    @property
    def waiting(self) -> int:
        """The number of transfers that are waiting for memory."""
        return sum(map(len, self._waiting.values()))

    @property
    def is_short(self) -> bool:
        """Whether so much is in use that slow transfers should return their spare memory."""
        return self.used_bytes > self.limit_bytes // 4

    @contextmanager
    def stream(self) -> Iterator[None]:
        """Count a large body while it is being received or sent. Their number determines the buffer sizes."""
        self._count_streams(1)
        try:
            yield
        finally:
            self._count_streams(-1)

    def set_congested(self, is_congested: bool) -> None:
        """Set whether uploads are waiting for their storage. If so, reading ahead would only occupy memory."""
        self._is_congested = is_congested
        self._count_streams(0)

    def _count_streams(self, change: int) -> None:
        self._streams += change
        streams = max(1, self._streams)
        share = self.limit_bytes // _BUFFER_SHARE // streams
        self.buffer_bytes = max(MIN_BUFFER_BYTES, min(share, MAX_BUFFER_BYTES))
        self.queue_bytes = max(MIN_BUFFER_BYTES, min(_MAX_QUEUED_BYTES // streams, self.buffer_bytes))
        self.read_bytes = self.buffer_bytes
        if self._is_congested:
            self.queue_bytes, self.read_bytes = MIN_BUFFER_BYTES, min(self.read_bytes, 2 * MIN_BUFFER_BYTES)
        if self._streams > self._reported_streams:
            self._peak_streams = self._reported_streams = self._streams
        elif change < 0 and self._streams <= self._reported_streams // 2:
            # The last transfers of a burst report all of it, because they have reused the pages of the others.
            self._on_freed((self._peak_streams - self._streams) * MAX_BUFFER_BYTES)
            self._reported_streams = self._streams

    def limit_unsent(self, connection: socket.socket | None) -> None:
        """
        If memory is short, limit the data that waits in the kernel until a TCP connection can send it.

        A client that stops reading would otherwise pin 4 MiB, which count against the limit of a cgroup. Data in
        flight is not limited, so a distant client is as fast as before.
        """
        if connection is not None and self.buffer_bytes < MAX_BUFFER_BYTES:
            with suppress(OSError):  # the connection has just been closed
                connection.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, 2 * self.buffer_bytes)

    def take_spare(self, count: int, may_idle: bool = False) -> int:
        """
        Take up to ``count`` bytes for an optional buffer, such as a larger window, and return the amount taken.

        Only the first half of the memory is spare. A stalled sender never returns its window, so all such buffers
        together get only a quarter. Return the memory with :meth:`return_spare`.

        :param may_idle: whether the holder can stay idle for days, like a mount. It leaves half of that to others.
        """
        share = max(self.limit_bytes // 4, _MIN_SPARE_BYTES) // (2 if may_idle else 1)
        taken = max(0, min(count, self.limit_bytes // 2 - self.used_bytes, share - self._spare_bytes))
        self.used_bytes += taken
        self._spare_bytes += taken
        return taken

    def return_spare(self, count: int) -> None:
        """Return memory that :meth:`take_spare` has provided."""
        self.used_bytes -= count
        self._spare_bytes -= count
        self._admit_waiting()

    def reserve(self, client: Hashable, cost: int = TRANSFER_BYTES, may_wait: bool = True) -> Deferred[Reservation]:
        """
        Reserve the memory for a transfer, as soon as there is enough. The wait can be cancelled.

        :param client: the party whose transfers take turns with those of others. Include the direction, so that a
            client that uploads what it is downloading cannot block itself.
        :param may_wait: false for a transfer that others may be waiting for. It exceeds the limit if necessary.
        :raises callfs.errors.ServiceUnavailable: too many of the client's transfers are waiting already.
        """
        if not may_wait or self.would_admit(client, cost):
            return succeed(self._grant(client, cost))
        limit = MAX_WAITING_PER_VISITOR if isinstance(client, Visitor) else MAX_WAITING
        if len(self._waiting.get(client, ())) >= limit:
            message = f"{limit} transfers are already waiting for this node's memory; run fewer at once"
            return fail(ServiceUnavailable(message, _RETRY_SECONDS))
        waiter: Deferred[Reservation] = Deferred(lambda _: self._leave(client, (cost, waiter)))
        self._waiting.setdefault(client, deque()).append((cost, waiter))
        return waiter

    def would_admit(self, client: Hashable, cost: int = TRANSFER_BYTES) -> bool:
        """Return whether a transfer could start now without waiting."""
        return client not in self._waiting and self._has_room(client, cost)

    def _has_room(self, client: Hashable, cost: int) -> bool:
        if not self._held:
            return True  # whatever the cost, because no release would end the wait
        if self._held[client] >= FEW_TRANSFERS:
            return self.used_bytes + cost <= self.limit_bytes * 3 // 4
        if isinstance(client, Visitor):
            return self.used_bytes + cost <= self.limit_bytes * 7 // 8
        return self.used_bytes + cost <= self.limit_bytes

    def _grant(self, client: Hashable, cost: int) -> Reservation:
        self.used_bytes += cost
        self._held[client] += 1
        return Reservation(lambda: self._release(client, cost))

    def _release(self, client: Hashable, cost: int) -> None:
        self.used_bytes -= cost
        self._held[client] -= 1
        if not self._held[client]:
            del self._held[client]
        self._admit_waiting()

    def _leave(self, client: Hashable, entry: tuple[int, Deferred[Reservation]]) -> None:
        self._waiting[client].remove(entry)
        if not self._waiting[client]:
            del self._waiting[client]
        self._admit_waiting()

    def _admit_waiting(self) -> None:
        """Admit transfers while there is room, starting with the client that has the fewest."""
        if self._is_admitting:
            return  # a transfer has ended without waiting, and the loop below continues
        self._is_admitting = True
        while ready := [each for each, queue in self._waiting.items() if self._has_room(each, queue[0][0])]:
            client = min(ready, key=self._held.__getitem__)
            queue = self._waiting.pop(client)
            cost, waiter = queue.popleft()
            if queue:
                self._waiting[client] = queue
            waiter.callback(self._grant(client, cost))
        self._is_admitting = False
