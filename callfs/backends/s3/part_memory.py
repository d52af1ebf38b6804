"""
A process's memory for the parts of uploads to the bucket.

A part is buffered until it is complete, and a slow sender can take minutes to complete one. If others are waiting
for memory, such a buffer is therefore *spilled* to the bucket itself, which needs no local disk. Every wait ends,
because all memory is either being sent or can be spilled.

A sender that stalls looks fast at first. The buffers therefore start with a small allowance, which grows with the
parts that fast senders have recently filled.
"""

import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.backends.s3.parts import MEMORY_BYTES

_CHECK_SECONDS = 0.1
_CONGESTED_REQUESTS = 4
_TURN_SECONDS = 1.0
_GROWTH_SECONDS = 4.0
"""The time constant with which the growth of the allowance decays."""


class Holder(Protocol):
    """
    A buffer that holds memory.

    :ivar upload: the same for all shards of one upload, which are filled together.
    """

    upload: str
    leased_bytes: int

    @property
    def is_slow(self) -> bool:
        """Whether its sender is too slow to keep memory that others need."""

    def shrink(self) -> None:
        """Release the memory that holds no content yet."""

    def spill(self) -> None:
        """Start moving the content out of memory."""


class _Request(NamedTuple):
    holder: Holder
    size: int
    is_urgent: bool
    granted: Deferred[None]


class PartMemory:
    """
    The accounts of the memory for parts. Requests are served in order, but fast senders finish their parts first.

    :param limit_bytes: the limit on ``buffered_bytes`` plus ``sending_bytes``. One upload alone may exceed it,
        and the shards of an upload are filled as long as ``sending_bytes`` is within it.
    :param initial_bytes: the allowance for ``buffered_bytes`` before any growth.
    :param on_freed: called with an estimate of the freed bytes, after a spill and when no memory is in use.
    :param on_congested: called with whether several uploads are waiting. Each holds what it has received so far.
    :ivar buffered_bytes: the memory of buffers, including content that is being spilled or has been read back.
    :ivar sending_bytes: the memory of the parts that were filled without a spill, and are being sent.
    :ivar spilling_bytes: the portion of ``buffered_bytes`` that running spills will free.
    :ivar holders: the buffers that may be asked to release their memory.
    """

    def __init__(
        self,
        clock: IReactorTime,
        limit_bytes: int,
        initial_bytes: int,
        on_freed: Callable[[int], None] = lambda _: None,
        on_congested: Callable[[bool], None] = lambda _: None,
    ) -> None:
        self._on_congested = on_congested
        self.clock = clock
        self.buffered_bytes = self.sending_bytes = self.spilling_bytes = 0
        self.holders: set[Holder] = set()
        self._limit_bytes = limit_bytes
        self._initial_bytes = initial_bytes
        self._on_freed = on_freed
        self._peak_bytes = 0
        self._growth_bytes = 0.0
        self._grown_at = -math.inf
        self._requests: deque[_Request] = deque()
        self._siblings: deque[_Request] = deque()
        """The requests of further shards. They wait only for parts to be sent, which needs no memory."""
        self._check: IDelayedCall | None = None
        self._is_granting = False

    def lease(self, holder: Holder, size: int) -> Deferred[None]:
        """Add to a buffer's ``leased_bytes`` as soon as there is room. The wait can be cancelled."""
        is_urgent = holder.leased_bytes > 0 and not holder.is_slow
        is_sibling = self._has_sibling(holder)
        if (is_sibling or is_urgent or not self._requests) and self._has_room(holder, size):
            self._grant(holder, size)
            return succeed(None)
        request = _Request(holder, size, is_urgent, Deferred(lambda _: self._withdraw(request)))
        if is_sibling:
            self._siblings.append(request)
            return request.granted
        self._requests.insert(0 if is_urgent else len(self._requests), request)
        if len(self._requests) == _CONGESTED_REQUESTS:
            self._on_congested(True)
        if self._check is None:
            self._check = self.clock.callLater(0, self._reclaim)
        return request.granted

    def release(self, size: int) -> None:
        """Release memory that a buffer has leased."""
        self.buffered_bytes -= size
        self._serve()

    def start_sending(self, size: int, was_fast: bool) -> None:
        """Record that leased memory has become a part without a spill."""
        if was_fast:
            self._growth_bytes = self._growth() + size
            self._grown_at = self.clock.seconds()
        self.sending_bytes += size
        self.release(size)

    def finish_sending(self, size: int) -> None:
        """Release the memory of such a part."""
        self.sending_bytes -= size
        self._serve()

    def _growth(self) -> float:
        return self._growth_bytes * math.exp(min(0, self._grown_at - self.clock.seconds()) / _GROWTH_SECONDS)

    def _allowance(self) -> float:
        return min(self._initial_bytes + self._growth(), self._limit_bytes)

    def _has_room(self, holder: Holder, size: int) -> bool:
        used = self.buffered_bytes + self.sending_bytes
        if used == holder.leased_bytes:
            return True
        if self._has_sibling(holder):
            return self.sending_bytes <= self._limit_bytes
        return used + size <= self._limit_bytes and self.buffered_bytes - holder.leased_bytes < self._allowance()

    def _has_sibling(self, holder: Holder) -> bool:
        """Return whether another shard has memory, and would wait for this one. Few such uploads run at once."""
        return any(each.upload == holder.upload and each is not holder for each in self.holders)

    def _grant(self, holder: Holder, size: int) -> None:
        holder.leased_bytes += size
        self.holders.add(holder)
        self.buffered_bytes += size
        self._peak_bytes = max(self._peak_bytes, self.buffered_bytes + self.sending_bytes)

    def _withdraw(self, request: _Request) -> None:
        queue = self._siblings if request in self._siblings else self._requests
        queue.remove(request)
        self._serve()

    def _pop_ready(self) -> _Request | None:
        if self._siblings and self.sending_bytes <= self._limit_bytes:
            return self._siblings.popleft()
        if self._requests and self._has_room(self._requests[0].holder, self._requests[0].size):
            return self._requests.popleft()
        return None

    def _serve(self) -> None:
        if self._is_granting:
            return  # a resumed upload has released memory, and the loop below continues
        self._is_granting = True
        while (request := self._pop_ready()) is not None:
            self._grant(request.holder, request.size)
            request.granted.callback(None)
        self._is_granting = False
        if not self._requests and self._check is not None:
            self._check.cancel()
            self._check = None
            self._on_congested(False)
        if not (self.buffered_bytes or self.sending_bytes):
            # The pages of one upload stay, because the next would be slower if it had to fault them in again.
            self._on_freed(self._peak_bytes - MEMORY_BYTES)
            self._peak_bytes = 0

    def _reclaim(self) -> None:
        """Take memory from slow buffers, first what they have not filled, and then that of the largest."""
        self._check = self.clock.callLater(_CHECK_SECONDS, self._reclaim)
        for holder in [each for each in self.holders if each.is_slow]:
            if self._requests and holder.is_slow:
                holder.shrink()
        # While parts are being completed, a fast sender that has only been kept waiting will soon have its turn.
        is_moving = self.clock.seconds() < self._grown_at + _TURN_SECONDS
        spared = {each.holder for each in self._requests if each.is_urgent and is_moving}
        for holder in sorted(self.holders - spared, key=lambda each: -each.leased_bytes):
            if not self._needs_spill():
                break
            if holder.is_slow:
                holder.spill()
                self._on_freed(self._peak_bytes)  # the buffers that come and go fragment the heap

    def _needs_spill(self) -> bool:
        """Return whether the waiting requests need more than the running spills and parts will free."""
        if not self._requests:
            return False
        allowance = self._allowance()
        wanted = max(self._requests[0].size, min(sum(each.size for each in self._requests), allowance / 4))
        return self.buffered_bytes - self.spilling_bytes + wanted > allowance
