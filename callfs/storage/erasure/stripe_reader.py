"""
Fetching of a stripe's chunks: the requested ones or, if one is missing, corrupt or slow, any k.

Slowness alone never fails a read. A slow shard is only given a lower priority.
"""

from collections.abc import Collection, Mapping
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from callfs.runtime.deferreds import Signal
from callfs.storage.erasure.shard_source import ChunkUnavailable, ShardHealth, ShardSource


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
        hedge_delay_seconds: float,
    ) -> None:
        self._stripe = stripe
        self._wanted = frozenset(wanted)
        self._needed = needed
        self._clock = clock
        self._hedge_delay_seconds = hedge_delay_seconds
        self._untried = sorted(sources, key=self._preference, reverse=True)
        self._in_flight: dict[ShardSource, Deferred[Any]] = {}
        self._slow: set[ShardSource] = set()
        self._chunks: dict[int, bytes] = {}
        self._changed = Signal()
        self._failure: Failure | None = None

    async def chunks(self) -> Mapping[int, bytes]:
        """
        Return at least the requested chunks, or at least k arbitrary chunks.

        :raises TooFewChunks: neither set is available.
        """
        self._timer = self._clock.callLater(self._hedge_delay_seconds, self._on_hedge_timer)
        try:
            while not self._is_enough():
                self._start_reads()
                if self._failure is not None:
                    self._failure.raiseException()
                if self._is_enough():
                    break
                if not self._in_flight:
                    raise TooFewChunks
                await self._changed.wait()
        finally:
            if self._timer.active():
                self._timer.cancel()
            in_flight, self._in_flight = self._in_flight, {}
            for source, reading in in_flight.items():
                if source in self._slow:
                    source.health = max(source.health, ShardHealth.SLOW)
                reading.cancel()
        return self._chunks

    def _preference(self, source: ShardSource) -> tuple[int, bool, int]:
        return source.health, source.shard.index not in self._wanted, source.shard.index

    def _is_enough(self) -> bool:
        return len(self._chunks) >= self._needed or self._wanted <= self._chunks.keys()

    def _start_reads(self) -> None:
        """Start just enough reads to obtain the missing chunks, assuming that none is slow or fails."""
        while self._untried and not self._is_enough() and not self._may_suffice():
            source = self._untried.pop()
            if source.health < ShardHealth.UNREACHABLE:
                reading = source.read_chunk(self._stripe)
                self._in_flight[source] = reading  # before adding callbacks, which may run immediately
                reading.addCallbacks(self._on_chunk, self._on_failure, (source,), {}, (source,), {})

    def _may_suffice(self) -> bool:
        pending = {source.shard.index for source in self._in_flight if source not in self._slow}
        expected = pending | self._chunks.keys()
        return len(expected) >= self._needed or self._wanted <= expected

    def _on_chunk(self, chunk: bytes, source: ShardSource) -> None:
        self._chunks[source.shard.index] = chunk
        self._on_read_done(source)

    def _on_failure(self, failure: Failure, source: ShardSource) -> None:
        if source in self._in_flight and not failure.check(ChunkUnavailable):
            self._failure = failure
        self._on_read_done(source)

    def _on_read_done(self, source: ShardSource) -> None:
        self._in_flight.pop(source, None)
        self._changed.fire()

    def _on_hedge_timer(self) -> None:
        """Mark the in-flight reads as slow and start others. Shards that prove unnecessary get a lower priority."""
        self._slow.update(self._in_flight)
        if self._untried:  # the additional reads may also be slow
            self._timer = self._clock.callLater(self._hedge_delay_seconds, self._on_hedge_timer)
        self._changed.fire()
