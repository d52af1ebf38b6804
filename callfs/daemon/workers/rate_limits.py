"""Rate limits that are counted in memory shared by all processes of a node."""

import fcntl
import hashlib
import mmap
import struct
from collections.abc import Iterator
from contextlib import contextmanager

from callfs.auth.rate_limit import RateLimiter, client_key
from callfs.runtime.shared_memory import shared_memory

_BUCKET = struct.Struct("=8sd")
_SLOTS_PER_SET = 8
_SET_COUNT = 8192
TABLE_BYTES = _SET_COUNT * _SLOTS_PER_SET * _BUCKET.size


class SharedRateLimiter(RateLimiter):
    """
    A :class:`callfs.auth.rate_limit.RateLimiter` that stores its token buckets in a shared hash table.

    Each client hashes to a set of eight slots. If all eight are in use, the bucket that refills first is evicted.
    The table is protected by a kernel file lock, which is released automatically if a process is killed.

    :param descriptor: the shared file that holds the tables. The file is never cleared.
    :param table: the zero-based index of this limit's table.
    """

    def __init__(self, rate: float, burst: int, *, descriptor: int, table: int) -> None:
        super().__init__(rate, burst)
        self._descriptor = descriptor
        self._start = table * TABLE_BYTES
        self._memory = mmap.mmap(descriptor, 0)

    def take(self, client: str, now: float) -> float:
        """See :meth:`callfs.auth.rate_limit.RateLimiter.take`. ``now`` must come from a system-wide clock."""
        with self._bucket(client) as (offset, full_at):
            full_at, wait = self._charge(full_at, now)
            if not wait:
                _BUCKET.pack_into(self._memory, offset, _client_key(client), full_at)
            return wait

    def is_exhausted(self, client: str, now: float) -> bool:
        """Return whether :meth:`take` would reject a request."""
        with self._bucket(client) as (_, full_at):
            return self._charge(full_at, now)[1] > 0

    def exhaust(self, client: str, now: float) -> None:
        """Empty a client's bucket."""
        with self._bucket(client) as (offset, _):
            _BUCKET.pack_into(self._memory, offset, _client_key(client), now + self._tolerance)

    def refund(self, client: str) -> None:
        """Refund a request that was counted."""
        with self._bucket(client) as (offset, full_at):
            if full_at:
                _BUCKET.pack_into(self._memory, offset, _client_key(client), full_at - self._interval)

    @contextmanager
    def _bucket(self, client: str) -> Iterator[tuple[int, float]]:
        """Lock the table, and yield the offset of a client's bucket and the time at which it is full."""
        key = _client_key(client)
        first = self._start + int.from_bytes(key) % _SET_COUNT * _SLOTS_PER_SET * _BUCKET.size
        fcntl.lockf(self._descriptor, fcntl.LOCK_EX)
        try:
            offsets = range(first, first + _SLOTS_PER_SET * _BUCKET.size, _BUCKET.size)
            buckets = [(offset, *_BUCKET.unpack_from(self._memory, offset)) for offset in offsets]
            existing = next((bucket for bucket in buckets if bucket[1] == key), None)
            offset, _, full_at = existing or min(buckets, key=lambda bucket: bucket[2])
            yield offset, full_at if existing else 0.0
        finally:
            fcntl.lockf(self._descriptor, fcntl.LOCK_UN)


def _client_key(client: str) -> bytes:
    return hashlib.blake2b(client_key(client).encode("utf-8", "surrogatepass"), digest_size=8).digest()


def shared_tables(count: int) -> int:
    """Create the shared file for ``count`` rate limits, and return a close-on-exec descriptor."""
    return shared_memory("callfs-limits", count * TABLE_BYTES)
