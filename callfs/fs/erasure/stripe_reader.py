"""
Fetching of a stripe's chunks: the requested ones or, if one is missing, corrupt or slow, any k.

Slowness alone never fails a read. A slow shard is only given a lower priority.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from callfs.fs.erasure.shard_source import ChunkLost, ShardSource, Usability
from callfs.runtime.deferreds import Signal


class TooFewChunks(Exception):
    """Fewer than k chunks of a stripe are available."""


class StripeFetch:
    """
    A single fetch of the chunks of one stripe.

    :param sources: the sources of all existing shards.
    :param wanted: the indexes of the requested data chunks.
    :param needed: the number of arbitrary chunks that is enough to decode the stripe.
    :param hedge_delay_seconds: the time after which a read counts as slow and other shards are read as well.
    """

    def __init__(
        self,
        sources: Collection[ShardSource],
        stripe: int,
        wanted: Collection[int],
        needed: int,
        clock: IReactorTime,
        patience_seconds: float,
    ) -> None:
        self._stripe = stripe
        self._wanted = frozenset(wanted)
        self._needed = needed
        self._clock = clock
        self._patience_seconds = patience_seconds
        self._left = sorted(sources, key=self._preference, reverse=True)
        self._under_way: dict[ShardSource, Deferred[Any]] = {}
        self._late: set[ShardSource] = set()
        self._chunks: dict[int, bytes] = {}
        self._changed = Signal()
        self._fault: Failure | None = None

    async def chunks(self) -> Mapping[int, bytes]:
        """
        Return at least the requested chunks, or at least k arbitrary chunks.

        :raises TooFewChunks: neither set is available.
        """
        self._timer = self._clock.callLater(self._patience_seconds, self._too_late)
        try:
            while not self._is_enough():
                self._begin()
                if self._fault is not None:
                    self._fault.raiseException()
                if self._is_enough():
                    break
                if not self._under_way:
                    raise TooFewChunks
                await self._changed.wait()
        finally:
            if self._timer.active():
                self._timer.cancel()
            under_way, self._under_way = self._under_way, {}
            for source, reading in under_way.items():
                if source in self._late:
                    source.usability = max(source.usability, Usability.SLOW)
                reading.cancel()
        return self._chunks

    def _preference(self, source: ShardSource) -> tuple[int, bool, int]:
        return source.usability, source.shard.index not in self._wanted, source.shard.index

    def _is_enough(self) -> bool:
        return len(self._chunks) >= self._needed or self._wanted <= self._chunks.keys()

    def _begin(self) -> None:
        """Start just enough reads to obtain the missing chunks, assuming that none is slow or fails."""
        while self._left and not self._is_enough() and not self._may_suffice():
            source = self._left.pop()
            if source.usability < Usability.UNREACHABLE:
                reading = source.chunk(self._stripe)
                self._under_way[source] = reading  # before adding callbacks, which may run immediately
                reading.addCallbacks(self._arrived, self._failed, (source,), {}, (source,), {})

    def _may_suffice(self) -> bool:
        coming = {source.shard.index for source in self._under_way if source not in self._late}
        expected = coming | self._chunks.keys()
        return len(expected) >= self._needed or self._wanted <= expected

    def _arrived(self, chunk: bytes, source: ShardSource) -> None:
        self._chunks[source.shard.index] = chunk
        self._ended(source)

    def _failed(self, failure: Failure, source: ShardSource) -> None:
        if source in self._under_way and not failure.check(ChunkLost):
            self._fault = failure
        self._ended(source)

    def _ended(self, source: ShardSource) -> None:
        self._under_way.pop(source, None)
        self._changed.fire()

    def _too_late(self) -> None:
        """Mark the in-flight reads as slow and start others. Shards that prove unnecessary get a lower priority."""
        self._late.update(self._under_way)
        if self._left:  # the additional reads may also be slow
            self._timer = self._clock.callLater(self._patience_seconds, self._too_late)
        self._changed.fire()
